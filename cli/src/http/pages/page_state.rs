//! The state that the handlers of all pages share, and the page that reports an error.

use std::sync::Arc;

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
    pub(super) authorizer: Authorizer,
    /// The state of the election API, or `None` if this server has no such API.
    pub(super) api: Option<Arc<ApiState>>,
    /// Each stream of live updates holds one of these permits.
    pub(super) stream_permits: Arc<Semaphore>,
    pub(super) closing: CancellationToken,
}

impl PageState {
    pub(super) fn election(&self, query: &QueryParams) -> Result<ElectionSnapshot, ErrorPage> {
        let election = query.get("name").and_then(|name| self.view.election(name));
        election.ok_or_else(|| ErrorPage(StatusCode::NOT_FOUND, "There is no such election here.".to_owned()))
    }

    /// Reads the shard group that `?name=` names. Returns its name, a handle for changing it, and its state.
    pub(super) async fn group<'a>(
        &self,
        query: &'a QueryParams,
    ) -> Result<(&'a str, ShardAdmin, Arc<Group>), ErrorPage> {
        let name = query.get("name").unwrap_or_default();
        let admin = self.view.groups.admin(name);
        let reading = self.view.groups.read(name).await;
        let (Some(admin), Some(reading)) = (admin, reading) else { return Err(no_such_group()) };

        match reading {
            Ok(group) => Ok((name, admin, group)),
            Err(error) => Err(ErrorPage::new(StatusCode::BAD_GATEWAY, &format!("the group can't be read: {error}"))),
        }
    }

    pub(super) fn schedule(&self, query: &QueryParams) -> Result<(ElectionSnapshot, Arc<TrackedSchedule>), ErrorPage> {
        let election = self.election(query)?;
        let Some(schedule) = self.view.schedules.get(&election.name) else {
            return Err(ErrorPage::new(StatusCode::NOT_FOUND, "this election has no jobs"));
        };
        Ok((election, schedule))
    }
}

pub(super) fn no_such_group() -> ErrorPage {
    ErrorPage::new(StatusCode::NOT_FOUND, "there is no such group here")
}

/// The status and the headline of a page that reports an error.
pub(super) struct ErrorPage(pub(super) StatusCode, pub(super) String);

impl From<ApiError> for ErrorPage {
    fn from(ApiError(status, message): ApiError) -> Self {
        Self::new(status, message)
    }
}

impl ErrorPage {
    /// Turns an error message into a sentence, with a capital letter and a full stop.
    pub(super) fn new(status: StatusCode, message: &str) -> Self {
        let mut sentence = format!("{message}.");
        if let Some(first_letter) = sentence.get_mut(..1) {
            first_letter.make_ascii_uppercase();
        }
        Self(status, sentence)
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        let content = html! {
            h1 { (self.1) }
            p { a href="./" { "All elections" } }
        };
        (self.0, html_response(layout::page_frame(&self.1, None, "", &content))).into_response()
    }
}

/// Renders `page`, and replaces Unicode's bidirectional overrides, embeddings and isolates. A record that another
/// program wrote may contain these characters, which would change the direction of the text after them. The names of
/// elections can't contain these characters, and so are never altered.
pub(super) fn html_response(page: Markup) -> Html<String> {
    let is_bidi_control = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    Html(page.into_string().replace(is_bidi_control, "\u{fffd}"))
}
