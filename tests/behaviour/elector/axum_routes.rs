//! The axum integration: routes that only the leader serves, and the liveness and readiness probes.

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use axum::response::Response;
use axum::routing::get;
use dynamo_elector::web::{self, LeaderOnly, leader_only};
use dynamo_elector::{Elector, ElectorSet, LockClient};
use tower::ServiceExt;

use crate::checks::{assert_contains, case, wait_for};
use crate::fixture::candidate;
use crate::setup::new_elector;
use crate::support::{Idle, cut, sleep};

/// A handler that only the leader runs. It responds with the fencing token.
async fn jobs(leadership: LeaderOnly) -> String {
    leadership.fencing_token().to_string()
}

/// Sends a request to a web service that has the route `/jobs` and the probes of `elector`.
async fn request_route(elector: &Elector, path: &str) -> Response {
    let routes: Router = Router::new().route("/jobs", get(leader_only(jobs))).with_state(elector.clone());
    let request = Request::builder().uri(path).body(Body::empty()).unwrap();
    routes.merge(web::probes(elector.clone())).oneshot(request).await.unwrap()
}

fn replica(locks: &LockClient, number: u32) -> Elector {
    Elector::builder(locks, "e").advertise(format!("http://10.0.0.{number}:8080/")).build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn leader_routes_are_served_or_redirected() {
    let [one, two] = candidate().pair().await;
    let first = replica(&one, 1);
    let second = replica(&two, 2);

    // Before the first election, clients are asked to retry.
    let response = request_route(&first, "/jobs").await;
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE, "there is no leader yet");
    assert_eq!(response.headers()[header::RETRY_AFTER], "1");

    first.start(Idle).unwrap();
    first.wait_for_leadership().await.unwrap();
    second.start(Idle).unwrap();
    wait_for("the follower to see the leader", second.wait_for_leader()).await.unwrap();

    let response = request_route(&first, "/jobs?page=2").await;
    assert_eq!(response.status(), StatusCode::OK, "the leader must serve the route");
    let body = axum::body::to_bytes(response.into_body(), 9).await.unwrap();
    assert_eq!(body, "1", "the fencing token that the handler saw");

    let response = request_route(&second, "/jobs?page=2").await;
    assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT, "the follower must redirect to the leader");
    assert_eq!(response.headers()[header::LOCATION], "http://10.0.0.1:8080/jobs?page=2");

    first.shutdown().await;
    wait_for("the follower to take over", second.wait_for_leadership()).await.unwrap();

    let response = request_route(&second, "/jobs").await;
    assert_eq!(response.status(), StatusCode::OK, "the new leader must serve the route");
    let response = request_route(&first, "/jobs").await;
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE, "a stopped elector knows no leader");
    second.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn probes_distinguish_liveness_from_readiness() {
    let locks = candidate().await;
    let elector = replica(&locks, 1);
    let readiness = request_route(&elector, "/readyz").await;
    assert_eq!(readiness.status(), StatusCode::SERVICE_UNAVAILABLE, "an elector that has not started is not ready");

    elector.start(Idle).unwrap();
    elector.wait_for_leadership().await.unwrap();
    let readiness = request_route(&elector, "/readyz").await;
    assert_eq!(readiness.status(), StatusCode::OK, "the leader must be ready");

    cut(&locks.faults);
    sleep(30_000).await;

    let liveness = request_route(&elector, "/livez").await;
    assert_eq!(liveness.status(), StatusCode::OK, "an outage must not fail liveness, because a restart would not help");
    let readiness = request_route(&elector, "/readyz").await;
    assert_eq!(readiness.status(), StatusCode::SERVICE_UNAVAILABLE, "an outage must fail readiness");
    let body = axum::body::to_bytes(readiness.into_body(), 9_999).await.unwrap();
    let health: serde_json::Value = serde_json::from_slice(&body).unwrap();
    let problem = health["e"]["problems"][0].as_str().unwrap_or_else(|| panic!("no problem is listed in {health}"));
    assert_contains(problem, "has not answered");
}

#[tokio::test(start_paused = true)]
async fn probes_of_a_set_report_the_newest_member_of_a_name() {
    let locks = candidate().await;
    let set = ElectorSet::new(&locks);
    let stopped = set.elector("tenant").start().unwrap().into_elector();
    stopped.shutdown().await;
    let newest = set.elector("tenant").start().unwrap().into_elector();
    newest.wait_for_leadership().await.unwrap();

    let probes: Router = web::probes(set);
    let readiness = probes.oneshot(Request::get("/readyz").body(Body::empty()).unwrap()).await.unwrap();

    assert_eq!(readiness.status(), StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn nested_routes_are_redirected_with_their_whole_path() {
    let [one, two] = candidate().pair().await;
    let leader = replica(&one, 1);
    let leadership = leader.campaign().await.unwrap();
    let follower = replica(&two, 2);
    follower.start(Idle).unwrap();

    let inner: Router =
        Router::new().route("/", get(leader_only(jobs))).route("/jobs", get(leader_only(jobs))).with_state(follower);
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
        ("http://proxy/service", "/service/jobs", "http://proxy/service/service/jobs"),
    ] {
        leadership.advertise(advertised).unwrap();
        sleep(10_000).await;

        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        let response = routes.clone().oneshot(request).await.unwrap();

        assert_eq!(
            response.headers()[header::LOCATION],
            location,
            "the redirect of {path} to a leader at {advertised}"
        );
    }
}

/// Requests `/jobs` as a client does that has addressed the request to `host`.
async fn request_jobs_at(elector: &Elector, host: &str) -> Response {
    let routes: Router = Router::new().route("/jobs", get(leader_only(jobs))).with_state(elector.clone());
    let request = Request::builder().uri("/jobs").header(header::HOST, host).body(Body::empty()).unwrap();
    routes.oneshot(request).await.unwrap()
}

/// The status, followed by the target of a redirect or by the body.
async fn summary(response: Response) -> String {
    let status = response.status().as_u16();
    if let Some(location) = response.headers().get(header::LOCATION) {
        return format!("{status} {}", location.to_str().unwrap());
    }
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        assert_eq!(response.headers()[header::RETRY_AFTER], "1");
    }
    let body = axum::body::to_bytes(response.into_body(), 999).await.unwrap();
    format!("{status} {}", str::from_utf8(&body).unwrap().trim_end())
}

const OWN_URL: &str = "503 the leader's URL leads back to this replica";

#[tokio::test(start_paused = true)]
async fn restarted_leader_does_not_redirect_to_itself() {
    for old_url in ["http://10.0.0.1:8080/", "http://10.0.0.1:8080"] {
        let _case = case!(old_url);
        let [before_crash, after_crash] = candidate().pair().await;
        let crashed = Elector::builder(&before_crash, "e").advertise(old_url).build().unwrap();
        let _leadership = crashed.campaign().await.unwrap();
        cut(&before_crash.faults);

        let restarted = replica(&after_crash, 1);
        restarted.start(Idle).unwrap();
        restarted.wait_for_leader().await.unwrap();

        for _ in 0..9 {
            assert_eq!(summary(request_route(&restarted, "/jobs").await).await, OWN_URL);
            assert_eq!(summary(request_jobs_at(&restarted, "10.0.0.1:8080").await).await, OWN_URL);
            assert_eq!(summary(request_jobs_at(&restarted, "balancer").await).await, OWN_URL);
            sleep(1_000).await;
        }

        wait_for("the takeover", restarted.wait_for_leadership()).await.unwrap();
        assert_eq!(summary(request_route(&restarted, "/jobs").await).await, "200 2");
    }
}

/// A restarted process does not know a URL that only its work advertises.
#[tokio::test(start_paused = true)]
async fn request_is_not_redirected_to_the_url_that_it_was_sent_to() {
    let [one, two] = candidate().pair().await;
    let leadership = new_elector(&one, "e").campaign().await.unwrap();
    let follower = new_elector(&two, "e");
    follower.start(Idle).unwrap();

    for (advertised, host, expected) in [
        ("http://web-1:8080/", "web-1:8080", OWN_URL),
        ("https://Web-1", "web-1", OWN_URL),
        ("http://web-1:8080", "web-1:8081", "307 http://web-1:8080/jobs"),
        ("http://proxy/web-1", "proxy", "307 http://proxy/web-1/jobs"),
    ] {
        let _case = case!(advertised, host);
        leadership.advertise(advertised).unwrap();
        sleep(10_000).await;

        assert_eq!(summary(request_jobs_at(&follower, host).await).await, expected);
    }

    // HTTP/2 has the host in the URI.
    leadership.advertise("http://web-1").unwrap();
    sleep(10_000).await;
    assert_eq!(summary(request_route(&follower, "http://web-1/jobs").await).await, OWN_URL);
}

/// The shared URL may be that of a proxy which routes only to the leader.
#[tokio::test(start_paused = true)]
async fn follower_redirects_to_a_url_that_it_shares_with_a_live_leader() {
    let [one, two] = candidate().pair().await;
    let [leader, follower] =
        [&one, &two].map(|locks| Elector::builder(locks, "e").advertise("http://primary").build().unwrap());
    let _leadership = leader.campaign().await.unwrap();
    follower.start(Idle).unwrap();
    sleep(10_000).await;

    assert_eq!(summary(request_jobs_at(&follower, "any-replica").await).await, "307 http://primary/jobs");
}

#[tokio::test(start_paused = true)]
async fn follower_says_that_the_leader_advertises_no_url() {
    let [one, two] = candidate().pair().await;
    let follower = replica(&two, 2);
    assert_eq!(summary(request_route(&follower, "/jobs").await).await, "503 no leader");

    let leadership = new_elector(&one, "e").campaign().await.unwrap();
    follower.start(Idle).unwrap();
    follower.wait_for_leader().await.unwrap();
    let no_url = "503 the leader advertises no http or https URL";
    assert_eq!(summary(request_route(&follower, "/jobs").await).await, no_url);

    for advertised in [b"10.0.0.7:8080".as_slice(), b"\xff"] {
        let _case = case!(advertised);
        leadership.advertise(advertised).unwrap();
        sleep(10_000).await;

        assert_eq!(summary(request_route(&follower, "/jobs").await).await, no_url);
    }
}
