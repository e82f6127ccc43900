//! Routes of a web service that only the leader serves, and probes.

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use axum::response::Response;
use axum::routing::get;
use dynamo_elector::testing::Fault;
use dynamo_elector::web::{self, LeaderOnly};
use dynamo_elector::{Elector, LockClient};
use tower::ServiceExt;

use crate::fixture::candidate;
use crate::support::{Idle, sleep};

async fn jobs(leadership: LeaderOnly) -> String {
    leadership.fencing_token().to_string()
}

async fn request_route(elector: &Elector, path: &str) -> Response {
    let routes: Router = Router::new().route("/jobs", get(jobs)).with_state(elector.clone());
    let request = Request::builder().uri(path).body(Body::empty()).unwrap();
    routes.merge(web::probes(elector.clone())).oneshot(request).await.unwrap()
}

fn replica(locks: &LockClient, number: u32) -> Elector {
    Elector::builder(locks, "e").advertise(format!("http://10.0.0.{number}:8080/")).build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn leader_routes_are_served_or_redirected() {
    let [one, two] = candidate().pair().await;
    let (one, two) = (replica(&one, 1), replica(&two, 2));
    let response = request_route(&one, "/jobs").await;
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE, "there is no leader yet");
    assert_eq!(response.headers()[header::RETRY_AFTER], "1");
    one.start(Idle).unwrap();
    one.wait_for_leadership().await.unwrap();
    two.start(Idle).unwrap();
    two.wait_for_leader().await.unwrap();
    let response = request_route(&one, "/jobs?page=2").await;
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(axum::body::to_bytes(response.into_body(), 9).await.unwrap(), "1");
    let response = request_route(&two, "/jobs?page=2").await;
    assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT);
    assert_eq!(response.headers()[header::LOCATION], "http://10.0.0.1:8080/jobs?page=2");
    one.shutdown().await;
    two.wait_for_leadership().await.unwrap();
    assert_eq!(request_route(&two, "/jobs").await.status(), StatusCode::OK);
    assert_eq!(
        request_route(&one, "/jobs").await.status(),
        StatusCode::SERVICE_UNAVAILABLE,
        "a stopped elector knows no leader"
    );
    two.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn probes_distinguish_liveness_from_readiness() {
    let locks = candidate().await;
    let elector = replica(&locks, 1);
    assert_eq!(
        request_route(&elector, "/readyz").await.status(),
        StatusCode::SERVICE_UNAVAILABLE,
        "the elector has not started"
    );
    elector.start(Idle).unwrap();
    elector.wait_for_leadership().await.unwrap();
    assert_eq!(request_route(&elector, "/readyz").await.status(), StatusCode::OK);
    locks.faults.set(|_| Fault::LoseRequest);
    sleep(30_000).await;
    assert_eq!(request_route(&elector, "/livez").await.status(), StatusCode::OK, "a restart would not fix the store");
    let response = request_route(&elector, "/readyz").await;
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    let body = axum::body::to_bytes(response.into_body(), 9_999).await.unwrap();
    let health: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert!(health["e"]["problems"][0].as_str().unwrap().contains("has not answered"), "{health}");
}

#[tokio::test(start_paused = true)]
async fn nested_routes_are_redirected_with_their_whole_path() {
    let [one, two] = candidate().pair().await;
    let leader = replica(&one, 1);
    let leadership = leader.campaign().await.unwrap();
    let follower = replica(&two, 2);
    follower.start(Idle).unwrap();

    let inner: Router = Router::new().route("/", get(jobs)).route("/jobs", get(jobs)).with_state(follower);
    let routes = Router::new()
        .nest("/api", Router::new().nest("/v1", inner.clone()))
        .nest("/tenants/{tenant}", inner.clone())
        .nest_service("/service", inner);

    for (advertised, path, location) in [
        ("http://a", "/api/v1/jobs?id=7", "http://a/api/v1/jobs?id=7"),
        ("http://a", "/api/v1?id=7", "http://a/api/v1?id=7"),
        ("http://a", "/tenants/x%2Fy/jobs", "http://a/tenants/x%2Fy/jobs"),
        ("http://service", "/service/jobs", "http://service/service/jobs"),
        ("http://proxy/a/", "/api/v1/jobs", "http://proxy/a/api/v1/jobs"),
        ("http://a/api/v1", "/api/v1/jobs?id=7", "http://a/api/v1/jobs?id=7"),
    ] {
        leadership.advertise(advertised).unwrap();
        sleep(10_000).await;
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        let response = routes.clone().oneshot(request).await.unwrap();
        assert_eq!(response.headers()[header::LOCATION], location);
    }
}
