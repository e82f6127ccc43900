//! What operators can do with a job: a page that asks first, and the request that does it.

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, Redirect};
use dynamo_elector::ErrorKind;
use dynamo_elector::schedule::JobStatus;
use maud::{Markup, html};

use super::election_actions;
use super::forms::{self, text};
use super::layout::{encoded, page as layout};
use super::page_state::{ErrorPage, PageState, PageStateExtractor, respond};
use crate::http::listener::Peer;
use crate::http::request::QueryParams;
use crate::view::requests::RequestSubject;
use crate::view::requests::job::JobAction;

/// An action, its word in the address, its title and its effect.
type JobActionForm = (JobAction, &'static str, &'static str, &'static str);

const OFFERS: [JobActionForm; 4] = [
    (JobAction::Cancel, "cancel", "Stop the run", "Running and requested runs are cancelled, and not retried."),
    (JobAction::Trigger, "trigger", "Trigger a run", "The leader runs the job once, also while it is paused."),
    (JobAction::Pause, "pause", "Pause the job", "Due runs are skipped. A run in progress is not stopped."),
    (JobAction::Resume, "resume", "Resume the job", "The job runs at its times again."),
];

pub(super) fn link(election: &str, job: &str) -> String {
    format!("job?name={}&job={}", encoded(election), encoded(job))
}

pub(super) fn no_such_job() -> ErrorPage {
    ErrorPage::new(StatusCode::NOT_FOUND, "there is no such job")
}

fn asked(query: &QueryParams) -> Result<(JobActionForm, &str), ErrorPage> {
    let offer = OFFERS.into_iter().find(|(_, word, ..)| query.get("do") == Some(*word));
    let offer = offer.ok_or_else(|| ErrorPage::new(StatusCode::NOT_FOUND, "there is no such action"))?;
    Ok((offer, query.get("job").ok_or_else(no_such_job)?))
}

/// What has become of the latest requests for a job.
pub(super) fn requests(pages: &PageState, election: &str, name: &str) -> Markup {
    let is_of_job = |subject: &RequestSubject| matches!(subject, RequestSubject::Job { job, .. } if job == name);
    election_actions::requests(&pages.view.requests.recent(election, is_of_job))
}

/// The part of a job's page that leads to the forms.
pub(super) fn offers(pages: &PageState, election: &str, job: &JobStatus) -> Markup {
    html! {
        h2 { "Operate" }
        @if pages.access.has_token() {
            ul.actions #actions {
                @for (_, word, title, effect) in OFFERS.iter().filter(|(action, ..)| action.applies_to(job)) {
                    li {
                        @let (name, job) = (encoded(election), encoded(&job.name));
                        a.button href={ "operate-job?do=" (word) "&name=" (name) "&job=" (job) } { (title) "…" }
                        span { (effect) }
                    }
                }
            }
        } @else {
            p { "Start this program with " code { "--api-token-file" } " to trigger, stop, pause and resume from here." }
        }
    }
}

pub(super) async fn form(State(pages): PageStateExtractor, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let (((action, word, button, effect), job), (election, _)) = (asked(&query)?, pages.schedule(&query)?);
    let title = format!("{button}: {job} of {}", election.name);
    let content = html! {
        h1 { (title) }
        p { (effect) }
        form.confirm method="post" action="operate-job" {
            input type="hidden" name="do" value=(word);
            input type="hidden" name="name" value=(election.name);
            input type="hidden" name="job" value=(job);
            @if action == JobAction::Pause {
                (text("by", "Your name", "username", true))
                (text("reason", "Reason, for everybody to see", "off", false))
            } @else {
                input type="text" name="by" autocomplete="username" hidden;
            }
            (forms::token())
            button { (button) }
            a.button href=(link(&election.name, job)) { "Cancel" }
        }
    };
    Ok(respond(layout(&title, None, &pages.view.title, &content)))
}

pub(super) async fn submit(
    State(pages): PageStateExtractor,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    body: Body,
) -> Result<Redirect, ErrorPage> {
    let form = forms::read(peer, &headers, body).await?;
    let (((action, _, button, _), job), (election, schedule)) = (asked(&form)?, pages.schedule(&form)?);
    pages.access.check_token(form.get("token")).await?;
    let [by, reason] = ["by", "reason"].map(|name| form.get(name).unwrap_or_default().trim());

    let request = schedule.send_request(action, job, by, reason).await.map_err(|error| match error.kind() {
        ErrorKind::InvalidInput => ErrorPage::new(StatusCode::BAD_REQUEST, &error.to_string()),
        _ => ErrorPage::new(StatusCode::BAD_GATEWAY, &format!("{error}. Look at the job before you ask again")),
    })?;

    let subject = RequestSubject::Job { job: job.to_owned(), title: format!("{button}, requested") };
    pages
        .view
        .requests
        .follow(&election.name, subject, |wait| request.outcome(wait))
        .map_err(election_actions::not_followed)?;
    Ok(Redirect::to(&link(&election.name, job)))
}
