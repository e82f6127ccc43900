//! What operators can do with a shard or a whole group: a page that asks first, and the request that does it.

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, Redirect};
use dynamo_elector::ErrorKind;
use maud::{Markup, html};

use super::forms;
use super::layout::{encoded, page as layout};
use super::operate;
use super::shared::{Pages, Problem, Shared, respond};
use crate::http::address::Peer;
use crate::http::request::Query;
use crate::view::groups::{Group, Shard};
use crate::view::requests::Subject;
use crate::view::requests::shards::GroupChange;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Pause,
    Resume,
    SetCheckpoint,
    DeleteCheckpoint,
    SetCount,
}

/// An action, its word in the address, its title and its effect.
type Offer = (Action, &'static str, &'static str, &'static str);

const FOR_A_SHARD: &[Offer] = &[
    (Action::Pause, "pause", "Pause the shard", "Its work stops. Then you can change its checkpoint."),
    (Action::Resume, "resume", "Resume the shard", "Its work goes on from its checkpoint."),
    (
        Action::SetCheckpoint,
        "set-checkpoint",
        "Set the checkpoint",
        "The next owner starts from the value that you give.",
    ),
    (Action::DeleteCheckpoint, "delete-checkpoint", "Delete the checkpoint", "The next owner starts without one."),
];

const FOR_A_GROUP: &[Offer] = &[
    (Action::Pause, "pause", "Pause all shards", "All work of the group stops."),
    (Action::Resume, "resume", "Resume all shards", "Each paused shard goes on from its checkpoint."),
    (
        Action::SetCount,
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

fn offers_for(shard: Option<&str>) -> impl Iterator<Item = Offer> {
    if shard.is_some() { FOR_A_SHARD } else { FOR_A_GROUP }.iter().copied()
}

fn asked(query: &Query) -> Result<(Offer, Option<&str>), Problem> {
    let shard = query.get("shard");
    let offer = offers_for(shard).find(|(_, word, ..)| query.get("do") == Some(*word));
    Ok((offer.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "there is no such action"))?, shard))
}

/// That shard, or else all of them.
fn chosen<'a>(group: &'a Group, shard: Option<&'a str>) -> impl Iterator<Item = &'a Shard> {
    group.shards.iter().filter(move |it| shard.is_none_or(|shard| it.name == shard))
}

/// Only a hint for the page. The library refuses what is not safe.
fn fits(action: Action, group: &Group, shard: Option<&str>) -> bool {
    let has_stopped = || chosen(group, shard).all(|shard| shard.state == "paused" && shard.slot.is_none());
    match action {
        Action::Pause => chosen(group, shard).any(|shard| !["paused", "removing"].contains(&shard.state)),
        Action::Resume => chosen(group, shard).any(|shard| shard.state == "paused"),
        Action::SetCheckpoint | Action::DeleteCheckpoint => has_stopped(),
        Action::SetCount => group.count.is_some() && has_stopped(),
    }
}

/// What has become of the latest requests for a group and its shards.
pub(super) fn requests(pages: &Pages, group: &str) -> Markup {
    operate::requests(&pages.view.requests.recent(group, |subject| matches!(subject, Subject::Group { .. })))
}

/// The part of the page of a shard or a group that leads to the forms.
pub(super) fn offers(pages: &Pages, group: &Group, shard: Option<&str>) -> Markup {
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

pub(super) async fn form(State(pages): Shared, query: Query) -> Result<Html<String>, Problem> {
    let (((action, word, button, effect), shard), (name, ..)) = (asked(&query)?, pages.group(&query).await?);
    let title = format!("{button}: {}{name}", shard.map(|shard| format!("{shard} of ")).unwrap_or_default());
    let content = html! {
        h1 { (title) }
        p { (effect) }
        form.confirm method="post" action="operate-shards" {
            input type="hidden" name="do" value=(word);
            input type="hidden" name="name" value=(name);
            @if let Some(shard) = shard { input type="hidden" name="shard" value=(shard); }
            @if action == Action::SetCheckpoint {
                label for="value" { "Value, as text" }
                // With `maxlength`, a browser would cut a pasted value without a word.
                input #value type="text" name="value" autocomplete="off" pattern=".{1,256}" required aria-describedby="limit";
                p #limit .muted { "At most 256 characters. The command " code { "shards set-checkpoint" } " takes 4 KiB." }
            } @else if action == Action::SetCount {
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
    State(pages): Shared,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    body: Body,
) -> Result<Redirect, Problem> {
    let form = forms::read(peer, &headers, body).await?;
    let ((action, _, button, _), shard) = asked(&form)?;
    pages.access.check_token(form.get("token")).await?;
    let (name, admin, group) = pages.group(&form).await?;

    let request = change(action, &group, &form)?.store(&admin, name).await.map_err(|error| match error.kind() {
        ErrorKind::InvalidInput => Problem::new(StatusCode::BAD_REQUEST, &error.to_string()),
        ErrorKind::Held => Problem::new(StatusCode::CONFLICT, &error.to_string()),
        _ => Problem::new(StatusCode::BAD_GATEWAY, &format!("{error}. It may have been done, and is safe to repeat")),
    })?;

    let title = match shard {
        Some(shard) => format!("{button} (shard {shard}), requested"),
        None => format!("{button}, requested"),
    };
    let subject = Subject::Group { title };
    pages.view.requests.follow(name, subject, |wait| request.outcome(wait)).map_err(operate::not_followed)?;
    Ok(Redirect::to(&link(name, shard)))
}

/// The change that a form asks for.
fn change(action: Action, group: &Group, form: &Query) -> Result<GroupChange, Problem> {
    let lacks =
        |what: &str| Problem::new(StatusCode::BAD_REQUEST, &format!("the form has no {what}. Nothing was done"));
    let field = |name: &str| form.get(name).map(str::to_owned).ok_or_else(|| lacks(name));
    let shards = match form.get("shard") {
        Some(shard) => vec![shard.to_owned()],
        None => group.shards.iter().filter(|shard| shard.state != "removing").map(|shard| shard.name.clone()).collect(),
    };

    Ok(match action {
        Action::Pause => GroupChange::Pause(shards),
        Action::Resume => GroupChange::Resume(shards),
        Action::SetCheckpoint => GroupChange::SetCheckpoint { shard: field("shard")?, value: field("value")? },
        Action::DeleteCheckpoint => GroupChange::DeleteCheckpoint { shard: field("shard")? },
        Action::SetCount => {
            let count = form.get("count").and_then(|count| count.trim().parse().ok());
            GroupChange::SetCount(count.ok_or_else(|| lacks("whole number of shards"))?)
        }
    })
}
