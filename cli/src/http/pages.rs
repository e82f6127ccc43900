//! Pages for people. The server makes all of the HTML. The script asks for the page again when something has changed.
//!
//! | question | answered by |
//! | --- | --- |
//! | What do all pages have in common? | [`layout`] |
//! | Which elections need somebody? | [`overview`] |
//! | What has happened in one of them? | [`election`], [`charts`] |
//! | Who owns which shard, and how old is its checkpoint? | [`shard_groups`], [`shard`] |
//! | What do scheduled jobs do? | [`jobs`] |
//! | Who may change something, and how? | [`election_actions`], [`job_actions`], [`shard_actions`], [`forms`] |
//!
//! All links are relative, so that a proxy can serve the pages under another path.

mod charts;
mod election;
mod election_actions;
mod forms;
mod job_actions;
mod jobs;
mod layout;
mod live_updates;
mod overview;
mod page_state;
mod shard;
mod shard_actions;
mod shard_groups;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{Redirect, Response};
use axum::routing::{MethodRouter, get};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::api_state::ApiState;
use super::authorization::Authorizer;
use crate::view::View;
use page_state::{ErrorPage, PageState};

/// How many pages may follow changes. Others still work, by reloading.
const MAX_STREAMS: usize = 64;
/// The pages use nothing but the files of this server, and have no inline script or style. No page can frame them.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

pub(super) fn routes(
    view: &Arc<View>,
    access: Authorizer,
    app: Option<Arc<ApiState>>,
    closing: CancellationToken,
) -> Router {
    let has_other_paths = app.is_some();
    let (view, streams) = (Arc::clone(view), Arc::new(Semaphore::new(MAX_STREAMS)));
    let pages = Arc::new(PageState { view, access, app, streams, closing });
    let routes = Router::new()
        .route("/ui", get(async || Redirect::permanent("ui/")))
        .route("/ui/", get(overview::page))
        .route("/ui/election", get(election::page))
        .route("/ui/shards", get(shard_groups::page))
        .route("/ui/shard", get(shard::page))
        .route("/ui/operate-shards", get(shard_actions::form).post(shard_actions::submit))
        .route("/ui/operate", get(election_actions::form).post(election_actions::submit))
        .route("/ui/jobs", get(jobs::all))
        .route("/ui/job", get(jobs::one))
        .route("/ui/operate-job", get(job_actions::form).post(job_actions::submit))
        .route("/ui/events", get(live_updates::events))
        .route("/ui/live.js", file("text/javascript; charset=utf-8", include_str!("pages/live.js")))
        .route("/ui/style.css", file("text/css; charset=utf-8", include_str!("pages/style.css")))
        .route("/ui/icon.svg", file("image/svg+xml", include_str!("pages/icon.svg")));
    let routes = if has_other_paths {
        routes
    } else {
        let missing = async || ErrorPage(StatusCode::NOT_FOUND, "There is no such page.".to_owned());
        routes.route("/", get(async || Redirect::temporary("ui/"))).fallback(missing)
    };
    routes.layer(axum::middleware::map_response(protect)).with_state(pages)
}

fn file(kind: &'static str, text: &'static str) -> MethodRouter<Arc<PageState>> {
    get(async move || ([(header::CONTENT_TYPE, kind)], text))
}

async fn protect(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    // Forms need the header `Origin`, which `no-referrer` would hide.
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert("cross-origin-opener-policy", HeaderValue::from_static("same-origin"));
    response
}
