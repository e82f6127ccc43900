//! What the page and the forms of a shard say about that shard.

use std::time::SystemTime;

use dynamo_elector::Error;
use dynamo_elector::shards::{ShardAdmin, ShardFailure};
use maud::{Html, html};

use super::layout::{problem_box, time_of_day};
use crate::view::groups::Group;
use crate::view::job::since;

/// Shows the state and the owner of a shard.
pub(super) fn shard_facts(group: &Group, name: &str) -> Html {
    let shard = group.shard(name);
    let owner = group.member(shard.and_then(|shard| shard.slot));
    html! {
        div { dt { "State" } dd { (shard.map_or("not in the group", |shard| shard.state)) } }
        div { dt { "Owner" } dd { @if let Some(owner) = owner { (owner.title()) } @else { "none" } } }
    }
}

/// Shows why a shard does not work, or that the group has no shard of this name.
pub(super) fn shard_problems(group: &Group, name: &str) -> Html {
    let Some(shard) = group.shard(name) else {
        let warning =
            format!("The group has no shard {name:?}. Unless it was removed or will be added, check the name.");
        return html! { p.paused { (warning) } };
    };
    html! {
        @if group.do_problems_concern(shard) {
            @for problem in &group.problems { (problem_box(problem)) }
        }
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

    pub(super) fn render(&self) -> Html {
        html! {
            div { dt { "Checkpoint" } dd { @if let Some(bytes) = self.bytes { (bytes) @if bytes == 1 { " byte" } @else { " bytes" } } @else { "none" } } }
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
