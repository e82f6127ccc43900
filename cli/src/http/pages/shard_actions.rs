//! The actions that an operator can take on a shard or a whole group: their list, the confirmation form, and the form's
//! handler.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, Redirect};
use dynamo_elector::ErrorKind;
use maud::{Markup, html};

use super::election_actions;
use super::forms;
use super::layout::{page_frame, url_encode};
use super::page_state::{ErrorPage, PageState, html_response};
use crate::http::listener::Peer;
use crate::http::request::QueryParams;
use crate::view::groups::{self, Group, Shard};
use crate::view::requests::RequestSubject;
use crate::view::requests::shards::GroupChange;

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
    form.ok_or_else(|| ErrorPage::new(StatusCode::NOT_FOUND, "there is no such action"))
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

/// Shows the operators' latest requests for a group, or those that concern its `shard`, each with its result, unless that
/// result no longer holds. `group` is `None` if the group can't be read.
pub(super) fn request_notices(pages: &PageState, name: &str, shard: Option<&str>, group: Option<&Group>) -> Markup {
    let is_wanted = |subject: &RequestSubject| match subject {
        RequestSubject::Group { change, .. } => shard.is_none_or(|shard| change.concerns(shard)),
        _ => false,
    };
    let mut requests = pages.view.requests.recent(name, is_wanted);
    requests.retain(|request| match (&request.subject, group) {
        (RequestSubject::Group { change, .. }, Some(group)) if request.was_done_before(groups::MAX_AGE) => {
            !change.is_undone_in(group)
        }
        _ => true,
    });
    election_actions::request_notices(&requests)
}

/// The section "Operate" of a shard's or a group's page, with a link to the form of each action that is available now.
pub(super) fn action_list(pages: &PageState, group: &Group, shard: Option<&str>) -> Markup {
    html! {
        h2 { "Operate" }
        @if pages.authorizer.has_token() {
            ul.actions #actions {
                @for form in forms_for(shard).iter().filter(|form| is_offered(form.action, group, shard)) {
                    li {
                        @let parameters = query_string(&group.name, shard);
                        a.button href={ "operate-shards?do=" (form.id) "&" (parameters) } { (form.title) "…" }
                        span { (form.effect) }
                    }
                }
            }
        } @else {
            p {
                "Start this program with " code { "--api-token-file" }
                " to pause shards and change checkpoints from here."
            }
        }
    }
}

/// The page that asks the operator to confirm an action, and to enter the API token.
pub(super) async fn form(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let form = requested_form(&query)?;
    let shard = query.get("shard");
    let (name, ..) = pages.group(&query).await?;

    let title = match shard {
        Some(shard) => format!("{}: {shard} of {name}", form.title),
        None => format!("{}: {name}", form.title),
    };
    let content = html! {
        h1 { (title) }
        p { (form.effect) }
        form.confirm method="post" action="operate-shards" {
            input type="hidden" name="do" value=(form.id);
            input type="hidden" name="name" value=(name);
            @if let Some(shard) = shard { input type="hidden" name="shard" value=(shard); }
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
            input type="text" name="by" autocomplete="username" hidden;
            (forms::api_token_field())
            button { (form.title) }
            a.button href=(link(name, shard)) { "Cancel" }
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
    let shard = fields.get("shard");
    pages.authorizer.check_token(fields.get("token")).await?;
    let (name, admin, group) = pages.group(&fields).await?;

    let change = requested_change(form.action, &group, &fields)?;
    let request = change.clone().store(&admin, name).await.map_err(|error| match error.kind() {
        ErrorKind::InvalidInput => ErrorPage::new(StatusCode::BAD_REQUEST, &error.to_string()),
        ErrorKind::Held => ErrorPage::new(StatusCode::CONFLICT, &error.to_string()),
        _ => ErrorPage::new(StatusCode::BAD_GATEWAY, &format!("{error}. It may have been done, and is safe to repeat")),
    })?;

    let title = match shard {
        Some(shard) => format!("{} (shard {shard}), requested", form.title),
        None => format!("{}, requested", form.title),
    };
    let subject = RequestSubject::Group { title, change };
    let tracked = pages.view.requests.follow(name, subject, |wait| request.outcome(pages.view.locks.clone(), wait));
    tracked.map_err(election_actions::too_many_requests)?;
    Ok(Redirect::to(&link(name, shard)))
}

fn requested_change(action: ShardAction, group: &Group, fields: &QueryParams) -> Result<GroupChange, ErrorPage> {
    let missing_field =
        |what: &str| ErrorPage::new(StatusCode::BAD_REQUEST, &format!("the form has no {what}. Nothing was done"));
    let field = |name: &str| fields.get(name).map(str::to_owned).ok_or_else(|| missing_field(name));
    let shards = match fields.get("shard") {
        Some(shard) => vec![shard.to_owned()],
        None => group.shards.iter().filter(|shard| shard.state != "removing").map(|shard| shard.name.clone()).collect(),
    };

    Ok(match action {
        ShardAction::Pause => GroupChange::Pause(shards),
        ShardAction::Resume => GroupChange::Resume(shards),
        ShardAction::SetCheckpoint => GroupChange::SetCheckpoint { shard: field("shard")?, value: field("value")? },
        ShardAction::DeleteCheckpoint => GroupChange::DeleteCheckpoint { shard: field("shard")? },
        ShardAction::SetCount => {
            let count = fields.get("count").and_then(|count| count.trim().parse().ok());
            GroupChange::SetCount(count.ok_or_else(|| missing_field("whole number of shards"))?)
        }
    })
}
