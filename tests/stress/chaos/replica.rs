//! One replica: a process that campaigns, and records when it believes that it leads. While it leads, it sends writes
//! to a second table. These writes are called *effects*.

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::retry::RetryConfig;
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::error::ProvideErrorMetadata;
use aws_sdk_dynamodb::operation::update_item::builders::UpdateItemFluentBuilder;
use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Elector, EndReason, Fence, Leadership, LeadershipView, LockClient, Timing, WorkResult};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk::{client, config, permanent};
use rustix::process::Signal;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::jobs;
use super::journal::{Check, Event, Journal, MILLISECOND, Process};
use super::tables::{EFFECTS_TABLE, ELECTION, FENCED_KEY, LOCKS_TABLE, UNFENCED_KEY};

pub(crate) const ENDPOINT_VARIABLE: &str = "CHAOS_ENDPOINT";
pub(crate) const REPLICA_VARIABLE: &str = "CHAOS_REPLICA";
pub(crate) const PROCESS_NUMBER_VARIABLE: &str = "CHAOS_PROCESS_NUMBER";
pub(crate) const JOURNALS_VARIABLE: &str = "CHAOS_JOURNALS";

/// The interval between two checks of the leadership.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// An `is_valid()` call is logged in the journal if the call, or the gap before it, took longer than this.
const LONG_PAUSE: u64 = 50 * MILLISECOND;
/// Limits the leader's writes in flight, so that they do not pile up if the network loses everything.
const MAX_IN_FLIGHT: usize = 64;
/// The share of the leader's writes that are deliberately delayed, by up to two lease durations after the leader has
/// checked its leadership.
const LATE_SHARE: f64 = 0.15;

/// Ends this process when its parent ends or is killed, even if this process is stopped.
pub(crate) fn die_with_parent() {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).unwrap();

    // The parent may have exited before the call above. Its exit closes this process's standard input, so this thread
    // exits the process at the end of that input.
    std::thread::spawn(|| {
        let mut input = std::io::stdin();
        while matches!(input.read(&mut [0; 16]), Ok(1..)) {}
        std::process::exit(3);
    });
}

/// Campaigns until SIGTERM, and then exits the process.
pub(crate) fn run() -> ! {
    let variable = |name: &str| std::env::var(name).unwrap();
    let process = Process {
        replica: variable(REPLICA_VARIABLE).parse().unwrap(),
        number: variable(PROCESS_NUMBER_VARIABLE).parse().unwrap(),
    };
    let endpoint = variable(ENDPOINT_VARIABLE);
    let journals = PathBuf::from(variable(JOURNALS_VARIABLE));

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let builder =
            LockClient::builder(&client(&endpoint), LOCKS_TABLE).owner(format!("replica-{}", process.replica));
        let locks = builder.timing(Timing::aggressive()).build().await.unwrap();
        let elector = Elector::builder(&locks, ELECTION).build().unwrap();
        elector.shutdown_on_signal().unwrap();
        // The journal is created after the signal handler is installed, because the parent expects a graceful shutdown
        // once the journal exists.
        let journal = Arc::new(Journal::create(&journals, process));

        let has_shut_down = Arc::new(AtomicBool::new(false));
        let checking_thread = std::thread::spawn({
            let elector = elector.clone();
            let journal = Arc::clone(&journal);
            let has_shut_down = Arc::clone(&has_shut_down);
            let runtime = Handle::current();
            move || record_beliefs(&elector, &journal, &has_shut_down, &runtime)
        });

        let writer = Arc::new(Writer {
            client: client_without_retries(&endpoint),
            journal,
            sequence: AtomicU64::new(0),
            in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)),
        });
        let schedule = jobs::schedule(&elector, &writer.journal, process);
        let work = async move |leadership: Leadership| {
            let view = leadership.view();
            let (result, _) = tokio::join!(writer.lead(leadership), schedule.lead(view));
            result
        };
        elector.run(work).await.unwrap();

        elector.stopped().await;
        locks.shutdown().await;
        // A process that was frozen may get here before `checking_thread` has run again. So that thread calls
        // `is_valid()` once more after this flag is set.
        has_shut_down.store(true, Ordering::Release);
        checking_thread.join().unwrap();
    });
    std::process::exit(0);
}

fn client_without_retries(endpoint: &str) -> Client {
    let timeouts = TimeoutConfig::builder().operation_timeout(Duration::from_secs(4)).build();
    let config = config(endpoint, permanent()).retry_config(RetryConfig::disabled()).timeout_config(timeouts);
    Client::from_conf(config.build())
}

/// Records the periods in which this process believes that it leads, by calling `is_valid()` continuously on a thread
/// outside the runtime. A period lasts from the end of the first call that returned `true` to the start of the last
/// such call, so that a freeze during a call cannot lengthen the period. The last call begins after `has_shut_down` was
/// set.
fn record_beliefs(elector: &Elector, journal: &Arc<Journal>, has_shut_down: &AtomicBool, runtime: &Handle) {
    let mut view = None;
    let mut believed_since = None;
    let mut slot = 0;
    let mut previous_until = now();
    let mut previous_was_slow = false;

    loop {
        let is_last_check = has_shut_down.load(Ordering::Acquire);
        if view.is_none() {
            view = elector.leadership();
            if let Some(view) = &view {
                record_cancellation(view, journal, runtime);
            }
        }
        let fencing_token = view.as_ref().map_or(0, LeadershipView::fencing_token);

        // Holding `view` delays the release, and a term that ends voluntarily stays valid until the release. So this
        // thread must drop the view when `ensure` reports that the term is ending. `ensure` is called before
        // `is_valid()`, so that a term that expires while the process is frozen gets a failed check in the journal
        // before its view is dropped.
        let is_ending = view.as_ref().is_some_and(|view| view.ensure(Duration::ZERO).is_err());
        let from = now();
        let is_valid = view.as_ref().is_some_and(LeadershipView::is_valid);
        let until = now();

        let follows_pause = from - previous_until > LONG_PAUSE;
        let is_slow = until - from > LONG_PAUSE;
        let has_just_ended = view.is_some() && !is_valid;
        if follows_pause || is_slow || previous_was_slow || has_just_ended {
            journal.record(&Event::Check(Check { fencing_token, previous_until, from, until, is_valid }));
        }
        previous_until = until;
        previous_was_slow = is_slow;

        if is_valid {
            let since = *believed_since.get_or_insert(until);
            journal.record_belief(slot, fencing_token, since, from);
        }
        if is_ending || !is_valid {
            view = None;
            if believed_since.is_some() {
                slot += 1;
            }
            believed_since = None;
        }

        if is_last_check {
            return;
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Records when the cancellation token fires, as seen by a task and by a thread that does nothing else.
///
/// The term's work can't start this recording: if the process is frozen right after it was elected, the term expires
/// and its work never begins.
fn record_cancellation(view: &LeadershipView, journal: &Arc<Journal>, runtime: &Handle) {
    let wait_and_record = |waiter: &'static str| {
        let journal = Arc::clone(journal);
        let fencing_token = view.fencing_token();
        let cancelled = view.cancelled();
        async move {
            cancelled.await;
            journal.record(&Event::Cancelled { fencing_token, at: now(), waiter: waiter.to_owned() });
        }
    };

    runtime.spawn(wait_and_record("task"));
    let on_thread = wait_and_record("thread");
    std::thread::spawn(move || futures::executor::block_on(on_thread));
}

/// The work of a leader: every 50 to 100 ms it writes to a second table, which represents the application's data.
struct Writer {
    client: Client,
    journal: Arc<Journal>,
    sequence: AtomicU64,
    in_flight: Arc<Semaphore>,
}

impl Writer {
    async fn lead(self: &Arc<Self>, leadership: Leadership) -> WorkResult {
        let fencing_token = leadership.fencing_token();
        self.journal.record(&Event::Term { fencing_token, at: now() });

        let mut cancelled = std::pin::pin!(leadership.cancelled());
        loop {
            let pause = Duration::from_millis(fastrand::u64(50..100));
            let is_cancelled = tokio::time::timeout(pause, &mut cancelled).await.is_ok();
            if is_cancelled {
                break;
            }
            if leadership.is_valid() {
                self.spawn_writes(leadership.fence());
            }
        }

        let reason = leadership.end_reason().map_or("unknown", EndReason::as_str).to_owned();
        self.journal.record(&Event::Ended { fencing_token, at: now(), reason });
        Ok(())
    }

    /// Sends a fenced and an unfenced write, immediately or late. The writes may outlast the leadership.
    fn spawn_writes(self: &Arc<Self>, fence: Fence) {
        let Ok(permit) = Arc::clone(&self.in_flight).try_acquire_owned() else { return };
        let leases_late = if fastrand::f64() < LATE_SHARE { fastrand::f64() * 2.0 } else { 0.0 };

        let writer = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(Timing::aggressive().lease().mul_f64(leases_late)).await;
            writer.send_writes(&fence).await;
            drop(permit);
        });
    }

    async fn send_writes(&self, fence: &Fence) {
        let fencing_token = fence.number();
        let fenced_write = fence.condition().apply_to(self.write(FENCED_KEY, fencing_token)).unwrap();
        let send_fenced = async {
            let response = fenced_write.send().await;
            (response, now())
        };

        let sent = now();
        let send_unfenced = self.write(UNFENCED_KEY, fencing_token).send();
        let ((response, answered), _) = tokio::join!(send_fenced, send_unfenced);

        let outcome = match response {
            Ok(_) => "accepted",
            Err(error) if error.code() == Some("ConditionalCheckFailedException") => "refused",
            Err(_) => "failed",
        };
        self.journal.record(&Event::Effect { fencing_token, sent, answered, outcome: outcome.to_owned() });
    }

    fn write(&self, key: &str, fencing_token: u64) -> UpdateItemFluentBuilder {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        self.client
            .update_item()
            .table_name(EFFECTS_TABLE)
            .key("key", AttributeValue::S(key.to_owned()))
            .update_expression("SET term = :token, seq = :sequence, writer = :writer")
            .expression_attribute_values(":token", AttributeValue::N(fencing_token.to_string()))
            .expression_attribute_values(":sequence", AttributeValue::N(sequence.to_string()))
            .expression_attribute_values(":writer", AttributeValue::N(std::process::id().to_string()))
    }
}
