//! The state that the handlers of all pages share, and the page that reports an error.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dynamo_elector::shards::ShardAdmin;
use maud::{Html, html};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::layout::{self, format_message};
use super::sent_forms::SentForms;
use crate::http::api_state::ApiState;
use crate::http::authorization::Authorizer;
use crate::http::request::{ApiError, QueryParams};
use crate::requests::RequestTracker;
use crate::view::groups::GroupReadResult;
use crate::view::schedules::TrackedSchedule;
use crate::view::{ElectionSnapshot, ReadFailure, View};

const NO_SUCH_GROUP: &str = "there is no such group here";

pub(super) struct PageState {
    pub(super) view: Arc<View>,
    pub(super) requests: RequestTracker,
    pub(super) authorizer: Authorizer,
    /// The state of the election API, or `None` if this server has no such API.
    pub(super) api: Option<Arc<ApiState>>,
    pub(super) sent_forms: SentForms,
    /// Each stream of live updates holds one of these permits.
    pub(super) stream_permits: Arc<Semaphore>,
    pub(super) closing: CancellationToken,
}

impl PageState {
    /// The election that `?name=` names, as it was last read.
    pub(super) fn election(&self, query: &QueryParams) -> Result<ElectionSnapshot, ErrorPage> {
        let name = query.get("name").unwrap_or_default();
        self.view.election(name).ok_or_else(|| self.missing(name, "there is no such election here"))
    }

    /// Like [`election`](Self::election), but first performs the reads that are due.
    pub(super) async fn fresh_election(&self, query: &QueryParams) -> Result<ElectionSnapshot, ErrorPage> {
        self.view.refresh(query.get("name").unwrap_or_default()).await;
        self.election(query)
    }

    pub(super) async fn group(&self, name: &str) -> Result<GroupReadResult, ErrorPage> {
        self.view.groups.read_for_page(name).await.ok_or_else(|| self.missing(name, NO_SUCH_GROUP))
    }

    pub(super) fn group_admin(&self, name: &str) -> Result<ShardAdmin, ErrorPage> {
        self.view.groups.admin(name).ok_or_else(|| self.missing(name, NO_SUCH_GROUP))
    }

    pub(super) fn schedule(&self, query: &QueryParams) -> Result<(ElectionSnapshot, Arc<TrackedSchedule>), ErrorPage> {
        let election = self.election(query)?;
        let Some(schedule) = self.view.schedules.get(&election.name) else {
            return Err(self.missing(&election.name, "this election has no jobs"));
        };
        Ok((election, schedule))
    }

    /// The page for a name that the view does not know. The view then looks for the name.
    fn missing(&self, name: &str, message: &str) -> ErrorPage {
        self.view.discovery.look_for(name);
        match self.view.error() {
            Some(failure) => ErrorPage::unreadable(&failure),
            None => ErrorPage::not_found_yet(message),
        }
    }
}

/// A page that reports an error.
pub(super) struct ErrorPage {
    status: StatusCode,
    headline: String,
    /// Whether the error can end by itself, so that the browser requests the page again.
    is_retried: bool,
    /// What the user can do next.
    way_out: Option<Html>,
}

impl From<ApiError> for ErrorPage {
    fn from(ApiError(status, message): ApiError) -> Self {
        Self::new(status, message)
    }
}

impl ErrorPage {
    /// Turns an error message into a sentence, with a capital letter and a full stop.
    pub(super) fn new(status: StatusCode, message: &str) -> Self {
        let mut headline = format!("{message}.");
        if let Some(first_letter) = headline.get_mut(..1) {
            first_letter.make_ascii_uppercase();
        }
        Self { status, headline, is_retried: false, way_out: None }
    }

    /// For something that may still be created.
    pub(super) fn not_found_yet(message: &str) -> Self {
        Self { is_retried: true, ..Self::new(StatusCode::NOT_FOUND, message) }
    }

    pub(super) fn unreadable(failure: &ReadFailure) -> Self {
        let message = if failure.is_record_damaged {
            failure.to_string()
        } else {
            format!("the table can't be read, so the state is unknown: {failure}")
        };
        Self { is_retried: true, ..Self::new(StatusCode::BAD_GATEWAY, &message) }
    }

    pub(super) fn with_way_out(self, way_out: Html) -> Self {
        Self { way_out: Some(way_out), ..self }
    }

    /// For the response to a submitted form, which the browser must not request again.
    pub(super) fn without_retry(self) -> Self {
        Self { is_retried: false, ..self }
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        let content = html! {
            h1 { (format_message(&self.headline)) }
            @if let Some(way_out) = &self.way_out { (way_out) }
            @if self.is_retried { p.muted data-retry { "This page tries again by itself." (layout::reload_without_script()) } }
            p { a href="./" { "All elections" } }
        };
        (self.status, html_response(layout::page_frame(&self.headline, None, "", &content))).into_response()
    }
}

pub(super) type HtmlResponse = axum::response::Html<String>;

/// Renders `page`, and replaces Unicode's bidirectional overrides, embeddings and isolates. A record that another
/// program wrote may contain these characters, which would change the direction of the text after them. The names of
/// elections can't contain these characters, and so are never altered.
pub(super) fn html_response(page: Html) -> HtmlResponse {
    let is_bidi_control = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    axum::response::Html(page.into_string().replace(is_bidi_control, "\u{fffd}"))
}
