//! Which work has failed, how long the next term waits, and errors of the work that misbehave.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, EndReason, WorkResult};
use futures::FutureExt;
use tokio::time::Instant;

use crate::fixture::candidate;
use crate::support::{Idle, drop_after, hand_off, millis, simulated, sleep, within};

/// When each term began.
type Starts = Arc<Mutex<Vec<Instant>>>;

/// The times from one term to the next.
fn gaps(starts: &Starts) -> Vec<Duration> {
    starts.lock().unwrap().windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[tokio::test(start_paused = true)]
async fn work_failed_during_notice_is_reported() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let running = elector.run_in_background(|leadership| async move {
        let _leadership = leadership;
        sleep(5_000).await;
        Err("broken".into())
    });
    drop(running.unwrap());
    elector.wait_for_leadership().await.unwrap();
    sleep(4_500).await;
    within(5_000, hand_off(&elector)).await.unwrap();
    assert_eq!(elector.status().latest().last_end, Some(EndReason::WorkFailed));
}

/// A guard fails after the work has dropped its leadership. The work has ended its term itself.
#[tokio::test(start_paused = true)]
async fn guard_error_after_dropped_leadership_is_no_failure() {
    for yields in [true, false] {
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();
        let run = elector.run(async |leadership| {
            let view = leadership.view();
            drop(leadership);
            if yields {
                sleep(10).await;
            }
            view.guard(std::future::pending::<()>()).await?;
            Ok(())
        });
        let ended = tokio::time::timeout(millis(20_000), run).await;
        assert!(ended.is_err(), "yields: {yields}, {ended:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failure_after_lost_lease_delays_next_term() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let starts = Starts::default();
    let log = Arc::clone(&starts);
    let running = elector.run_in_background(move |leadership| {
        log.lock().unwrap().push(Instant::now());
        async move {
            leadership.cancelled().await;
            Err("broken".into())
        }
    });
    drop(running.unwrap());
    for _ in 0..4 {
        elector.wait_for_leadership().await.unwrap();
        sleep(10).await;
        locks.force_release("e").await.unwrap();
        sleep(2_600).await;
    }
    let gaps = gaps(&starts);
    assert!(gaps[2] >= millis(4_000), "at most 2.5 s until the loss, and a pause of 4 s at least: {gaps:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn pause_after_failures_is_at_most_64_polls() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let starts = Starts::default();
    let log = Arc::clone(&starts);
    let run = elector.run(async move |_leadership| {
        log.lock().unwrap().push(Instant::now());
        Err("broken".into())
    });
    assert!(drop_after(1_000_000, run).await.is_none());
    let gaps = gaps(&starts);
    // And a poll or two for the campaign.
    assert!(gaps.iter().all(|gap| *gap <= locks.timing().poll() * 66), "{gaps:?}");
    assert!(gaps.iter().any(|gap| *gap >= locks.timing().poll() * 60), "{gaps:?}");
}

/// Another candidate waits, and would lead next otherwise.
#[tokio::test(start_paused = true)]
async fn restart_in_place_keeps_leadership_after_failures() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").restart_in_place(true).build().unwrap();
    let starts = Starts::default();
    let log = Arc::clone(&starts);
    let service = elector.run_in_background(move |leadership| {
        let mut starts = log.lock().unwrap();
        starts.push(Instant::now());
        let term = starts.len();
        async move {
            assert_eq!(leadership.fencing_token(), term as u64);
            sleep(10_000).await;
            if term < 4 { Err("broken".into()) } else { Ok(()) }
        }
    });
    elector.wait_for_leadership().await.unwrap();
    let peer = locks.peer(2).await;
    let other = Elector::builder(&peer, "e").build().unwrap();
    let leadership = within(60_000, other.campaign()).await.unwrap();
    assert_eq!(leadership.fencing_token(), 5, "after success, the other one leads");
    let gaps = gaps(&starts);
    assert!(gaps.len() == 3 && gaps.iter().all(|gap| *gap < millis(10_100)), "{gaps:?}");
    within(5_000, service.unwrap().shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failures_of_run_do_not_delay_later_campaigns() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    assert!(drop_after(400_000, elector.run(async |_leadership| Err("broken".into()))).await.is_none());
    let leadership = within(10_000, elector.campaign()).await.unwrap();
    sleep(60_000).await;
    leadership.resign().await;
    within(6_000, elector.campaign()).await.unwrap().resign().await;
}

/// The store fails, so the check fails shortly before the token fires.
#[tokio::test(start_paused = true)]
async fn failed_time_check_in_outage_is_no_failure() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();
    let run = elector.run(async |leadership| {
        locks.faults.set(|_| Fault::LoseRequest);
        loop {
            leadership.ensure(Duration::from_secs(1))?;
            sleep(100).await;
        }
    });
    let ended = tokio::time::timeout(millis(20_000), run).await;
    assert!(ended.is_err(), "{ended:?}");
}

/// An error of the user that stops the elector when it is dropped.
#[derive(Debug)]
struct Fatal(Elector);

impl std::fmt::Display for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("fatal")
    }
}

impl std::error::Error for Fatal {}

impl Drop for Fatal {
    fn drop(&mut self) {
        let _ = self.0.shutdown().now_or_never();
    }
}

#[test]
fn error_of_work_may_call_its_elector() {
    let (ended, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        simulated(1, |_| async {
            let locks = candidate().await;
            let elector = Elector::builder(&locks, "e").build().unwrap();
            within(60_000, elector.run(async |_| Err(Fatal(elector.clone()).into()))).await.unwrap();
        });
        ended.send(()).unwrap();
    });
    end.recv_timeout(Duration::from_secs(10)).expect("a deadlock");
}

#[tokio::test(start_paused = true)]
async fn panicking_error_does_not_end_elector() {
    #[derive(Debug)]
    struct Broken;
    impl std::fmt::Display for Broken {
        fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            panic!("injected")
        }
    }
    impl std::error::Error for Broken {}
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let running = elector.run_in_background(|_| async { WorkResult::Err(Broken.into()) }).unwrap();
    let ended = tokio::time::timeout(millis(30_000), running.join()).await;
    assert!(ended.is_err(), "{ended:?}");
}

/// A release that was not announced is seen at the next read. The shortest period is 100 ms, and the longest means none.
#[tokio::test(start_paused = true)]
async fn followers_read_as_often_as_leader_asks() {
    for (period, most) in [(millis(0), 150), (millis(250), 300), (Duration::MAX, 2_600)] {
        let first = candidate().await;
        let second = first.peer(2).await;
        let leader = Elector::builder(&first, "e").followers_poll_every(period).build().unwrap();
        let leadership = leader.campaign().await.unwrap();
        let follower = Elector::builder(&second, "e").build().unwrap();
        drop(follower.start(Idle).unwrap());
        sleep(30_321).await;
        drop(leadership);
        let released = Instant::now();
        within(5_000, follower.wait_for_leadership()).await.unwrap();
        assert!(released.elapsed() <= millis(most), "{period:?}: {:?}", released.elapsed());
    }
}

/// After a failure the leader asks for a shorter period than its user's, but only for two minutes.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn followers_read_as_often_as_leader_asks_long_after_a_failure() {
    for offset in [0, 700, 1_400] {
        let first = candidate().await;
        let leader = Elector::builder(&first, "e").followers_poll_every(millis(400)).build().unwrap();
        let second = first.peer(2).await;
        let (follower, mut terms) = (Elector::builder(&second, "e").build().unwrap(), 0);
        let (ended, has_ended) = tokio::sync::oneshot::channel();
        let mut ended = Some(ended);
        let run = leader.run(async |_leadership| {
            terms += 1;
            if let Some(ended) = ended.take_if(|_| terms == 2) {
                drop(follower.start(Idle).unwrap());
                sleep(200_000 + offset).await;
                ended.send(()).unwrap();
            }
            Err("broken".into())
        });
        let takes_over = async {
            has_ended.await.unwrap();
            within(450, follower.wait_for_leadership()).await.unwrap();
        };
        tokio::select! { _ = run => unreachable!(), () = takes_over => {} }
    }
}

#[tokio::test(start_paused = true)]
async fn pause_does_not_grow_if_work_fails_after_a_long_term() {
    let locks = candidate().await;
    let (elector, starts) = (Elector::builder(&locks, "e").build().unwrap(), Starts::default());
    let run = elector.run(async |_leadership| {
        starts.lock().unwrap().push(Instant::now());
        sleep(20_000).await;
        Err("broken".into())
    });
    drop_after(250_000, run).await;
    let gaps = gaps(&starts);
    assert!(gaps.len() >= 9 && gaps.iter().all(|gap| *gap < millis(25_100)), "{gaps:?}");
}

/// The share of the time in which work runs, if it fails after `runs_for` on each of so many replicas.
async fn share_of_failing_work(replicas: u64, runs_for: u64) -> f64 {
    let (first, starts) = (candidate().await, Starts::default());
    let mut clients = Vec::new();
    for seed in 1..replicas {
        clients.push(first.peer(seed + 1).await);
    }
    clients.push(first);
    let electors: Vec<_> = clients.iter().map(|locks| Elector::builder(locks, "e").build().unwrap()).collect();
    let runs = electors.iter().map(|elector| {
        elector.run(async |_leadership| {
            starts.lock().unwrap().push(Instant::now());
            sleep(runs_for).await;
            Err("broken".into())
        })
    });
    let enough = async {
        while starts.lock().unwrap().len() < 25 {
            sleep(1_000).await;
        }
    };
    tokio::select! { _ = futures::future::join_all(runs) => unreachable!(), () = enough => {} }
    // Pauses have reached their length after the first ten terms.
    let gaps = &gaps(&starts)[10..];
    millis(runs_for * gaps.len() as u64).div_duration_f64(gaps.iter().sum())
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn share_of_work_grows_with_the_time_between_its_failures() {
    for replicas in [1, 2] {
        let mut best: f64 = 0.0;
        for runs_for in [1_000, 2_000, 3_000, 4_000, 5_000, 5_200, 6_300, 8_000, 9_900, 10_100, 14_000, 30_000, 60_000]
        {
            let share = share_of_failing_work(replicas, runs_for).await;
            println!("{replicas} replicas, a failure after {runs_for} ms: {:.1} %", 100.0 * share);
            assert!(runs_for < 5_000 || share >= 0.75, "{replicas} replicas, {runs_for} ms: {share}");
            // The pauses are random, which moves each figure by a point or two.
            assert!(share >= best - 0.025, "{replicas} replicas, {runs_for} ms: {share} after {best}");
            best = best.max(share);
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn healthy_replica_takes_over_from_one_that_keeps_failing() {
    for runs_for in [0, 1_000, 5_000, 8_000, 30_000] {
        let first = candidate().await;
        let failing = Elector::builder(&first, "e").build().unwrap();
        let service = failing.run_in_background(move |leadership| async move {
            let _leadership = leadership;
            sleep(runs_for).await;
            Err("broken".into())
        });
        sleep(100_000).await;
        let second = first.peer(2).await;
        let healthy = Elector::builder(&second, "e").build().unwrap();
        within(runs_for + 1_500, healthy.campaign()).await.unwrap().resign().await;
        service.unwrap().shutdown().await.unwrap();
    }
}
