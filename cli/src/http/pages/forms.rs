//! What all forms of operators have in common.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, StatusCode, header};
use maud::{Markup, html};

use super::page_state::ErrorPage;
use crate::http::authorization::check_host;
use crate::http::listener::Peer;
use crate::http::request::QueryParams;

/// The size of a form, and how long a browser may take to send it.
const MAX_FORM_BYTES: usize = 4 * 1024;
const FORM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn text(name: &str, label: &str, autocomplete: &str, is_required: bool) -> Markup {
    html! {
        label for=(name) { (label) }
        input id=(name) type="text" name=(name) autocomplete=(autocomplete) maxlength="256" required[is_required];
    }
}

pub(super) fn token() -> Markup {
    html! {
        label for="token" { "API token" }
        input #token type="password" name="token" autocomplete="current-password" required aria-describedby="hint";
        p #hint .muted { "The content of " code { "--api-token-file" } ". Not stored." }
        p #form-error .problem role="alert" hidden {}
    }
}

/// The fields of a form that one of these pages has sent. The caller checks the token.
pub(super) async fn read(peer: Peer, headers: &HeaderMap, body: Body) -> Result<QueryParams, ErrorPage> {
    if matches!(peer, Peer::Network) {
        check_host(headers)?;
    }
    if !is_from_here(headers) {
        let why = "This form was sent by another page. Nothing was done.";
        return Err(ErrorPage(StatusCode::FORBIDDEN, why.to_owned()));
    }
    let body = tokio::time::timeout(FORM_TIMEOUT, to_bytes(body, MAX_FORM_BYTES)).await.ok().and_then(Result::ok);
    Ok(QueryParams::parse(
        &body.ok_or_else(|| ErrorPage(StatusCode::BAD_REQUEST, "The form is incomplete.".to_owned()))?,
    ))
}

/// Browsers say which page has sent a form, and no page can change that.
fn is_from_here(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    if let Some(site) = text("sec-fetch-site") {
        return site == "same-origin";
    }
    let origin = text(header::ORIGIN.as_str()).and_then(|origin| origin.split_once("://"));
    origin.is_some_and(|(_, origin)| Some(origin) == text(header::HOST.as_str()))
}
