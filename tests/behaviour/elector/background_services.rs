//! Services that run in the background: the order of their callbacks, their failures and their shutdown.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use dynamo_elector::{
    Demoted, Elector, EndReason, ErrorKind, Leadership, LockClient, ReleaseOutcome, Role, Service, StopReason,
    TermEnded, WorkResult,
};
use tokio::time::Instant;

use crate::checks::{
    assert_contains, assert_in_range, assert_leads, assert_pending_for, assert_released, case, poll_for, wait_at_most,
    wait_for,
};
use crate::fixture::candidate;
use crate::support::{Idle, Lines, cut, kind, millis, seconds, sleep, work_until_cancelled};

/// The lines that the callbacks of a test have added, in order.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    fn add(&self, line: impl Into<String>) {
        self.0.lock().unwrap().push(line.into());
    }

    fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    /// The number of lines that begin with `prefix`.
    fn count(&self, prefix: &str) -> usize {
        self.lines().iter().filter(|line| line.starts_with(prefix)).count()
    }
}

/// What `on_elected` does in one term.
#[derive(Clone, Copy)]
enum OnElected {
    Return,
    Fail,
    Panic,
    Hang,
}

/// A service that logs each callback, and panics if two callbacks overlap.
struct ScriptedService {
    log: Log,
    /// One entry for each coming term. The last entry repeats forever.
    script: Vec<OnElected>,
    running_callbacks: Arc<AtomicU32>,
}

impl ScriptedService {
    fn new(script: &[OnElected]) -> (Self, Log) {
        let log = Log::default();
        let service = Self { log: log.clone(), script: script.to_vec(), running_callbacks: Arc::default() };
        (service, log)
    }
}

/// Counts a callback as running until the callback returns or is dropped.
struct CallbackGuard(Arc<AtomicU32>);

impl CallbackGuard {
    #[track_caller]
    fn enter(running_callbacks: &Arc<AtomicU32>) -> Self {
        let others = running_callbacks.fetch_add(1, Ordering::SeqCst);
        assert_eq!(others, 0, "a callback began while another callback was running");
        Self(Arc::clone(running_callbacks))
    }
}

impl Drop for CallbackGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Service for ScriptedService {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        let _running = CallbackGuard::enter(&self.running_callbacks);
        self.log.add(format!("elected {}", leadership.fencing_token()));
        let action = if self.script.len() > 1 { self.script.remove(0) } else { self.script[0] };

        sleep(200).await;
        match action {
            OnElected::Return => Ok(()),
            OnElected::Fail => Err("injected failure".into()),
            OnElected::Panic => panic!("injected panic in on_elected"),
            OnElected::Hang => pending().await,
        }
    }

    async fn on_demoted(&mut self, term: Demoted) {
        let _running = CallbackGuard::enter(&self.running_callbacks);
        self.log.add(format!("demoted {} {}", term.fencing_token, term.reason));
        sleep(100).await;
    }

    async fn on_released(&mut self, term: TermEnded) {
        let _running = CallbackGuard::enter(&self.running_callbacks);
        self.log.add(format!("{} {} {}", term.outcome.as_str(), term.fencing_token, term.reason));
        sleep(100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn service_callbacks_run_once_and_in_order() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let (service, log) = ScriptedService::new(&[OnElected::Fail, OnElected::Panic, OnElected::Hang, OnElected::Return]);

    let running = elector.start(service).unwrap();
    poll_for("the third term, after a failure and a panic", 50, || log.count("elected") >= 3).await;
    elector.hand_off().await.unwrap();
    poll_for("the fourth term, after the handoff", 50, || log.count("elected") >= 4).await;
    sleep(1_000).await;
    running.shutdown().await.unwrap();

    let expected = [
        "elected 1",
        "demoted 1 work_failed",
        "released 1 work_failed",
        "elected 2",
        "demoted 2 work_failed",
        "released 2 work_failed",
        "elected 3",
        "demoted 3 handed_off",
        "released 3 handed_off",
        "elected 4",
        "demoted 4 shut_down",
        "released 4 shut_down",
    ];
    assert_eq!(log.lines(), expected);
}

#[tokio::test(start_paused = true)]
async fn term_continues_after_on_elected_returns() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let (service, log) = ScriptedService::new(&[OnElected::Return]);

    let running = elector.start(service).unwrap();
    elector.wait_for_leadership().await.unwrap();

    for second in 1..=100 {
        sleep(1_000).await;
        assert_leads(&elector);
        let view = elector.leadership().expect("request handlers get no view of the leadership");
        assert!(view.is_valid(), "the view for request handlers is invalid after {second} s");
    }
    assert_eq!(log.lines(), ["elected 1"]);
    let other = locks.peer(2).await;
    let lock = other.try_acquire("e").await.unwrap();
    assert!(lock.is_none(), "another client acquired the leader's lease: {lock:?}");

    running.shutdown().await.unwrap();
    assert!(elector.leadership().is_none(), "request handlers still get a view after the shutdown");
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn delay_after_failed_work_doubles_and_resets() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut starts = Vec::new();

    let run = elector.run(async |_| {
        starts.push(Instant::now());
        if starts.len() == 9 { Ok(()) } else { Err("injected failure".into()) }
    });
    assert_pending_for(1_200_000, "`run`", run).await;

    // The first backoff takes 1 to 2 s, and each failure doubles that range, up to 64 s. A short backoff is hidden
    // by the wait of 2.5 to 5 s that follows every voluntary end.
    let gaps: Vec<f64> = starts.windows(2).map(|pair| (pair[1] - pair[0]).as_secs_f64()).collect();
    for (index, backoff) in [2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 64.0, 64.0].into_iter().enumerate() {
        let shortest = f64::max(backoff / 2.0, 2.5);
        let longest = f64::max(backoff, 5.0) + 0.5;
        assert_in_range(&format!("the backoff in seconds after failure {}", index + 1), gaps[index], shortest..longest);
    }
    assert_in_range("the wait in seconds after the first success", gaps[8], 2.5..5.5);
}

#[tokio::test(start_paused = true)]
async fn stop_after_success_stops_elector_permanently() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true).build().unwrap();

    wait_for("`run` to return", elector.run(async |_| Ok(()))).await.unwrap();

    assert_eq!(elector.status().latest().role, Role::Stopped(StopReason::WorkEnded));
    assert_eq!(wait_at_most(1, "`stopped` to return", elector.stopped()).await, StopReason::WorkEnded);
    let second_run = elector.run(async |_| unreachable!("a stopped elector started work"));
    wait_at_most(1, "`run` of a stopped elector to return", second_run).await.unwrap();
    assert_eq!(kind(elector.campaign().await), ErrorKind::ShutDown);
}

#[tokio::test(start_paused = true)]
async fn stop_after_failure_returns_error_of_work() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();

    let error = wait_for("`run` to return", elector.run(async |_| Err("injected failure".into()))).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::WorkFailed);
    let source = std::error::Error::source(&error).map(ToString::to_string);
    assert_eq!(source.as_deref(), Some("injected failure"), "the source must be the error of the work");
    assert_eq!(wait_at_most(1, "`stopped` to return", elector.stopped()).await, StopReason::WorkFailed);
    assert_released(locks.get("e").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn stop_after_failure_returns_panic_of_service() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();
    let (service, log) = ScriptedService::new(&[OnElected::Panic]);

    let running = elector.start(service).unwrap();
    let error = wait_at_most(10_000, "the service to stop", running.join()).await.unwrap_err();

    assert_contains(format!("{error:#}"), "injected panic in on_elected");
    assert_eq!(log.lines(), ["elected 1", "demoted 1 work_failed", "released 1 work_failed"]);
}

/// A service whose work always fails. Its other callbacks hang in the first term, and panic in later terms.
struct BrokenService {
    terms: u32,
}

impl Service for BrokenService {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        self.terms += 1;
        drop(leadership);
        Err("injected failure".into())
    }

    async fn on_demoted(&mut self, _: Demoted) {
        if self.terms == 1 {
            pending().await
        }
        panic!("injected panic in on_demoted");
    }

    async fn on_released(&mut self, _: TermEnded) {
        if self.terms == 1 {
            pending().await
        }
        panic!("injected panic in on_released");
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_or_panicking_callbacks_do_not_stop_candidate() {
    let (lines, _recording) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").drain_timeout(seconds(2)).build().unwrap();

    let running = elector.start(BrokenService { terms: 0 }).unwrap();
    let third_term = async {
        while locks.get("e").await.unwrap().and_then(|record| record.fencing_token()) != Some(3) {
            sleep(100).await;
        }
    };
    wait_at_most(120_000, "the third term", third_term).await;
    wait_at_most(10_000, "the shutdown", running.shutdown()).await.unwrap();

    let text = lines.text();
    for callback in ["on_demoted", "on_released"] {
        assert_contains(&text, &format!("callback=\"{callback}\" why=it did not return in time"));
        assert_contains(&text, &format!("it panicked: injected panic in {callback}"));
    }
}

/// `on_leader_changed` is called while `on_elected` is still running, and is called again after it has panicked.
#[tokio::test(start_paused = true)]
async fn leader_changes_are_reported_on_separate_task() {
    let locks = candidate().await;
    let log = Log::default();
    let callback_log = log.clone();
    let builder = Elector::builder(&locks, "e").advertise("http://one").on_elected(work_until_cancelled);
    let builder = builder.on_leader_changed(move |leader| {
        let log = callback_log.clone();
        async move {
            match leader {
                Some(leader) => log.add(leader.advertised_text().unwrap_or("unknown")),
                None => log.add("no leader"),
            }
            if log.lines() == ["http://one"] {
                panic!("injected panic in on_leader_changed");
            }
        }
    });

    let running = builder.start().unwrap();
    running.elector().wait_for_leadership().await.unwrap();
    sleep(100).await;
    assert_eq!(log.lines(), ["http://one"], "the leader's own election must be reported");

    let other = locks.peer(2).await;
    let rival = Elector::builder(&other, "e").advertise("http://two").start().unwrap();
    let seen_leader = wait_for("the rival to see the leader", rival.elector().wait_for_leader()).await.unwrap();
    assert_eq!(seen_leader.advertised_text(), Some("http://one"));

    running.elector().hand_off().await;
    wait_for("the rival to take over", rival.elector().wait_for_leadership()).await.unwrap();
    sleep(2_000).await;
    assert_eq!(log.lines().last().unwrap(), "http://two", "the rival must be reported last: {:?}", log.lines());

    running.shutdown().await.unwrap();
    assert_eq!(log.lines().last().unwrap(), "no leader", "a stopped elector knows no leader");
    rival.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn elector_rejects_concurrent_use() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();

    let running = elector.start(Idle).unwrap();

    assert_eq!(kind(elector.start(Idle)), ErrorKind::Busy);
    assert_eq!(kind(elector.run(async |_| Ok(())).await), ErrorKind::Busy);
    assert_eq!(kind(elector.campaign().await), ErrorKind::Busy);
    running.shutdown().await.unwrap();
}

/// Only `start` runs the builder's callbacks, so `build` would ignore them.
#[tokio::test(start_paused = true)]
async fn build_rejects_builder_with_callbacks() {
    let locks = candidate().await;
    let builder = Elector::builder(&locks, "e").on_elected(|_| async { Ok(()) });

    assert_eq!(kind(builder.build()), ErrorKind::InvalidInput);
}

#[test]
fn service_outside_a_runtime_is_rejected_without_panic() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let locks = runtime.block_on(candidate().into_future());
    let elector = Elector::builder(&locks, "e").build().unwrap();

    assert_eq!(kind(elector.start(Idle)), ErrorKind::InvalidInput);
    assert_eq!(kind(Elector::builder(&locks, "f").start()), ErrorKind::InvalidInput);
    assert_eq!(kind(elector.shutdown_on_signal()), ErrorKind::InvalidInput);

    let leadership = runtime.block_on(elector.campaign()).unwrap();
    let view = leadership.view();
    assert_eq!(kind(futures::executor::block_on(view.guard_blocking(|_| ()))), ErrorKind::InvalidInput);

    // In simulated time the keeper runs on the test's runtime, so dropping the runtime stops the keeper.
    drop(runtime);
    assert_eq!(leadership.end_reason(), Some(EndReason::KeeperFailed));

    // Dropping the handles outside of any runtime must not panic.
    drop((leadership, view, elector, locks));
}

struct PanicsWhenDropped;

impl Drop for PanicsWhenDropped {
    fn drop(&mut self) {
        // A second panic would abort all tests.
        if !std::thread::panicking() {
            panic!("injected panic in a destructor");
        }
    }
}

/// The elector drops callbacks at the drain timeout, which runs the user's destructors.
#[tokio::test(start_paused = true)]
async fn panicking_destructor_does_not_stop_candidate() {
    let locks = candidate().await;
    let log = Log::default();
    let callback_log = log.clone();
    let running = Elector::builder(&locks, "e")
        .drain_timeout(seconds(1))
        .on_elected(|_| async {
            let _panics_on_drop = PanicsWhenDropped;
            pending().await
        })
        .on_demoted(move |term| {
            callback_log.add(format!("demoted {}", term.fencing_token));
            async {
                let _panics_on_drop = PanicsWhenDropped;
                pending().await
            }
        })
        .start()
        .unwrap();

    for term in 1..=2 {
        wait_for("the next term", running.elector().wait_for_leadership()).await.unwrap();
        running.elector().hand_off().await.unwrap();
        sleep(1_500).await;
        assert_eq!(log.lines().len(), term, "each term must call `on_demoted` once: {:?}", log.lines());
    }

    wait_at_most(60_000, "the shutdown", running.shutdown()).await.unwrap();
    assert_eq!(log.lines(), ["demoted 1", "demoted 2"]);
}

/// An elector that does not campaign reports no leader, because it no longer reads the record.
#[tokio::test(start_paused = true)]
async fn status_is_idle_between_campaigns() {
    let locks = candidate().await;
    let other = locks.peer(2).await;
    let rival_leadership = Elector::builder(&other, "e").build().unwrap().campaign().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();

    assert_pending_for(3_000, "the campaign against a live leader", elector.campaign()).await;
    let status = elector.status().latest();
    assert_eq!(status.role, Role::Idle, "the role after the campaign was dropped");
    assert_eq!(status.leader, None, "the leader after the campaign was dropped");

    rival_leadership.resign().await;
    let leadership = wait_for("the election after the rival resigned", elector.campaign()).await.unwrap();
    leadership.advertise("http://elsewhere").unwrap();
    let leader = elector.status().latest().leader.clone().expect("the leader's own status shows no leader");
    assert_eq!(leader.advertised_text(), Some("http://elsewhere"));

    leadership.resign().await;
    assert_eq!(elector.status().latest().role, Role::Idle, "the role after the resignation");
}

/// Programs usually drop the service's handle, and shut the elector down when a signal arrives.
#[tokio::test(start_paused = true)]
async fn shutdown_after_dropped_handle_leaves_no_tasks() {
    #[derive(Debug, PartialEq)]
    enum Network {
        Up,
        Down,
    }

    let locks = candidate().await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let tasks_before = tasks();

    for (network, longest_shutdown, outcome) in [
        // The shutdown lasts as long as the notice to the followers.
        (Network::Up, seconds(3), ReleaseOutcome::Released),
        // The elector retries the release until the lease has expired.
        (Network::Down, seconds(13), ReleaseOutcome::Unknown),
    ] {
        let _case = case!(network);
        let builder = Elector::builder(&locks, format!("e-{network:?}")).on_elected(work_until_cancelled);
        let running = builder.on_leader_changed(|_| async {}).start().unwrap();
        let elector = running.elector().clone();
        elector.shutdown_on_signal().unwrap();
        drop(running);
        elector.wait_for_leadership().await.unwrap();
        assert_in_range("the number of tasks while the service runs", tasks(), tasks_before + 1..);
        if network == Network::Down {
            cut(&locks.faults);
        }

        let began = Instant::now();
        wait_at_most(60_000, "the shutdown", elector.shutdown()).await;

        assert_in_range("the length of the shutdown", began.elapsed(), ..=longest_shutdown);
        sleep(1).await;
        assert_eq!(tasks(), tasks_before, "the number of tasks after the shutdown");
        assert_eq!(elector.status().latest().last_release, Some(outcome));
        assert_eq!(elector.status().latest().role, Role::Stopped(StopReason::ShutDown));
    }
}

#[tokio::test(start_paused = true)]
async fn client_shutdown_stops_its_electors() {
    let locks = candidate().await;
    let (service, log) = ScriptedService::new(&[OnElected::Return]);
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let running = elector.start(service).unwrap();
    elector.wait_for_leadership().await.unwrap();
    sleep(500).await;

    let report = locks.shutdown().await;

    assert_eq!(report.unreleased().count(), 0, "the shutdown left leases unreleased: {report:?}");
    wait_at_most(10_000, "the service to stop", running.join()).await.unwrap();
    assert_eq!(log.lines(), ["elected 1", "demoted 1 shut_down", "released 1 shut_down"]);
    assert_eq!(elector.stopped().await, StopReason::ShutDown);
    assert_eq!(kind(elector.wait_for_leadership().await), ErrorKind::ShutDown);
}

#[tokio::test(start_paused = true)]
async fn panic_while_creating_work_counts_as_failure() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();
    let work = |_: Leadership| -> std::future::Ready<WorkResult> { panic!("injected panic before the future exists") };

    let error = wait_at_most(5_000, "`run` to return", elector.run(work)).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::WorkFailed);
    assert_contains(format!("{error:#}"), "injected panic before the future exists");
    assert_eq!(elector.status().latest().last_end, Some(EndReason::WorkFailed));
}

#[tokio::test(start_paused = true)]
async fn status_is_final_after_shutdown() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let running = elector.start(Idle).unwrap();
    elector.wait_for_leadership().await.unwrap();
    let mut status = elector.status();
    running.shutdown().await.unwrap();
    let stopped = status.wait_for(|status| status.role.stop_reason().is_some());
    let final_epoch = wait_at_most(1, "the status to show the stop", stopped).await.unwrap().epoch;

    elector.pause().await;
    elector.resume();
    assert_eq!(elector.hand_off().await, None, "a stopped elector has nothing to hand off");
    elector.shutdown().await;

    assert_eq!(kind(status.changed().await), ErrorKind::ShutDown);
    let latest = status.latest();
    assert_eq!(latest.epoch, final_epoch, "the epoch changed after the shutdown");
    assert_eq!(latest.role, Role::Stopped(StopReason::ShutDown));
    assert!(!latest.is_paused, "the status shows a pause that was requested after the shutdown");
}

/// `Leadership::advertise` applies only to the current term.
#[tokio::test(start_paused = true)]
async fn each_term_starts_with_configured_advertisement() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").advertise("http://one").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    leadership.advertise("http://two").unwrap();
    sleep(500).await;
    let record = locks.get("e").await.unwrap().unwrap();
    assert_eq!(record.data(), Some(&b"http://two"[..]), "the data in the record during the first term");

    leadership.resign().await;
    let _leadership = wait_for("the second term", elector.campaign()).await.unwrap();

    let record = locks.get("e").await.unwrap().unwrap();
    assert_eq!(record.data(), Some(&b"http://one"[..]), "the data in the record during the second term");
    let leader = elector.wait_for_leader().await.unwrap();
    assert_eq!(leader.advertised_text(), Some("http://one"), "the data in the status during the second term");
}

/// When a term ends, `guard` returns an error. Work that returns this error, directly or as the source of another
/// error, has neither succeeded nor failed. So the elector does not stop, and adds no backoff.
#[tokio::test(start_paused = true)]
async fn work_ended_by_lost_leadership_is_not_failure() {
    #[derive(Debug, thiserror::Error)]
    #[error("the index was not rebuilt")]
    struct IndexError(#[source] dynamo_elector::Error);

    let locks = candidate().await;
    let max_term = seconds(10);
    let builder = Elector::builder(&locks, "e").max_term(max_term).handoff_notice(Duration::ZERO);
    let elector = builder.stop_after_success(true).stop_after_failure(true).build().unwrap();
    let mut starts = Vec::new();

    let run = elector.run(async |leadership| {
        starts.push(Instant::now());
        let term = starts.len();
        if term == 6 {
            let elector = elector.clone();
            tokio::spawn(async move { elector.shutdown().await });
        }

        let result = leadership.guard(pending::<()>()).await;
        match term % 3 {
            0 => result.map_err(IndexError)?,
            1 => result.map_err(|error| anyhow::Error::from(error).context("the index was not rebuilt"))?,
            _ => result?,
        }
        Ok(())
    });
    wait_at_most(120_000, "the shutdown in the sixth term", run).await.unwrap();

    assert_eq!(starts.len(), 6, "the elector must keep campaigning until the shutdown in the sixth term");
    for pair in starts.windows(2) {
        let wait = (pair[1] - pair[0]).saturating_sub(max_term);
        assert_in_range("the wait between two terms", wait, millis(2_500)..millis(5_500));
    }
}

/// While the term lasts, a `NotHeld` error is a failure of the work. It may come from another lock, for example.
#[tokio::test(start_paused = true)]
async fn not_held_error_during_term_is_failure() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();

    let run = elector.run(async |leadership| {
        leadership.ensure(seconds(3_600))?;
        Ok(())
    });
    let result = wait_at_most(10_000, "the failure to stop the elector", run).await;

    assert_eq!(kind(result), ErrorKind::WorkFailed);
}

/// `run_in_background` replaces `tokio::spawn(elector.run(…))`, which does not compile for every async closure.
#[tokio::test(start_paused = true)]
async fn background_work_behaves_as_under_run() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let log = Log::default();
    let work_log = log.clone();
    let owned_text = String::from("term");
    let work = move |leadership: Leadership| {
        let log = work_log.clone();
        let text = owned_text.clone();
        async move {
            log.add(format!("{text} {}", leadership.fencing_token()));
            match leadership.fencing_token() {
                1 => Ok(()),
                2 => Err("injected failure".into()),
                _ => {
                    leadership.cancelled().await;
                    sleep(2_000).await;
                    log.add("drained");
                    Ok(())
                }
            }
        }
    };

    let running = elector.run_in_background(work).unwrap();
    assert_eq!(kind(elector.run_in_background(|_| async { Ok(()) })), ErrorKind::Busy);

    sleep(30_000).await;
    let fencing_token = elector.leadership().map(|view| view.fencing_token());
    assert_eq!(fencing_token, Some(3), "a new term must follow both the success and the failure");

    running.shutdown().await.unwrap();
    assert_eq!(log.lines(), ["term 1", "term 2", "term 3", "drained"], "the shutdown must wait for the drain");
    assert_released(locks.get("e").await.unwrap());
}

#[track_caller]
fn assert_logged(lines: &Lines, warning: &str, times: usize) {
    let text = lines.text();
    let count = text.lines().filter(|line| line.contains(warning)).count();
    assert_eq!(count, times, "the number of lines with {warning:?} in this log:\n{text}");
}

/// The elector warns about usage that works but is probably a mistake.
#[tokio::test(start_paused = true)]
async fn usage_warnings_are_logged_once() {
    let (lines, _recording) = Lines::record();
    let locks = candidate().await;

    // The work returns immediately in every term.
    let elector = Elector::builder(&locks, "e").drain_timeout(millis(500)).build().unwrap();
    let running = elector.run_in_background(|_| async { Ok(()) }).unwrap();
    sleep(60_000).await;
    assert_logged(&lines, "keeps returning immediately", 1);
    running.shutdown().await.unwrap();

    // The work ignores its cancellation token in three terms.
    let elector = Elector::builder(&locks, "f").drain_timeout(millis(500)).build().unwrap();
    let ignore_cancellation = |leadership| async move {
        let _leadership = leadership;
        pending().await
    };
    let running = elector.run_in_background(ignore_cancellation).unwrap();
    for _ in 0..3 {
        wait_for("the next term", elector.wait_for_leadership()).await.unwrap();
        elector.hand_off().await;
        sleep(15_000).await;
    }
    assert_logged(&lines, "was dropped at the drain deadline", 1);

    // A view outlives the drain, which prevents the release.
    wait_for("the next term", elector.wait_for_leadership()).await.unwrap();
    let view = elector.leadership().unwrap();
    elector.hand_off().await;
    sleep(1).await;
    assert_logged(&lines, "no release was written", 1);
    drop(view);
    running.shutdown().await.unwrap();

    // One client has two electors for the same election.
    let _first = Elector::builder(&locks, "g").build().unwrap();
    sleep(1).await;
    assert_logged(&lines, "another elector", 0);
    let _second = Elector::builder(&locks, "g").build().unwrap();
    sleep(1).await;
    assert_logged(&lines, "another elector", 1);
}

/// Wins a term and resigns. Told that no process leads, the elector's `on_leader_changed` takes one second and then
/// logs "returned".
async fn resign_with_slow_callback(locks: &LockClient, log: &Log) -> Elector {
    let log = log.clone();
    let builder = Elector::builder(locks, "e").on_leader_changed(move |leader| {
        let log = log.clone();
        async move {
            if leader.is_none() {
                sleep(1_000).await;
                log.add("returned");
            }
        }
    });
    let elector = builder.build().unwrap();

    let leadership = elector.campaign().await.unwrap();
    sleep(100).await;
    drop(leadership);
    elector
}

#[tokio::test(start_paused = true)]
async fn each_concurrent_shutdown_waits_for_on_leader_changed() {
    let locks = candidate().await;
    let log = Log::default();
    let elector = resign_with_slow_callback(&locks, &log).await;

    let log_after_shutdown = async || {
        elector.shutdown().await;
        log.lines()
    };
    let (first, second) = tokio::join!(log_after_shutdown(), log_after_shutdown());

    assert_eq!(first, ["returned"], "the first shutdown must wait for the callback");
    assert_eq!(second, ["returned"], "the second shutdown must wait for the callback");
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_on_leader_changed_after_an_earlier_one_was_dropped() {
    let locks = candidate().await;
    let log = Log::default();
    let elector = resign_with_slow_callback(&locks, &log).await;

    assert_pending_for(500, "the first shutdown", elector.shutdown()).await;
    elector.shutdown().await;

    assert_eq!(log.lines(), ["returned"], "the second shutdown must wait for the callback");
}

#[tokio::test(start_paused = true)]
async fn shutdown_in_on_leader_changed_does_not_wait_for_itself() {
    let locks = candidate().await;
    let log = Log::default();
    let own_elector = Arc::new(OnceLock::<Elector>::new());
    let builder = Elector::builder(&locks, "e").on_leader_changed({
        let own_elector = Arc::clone(&own_elector);
        let log = log.clone();
        move |leader| {
            let elector = own_elector.get().unwrap().clone();
            let log = log.clone();
            async move {
                if leader.is_none() {
                    elector.shutdown().await;
                    log.add("returned");
                }
            }
        }
    });
    let elector = own_elector.get_or_init(|| builder.build().unwrap());
    let leadership = elector.campaign().await.unwrap();
    sleep(100).await;

    drop(leadership);
    let began = Instant::now();
    elector.shutdown().await;

    assert_eq!(log.lines(), ["returned"], "the shutdown in the callback must return");
    assert_in_range("the length of the shutdown", began.elapsed(), ..seconds(1));
}
