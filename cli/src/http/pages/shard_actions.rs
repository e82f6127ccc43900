//! What operators can do with a shard or a whole group: a page that asks first, and the request that does it.

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, Redirect};
use dynamo_elector::ErrorKind;
use maud::{Markup, html};

use super::election_actions;
use super::forms;
use super::layout::{encoded, page as layout};
use super::page_state::{ErrorPage, PageState, PageStateExtractor, respond};
use crate::http::listener::Peer;
use crate::http::request::QueryParams;
use crate::view::groups::{Group, Shard};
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

/// An action, its word in the address, its title and its effect.
type ShardActionForm = (ShardAction, &'static str, &'static str, &'static str);

const FOR_A_SHARD: &[ShardActionForm] = &[
    (ShardAction::Pause, "pause", "Pause the shard", "Its work stops. Then you can change its checkpoint."),
    (ShardAction::Resume, "resume", "Resume the shard", "Its work goes on from its checkpoint."),
    (
        ShardAction::SetCheckpoint,
        "set-checkpoint",
        "Set the checkpoint",
        "The next owner starts from the value that you give.",
    ),
    (ShardAction::DeleteCheckpoint, "delete-checkpoint", "Delete the checkpoint", "The next owner starts without one."),
];

const FOR_A_GROUP: &[ShardActionForm] = &[
    (ShardAction::Pause, "pause", "Pause all shards", "All work of the group stops."),
    (ShardAction::Resume, "resume", "Resume all shards", "Each paused shard goes on from its checkpoint."),
    (
        ShardAction::SetCount,
        "count",
        "Change the count",
        "Most keys then belong to another shard. Checkpoints stay, and members with the old count end.",
    ),
];

/// The page of a shard, or else that of its group.
pub(super) fn link(group: &str, shard: Option<&str>) -> String {
    format!("{}?{}", if shard.is_some() { "shard" } else { "shards" }, parameters(group, shard))
}

fn parameters(group: &str, shard: Option<&str>) -> String {
    format!("name={}{}", encoded(group), shard.map(|shard| format!("&shard={}", encoded(shard))).unwrap_or_default())
}

fn offers_for(shard: Option<&str>) -> impl Iterator<Item = ShardActionForm> {
    if shard.is_some() { FOR_A_SHARD } else { FOR_A_GROUP }.iter().copied()
}

fn asked(query: &QueryParams) -> Result<(ShardActionForm, Option<&str>), ErrorPage> {
    let shard = query.get("shard");
    let offer = offers_for(shard).find(|(_, word, ..)| query.get("do") == Some(*word));
    Ok((offer.ok_or_else(|| ErrorPage::new(StatusCode::NOT_FOUND, "there is no such action"))?, shard))
}

/// That shard, or else all of them.
fn chosen<'a>(group: &'a Group, shard: Option<&'a str>) -> impl Iterator<Item = &'a Shard> {
    group.shards.iter().filter(move |it| shard.is_none_or(|shard| it.name == shard))
}

/// Only a hint for the page. The library refuses what is not safe.
fn fits(action: ShardAction, group: &Group, shard: Option<&str>) -> bool {
    let has_stopped = || chosen(group, shard).all(|shard| shard.state == "paused" && shard.slot.is_none());
    match action {
        ShardAction::Pause => chosen(group, shard).any(|shard| !["paused", "removing"].contains(&shard.state)),
        ShardAction::Resume => chosen(group, shard).any(|shard| shard.state == "paused"),
        ShardAction::SetCheckpoint | ShardAction::DeleteCheckpoint => has_stopped(),
        ShardAction::SetCount => group.count.is_some() && has_stopped(),
    }
}

/// What has become of the latest requests for a group and its shards.
pub(super) fn requests(pages: &PageState, group: &str) -> Markup {
    election_actions::requests(
        &pages.view.requests.recent(group, |subject| matches!(subject, RequestSubject::Group { .. })),
    )
}

/// The part of the page of a shard or a group that leads to the forms.
pub(super) fn offers(pages: &PageState, group: &Group, shard: Option<&str>) -> Markup {
    html! {
        h2 { "Operate" }
        @if pages.access.has_token() {
            ul.actions #actions {
                @for (_, word, title, effect) in offers_for(shard).filter(|(action, ..)| fits(*action, group, shard)) {
                    li {
                        a.button href={ "operate-shards?do=" (word) "&" (parameters(&group.name, shard)) } { (title) "…" }
                        span { (effect) }
                    }
                }
            }
        } @else {
            p { "Start this program with " code { "--api-token-file" } " to pause shards and change checkpoints from here." }
        }
    }
}

pub(super) async fn form(State(pages): PageStateExtractor, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let (((action, word, button, effect), shard), (name, ..)) = (asked(&query)?, pages.group(&query).await?);
    let title = format!("{button}: {}{name}", shard.map(|shard| format!("{shard} of ")).unwrap_or_default());
    let content = html! {
        h1 { (title) }
        p { (effect) }
        form.confirm method="post" action="operate-shards" {
            input type="hidden" name="do" value=(word);
            input type="hidden" name="name" value=(name);
            @if let Some(shard) = shard { input type="hidden" name="shard" value=(shard); }
            @if action == ShardAction::SetCheckpoint {
                label for="value" { "Value, as text" }
                // With `maxlength`, a browser would cut a pasted value without a word.
                input #value type="text" name="value" autocomplete="off" pattern=".{1,256}" required aria-describedby="limit";
                p #limit .muted { "At most 256 characters. The command " code { "shards set-checkpoint" } " takes 4 KiB." }
            } @else if action == ShardAction::SetCount {
                (forms::text("count", "Number of shards", "off", true))
            }
            input type="text" name="by" autocomplete="username" hidden;
            (forms::token())
            button { (button) }
            a.button href=(link(name, shard)) { "Cancel" }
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
    let ((action, _, button, _), shard) = asked(&form)?;
    pages.access.check_token(form.get("token")).await?;
    let (name, admin, group) = pages.group(&form).await?;

    let request = change(action, &group, &form)?.store(&admin, name).await.map_err(|error| match error.kind() {
        ErrorKind::InvalidInput => ErrorPage::new(StatusCode::BAD_REQUEST, &error.to_string()),
        ErrorKind::Held => ErrorPage::new(StatusCode::CONFLICT, &error.to_string()),
        _ => ErrorPage::new(StatusCode::BAD_GATEWAY, &format!("{error}. It may have been done, and is safe to repeat")),
    })?;

    let title = match shard {
        Some(shard) => format!("{button} (shard {shard}), requested"),
        None => format!("{button}, requested"),
    };
    let subject = RequestSubject::Group { title };
    pages.view.requests.follow(name, subject, |wait| request.outcome(wait)).map_err(election_actions::not_followed)?;
    Ok(Redirect::to(&link(name, shard)))
}

/// The change that a form asks for.
fn change(action: ShardAction, group: &Group, form: &QueryParams) -> Result<GroupChange, ErrorPage> {
    let lacks =
        |what: &str| ErrorPage::new(StatusCode::BAD_REQUEST, &format!("the form has no {what}. Nothing was done"));
    let field = |name: &str| form.get(name).map(str::to_owned).ok_or_else(|| lacks(name));
    let shards = match form.get("shard") {
        Some(shard) => vec![shard.to_owned()],
        None => group.shards.iter().filter(|shard| shard.state != "removing").map(|shard| shard.name.clone()).collect(),
    };

    Ok(match action {
        ShardAction::Pause => GroupChange::Pause(shards),
        ShardAction::Resume => GroupChange::Resume(shards),
        ShardAction::SetCheckpoint => GroupChange::SetCheckpoint { shard: field("shard")?, value: field("value")? },
        ShardAction::DeleteCheckpoint => GroupChange::DeleteCheckpoint { shard: field("shard")? },
        ShardAction::SetCount => {
            let count = form.get("count").and_then(|count| count.trim().parse().ok());
            GroupChange::SetCount(count.ok_or_else(|| lacks("whole number of shards"))?)
        }
    })
}
