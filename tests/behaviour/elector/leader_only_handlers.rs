//! A request to a leader-only route, when the term ends while the request is in progress.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::{Request, StatusCode, header};
use axum::response::Response;
use axum::routing::post;
use dynamo_elector::Elector;
use dynamo_elector::testing::Fault;
use dynamo_elector::web::{LeaderOnly, leader_only};
use futures::StreamExt;
use tokio::time::Instant;
use tower::ServiceExt;

use crate::checks::{assert_in_range, case, wait_for};
use crate::fixture::{TestClient, candidate};
use crate::support::{Idle, cut, sleep, within};

/// When a request has last made progress.
#[derive(Clone, Default)]
struct LastStep(Arc<Mutex<Option<Instant>>>);

impl LastStep {
    async fn take_step(&self) {
        sleep(100).await;
        *self.0.lock().unwrap() = Some(Instant::now());
    }

    fn time(&self) -> Option<Instant> {
        *self.0.lock().unwrap()
    }
}

/// The part of a request that takes time.
#[derive(Debug, Clone, Copy)]
enum SlowPart {
    Upload,
    Handler,
}

#[derive(Debug, Clone, Copy)]
enum TermEnd {
    Outage,
    Deploy,
}

/// Sends a request whose slow part takes this many steps of 100 ms.
fn send(
    elector: &Elector,
    slow_part: SlowPart,
    steps: usize,
    last_step: &LastStep,
) -> tokio::task::JoinHandle<Response> {
    let (upload_steps, handler_steps) = match slow_part {
        SlowPart::Upload => (steps, 1),
        SlowPart::Handler => (0, steps),
    };

    let of_upload = last_step.clone();
    let chunks = futures::stream::repeat(of_upload).take(upload_steps).then(async |last_step| {
        last_step.take_step().await;
        Ok::<_, Infallible>("x")
    });
    let of_handler = last_step.clone();
    let handler = move |_: LeaderOnly, _: State<Elector>, Path(steps): Path<usize>, _: Bytes| async move {
        for _ in 0..steps {
            of_handler.take_step().await;
        }
    };

    let routes: Router = Router::new().route("/{steps}", post(leader_only(handler))).with_state(elector.clone());
    let request = Request::post(format!("/{handler_steps}")).body(Body::from_stream(chunks)).unwrap();
    tokio::spawn(async move { routes.oneshot(request).await.unwrap() })
}

/// The clients of a leader and a follower, and those two electors.
async fn leader_and_follower() -> ([TestClient; 2], Elector, Elector) {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").advertise("http://leader").build().unwrap();
    leader.start(Idle).unwrap();
    leader.wait_for_leadership().await.unwrap();

    let follower = Elector::builder(&two, "e").build().unwrap();
    follower.start(Idle).unwrap();
    wait_for("the follower to see the leader", follower.wait_for_leader()).await.unwrap();
    ([one, two], leader, follower)
}

#[tokio::test(start_paused = true)]
async fn request_stops_before_the_next_leader_begins() {
    for slow_part in [SlowPart::Upload, SlowPart::Handler] {
        for term_end in [TermEnd::Outage, TermEnd::Deploy] {
            let _case = case!(slow_part, term_end);
            let ([locks, _rival], leader, follower) = leader_and_follower().await;
            let last_step = LastStep::default();
            let response = send(&leader, slow_part, 300, &last_step);
            sleep(500).await;

            match term_end {
                TermEnd::Outage => cut(&locks.faults),
                TermEnd::Deploy => drop(tokio::spawn(async move { leader.shutdown().await })),
            }
            within(25_000, follower.wait_for_leadership()).await.unwrap();
            let takeover = Instant::now();
            assert!(response.is_finished(), "the request outlasts its term");

            let response = response.await.unwrap();
            assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(response.headers().get(header::RETRY_AFTER), None, "the handler may have had effects");
            assert_in_range("the last step", last_step.time().unwrap(), ..takeover);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn request_that_ends_in_the_drain_is_served() {
    for slow_part in [SlowPart::Upload, SlowPart::Handler] {
        let _case = case!(slow_part);
        let (_clients, leader, _follower) = leader_and_follower().await;
        let response = send(&leader, slow_part, 45, &LastStep::default());
        sleep(500).await;

        leader.shutdown().await;

        assert_eq!(response.await.unwrap().status(), StatusCode::OK);
    }
}

#[tokio::test(start_paused = true)]
async fn request_outlasts_a_lease_and_a_short_outage() {
    let ([locks, _rival], leader, _follower) = leader_and_follower().await;
    let response = send(&leader, SlowPart::Handler, 300, &LastStep::default());

    cut(&locks.faults);
    sleep(3_000).await;
    locks.faults.set(|_| Fault::Deliver);

    assert_eq!(response.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn follower_redirects_before_it_reads_the_body() {
    let (_clients, _leader, follower) = leader_and_follower().await;
    let last_step = LastStep::default();

    let response = send(&follower, SlowPart::Upload, 300, &last_step).await.unwrap();

    assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT);
    assert_eq!(last_step.time(), None);
}
