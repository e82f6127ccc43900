//! Which candidate leads: preferred replicas, pauses, handoffs, and the watchdog.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{
    Elector, Embedded, EndReason, ErrorKind, ReleaseOutcome, Role, ServiceHandle, StopReason, Timing,
};
use futures::FutureExt;
use tokio::time::Instant;

use crate::fixture::{TestClient, candidate};
use crate::support::{Idle, claims, kind, sleep, within};

/// Replicas of one service, each with its campaign delay.
async fn replicas(delays: &[u64]) -> Vec<(TestClient, ServiceHandle)> {
    let engine = Embedded::in_memory().unwrap();
    let mut replicas = Vec::new();
    for (seed, delay) in (1..).zip(delays) {
        let locks = candidate().on(&engine).seed(seed).await;
        let service = Elector::builder(&locks, "e").campaign_delay(Duration::from_millis(*delay)).start().unwrap();
        replicas.push((locks, service));
    }
    replicas
}

fn leads(replica: &(TestClient, ServiceHandle)) -> bool {
    replica.1.elector().status().latest().is_leader()
}

async fn leader_of(replicas: &[(TestClient, ServiceHandle)]) -> usize {
    let one_leads = within(60_000, async {
        loop {
            let leaders: Vec<usize> = (0..replicas.len()).filter(|index| leads(&replicas[*index])).collect();
            if let [leader] = leaders[..] {
                return leader;
            }
            sleep(10).await;
        }
    });
    one_leads.await
}

#[tokio::test(start_paused = true)]
async fn preferred_replica_wins_election_when_healthy() {
    for preferred in 0..3 {
        let mut delays = [3_000, 3_000, 3_000];
        delays[preferred] = 0;
        let replicas = replicas(&delays).await;
        assert_eq!(leader_of(&replicas).await, preferred, "at first");
        // A handoff goes to another replica, despite its delay.
        replicas[preferred].1.elector().hand_off().await;
        let other = leader_of(&replicas).await;
        assert_ne!(other, preferred);
        // A leader is not deposed for a preferred replica, but that replica wins the next election.
        sleep(30_000).await;
        assert!(leads(&replicas[other]));
        replicas[other].1.elector().hand_off().await;
        let began = Instant::now();
        assert_eq!(leader_of(&replicas).await, preferred, "again");
        assert!(began.elapsed() < Duration::from_millis(1_500), "within a poll: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn delayed_replica_leads_after_its_campaign_delay() {
    let locks = candidate().seed(9).await;
    let elector = Elector::builder(&locks, "e").campaign_delay(Duration::from_secs(7)).build().unwrap();
    let began = Instant::now();
    let leadership = within(20_000, elector.campaign()).await.unwrap();
    let took = began.elapsed();
    assert!(took >= Duration::from_secs(7) && took < Duration::from_millis(7_100), "by its own timer: {took:?}");
    drop(leadership);
}

#[tokio::test(start_paused = true)]
async fn paused_candidate_follows_without_claiming() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").advertise("http://one").start().unwrap();
    leader.elector().wait_for_leadership().await.unwrap();
    let paused = Elector::builder(&two, "e").build().unwrap();
    // Works before the first campaign, too.
    paused.pause().await;
    let running = paused.start(Idle).unwrap();
    assert_eq!(paused.wait_for_leader().await.unwrap().advertised_text(), Some("http://one"));
    leader.shutdown().await.unwrap();
    sleep(120_000).await;
    let status = paused.status().latest();
    assert_eq!((status.role, status.leader.clone(), status.is_paused), (Role::Follower, None, true));
    assert!(paused.health().is_ready, "readiness is not candidacy: {:?}", paused.health());
    assert!(!two.faults.calls().iter().any(|(call, _)| claims(call)));
    let resumed = Instant::now();
    paused.resume();
    within(1_000, paused.wait_for_leadership()).await.unwrap();
    assert!(resumed.elapsed() < Duration::from_millis(100), "at once, not at the next poll: {:?}", resumed.elapsed());
    assert!(!paused.status().latest().is_paused);
    running.shutdown().await.unwrap();
}

/// A standby reports a missing permission before it is needed for a failover.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn standby_without_write_permission_is_not_ready() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").start().unwrap();
    leader.elector().wait_for_leadership().await.unwrap();
    two.faults.set(|call| if call.operation == "UpdateItem" { Fault::AccessDenied } else { Fault::Deliver });
    let standby = Elector::builder(&two, "e").start().unwrap().into_elector();
    for after in [1_000, 5_000, 54_000] {
        sleep(after).await;
        let (health, status) = (standby.health(), standby.status().latest());
        assert!(!health.is_ready && health.is_live, "{health:?}");
        assert!(health.problems[0].contains("dynamodb:UpdateItem"), "{health:?}");
        assert_eq!(status.last_error.as_ref().unwrap().kind, ErrorKind::AccessDenied, "although its reads succeed");
        assert_eq!(status.role, Role::Follower);
    }
    let attempts = two.faults.calls().iter().filter(|(call, _)| call.operation == "UpdateItem").count();
    assert!((2..=7).contains(&attempts), "{attempts} attempts in a minute: only a person can fix permissions");
    two.faults.set(|_| Fault::Deliver);
    sleep(15_000).await;
    assert!(standby.health().is_ready && standby.status().latest().last_error.is_none(), "{:?}", standby.health());
    let attempts = two.faults.calls().len();
    sleep(600_000).await;
    assert!(
        two.faults.calls()[attempts..].iter().all(|(call, _)| call.operation != "UpdateItem"),
        "the permission is checked only until it is confirmed"
    );
    assert_eq!(leader.elector().leadership().unwrap().fencing_token(), 1, "the leader was not disturbed");
    standby.shutdown().await;
    leader.shutdown().await.unwrap();
}

/// A claim is in flight when the candidate is paused. It is applied, and released before any work starts.
#[tokio::test(start_paused = true)]
async fn claim_won_while_paused_is_released() {
    let locks = candidate().await;
    locks.faults.set(|call| match call.operation.as_str() {
        "UpdateItem" => Fault::Delay { request: Duration::from_millis(10), response: Duration::from_millis(500) },
        _ => Fault::Deliver,
    });
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let campaign = elector.clone();
    let won = tokio::spawn(async move { campaign.campaign().await.map(|leadership| leadership.fencing_token()) });
    while locks.get("e").await.unwrap().is_none() {
        sleep(5).await;
    }
    elector.pause().await;
    sleep(5_000).await;
    assert!(!won.is_finished());
    assert!(locks.get("e").await.unwrap().unwrap().is_released());
    assert_eq!(elector.status().latest().last_end, Some(EndReason::Paused));
    elector.resume();
    assert_eq!(within(10_000, won).await.unwrap().unwrap(), 2);
}

/// After a resignation the candidate waits for a poll or two, so that others can claim first. This also holds for calls
/// of `campaign`.
#[tokio::test(start_paused = true)]
async fn resigned_leader_lets_others_claim_first() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    for _ in 0..5 {
        elector.campaign().await.unwrap().resign().await;
        let began = Instant::now();
        let again = elector.campaign().await.unwrap();
        let pause = began.elapsed();
        // Each follower reads the record once a heartbeat, so all of them have seen the release.
        assert!(pause >= Duration::from_millis(2_490) && pause < Duration::from_millis(5_100), "{pause:?}");
        // After an involuntary loss the candidate claims at once.
        locks.force_release("e").await.unwrap();
        again.cancelled().await;
        drop(again);
        let began = Instant::now();
        let again = elector.campaign().await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
        again.resign().await;
    }
}

/// The wait lasts for one lease in total. A campaign that is cancelled early and repeated does not restart the wait.
#[tokio::test(start_paused = true)]
async fn leader_leads_again_after_handoff_without_successor() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    elector.campaign().await.unwrap().hand_off().await;
    let began = Instant::now();
    let again = loop {
        if let Ok(won) = tokio::time::timeout(Duration::from_secs(3), elector.campaign()).await {
            break won.unwrap();
        }
    };
    let waited = began.elapsed();
    assert!(waited >= Duration::from_millis(9_900) && waited <= Duration::from_secs(13), "{waited:?}");
    // Long after a handoff, the candidate no longer yields to others.
    again.hand_off().await;
    sleep(60_000).await;
    let began = Instant::now();
    let _leads = elector.campaign().await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
}

/// When the whole process is suspended, the watchdog does not trip after a single late check.
#[tokio::test(start_paused = true)]
async fn suspend_does_not_trip_watchdog() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").watchdog_timeout(Duration::from_secs(3)).build().unwrap();
    let running = elector.start(Idle).unwrap();
    elector.wait_for_leadership().await.unwrap();
    for _ in 0..5 {
        sleep(20_000).await;
        // Longer than the watchdog's timeout, shorter than the lease.
        locks.suspend(Duration::from_secs(4));
    }
    sleep(20_000).await;
    assert!(elector.status().latest().is_leader(), "{:?}", elector.status().latest().last_end);
    assert_eq!(elector.status().latest().fencing_token(), Some(1));
    running.shutdown().await.unwrap();
}

/// R9, clocks count suspended time: the machine is suspended for longer than the lease. The first check of validity
/// afterwards fails, whatever the timers do. Within 250 ms the token, the status and the transitions report the loss.
#[tokio::test(start_paused = true)]
async fn status_reports_lost_leadership_after_suspend() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    sleep(5_000).await;
    let mut status = elector.status();
    assert!(status.latest().is_leader() && leadership.is_valid());
    let snapshot = status.latest();
    locks.suspend(Duration::from_secs(20));
    assert!(!leadership.is_valid() && !snapshot.is_leader(), "validity follows the clock, not a timer");
    let thawed = Instant::now();
    within(1_000, status.wait_for(|status| status.role != Role::Leader)).await.unwrap();
    assert!(thawed.elapsed() <= Duration::from_millis(260), "{:?}", thawed.elapsed());
    assert!(leadership.cancelled().now_or_never().is_some());
    assert_eq!(leadership.end_reason(), Some(EndReason::Deadline));
}

/// R9: the hard deadline passes during a suspend and still ends the term. No response is in flight that could wake the
/// keeper.
#[tokio::test(start_paused = true)]
async fn hard_deadline_is_enforced_right_after_suspend() {
    for timing in [Timing::default(), Timing::builder().lease(Duration::from_secs(600)).build().unwrap()] {
        let locks = candidate().with(|settings| settings.timing(timing)).await;
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        locks.faults.set(|_| Fault::ServerError);
        leadership.cancelled().await;
        sleep(100).await;
        assert!(elector.status().latest().last_release.is_none(), "work is still draining");
        locks.suspend(timing.hard_limit() - timing.validity());
        let thawed = Instant::now();
        let mut status = elector.status();
        within(300_000, status.wait_for(|status| status.last_release.is_some())).await.unwrap();
        assert!(thawed.elapsed() <= Duration::from_millis(260), "{timing:?}: {:?}", thawed.elapsed());
        assert_eq!(elector.status().latest().last_release, Some(ReleaseOutcome::Expired));
        drop(leadership);
    }
}

#[tokio::test(start_paused = true)]
async fn out_of_range_elector_settings_are_rejected() {
    let locks = candidate().await;
    let builder = || Elector::builder(&locks, "e");
    let long = Duration::from_secs(3_601);
    for (name, result) in [
        ("delay", builder().campaign_delay(long).build()),
        ("max_term", builder().max_term(Duration::from_millis(9_999)).build()),
        ("watchdog", builder().watchdog_timeout(Duration::from_millis(1_999)).build()),
        ("advertised", builder().advertise(vec![0; 4_097]).build()),
    ] {
        assert_eq!(kind(result), ErrorKind::InvalidInput, "{name}");
    }
    assert!(builder().campaign_delay(long - Duration::from_secs(1)).build().is_ok());
    let widest = builder().max_term(Duration::MAX).watchdog_timeout(Duration::MAX).drain_timeout(Duration::MAX);
    let elector = widest.build().unwrap();
    let running = elector.start(Idle).unwrap();
    sleep(100_000).await;
    assert!(elector.status().latest().is_leader());
    assert_eq!(running.shutdown().await.map_err(|error| error.kind()), Ok(()));
    assert_eq!(elector.stopped().await, StopReason::ShutDown);
}

/// One of the followers takes over before the old leader claims again, even if the end was not announced.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn max_term_gives_other_replicas_a_turn() {
    let timings = [Timing::default(), Timing::economy()];
    for (timing, is_announced) in timings.into_iter().flat_map(|timing| [(timing, true), (timing, false)]) {
        let engine = Embedded::in_memory().unwrap();
        let leaders = Arc::new(Mutex::new(Vec::new()));
        let mut clients = Vec::new();
        for seed in 1..3 {
            let locks = candidate().on(&engine).seed(seed).with(|settings| settings.timing(timing)).await;
            let elector = Elector::builder(&locks, "e").max_term(Duration::from_secs(30));
            let elector = if is_announced { elector } else { elector.handoff_notice(Duration::ZERO) };
            let log = Arc::clone(&leaders);
            let running = elector.build().unwrap().run_in_background(move |leadership| {
                log.lock().unwrap().push(seed);
                async move {
                    leadership.cancelled().await;
                    Ok(())
                }
            });
            drop(running.unwrap());
            clients.push(locks);
        }
        sleep(400_000).await;
        let leaders = leaders.lock().unwrap().clone();
        assert!(leaders.len() >= 10 && leaders.windows(2).all(|pair| pair[0] != pair[1]), "{timing:?}: {leaders:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn resume_during_notice_does_not_keep_term() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
    elector.wait_for_leadership().await.unwrap();
    let candidate = elector.clone();
    let paused = tokio::spawn(async move { candidate.pause().await });
    sleep(100).await;
    elector.resume();
    within(4_000, paused).await.unwrap();
    assert_eq!(elector.status().latest().last_end, Some(EndReason::Paused), "it was announced already");
    within(5_000, elector.wait_for_leadership()).await.unwrap();
    assert_eq!(elector.status().latest().fencing_token(), Some(2));
}

/// After a loss a candidate claims at once, unless it was paused while its work was stopping.
#[tokio::test(start_paused = true)]
async fn pause_after_lost_term_prevents_next_claim() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").on_demoted(|_| sleep(500)).start().unwrap().into_elector();
    elector.wait_for_leadership().await.unwrap();
    let lost = elector.leadership().unwrap().cancelled();
    locks.force_release("e").await.unwrap();
    lost.await;
    within(1_000, elector.pause()).await;
    sleep(60_000).await;
    let status = elector.status().latest();
    assert_eq!((status.role, status.last_end), (Role::Follower, Some(EndReason::ReleasedByAnother)));
    assert!(locks.get("e").await.unwrap().unwrap().is_released());
    elector.resume();
    within(100, elector.wait_for_leadership()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn clock_set_back_between_terms_delays_no_campaign() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    sleep(600_000).await;
    leadership.resign().await;
    locks.set_clock_back(Duration::from_secs(300));
    sleep(1_000).await;
    let began = Instant::now();
    let again = within(700_000, elector.campaign()).await.unwrap();
    assert!(began.elapsed() <= Duration::from_secs(15), "{:?}", began.elapsed());
    drop(again);
}

#[tokio::test(start_paused = true)]
async fn suspend_does_not_fail_liveness_probe() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    drop(elector.start(Idle).unwrap());
    elector.wait_for_leadership().await.unwrap();
    locks.suspend(Duration::from_secs(10));
    sleep(100).await;
    assert!(elector.health().is_live, "{:?}", elector.health());
}
