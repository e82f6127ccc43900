//! Shutdowns that race with an election on another thread. These races need real time, because a test in simulated time
//! has only one thread.

use std::collections::VecDeque;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, LockClient, ReleaseOutcome, Role, Transition};
use dynamo_elector_rig::checks::{assert_leads, assert_matches, assert_released, case};
use futures::{FutureExt, StreamExt};
use tokio::time::{sleep, timeout};

/// A shutdown that takes longer than this counts as hanging.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// The shutdown begins as soon as the leadership is reported, so it races with the start of the term. The two must not
/// deadlock, and the process must not continue to lead.
#[tokio::test(flavor = "multi_thread")]
async fn shutdown_racing_an_election_ends_it() {
    race_shutdown_and_election(100).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `just deep` runs it"]
async fn shutdown_racing_an_election_ends_it_in_many_rounds() {
    race_shutdown_and_election(2_000).await;
}

async fn race_shutdown_and_election(rounds: u32) {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();

    for round in 0..rounds {
        let _case = case!(round);
        let running = Elector::builder(&locks, format!("round-{round}"))
            .handoff_notice(Duration::ZERO)
            .on_elected(|leadership| async move {
                leadership.cancelled().await;
                Ok(())
            })
            .start()
            .unwrap();
        let elector = running.elector().clone();
        let transitions = elector.transitions();
        elector.wait_for_leadership().await.unwrap();

        // The race lasts only microseconds, so each round waits for a slightly different time.
        for _ in 0..round % 100 * 10 {
            std::hint::spin_loop();
        }
        timeout(SHUTDOWN_TIMEOUT, running.shutdown()).await.expect("the shutdown hangs").unwrap();

        let status = elector.status().latest();
        assert_matches!(status.role, Role::Stopped(_));
        assert!(!status.is_leader(), "{status:?}");
        assert_eq!(status.last_release, Some(ReleaseOutcome::Released), "the shutdown must wait for the release");

        // The transitions come from several threads, but in order and without a gap.
        let epochs: Vec<u64> = transitions.map(epoch_of).collect().await;
        assert!(epochs.is_sorted_by(|earlier, later| *later == earlier + 1), "{epochs:?}");
        assert_eq!(epochs.last(), Some(&status.epoch));
    }
}

fn epoch_of(transition: Transition) -> u64 {
    match transition {
        Transition::LeaderChanged { epoch, .. }
        | Transition::Elected { epoch, .. }
        | Transition::Demoted { epoch, .. }
        | Transition::Released { epoch, .. }
        | Transition::Stopped { epoch, .. } => epoch,
        other => panic!("unexpected transition: {other:?}"),
    }
}

/// As soon as an elector reports that it leads, user code can get a valid leadership from it, and can end the term.
#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_usable_as_soon_as_reported() {
    use_leadership_immediately(50).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `just deep` runs it"]
async fn leadership_is_usable_as_soon_as_reported_in_many_rounds() {
    use_leadership_immediately(500).await;
}

async fn use_leadership_immediately(rounds: u32) {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();

    for round in 0..rounds {
        let _case = case!(round);
        let builder = Elector::builder(&locks, format!("round-{round}")).handoff_notice(Duration::ZERO);
        let elector = builder.start().unwrap().into_elector();
        elector.wait_for_leadership().await.unwrap();

        let leadership = elector.leadership().expect("the reported leadership must be available");
        assert!(leadership.is_valid(), "the lease has ended: {:?}", leadership.end_reason());
        assert_eq!(leadership.fencing_token(), 1);
        drop(leadership);

        // Every second term ends with a handoff, and the others end with the shutdown.
        if round % 2 == 0 {
            assert_eq!(elector.hand_off().await, Some(ReleaseOutcome::Released));
        }
        elector.shutdown().await;
    }
}

/// A shutdown completes and releases the lease, even if the future of `run` is not polled.
#[tokio::test(start_paused = true)]
async fn shutdown_completes_without_polling_the_campaign() {
    let engine = Embedded::in_memory().unwrap();
    let builder = LockClient::builder(&engine.client(), "locks").share_http_client(true).create_table().simulated(1);
    let locks = builder.build().await.unwrap();
    let rival_lock = locks.acquire("e").await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut run = Box::pin(elector.run(async |_| panic!("the work must not start")));
    assert!(futures::poll!(&mut run).is_pending(), "`run` must wait for the rival's lock");
    sleep(Duration::from_secs(3)).await;

    // The elector wins, but `run` is not polled, so the work does not start.
    rival_lock.release().await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_leads(&elector);

    timeout(SHUTDOWN_TIMEOUT, elector.shutdown()).await.expect("the shutdown hangs");
    assert_released(locks.get("e").await.unwrap());
    run.await.unwrap();
}

/// A stream that is created while the elector publishes `Stopped` must either get that transition or be empty.
#[tokio::test]
async fn transitions_that_begin_during_a_shutdown_end() {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();

    for round in 0..200 {
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let (started, has_started) = std::sync::mpsc::channel();
        let subscriber = std::thread::spawn({
            let elector = elector.clone();
            move || {
                let mut latest_streams = VecDeque::new();
                started.send(()).unwrap();
                while !matches!(elector.status().latest().role, Role::Stopped(_)) {
                    latest_streams.push_front(elector.transitions());
                    latest_streams.truncate(100);
                }
                latest_streams
            }
        });
        has_started.recv().unwrap();

        elector.shutdown().await;

        for stream in subscriber.join().unwrap() {
            let has_ended = stream.count().now_or_never().is_some();
            assert!(has_ended, "round {round}: a stream stays open");
        }
    }
}
