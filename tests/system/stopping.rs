//! Shutdowns that race with an election on another thread. Simulated time has only one thread.

use std::collections::VecDeque;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, LockClient, ReleaseOutcome, Role, Transition};
use futures::{FutureExt, StreamExt};

/// The response to the claim and the shutdown arrive at the same time. Neither may wait for the other forever, and the
/// process must not continue to lead.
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
        let elector = Elector::builder(&locks, format!("round-{round}"));
        let running = elector
            .handoff_notice(Duration::ZERO)
            .on_elected(|leadership| async move {
                leadership.cancelled().await;
                Ok(())
            })
            .start()
            .unwrap();
        let elector = running.elector().clone();
        let mut transitions = elector.transitions();
        elector.wait_for_leadership().await.unwrap();
        // Waits for a few microseconds, different each time, to hit the short critical moment.
        for _ in 0..round % 100 * 10 {
            std::hint::spin_loop();
        }
        let shutdown = tokio::time::timeout(Duration::from_secs(20), running.shutdown());
        shutdown.await.unwrap_or_else(|_| panic!("round {round}: the shutdown hangs")).unwrap();
        let status = elector.status().latest();
        assert!(matches!(status.role, Role::Stopped(_)) && !status.is_leader(), "round {round}: {status:?}");
        assert_eq!(
            status.last_release,
            Some(ReleaseOutcome::Released),
            "round {round}: confirmed before it is reported"
        );
        // The transitions come from several threads, but in order and without a gap.
        let mut last = 0;
        while let Some(transition) = transitions.next().await {
            let (Transition::LeaderChanged { epoch, .. }
            | Transition::Elected { epoch, .. }
            | Transition::Demoted { epoch, .. }
            | Transition::Released { epoch, .. }
            | Transition::Stopped { epoch, .. }) = transition
            else {
                panic!("round {round}: {transition:?}")
            };
            assert!(epoch == last + 1 || last == 0, "round {round}: {epoch} after {last}");
            last = epoch;
        }
        assert_eq!(last, status.epoch, "round {round}");
    }
}

/// As soon as a leadership is reported, user code can use it and end it.
#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_usable_as_soon_as_reported() {
    use_leadership_at_once(50).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `just deep` runs it"]
async fn leadership_is_usable_as_soon_as_reported_in_many_rounds() {
    use_leadership_at_once(500).await;
}

async fn use_leadership_at_once(rounds: u32) {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();
    for round in 0..rounds {
        let elector = Elector::builder(&locks, format!("round-{round}")).handoff_notice(Duration::ZERO);
        let elector = elector.start().unwrap().into_elector();
        elector.wait_for_leadership().await.unwrap();
        let leadership = elector.leadership().unwrap_or_else(|| panic!("round {round}: no leadership"));
        assert!(leadership.is_valid(), "the lease has ended: {:?}", leadership.end_reason());
        assert_eq!(leadership.fencing_token(), 1);
        drop(leadership);
        if round % 2 == 0 {
            assert_eq!(elector.hand_off().await, Some(ReleaseOutcome::Released), "round {round}");
        }
        elector.shutdown().await;
    }
}

/// A shutdown completes and reports the result, even if the campaign is not polled.
#[tokio::test(start_paused = true)]
async fn shutdown_completes_without_polling_the_campaign() {
    let engine = Embedded::in_memory().unwrap();
    let builder = LockClient::builder(&engine.client(), "locks").share_http_client(true).create_table().simulated(1);
    let locks = builder.build().await.unwrap();
    let lock = locks.acquire("e").await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut run = Box::pin(elector.run(async |_| panic!("the work must not start")));
    assert!(futures::poll!(&mut run).is_pending());
    tokio::time::sleep(Duration::from_secs(3)).await;
    lock.release().await.unwrap();
    // The elector wins, but the campaign is not polled, so the work does not start.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(elector.status().latest().is_leader());
    tokio::time::timeout(Duration::from_secs(20), elector.shutdown()).await.unwrap();
    assert!(locks.get("e").await.unwrap().unwrap().is_released());
    run.await.unwrap();
}

/// A stream that is created while `Stopped` is published must either get that transition or be empty.
#[tokio::test]
async fn transitions_that_begin_during_a_shutdown_end() {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();
    for round in 0..200 {
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let (started, has_started) = std::sync::mpsc::channel();
        let reader = std::thread::spawn({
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

        for stream in reader.join().unwrap() {
            assert!(stream.count().now_or_never().is_some(), "round {round}: a stream stays open");
        }
    }
}
