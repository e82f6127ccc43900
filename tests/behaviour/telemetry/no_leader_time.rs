//! What the former leader records as the time between two leaders.

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Leadership, WorkResult};
use metrics_exporter_prometheus::PrometheusRecorder;

use super::documented::scrape::{Scrape, recorder};
use crate::checks::{assert_in_range, assert_leads};
use crate::fixture::candidate;
use crate::support::{cut, drop_after, sleep};

/// The sum of the gaps that all candidates have recorded, in seconds.
fn recorded_gaps(recorder: &PrometheusRecorder) -> f64 {
    Scrape::of(recorder).at(r#"leader_election_no_leader_seconds_sum{name="e"}"#)
}

async fn drain_for_four_seconds(leadership: Leadership) -> WorkResult {
    leadership.cancelled().await;
    sleep(4_000).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn drain_is_no_time_without_a_leader() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let pause_for_a_second = async {
        sleep(5_000).await;
        elector.pause().await;
        sleep(1_000).await;
        elector.resume();
        sleep(20_000).await;
        assert_leads(&elector);
    };

    elector.run_until(pause_for_a_second, drain_for_four_seconds).await.unwrap();

    assert_in_range("the time without a leader", recorded_gaps(&recorder), 1.0..4.0);
}

#[tokio::test(start_paused = true)]
async fn time_without_a_leader_begins_when_the_lease_is_lost() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();

    cut(&locks.faults);
    leadership.cancelled().await;
    sleep(1_500).await;
    locks.faults.set(|_| Fault::Deliver);
    let repaired_at = tokio::time::Instant::now();
    leadership.resign().await;
    let _next = drop_after(60_000, elector.campaign()).await.unwrap();
    let gap = 1.5 + repaired_at.elapsed().as_secs_f64();
    sleep(1).await;

    assert_in_range("the time without a leader", recorded_gaps(&recorder), gap - 0.01..gap + 0.01);
}
