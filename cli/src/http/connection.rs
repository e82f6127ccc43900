//! Accepts and serves HTTP/1 connections, limits their number and the size of requests, and adds the headers that all
//! responses have.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::{HeaderValue, Method, Request, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::api_state::MAX_SUBSCRIBERS;
use super::authorization::check_host_on_loopback;
use super::listener::{Listener, Peer, PeerStream};
use super::request::{ApiError, KeptInHistory};

/// The API's event streams and long polls can take only half of the connections, which leaves room for health probes.
const MAX_CONNECTIONS: usize = 2 * MAX_SUBSCRIBERS;
/// How long a client may take to send the header of a request. An idle connection ends after this time, too.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_HEADER_BYTES: usize = 16 * 1024;
const MAX_BODY_BYTES: u64 = 4 * 1024;
const MAX_HEADERS: usize = 64;
/// How long the server waits after `accept` has failed, for example because of too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Lets a handler learn when the client closes the connection, even long after the response was sent.
#[derive(Debug, Clone)]
pub(super) struct DisconnectNotifier(watch::Sender<()>);

impl DisconnectNotifier {
    /// Returns a channel that closes when the client has closed the connection.
    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.0.subscribe()
    }

    /// Reads and discards the client's bytes until the client disconnects or no subscriber is left. The server has
    /// already shut down its sending half of `stream`, after the last response.
    async fn wait_for_disconnect(self, mut stream: Box<dyn PeerStream>) {
        let mut sink = tokio::io::sink();
        tokio::select! { biased;
            () = self.0.closed() => {}
            // A read error counts as a disconnect, just as the end of the stream does.
            _ = tokio::io::copy(&mut stream, &mut sink) => {}
        }
    }
}

/// Accepts connections until `closing` is cancelled, and then waits until all responses are sent.
/// `extra_connections` raises the limit of concurrent connections above [`MAX_CONNECTIONS`].
pub(super) async fn accept(listener: Listener, routes: Router, extra_connections: usize, closing: CancellationToken) {
    let routes = if listener.is_loopback() { routes.layer(from_fn(refuse_public_hosts)) } else { routes };
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS + extra_connections));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
            () = closing.cancelled() => break,
        };
        let Ok((mut stream, peer)) = accepted else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            // The server has too many connections. Dropping the stream closes the new connection.
            continue;
        };

        let routes = routes.clone();
        let closing = closing.clone();
        let notifier = DisconnectNotifier(watch::Sender::new(()));
        connections.spawn(async move {
            serve(&mut stream, peer, notifier.clone(), routes, &closing).await;
            // Waiting for the disconnect needs no permit: only clients' leases subscribe, and the broker limits them.
            drop(permit);
            closing.run_until_cancelled(notifier.wait_for_disconnect(stream)).await;
        });
    }

    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// The health probes are exempt, because a prober may send the name of the service that it checks.
async fn refuse_public_hosts(request: Request<Body>, next: Next) -> Result<Response, ApiError> {
    let is_health_probe = matches!(request.uri().path(), "/livez" | "/healthz" | "/readyz" | "/startupz");
    if !is_health_probe {
        check_host_on_loopback(request.headers())?;
    }
    Ok(next.run(request).await)
}

async fn serve(
    stream: &mut Box<dyn PeerStream>,
    peer: Peer,
    notifier: DisconnectNotifier,
    routes: Router,
    closing: &CancellationToken,
) {
    let service = service_fn(move |mut request: Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(notifier.clone());
        let routes = routes.clone();
        async move { Ok::<_, Infallible>(respond(routes, peer, request.map(Body::new)).await) }
    });

    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    http.max_buf_size(MAX_HEADER_BYTES).max_headers(MAX_HEADERS);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));

    // Errors are ignored. They mean that the client has disconnected, or has not sent valid HTTP.
    let _ = tokio::select! {
        ended = connection.as_mut() => ended,
        () = closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
}

async fn respond(routes: Router, peer: Peer, mut request: Request<Body>) -> Response {
    request.extensions_mut().insert(peer);

    // Some load balancers probe with `OPTIONS`, so such a request gets the same status as `HEAD` and `GET`.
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
    let is_kept = response.extensions().get::<KeptInHistory>().is_some();
    let caching = if is_kept { "private, max-age=0, must-revalidate" } else { "no-store" };
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
