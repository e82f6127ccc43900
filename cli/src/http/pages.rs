//! The web UI. The server renders all HTML, and the script `live.js` fetches a page again when its content has changed.
//!
//! | question | answered by |
//! | --- | --- |
//! | What do all pages have in common? | [`layout`], [`page_state`] |
//! | How does an open page stay up to date? | [`live_updates`] |
//! | Which elections need attention? | [`overview`] |
//! | What has happened in one election? | [`election`], [`charts`] |
//! | Who owns which shard, and how old is its checkpoint? | [`shard_groups`], [`shard`], [`shard_facts`] |
//! | What is the state of the scheduled jobs? | [`jobs`] |
//! | How does an operator make changes? | [`election_actions`], [`job_actions`], [`shard_actions`], [`forms`] |
//! | Why does a form act only once? | [`sent_forms`] |
//! | What does a form say if it fails? | [`form_error`] |
//! | How does a user find a name? | [`search`] |
//!
//! All links are relative, so that a proxy can serve the pages under another path.

mod charts;
mod election;
mod election_actions;
mod form_error;
mod forms;
mod job_actions;
mod jobs;
mod layout;
mod live_updates;
mod overview;
mod page_state;
mod search;
mod sent_forms;
mod shard;
mod shard_actions;
mod shard_facts;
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
use crate::requests::RequestTracker;
use crate::view::View;
use page_state::{ErrorPage, PageState};
use sent_forms::SentForms;

/// The maximum number of open pages that get live updates. Further pages fall back to polling.
const MAX_LIVE_PAGES: usize = 64;
/// Pages may load only files of this server, may have no inline script or style, and may not be shown in a frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                                       connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The routes of the web UI. `api` is `None` if this server has no election API.
pub(super) fn routes(
    view: &Arc<View>,
    authorizer: Authorizer,
    api: Option<Arc<ApiState>>,
    closing: CancellationToken,
) -> Router {
    let has_election_api = api.is_some();
    let stream_permits = Arc::new(Semaphore::new(MAX_LIVE_PAGES));
    let sent_forms = SentForms::default();
    let requests = match &api {
        Some(api) => api.requests.clone(),
        None => RequestTracker::new(view.change_counter()),
    };
    let pages =
        Arc::new(PageState { view: Arc::clone(view), requests, authorizer, api, sent_forms, stream_permits, closing });

    let routes = Router::new()
        .route("/ui", get(async || Redirect::permanent("ui/")))
        .route("/ui/", get(overview::page))
        .route("/ui/election", get(election::page))
        .route("/ui/shards", get(shard_groups::page))
        .route("/ui/shard", get(shard::page))
        .route("/ui/operate-shards", get(shard_actions::form).merge(forms::receiver(shard_actions::act)))
        .route("/ui/operate", get(election_actions::form).merge(forms::receiver(election_actions::act)))
        .route("/ui/jobs", get(jobs::list_page))
        .route("/ui/job", get(jobs::job_page))
        .route("/ui/operate-job", get(job_actions::form).merge(forms::receiver(job_actions::act)))
        .route("/ui/events", get(live_updates::events))
        .route("/ui/live.js", static_file("text/javascript; charset=utf-8", include_str!("pages/live.js")))
        .route("/ui/style.css", static_file("text/css; charset=utf-8", include_str!("pages/style.css")))
        .route("/ui/icon.svg", static_file("image/svg+xml", include_str!("pages/icon.svg")));

    // The election API has its own handlers for `/` and for unknown paths.
    let routes = if has_election_api {
        routes
    } else {
        let not_found = async || ErrorPage::new(StatusCode::NOT_FOUND, "there is no such page");
        routes.route("/", get(async || Redirect::temporary("ui/"))).fallback(not_found)
    };
    routes.layer(axum::middleware::map_response(add_security_headers)).with_state(pages)
}

fn static_file(content_type: &'static str, text: &'static str) -> MethodRouter<Arc<PageState>> {
    get(async move || ([(header::CONTENT_TYPE, content_type)], text))
}

async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(CONTENT_SECURITY_POLICY));
    // The check against cross-site forms needs the header `Origin`, which the policy `no-referrer` would hide.
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert("cross-origin-opener-policy", HeaderValue::from_static("same-origin"));
    response
}
