//! The fields that operators' forms share, and the checks of a submitted form.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, StatusCode, header};
use maud::{Markup, html};

use super::page_state::ErrorPage;
use crate::http::authorization::check_host;
use crate::http::listener::Peer;
use crate::http::request::QueryParams;

const MAX_FORM_BYTES: usize = 4 * 1024;
/// How long a browser may take to send the body of a form.
const FORM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn text_field(name: &str, label: &str, autocomplete: &str, is_required: bool) -> Markup {
    html! {
        label for=(name) { (label) }
        input id=(name) type="text" name=(name) autocomplete=(autocomplete) maxlength="256" required[is_required];
    }
}

pub(super) fn api_token_field() -> Markup {
    html! {
        label for="token" { "API token" }
        input #token type="password" name="token" autocomplete="current-password" required aria-describedby="hint";
        p #hint .muted { "The content of " code { "--api-token-file" } ". Not stored." }
        p #form-error .problem role="alert" hidden {}
    }
}

/// Reads the fields of a submitted form, and rejects cross-site requests. The caller must check the API token.
pub(super) async fn read_submitted(peer: Peer, headers: &HeaderMap, body: Body) -> Result<QueryParams, ErrorPage> {
    if matches!(peer, Peer::Network) {
        check_host(headers)?;
    }
    if !is_same_origin(headers) {
        let message = "This form was sent by another page. Nothing was done.";
        return Err(ErrorPage(StatusCode::FORBIDDEN, message.to_owned()));
    }

    let Ok(Ok(body)) = tokio::time::timeout(FORM_TIMEOUT, to_bytes(body, MAX_FORM_BYTES)).await else {
        return Err(ErrorPage(StatusCode::BAD_REQUEST, "The form is incomplete.".to_owned()));
    };
    Ok(QueryParams::parse(&body))
}

/// Whether a page of this server has sent the request. The browser sets the headers `Sec-Fetch-Site` and `Origin`, and
/// a hostile page can't forge them.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let header_text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    if let Some(site) = header_text("sec-fetch-site") {
        return site == "same-origin";
    }

    let Some(origin) = header_text(header::ORIGIN.as_str()) else { return false };
    let Some((_scheme, origin_host)) = origin.split_once("://") else { return false };
    header_text(header::HOST.as_str()) == Some(origin_host)
}
