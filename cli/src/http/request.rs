//! Helpers of all handlers: the query parameters of a request, JSON error responses, and a check of URLs.

use std::convert::Infallible;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use super::election::SCHEMA;

/// The decoded names and values of a query string, or of a URL-encoded form.
#[derive(Debug)]
pub(super) struct QueryParams(Vec<(String, String)>);

impl QueryParams {
    pub(super) fn parse(text: &[u8]) -> Self {
        Self(form_urlencoded::parse(text).into_owned().collect())
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(key, _)| key.as_str())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

impl<S: Sync> FromRequestParts<S> for QueryParams {
    type Rejection = Infallible;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::parse(request.uri.query().unwrap_or_default().as_bytes()))
    }
}

/// Marks a response that a browser may show again after Back, without asking the server. No other response is cached.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeptInHistory;

/// The status and the message of an error response.
#[derive(Debug, Clone, Copy)]
pub(super) struct ApiError(pub(super) StatusCode, pub(super) &'static str);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        error_response(self.0, self.1, json!({}))
    }
}

/// Builds an error response by adding `message` and the schema version to `details`, which must be a JSON object.
pub(super) fn error_response(status: StatusCode, message: &str, mut details: Value) -> Response {
    details["schema"] = SCHEMA.into();
    details["error"] = message.into();
    let mut response = (status, Json(details)).into_response();

    match status {
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        StatusCode::UNAUTHORIZED => {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        _ => {}
    }
    response
}

pub(super) const fn unavailable(message: &'static str) -> ApiError {
    ApiError(StatusCode::SERVICE_UNAVAILABLE, message)
}

/// Whether `text` is an `http` or `https` URL with a host, and so may be the target of a link or a redirect.
pub(super) fn is_web_url(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some_and(|host| !host.is_empty())
}
