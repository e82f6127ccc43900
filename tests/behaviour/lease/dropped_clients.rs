//! Once all handles of a client are dropped, its keeper completes what was begun, and then ends (I8).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Error, LockClient};

use crate::fixture::{candidate, plain, table};
use crate::support::{poll_once, sleep, within};

/// Controls the network of one client, and shows whether the client's keeper still runs.
#[derive(Default)]
struct Network {
    is_down: Arc<AtomicBool>,
}

impl Network {
    async fn client(&self, engine: &Embedded) -> Result<LockClient, Error> {
        let is_down = Arc::clone(&self.is_down);
        let faults =
            Faults::script(move |_| if is_down.load(Ordering::Relaxed) { Fault::LoseRequest } else { Fault::Deliver });
        plain(engine, &faults).build().await
    }

    fn cut(&self) {
        self.is_down.store(true, Ordering::Relaxed);
    }

    /// The keeper owns the fault script, which has the only other reference to `is_down`.
    fn keeper_runs(&self) -> bool {
        Arc::strong_count(&self.is_down) > 1
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_handoff_releases_the_lease() {
    let engine = table().await;
    let network = Network::default();
    let locks = network.client(&engine).await.unwrap();
    let other = candidate().on(&engine).seed(2).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();

    poll_once(leadership.hand_off()).await;
    drop(elector);
    drop(locks);

    assert!(network.keeper_runs(), "the keeper must keep running to complete the handoff");
    let _next = within(9_000, other.acquire("e")).await.unwrap();
    sleep(1_000).await;
    assert!(!network.keeper_runs(), "the keeper must end after the handoff");
}

#[tokio::test(start_paused = true)]
async fn keeper_ends_although_the_release_of_a_handoff_is_unconfirmed() {
    let network = Network::default();
    let locks = network.client(&table().await).await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    network.cut();
    let handoff = tokio::spawn(leadership.hand_off());
    let report = locks.shutdown().await;
    assert_eq!(report.unreleased().count(), 1, "the release should be unconfirmed: {report:?}");
    handoff.await.unwrap();

    drop(elector);
    drop(locks);
    sleep(60_000).await;

    assert!(!network.keeper_runs(), "the keeper still runs a minute after its client was dropped");
}

#[tokio::test(start_paused = true)]
async fn keeper_ends_although_a_view_of_an_ended_term_exists() {
    let network = Network::default();
    let locks = network.client(&table().await).await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let _view = leadership.view();
    leadership.hand_off().await;

    drop(elector);
    drop(locks);
    sleep(60_000).await;

    assert!(!network.keeper_runs(), "the keeper still runs a minute after its client was dropped");
}
