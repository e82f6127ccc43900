//! Planned ends: the leader announces its release in the record while work continues, so that the next leader takes
//! over at once.

use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, ElectorBuilder, Embedded, EndReason, ReleaseOutcome, Role, StopReason};
use tokio::time::Instant;

use crate::fixture::{TestClient, candidate};
use crate::support::{Idle, hand_off, millis, raw, since, sleep, slow, value, within};

/// Latency in one direction, in milliseconds.
const ONE_WAY: u64 = 10;
const HEARTBEAT: u64 = 2_500;
const POLL: u64 = 1_000;

struct Replica {
    locks: TestClient,
    elector: Elector,
}

impl Replica {
    async fn start(engine: &Embedded, seed: u64, configure: impl FnOnce(ElectorBuilder) -> ElectorBuilder) -> Self {
        let slow = Faults::script(|_| slow(ONE_WAY, ONE_WAY));
        let locks = candidate().on(engine).seed(seed).faults(&slow).await;
        let elector = configure(Elector::builder(&locks, "e")).build().unwrap();
        drop(elector.start(Idle).unwrap());
        Self { locks, elector }
    }

    fn leads(&self) -> bool {
        self.elector.status().latest().is_leader()
    }

    /// Waits until a heartbeat has been sent, so that the next one is as far away as possible.
    async fn wait_for_heartbeat(&self) {
        let before = self.locks.faults.calls().len();
        while self.locks.faults.calls().len() == before {
            sleep(1).await;
        }
    }

    fn cut_off(&self) {
        self.locks.faults.set(|_| Fault::LoseRequest);
    }
}

/// A leader, and two followers that have learnt its schedule.
async fn replicas(engine: &Embedded, configure: impl FnOnce(ElectorBuilder) -> ElectorBuilder) -> Vec<Replica> {
    let leader = Replica::start(engine, 1, configure).await;
    within(5_000, leader.elector.wait_for_leadership()).await.unwrap();
    let mut all = vec![leader];
    for seed in 2..4 {
        all.push(Replica::start(engine, seed, |builder| builder).await);
    }
    sleep(25_000 + fastrand::u64(0..HEARTBEAT)).await;
    all
}

async fn has_attribute(engine: &Embedded, attribute: &str) -> bool {
    raw(engine, "e").await.unwrap().contains_key(attribute)
}

/// Measures how long the first replica still leads, and how long after its release another replica takes over.
async fn measure_handoff(engine: &Embedded, replicas: &[Replica]) -> (Duration, Duration) {
    let start = Instant::now();
    while replicas[0].leads() {
        assert!(!replicas[1..].iter().any(Replica::leads));
        sleep(1).await;
    }
    let led = start.elapsed();
    within(1_000, async {
        while !has_attribute(engine, "isReleased").await {
            sleep(1).await;
        }
    })
    .await;
    let released = Instant::now();
    while !replicas[1..].iter().any(Replica::leads) {
        sleep(1).await;
    }
    (led, released.elapsed())
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn announced_handoff_completes_within_two_round_trips() {
    for reason in [EndReason::HandedOff, EndReason::Paused, EndReason::ShutDown, EndReason::MaxTerm] {
        let mut gaps = Vec::new();
        for seed in 0..4 {
            fastrand::seed(seed);
            let engine = Embedded::in_memory().unwrap();
            let is_max_term = reason == EndReason::MaxTerm;
            let configure = |builder: ElectorBuilder| {
                if is_max_term { builder.max_term(millis(30_000)) } else { builder }
            };
            let replicas = replicas(&engine, configure).await;
            let leader = &replicas[0];
            assert!(leader.leads() && !has_attribute(&engine, "endingMillis").await);
            let from = leader.locks.faults.calls().len();
            let elector = leader.elector.clone();
            match reason {
                EndReason::HandedOff => drop(tokio::spawn(async move { elector.hand_off().await })),
                EndReason::Paused => drop(tokio::spawn(async move { elector.pause().await })),
                EndReason::ShutDown => drop(tokio::spawn(async move { elector.shutdown().await })),
                _ => {
                    while !has_attribute(&engine, "endingMillis").await {
                        sleep(50).await;
                    }
                }
            }
            let (notice, gap) = measure_handoff(&engine, &replicas).await;
            assert!(notice <= millis(HEARTBEAT + 300), "{reason}: {notice:?}");
            assert!(notice >= millis(POLL - 50), "{reason}: each follower has polled once: {notice:?}");
            gaps.push(gap);
            // The announcement is sent at once, and again with the next heartbeat for followers that read on the
            // heartbeat schedule.
            let announced = since(&leader.locks.faults, from);
            let announced = announced.iter().filter_map(|call| value(call, ":ending")).count();
            assert!((1..=3).contains(&announced), "{reason}: {announced}");
            assert!(!has_attribute(&engine, "endingMillis").await, "{reason}: the next leader has announced nothing");
            assert_eq!(leader.elector.status().latest().last_end, Some(reason));
        }
        gaps.sort_unstable();
        let (median, longest) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
        println!("{reason}: {gaps:?}");
        assert!(median <= millis(4 * ONE_WAY + 25), "{reason}: {median:?} at p50");
        assert!(longest <= millis(100), "{reason}: {longest:?}");
    }
}

/// The leader announces its release and crashes before it. Followers take over as after any crash.
#[tokio::test(start_paused = true)]
async fn leader_crash_during_handoff_leads_to_normal_failover() {
    let engine = Embedded::in_memory().unwrap();
    let replicas = replicas(&engine, |builder| builder).await;
    let elector = replicas[0].elector.clone();
    drop(tokio::spawn(async move { elector.hand_off().await }));
    while !has_attribute(&engine, "endingMillis").await {
        sleep(1).await;
    }
    let died = Instant::now();
    replicas[0].cut_off();
    while !replicas[1..].iter().any(Replica::leads) {
        assert!(died.elapsed() < millis(10_000 + HEARTBEAT + 100), "no later than after a crash");
        sleep(1).await;
    }
    assert!(died.elapsed() >= millis(10_000 - ONE_WAY) && !replicas[0].leads(), "{:?}", died.elapsed());
    assert!(!has_attribute(&engine, "endingMillis").await);
    sleep(20_000).await;
    assert_eq!(replicas[1..].iter().filter(|replica| replica.leads()).count(), 1, "exactly one of them leads");
}

/// Without notice, or when no follower can read the announcement.
#[tokio::test(start_paused = true)]
async fn handoff_does_not_wait_when_notice_is_impossible() {
    let engine = Embedded::in_memory().unwrap();
    let replicas_without_notice = replicas(&engine, |builder| builder.handoff_notice(Duration::ZERO)).await;
    let from = replicas_without_notice[0].locks.faults.calls().len();
    let elector = replicas_without_notice[0].elector.clone();
    drop(tokio::spawn(async move { elector.hand_off().await }));
    let (notice, gap) = measure_handoff(&engine, &replicas_without_notice).await;
    assert!(notice <= millis(2 * ONE_WAY), "{notice:?}");
    assert!(gap <= millis(HEARTBEAT + 100), "followers see the release at their next read: {gap:?}");
    let announcements = since(&replicas_without_notice[0].locks.faults, from)
        .iter()
        .filter(|call| value(call, ":ending").is_some())
        .count();
    assert_eq!(announcements, 0);

    // The leader is cut off during the notice. The first missed heartbeat ends it.
    let engine = Embedded::in_memory().unwrap();
    let cut_off = replicas(&engine, |builder| builder).await;
    cut_off[0].wait_for_heartbeat().await;
    sleep(3 * ONE_WAY).await;
    cut_off[0].cut_off();
    let elector = cut_off[0].elector.clone();
    let began = Instant::now();
    drop(tokio::spawn(async move { elector.hand_off().await }));
    while cut_off[0].leads() {
        sleep(1).await;
    }
    assert!(began.elapsed() <= millis(2_100), "{:?}", began.elapsed());
    assert_eq!(cut_off[0].elector.status().latest().last_end, Some(EndReason::HandedOff));

    // Another reason to end the term also ends the notice.
    let engine = Embedded::in_memory().unwrap();
    let alone = Replica::start(&engine, 1, |builder| builder).await;
    within(5_000, alone.elector.wait_for_leadership()).await.unwrap();
    // Starts just after a heartbeat, so that the next one is refused before the announced release.
    alone.wait_for_heartbeat().await;
    let elector = alone.elector.clone();
    drop(tokio::spawn(async move { elector.hand_off().await }));
    sleep(100).await;
    assert!(alone.leads());
    let release = engine.client().update_item().table_name("locks").key("key", crate::support::text("e"));
    let release = release.update_expression("SET isReleased = :one");
    let one = crate::support::text("1");
    release.expression_attribute_values(":one", one).send().await.unwrap();
    within(HEARTBEAT + 100, async {
        while alone.leads() {
            sleep(1).await;
        }
    })
    .await;
    assert_eq!(alone.elector.status().latest().last_end, Some(EndReason::ReleasedByAnother));
}

/// The lease is lost after the announcement, while work takes long to stop. The keeper must not wait for the announced
/// moment again and again.
#[tokio::test(start_paused = true)]
async fn handoff_ends_when_lease_is_lost_meanwhile() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let candidate = elector.clone();
    let outcome = tokio::spawn(async move { candidate.hand_off().await });
    sleep(100).await;
    assert!(leadership.is_valid() && has_attribute(&locks.engine, "endingMillis").await);
    locks.force_release("e").await.unwrap();
    leadership.cancelled().await;
    assert_eq!(leadership.end_reason(), Some(EndReason::ReleasedByAnother));
    let stopped = Instant::now();
    // Past the announced moment, and the work still runs.
    sleep(3 * HEARTBEAT).await;
    assert_eq!(stopped.elapsed(), millis(3 * HEARTBEAT));
    drop(leadership);
    within(1_000, outcome).await.unwrap();
}

/// The longest term is over while heartbeats fail, so nothing can be announced. The lease is renewed again when the
/// network recovers, and released after the work.
#[tokio::test(start_paused = true)]
async fn max_term_ends_without_notice_during_outage() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").max_term(millis(30_000)).build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let elected = Instant::now();
    sleep(25_500).await;
    locks.faults.set(|_| Fault::AccessDenied);
    leadership.cancelled().await;
    let term = elected.elapsed();
    assert!((millis(29_990)..=millis(30_010)).contains(&term), "{term:?}");
    assert_eq!(leadership.end_reason(), Some(EndReason::MaxTerm));
    locks.faults.set(|_| Fault::Deliver);
    sleep(1_000).await;
    assert!(leadership.remaining() > millis(6_900), "renewed while work drains: {:?}", leadership.remaining());
    assert_eq!(within(1_000, leadership.resign()).await, ReleaseOutcome::Released);
}

/// R9: the announced moment passes while the machine is suspended, for less than the lease.
#[tokio::test(start_paused = true)]
async fn announced_end_takes_effect_right_after_suspend() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    sleep(5_000).await;
    let outcome = hand_off(&elector);
    sleep(100).await;
    assert!(leadership.ensure(Duration::ZERO).is_ok(), "work goes on");
    locks.suspend(millis(4_000));
    within(260, leadership.cancelled()).await;
    assert_eq!((leadership.end_reason(), leadership.is_valid()), (Some(EndReason::HandedOff), true));
    drop(leadership);
    assert_eq!(within(1_000, outcome).await.unwrap(), Some(ReleaseOutcome::Released));
}

#[tokio::test(start_paused = true)]
async fn shutdown_during_notice_joins_the_handoff() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
    elector.wait_for_leadership().await.unwrap();
    sleep(5_000).await;
    let outcome = hand_off(&elector);
    sleep(100).await;
    within(3_000, elector.shutdown()).await;
    assert_eq!(within(1, outcome).await.unwrap(), Some(ReleaseOutcome::Released));
    let status = elector.status().latest();
    assert_eq!((status.last_end, status.role), (Some(EndReason::HandedOff), Role::Stopped(StopReason::ShutDown)));
}

/// The first reason stands, so the process still lets others lead first.
#[tokio::test(start_paused = true)]
async fn resignation_ends_the_notice_of_a_handoff() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let outcome = hand_off(&elector);
    sleep(100).await;
    assert_eq!(within(1, leadership.resign()).await, ReleaseOutcome::Released);
    assert_eq!(within(1, outcome).await.unwrap(), Some(ReleaseOutcome::Released));
    assert_eq!(elector.status().latest().last_end, Some(EndReason::HandedOff));
    let began = Instant::now();
    let _again = elector.campaign().await.unwrap();
    assert!(began.elapsed() >= millis(9_900), "{:?}", began.elapsed());
}

/// R10: changes of the advertised data come without a pause while the leader announces, drains and releases.
#[tokio::test(start_paused = true)]
async fn advertising_in_a_loop_does_not_delay_handoff() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    locks.faults.set(|_| slow(ONE_WAY, ONE_WAY));
    let advertising = tokio::spawn(async move {
        for number in 0_u32.. {
            if leadership.token().is_cancelled() {
                return;
            }
            leadership.advertise(number.to_be_bytes()).unwrap();
            sleep(1).await;
        }
    });
    sleep(5_000).await;
    let outcome = within(HEARTBEAT + 350, hand_off(&elector)).await.unwrap();
    assert_eq!(outcome, Some(ReleaseOutcome::Released));
    advertising.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn handoff_is_announced_despite_latency() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    locks.faults.set(|_| slow(150, 150));
    sleep(5_000).await;
    let before = locks.faults.calls().len();
    while locks.faults.calls().len() == before {
        sleep(1).await;
    }
    sleep(260).await;
    drop(hand_off(&elector));
    sleep(100).await;
    assert!(leadership.ensure(Duration::ZERO).is_ok(), "work goes on during the notice");
}

/// After a handoff others may lead first, even if the term ends for another reason during the notice.
#[tokio::test(start_paused = true)]
async fn interrupted_handoff_still_lets_others_lead_first() {
    for is_release in [true, false] {
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").cancel_on_first_miss(true).start().unwrap().into_elector();
        elector.wait_for_leadership().await.unwrap();
        sleep(5_000).await;
        drop(hand_off(&elector));
        sleep(100).await;
        if is_release {
            locks.force_release("e").await.unwrap();
        } else {
            locks.faults.set(|_| Fault::AccessDenied);
        }
        let mut status = elector.status();
        within(5_000, status.wait_for(|status| status.last_end.is_some())).await.unwrap();
        locks.faults.set(|_| Fault::Deliver);
        within(20_000, status.wait_for(|status| status.last_release.is_some())).await.unwrap();
        let began = Instant::now();
        within(60_000, elector.wait_for_leadership()).await.unwrap();
        assert!(began.elapsed() >= millis(9_500), "{:?}, forced release: {is_release}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn handoff_at_end_of_max_term_lets_others_lead_first() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").max_term(millis(30_000)).start().unwrap().into_elector();
    elector.wait_for_leadership().await.unwrap();
    sleep(30_100).await;
    assert!(elector.leadership().is_some(), "the notice of the end has begun");
    within(5_000, elector.hand_off()).await.unwrap();
    let began = Instant::now();
    within(60_000, elector.wait_for_leadership()).await.unwrap();
    assert!(began.elapsed() >= millis(9_500), "{:?}", began.elapsed());
}

/// An eventually consistent read may be older than the release. It does not show another leader.
#[tokio::test(start_paused = true)]
async fn stale_read_after_handoff_shows_no_other_leader() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let mut is_first = true;
    locks.faults.set(move |call| {
        let is_stale = call.operation == "GetItem" && std::mem::take(&mut is_first);
        if is_stale { Fault::StaleRead } else { Fault::Deliver }
    });
    leadership.hand_off().await;
    let released = Instant::now();
    drop(elector.campaign().await.unwrap());
    assert!(released.elapsed() > millis(9_900), "{:?}", released.elapsed());
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn handoff_does_not_wait_for_a_heartbeat_if_followers_read_more_often() {
    for led_for in (5_000..7_500).step_by(190) {
        let [one, two] = candidate().pair().await;
        [&one, &two].iter().for_each(|locks| locks.faults.set(|_| crate::support::slow(10, 10)));
        let elector = |locks| Elector::builder(locks, "job").followers_poll_every(millis(250)).build().unwrap();
        let (leader, follower) = (elector(&one), elector(&two));
        let leadership = leader.campaign().await.unwrap();
        let hand_off = async {
            sleep(led_for).await;
            let asked = tokio::time::Instant::now();
            let work = async move {
                leadership.cancelled().await;
                drop(leadership);
                asked.elapsed()
            };
            (asked, tokio::join!(leader.hand_off(), work).1)
        };
        let next = async { (follower.campaign().await.unwrap(), tokio::time::Instant::now()) };
        let ((asked, stopped), (_next, elected)) = tokio::join!(hand_off, next);
        let took = elected - asked;
        assert!(took <= millis(700) && took - stopped <= millis(100), "{led_for} ms: {stopped:?}, {took:?}");
    }
}
