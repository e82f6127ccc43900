//! One shard: its owner, and the age of its checkpoint.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Html;
use dynamo_elector::Error;
use dynamo_elector::shards::ShardAdmin;
use maud::{Markup, html};

use super::layout::{clock, message, page as layout};
use super::page_state::{ErrorPage, PageStateExtractor, respond};
use super::shard_actions::{link, offers, requests};
use crate::http::request::QueryParams;
use crate::view::job::since;

pub(super) async fn page(State(pages): PageStateExtractor, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let (name, admin, group) = pages.group(&query).await?;
    let wanted = query.get("shard").unwrap_or_default();
    // A name that the group does not have may still have a checkpoint, or get one before it is added.
    let shard = group.shards.iter().find(|shard| shard.name == wanted);
    if wanted.is_empty() || shard.is_none() && group.count.is_some() {
        return Err(ErrorPage::new(StatusCode::NOT_FOUND, "the group has no such shard"));
    }
    let title = format!("Shard {wanted} of {name}");
    let checkpoint = checkpoint(&admin, wanted).await;
    let content = html! {
        h1 { (title) }
        (requests(&pages, name))
        p { a href=(link(name, None)) { "All shards of " (name) } }
        dl.facts #facts {
            div { dt { "State" } dd { (shard.map_or("not in the group", |shard| shard.state)) } }
            @let owner = group.member(shard.and_then(|shard| shard.slot));
            div { dt { "Owner" } dd { @if let Some(owner) = owner { (owner.title()) } @else { "none" } } }
            @if let Ok(checkpoint) = &checkpoint { (checkpoint) }
        }
        @if let Err(error) = &checkpoint { p.problem { "The checkpoint can't be read: " (message(&error.to_string())) } }
        (offers(&pages, &group, Some(wanted)))
    };
    Ok(respond(layout(&title, Some("events"), &pages.view.title, &content)))
}

/// Without its value, since the pages can be read without the API token.
async fn checkpoint(admin: &ShardAdmin, shard: &str) -> Result<Markup, Error> {
    let (value, saved_at) = tokio::try_join!(admin.checkpoint(shard), admin.checkpoint_saved_at(shard))?;
    Ok(html! {
        div { dt { "Checkpoint" } dd { @if let Some(value) = value { (value.len()) " bytes" } @else { "none" } } }
        @if let Some(age) = saved_at.map(since) {
            div { dt { "Saved" } dd { (clock(age)) } }
        }
    })
}
