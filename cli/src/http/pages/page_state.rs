//! What the handlers of all pages share.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use dynamo_elector::shards::ShardAdmin;
use maud::{Markup, html};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::layout;
use crate::http::api_state::ApiState;
use crate::http::authorization::Authorizer;
use crate::http::request::{ApiError, QueryParams};
use crate::view::groups::Group;
use crate::view::schedules::TrackedSchedule;
use crate::view::{ElectionSnapshot, View};

pub(super) struct PageState {
    pub(super) view: Arc<View>,
    pub(super) access: Authorizer,
    /// The elections that this process takes part in.
    pub(super) app: Option<Arc<ApiState>>,
    pub(super) streams: Arc<Semaphore>,
    pub(super) closing: CancellationToken,
}

impl PageState {
    pub(super) fn election(&self, query: &QueryParams) -> Result<ElectionSnapshot, ErrorPage> {
        let election = query.get("name").and_then(|name| self.view.election(name));
        election.ok_or_else(|| ErrorPage(StatusCode::NOT_FOUND, "There is no such election here.".to_owned()))
    }

    /// The name of the group that the query asks for, the way to change it, and its state.
    pub(super) async fn group<'a>(
        &self,
        query: &'a QueryParams,
    ) -> Result<(&'a str, ShardAdmin, Arc<Group>), ErrorPage> {
        let (name, groups) = (query.get("name").unwrap_or_default(), &self.view.groups);
        let (admin, reading) = groups.admin(name).zip(groups.read(name).await).ok_or_else(no_such_group)?;
        let unread = |error| ErrorPage::new(StatusCode::BAD_GATEWAY, &format!("the group can't be read: {error}"));
        Ok((name, admin, reading.map_err(unread)?))
    }

    pub(super) fn schedule(&self, query: &QueryParams) -> Result<(ElectionSnapshot, Arc<TrackedSchedule>), ErrorPage> {
        let election = self.election(query)?;
        let schedule = self.view.schedules.get(&election.name);
        Ok((election, schedule.ok_or_else(|| ErrorPage::new(StatusCode::NOT_FOUND, "this election has no jobs"))?))
    }
}

pub(super) fn no_such_group() -> ErrorPage {
    ErrorPage::new(StatusCode::NOT_FOUND, "there is no such group here")
}

/// A page that says why there is no other.
pub(super) struct ErrorPage(pub(super) StatusCode, pub(super) String);

impl From<ApiError> for ErrorPage {
    fn from(ApiError(status, why): ApiError) -> Self {
        Self::new(status, why)
    }
}

impl ErrorPage {
    /// Makes a sentence of an error.
    pub(super) fn new(status: StatusCode, why: &str) -> Self {
        let mut letters = why.chars();
        let first = letters.next().map(|first| first.to_ascii_uppercase());
        Self(status, first.into_iter().chain(letters).chain(['.']).collect())
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        let content = html! {
            h1 { (self.1) }
            p { a href="./" { "All elections" } }
        };
        (self.0, respond(layout::page(&self.1, None, "", &content))).into_response()
    }
}

/// A record of another program can have characters that turn the direction of all text after them. No election can have
/// them in its name.
pub(super) fn respond(page: Markup) -> Html<String> {
    let turns_text = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    Html(page.into_string().replace(turns_text, "\u{fffd}"))
}

pub(super) type PageStateExtractor = State<Arc<PageState>>;
