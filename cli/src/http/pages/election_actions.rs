//! What operators can do: a page that asks first, and the request that does it.
//!
//! The token is typed into the form, or filled in by the browser's password manager. No cookie has it, so no other page
//! can use it. To add an action: a row in [`ACTIONS`], and for whole elections a name in [`ElectionChange::named`].

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, IntoResponse, Redirect, Response};
use maud::{Markup, html};

use super::super::listener::Peer;
use super::super::process_actions::{self, ProcessAction};
use super::super::request::{QueryParams, unavailable};
use super::forms::{self, text};
use super::layout::{encoded, page as layout, time_ago};
use super::overview::link;
use super::page_state::{ErrorPage, PageState, PageStateExtractor, respond};
use crate::view::{ElectionChange, ElectionRequest, ElectionSnapshot, Term, TrackRequestError, TrackedRequest};

/// How many requests a page shows.
const MAX_REQUESTS: usize = 3;

/// Something that an operator can do.
struct ElectionAction {
    /// In the address.
    path: &'static str,
    title: &'static str,
    effect: &'static str,
    is_offered: fn(&ElectionSnapshot) -> bool,
    /// Nothing happens if another process leads by then.
    depends_on_leader: bool,
    target: ActionTarget,
}

enum ActionTarget {
    /// The whole election, whichever process leads it.
    Election,
    /// This process alone. The text says that it was asked.
    Process(ProcessAction, &'static str),
}

const ACTIONS: &[ElectionAction] = &[
    ElectionAction {
        path: "hand-off",
        title: "Hand off",
        effect: "The leader stops its work, and a standby takes over. Without a standby, the work stops for one lease.",
        is_offered: ElectionSnapshot::can_hand_off,
        depends_on_leader: true,
        target: ActionTarget::Election,
    },
    ElectionAction {
        path: "transfer",
        title: "Transfer",
        effect: "A candidate of your choice takes over. If it is not ready, the leader stays.",
        is_offered: ElectionSnapshot::can_hand_off,
        depends_on_leader: true,
        target: ActionTarget::Election,
    },
    ElectionAction {
        path: "pause",
        title: "Pause the election",
        effect: "The leader stops its work. Then no process leads until somebody resumes the election.",
        is_offered: |election| election.pause.is_none(),
        depends_on_leader: false,
        target: ActionTarget::Election,
    },
    ElectionAction {
        path: "resume",
        title: "Resume the election",
        effect: "A candidate leads again.",
        is_offered: |election| election.pause.is_some(),
        depends_on_leader: false,
        target: ActionTarget::Election,
    },
    ElectionAction {
        path: "take-out",
        title: "Take this process out",
        effect: "This process hands off if it leads, and does not lead until you bring it back. Others go on.",
        is_offered: |election| !election.is_taken_out,
        depends_on_leader: true,
        target: ActionTarget::Process(
            ProcessAction::Pause,
            "This process was taken out. If it leads, it does so until its work has ended.",
        ),
    },
    ElectionAction {
        path: "bring-back",
        title: "Bring this process back",
        effect: "This process can lead again.",
        is_offered: |election| election.is_taken_out,
        depends_on_leader: false,
        target: ActionTarget::Process(ProcessAction::Resume, "This process can lead again."),
    },
];

impl ElectionAction {
    /// Its title and its effect.
    fn texts(&self, election: &ElectionSnapshot) -> (&'static str, &'static str) {
        match self.path {
            "pause" if election.is_lock => (
                "Pause the lock",
                "A holder goes on until it is done. Then nobody gets the lock until somebody resumes it.",
            ),
            "resume" if election.is_lock => ("Resume the lock", "The lock can be acquired again."),
            _ => (self.title, self.effect),
        }
    }
}

fn action(path: Option<&str>) -> Result<&'static ElectionAction, ErrorPage> {
    let action = ACTIONS.iter().find(|action| Some(action.path) == path);
    action.ok_or_else(|| ErrorPage(StatusCode::NOT_FOUND, "There is no such action.".to_owned()))
}

/// What the page of an election says after an action on this process.
pub(super) fn confirmation(path: &str) -> Option<&'static str> {
    match action(Some(path)).ok()?.target {
        ActionTarget::Process(_, asked) => Some(asked),
        ActionTarget::Election => None,
    }
}

/// What operators have asked for here, and what has become of it.
pub(super) fn requests(requests: &[TrackedRequest]) -> Markup {
    html! {
        @for request in requests.iter().take(MAX_REQUESTS) {
            p.(if request.answer.outcome.is_problem() { "problem" } else { "notice" }) id={ "request-" (request.id) } role="status" {
                (request.title()) " " (time_ago(request.began.elapsed()))
                @if let Some(reason) = request.election_request().and_then(|order| order.reason.as_ref()) { ": " (reason) }
                ". "
                strong { (request.result()) }
            }
        }
    }
}

/// The response if a request is in the table, but this process can't wait for its effect.
pub(super) fn not_followed(_: TrackRequestError) -> ErrorPage {
    unavailable("the request is stored, but too many requests are in progress to show its result").into()
}

/// The part of an election's page that leads to the forms.
pub(super) fn offers(pages: &PageState, election: &ElectionSnapshot) -> Markup {
    let list = |is_listed: fn(&ActionTarget) -> bool| {
        html! {
            ul.actions {
                @for action in ACTIONS.iter().filter(|it| is_listed(&it.target) && (it.is_offered)(election)) {
                    li {
                        @let name = encoded(&election.name);
                        @let (title, effect) = action.texts(election);
                        a.button href={ "operate?do=" (action.path) "&name=" (name) } { (title) "…" }
                        span { (effect) }
                    }
                }
            }
        }
    };
    html! {
        h2 { "Operate" }
        @if pages.access.has_token() {
            (list(|target| matches!(target, ActionTarget::Election)))
            @if election.role.is_some() {
                h3 { "This process alone" }
                (list(|target| matches!(target, ActionTarget::Process(..))))
            }
        } @else {
            p { "Start this program with " code { "--api-token-file" } " to hand off, pause and resume from here." }
        }
    }
}

/// Asks before anything happens.
pub(super) async fn form(State(pages): PageStateExtractor, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let (action, election) = (action(query.get("do"))?, pages.election(&query)?);
    let (button, effect) = action.texts(&election);
    let title = format!("{button}: {}", election.name);
    let leader = election.leader.as_ref().map(|leader| &leader.owner);
    let is_whole = matches!(action.target, ActionTarget::Election);
    let content = html! {
        h1 { (title) }
        p { (effect) }
        dl.facts {
            div {
                dt { @if election.is_lock { "Holder now" } @else { "Leader now" } }
                dd { @if let Some(leader) = election.leader_title() { (leader) } @else { (election.without_leader()) } }
            }
            @if let Some(role) = election.role_text() { div { dt { "This process" } dd { (role) } } }
            @if let Some(pause) = election.pause_text() { div { dt { "Election" } dd { (pause) } } }
        }
        form.confirm method="post" action="operate" {
            input type="hidden" name="do" value=(action.path);
            input type="hidden" name="name" value=(election.name);
            input type="hidden" name="term" value=(term(&election));
            @if action.path == "transfer" { (candidates(&pages, &election.name, leader)) }
            // Password managers keep the token with this name.
            @if is_whole {
                (text("by", "Your name", "username", true))
                @if action.path != "resume" { (text("reason", "Reason, for everybody to see", "off", false)) }
            } @else {
                input type="text" name="by" autocomplete="username" hidden;
            }
            (forms::token())
            button { (button) }
            a.button href=(link(&election)) { "Cancel" }
        }
    };
    Ok(respond(layout(&title, None, &pages.view.title, &content)))
}

/// Candidates are written nowhere. Those that have led before are likely to be there.
fn candidates(pages: &PageState, name: &str, leader: Option<&String>) -> Markup {
    let others = pages.view.terms(name).into_iter().filter(|term| Some(&term.owner) != leader);
    // A name that the user gave outlasts a restart.
    let given = |term: Term| term.candidate_name.clone().filter(|_| term.title() != term.owner).unwrap_or(term.owner);
    let mut known: Vec<_> = others.map(given).collect();
    known.sort_unstable();
    known.dedup();
    html! {
        label for="to" { "Next leader" }
        input #to type="text" name="to" list="known" autocomplete="off" maxlength="256" required aria-describedby="names";
        datalist #known { @for name in &known { option value=(name) {} } }
        p #names .muted { "Its " code { "--id" } " or host name." }
    }
}

/// Changes when another process leads. People need time to decide.
fn term(election: &ElectionSnapshot) -> String {
    election.leader.as_ref().and_then(|leader| leader.fencing_token).unwrap_or_default().to_string()
}

pub(super) async fn submit(
    State(pages): PageStateExtractor,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ErrorPage> {
    let form = forms::read(peer, &headers, body).await?;
    let (action, election) = (action(form.get("do"))?, pages.election(&form)?);
    pages.access.check_token(form.get("token")).await?;
    if action.depends_on_leader && form.get("term") != Some(&term(&election)) {
        let why = "The leader has changed since you were asked. Nothing was done.";
        return Err(ErrorPage(StatusCode::CONFLICT, why.to_owned()));
    }
    act(&pages, action, &election, &form)?;
    // The page of the election shows what becomes of a request.
    let asked = confirmation(action.path).map(|_| format!("&asked={}", action.path)).unwrap_or_default();
    Ok(Redirect::to(&(link(&election) + &asked)).into_response())
}

/// Returns at once: the next leader may need seconds.
fn act(
    pages: &PageState,
    action: &ElectionAction,
    election: &ElectionSnapshot,
    form: &QueryParams,
) -> Result<(), ErrorPage> {
    if let ActionTarget::Process(verb, _) = action.target {
        let none = || ErrorPage(StatusCode::NOT_FOUND, "This process takes part in no election.".to_owned());
        process_actions::start(&pages.app.as_ref().ok_or_else(none)?.election(form)?, verb)?;
        return Ok(());
    }
    let change = ElectionChange::named(action.path, form.get("to"));
    let change = change.ok_or_else(|| ErrorPage(StatusCode::NOT_FOUND, "There is no such action.".to_owned()))?;
    let text = |name| form.get(name).map(str::trim).unwrap_or_default().to_owned();
    let reason = Some(text("reason")).filter(|reason| !reason.is_empty());
    // What this process knows of the leader may be a poll old, so the write requires the term too.
    let order =
        ElectionRequest { change, by: text("by"), reason, term: form.get("term").and_then(|term| term.parse().ok()) };
    match pages.view.instruct(&election.name, order) {
        Ok(_) => Ok(()),
        Err(TrackRequestError::Invalid(error)) => Err(ErrorPage::new(StatusCode::BAD_REQUEST, &error.message)),
        Err(TrackRequestError::Busy) => Err(unavailable("too many requests are in progress").into()),
    }
}
