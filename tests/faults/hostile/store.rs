//! A proxy that can replace the store's responses, and invalid responses for it to send.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use aws_smithy_runtime_api::http::StatusCode;
use aws_smithy_types::body::SdkBody;
use http_body::{Body, Frame};
use hyper::body::Bytes;

use crate::support::{between, sleep};

/// Creates the response to one request.
pub(super) type Response = Arc<dyn Fn() -> HttpResponse + Send + Sync>;

#[derive(Default)]
struct State {
    /// The replacement for every response. The store gets no requests while this is set.
    response: Option<Response>,
    /// The replacement for the content type of the store's responses.
    content_type: Option<&'static str>,
}

/// Stands between clients and their store. At first the proxy forwards all requests and responses unchanged.
#[derive(Clone, Default)]
pub(super) struct Proxy {
    state: Arc<Mutex<State>>,
}

impl Proxy {
    /// Returns a copy of `client` whose requests pass through this proxy.
    pub(super) fn in_front_of(&self, client: &Client) -> Client {
        let state = Arc::clone(&self.state);
        between(client, move |request, store| {
            let state = state.lock().unwrap();
            if let Some(response) = &state.response {
                return HttpConnectorFuture::ready(Ok(response()));
            }

            let content_type = state.content_type;
            let response = store.call(request);
            HttpConnectorFuture::new(async move {
                let mut response = response.await?;
                if let Some(content_type) = content_type {
                    response.headers_mut().insert("content-type", content_type);
                }
                Ok(response)
            })
        })
    }

    /// Responds to every further request in place of the store.
    pub(super) fn respond_with(&self, response: Response) {
        self.state.lock().unwrap().response = Some(response);
    }

    /// Forwards every further request to the store.
    pub(super) fn forward(&self) {
        self.state.lock().unwrap().response = None;
    }

    /// Changes the content type of the store's further responses.
    pub(super) fn set_content_type(&self, content_type: &'static str) {
        self.state.lock().unwrap().content_type = Some(content_type);
    }
}

/// A response whose headers invite the client to follow a redirect and to decompress the body.
fn response(status: u16, body: SdkBody) -> HttpResponse {
    let mut response = HttpResponse::new(StatusCode::try_from(status).unwrap(), body);
    response.headers_mut().insert("location", "http://elsewhere.invalid/");
    response.headers_mut().insert("content-encoding", "gzip");
    response
}

pub(super) fn fixed(status: u16, body: impl Into<Vec<u8>>) -> Response {
    let body = Bytes::from(body.into());
    Arc::new(move || response(status, SdkBody::from(body.clone())))
}

/// The size of one chunk of an endless body.
pub(super) const CHUNK_BYTES: usize = 1024 * 1024;
/// An endless body does end at this size, so that a client without a limit fails the test before memory runs out.
const MAX_ENDLESS_BYTES: usize = 64 * CHUNK_BYTES;

/// How much the clients have read of endless bodies.
#[derive(Default)]
pub(super) struct BytesRead {
    pub(super) of_longest_body: AtomicUsize,
    pub(super) in_total: AtomicUsize,
}

struct EndlessBody {
    chunk: Bytes,
    sent_bytes: usize,
    read: Arc<BytesRead>,
}

impl Body for EndlessBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.sent_bytes >= MAX_ENDLESS_BYTES {
            return Poll::Ready(None);
        }

        self.sent_bytes += CHUNK_BYTES;
        self.read.in_total.fetch_add(CHUNK_BYTES, Ordering::Relaxed);
        self.read.of_longest_body.fetch_max(self.sent_bytes, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(self.chunk.clone()))))
    }
}

/// A response whose body has no end and no declared length. `read` counts the bytes that clients take.
pub(super) fn endless(read: &Arc<BytesRead>) -> Response {
    let read = Arc::clone(read);
    let chunk = Bytes::from(vec![b' '; CHUNK_BYTES]);
    Arc::new(move || {
        let body = EndlessBody { chunk: chunk.clone(), sent_bytes: 0, read: Arc::clone(&read) };
        response(200, SdkBody::from_body_1_x(body))
    })
}

/// A response whose body sends one byte every tenth of a second, without an end.
pub(super) fn trickle() -> Response {
    Arc::new(|| {
        let frames = futures::stream::unfold((), |()| async {
            sleep(100).await;
            let frame = Frame::data(Bytes::from_static(b" "));
            Some((Ok::<_, Infallible>(frame), ()))
        });
        response(200, SdkBody::from_body_1_x(http_body_util::StreamBody::new(frames)))
    })
}
