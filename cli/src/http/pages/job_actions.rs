//! The actions that an operator can take on a scheduled job: their list, the confirmation form, and the form's handler.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, Redirect};
use dynamo_elector::ErrorKind;
use dynamo_elector::schedule::JobStatus;
use maud::{Markup, html};

use super::election_actions;
use super::forms::{self, text_field};
use super::layout::{page_frame, url_encode};
use super::page_state::{ErrorPage, PageState, html_response};
use crate::http::listener::Peer;
use crate::http::request::QueryParams;
use crate::view::job::JobView;
use crate::view::requests::job::JobAction;
use crate::view::requests::{OutcomeKind, RequestOutcome, RequestSubject};

/// An action, and the texts of its confirmation form.
struct JobActionForm {
    action: JobAction,
    /// Identifies the action in the parameter `do` of URLs and forms.
    id: &'static str,
    title: &'static str,
    /// Tells the operator what the action will do.
    effect: &'static str,
}

const FORMS: &[JobActionForm] = &[
    JobActionForm {
        action: JobAction::Cancel,
        id: "cancel",
        title: "Stop the run",
        effect: "Running and requested runs are cancelled, and not retried.",
    },
    JobActionForm {
        action: JobAction::Trigger,
        id: "trigger",
        title: "Trigger a run",
        effect: "The leader runs the job once, also while it is paused.",
    },
    JobActionForm {
        action: JobAction::Pause,
        id: "pause",
        title: "Pause the job",
        effect: "Due runs are skipped. A run in progress may finish.",
    },
    JobActionForm {
        action: JobAction::Resume,
        id: "resume",
        title: "Resume the job",
        effect: "The job runs at its times again.",
    },
];

pub(super) fn link(election: &str, job: &str) -> String {
    format!("job?name={}&job={}", url_encode(election), url_encode(job))
}

pub(super) fn no_such_job() -> ErrorPage {
    ErrorPage::new(StatusCode::NOT_FOUND, "there is no such job")
}

fn requested_form(query: &QueryParams) -> Result<&'static JobActionForm, ErrorPage> {
    let form = FORMS.iter().find(|form| query.get("do") == Some(form.id));
    form.ok_or_else(|| ErrorPage::new(StatusCode::NOT_FOUND, "there is no such action"))
}

/// Shows the operators' latest requests for a job, each with its result, unless that result no longer holds.
pub(super) fn request_notices(pages: &PageState, election: &str, job: JobView<'_>) -> Markup {
    let is_of_job =
        |subject: &RequestSubject| matches!(subject, RequestSubject::Job { job: name, .. } if *name == job.status.name);
    let mut requests = pages.view.requests.recent(election, is_of_job);
    requests.retain(|request| match request.subject {
        RequestSubject::Job { action, .. } if request.was_done_before(job.age) => !action.is_undone_in(job.status),
        _ => true,
    });

    for request in &mut requests {
        let is_trigger = matches!(request.subject, RequestSubject::Job { action: JobAction::Trigger, .. });
        let is_accepted = request.answer.outcome.status == OutcomeKind::Accepted;
        if is_trigger && is_accepted && job.status.triggers_left == 0 && request.has_ended_before(job.age) {
            request.answer =
                RequestOutcome::new(OutcomeKind::Done, "the run no longer waits: see the last runs").into();
        }
    }
    election_actions::request_notices(&requests)
}

/// The section "Operate" of a job's page, with a link to the form of each action that is available now.
pub(super) fn action_list(pages: &PageState, election: &str, job: &JobStatus) -> Markup {
    html! {
        h2 { "Operate" }
        @if pages.authorizer.has_token() {
            ul.actions #actions {
                @for form in FORMS.iter().filter(|form| form.action.applies_to(job)) {
                    li {
                        @let name = url_encode(election);
                        @let job = url_encode(&job.name);
                        a.button href={ "operate-job?do=" (form.id) "&name=" (name) "&job=" (job) } { (form.title) "…" }
                        span { (form.effect) }
                    }
                }
            }
        } @else {
            p {
                "Start this program with " code { "--api-token-file" } " to trigger, stop, pause and resume from here."
            }
        }
    }
}

/// The page that asks the operator to confirm an action, and to enter the API token.
pub(super) async fn form(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let form = requested_form(&query)?;
    let job = query.get("job").ok_or_else(no_such_job)?;
    let (election, _) = pages.schedule(&query)?;

    let title = format!("{}: {job} of {}", form.title, election.name);
    let content = html! {
        h1 { (title) }
        p { (form.effect) }
        form.confirm method="post" action="operate-job" {
            input type="hidden" name="do" value=(form.id);
            input type="hidden" name="name" value=(election.name);
            input type="hidden" name="job" value=(job);
            @if form.action == JobAction::Pause {
                (text_field("by", "Your name", "username", true))
                (text_field("reason", "Reason, for everybody to see", "off", false))
            } @else {
                input type="text" name="by" autocomplete="username" hidden;
            }
            (forms::api_token_field())
            button { (form.title) }
            a.button href=(link(&election.name, job)) { "Cancel" }
        }
    };
    Ok(html_response(page_frame(&title, None, &pages.view.title, &content)))
}

pub(super) async fn submit(
    State(pages): State<Arc<PageState>>,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    body: Body,
) -> Result<Redirect, ErrorPage> {
    let fields = forms::read_submitted(peer, &headers, body).await?;
    let form = requested_form(&fields)?;
    let job = fields.get("job").ok_or_else(no_such_job)?;
    let (election, schedule) = pages.schedule(&fields)?;
    pages.authorizer.check_token(fields.get("token")).await?;

    let by = fields.get("by").unwrap_or_default().trim();
    let reason = fields.get("reason").unwrap_or_default().trim();
    let mut request =
        schedule.send_request(form.action, job, by, reason).await.map_err(|error| match error.kind() {
            ErrorKind::InvalidInput => ErrorPage::new(StatusCode::BAD_REQUEST, &error.to_string()),
            _ => ErrorPage::new(StatusCode::BAD_GATEWAY, &format!("{error}. Look at the job before you ask again")),
        })?;

    let subject =
        RequestSubject::Job { job: job.to_owned(), title: format!("{}, requested", form.title), action: form.action };
    let tracked =
        pages.view.requests.follow(&election.name, subject, |wait| async move { request.outcome(wait).await });
    tracked.map_err(election_actions::too_many_requests)?;
    Ok(Redirect::to(&link(&election.name, job)))
}
