//! A request to a leader-only route that outlasts the drain of a deploy.

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::routing::get;
use dynamo_elector::Elector;
use dynamo_elector::web::{LeaderOnly, leader_only};
use tower::ServiceExt;

use crate::fixture::candidate;
use crate::support::{Idle, sleep, within};

#[tokio::test(start_paused = true)]
async fn slow_request_delays_the_next_leader_only_by_the_drain() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").build().unwrap();
    leader.start(Idle).unwrap();
    leader.wait_for_leadership().await.unwrap();
    let follower = Elector::builder(&two, "e").build().unwrap();
    follower.start(Idle).unwrap();

    let long_poll = async |_: LeaderOnly| sleep(60_000).await;
    let routes: Router = Router::new().route("/", get(leader_only(long_poll))).with_state(leader.clone());
    let response = tokio::spawn(routes.oneshot(Request::get("/").body(Body::empty()).unwrap()));
    sleep(3_000).await;

    tokio::spawn(async move { leader.shutdown().await });
    within(10_000, follower.wait_for_leadership()).await.unwrap();

    assert!(response.is_finished(), "the request outlasts its term");
    assert_eq!(response.await.unwrap().unwrap().status(), StatusCode::SERVICE_UNAVAILABLE);
}
