//! Responses of any kind instead of the store's.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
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

pub(super) type Response = Arc<dyn Fn() -> HttpResponse + Send + Sync>;

#[derive(Default)]
struct State {
    response: Option<Response>,
    content_type: Option<&'static str>,
}

/// Stands between the client and its store. It forwards everything until it gets a response of its own.
#[derive(Clone, Default)]
pub(super) struct Hostile {
    state: Arc<Mutex<State>>,
}

impl Hostile {
    pub(super) fn in_front_of(&self, client: &Client) -> Client {
        let state = Arc::clone(&self.state);
        between(client, move |request, store| {
            let state = state.lock().unwrap();
            if let Some(response) = &state.response {
                return HttpConnectorFuture::ready(Ok(response()));
            }
            let (content_type, response) = (state.content_type, store.call(request));
            HttpConnectorFuture::new(async move {
                let mut response = response.await?;
                if let Some(content_type) = content_type {
                    response.headers_mut().insert("content-type", content_type);
                }
                Ok(response)
            })
        })
    }

    /// Replaces every response from now on, or stops doing so.
    pub(super) fn response(&self, response: Option<Response>) {
        self.state.lock().unwrap().response = response;
    }

    /// Changes the content type of the store's responses from now on.
    pub(super) fn label(&self, content_type: &'static str) {
        self.state.lock().unwrap().content_type = Some(content_type);
    }
}

fn response(status: u16, body: SdkBody) -> HttpResponse {
    let mut response = HttpResponse::new(StatusCode::try_from(status).unwrap(), body);
    response.headers_mut().insert("location", "http://elsewhere.invalid/");
    response.headers_mut().insert("content-encoding", "gzip");
    response
}

pub(super) fn fixed(status: u16, body: Vec<u8>) -> Response {
    let body = Bytes::from(body);
    Arc::new(move || response(status, SdkBody::from(body.clone())))
}

/// The size of one chunk of an endless body.
pub(super) const CHUNK: u64 = 1024 * 1024;
/// A reader without a limit gets this much, so that the test fails before memory runs out.
const MAX_ENDLESS: u64 = 64 * CHUNK;

struct Endless {
    chunk: Bytes,
    read: u64,
    longest: Arc<AtomicU64>,
    total: Arc<AtomicU64>,
}

impl Body for Endless {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.read >= MAX_ENDLESS {
            return Poll::Ready(None);
        }
        self.read += CHUNK;
        self.total.fetch_add(CHUNK, Ordering::Relaxed);
        self.longest.fetch_max(self.read, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(self.chunk.clone()))))
    }
}

/// A body without an end. Counts the bytes that were read of the longest body, and of all.
pub(super) fn endless(longest: &Arc<AtomicU64>, total: &Arc<AtomicU64>) -> Response {
    let (longest, total) = (Arc::clone(longest), Arc::clone(total));
    let chunk = Bytes::from(vec![b' '; usize::try_from(CHUNK).unwrap()]);
    Arc::new(move || {
        let (longest, total) = (Arc::clone(&longest), Arc::clone(&total));
        response(200, SdkBody::from_body_1_x(Endless { chunk: chunk.clone(), read: 0, longest, total }))
    })
}

/// A body that sends one byte every tenth of a second, without an end.
pub(super) fn trickle() -> Response {
    Arc::new(|| {
        let bytes = futures::stream::unfold((), |()| async {
            sleep(100).await;
            Some((Ok::<_, Infallible>(Frame::data(Bytes::from_static(b" "))), ()))
        });
        response(200, SdkBody::from_body_1_x(http_body_util::StreamBody::new(bytes)))
    })
}
