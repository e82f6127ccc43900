//! The actions that an operator can take on a scheduled job: their buttons, the confirmation form, and the form's handler.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dynamo_elector::schedule::JobStatus;
use dynamo_elector::{Error, ErrorKind};
use maud::{Html, html};

use super::form_error::FormError;
use super::forms::{self, ActionButton, FormPage, SubmittedForm, hidden_field, text_field};
use super::layout::{format_message, time_ago, url_encode};
use super::page_state::{ErrorPage, PageState};
use crate::http::request::QueryParams;
use crate::requests::RequestSubject;
use crate::requests::job::{JobAction, SeenJob};
use crate::view::job::{backfill_advice, since};
use crate::view::schedules::TrackedSchedule;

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
        action: JobAction::Trigger,
        id: "trigger",
        title: "Trigger a run",
        effect: "The leader runs the job once, also while it is paused.",
    },
    JobActionForm {
        action: JobAction::Cancel,
        id: "cancel",
        title: "Stop the run",
        effect: "The runs that are in progress or triggered are cancelled, and not retried.",
    },
    JobActionForm {
        action: JobAction::Pause,
        id: "pause",
        title: "Pause the job",
        effect: "Due runs count as missed. A run in progress may finish.",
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
    ErrorPage::not_found_yet("there is no such job")
}

fn requested_form(query: &QueryParams) -> Result<&'static JobActionForm, ErrorPage> {
    let form = FORMS.iter().find(|form| query.get("do") == Some(form.id));
    form.ok_or_else(forms::no_such_action)
}

/// Shows the operators' latest requests for a job, each with its result.
pub(super) fn request_notices(pages: &PageState, query: &QueryParams, election: &str, job: &str) -> Html {
    let is_of_job = |subject: &RequestSubject| matches!(subject, RequestSubject::Job { job: name, .. } if name == job);
    forms::request_notices(query, &pages.requests.recent(election, is_of_job))
}

pub(super) fn action_bar(pages: &PageState, election: &str, job: &JobStatus) -> Html {
    let button = |&JobActionForm { action, id, title, effect }: &JobActionForm| {
        let form = format!("operate-job?do={id}&name={}&job={}", url_encode(election), url_encode(&job.name));
        ActionButton { id, title, effect, link: action.applies_to(job).then_some(form) }
    };
    forms::action_bar(pages, FORMS.iter().map(button))
}

pub(super) async fn form(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Response, ErrorPage> {
    let form = requested_form(&query)?;
    let (election, schedule) = pages.schedule(&query)?;
    let job = schedule.read_job(query.get("job").unwrap_or_default()).await;
    let job = job.map_err(|error| ErrorPage::unreadable(&error))?.ok_or_else(no_such_job)?;

    let seen = SeenJob::new(&job);
    let paused_since = seen.paused_since.and_then(|since| since.duration_since(SystemTime::UNIX_EPOCH).ok());
    let fields = html! {
        (hidden_field("do", form.id))
        (hidden_field("name", &election.name))
        (hidden_field("job", &job.name))
        @if let Some(since) = paused_since { (hidden_field("since", since.as_nanos())) }
        @if form.action == JobAction::Cancel {
            (hidden_field("runs", seen.runs.join(" ")))
            @if let Some(advice) = backfill_advice(&election.name, &job) { p.notice { (format_message(&advice)) "." } }
        }
        @if form.action == JobAction::Pause {
            (text_field("by", "Your name", "username", true))
            (text_field("reason", "Reason, for everybody to see", "off", false))
        } @else {
            (forms::unused_name_field())
        }
    };

    let page = FormPage {
        title: format!("{}: {} of {}", form.title, job.name, election.name),
        effect: form.effect,
        facts: facts(&job),
        path: "operate-job",
        fields,
        button: form.title,
        back: link(&election.name, &job.name),
    };
    Ok(page.render(&pages))
}

/// Names the runs and the pause that a form can act on.
fn facts(job: &JobStatus) -> Html {
    html! {
        div {
            dt { "Open runs" }
            @for run in &job.open { dd { (run.run) ", " (run.state.as_str()) } }
            @if job.triggers_left > 0 { dd { (job.triggers_left) " triggered, and not started yet" } }
            @if !JobAction::Cancel.applies_to(job) { dd { "none" } }
        }
        div {
            dt { "Pause" }
            dd {
                @if let Some(pause) = &job.paused {
                    "Paused by " (pause.by) " " (time_ago(since(pause.since)))
                    @if !pause.reason.is_empty() { ": " (pause.reason) }
                } @else {
                    "none"
                }
            }
        }
    }
}

pub(super) async fn act(pages: Arc<PageState>, submitted: SubmittedForm) -> Result<String, FormError> {
    let fields = &submitted.fields;
    let form = requested_form(fields)?;
    let job = fields.get("job").ok_or_else(no_such_job)?;
    let (election, schedule) = pages.schedule(fields)?;

    let by = fields.get("by").unwrap_or_default().trim();
    if form.action == JobAction::Pause && by.is_empty() {
        return Err(FormError::invalid("your name is empty"));
    }
    let reason = fields.get("reason").unwrap_or_default().trim();
    let paused_since = fields.get("since").and_then(|nanos| nanos.parse().ok());
    let seen = SeenJob {
        request_id: submitted.id.as_fields().0,
        paused_since: paused_since.map(|nanos| SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos)),
        runs: fields.get("runs").unwrap_or_default().split_whitespace().map(str::to_owned).collect(),
    };
    let stored = form.action.send(&schedule, job, by, reason, &seen).await;
    let mut request = match stored {
        Ok(request) => request,
        // A trigger is refused only if it is stored already. The advice to open the form again would run the job twice.
        Err(error) if form.action == JobAction::Trigger && error.kind() == ErrorKind::Refused => {
            return Ok(forms::repeated_page(&link(&election.name, job)));
        }
        Err(error) if form.action == JobAction::Cancel && error.kind() == ErrorKind::Refused => {
            return Err(refused_cancellation(&schedule, &election.name, job, &error).await);
        }
        Err(error) => return Err(FormError::of_write(&error)),
    };

    let subject = RequestSubject::Job { job: job.to_owned(), title: format!("{}, requested", form.title) };
    let tracked = pages.requests.follow(&election.name, subject, |wait| async move { request.outcome(wait).await });
    Ok(forms::result_page(link(&election.name, job), &tracked))
}

/// In a backfill of short runs, each new form would be outdated too, so the advice to open it again would not help.
async fn refused_cancellation(schedule: &TrackedSchedule, election: &str, job: &str, error: &Error) -> FormError {
    let status = schedule.read_job(job).await.ok().flatten();
    match status.and_then(|status| backfill_advice(election, &status)) {
        Some(advice) => ErrorPage::new(StatusCode::CONFLICT, &format!("{error}. {advice}")).into(),
        None => FormError::of_write(error),
    }
}
