//! The client replaces a connection that returns only errors, with any `BehaviorVersion` of the SDK. It does not
//! replace a connection because of throttling.

use std::time::Duration;

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::BehaviorVersion;
use dynamo_elector::{Elector, LockClient, Timing};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk::{config, permanent};
use dynamo_elector_rig::server::{Errors, Faults, Server};
use futures::future::join_all;

/// Returns an SDK behaviour version that replaces failed connections by default, and a newer one that reuses them.
#[allow(deprecated, reason = "users may still choose an older version")]
fn behaviour_versions() -> [BehaviorVersion; 2] {
    [BehaviorVersion::v2025_08_07(), BehaviorVersion::latest()]
}

async fn client(server: &Server, version: BehaviorVersion, timing: Timing) -> LockClient {
    let sdk = Client::from_conf(config(&server.url(), permanent()).behavior_version(version).build());
    LockClient::builder(&sdk, "locks").create_table().timing(timing).build().await.unwrap()
}

fn fail_connections(server: &Server, opened_before: u64, status: u16, code: &'static str) {
    server.set_faults(Faults { errors: Some(Errors { opened_before, status, code }), ..Faults::default() });
}

#[tokio::test(flavor = "multi_thread")]
async fn term_goes_on_after_one_error_on_a_new_connection() {
    let _descriptors = crate::reserve_descriptors(60).await;
    let errors = [(500, "InternalServerError"), (503, "ServiceUnavailable")];
    let cases = behaviour_versions().into_iter().flat_map(|version| errors.map(|error| (version, error)));

    join_all(cases.map(async |(version, (status, code))| {
        let server = Server::start();
        let locks = client(&server, version, Timing::default()).await;
        let elector = Elector::builder(&locks, "e").cancel_on_first_miss(true).build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;

        let open_connections = server.accepted_connections();
        let failure_began = now();
        fail_connections(&server, failure_began, status, code);
        tokio::time::sleep(Duration::from_secs(5)).await;

        let heartbeats = server.calls_since(failure_began).into_iter().filter(|call| call.is_write());
        let errors = heartbeats.filter(|call| call.served.is_some() && !call.applied).count();
        assert_eq!(leadership.end_reason(), None, "{version:?}, {status}");
        assert!((1..=open_connections).contains(&errors), "{version:?}, {status}: {errors} errors");
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_failing_idle_connections_are_replaced_together() {
    let _descriptors = crate::reserve_descriptors(140).await;
    let server = Server::start();
    let locks = client(&server, BehaviorVersion::latest(), Timing::default()).await;
    // The delay makes the reads overlap, so that each opens a connection, even on a busy host.
    server.set_faults(Faults { response_delay: Duration::from_millis(900), ..Faults::default() });
    join_all((0..60).map(|number| locks.get(format!("lock-{number}")))).await;
    assert!(server.accepted_connections() > 20, "{} connections", server.accepted_connections());

    fail_connections(&server, now(), 500, "InternalServerError");
    let first_read = locks.get("job").await;
    let second_read = locks.get("job").await;

    assert!(second_read.is_ok(), "{first_read:?}, and then {second_read:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn throttling_opens_no_connection() {
    for version in behaviour_versions() {
        let server = Server::start();
        let locks = client(&server, version, Timing::default()).await;
        locks.get("job").await.unwrap();
        let connections_before = server.accepted_connections();

        fail_connections(&server, u64::MAX, 400, "ProvisionedThroughputExceededException");
        for _ in 0..3 {
            locks.get("job").await.unwrap_err();
        }

        assert_eq!(server.accepted_connections(), connections_before, "{version:?}");
    }
}

/// In an outage every connection fails, so replacing each one would only add a handshake to each request.
#[tokio::test(flavor = "multi_thread")]
async fn outage_of_errors_opens_a_bounded_number_of_connections() {
    const CONCURRENT_READS: usize = 10;
    const REQUESTS: usize = 400;
    let _descriptors = crate::reserve_descriptors(80).await;
    let server = Server::start();
    let locks = client(&server, BehaviorVersion::latest(), Timing::default()).await;
    let connections_before = server.accepted_connections();

    let outage_began = now();
    fail_connections(&server, u64::MAX, 500, "InternalServerError");
    while server.calls_since(outage_began).len() < REQUESTS {
        join_all((0..CONCURRENT_READS).map(|number| locks.get(format!("lock-{number}")))).await;
    }

    let connections = server.accepted_connections() - connections_before;
    assert!(connections < REQUESTS / 2, "{connections} connections for {REQUESTS} requests");
}
