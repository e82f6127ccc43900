//! The routes without a network, in states that a process on its own can't be brought to.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use dynamo_elector::{Elector, Embedded, LockClient, Timing, Transition};
use futures::StreamExt;
use tower::ServiceExt;

use super::api_state::MAX_STREAMS;
use super::*;

async fn leading() -> (LockClient, Arc<ApiState>, Router) {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
    let elector = Elector::builder(&locks, "jobs").build().unwrap();
    let election = ServedElection::for_clients(&elector, &locks, Duration::ZERO);
    let (view, _) = View::of_process(&locks, vec![elector.clone()]);
    let access = Authorizer::new(None).await.unwrap();
    let app = ApiState::new(vec![election], None, view, access, Arc::new(Metrics::Unused), CancellationToken::new());
    elector
        .run_in_background(async |leadership| {
            leadership.cancelled().await;
            Ok(())
        })
        .unwrap();
    elector.wait_for_leadership().await.unwrap();
    (locks, Arc::clone(&app), routes::routes(app, &StartupGate::over()))
}

async fn status(routes: &Router, path: &str) -> StatusCode {
    let request = Request::get(path).body(Body::empty()).unwrap();
    routes.clone().oneshot(request).await.unwrap().status()
}

#[tokio::test]
async fn failed_keeper_neither_leads_nor_lives() {
    let (locks, app, routes) = leading().await;
    for path in ["/leader", "/livez", "/readyz"] {
        assert_eq!(status(&routes, path).await, StatusCode::OK, "{path}");
    }
    locks.fail_keeper();
    app.elections[0].elector.stopped().await;
    for path in ["/leader", "/leader?standby=200", "/follower", "/livez", "/readyz"] {
        assert_eq!(status(&routes, path).await, StatusCode::SERVICE_UNAVAILABLE, "{path}");
    }
}

#[tokio::test]
async fn slow_stream_reports_what_it_missed() {
    let (_locks, app, routes) = leading().await;
    let request = Request::get("/v1/events").body(Body::empty()).unwrap();
    let mut events = routes.oneshot(request).await.unwrap().into_body().into_data_stream();
    let mut next = async || String::from_utf8(events.next().await.unwrap().unwrap().to_vec()).unwrap();
    assert!(next().await.contains("event: snapshot"));
    for _ in 0..5_000 {
        app.journal.add(0, Transition::Missed(1));
    }
    let missed = next().await;
    assert!(missed.contains("event: missed") && missed.contains("\"missed\":904"), "{missed}");
    assert!(next().await.contains("\"epoch\":905"));
}

#[tokio::test]
async fn waiting_clients_are_limited() {
    let (_locks, app, routes) = leading().await;
    let permits = Arc::clone(&app.streams).try_acquire_many_owned(MAX_STREAMS.try_into().unwrap()).unwrap();
    for path in ["/v1/events", "/v1/changes"] {
        assert_eq!(status(&routes, path).await, StatusCode::SERVICE_UNAVAILABLE, "{path}");
    }
    assert_eq!(status(&routes, "/leader").await, StatusCode::OK);
    drop(permits);
    assert_eq!(status(&routes, "/v1/events").await, StatusCode::OK);
}
