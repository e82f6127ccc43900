//! Groups of shards: their shares in the overview, and the map of one group.

use axum::extract::State;
use axum::response::Html;
use maud::{Markup, html};

use super::charts::{COLOURS, owner_class};
use super::layout::{StatusIcon, advertised, message, page as layout, percent, problem_box, sign};
use super::page_state::{ErrorPage, PageStateExtractor, no_such_group, respond};
use super::shard_actions::{link, offers, requests};
use crate::http::request::QueryParams;
use crate::view::groups::{Group, GroupReadResult, Member, problem};

/// Up to this many shards, each has a tile with its name. Larger maps are drawn as rows.
const MAX_TILES: usize = 256;
/// Shards in one such row.
const ROW: usize = 100;
/// A sign for each unusual state, so that no one has to tell colours apart.
const SIGNS: [(&str, &str); 5] =
    [("unowned", "○"), ("failing", "▲"), ("moving", "→"), ("paused", "‖"), ("removing", "×")];

pub(super) fn overview(groups: &[(String, GroupReadResult)], search: &str) -> Markup {
    let found: Vec<_> = groups.iter().filter(|(name, _)| name.contains(search)).collect();
    html! {
        @if !found.is_empty() {
            h2 { "Shards" }
            ul #groups {
                @for (name, reading) in found {
                    li {
                        (mark(reading))
                        a href=(link(name, None)) { (name) }
                        @if let Ok(group) = reading { " " span.muted { (group.summary()) } (shares(group)) }
                    }
                }
            }
        }
    }
}

fn mark(reading: &GroupReadResult) -> Markup {
    sign(match reading {
        _ if problem(reading).is_some() => StatusIcon::Problem,
        Ok(group) if group.names("paused").is_some() => StatusIcon::Paused,
        _ => StatusIcon::Healthy,
    })
}

pub(super) async fn page(State(pages): PageStateExtractor, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let name = query.get("name").unwrap_or_default();
    let reading = pages.view.groups.read(name).await.ok_or_else(no_such_group)?;
    let content = html! {
        h1 { (name) }
        (requests(&pages, name))
        @match &reading {
            Err(error) => p.problem { "The group can't be read: " (message(error)) },
            Ok(group) => {
                p #summary { (group.summary()) }
                @for problem in &group.problems { (problem_box(problem)) }
                @if let Some(names) = group.names("paused") { p.paused { "Paused by an operator: " (names) } }
                section #map {
                    h2 { "Shards by owner" }
                    @if group.shards.len() <= MAX_TILES { (tiles(group)) } @else { (rows(group)) }
                    form.search #find action="shard" {
                        input type="hidden" name="name" value=(name);
                        label for="shard" { "Shard" }
                        input #shard type="text" name="shard" autocomplete="off" required;
                        button { "Open" }
                    }
                }
                @if !group.members.is_empty() { section #members { h2 { "Members" } (members(group)) } }
                section #operate { (offers(&pages, group, None)) }
            }
        }
    };
    Ok(respond(layout(&format!("{name} · Shards"), Some("events"), &pages.view.title, &content)))
}

/// A member keeps its colour when others come and go.
fn colour(slot: Option<u32>) -> String {
    slot.map(|slot| owner_class(slot as usize % COLOURS)).unwrap_or_default()
}

fn describe(group: &Group, slot: Option<u32>, state: &str) -> String {
    group.member(slot).map_or_else(|| state.to_owned(), |member| format!("{state}, {}", member.title()))
}

fn shares(group: &Group) -> Markup {
    let part = |shards: usize| percent(shards as f64 / group.shards.len().max(1) as f64);
    let alive = group.members.iter().filter(|member| member.state != "lost");
    let bars = alive.scan(0, |next, member| Some((std::mem::replace(next, *next + member.shards), member)));
    html! {
        svg.shares aria-hidden="true" {
            @for (start, member) in bars {
                rect.(colour(Some(member.slot))) x=(part(start)) width=(part(member.shards)) height="100%" {
                    title { (member.title()) ": " (member.shards) }
                }
            }
        }
    }
}

fn tiles(group: &Group) -> Markup {
    html! {
        ul.tiles {
            @for shard in &group.shards {
                @let text = describe(group, shard.slot, shard.state);
                li.(shard.state) title=(text) {
                    a href=(link(&group.name, Some(&shard.name))) {
                        @for (_, symbol) in SIGNS.iter().filter(|(state, _)| *state == shard.state) { (symbol) " " }
                        (shard.name) span.hidden { ": " (text) }
                    }
                    svg aria-hidden="true" { rect.(colour(shard.slot)) width="100%" height="100%" {} }
                }
            }
        }
        p.legend.muted { "A shard has one owner at a time." @for (state, sign) in SIGNS { span { (sign) " " (state) } } }
    }
}

/// Neighbours with the same owner and state are one rectangle.
fn rows(group: &Group) -> Markup {
    let height = group.shards.len().div_ceil(ROW);
    html! {
        svg.rows role="img" aria-label="The owner of each shard. The table below has the shares"
            viewBox={ "0 0 " (ROW) " " (height) } preserveAspectRatio="none" height=((height * 24).min(400)) {
            @for (y, row) in group.shards.chunks(ROW).enumerate() {
                @let runs = row.chunk_by(|one, other| (one.slot, one.state) == (other.slot, other.state));
                @for (x, run) in runs.scan(0, |next, run| Some((std::mem::replace(next, *next + run.len()), run))) {
                    @let first = &run[0];
                    rect.(colour(first.slot)).(first.state) x=(x) y=(y) width=(run.len()) height="1" {
                        title {
                            (first.name) @if let [_, .., last] = run { " to " (last.name) }
                            ": " (describe(group, first.slot, first.state))
                        }
                    }
                }
            }
        }
        p.muted {
            "Each row has " (ROW) " shards in the colours of their owners. "
            "Red: failing or unowned. Faint: moving. Blank: paused."
        }
    }
}

fn members(group: &Group) -> Markup {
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
                            svg.chip aria-hidden="true" { rect.(colour(Some(member.slot))) width="100%" height="100%" {} }
                            (member.title())
                            @if let Some(text) = &member.advertised { span.address { (advertised(text)) } }
                        }
                        @for (title, text) in titles.iter().zip(cells(member)) { td role="cell" data-title=(title) { (text) } }
                    }
                }
            }
        }
    }
}
