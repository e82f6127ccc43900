//! Electors: when they lead, when they stop, what they report.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Elector, EndReason, ErrorKind, Role, StopReason, Timing, Transition};
use futures::StreamExt;
use tokio::time::Instant;

use crate::default_timing::{TICK, VALIDITY};
use crate::fixture::{candidate, lock_user};
use crate::support::{claims, is_release, millis, seconds, sleep};

/// A trace of everything that happens, with its simulated time: requests with their bodies, and transitions.
#[derive(Clone)]
struct Trace {
    start: Instant,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Trace {
    fn line(&self, text: &str) {
        self.lines.lock().unwrap().push(format!("{:>12} {text}", self.start.elapsed().as_micros()));
    }

    /// Records the body with its fields sorted by name, because the SDK keeps them in a randomly seeded map.
    fn call(&self, elector: &str, call: &Call) {
        let body: serde_json::Value = serde_json::from_str(&call.body).unwrap();
        self.line(&format!("{elector} {} {body}", call.operation));
    }

    fn follow(&self, name: &'static str, elector: &Elector) {
        let (trace, mut transitions) = (self.clone(), elector.transitions());
        tokio::spawn(async move {
            while let Some(transition) = transitions.next().await {
                trace.line(&format!("{name} {transition:?}"));
            }
        });
    }
}

/// R1, R5, R9: the store starts to hang at any moment. The leader is deposed one validity after it sent its last
/// successful heartbeat, and before another candidate takes over.
async fn run_with_hanging_store(seed: u64) -> String {
    // The SDK jitters its retries with this generator.
    fastrand::seed(seed);
    let trace = Trace { start: Instant::now(), lines: Arc::default() };
    let timing = Timing::default();
    let one = candidate().seed(seed).await;
    let two = one.peer(seed + 1_000).await;
    let first = Elector::builder(&one, "election").build().unwrap();
    let second = Elector::builder(&two, "election").build().unwrap();
    trace.follow("first", &first);
    trace.follow("second", &second);
    let leadership = first.campaign().await.unwrap();
    let status = first.status();
    // When the last successful heartbeat was sent, and when the first takeover was tried.
    let last_sent = Arc::new(Mutex::new(Instant::now()));
    let hang_at = Instant::now() + Duration::from_millis(1 + seed * 37 % 7_000);
    let (sent, first_trace) = (Arc::clone(&last_sent), trace.clone());
    one.faults.set(move |call| {
        first_trace.call("first", call);
        let now = Instant::now();
        if now >= hang_at {
            return if seed.is_multiple_of(2) { Fault::LoseRequest } else { Fault::LoseResponse };
        }
        *sent.lock().unwrap() = now;
        // Slow responses must not extend a validity that counts from the send.
        let slow = Fault::Delay { request: Duration::from_millis(20), response: Duration::from_millis(600) };
        if seed.is_multiple_of(3) { slow } else { Fault::Deliver }
    });
    let claimed = Arc::new(Mutex::new(None));
    let (first_claim, second_trace) = (Arc::clone(&claimed), trace.clone());
    two.faults.set(move |call| {
        second_trace.call("second", call);
        if claims(call) {
            first_claim.lock().unwrap().get_or_insert(Instant::now());
        }
        Fault::Deliver
    });
    let won = tokio::spawn(async move { second.campaign().await.unwrap() });
    leadership.cancelled().await;
    let fired = Instant::now();
    assert!(!leadership.is_valid() && !status.latest().is_leader(), "seed {seed}");
    assert_eq!(status.latest().role, Role::Follower, "seed {seed}: demoted with the token");
    assert_eq!(leadership.end_reason(), Some(EndReason::Deadline), "seed {seed}");
    let deadline = *last_sent.lock().unwrap() + timing.validity();
    let late = fired.duration_since(deadline);
    assert!(late <= Duration::from_millis(2), "seed {seed}: {late:?} after the deadline");
    assert!(fired + Duration::from_millis(2) >= deadline, "seed {seed}: too early");
    let next = won.await.unwrap();
    let taken = claimed.lock().unwrap().expect("no takeover");
    assert!(taken >= fired + timing.guard(), "seed {seed}: taken over too early");
    assert_eq!(next.fencing_token(), 2, "seed {seed}");
    assert!(trace.start.elapsed() <= Duration::from_secs(30), "seed {seed}: {:?}", trace.start.elapsed());
    trace.line("taken over");
    let lines = trace.lines.lock().unwrap().join("\n");
    assert!(lines.contains("first Demoted") && lines.contains("second UpdateItem"), "seed {seed}: {lines}");
    lines
}

/// Each seed has its own runtime, so that nothing is left over from another seed.
fn run_simulated(seed: u64) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(run_with_hanging_store(seed))
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn hanging_store_cancels_leader_before_takeover() {
    for seed in 0..200 {
        run_simulated(seed);
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn same_seed_replays_election_identically() {
    for seed in 0..20 {
        let (once, again) = (run_simulated(seed), run_simulated(seed));
        assert!(once == again, "seed {seed}:\n{once}\n\nthe second run\n\n{again}");
    }
}

#[tokio::test(start_paused = true)]
async fn run_starts_new_terms_after_work_fails() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "election").build().unwrap();
    let mut transitions = elector.transitions();
    let terms = Arc::new(AtomicU32::new(0));
    let (counted, stopper) = (Arc::clone(&terms), elector.clone());
    elector
        .run(async move |leadership| {
            assert!(leadership.is_valid());
            match counted.fetch_add(1, Ordering::SeqCst) {
                0 => Ok(()),
                1 => Err("broken work".into()),
                2 => panic!("work that panics"),
                _ => {
                    let stopper = stopper.clone();
                    tokio::spawn(async move { stopper.shutdown().await });
                    leadership.cancelled().await;
                    assert!(leadership.is_valid(), "valid while work drains");
                    Ok(())
                }
            }
        })
        .await
        .unwrap();
    assert_eq!(terms.load(Ordering::SeqCst), 4);
    let mut reasons = Vec::new();
    while reasons.len() < 4 {
        if let Transition::Demoted { reason, .. } = transitions.next().await.unwrap() {
            reasons.push(reason);
        }
    }
    assert_eq!(reasons, [EndReason::WorkEnded, EndReason::WorkFailed, EndReason::WorkFailed, EndReason::ShutDown]);
    elector.shutdown().await;
    assert_eq!(elector.status().latest().role, Role::Stopped(StopReason::ShutDown));
}

#[tokio::test(start_paused = true)]
async fn lease_is_not_released_while_view_exists() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "election").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let view = leadership.view();
    let released = || {
        locks.faults.calls().iter().any(|(call, _)| call.body.contains("isReleased") && call.body.contains(":released"))
    };
    drop(leadership);
    view.cancelled().await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(view.is_valid(), "the lease is still renewed");
    assert!(!released());
    drop(view);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(released());
}

#[tokio::test(start_paused = true)]
async fn elector_survives_all_store_errors() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "election").build().unwrap();
    for (fault, kind) in [
        (Fault::AccessDenied, ErrorKind::AccessDenied),
        (Fault::Throttle, ErrorKind::Throttled),
        (Fault::ServerError, ErrorKind::Unavailable),
        (Fault::ConnectError, ErrorKind::Unavailable),
        (Fault::LoseRequest, ErrorKind::Unavailable),
    ] {
        let injected = fault.clone();
        locks.faults.set(move |_| injected.clone());
        let before = locks.faults.calls().len();
        let campaign = elector.campaign();
        assert!(tokio::time::timeout(Duration::from_secs(60), campaign).await.is_err(), "{fault:?}");
        let status = elector.status().latest();
        assert_eq!(status.last_error.as_ref().map(|last_error| last_error.kind), Some(kind), "{fault:?}");
        let calls = locks.faults.calls().len() - before;
        assert!(calls < 300, "{fault:?}: {calls} calls in a minute");
    }
    locks.faults.set(|_| Fault::Deliver);
    assert!(tokio::time::timeout(Duration::from_secs(20), elector.campaign()).await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn cancel_on_first_miss_ends_leadership_early() {
    let locks = candidate().await;
    let careful = Elector::builder(&locks, "careful").cancel_on_first_miss(true).build().unwrap();
    let patient = Elector::builder(&locks, "patient").build().unwrap();
    let (first, second) = (careful.campaign().await.unwrap(), patient.campaign().await.unwrap());
    let held = Instant::now();
    locks.faults.set(|_| Fault::ServerError);
    first.cancelled().await;
    assert_eq!(first.end_reason(), Some(EndReason::FirstMiss));
    assert!(held.elapsed() < Duration::from_secs(5), "long before the deadline: {:?}", held.elapsed());
    second.at_risk().await;
    assert!(second.is_at_risk() && second.is_valid(), "the other elector is only warned");
    locks.faults.set(|_| Fault::Deliver);
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(!second.is_at_risk() && second.ensure(Duration::ZERO).is_ok(), "the other elector recovers");
}

#[tokio::test(start_paused = true)]
async fn status_and_transitions_agree_in_order() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").advertise("http://one").build().unwrap();
    let follower = Elector::builder(&two, "e").advertise("http://two").build().unwrap();
    let leadership = leader.campaign().await.unwrap();
    let mut transitions = follower.transitions();
    let campaign = follower.clone();
    let won = tokio::spawn(async move { campaign.campaign().await.unwrap() });
    let Some(Transition::LeaderChanged { epoch, leader: Some(seen), .. }) = transitions.next().await else {
        panic!("the first transition is a leader");
    };
    assert_eq!((epoch, seen.advertised_text(), seen.fencing_token), (1, Some("http://one"), Some(1)));
    assert_eq!(follower.status().latest().role, Role::Follower);
    leadership.resign().await;
    let status = leader.status().latest();
    assert_eq!((status.role, status.is_leader(), status.fencing_token()), (Role::Idle, false, None));
    let mut epochs = vec![epoch];
    loop {
        match transitions.next().await.unwrap() {
            Transition::Elected { epoch, fencing_token, .. } => {
                assert_eq!(fencing_token, 2);
                epochs.push(epoch);
                break;
            }
            Transition::LeaderChanged { epoch, leader, .. } => {
                assert_eq!(leader, None, "released, so there is no leader");
                epochs.push(epoch);
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(epochs.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{epochs:?}");
    let next = won.await.unwrap();
    assert!(follower.status().latest().is_leader() && next.is_valid());
    assert_eq!(follower.status().latest().leader.as_ref().unwrap().advertised_text(), Some("http://two"));
    drop(next);
    follower.shutdown().await;
    assert!(matches!(transitions.next().await, Some(Transition::Demoted { reason: EndReason::Resigned, .. })));
    assert!(matches!(transitions.next().await, Some(Transition::Released { .. })));
    assert!(matches!(transitions.next().await, Some(Transition::Stopped { .. })));
    assert!(transitions.next().await.is_none(), "the stream ends");
}

/// R8: neither a late response nor a recovered store revives a cancelled leadership.
#[tokio::test(start_paused = true)]
async fn late_responses_do_not_revive_cancelled_leadership() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    locks.faults.set(|_| Fault::LoseResponse);
    leadership.cancelled().await;
    locks.faults.set(|_| Fault::Deliver);
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(!leadership.is_valid() && leadership.remaining().is_zero());
        assert!(!elector.status().latest().is_leader());
    }
    assert_eq!(elector.campaign().await.unwrap_err().kind(), ErrorKind::Busy, "the old leadership still exists");
    drop(leadership);
    let again = elector.campaign().await.unwrap();
    assert_eq!(again.fencing_token(), 2, "a new term, a new token");
}

/// R7: work that ignores its token is dropped after the drain timeout. Only then is the lease released.
#[tokio::test(start_paused = true)]
async fn work_ignoring_cancellation_is_dropped_at_drain_timeout() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").handoff_notice(Duration::ZERO);
    let elector = elector.drain_timeout(Duration::from_secs(2)).build().unwrap();
    struct Dropped(Arc<AtomicU32>);
    impl Drop for Dropped {
        fn drop(&mut self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }
    let dropped = Arc::new(AtomicU32::new(0));
    let (inside, stopper) = (Arc::clone(&dropped), elector.clone());
    let started = Instant::now();
    let run = elector.run(async move |_leadership| {
        let _dropped = Dropped(Arc::clone(&inside));
        let stopper = stopper.clone();
        tokio::spawn(async move { stopper.shutdown().await });
        std::future::pending::<()>().await;
        Ok(())
    });
    run.await.unwrap();
    assert_eq!(dropped.load(Ordering::SeqCst), 1);
    let took = started.elapsed();
    assert!(took >= Duration::from_secs(2) && took < Duration::from_secs(3), "{took:?}");
    let record = locks.get("e").await.unwrap().unwrap();
    assert!(record.is_released(), "released after the work was dropped");
}

/// R9: validity is read from the clock at each call, and depends on no timer and no task.
#[tokio::test(start_paused = true)]
async fn validity_check_reads_clock_not_timers() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let status = elector.status().latest();
    assert!(leadership.is_valid() && status.is_leader() && leadership.ensure(Duration::from_secs(7)).is_ok());
    // The first poll advances the clock, as after a freeze. All other tasks are still asleep.
    let mut frozen = std::pin::pin!(tokio::time::advance(Timing::default().validity()));
    assert!(futures::poll!(&mut frozen).is_pending());
    assert!(futures::FutureExt::now_or_never(leadership.cancelled()).is_none(), "the keeper has not run yet");
    assert!(!leadership.is_valid() && !leadership.view().is_valid());
    assert!(leadership.remaining().is_zero() && leadership.ensure(Duration::ZERO).is_err());
    assert!(!status.is_leader() && !elector.status().latest().is_leader());
    frozen.await;
    leadership.cancelled().await;
}

/// R2, R13: stale reads do not restart the wait for an expired lease, and are not reported as changes.
#[tokio::test(start_paused = true)]
async fn stale_reads_do_not_restart_takeover_wait() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").build().unwrap();
    let follower = Elector::builder(&two, "e").build().unwrap();
    let leadership = leader.campaign().await.unwrap();
    let mut reads = 0;
    two.faults.set(move |call| {
        reads += u32::from(call.operation == "GetItem");
        if reads % 3 == 0 { Fault::StaleRead } else { Fault::Deliver }
    });
    let campaign = follower.clone();
    let won = tokio::spawn(async move { campaign.campaign().await.unwrap().fencing_token() });
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(leadership.is_valid());
    let stale = two.faults.calls().iter().filter(|(_, fault)| *fault == Fault::StaleRead).count();
    let strong = two.faults.calls().iter().filter(|(call, _)| call.body.contains("\"ConsistentRead\":true")).count();
    assert!(stale > 15 && strong > 10, "{stale} stale reads, {strong} confirmed");
    assert_eq!(follower.status().latest().epoch, 1, "the only change is that a leader appeared");
    assert!(!two.faults.calls().iter().any(|(call, _)| claims(call)), "no claim was tried");
    one.faults.set(|_| Fault::LoseRequest);
    let dead = Instant::now();
    assert_eq!(won.await.unwrap(), 2);
    assert!(dead.elapsed() < Duration::from_secs(12), "the wait was not restarted: {:?}", dead.elapsed());
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn lagging_transition_reader_learns_missed_count() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut slow = elector.transitions();
    for _ in 0..100 {
        elector.campaign().await.unwrap().resign().await;
    }
    let Some(Transition::Missed(missed)) = slow.next().await else { panic!("no transitions were missed") };
    let Some(
        Transition::Demoted { epoch, .. }
        | Transition::Elected { epoch, .. }
        | Transition::Released { epoch, .. }
        | Transition::LeaderChanged { epoch, .. },
    ) = slow.next().await
    else {
        panic!("the stream continues with a transition");
    };
    assert_eq!(epoch, missed + 1, "the count covers exactly the missed transitions");
}

/// client-go with `ReleaseOnCancel`: a leader that is cut off tries to release, until another deadline, before it
/// cancels its work. That gives two leaders in 10 of 10 runs.
#[tokio::test(start_paused = true)]
async fn disconnected_leader_stops_work_before_releasing() {
    for round in 0..10 {
        let one = lock_user().seed(round).await;
        let two = one.peer(100).await;
        let first = Elector::builder(&one, "e").build().unwrap();
        let second = Elector::builder(&two, "e").build().unwrap();
        // When the last heartbeat succeeded, when work stopped, when a release was first sent, and when the other
        // candidate first claimed.
        let times = Arc::new(Mutex::new([None; 4]));
        let record = |index: usize| {
            let times = Arc::clone(&times);
            move || {
                times.lock().unwrap()[index].get_or_insert_with(Instant::now);
            }
        };
        let (stopped, released, claimed) = (record(1), record(2), record(3));
        let (cut_at, sent) = (Instant::now() + millis(400 * round + 3_000), Arc::clone(&times));
        one.faults.set(move |call| {
            if is_release(call) {
                released();
            }
            if Instant::now() >= cut_at {
                return Fault::LoseRequest;
            }
            sent.lock().unwrap()[0] = Some(Instant::now());
            Fault::Deliver
        });
        let leading = first.run(async |leadership| {
            leadership.cancelled().await;
            assert!(!leadership.is_valid());
            // In some rounds the work stops after the hanging heartbeat has failed. No release may be sent before.
            sleep(1_200).await;
            stopped();
            Ok(())
        });
        let following = async {
            sleep(1_000).await;
            two.faults.set(move |call| {
                if claims(call) {
                    claimed();
                }
                Fault::Deliver
            });
            second.campaign().await.unwrap()
        };
        let next = tokio::select! { result = leading => panic!("{result:?}"), next = following => next };
        let [Some(sent), Some(stopped), Some(released), Some(claimed)] = *times.lock().unwrap() else {
            panic!("{times:?}")
        };
        assert!(
            stopped <= sent + VALIDITY + millis(1_200) + TICK,
            "round {round}: {:?} after the send",
            stopped - sent
        );
        assert!(released >= stopped, "round {round}: released before work had stopped");
        assert!(claimed >= stopped + Timing::default().guard(), "round {round}: two leaders");
        assert_eq!(next.fencing_token(), 2);
    }
}

/// Curator: a single dropped TCP connection ends a leadership, in 8 of 8 runs.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn dropped_connection_does_not_end_leadership() {
    for round in 0..8 {
        let one = lock_user().seed(round).await;
        let two = one.peer(100).await;
        let leader = Elector::builder(&one, "e").build().unwrap();
        let follower = Elector::builder(&two, "e").build().unwrap();
        let leadership = leader.campaign().await.unwrap();
        let rival = tokio::spawn(async move { follower.campaign().await.unwrap().fencing_token() });
        sleep(300 * round).await;
        // Even rounds drop one connection, and odd rounds drop every connection for three seconds.
        let from = one.faults.calls().len();
        let (mut first, start) = (true, Instant::now());
        one.faults.set(move |_| {
            let drops = if round % 2 == 0 { std::mem::take(&mut first) } else { start.elapsed() < seconds(3) };
            if drops { Fault::ConnectError } else { Fault::Deliver }
        });
        while start.elapsed() < seconds(60) {
            sleep(100).await;
            assert!(leadership.is_valid() && leadership.end_reason().is_none(), "after {:?}", start.elapsed());
            assert!(round % 2 == 1 || !leadership.is_at_risk(), "another connection must be opened at once");
        }
        assert!(one.faults.calls()[from..].iter().any(|(_, fault)| *fault == Fault::ConnectError));
        assert!(!rival.is_finished() && leader.status().latest().is_leader());
        rival.abort();
    }
}
