//! The embedded engine behind a local port, with its own thread and runtime.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dynamo_elector::Embedded;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;

use super::clock;

/// Serves until the test process ends.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    hangs: AtomicBool,
    writes: AtomicUsize,
    network: Mutex<Option<Network>>,
}

/// What happens to responses.
#[derive(Debug)]
pub(crate) struct Network {
    /// Each response is late by a random time below this.
    pub(crate) jitter: Duration,
    /// When the next request is lost together with its connection, and the time until the following loss.
    pub(crate) swallows: Option<(Instant, Duration)>,
}

impl Network {
    /// The delay of the next response. `None` if it is lost.
    fn next(&mut self) -> Option<Duration> {
        if let Some((at, pause)) = &mut self.swallows
            && clock() >= *at
        {
            *at += *pause;
            return None;
        }
        Some(self.jitter.mul_f64(fastrand::f64()))
    }
}

impl Server {
    pub(crate) fn start() -> Self {
        let state = Arc::new(State::default());
        let shared = Arc::clone(&state);
        let (sender, address) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
                sender.send(listener.local_addr().unwrap()).unwrap();
                let engine = Embedded::in_memory().unwrap();
                loop {
                    let (stream, _) = listener.accept().await.unwrap();
                    let (engine, state) = (engine.clone(), Arc::clone(&shared));
                    let service = service_fn(move |request| answer(engine.clone(), Arc::clone(&state), request));
                    let connection = hyper::server::conn::http1::Builder::new();
                    // A client may disconnect at any time.
                    tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
                }
            });
        });
        Self { address: address.recv().unwrap(), state }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// From now on no request gets a response.
    pub(crate) fn hang(&self) {
        self.state.hangs.store(true, Ordering::SeqCst);
    }

    /// From now on responses pass through this network.
    pub(crate) fn answer_through(&self, network: Network) {
        *self.state.network.lock().unwrap() = Some(network);
    }

    /// How many `UpdateItem` requests were served.
    pub(crate) fn writes(&self) -> usize {
        self.state.writes.load(Ordering::SeqCst)
    }
}

async fn answer(
    engine: Embedded,
    state: Arc<State>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let delay = state.network.lock().unwrap().as_mut().map_or(Some(Duration::ZERO), Network::next);
    let Some(delay) = delay.filter(|_| !state.hangs.load(Ordering::SeqCst)) else {
        return std::future::pending().await;
    };
    let target = request.headers()["x-amz-target"].to_str().unwrap().to_owned();
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let (status, body) = engine.dispatch(&target, body.to_vec()).await;
    state.writes.fetch_add(usize::from(target.ends_with("UpdateItem")), Ordering::SeqCst);
    tokio::time::sleep(delay).await;
    Ok(response(status, body))
}

/// The engine's response as DynamoDB sends it.
pub(crate) fn response(status: u16, body: Vec<u8>) -> Response<Full<Bytes>> {
    let response = Response::builder().status(status).header("content-type", "application/x-amz-json-1.0");
    response.body(Full::new(Bytes::from(body))).unwrap()
}
