//! One replica: a process that campaigns, writes effects while it leads, and records what it believes.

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
use dynamo_elector::{Elector, Fence, Leadership, LeadershipView, LockClient, Timing, WorkResult};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk::{client, config, permanent};
use rustix::process::Signal;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::jobs;
use super::journal::{Event, Journal, Process};
use super::tables::{EFFECTS, ELECTION, FENCED, LOCKS, PLAIN};

pub(crate) const ROLE_VARIABLE: &str = "CHAOS_PART";
pub(crate) const ENDPOINT: &str = "CHAOS_ENDPOINT";
pub(crate) const REPLICA: &str = "CHAOS_REPLICA";
pub(crate) const PROCESS_NUMBER: &str = "CHAOS_LIFE";
pub(crate) const JOURNALS: &str = "CHAOS_JOURNALS";

/// The interval between two checks of the leadership.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// After a longer pause between two checks, the result of the next one is recorded.
const PAUSE: u64 = 50_000_000;
/// The limit of effects in flight, so that they do not pile up if the network loses everything.
const MAX_IN_FLIGHT: usize = 64;
/// The share of effects that are sent late, long after the check of the leadership.
const LATE_SHARE: f64 = 0.15;

/// Ends this process when its parent ends or is killed, even if this process is stopped.
pub(crate) fn die_with_parent() {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).unwrap();
    std::thread::spawn(|| {
        let mut input = std::io::stdin();
        while matches!(input.read(&mut [0; 16]), Ok(1..)) {}
        std::process::exit(3);
    });
}

pub(crate) fn run() {
    let variable = |name: &str| std::env::var(name).unwrap();
    let process =
        Process { replica: variable(REPLICA).parse().unwrap(), number: variable(PROCESS_NUMBER).parse().unwrap() };
    let endpoint = variable(ENDPOINT);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let builder = LockClient::builder(&client(&endpoint), LOCKS).owner(format!("replica-{}", process.replica));
        let locks = builder.timing(Timing::aggressive()).build().await.unwrap();
        let elector = Elector::builder(&locks, ELECTION).build().unwrap();
        elector.shutdown_on_signal().unwrap();
        // From here on a signal leads to a regular shutdown. The existence of the journal shows that.
        let journal = Arc::new(Journal::create(&PathBuf::from(variable(JOURNALS)), process));
        let (elector_of_checks, journal_of_checks) = (elector.clone(), Arc::clone(&journal));
        let is_over = Arc::new(AtomicBool::new(false));
        let is_over_for_checks = Arc::clone(&is_over);
        let handle = Handle::current();
        let checks = std::thread::spawn(move || {
            record_beliefs(&elector_of_checks, &journal_of_checks, &is_over_for_checks, &handle);
        });
        let writer = Arc::new(Writer {
            client: plain_client(&endpoint),
            journal,
            sequence: AtomicU64::new(0),
            in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)),
        });
        let schedule = jobs::schedule(&elector, &writer.journal, process);
        let work = async move |leadership: Leadership| {
            let view = leadership.view();
            tokio::join!(writer.lead(leadership), schedule.lead(view)).0
        };
        elector.run(work).await.unwrap();
        elector.stopped().await;
        locks.shutdown().await;
        // A process that was stopped until now may get here before its first check.
        is_over.store(true, Ordering::Release);
        checks.join().unwrap();
    });
    std::process::exit(0);
}

/// For effects: requests without retries.
fn plain_client(endpoint: &str) -> Client {
    let timeouts = TimeoutConfig::builder().operation_timeout(Duration::from_secs(4)).build();
    let config = config(endpoint, permanent()).retry_config(RetryConfig::disabled()).timeout_config(timeouts);
    Client::from_conf(config.build())
}

/// Calls `is_valid()` continuously, on a thread outside the runtime. A belief lasts from after the first check that
/// returned `true` to before the last one. So a pause between the clock read and the result cannot make it too long.
/// The last check begins after `is_over` was set.
fn record_beliefs(elector: &Elector, journal: &Arc<Journal>, is_over: &AtomicBool, runtime: &Handle) {
    let (mut view, mut current, mut slots) = (None, None, 0);
    let (mut last, mut previous_was_slow) = (now(), false);
    loop {
        let is_last = is_over.load(Ordering::Acquire);
        if view.is_none() {
            view = elector.leadership();
            if let Some(view) = &view {
                record_cancellation(view, journal, runtime);
            }
        }
        let token = view.as_ref().map_or(0, |view| view.fencing_token());
        // A view delays the release, and a term that ends voluntarily stays valid until then. So the view is dropped
        // when its term ends. This is checked before `is_valid()`, so that no view is dropped after a pause without a
        // check.
        let is_ending = view.as_ref().is_some_and(|view| view.ensure(Duration::ZERO).is_err());
        let from = now();
        let valid = view.as_ref().is_some_and(|view| view.is_valid());
        let until = now();
        let paused = from - last > PAUSE;
        let is_slow = until - from > PAUSE;
        let has_just_ended = view.is_some() && !valid;
        if paused || is_slow || previous_was_slow || has_just_ended {
            journal.record(&Event::Check { token, last, from, until, valid }.to_string());
        }
        (last, previous_was_slow) = (until, is_slow);
        if valid {
            let (index, began) = *current.get_or_insert_with(|| {
                slots += 1;
                (slots - 1, until)
            });
            journal.believe(index, token, began, from);
        }
        if is_ending || !valid {
            (view, current) = (None, None);
        }
        if is_last {
            return;
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Records when the token fires, as seen by a task and by a thread that only waits for it.
///
/// The term's work can't start this recording: if the process is frozen right after it was elected, the term expires
/// and its work never begins.
fn record_cancellation(view: &LeadershipView, journal: &Arc<Journal>, runtime: &Handle) {
    let wait_and_record = |by: &'static str| {
        let (journal, token, cancelled) = (Arc::clone(journal), view.fencing_token(), view.cancelled());
        async move {
            cancelled.await;
            journal.record(&Event::Cancelled { token, at: now(), by: by.to_owned() }.to_string());
        }
    };

    runtime.spawn(wait_and_record("task"));
    let on_thread = wait_and_record("thread");
    std::thread::spawn(move || futures::executor::block_on(on_thread));
}

struct Writer {
    client: Client,
    journal: Arc<Journal>,
    sequence: AtomicU64,
    in_flight: Arc<Semaphore>,
}

impl Writer {
    async fn lead(self: &Arc<Self>, leadership: Leadership) -> WorkResult {
        let token = leadership.fencing_token();
        self.journal.record(&Event::Term { token, at: now() }.to_string());
        let cancelled = leadership.cancelled();
        tokio::pin!(cancelled);
        loop {
            let pause = Duration::from_millis(fastrand::u64(50..100));
            if tokio::time::timeout(pause, &mut cancelled).await.is_ok() {
                break;
            }
            if leadership.is_valid() {
                self.write_effects(leadership.fence());
            }
        }
        let reason = leadership.end_reason().map_or("unknown", dynamo_elector::EndReason::as_str).to_owned();
        self.journal.record(&Event::Ended { token, at: now(), reason }.to_string());
        Ok(())
    }

    /// Sends a fenced and an unfenced write, now or late. They may still be in flight when the leadership ends.
    fn write_effects(self: &Arc<Self>, fence: Fence) {
        let Ok(permit) = Arc::clone(&self.in_flight).try_acquire_owned() else { return };
        let late = if fastrand::f64() < LATE_SHARE { fastrand::f64() * 2.0 } else { 0.0 };
        let writer = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(Timing::aggressive().lease().mul_f64(late)).await;
            let token = fence.number();
            let fenced = fence.condition().apply_to(writer.write(FENCED, token)).unwrap();
            let sent = now();
            let (fenced, _) = tokio::join!(async { (fenced.send().await, now()) }, writer.write(PLAIN, token).send());
            let (response, done) = fenced;
            let outcome = match response {
                Ok(_) => "applied",
                Err(error) if error.code() == Some("ConditionalCheckFailedException") => "refused",
                Err(_) => "failed",
            };
            writer.journal.record(&Event::Effect { token, sent, done, outcome: outcome.to_owned() }.to_string());
            drop(permit);
        });
    }

    fn write(&self, item: &str, token: u64) -> UpdateItemFluentBuilder {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        self.client
            .update_item()
            .table_name(EFFECTS)
            .key("key", AttributeValue::S(item.to_owned()))
            .update_expression("SET term = :token, seq = :sequence, writer = :writer")
            .expression_attribute_values(":token", AttributeValue::N(token.to_string()))
            .expression_attribute_values(":sequence", AttributeValue::N(sequence.to_string()))
            .expression_attribute_values(":writer", AttributeValue::N(std::process::id().to_string()))
    }
}
