//! The actions that an operator can take on an election: their buttons, the confirmation form, and the form's handler.
//!
//! The operator types the API token into the form, or the browser's password manager fills it in. No cookie stores the
//! API token, so no other site can use it.
//!
//! To add an action, add an entry to [`ACTIONS`]. An action on the whole election also needs a name in
//! [`ElectionChange::named`].

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dynamo_elector::LockRecord;
use maud::{Html, html};

use super::form_error::FormError;
use super::forms::{self, ActionButton, FormPage, SubmittedForm, hidden_field};
use super::layout::{format_message, url_encode};
use super::page_state::{ErrorPage, PageState};
use crate::http::election::ServedElection;
use crate::http::process_actions::{self, ProcessAction};
use crate::http::request::{QueryParams, unavailable};
use crate::requests::{ElectionChange, ElectionRequest, TrackRequestError};
use crate::view::ElectionSnapshot;
use crate::view::problem::repair_advice;
use crate::view::record::pause_sentence;

/// The library's limit for each text of an instruction.
const MAX_TEXT_BYTES: usize = 256;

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

    /// Whether this action can ever be available for `election`.
    fn fits(&self, election: &ElectionSnapshot) -> bool {
        match self.target {
            ActionTarget::Election => !(election.is_lock && self.depends_on_leader),
            ActionTarget::Process(..) => election.role.is_some(),
        }
    }
}

/// The address of the election's page.
pub(super) fn link(election: &ElectionSnapshot) -> String {
    format!("election?name={}", url_encode(&election.name))
}

fn find_action(id: Option<&str>) -> Result<&'static ElectionAction, ErrorPage> {
    let action = ACTIONS.iter().find(|action| Some(action.id) == id);
    action.ok_or_else(forms::no_such_action)
}

/// The notice that an election's page shows after an action on this process, as long as its effect lasts. Other actions
/// have no such notice.
pub(super) fn confirmation_text(action_id: &str, election: &ElectionSnapshot) -> Option<&'static str> {
    let action = find_action(Some(action_id)).ok()?;
    match action.target {
        ActionTarget::Process(_, confirmation) if !(action.is_offered)(election) => Some(confirmation),
        ActionTarget::Process(..) | ActionTarget::Election => None,
    }
}

pub(super) fn action_bar(pages: &PageState, election: &ElectionSnapshot) -> Html {
    let button = |action: &ElectionAction| {
        let (title, effect) = action.title_and_effect(election);
        let form = format!("operate?do={}&name={}", action.id, url_encode(&election.name));
        ActionButton { id: action.id, title, effect, link: (action.is_offered)(election).then_some(form) }
    };
    forms::action_bar(pages, ACTIONS.iter().filter(|action| action.fits(election)).map(button))
}

pub(super) async fn form(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Response, ErrorPage> {
    let action = find_action(query.get("do"))?;
    let (pause, own_fields) = match action.target {
        ActionTarget::Election => {
            let election = pages.fresh_election(&query).await?;
            let record = read_record(&pages, &election.name).await?;
            let pause = record.as_ref().and_then(LockRecord::pause).map(pause_sentence);
            (pause, election_fields(&pages, action, &election, record.as_ref()))
        }
        // An action on this process needs no table, so it also works in an outage.
        ActionTarget::Process(..) => {
            let pause = pages.election(&query)?.pause_text();
            let take_out_id = own_election(&pages, &query)?.take_out_id();
            (pause, html! { (hidden_field("take-out", take_out_id)) (forms::unused_name_field()) })
        }
    };

    let election = pages.election(&query)?;
    let facts = html! {
        div {
            dt { @if election.is_lock { "Holder now" } @else { "Leader now" } }
            dd { @if let Some(leader) = election.leader_title() { (leader) } @else { (election.without_leader()) } }
        }
        @if let Some(role) = election.role_text() { div { dt { "This process" } dd { (role) } } }
        @if pause.is_some() || action.id == "resume" {
            div { dt { "Pause" } dd { (pause.as_deref().unwrap_or("none")) } }
        }
    };
    let fields = html! {
        (hidden_field("do", action.id))
        (hidden_field("name", &election.name))
        (hidden_field("term", term_id(&election)))
        (own_fields)
    };

    let (button, effect) = action.title_and_effect(&election);
    let title = format!("{button}: {}", election.name);
    Ok(FormPage { title, effect, facts, path: "operate", fields, button, back: link(&election) }.render(&pages))
}

async fn read_record(pages: &PageState, name: &str) -> Result<Option<LockRecord>, ErrorPage> {
    pages.view.read_record(name).await.map_err(|failure| {
        let advice = html! { @if failure.is_record_damaged { p { (format_message(&repair_advice(name))) } } };
        ErrorPage::unreadable(&failure).with_way_out(advice)
    })
}

/// The fields of an action on the whole election. `record` is the record whose pause the form shows.
fn election_fields(
    pages: &PageState,
    action: &ElectionAction,
    election: &ElectionSnapshot,
    record: Option<&LockRecord>,
) -> Html {
    let leader = election.leader.as_ref().map(|leader| &leader.owner);
    html! {
        (hidden_field("pauses", record.map_or(0, LockRecord::pause_count)))
        @if action.id == "transfer" { (next_leader_field(pages, &election.name, leader)) }
        (instruction_field("by", "Your name", "username", true))
        @if action.id != "resume" { (instruction_field("reason", "Reason, for everybody to see", "off", false)) }
        p.muted { "A text has at most " (MAX_TEXT_BYTES) " bytes. Characters such as é and € take two or more." }
    }
}

/// A field for a text of an instruction. The page's script checks its length, because `maxlength` can't count bytes.
fn instruction_field(name: &str, label: &str, autocomplete: &str, is_required: bool) -> Html {
    html! {
        label for=(name) { (label) }
        input id=(name) type="text" name=(name) autocomplete=(autocomplete) data-max-bytes=(MAX_TEXT_BYTES)
            required[is_required];
    }
}

fn own_election(pages: &PageState, query: &QueryParams) -> Result<ServedElection, ErrorPage> {
    let Some(api) = &pages.api else {
        return Err(ErrorPage::new(StatusCode::NOT_FOUND, "this process takes part in no election"));
    };
    Ok(api.requested_election(query)?)
}

/// The field in which the operator names the next leader. The table has no list of candidates, so the field suggests
/// earlier leaders, which are probably still running.
fn next_leader_field(pages: &PageState, name: &str, leader: Option<&String>) -> Html {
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
        input #to type="text" name="to" list="known" autocomplete="off" data-max-bytes=(MAX_TEXT_BYTES) required
            aria-describedby="names";
        datalist #known { @for name in &known { option value=(name) {} } }
        p #names .muted { "Its " code { "--id" } " or host name." }
    }
}

/// The current leader's fencing token, or 0. The form sends this value back, so that the server can tell whether the
/// leader has changed while the operator was deciding.
fn term_id(election: &ElectionSnapshot) -> u64 {
    election.leader.as_ref().and_then(|leader| leader.fencing_token).unwrap_or_default()
}

/// Starts the form's action without waiting for its effect, because the next leader may need seconds to take over.
pub(super) async fn act(pages: Arc<PageState>, form: SubmittedForm) -> Result<String, FormError> {
    let action = find_action(form.fields.get("do"))?;
    let election = pages.election(&form.fields)?;
    let term: u64 = form.field("term")?;
    if action.depends_on_leader && !election.is_unreadable() && term != term_id(&election) {
        return Err(FormError::outdated("the leader has changed since you were asked"));
    }

    match action.target {
        ActionTarget::Election => {
            instruct(&pages, action, &election.name, &form).await?;
            Ok(link(&election))
        }
        ActionTarget::Process(process_action, _) => {
            let own = own_election(&pages, &form.fields)?;
            if form.field::<String>("take-out")? != own.take_out_id() {
                return Err(FormError::outdated("this process has been taken out or restarted since you were asked"));
            }
            process_actions::start(&own, process_action)?;
            // The parameter `asked` makes the page show a confirmation.
            Ok(format!("{}&asked={}", link(&election), action.id))
        }
    }
}

async fn instruct(
    pages: &PageState,
    action: &ElectionAction,
    name: &str,
    form: &SubmittedForm,
) -> Result<(), FormError> {
    let fields = &form.fields;
    let change = ElectionChange::named(action.id, fields.get("to")).ok_or_else(forms::no_such_action)?;
    let by = fields.get("by").unwrap_or_default().trim().to_owned();
    let reason = fields.get("reason").map(str::trim).filter(|reason| !reason.is_empty()).map(str::to_owned);
    let term = form.field("term")?;
    let pause_count = form.field("pauses")?;

    // The request itself is bound to the term and the count. This read only lets the form refuse early, so it may fail.
    if !change.needs_leader()
        && let Ok(Some(record)) = pages.view.read_record(name).await
        && record.pause_count() != pause_count
    {
        match (&change, record.pause()) {
            (ElectionChange::Resume, Some(pause)) => {
                let why = format!("another pause has begun since you were asked. {}", pause_sentence(pause));
                return Err(FormError::Outdated(why));
            }
            (ElectionChange::Pause, None) => {
                return Err(FormError::outdated("somebody has paused and resumed it since you were asked"));
            }
            _ => {}
        }
    }

    let order = ElectionRequest { change, by, reason, term: Some(term), pause_count: Some(pause_count) };
    match pages.requests.instruct(&pages.view, name, order) {
        Ok(_) => Ok(()),
        Err(TrackRequestError::Invalid(error)) => Err(FormError::invalid(&error.message)),
        Err(TrackRequestError::Busy) => Err(unavailable("too many requests are in progress").into()),
    }
}
