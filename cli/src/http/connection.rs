//! Connections with limits, and what all responses have in common.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::{HeaderValue, Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::listener::{Listener, Peer, PeerStream};
use super::request::ApiError;

/// Streams can take half of them, so probes always find one.
const MAX_CONNECTIONS: usize = 2 * super::api_state::MAX_STREAMS;
/// How long a client may take to send the header of a request. An idle connection ends after this time, too.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of a request's header, and of its body.
const MAX_HEADER_BYTES: usize = 16 * 1024;
const MAX_BODY_BYTES: u64 = 4 * 1024;
const MAX_HEADERS: usize = 64;
/// After a failure such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Lets a handler learn when the client closes the connection, also long after the response.
#[derive(Debug, Clone)]
pub(super) struct DisconnectNotifier(watch::Sender<()>);

impl DisconnectNotifier {
    /// The sender is dropped when the client has closed the connection.
    pub(super) fn watch(&self) -> watch::Receiver<()> {
        self.0.subscribe()
    }

    /// Keeps the receiving half open for as long as anyone watches it. The sending half was shut down after the response.
    async fn linger(self, mut stream: Box<dyn PeerStream>) {
        let mut nowhere = tokio::io::sink();
        tokio::select! { biased;
            () = self.0.closed() => {}
            // An error means that the client is gone, too.
            _ = tokio::io::copy(&mut stream, &mut nowhere) => {}
        }
    }
}

/// Serves until `closing`, and then until all responses are sent. `more` connections than usual are allowed.
pub(super) async fn accept(listener: Listener, routes: Router, more: usize, closing: CancellationToken) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS + more));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
            () = closing.cancelled() => break,
        };
        match (accepted, Arc::clone(&permits).try_acquire_owned()) {
            (Ok((mut stream, peer)), Ok(permit)) => {
                let (routes, closing, open) =
                    (routes.clone(), closing.clone(), DisconnectNotifier(watch::Sender::new(())));
                connections.spawn(async move {
                    serve(&mut stream, peer, open.clone(), routes, &closing).await;
                    // Only leases watch a connection, and those have a limit of their own.
                    drop(permit);
                    closing.run_until_cancelled(open.linger(stream)).await;
                });
            }
            // The stream is closed.
            (Ok(_), Err(_)) => {}
            (Err(_), _) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn serve(
    stream: &mut Box<dyn PeerStream>,
    peer: Peer,
    open: DisconnectNotifier,
    routes: Router,
    closing: &CancellationToken,
) {
    let service = service_fn(move |mut request: Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(open.clone());
        let routes = routes.clone();
        async move { Ok::<_, Infallible>(respond(routes, peer, request.map(Body::new)).await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    http.max_buf_size(MAX_HEADER_BYTES).max_headers(MAX_HEADERS);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));
    // An error means that the client is gone, or has sent no HTTP.
    let _ = tokio::select! {
        ended = connection.as_mut() => ended,
        () = closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
}

/// `OPTIONS` has the status of `HEAD`, which has that of `GET`: some balancers probe with it.
async fn respond(routes: Router, peer: Peer, mut request: Request<Body>) -> Response {
    request.extensions_mut().insert(peer);
    let is_options = request.method() == Method::OPTIONS;
    if is_options {
        *request.method_mut() = Method::HEAD;
    }
    let mut response = if request.body().size_hint().lower() > MAX_BODY_BYTES {
        ApiError(StatusCode::PAYLOAD_TOO_LARGE, "the request body must be at most 4,096 bytes").into_response()
    } else {
        let Ok(response) = routes.oneshot(request).await;
        response
    };
    if is_options {
        *response.body_mut() = Body::empty();
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response.headers_mut().entry(header::ALLOW).or_insert(HeaderValue::from_static("GET,HEAD,OPTIONS"));
    }
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
