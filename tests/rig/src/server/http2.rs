//! HTTP/2, in which all requests of a client share one connection.

use std::io;
use std::sync::{Arc, LazyLock};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use super::http::{self, Request, Response};

/// The server's side of TLS, which makes the client choose HTTP/2.
pub(super) fn tls() -> &'static TlsAcceptor {
    static ACCEPTOR: LazyLock<TlsAcceptor> = LazyLock::new(|| {
        let mut config = Arc::unwrap_or_clone(Arc::clone(http::tls().config()));
        config.alpn_protocols = vec![b"h2".to_vec()];
        TlsAcceptor::from(Arc::new(config))
    });
    &ACCEPTOR
}

/// Passes each request of a connection to `respond`, until the client closes the connection. An error of `respond`
/// resets only the stream of its request.
pub(super) async fn serve<F>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    respond: impl Fn(Request) -> F + Clone + Send + 'static,
) -> io::Result<()>
where
    F: Future<Output = io::Result<Response>> + Send + 'static,
{
    let service = service_fn(move |request| exchange(request, respond.clone()));
    let connection = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service);
    connection.await.map_err(io::Error::other)
}

async fn exchange<F>(
    request: hyper::Request<Incoming>,
    respond: impl Fn(Request) -> F + Send,
) -> io::Result<hyper::Response<Full<Bytes>>>
where
    F: Future<Output = io::Result<Response>> + Send,
{
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();

    let response = respond(Request::from_parts(&head, body.to_vec())).await?;

    let mut builder = hyper::Response::builder().status(response.status);
    for (name, value) in response.headers() {
        builder = builder.header(name, value);
    }
    builder.body(Full::from(response.body)).map_err(io::Error::other)
}
