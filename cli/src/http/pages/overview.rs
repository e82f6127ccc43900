//! All elections, locks and groups, and first what needs somebody.

use std::time::Duration;

use axum::extract::State;
use axum::response::Html;
use maud::{Markup, html};

use super::layout::{
    StatusIcon, advertised, checked, encoded, last_heartbeat, lease, mark, message, page as layout, sign,
};
use super::page_state::{PageState, PageStateExtractor, respond};
use super::{jobs, shard_actions};
use crate::http::request::QueryParams;
use crate::view::groups::GroupReadResult;
use crate::view::{self, ElectionSnapshot};

/// How many troubles and how many pauses are listed.
const MAX_LISTED: usize = 50;
/// How many elections one table has. A search finds the others.
const MAX_ROWS: usize = 500;
/// With this many, there is a search.
const MANY: usize = 15;
/// How long the page waits for the table.
const MAX_REVIEW: Duration = Duration::from_millis(500);

pub(super) async fn page(State(pages): PageStateExtractor, query: QueryParams) -> Html<String> {
    let search = query.get("search").unwrap_or_default().trim();
    pages.view.schedules.refresh_due();
    _ = tokio::time::timeout(
        MAX_REVIEW,
        futures::future::join(pages.view.refresh_due(), pages.view.groups.refresh_due()),
    )
    .await;
    let all = pages.view.elections();
    let groups = pages.view.groups.latest();
    let headline = view::headline(&all, &groups);
    let has_search = all.len() > MANY || !search.is_empty();
    let found = all.iter().filter(|election| election.name.contains(search));
    let (free, others): (Vec<_>, Vec<_>) = found.partition(|election| election.is_idle());
    let has_groups = groups.iter().any(|(name, _)| name.contains(search));
    let pauses = all.iter().filter_map(|it| Some((link(it), it.name.as_str(), it.pause_text()?)));
    let paused_shards = groups.iter().filter_map(|(name, reading)| {
        let shards = reading.as_ref().ok()?.names("paused")?;
        Some((shard_actions::link(name, None), name.as_str(), format!("Paused by an operator: {shards}")))
    });
    let content = html! {
        h1 { (headline) }
        @if let Some(error) = pages.view.error() {
            p.problem { "New elections may be missing, because the table can't be listed: " (message(&error)) }
        }
        (list("troubles", StatusIcon::Problem, troubles(&all, &groups)))
        (list("troubles paused", StatusIcon::Paused, pauses.chain(paused_shards)))
        @if has_search {
            form.search role="search" {
                label for="search" { "Name contains" }
                input #search type="search" name="search" value=(search);
                button { "Search" }
            }
        }
        @if !others.is_empty() { section #active { (tables(&pages, &others)) } }
        @if others.is_empty() && free.is_empty() && !has_groups {
            p {
                @if all.is_empty() { "Nothing uses this table yet. If something should, check the table name and the Region." }
                @else { "No matches." }
            }
        }
        (super::shard_groups::overview(&groups, search))
        @if !free.is_empty() {
            details #free open[!search.is_empty() || others.is_empty() && !has_groups] {
                summary { (free.len()) " not in use" }
                (tables(&pages, &free))
            }
        }
        @if let Some(text) = pages.view.scan_text() { p.muted #scan { (text) } }
    };
    respond(layout(&headline, Some("events"), &pages.view.title, &content))
}

/// A link, its name, and what to say about it.
type AlertListItem<'a> = (String, &'a str, String);

/// All that needs somebody: elections, their jobs, and groups.
fn troubles<'a>(
    all: &'a [ElectionSnapshot],
    groups: &'a [(String, GroupReadResult)],
) -> impl Iterator<Item = AlertListItem<'a>> {
    let elections = all.iter().filter(|it| it.state.is_trouble());
    let elections = elections.filter_map(|it| Some((link(it), it.name.as_str(), cause(it)?)));
    let jobs = all
        .iter()
        .filter_map(|it| Some((format!("jobs?name={}", encoded(&it.name)), it.name.as_str(), it.job_trouble.clone()?)));
    let groups = groups.iter().filter_map(|(name, reading)| {
        Some((shard_actions::link(name, None), name.as_str(), view::groups::problem(reading)?.clone()))
    });
    // Dead locks can be many, and must not push the rest out.
    groups.chain(jobs).chain(elections)
}

/// What is wrong, and the error of this process, which often is the cause.
fn cause(election: &ElectionSnapshot) -> Option<String> {
    let first = &election.problems.first()?.what;
    Some(election.problems.get(1).map_or_else(|| first.clone(), |second| format!("{first}. {}", second.what)))
}

fn list<'a>(class: &str, shape: StatusIcon, mut items: impl Iterator<Item = AlertListItem<'a>>) -> Markup {
    let (listed, more) = (items.by_ref().take(MAX_LISTED).collect::<Vec<_>>(), items.count());
    html! {
        @if !listed.is_empty() {
            ul.(class) {
                @for (link, name, text) in listed { li { (sign(shape)) a href=(link) { (name) } span { (message(&text)) } } }
                @if more > 0 { li { "And " (more) " more." } }
            }
        }
    }
}

pub(super) fn link(election: &ElectionSnapshot) -> String {
    format!("election?name={}", encoded(&election.name))
}

/// Who leads an election without a known leader, for the script's announcements.
pub(super) fn announced(election: &ElectionSnapshot) -> String {
    if election.liveness.is_vacant() { String::new() } else { "it is unknown who".to_owned() }
}

/// Elections first, and then locks.
fn tables(pages: &PageState, all: &[&ElectionSnapshot]) -> Markup {
    let (locks, elections): (Vec<_>, Vec<_>) = all.iter().copied().partition(|snapshot| snapshot.is_lock);
    html! {
        @if !elections.is_empty() { (table(pages, ["Election", "Leader"], &elections)) }
        @if !locks.is_empty() { (table(pages, ["Lock", "Holder"], &locks)) }
    }
}

/// The roles are needed because a small screen shows rows as blocks, and then browsers forget that this is a table.
fn table(pages: &PageState, [kind, role]: [&str; 2], elections: &[&ElectionSnapshot]) -> Markup {
    let takes_part = elections.iter().any(|election| election.role.is_some());
    html! {
        table.list role="table" {
            thead role="rowgroup" {
                tr role="row" {
                    @for title in [kind, role, "Fencing token", "Lease", "Last heartbeat"] {
                        th role="columnheader" scope="col" { (title) }
                    }
                    @if takes_part { th role="columnheader" scope="col" { "This process" } }
                }
            }
            tbody role="rowgroup" { @for election in elections.iter().take(MAX_ROWS) { (row(pages, election)) } }
        }
        @if elections.len() > MAX_ROWS { p { "Showing " (MAX_ROWS) " of " (elections.len()) ". Search for the others." } }
    }
}

fn row(pages: &PageState, election: &ElectionSnapshot) -> Markup {
    let (leader, role) = (election.leader.as_ref(), if election.is_lock { "Holder" } else { "Leader" });
    html! {
        tr role="row" id={ "row-" (encoded(&election.name)) } data-name=(election.name)
            data-leader=(election.leader_title().unwrap_or_else(|| announced(election))) {
            th role="rowheader" scope="row" {
                (mark(election)) a href=(link(election)) { (election.name) }
                @if let Some(jobs) = jobs::summary(pages, election) { span.address { (jobs) } }
            }
            @match leader {
                Some(leader) => td role="cell" data-title=(role) {
                    span.owner { (election.leader_title().unwrap_or_default()) }
                    @if let Some(text) = &leader.advertised { span.address { (advertised(text)) } }
                },
                None => td.(if election.state.is_trouble() { "bad" } else { "muted" }) role="cell" data-title=(role) {
                    span.owner { (election.without_leader()) }
                    (checked(election))
                },
            }
            td.number role="cell" data-title="Fencing token" {
                @if let Some(token) = election.fencing_token { (token) } @else { "–" }
            }
            td role="cell" data-title="Lease" { @if let Some(left) = election.lease { (lease(left)) } @else { "–" } }
            td role="cell" data-title="Last heartbeat" { (last_heartbeat(election)) }
            @if let Some(role) = election.role_text() { td role="cell" data-title="This process" { (role) } }
        }
    }
}
