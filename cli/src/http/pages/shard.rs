//! The page of one shard: its state, its owner, its last failure, and the size and age of its checkpoint.

use std::sync::Arc;

use axum::extract::State;
use maud::html;

use super::forms;
use super::layout::{live_frame, unknown_box};
use super::page_state::{ErrorPage, HtmlResponse, PageState, html_response};
use super::shard_actions::{ACTIONS_TEXT, action_bar, link, request_notices};
use super::shard_facts::{CheckpointFacts, shard_facts, shard_problems};
use crate::http::request::QueryParams;
use crate::view::groups::Group;
use crate::view::{Patience, Subject, read_once};

pub(super) async fn page(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<HtmlResponse, ErrorPage> {
    let name = query.get("name").unwrap_or_default();
    let reading = pages.group(name).await?;
    let group = reading.as_deref().ok();
    let shard_name = meant_shard(group, query.get("shard").unwrap_or_default());

    // In a group of named shards, an unknown name gets a page too: a removed shard may still have a checkpoint, and a
    // future shard may get its checkpoint before it is added.
    let lacks_number = |group: &Group| group.count.is_some() && group.shard(shard_name).is_none();
    if shard_name.is_empty() || group.is_some_and(lacks_number) {
        return Err(ErrorPage::not_found_yet("the group has no such shard"));
    }

    let checkpoint = match &reading {
        Ok(_) => {
            let admin = pages.group_admin(name)?;
            let read = read_once(Patience::ONE_REQUEST, CheckpointFacts::read(&admin, shard_name)).await;
            read.map_err(|error| format!("The checkpoint can't be read: {error}"))
        }
        Err(why) => Err(why.clone()),
    };

    let title = format!("Shard {shard_name} of {name}");
    let content = html! {
        h1 { (title) }
        (action_bar(&pages, name, group, Some(shard_name)))
        @if let Err(why) = &checkpoint { (unknown_box(why)) }
        @if let Some(group) = group { (shard_problems(group, shard_name)) }
        (request_notices(&pages, &query, name, Some(shard_name)))
        p { a href=(link(name, None)) { "All shards of " (name) } }
        dl.facts #facts {
            @match group {
                Some(group) => { (shard_facts(group, shard_name)) }
                None => { div { dt { "State" } dd { "unknown" } } }
            }
            @if let Ok(checkpoint) = &checkpoint { (checkpoint.render()) }
        }
        (forms::read_only_hint(&pages, ACTIONS_TEXT))
    };
    Ok(html_response(live_frame(&pages.view, &Subject::Group(name.to_owned()), &title, &content)))
}

/// The shard that the user means by `typed`. Spaces around a name count only if the group has a shard with them.
fn meant_shard<'a>(group: Option<&Group>, typed: &'a str) -> &'a str {
    let Some(group) = group.filter(|group| group.shard(typed).is_none()) else { return typed };
    let trimmed = typed.trim();
    if trimmed.is_empty() || group.shard(trimmed).is_some() { trimmed } else { typed }
}
