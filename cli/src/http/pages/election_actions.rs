//! The actions that an operator can take on an election: their list, the confirmation form, and the form's handler.
//!
//! The operator types the API token into the form, or the browser's password manager fills it in. No cookie stores the
//! API token, so no other site can use it.
//!
//! To add an action, add an entry to [`ACTIONS`]. An action on the whole election also needs a name in
//! [`ElectionChange::named`].

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, IntoResponse, Redirect, Response};
use maud::{Markup, html};

use super::forms::{self, text_field};
use super::layout::{page_frame, time_ago, url_encode};
use super::page_state::{ErrorPage, PageState, html_response};
use crate::http::listener::Peer;
use crate::http::process_actions::{self, ProcessAction};
use crate::http::request::{QueryParams, unavailable};
use crate::view::{ElectionChange, ElectionRequest, ElectionSnapshot, TrackRequestError, TrackedRequest};

/// How many of the operators' latest requests a page shows.
const MAX_REQUESTS: usize = 3;

struct ElectionAction {
    /// Identifies the action in the parameter `do` of URLs and forms.
    id: &'static str,
    title: &'static str,
    /// Tells the operator what the action will do.
    effect: &'static str,
    is_offered: fn(&ElectionSnapshot) -> bool,
    /// Whether the action is rejected if the leader has changed since the form was shown.
    depends_on_leader: bool,
    target: ActionTarget,
}

enum ActionTarget {
    /// The action affects the whole election, whichever process leads it.
    Election,
    /// The action affects only this process. The election's page then shows the text as a confirmation.
    Process(ProcessAction, &'static str),
}

const ACTIONS: &[ElectionAction] = &[
    ElectionAction {
        id: "hand-off",
        title: "Hand off",
        effect: "The leader stops its work, and a standby takes over. Without a standby, the work stops for one lease.",
        is_offered: ElectionSnapshot::can_hand_off,
        depends_on_leader: true,
        target: ActionTarget::Election,
    },
    ElectionAction {
        id: "transfer",
        title: "Transfer",
        effect: "A candidate of your choice takes over. If it is not ready, the leader stays.",
        is_offered: ElectionSnapshot::can_hand_off,
        depends_on_leader: true,
        target: ActionTarget::Election,
    },
    ElectionAction {
        id: "pause",
        title: "Pause the election",
        effect: "The leader stops its work, and runs of jobs are stopped after the drain. Then no process leads until \
                 somebody resumes the election.",
        is_offered: |election| election.pause.is_none(),
        depends_on_leader: false,
        target: ActionTarget::Election,
    },
    ElectionAction {
        id: "resume",
        title: "Resume the election",
        effect: "A candidate leads again.",
        is_offered: |election| election.pause.is_some(),
        depends_on_leader: false,
        target: ActionTarget::Election,
    },
    ElectionAction {
        id: "take-out",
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
        id: "bring-back",
        title: "Bring this process back",
        effect: "This process can lead again.",
        is_offered: |election| election.is_taken_out,
        depends_on_leader: false,
        target: ActionTarget::Process(ProcessAction::Resume, "This process can lead again."),
    },
];

impl ElectionAction {
    /// The title and the effect of this action. A plain lock has its own wording for a pause and a resume.
    fn title_and_effect(&self, election: &ElectionSnapshot) -> (&'static str, &'static str) {
        match self.id {
            "pause" if election.is_lock => (
                "Pause the lock",
                "A holder goes on until it is done. Then nobody gets the lock until somebody resumes it.",
            ),
            "resume" if election.is_lock => ("Resume the lock", "The lock can be acquired again."),
            _ => (self.title, self.effect),
        }
    }
}

/// The address of the election's page.
pub(super) fn link(election: &ElectionSnapshot) -> String {
    format!("election?name={}", url_encode(&election.name))
}

fn find_action(id: Option<&str>) -> Result<&'static ElectionAction, ErrorPage> {
    let action = ACTIONS.iter().find(|action| Some(action.id) == id);
    action.ok_or_else(|| ErrorPage(StatusCode::NOT_FOUND, "There is no such action.".to_owned()))
}

/// The notice that an election's page shows after an action on this process. Other actions have no such notice.
pub(super) fn confirmation_text(action_id: &str) -> Option<&'static str> {
    match find_action(Some(action_id)).ok()?.target {
        ActionTarget::Process(_, confirmation) => Some(confirmation),
        ActionTarget::Election => None,
    }
}

/// Shows the latest requests that operators have made through this server, each with its result.
pub(super) fn request_notices(requests: &[TrackedRequest]) -> Markup {
    html! {
        @for request in requests.iter().take(MAX_REQUESTS) {
            @let class = if request.answer.outcome.is_problem() { "problem" } else { "notice" };
            p.(class) id={ "request-" (request.id) } role="status" {
                (request.title()) " " (time_ago(request.began.elapsed()))
                @if let Some(reason) = request.election_request().and_then(|order| order.reason.as_ref()) {
                    ": " (reason)
                }
                ". "
                strong { (request.result()) }
            }
        }
    }
}

/// The error page for a request that was stored in the table, but whose outcome this server has no capacity to follow.
pub(super) fn too_many_requests(_: TrackRequestError) -> ErrorPage {
    unavailable("the request is stored, but too many requests are in progress to show its result").into()
}

/// The section "Operate" of an election's page, with a link to the form of each action that is available now.
pub(super) fn action_list(pages: &PageState, election: &ElectionSnapshot) -> Markup {
    let list = |is_listed: fn(&ActionTarget) -> bool| {
        let offered = ACTIONS.iter().filter(|action| is_listed(&action.target) && (action.is_offered)(election));
        html! {
            ul.actions {
                @for action in offered {
                    li {
                        @let name = url_encode(&election.name);
                        @let (title, effect) = action.title_and_effect(election);
                        a.button href={ "operate?do=" (action.id) "&name=" (name) } { (title) "…" }
                        span { (effect) }
                    }
                }
            }
        }
    };

    html! {
        h2 { "Operate" }
        @if pages.authorizer.has_token() {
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

/// The page that asks the operator to confirm an action, and to enter the API token.
pub(super) async fn form(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let action = find_action(query.get("do"))?;
    let election = pages.election(&query)?;
    let (button, effect) = action.title_and_effect(&election);
    let title = format!("{button}: {}", election.name);
    let leader = election.leader.as_ref().map(|leader| &leader.owner);
    let affects_whole_election = matches!(action.target, ActionTarget::Election);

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
            input type="hidden" name="do" value=(action.id);
            input type="hidden" name="name" value=(election.name);
            input type="hidden" name="term" value=(term_id(&election));
            @if action.id == "transfer" { (next_leader_field(&pages, &election.name, leader)) }
            // Password managers store the API token under the user name in the field `by`, so every form has
            // that field.
            @if affects_whole_election {
                (text_field("by", "Your name", "username", true))
                @if action.id != "resume" { (text_field("reason", "Reason, for everybody to see", "off", false)) }
            } @else {
                input type="text" name="by" autocomplete="username" hidden;
            }
            (forms::api_token_field())
            button { (button) }
            a.button href=(link(&election)) { "Cancel" }
        }
    };
    Ok(html_response(page_frame(&title, None, &pages.view.title, &content)))
}

/// The field in which the operator names the next leader. The table has no list of candidates, so the field suggests
/// earlier leaders, which are probably still running.
fn next_leader_field(pages: &PageState, name: &str, leader: Option<&String>) -> Markup {
    let mut known = Vec::new();
    for term in pages.view.terms(name) {
        if Some(&term.owner) == leader {
            continue;
        }
        // Prefer a candidate name that the user has chosen, because that name stays the same after a restart.
        let has_chosen_name = term.title() != term.owner;
        match term.candidate_name {
            Some(candidate_name) if has_chosen_name => known.push(candidate_name),
            _ => known.push(term.owner),
        }
    }
    known.sort_unstable();
    known.dedup();

    html! {
        label for="to" { "Next leader" }
        input #to type="text" name="to" list="known" autocomplete="off" maxlength="256" required
            aria-describedby="names";
        datalist #known { @for name in &known { option value=(name) {} } }
        p #names .muted { "Its " code { "--id" } " or host name." }
    }
}

/// The current leader's fencing token, or 0. The form sends this value back, so that the server can tell whether the
/// leader has changed while the operator was deciding.
fn term_id(election: &ElectionSnapshot) -> String {
    election.leader.as_ref().and_then(|leader| leader.fencing_token).unwrap_or_default().to_string()
}

pub(super) async fn submit(
    State(pages): State<Arc<PageState>>,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ErrorPage> {
    let form = forms::read_submitted(peer, &headers, body).await?;
    let action = find_action(form.get("do"))?;
    let election = pages.election(&form)?;
    pages.authorizer.check_token(form.get("token")).await?;

    if action.depends_on_leader && form.get("term") != Some(&term_id(&election)) {
        let message = "The leader has changed since you were asked. Nothing was done.";
        return Err(ErrorPage(StatusCode::CONFLICT, message.to_owned()));
    }
    start_action(&pages, action, &election, &form)?;

    // The election's page lists requests for the whole election by itself. For an action on this process, the parameter
    // `asked` makes the page show a confirmation.
    let location = match action.target {
        ActionTarget::Election => link(&election),
        ActionTarget::Process(..) => format!("{}&asked={}", link(&election), action.id),
    };
    Ok(Redirect::to(&location).into_response())
}

/// Starts `action` without waiting for its effect, because the next leader may need seconds to take over.
fn start_action(
    pages: &PageState,
    action: &ElectionAction,
    election: &ElectionSnapshot,
    form: &QueryParams,
) -> Result<(), ErrorPage> {
    if let ActionTarget::Process(process_action, _) = action.target {
        let Some(api) = &pages.api else {
            return Err(ErrorPage(StatusCode::NOT_FOUND, "This process takes part in no election.".to_owned()));
        };
        process_actions::start(&api.requested_election(form)?, process_action)?;
        return Ok(());
    }

    let Some(change) = ElectionChange::named(action.id, form.get("to")) else {
        return Err(ErrorPage(StatusCode::NOT_FOUND, "There is no such action.".to_owned()));
    };
    let by = form.get("by").unwrap_or_default().trim().to_owned();
    let reason = form.get("reason").map(str::trim).filter(|reason| !reason.is_empty()).map(str::to_owned);
    // This server's snapshot of the leader may be a poll interval old, so the conditional write checks the term again.
    let term = form.get("term").and_then(|term| term.parse().ok());
    let order = ElectionRequest { change, by, reason, term };

    match pages.view.instruct(&election.name, order) {
        Ok(_) => Ok(()),
        Err(TrackRequestError::Invalid(error)) => Err(ErrorPage::new(StatusCode::BAD_REQUEST, &error.message)),
        Err(TrackRequestError::Busy) => Err(unavailable("too many requests are in progress").into()),
    }
}
