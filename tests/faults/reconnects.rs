//! How many connections a client closes while all of its requests fail. Each closed connection costs a handshake.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aws_smithy_runtime_api::client::connection::{CaptureSmithyConnection, ConnectionMetadata};
use aws_smithy_runtime_api::client::http::HttpConnector;
use dynamo_elector::LockClient;
use dynamo_elector::testing::{Fault, Faults};

use crate::checks::assert_in_range;
use crate::fixture::table;
use crate::support::{between, sleep};

/// A connection that counts how often it is closed.
fn counting_connection(closed: &Arc<AtomicUsize>) -> ConnectionMetadata {
    let closed = Arc::clone(closed);
    let close = move || {
        closed.fetch_add(1, Ordering::Relaxed);
    };
    ConnectionMetadata::builder().proxied(false).poison_fn(close).build()
}

#[tokio::test(start_paused = true)]
async fn client_with_a_thousand_locks_closes_few_connections_in_an_outage() {
    let faults = Faults::none();
    let closed = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&closed);
    let client = between(&table().await.client_with_faults(&faults), move |request, store| {
        let counter = Arc::clone(&counter);
        let capture = request.extension::<CaptureSmithyConnection>().unwrap();
        capture.set_connection_retriever(move || Some(counting_connection(&counter)));
        store.call(request)
    });

    let locks = LockClient::builder(&client, "locks").share_http_client(true).simulated(1).build().await.unwrap();
    let mut held = Vec::new();
    for number in 0..1_000 {
        held.push(locks.acquire(format!("lock-{number}")).await.unwrap());
    }

    let requests_before = faults.calls().len();
    faults.set(|_| Fault::ServerError);
    sleep(4_000).await;

    let requests = faults.calls().len() - requests_before;
    let closed = closed.load(Ordering::Relaxed);
    println!("{closed} connections closed for {requests} requests");
    assert_in_range("the requests during the outage", requests, 2_001..);
    // The client may close 16 connections immediately, and then one per second.
    assert_in_range("the closed connections", closed, 16..=20);
}
