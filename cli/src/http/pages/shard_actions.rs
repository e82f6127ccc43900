//! The actions that an operator can take on a shard or a whole group: their buttons, the confirmation form, and the
//! form's handler.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use dynamo_elector::shards::{ShardAdmin, ShardState};
use maud::{Html, html};

use super::form_error::FormError;
use super::forms::{self, ActionButton, FormPage, SubmittedForm, hidden_field};
use super::layout::url_encode;
use super::page_state::{ErrorPage, PageState};
use super::shard_facts::{CheckpointFacts, shard_facts};
use crate::http::request::QueryParams;
use crate::requests::shards::GroupChange;
use crate::requests::{OutcomeKind, RequestOutcome, RequestSubject};
use crate::view::groups::{Group, Shard};
use crate::view::{Patience, read_once};

/// Says what the actions do, for a server that does not offer them.
pub(super) const ACTIONS_TEXT: &str = "pause shards and change checkpoints";

#[derive(Clone, Copy, PartialEq, Eq)]
enum ShardAction {
    Pause,
    Resume,
    SetCheckpoint,
    DeleteCheckpoint,
    SetCount,
}

/// An action, and the texts of its confirmation form.
struct ShardActionForm {
    action: ShardAction,
    /// Identifies the action in the parameter `do` of URLs and forms.
    id: &'static str,
    title: &'static str,
    /// Tells the operator what the action will do.
    effect: &'static str,
}

const SHARD_FORMS: &[ShardActionForm] = &[
    ShardActionForm {
        action: ShardAction::Pause,
        id: "pause",
        title: "Pause the shard",
        effect: "Its work stops. Then you can change its checkpoint.",
    },
    ShardActionForm {
        action: ShardAction::Resume,
        id: "resume",
        title: "Resume the shard",
        effect: "Its work goes on from its checkpoint.",
    },
    ShardActionForm {
        action: ShardAction::SetCheckpoint,
        id: "set-checkpoint",
        title: "Set the checkpoint",
        effect: "The next owner starts from the value that you give.",
    },
    ShardActionForm {
        action: ShardAction::DeleteCheckpoint,
        id: "delete-checkpoint",
        title: "Delete the checkpoint",
        effect: "The next owner starts without one.",
    },
];

const GROUP_FORMS: &[ShardActionForm] = &[
    ShardActionForm {
        action: ShardAction::Pause,
        id: "pause",
        title: "Pause all shards",
        effect: "All work of the group stops.",
    },
    ShardActionForm {
        action: ShardAction::Resume,
        id: "resume",
        title: "Resume all shards",
        effect: "Each paused shard goes on from its checkpoint.",
    },
    ShardActionForm {
        action: ShardAction::SetCount,
        id: "count",
        title: "Change the count",
        effect: "Most keys then belong to another shard. Checkpoints stay, and members with the old count end.",
    },
];

/// The URL of the page of `shard`, or of the group's page if `shard` is `None`.
pub(super) fn link(group: &str, shard: Option<&str>) -> String {
    let path = if shard.is_some() { "shard" } else { "shards" };
    format!("{path}?{}", query_string(group, shard))
}

fn query_string(group: &str, shard: Option<&str>) -> String {
    match shard {
        Some(shard) => format!("name={}&shard={}", url_encode(group), url_encode(shard)),
        None => format!("name={}", url_encode(group)),
    }
}

fn forms_for(shard: Option<&str>) -> &'static [ShardActionForm] {
    if shard.is_some() { SHARD_FORMS } else { GROUP_FORMS }
}

fn requested_form(query: &QueryParams) -> Result<&'static ShardActionForm, ErrorPage> {
    let form = forms_for(query.get("shard")).iter().find(|form| query.get("do") == Some(form.id));
    form.ok_or_else(forms::no_such_action)
}

/// The shard called `name`, or all shards of the group if `name` is `None`.
fn selected_shards<'a>(group: &'a Group, name: Option<&'a str>) -> impl Iterator<Item = &'a Shard> {
    group.shards.iter().filter(move |shard| name.is_none_or(|name| shard.name == name))
}

/// Whether the page offers `action`. This is not a safety check: the library itself rejects unsafe changes.
fn is_offered(action: ShardAction, group: &Group, shard: Option<&str>) -> bool {
    let has_stopped = || selected_shards(group, shard).all(|shard| shard.state == "paused" && shard.slot.is_none());
    match action {
        ShardAction::Pause => selected_shards(group, shard).any(|shard| !["paused", "removing"].contains(&shard.state)),
        ShardAction::Resume => selected_shards(group, shard).any(|shard| shard.state == "paused"),
        ShardAction::SetCheckpoint | ShardAction::DeleteCheckpoint => has_stopped(),
        ShardAction::SetCount => group.count.is_some() && has_stopped(),
    }
}

/// Shows the operators' latest requests for a group, or those that concern its `shard`, each with its result.
pub(super) fn request_notices(pages: &PageState, query: &QueryParams, name: &str, shard: Option<&str>) -> Html {
    let is_wanted = |subject: &RequestSubject| match subject {
        RequestSubject::Group { change, .. } => shard.is_none_or(|shard| change.concerns(shard)),
        _ => false,
    };
    forms::request_notices(query, &pages.requests.recent(name, is_wanted))
}

/// The buttons of a shard's or a group's page. `group` is `None` if the group can't be read.
pub(super) fn action_bar(pages: &PageState, name: &str, group: Option<&Group>, shard: Option<&str>) -> Html {
    let button = |&ShardActionForm { action, id, title, effect }: &ShardActionForm| {
        let form = format!("operate-shards?do={id}&{}", query_string(name, shard));
        let is_available = group.is_some_and(|group| is_offered(action, group, shard));
        ActionButton { id, title, effect, link: is_available.then_some(form) }
    };
    forms::action_bar(pages, forms_for(shard).iter().map(button))
}

pub(super) async fn form(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Response, ErrorPage> {
    let form = requested_form(&query)?;
    let name = query.get("name").unwrap_or_default();
    let shard = query.get("shard");

    // The cached group may lack a pause that was made a moment ago, which would make the form outdated from the start.
    let admin = pages.group_admin(name)?;
    let status = read_once(Patience::GROUP, admin.status()).await.map_err(|error| ErrorPage::unreadable(&error))?;
    let group = Group::new(name, &status);
    let mut checkpoint = None;
    if let (ShardAction::SetCheckpoint | ShardAction::DeleteCheckpoint, Some(shard)) = (form.action, shard) {
        let read = read_once(Patience::ONE_REQUEST, CheckpointFacts::read(&admin, shard)).await;
        checkpoint = Some(read.map_err(|error| ErrorPage::unreadable(&error))?);
    }

    let facts = html! {
        @if let Some(shard) = shard {
            (shard_facts(&group, shard))
        } @else {
            div { dt { "Group" } dd { (group.summary()) } }
            div { dt { "Paused" } dd { (group.names("paused").as_deref().unwrap_or("none")) } }
        }
        @if let Some(checkpoint) = &checkpoint { (checkpoint.render()) }
    };
    let fields = html! {
        (hidden_field("do", form.id))
        (hidden_field("name", name))
        (hidden_field("revision", group.revision))
        @if let Some(shard) = shard { (hidden_field("shard", shard)) }
        @if let Some(checkpoint) = &checkpoint { (hidden_field("checkpoint", checkpoint.version())) }
        @if form.action == ShardAction::SetCheckpoint {
            label for="value" { "Value, as text" }
            // The limit is a `pattern`, because with `maxlength` a browser would silently truncate a pasted value.
            input #value type="text" name="value" autocomplete="off" pattern=".{1,256}" required
                aria-describedby="limit";
            p #limit .muted {
                "At most 256 characters. The command " code { "shards set-checkpoint" } " takes 4 KiB."
            }
        } @else if form.action == ShardAction::SetCount {
            (forms::text_field("count", "Number of shards", "off", true))
        }
        (forms::unused_name_field())
    };

    let title = match shard {
        Some(shard) => format!("{}: shard {shard} of {name}", form.title),
        None => format!("{}: {name}", form.title),
    };
    let back = link(name, shard);
    let page = FormPage { title, effect: form.effect, facts, path: "operate-shards", fields, button: form.title, back };
    Ok(page.render(&pages))
}

pub(super) async fn act(pages: Arc<PageState>, submitted: SubmittedForm) -> Result<String, FormError> {
    let form = requested_form(&submitted.fields)?;
    let name = submitted.fields.get("name").unwrap_or_default();
    let shard = submitted.fields.get("shard");
    let admin = pages.group_admin(name)?.as_of(submitted.field("revision")?);

    let change = requested_change(form.action, &admin, &submitted).await?;
    let request = change.clone().store(&admin, name).await.map_err(|error| FormError::of_write(&error))?;

    let title = match shard {
        Some(shard) => format!("{} (shard {shard}), requested", form.title),
        None => format!("{}, requested", form.title),
    };
    let subject = RequestSubject::Group { title, change };
    let locks = pages.view.locks.clone();
    let may_have_acted = submitted.may_have_acted;
    let tracked = pages.requests.follow(name, subject, |wait| async move {
        let outcome = request.outcome(locks, wait).await?;
        Ok(if may_have_acted { outcome_of_second_copy(outcome) } else { outcome })
    });
    Ok(forms::result_page(link(name, shard), &tracked))
}

/// The map does not say who has paused a shard. So if the first copy of a form may have acted, an earlier pause may be
/// the operator's own.
fn outcome_of_second_copy(outcome: RequestOutcome) -> RequestOutcome {
    if outcome.status != OutcomeKind::AlreadyPaused {
        return outcome;
    }
    RequestOutcome::new(OutcomeKind::Done, format!("{}, perhaps by the first copy of this form", outcome.message))
}

/// The change that a form asks for. Fails if the checkpoint is no longer the one that the form has shown.
async fn requested_change(
    action: ShardAction,
    admin: &ShardAdmin,
    form: &SubmittedForm,
) -> Result<GroupChange, FormError> {
    Ok(match action {
        ShardAction::Pause => GroupChange::Pause(chosen_shards(admin, form).await?),
        ShardAction::Resume => GroupChange::Resume(chosen_shards(admin, form).await?),
        ShardAction::SetCheckpoint => {
            let shard = shard_with_seen_checkpoint(admin, form).await?;
            GroupChange::SetCheckpoint { shard, value: form.field("value")? }
        }
        ShardAction::DeleteCheckpoint => {
            GroupChange::DeleteCheckpoint { shard: shard_with_seen_checkpoint(admin, form).await? }
        }
        ShardAction::SetCount => {
            let Some(count) = form.fields.get("count").and_then(|count| count.trim().parse().ok()) else {
                return Err(FormError::invalid("the form has no whole number of shards"));
            };
            GroupChange::SetCount(count)
        }
    })
}

/// The form's shard, or else all shards of the group.
async fn chosen_shards(admin: &ShardAdmin, form: &SubmittedForm) -> Result<Vec<String>, FormError> {
    if let Some(shard) = form.fields.get("shard") {
        return Ok(vec![shard.to_owned()]);
    }
    let map = admin.map().await.map_err(|error| FormError::of_read(&error))?;
    Ok(map.shards().filter(|shard| shard.state != ShardState::Removing).map(|shard| shard.name).collect())
}

async fn shard_with_seen_checkpoint(admin: &ShardAdmin, form: &SubmittedForm) -> Result<String, FormError> {
    let shard: String = form.field("shard")?;
    let checkpoint = CheckpointFacts::read(admin, &shard).await.map_err(|error| FormError::of_read(&error))?;
    if checkpoint.version() != form.field::<String>("checkpoint")? {
        return Err(FormError::outdated("the checkpoint has changed since you were asked"));
    }
    Ok(shard)
}
