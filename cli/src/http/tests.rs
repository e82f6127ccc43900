//! Tests that call the routes without a socket, in states that an end-to-end test can't easily produce.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use dynamo_elector::{Elector, Embedded, LockClient, Timing, Transition};
use futures::StreamExt;
use tower::ServiceExt;

use super::api_state::MAX_SUBSCRIBERS;
use super::*;

/// Builds the API for one election, and waits until this process leads that election.
async fn api_of_leader() -> (LockClient, Arc<ApiState>, Router) {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
    let elector = Elector::builder(&locks, "jobs").build().unwrap();

    let election = ServedElection::for_clients(&elector, &locks, Duration::ZERO);
    let (view, _) = View::of_process(&locks, vec![elector.clone()]);
    let authorizer = Authorizer::new(None).await.unwrap();
    let metrics = Arc::new(Metrics::Unused);
    let api = ApiState::new(vec![election], None, view, authorizer, metrics, CancellationToken::new());

    elector
        .run_in_background(async |leadership| {
            leadership.cancelled().await;
            Ok(())
        })
        .unwrap();
    elector.wait_for_leadership().await.unwrap();

    let routes = routes::routes(Arc::clone(&api), &StartupGate::open());
    (locks, api, routes)
}

async fn status_of(routes: &Router, path: &str) -> StatusCode {
    let request = Request::get(path).body(Body::empty()).unwrap();
    routes.clone().oneshot(request).await.unwrap().status()
}

#[tokio::test]
async fn role_and_health_probes_fail_after_keeper_failure() {
    let (locks, api, routes) = api_of_leader().await;
    for path in ["/leader", "/livez", "/readyz"] {
        assert_eq!(status_of(&routes, path).await, StatusCode::OK, "{path}");
    }

    locks.fail_keeper();
    api.elections[0].elector.stopped().await;
    for path in ["/leader", "/leader?standby=200", "/follower", "/livez", "/readyz"] {
        assert_eq!(status_of(&routes, path).await, StatusCode::SERVICE_UNAVAILABLE, "{path}");
    }
}

#[tokio::test]
async fn slow_event_stream_reports_number_of_missed_transitions() {
    let (_locks, api, routes) = api_of_leader().await;
    let request = Request::get("/v1/events").body(Body::empty()).unwrap();
    let mut events = routes.oneshot(request).await.unwrap().into_body().into_data_stream();
    let mut next_event = async || String::from_utf8(events.next().await.unwrap().unwrap().to_vec()).unwrap();
    assert!(next_event().await.contains("event: snapshot"));

    // The log keeps 4,096 transitions, so it evicts the first 904.
    for _ in 0..5_000 {
        api.transitions.append(0, Transition::Missed(1));
    }

    let missed = next_event().await;
    assert!(missed.contains("event: missed"), "{missed}");
    assert!(missed.contains("\"missed\":904"), "{missed}");
    assert!(next_event().await.contains("\"epoch\":905"));
}

#[tokio::test]
async fn event_streams_and_long_polls_are_limited() {
    let (_locks, api, routes) = api_of_leader().await;
    let permit_count = MAX_SUBSCRIBERS.try_into().unwrap();
    let permits = Arc::clone(&api.subscriber_permits).try_acquire_many_owned(permit_count).unwrap();
    for path in ["/v1/events", "/v1/changes"] {
        assert_eq!(status_of(&routes, path).await, StatusCode::SERVICE_UNAVAILABLE, "{path}");
    }
    assert_eq!(status_of(&routes, "/leader").await, StatusCode::OK);

    drop(permits);
    assert_eq!(status_of(&routes, "/v1/events").await, StatusCode::OK);
}
