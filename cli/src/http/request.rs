//! The parameters of a request, and its refusal.

use std::borrow::Cow;
use std::convert::Infallible;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use super::election::SCHEMA;

/// The parameters after `?`.
#[derive(Debug)]
pub(super) struct QueryParams(Vec<(String, String)>);

impl QueryParams {
    pub(super) fn parse(text: &[u8]) -> Self {
        let pairs = form_urlencoded::parse(text);
        Self(pairs.map(|(key, value)| (Cow::into_owned(key), Cow::into_owned(value))).collect())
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

/// Why a request has no other response.
#[derive(Debug, Clone, Copy)]
pub(super) struct ApiError(pub(super) StatusCode, pub(super) &'static str);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        refusal(self.0, self.1, json!({}))
    }
}

/// The same with any text. `details` is an object with further fields.
pub(super) fn refusal(status: StatusCode, why: &str, mut details: Value) -> Response {
    (details["schema"], details["error"]) = (SCHEMA.into(), why.into());
    let mut response = (status, Json(details)).into_response();
    let header = match status {
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => Some((header::RETRY_AFTER, "1")),
        StatusCode::UNAUTHORIZED => Some((header::WWW_AUTHENTICATE, "Bearer")),
        _ => None,
    };
    response.headers_mut().extend(header.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

pub(super) const fn unavailable(why: &'static str) -> ApiError {
    ApiError(StatusCode::SERVICE_UNAVAILABLE, why)
}
