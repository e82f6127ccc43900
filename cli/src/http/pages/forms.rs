//! What operators' forms share: their buttons, their page, and the way from a submitted form to its action.
//!
//! A form acts at most once, because it has a random id. It acts only on what it has shown, because its hidden fields
//! name the term, the pause or the runs, and the write to the table is conditional on these.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, post};
use maud::{Html, html};
use uuid::Uuid;

use super::form_error::FormError;
use super::layout::{format_message, page_frame, time_ago, url_encode};
use super::page_state::{ErrorPage, PageState, html_response};
use super::sent_forms::FormState;
use crate::http::authorization::check_host;
use crate::http::listener::Peer;
use crate::http::request::{KeptInHistory, QueryParams};
use crate::requests::{TrackRequestError, TrackedRequest};

const MAX_FORM_BYTES: usize = 4 * 1024;
/// How long a browser may take to send the body of a form.
const FORM_TIMEOUT: Duration = Duration::from_secs(5);
/// How many of the operators' latest requests a page shows.
const MAX_REQUESTS: usize = 3;

/// The button that leads to the form of an action.
pub(super) struct ActionButton {
    /// Identifies the action in the parameter `do` of URLs and forms.
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    pub(super) effect: &'static str,
    /// The form's address. `None` if the action is not available now.
    pub(super) link: Option<String>,
}

/// The buttons of a page. They stand directly below the page's title, and a button keeps its place while its action is
/// not available. So no update moves a button, or puts another action under the user's finger.
pub(super) fn action_bar(pages: &PageState, buttons: impl IntoIterator<Item = ActionButton>) -> Html {
    html! {
        @if pages.authorizer.has_token() {
            ul.actions #actions aria-label="Actions" {
                @for ActionButton { id, title, effect, link } in buttons {
                    li id={ "action-" (id) } {
                        @match link {
                            Some(link) => { a.button href=(link) title=(effect) { (title) "…" } }
                            None => { a.button role="link" aria-disabled="true" title=(effect) { (title) "…" } }
                        }
                    }
                }
            }
        }
    }
}

/// Tells the user of a read-only server how to get the buttons. `actions` says what they do.
pub(super) fn read_only_hint(pages: &PageState, actions: &str) -> Html {
    html! {
        @if !pages.authorizer.has_token() {
            p.muted #read-only { "Start this program with " code { "--api-token-file" } " to " (actions) " from here." }
        }
    }
}

/// Shows the latest requests that operators have made through this server, each with its result. `query` is that of the
/// page, and may say what has become of the form that led to the page.
pub(super) fn request_notices(query: &QueryParams, requests: &[TrackedRequest]) -> Html {
    let note = match query.get("form") {
        Some("repeated") => Some("That form had been sent before, so nothing more was done."),
        Some("untracked") => Some("The request is stored, but too many requests are in progress to show its result."),
        _ => None,
    };
    html! {
        @if let Some(note) = note { p.notice #form-note role="status" { (note) } }
        @for request in requests.iter().take(MAX_REQUESTS) {
            @let class = if request.answer.outcome.is_problem() { "problem" } else { "notice" };
            p.(class) id={ "request-" (request.id) } role="status" {
                (request.title()) " " (time_ago(request.began.elapsed()))
                @if let Some(reason) = request.election_request().and_then(|order| order.reason.as_ref()) {
                    ": " (reason)
                }
                ". "
                strong { (format_message(&request.result())) }
                @if let Some(ended) = request.ended { " (as of " (time_ago(ended.elapsed())) ")" }
            }
        }
    }
}

/// The page that asks the operator to confirm an action, and to enter the API token.
pub(super) struct FormPage<'a> {
    pub(super) title: String,
    pub(super) effect: &'a str,
    /// The state on which the form acts, as the entries of a description list.
    pub(super) facts: Html,
    /// The relative address to which the form is sent.
    pub(super) path: &'a str,
    /// Password managers store the API token under the user name in the field `by`, so every form needs that field.
    pub(super) fields: Html,
    pub(super) button: &'a str,
    /// The address of the page to which "Cancel" leads.
    pub(super) back: String,
}

impl FormPage<'_> {
    pub(super) fn render(self, pages: &PageState) -> Response {
        let content = html! {
            h1 { (self.title) }
            p { (self.effect) }
            dl.facts #facts { (self.facts) }
            form.confirm method="post" action=(self.path) {
                (hidden_field("form", Uuid::new_v4()))
                (self.fields)
                (api_token_field())
                button { (self.button) }
                a.button href=(self.back) { "Cancel" }
            }
        };
        // After Back the browser must show the same form, because a new form would have a new id and could act again.
        let page = html_response(page_frame(&self.title, None, &pages.view.title, &content));
        (Extension(KeptInHistory), page).into_response()
    }
}

pub(super) fn hidden_field(name: &str, value: impl ToString) -> Html {
    html! { input type="hidden" name=(name) value=(value.to_string()); }
}

pub(super) fn text_field(name: &str, label: &str, autocomplete: &str, is_required: bool) -> Html {
    html! {
        label for=(name) { (label) }
        input id=(name) type="text" name=(name) autocomplete=(autocomplete) maxlength="256" required[is_required];
    }
}

/// The field `by` of a form whose action does not record the operator's name.
pub(super) fn unused_name_field() -> Html {
    html! { input type="text" name="by" autocomplete="username" hidden; }
}

fn api_token_field() -> Html {
    html! {
        label for="token" { "API token" }
        input #token type="password" name="token" autocomplete="current-password" required aria-describedby="hint";
        p #hint .muted { "The content of " code { "--api-token-file" } ". Not stored." }
        p #form-error .problem role="alert" hidden {}
    }
}

/// A form that a page of this server has sent with the right API token.
pub(super) struct SubmittedForm {
    pub(super) id: Uuid,
    pub(super) fields: QueryParams,
    /// Whether an earlier copy of this form has had an unknown result.
    pub(super) may_have_acted: bool,
}

impl SubmittedForm {
    /// The value of a field that the form must have.
    pub(super) fn field<T: FromStr>(&self, name: &str) -> Result<T, ErrorPage> {
        self.fields.get(name).and_then(|value| value.parse().ok()).ok_or_else(incomplete)
    }

    /// A hash of all fields but the API token.
    fn content(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for name in self.fields.names().filter(|name| *name != "token") {
            (name, self.fields.get(name)).hash(&mut hasher);
        }
        hasher.finish()
    }
}

/// The handler of submitted forms. `act` carries out a form's action, and returns the address of the page that shows the
/// result. After an error the same form can be sent again, so that must be harmless.
pub(super) fn receiver<F>(act: fn(Arc<PageState>, SubmittedForm) -> F) -> MethodRouter<Arc<PageState>>
where
    F: Future<Output = Result<String, FormError>> + Send + 'static,
{
    post(
        move |State(pages): State<Arc<PageState>>, Extension(peer): Extension<Peer>, headers: HeaderMap, body: Body| async move {
            let fields = read_fields(peer, &headers, body).await?;
            if let Err(error) = pages.authorizer.check_token(fields.get("token")).await {
                let way_out = html! { @if pages.authorizer.has_token() { (form_to_send_again(&fields)) } };
                return Err(ErrorPage::from(error).with_way_out(way_out));
            }

            // The action has its own task, because a browser drops its first request when the user clicks again.
            match tokio::spawn(act_once(pages, fields, act)).await {
                Ok(result) => result.map(|page| Redirect::to(&page)).map_err(ErrorPage::without_retry),
                Err(_) => Err(ErrorPage::new(StatusCode::INTERNAL_SERVER_ERROR, "the result of the form is unknown")),
            }
        },
    )
}

async fn act_once<F>(
    pages: Arc<PageState>,
    fields: QueryParams,
    act: fn(Arc<PageState>, SubmittedForm) -> F,
) -> Result<String, ErrorPage>
where
    F: Future<Output = Result<String, FormError>>,
{
    let id = fields.get("form").and_then(|id| id.parse().ok()).ok_or_else(incomplete)?;
    let mut state = pages.sent_forms.slot(id).lock_owned().await;
    let may_have_acted = matches!(*state, FormState::Unknown);
    let form = SubmittedForm { id, fields, may_have_acted };
    let content = form.content();
    let send_again = form_to_send_again(&form.fields);
    let open_again = link_to_new_form(&form.fields);

    if let FormState::Done { content: first_content, page } = &*state {
        if *first_content == content {
            return Ok(repeated_page(page));
        }
        let error = FormError::outdated("this form has been sent before, with other values");
        return Err(error.into_page(false).with_way_out(open_again));
    }

    match act(pages, form).await {
        Ok(page) => {
            *state = FormState::Done { content, page: page.clone() };
            Ok(page)
        }
        Err(error @ FormError::Unknown(_)) => {
            *state = FormState::Unknown;
            Err(error.into_page(may_have_acted).with_way_out(send_again))
        }
        Err(error) => Err(error.into_page(may_have_acted).with_way_out(open_again)),
    }
}

/// Lets a browser without JavaScript send the same form again. With JavaScript, an error appears in the form itself.
fn form_to_send_again(fields: &QueryParams) -> Html {
    html! {
        form.confirm method="post" {
            @for name in fields.names().filter(|name| *name != "token") {
                (hidden_field(name, fields.get(name).unwrap_or_default()))
            }
            (api_token_field())
            button { "Send the form again" }
        }
    }
}

/// Leads to a new form for the same action. Forms are sent to the path that shows them.
fn link_to_new_form(fields: &QueryParams) -> Html {
    let parameter = |name| Some(format!("{name}={}", url_encode(fields.get(name)?)));
    let query: Vec<_> = ["do", "name", "job", "shard"].into_iter().filter_map(parameter).collect();
    html! { p { a href={ "?" (query.join("&")) } { "Open the form again" } } }
}

/// The address of the `page` that shows a stored request.
pub(super) fn result_page(page: String, tracked: &Result<TrackedRequest, TrackRequestError>) -> String {
    if tracked.is_ok() { page } else { format!("{page}&form=untracked") }
}

/// The address of `page` with the note that the form had been sent before.
pub(super) fn repeated_page(page: &str) -> String {
    format!("{page}&form=repeated")
}

pub(super) fn no_such_action() -> ErrorPage {
    ErrorPage::new(StatusCode::NOT_FOUND, "there is no such action")
}

fn incomplete() -> ErrorPage {
    ErrorPage::new(StatusCode::BAD_REQUEST, "the form is incomplete. Nothing was done. Open the form again")
}

/// Reads the fields of a submitted form, and rejects cross-site requests.
async fn read_fields(peer: Peer, headers: &HeaderMap, body: Body) -> Result<QueryParams, ErrorPage> {
    if matches!(peer, Peer::Network) {
        check_host(headers)?;
    }
    if !is_same_origin(headers) {
        return Err(ErrorPage::new(StatusCode::FORBIDDEN, "this form was sent by another page. Nothing was done"));
    }

    let Ok(Ok(body)) = tokio::time::timeout(FORM_TIMEOUT, to_bytes(body, MAX_FORM_BYTES)).await else {
        return Err(incomplete());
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
