//! The page of one shard: its state, its owner, its last failure, and the size and age of its checkpoint.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Html;
use dynamo_elector::Error;
use dynamo_elector::shards::ShardAdmin;
use maud::{Markup, html};

use super::layout::{format_message, page_frame, time_of_day};
use super::page_state::{ErrorPage, PageState, html_response};
use super::shard_actions::{action_list, link, request_notices};
use crate::http::request::QueryParams;
use crate::view::job::since;

pub(super) async fn page(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let (name, admin, group) = pages.group(&query).await?;
    let shard_name = query.get("shard").unwrap_or_default();
    let shard = group.shards.iter().find(|shard| shard.name == shard_name);

    // In a group of named shards, an unknown name gets a page too: a removed shard may still have a checkpoint, and a
    // future shard may get its checkpoint before it is added.
    let has_numbered_shards = group.count.is_some();
    if shard_name.is_empty() || (shard.is_none() && has_numbered_shards) {
        return Err(ErrorPage::new(StatusCode::NOT_FOUND, "the group has no such shard"));
    }

    let title = format!("Shard {shard_name} of {name}");
    let checkpoint = checkpoint_facts(&admin, shard_name).await;
    let content = html! {
        h1 { (title) }
        (request_notices(&pages, name, Some(shard_name), Some(&group)))
        p { a href=(link(name, None)) { "All shards of " (name) } }
        dl.facts #facts {
            div { dt { "State" } dd { (shard.map_or("not in the group", |shard| shard.state)) } }
            @let owner = group.member(shard.and_then(|shard| shard.slot));
            div { dt { "Owner" } dd { @if let Some(owner) = owner { (owner.title()) } @else { "none" } } }
            @if let Ok(checkpoint) = &checkpoint { (checkpoint) }
        }
        @if let Err(error) = &checkpoint {
            p.problem { "The checkpoint can't be read: " (format_message(&error.to_string())) }
        }
        (action_list(&pages, &group, Some(shard_name)))
    };
    Ok(html_response(page_frame(&title, Some("events"), &pages.view.title, &content)))
}

/// Shows the size and age of a shard's checkpoint, and the failure that is stored with it. The value is not shown, because
/// pages are readable without the API token.
async fn checkpoint_facts(admin: &ShardAdmin, shard: &str) -> Result<Markup, Error> {
    let (value, saved_at, failure) =
        tokio::try_join!(admin.checkpoint(shard), admin.checkpoint_saved_at(shard), admin.last_failure(shard))?;
    Ok(html! {
        div { dt { "Checkpoint" } dd { @if let Some(value) = value { (value.len()) " bytes" } @else { "none" } } }
        @if let Some(age) = saved_at.map(since) {
            div { dt { "Saved" } dd { (time_of_day(age)) } }
        }
        @if let Some(failure) = failure {
            div {
                dt { "Last failure" }
                dd { (time_of_day(since(failure.at))) " on " (failure.member) ": " (failure.reason) }
            }
        }
    })
}
