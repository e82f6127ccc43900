//! Background services: their callbacks, how they stop, and what they leave behind.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{
    Demoted, Elector, EndReason, ErrorKind, Leadership, LockClient, ReleaseOutcome, Role, Service, StopReason,
    TermEnded, WorkResult,
};
use tokio::time::Instant;

use crate::fixture::candidate;
use crate::support::{Idle, Lines, kind, sleep, within};

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    fn add(&self, line: impl Into<String>) {
        self.0.lock().unwrap().push(line.into());
    }

    fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    fn count(&self, line: &str) -> usize {
        self.lines().iter().filter(|logged| logged.starts_with(line)).count()
    }
}

/// What `on_elected` does in each term. The last entry repeats.
#[derive(Clone, Copy)]
enum Term {
    Return,
    Fail,
    Panic,
    Hang,
}

struct Scripted {
    log: Log,
    terms: Vec<Term>,
    /// The number of callbacks that are running.
    inside: Arc<AtomicU32>,
}

impl Scripted {
    fn new(terms: &[Term]) -> (Self, Log) {
        let log = Log::default();
        (Self { log: log.clone(), terms: terms.to_vec(), inside: Arc::default() }, log)
    }
}

/// Marks a running callback until it returns or is dropped.
struct CallbackGuard(Arc<AtomicU32>);

impl CallbackGuard {
    fn enter(inside: &Arc<AtomicU32>) -> Self {
        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "one callback at a time");
        Self(Arc::clone(inside))
    }
}

impl Drop for CallbackGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Service for Scripted {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        let _inside = CallbackGuard::enter(&self.inside);
        self.log.add(format!("elected {}", leadership.fencing_token()));
        let term = if self.terms.len() > 1 { self.terms.remove(0) } else { self.terms[0] };
        sleep(200).await;
        match term {
            Term::Return => Ok(()),
            Term::Fail => Err("broken".into()),
            Term::Panic => panic!("broken for good"),
            Term::Hang => std::future::pending().await,
        }
    }

    async fn on_demoted(&mut self, term: Demoted) {
        let _inside = CallbackGuard::enter(&self.inside);
        self.log.add(format!("demoted {} {}", term.fencing_token, term.reason));
        sleep(100).await;
    }

    async fn on_released(&mut self, term: TermEnded) {
        let _inside = CallbackGuard::enter(&self.inside);
        self.log.add(format!("{} {} {}", term.outcome.as_str(), term.fencing_token, term.reason));
        sleep(100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn service_callbacks_run_once_and_in_order() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let (service, log) = Scripted::new(&[Term::Fail, Term::Panic, Term::Hang, Term::Return]);
    let running = elector.start(service).unwrap();
    while log.count("elected") < 3 {
        sleep(50).await;
    }
    elector.hand_off().await.unwrap();
    while log.count("elected") < 4 {
        sleep(50).await;
    }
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

/// An `on_elected` that returns quickly must not end the term.
#[tokio::test(start_paused = true)]
async fn term_continues_after_on_elected_returns() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let (service, log) = Scripted::new(&[Term::Return]);
    let running = elector.start(service).unwrap();
    elector.wait_for_leadership().await.unwrap();
    for _ in 0..100 {
        sleep(1_000).await;
        assert!(elector.status().latest().is_leader());
        assert!(elector.leadership().unwrap().is_valid(), "request handlers can act on it");
    }
    assert_eq!(log.lines(), ["elected 1"]);
    let other = locks.peer(2).await;
    assert!(other.try_acquire("e").await.unwrap().is_none());
    running.shutdown().await.unwrap();
    assert!(elector.leadership().is_none());
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn delay_after_failed_work_doubles_and_resets() {
    let locks = candidate().await;
    let starts = Arc::new(Mutex::new(Vec::new()));
    let starts_log = Arc::clone(&starts);
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let work = elector.run(async move |_| {
        starts_log.lock().unwrap().push(Instant::now());
        let round = starts_log.lock().unwrap().len();
        if round == 9 { Ok(()) } else { Err("broken".into()) }
    });
    assert!(tokio::time::timeout(Duration::from_secs(1_200), work).await.is_err(), "run never returns");
    let starts = starts.lock().unwrap();
    let gaps: Vec<f64> = starts.windows(2).map(|pair| (pair[1] - pair[0]).as_secs_f64()).collect();
    // With a poll of 1 s, the pause is one to two seconds and doubles each time, up to 64 s. Until then it is never
    // shorter than after success.
    for (longest, gap) in [2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 64.0, 64.0].into_iter().zip(&gaps) {
        let (shortest, longest) = (f64::max(longest / 2.0, 2.5), f64::max(longest, 5.0));
        assert!((shortest..longest + 0.5).contains(gap), "{longest}: {gaps:?}");
    }
    assert!((2.5..5.5).contains(&gaps[8]), "after success: {gaps:?}");
}

#[tokio::test(start_paused = true)]
async fn work_can_stop_the_elector_permanently() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true).build().unwrap();
    elector.run(async |_| Ok(())).await.unwrap();
    assert_eq!(elector.status().latest().role, Role::Stopped(StopReason::WorkEnded));
    assert_eq!(within(1, elector.stopped()).await, StopReason::WorkEnded);
    within(1, elector.run(async |_| unreachable!("stopped for good"))).await.unwrap();
    assert_eq!(kind(elector.campaign().await), ErrorKind::ShutDown);

    let elector = Elector::builder(&locks, "f").stop_after_failure(true).build().unwrap();
    let error = elector.run(async |_| Err("broken".into())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WorkFailed);
    assert_eq!(std::error::Error::source(&error).unwrap().to_string(), "broken", "the work's own error");
    assert_eq!(within(1, elector.stopped()).await, StopReason::WorkFailed);
    assert!(locks.get("f").await.unwrap().unwrap().is_released());

    let elector = Elector::builder(&locks, "g").stop_after_failure(true).build().unwrap();
    let (service, log) = Scripted::new(&[Term::Panic]);
    let error = within(10_000, elector.start(service).unwrap().join()).await.unwrap_err();
    assert!(error.to_string().contains("broken for good"), "{error}");
    assert_eq!(log.lines(), ["elected 1", "demoted 1 work_failed", "released 1 work_failed"]);
}

#[tokio::test(start_paused = true)]
async fn hanging_or_panicking_callbacks_do_not_stop_candidate() {
    struct BrokenService(u32);
    impl Service for BrokenService {
        async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
            self.0 += 1;
            drop(leadership);
            Err("ends the term".into())
        }
        async fn on_demoted(&mut self, _: Demoted) {
            if self.0 == 1 {
                std::future::pending().await
            }
            panic!("in on_demoted");
        }
        async fn on_released(&mut self, _: TermEnded) {
            if self.0 == 1 {
                std::future::pending().await
            }
            panic!("in on_released");
        }
    }
    let (lines, _traced) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").drain_timeout(Duration::from_secs(2)).build().unwrap();
    let running = elector.start(BrokenService(0)).unwrap();
    while !matches!(locks.get("e").await.unwrap(), Some(record) if record.fencing_token() == Some(3)) {
        sleep(100).await;
    }
    within(10_000, running.shutdown()).await.unwrap();
    let text = lines.text();
    for callback in ["on_demoted", "on_released"] {
        let late = format!("callback=\"{callback}\" why=it did not return in time");
        assert!(text.contains(&late) && text.contains(&format!("it panicked: in {callback}")), "{text}");
    }
}

/// Neither an `on_elected` that runs for the whole term nor a slow callback for leader changes delays the other.
#[tokio::test(start_paused = true)]
async fn leader_changes_are_reported_on_separate_task() {
    let locks = candidate().await;
    let log = Log::default();
    let changes = log.clone();
    let running = Elector::builder(&locks, "e")
        .advertise("http://one")
        .on_elected(|leadership| async move {
            leadership.cancelled().await;
            Ok(())
        })
        .on_leader_changed(move |leader| {
            let changes = changes.clone();
            async move {
                changes.add(
                    leader
                        .map_or("no leader".into(), |leader| leader.advertised_text().unwrap_or("unknown").to_owned()),
                );
                if changes.count("http://one") == 1 && changes.lines().len() == 1 {
                    panic!("a panicking callback");
                }
            }
        })
        .start()
        .unwrap();
    running.elector().wait_for_leadership().await.unwrap();
    sleep(100).await;
    assert_eq!(log.lines(), ["http://one"]);
    let other = locks.peer(2).await;
    let rival = Elector::builder(&other, "e").advertise("http://two").start().unwrap();
    assert_eq!(rival.elector().wait_for_leader().await.unwrap().advertised_text(), Some("http://one"));
    running.elector().hand_off().await;
    rival.elector().wait_for_leadership().await.unwrap();
    sleep(2_000).await;
    assert_eq!(log.lines().last().unwrap(), "http://two", "{:?}", log.lines());
    running.shutdown().await.unwrap();
    assert_eq!(log.lines().last().unwrap(), "no leader", "a stopped elector knows no leader");
    rival.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn elector_rejects_concurrent_use() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let (service, _) = Scripted::new(&[Term::Return]);
    let running = elector.start(service).unwrap();
    let (second, _) = Scripted::new(&[Term::Return]);
    assert_eq!(kind(elector.start(second)), ErrorKind::Busy);
    assert_eq!(kind(elector.run(async |_| Ok(())).await), ErrorKind::Busy);
    assert_eq!(kind(elector.campaign().await), ErrorKind::Busy);
    running.shutdown().await.unwrap();
    let callbacks = Elector::builder(&locks, "f").on_elected(|_| async { Ok(()) });
    assert_eq!(kind(callbacks.build()), ErrorKind::InvalidInput, "`build` cannot run callbacks");
}

#[test]
fn service_outside_a_runtime_is_rejected_without_panic() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let locks = runtime.block_on(candidate().into_future());
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let (service, _) = Scripted::new(&[Term::Return]);
    assert_eq!(kind(elector.start(service)), ErrorKind::InvalidInput);
    assert_eq!(kind(Elector::builder(&locks, "f").start()), ErrorKind::InvalidInput);
    assert_eq!(kind(elector.shutdown_on_signal()), ErrorKind::InvalidInput);
    // The leadership outlives its runtime, and is dropped outside of any runtime.
    let leadership = runtime.block_on(elector.campaign()).unwrap();
    let view = leadership.view();
    assert_eq!(kind(futures::executor::block_on(view.guard_blocking(|_| ()))), ErrorKind::InvalidInput);
    drop(runtime);
    assert_eq!(leadership.end_reason(), Some(EndReason::KeeperFailed), "the simulated keeper ran on that runtime");
    drop((leadership, view, elector, locks));
}

struct PanicsWhenDropped;

impl Drop for PanicsWhenDropped {
    fn drop(&mut self) {
        assert!(std::thread::panicking(), "in a destructor");
    }
}

/// A destructor in user code may panic when work is dropped after its drain timeout.
#[tokio::test(start_paused = true)]
async fn panicking_destructor_does_not_stop_candidate() {
    let locks = candidate().await;
    let (log, drain) = (Log::default(), Duration::from_secs(1));
    let demotions = log.clone();
    let running = Elector::builder(&locks, "e")
        .drain_timeout(drain)
        .on_elected(|_| async {
            let _panics_on_drop = PanicsWhenDropped;
            std::future::pending().await
        })
        .on_demoted(move |term| {
            demotions.add(format!("demoted {}", term.fencing_token));
            async {
                let _panics_on_drop = PanicsWhenDropped;
                std::future::pending().await
            }
        })
        .start()
        .unwrap();
    for round in 1..3 {
        running.elector().wait_for_leadership().await.unwrap();
        running.elector().hand_off().await.unwrap();
        sleep(1_500).await;
        assert_eq!(log.lines().len(), round);
    }
    within(60_000, running.shutdown()).await.unwrap();
    assert_eq!(log.lines(), ["demoted 1", "demoted 2"]);
}

/// An elector that does not campaign reports no leader, because its knowledge would be outdated.
#[tokio::test(start_paused = true)]
async fn status_is_idle_between_campaigns() {
    let locks = candidate().await;
    let other = locks.peer(2).await;
    let leader = Elector::builder(&other, "e").build().unwrap().campaign().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(3), elector.campaign()).await.is_err());
    {
        let status = elector.status();
        let status = status.latest();
        assert_eq!((status.role, &status.leader), (Role::Idle, &None), "the campaign was dropped");
    }
    leader.resign().await;
    let leadership = elector.campaign().await.unwrap();
    leadership.advertise("http://elsewhere").unwrap();
    assert_eq!(elector.status().latest().leader.as_ref().unwrap().advertised_text(), Some("http://elsewhere"));
    leadership.resign().await;
    assert_eq!(elector.status().latest().role, Role::Idle, "no campaign runs after the resignation");
}

/// The usual way to stop a service: `run` in the background and a signal.
#[tokio::test(start_paused = true)]
async fn shutdown_after_dropped_handle_leaves_no_tasks() {
    let locks = candidate().await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let idle = tasks();
    for network in ["up", "down"] {
        let running = Elector::builder(&locks, format!("e-{network}"))
            .on_elected(|leadership| async move {
                leadership.cancelled().await;
                Ok(())
            })
            .on_leader_changed(|_| async {})
            .start()
            .unwrap();
        let elector = running.elector().clone();
        elector.shutdown_on_signal().unwrap();
        drop(running);
        elector.wait_for_leadership().await.unwrap();
        assert!(tasks() > idle);
        if network == "down" {
            locks.faults.set(|_| Fault::LoseRequest);
        }
        let start = Instant::now();
        within(60_000, elector.shutdown()).await;
        // With a network, the end is announced first. Without it, the release is retried until the lease ends.
        let bound = if network == "up" { 3 } else { 13 };
        assert!(start.elapsed() <= Duration::from_secs(bound), "{network}: {:?}", start.elapsed());
        sleep(1).await;
        assert_eq!(tasks(), idle, "network {network}: a task is left");
        let expected = if network == "up" { ReleaseOutcome::Released } else { ReleaseOutcome::Unknown };
        assert_eq!(elector.status().latest().last_release, Some(expected));
        assert_eq!(elector.status().latest().role, Role::Stopped(StopReason::ShutDown));
    }
}

#[tokio::test(start_paused = true)]
async fn client_shutdown_stops_its_electors() {
    let locks = candidate().await;
    let (service, log) = Scripted::new(&[Term::Return]);
    let leader = Elector::builder(&locks, "e").build().unwrap();
    let running = leader.start(service).unwrap();
    leader.wait_for_leadership().await.unwrap();
    sleep(500).await;
    let report = locks.shutdown().await;
    assert_eq!(report.unreleased().count(), 0);
    within(10_000, running.join()).await.unwrap();
    assert_eq!(log.lines(), ["elected 1", "demoted 1 shut_down", "released 1 shut_down"]);
    assert_eq!(leader.stopped().await, StopReason::ShutDown);
    assert_eq!(kind(leader.wait_for_leadership().await), ErrorKind::ShutDown);
}

/// Creating the work's future may panic, too.
#[tokio::test(start_paused = true)]
async fn panic_while_creating_work_counts_as_failure() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();
    let work = |_: Leadership| -> std::future::Ready<WorkResult> { panic!("while it was created") };
    let error = within(5_000, elector.run(work)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WorkFailed);
    assert!(error.to_string().contains("while it was created"), "{error}");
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
    let epoch = within(1, status.wait_for(|status| status.role.stop_reason().is_some())).await.unwrap().epoch;
    elector.pause().await;
    elector.resume();
    assert!(elector.hand_off().await.is_none());
    elector.shutdown().await;
    assert_eq!(kind(status.changed().await), ErrorKind::ShutDown);
    let last = status.latest();
    assert_eq!((last.epoch, last.role, last.is_paused), (epoch, Role::Stopped(StopReason::ShutDown), false));
}

/// `Leadership::advertise` applies to one term, in the record and in the leader's own status.
#[tokio::test(start_paused = true)]
async fn each_term_starts_with_configured_advertisement() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").advertise("http://one").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    leadership.advertise("http://two").unwrap();
    sleep(500).await;
    assert_eq!(locks.get("e").await.unwrap().unwrap().data(), Some(&b"http://two"[..]));
    leadership.resign().await;
    let _leadership = elector.campaign().await.unwrap();
    assert_eq!(locks.get("e").await.unwrap().unwrap().data(), Some(&b"http://one"[..]));
    let own = elector.wait_for_leader().await.unwrap();
    assert_eq!(own.advertised_text(), Some("http://one"), "status and record agree");
}

/// Work may return the error of a guard at the end of a leadership. That counts as stopped, not as failed.
#[tokio::test(start_paused = true)]
async fn work_ended_by_lost_leadership_is_not_failure() {
    #[derive(Debug)]
    struct Wrapped(dynamo_elector::Error);
    impl std::fmt::Display for Wrapped {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("the index was not rebuilt")
        }
    }
    impl std::error::Error for Wrapped {
        fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
            Some(&self.0)
        }
    }
    let locks = candidate().await;
    let builder = Elector::builder(&locks, "e").max_term(Duration::from_secs(10)).handoff_notice(Duration::ZERO);
    let elector = builder.stop_after_success(true).stop_after_failure(true).build().unwrap();
    let (starts, stopper) = (Arc::new(Mutex::new(Vec::new())), elector.clone());
    let starts_log = Arc::clone(&starts);
    let work = elector.run(async move |leadership| {
        starts_log.lock().unwrap().push(Instant::now());
        let round = starts_log.lock().unwrap().len();
        if round == 6 {
            let stopper = stopper.clone();
            tokio::spawn(async move { stopper.shutdown().await });
        }
        let end = leadership.guard(std::future::pending::<()>()).await;
        match round % 3 {
            0 => end.map_err(Wrapped)?,
            1 => end.map_err(|error| anyhow::Error::from(error).context("the index was not rebuilt"))?,
            _ => end?,
        }
        Ok(())
    });
    within(120_000, work).await.unwrap();
    let starts = starts.lock().unwrap().clone();
    assert_eq!(starts.len(), 6, "work that was stopped neither succeeds nor fails");
    for pair in starts.windows(2) {
        let gap = (pair[1] - pair[0]).as_secs_f64() - 10.0;
        assert!((2.5..5.5).contains(&gap), "the delay stays at one to two heartbeats: {gap}");
    }

    // While the elector leads, the same error is the work's own failure, for example if it comes from another lock.
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();
    let work = elector.run(async |leadership| {
        leadership.ensure(Duration::from_secs(3_600))?;
        Ok(())
    });
    let error = within(10_000, work).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WorkFailed);
}

/// `tokio::spawn(elector.run(async |_| …))` does not compile, and `run_in_background` replaces it.
#[tokio::test(start_paused = true)]
async fn background_work_behaves_as_under_run() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let (log, name) = (Log::default(), String::from("owned by the closure"));
    let shared_log = log.clone();
    let running = elector
        .run_in_background(move |leadership| {
            let (log, name) = (shared_log.clone(), name.clone());
            async move {
                log.add(format!("{name}, {}", leadership.fencing_token()));
                match leadership.fencing_token() {
                    1 => Ok(()),
                    2 => Err("broken work".into()),
                    _ => {
                        leadership.cancelled().await;
                        sleep(2_000).await;
                        log.add("drained");
                        Ok(())
                    }
                }
            }
        })
        .unwrap();
    assert_eq!(kind(elector.run_in_background(|_| async { Ok(()) })), ErrorKind::Busy);
    sleep(30_000).await;
    assert_eq!(elector.leadership().unwrap().fencing_token(), 3);
    running.shutdown().await.unwrap();
    let terms = [1, 2, 3].map(|token| format!("owned by the closure, {token}"));
    assert_eq!(
        log.lines(),
        [&terms[..], &["drained".to_owned()]].concat(),
        "the shutdown returns after the work has drained"
    );
    assert!(locks.get("e").await.unwrap().unwrap().is_released());
}

/// Usage that works but is probably a mistake is logged once, with advice.
#[tokio::test(start_paused = true)]
async fn usage_warnings_are_logged_once() {
    let (lines, _guard) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").drain_timeout(Duration::from_millis(500)).build().unwrap();
    let count = |what: &str| lines.text().lines().filter(|line| line.contains(what)).count();
    let background = elector.run_in_background(|_| async { Ok(()) }).unwrap();
    sleep(60_000).await;
    assert_eq!(count("keeps returning immediately"), 1, "{}", lines.text());
    background.shutdown().await.unwrap();

    let elector = Elector::builder(&locks, "f").drain_timeout(Duration::from_millis(500)).build().unwrap();
    let hanging = elector.run_in_background(|leadership| async move {
        let _leadership = leadership;
        std::future::pending().await
    });
    let hanging = hanging.unwrap();
    for _ in 0..3 {
        elector.wait_for_leadership().await.unwrap();
        elector.hand_off().await;
        sleep(15_000).await;
    }
    assert_eq!(count("was dropped at the drain deadline"), 1, "{}", lines.text());
    elector.wait_for_leadership().await.unwrap();
    let view = elector.leadership().unwrap();
    elector.hand_off().await;
    sleep(1).await;
    assert_eq!(count("no release was written"), 1, "{}", lines.text());
    drop(view);
    hanging.shutdown().await.unwrap();

    let one = Elector::builder(&locks, "g").build().unwrap();
    sleep(1).await;
    assert_eq!(count("another elector"), 0, "each name has only one elector");
    let two = Elector::builder(&locks, "g").build().unwrap();
    sleep(1).await;
    assert_eq!(count("another elector"), 1, "{}", lines.text());
    drop((one, two));
}

/// An elector whose `on_leader_changed` takes a second when the leader is gone, and then writes to the log.
async fn lead_with_slow_listener(locks: &LockClient, log: &Log) -> (Elector, Leadership) {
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
    (elector, leadership)
}

#[tokio::test(start_paused = true)]
async fn each_concurrent_shutdown_waits_for_on_leader_changed() {
    let (locks, log) = (candidate().await, Log::default());
    let (elector, leadership) = lead_with_slow_listener(&locks, &log).await;
    drop(leadership);

    let shut_down = async || {
        elector.shutdown().await;
        log.count("returned")
    };
    assert_eq!(tokio::join!(shut_down(), shut_down()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_on_leader_changed_after_an_earlier_one_was_dropped() {
    let (locks, log) = (candidate().await, Log::default());
    let (elector, leadership) = lead_with_slow_listener(&locks, &log).await;
    drop(leadership);

    tokio::time::timeout(Duration::from_millis(500), elector.shutdown()).await.unwrap_err();
    elector.shutdown().await;
    assert_eq!(log.lines(), ["returned"]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_in_on_leader_changed_does_not_wait_for_itself() {
    let (locks, log) = (candidate().await, Log::default());
    let own_elector = Arc::new(std::sync::OnceLock::<Elector>::new());
    let builder = Elector::builder(&locks, "e").on_leader_changed({
        let (own_elector, log) = (own_elector.clone(), log.clone());
        move |leader| {
            let (elector, log) = (own_elector.get().unwrap().clone(), log.clone());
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

    let start = Instant::now();
    elector.shutdown().await;
    assert_eq!(log.lines(), ["returned"]);
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
}
