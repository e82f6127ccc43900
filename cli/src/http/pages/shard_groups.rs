//! The list of shard groups on the start page, and the page of one group with its shard map and its members.

use std::sync::Arc;

use axum::extract::State;
use maud::{Html, html};

use super::charts::{COLOURS, owner_class};
use super::forms;
use super::layout::{advertised_address, live_frame, percent, problem_box, status_icon, unknown_box};
use super::page_state::{ErrorPage, HtmlResponse, PageState, html_response};
use super::search::Search;
use super::shard_actions::{ACTIONS_TEXT, action_bar, link, request_notices};
use crate::http::request::QueryParams;
use crate::view::Subject;
use crate::view::groups::{Group, GroupReadResult, Member, Shard, mark};

/// In a group of up to this many shards, each shard gets a tile with its name. Larger groups are drawn as SVG rows.
const MAX_TILES: usize = 256;
const SHARDS_PER_ROW: usize = 100;
/// A symbol for each unusual state of a shard, so that colour-blind users can tell the states apart.
const STATE_SYMBOLS: [(&str, &str); 5] =
    [("unowned", "○"), ("failing", "▲"), ("moving", "→"), ("paused", "‖"), ("removing", "×")];

pub(super) fn overview(groups: &[(String, GroupReadResult)], search: &Search<'_>) -> Html {
    let found: Vec<_> = groups.iter().filter(|(name, _)| search.matches(name)).collect();
    html! {
        @if !found.is_empty() {
            h2 { "Shards" }
            ul #groups {
                @for (name, reading) in found {
                    li {
                        (status_icon(mark(reading)))
                        a href=(link(name, None)) { (name) }
                        " "
                        @match reading {
                            Ok(group) => { span.muted { (group.summary()) } (share_bar(group)) }
                            Err(_) => { span.muted { "unknown" } }
                        }
                    }
                }
            }
        }
    }
}

pub(super) async fn page(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<HtmlResponse, ErrorPage> {
    let name = query.get("name").unwrap_or_default();
    let reading = pages.group(name).await?;
    let group = reading.as_deref().ok();

    let content = html! {
        h1 { (name) }
        (action_bar(&pages, name, group, None))
        @if let Err(why) = &reading { (unknown_box(why)) }
        (request_notices(&pages, &query, name, None))
        @if let Some(group) = group {
            p #summary { (group.summary()) }
            @for problem in &group.problems { (problem_box(problem)) }
            @if let Some(names) = group.names("paused") { p.paused { "Paused by an operator: " (names) } }
            section #map {
                h2 { "Shards by owner" }
                @if group.shards.len() <= MAX_TILES { (shard_tiles(group)) } @else { (shard_rows(group)) }
            }
        }
        form.search #find action="shard" {
            input type="hidden" name="name" value=(name);
            label for="shard" { "Shard" }
            input #shard type="text" name="shard" autocomplete="off" required;
            button { "Open" }
        }
        @if let Some(group) = group.filter(|group| !group.members.is_empty()) {
            section #members { h2 { "Members" } (member_table(group)) }
        }
        (forms::read_only_hint(&pages, ACTIONS_TEXT))
    };
    Ok(html_response(live_frame(&pages.view, &Subject::Group(name.to_owned()), &format!("{name} · Shards"), &content)))
}

/// The CSS class that colours a member. The colour depends only on the member's slot, so it stays the same when other
/// members join or leave.
fn member_class(slot: Option<u32>) -> String {
    slot.map(|slot| owner_class(slot as usize % COLOURS)).unwrap_or_default()
}

fn describe_shard(group: &Group, slot: Option<u32>, state: &str) -> String {
    match group.member(slot) {
        Some(owner) => format!("{state}, {}", owner.title()),
        None => state.to_owned(),
    }
}

/// Draws a bar with a segment for each live member, whose width is the member's share of the group's shards.
fn share_bar(group: &Group) -> Html {
    let share = |shards: usize| percent(shards as f64 / group.shards.len().max(1) as f64);

    let mut segments = Vec::new();
    let mut start = 0;
    for member in group.members.iter().filter(|member| member.state != "lost") {
        segments.push((start, member));
        start += member.shards;
    }

    html! {
        svg.shares aria-hidden="true" {
            @for (start, member) in segments {
                rect.(member_class(Some(member.slot))) x=(share(start)) width=(share(member.shards)) height="100%" {
                    title { (member.title()) ": " (member.shards) }
                }
            }
        }
    }
}

fn shard_tiles(group: &Group) -> Html {
    html! {
        ul.tiles {
            @for shard in &group.shards {
                @let text = describe_shard(group, shard.slot, shard.state);
                li.(shard.state) title=(text) {
                    a href=(link(&group.name, Some(&shard.name))) {
                        @for (state, symbol) in STATE_SYMBOLS {
                            @if state == shard.state { (symbol) " " }
                        }
                        (shard.name) span.hidden { ": " (text) }
                    }
                    svg aria-hidden="true" { rect.(member_class(shard.slot)) width="100%" height="100%" {} }
                }
            }
        }
        p.legend.muted {
            "A shard has one owner at a time."
            @for (state, symbol) in STATE_SYMBOLS { span { (symbol) " " (state) } }
        }
    }
}

/// Draws the shard map of a large group. Adjacent shards with the same owner and state share one rectangle.
fn shard_rows(group: &Group) -> Html {
    let height = group.shards.len().div_ceil(SHARDS_PER_ROW);
    html! {
        svg.rows role="img" aria-label="The owner of each shard. The table below has the shares"
            viewBox={ "0 0 " (SHARDS_PER_ROW) " " (height) } preserveAspectRatio="none"
            height=((height * 24).min(400)) {
            @for (y, row) in group.shards.chunks(SHARDS_PER_ROW).enumerate() {
                @for (x, run) in runs_of_equal_shards(row) {
                    @let first = &run[0];
                    rect.(member_class(first.slot)).(first.state) x=(x) y=(y) width=(run.len()) height="1" {
                        title {
                            (first.name) @if let [_, .., last] = run { " to " (last.name) }
                            ": " (describe_shard(group, first.slot, first.state))
                        }
                    }
                }
            }
        }
        p.muted {
            "Each row has " (SHARDS_PER_ROW) " shards in the colours of their owners. "
            "Red: failing or unowned. Faint: moving. Blank: paused."
        }
    }
}

/// Splits `row` into runs of adjacent shards with the same owner and state. Returns each run with its offset in `row`.
fn runs_of_equal_shards(row: &[Shard]) -> Vec<(usize, &[Shard])> {
    let mut runs = Vec::new();
    let mut offset = 0;
    for run in row.chunk_by(|left, right| left.slot == right.slot && left.state == right.state) {
        runs.push((offset, run));
        offset += run.len();
    }
    runs
}

fn member_table(group: &Group) -> Html {
    let cells =
        |member: &Member| [member.state.into(), member.share(), member.weight.to_string(), member.failing.to_string()];
    let titles = ["State", "Shards", "Weight", "Failing shards"];
    html! {
        table role="table" {
            thead role="rowgroup" {
                tr role="row" {
                    @for title in ["Member"].iter().chain(&titles) { th role="columnheader" scope="col" { (title) } }
                }
            }
            tbody role="rowgroup" {
                @for member in &group.members {
                    tr role="row" id={ "slot-" (member.slot) } {
                        th role="rowheader" scope="row" {
                            svg.chip aria-hidden="true" {
                                rect.(member_class(Some(member.slot))) width="100%" height="100%" {}
                            }
                            (member.title())
                            @if let Some(text) = &member.advertised { span.address { (advertised_address(text)) } }
                        }
                        @for (title, text) in titles.iter().zip(cells(member)) {
                            td role="cell" data-title=(title) { (text) }
                        }
                    }
                }
            }
        }
    }
}
