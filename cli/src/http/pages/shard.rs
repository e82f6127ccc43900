//! The page of one shard: its state, its owner, its last failure, and the size and age of its checkpoint.

use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::State;
use axum::response::Html;
use dynamo_elector::Error;
use dynamo_elector::shards::{ShardAdmin, ShardFailure};
use maud::{Markup, html};

use super::forms;
use super::layout::{page_frame, time_of_day, unknown_box};
use super::page_state::{ErrorPage, PageState, html_response};
use super::shard_actions::{ACTIONS_TEXT, action_bar, link, request_notices};
use crate::http::request::QueryParams;
use crate::view::groups::Group;
use crate::view::job::since;
use crate::view::read_once;

pub(super) async fn page(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let name = query.get("name").unwrap_or_default();
    let shard_name = query.get("shard").unwrap_or_default();
    let reading = pages.group(name).await?;
    let group = reading.as_deref().ok();

    // In a group of named shards, an unknown name gets a page too: a removed shard may still have a checkpoint, and a
    // future shard may get its checkpoint before it is added.
    let lacks_number =
        |group: &Group| group.count.is_some() && group.shards.iter().all(|shard| shard.name != shard_name);
    if shard_name.is_empty() || group.is_some_and(lacks_number) {
        return Err(ErrorPage::not_found_yet("the group has no such shard"));
    }

    let checkpoint = match &reading {
        Ok(_) => {
            let read = read_once(CheckpointFacts::read(&pages.group_admin(name)?, shard_name)).await;
            read.map_err(|error| format!("The checkpoint can't be read: {error}"))
        }
        Err(why) => Err(why.clone()),
    };

    let title = format!("Shard {shard_name} of {name}");
    let content = html! {
        h1 { (title) }
        (action_bar(&pages, name, group, Some(shard_name)))
        @if let Err(why) = &checkpoint { (unknown_box(why)) }
        (request_notices(&pages, &query, name, Some(shard_name), group))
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
    Ok(html_response(page_frame(&title, Some("events"), &pages.view.title, &content)))
}

/// Shows the state and the owner of a shard.
pub(super) fn shard_facts(group: &Group, name: &str) -> Markup {
    let shard = group.shards.iter().find(|shard| shard.name == name);
    let owner = group.member(shard.and_then(|shard| shard.slot));
    html! {
        div { dt { "State" } dd { (shard.map_or("not in the group", |shard| shard.state)) } }
        div { dt { "Owner" } dd { @if let Some(owner) = owner { (owner.title()) } @else { "none" } } }
    }
}

/// The size and age of a shard's checkpoint, and the failure that is stored with it. The value is not shown, because pages
/// are readable without the API token.
pub(super) struct CheckpointFacts {
    bytes: Option<usize>,
    saved_at: Option<SystemTime>,
    failure: Option<ShardFailure>,
}

impl CheckpointFacts {
    pub(super) async fn read(admin: &ShardAdmin, shard: &str) -> Result<Self, Error> {
        let (value, saved_at, failure) =
            tokio::try_join!(admin.checkpoint(shard), admin.checkpoint_saved_at(shard), admin.last_failure(shard))?;
        Ok(Self { bytes: value.map(|value| value.len()), saved_at, failure })
    }

    /// A text that changes when the checkpoint is saved or deleted.
    pub(super) fn version(&self) -> String {
        let Some(bytes) = self.bytes else { return "none".to_owned() };
        let saved_at = self.saved_at.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        format!("{bytes}-{}", saved_at.unwrap_or_default().as_micros())
    }

    pub(super) fn render(&self) -> Markup {
        html! {
            div { dt { "Checkpoint" } dd { @if let Some(bytes) = self.bytes { (bytes) " bytes" } @else { "none" } } }
            @if let Some(age) = self.saved_at.map(since) {
                div { dt { "Saved" } dd { (time_of_day(age)) } }
            }
            @if let Some(failure) = &self.failure {
                div {
                    dt { "Last failure" }
                    dd { (time_of_day(since(failure.at))) " on " (failure.member) ": " (failure.reason) }
                }
            }
        }
    }
}
