//! All elections, and first those that need somebody.

use std::time::Duration;

use axum::extract::State;
use axum::response::Html;
use maud::{Markup, html};

use super::jobs;
use super::layout::{advertised, encoded, lease, mark, page as layout, time_ago};
use super::shared::{Pages, Shared, respond};
use crate::http::request::Query;
use crate::view::{self, Snapshot};

/// How many elections one page has. A search finds the others.
const MAX_ROWS: usize = 500;
/// With this many, there is a search.
const MANY: usize = 15;
/// How long the page waits for the table.
const MAX_REVIEW: Duration = Duration::from_millis(500);

pub(super) async fn page(State(pages): Shared, query: Query) -> Html<String> {
    let search = query.get("search").unwrap_or_default().trim();
    pages.view.schedules.review();
    _ = tokio::time::timeout(MAX_REVIEW, futures::future::join(pages.view.review(), pages.view.groups.review())).await;
    let all = pages.view.elections();
    let groups = pages.view.groups.latest();
    let headline = view::groups::headline(view::headline(&all), !all.is_empty(), &groups);
    let job_troubles = pages.view.schedules.troubles(&all);
    let headline = view::schedules::headline(headline, &job_troubles);
    let has_search = all.len() > MANY || !search.is_empty();
    let found = all.iter().filter(|election| election.name.contains(search));
    let (free, others): (Vec<_>, Vec<_>) = found.partition(|election| election.is_idle());
    let shown: Vec<_> = others.into_iter().chain(free).collect();
    let content = html! {
        h1 { (headline) }
        @if let Some(error) = pages.view.error() {
            p.problem { "New elections may be missing, because the table can't be listed: " (error) }
        }
        (list("troubles", &all, |election| election.state.is_trouble().then(|| election.problems.first().cloned())?))
        (jobs::troubles(&job_troubles))
        (list("troubles paused", &all, Snapshot::pause_text))
        @if has_search {
            form.search role="search" {
                label for="search" { "Name contains" }
                input #search type="search" name="search" value=(search);
                button { "Search" }
            }
        }
        @if !shown.is_empty() {
            (table(&pages, &shown[..shown.len().min(MAX_ROWS)]))
        } @else if !groups.iter().any(|(name, _)| name.contains(search)) {
            p {
                @if all.is_empty() { "Elections appear here as soon as a process takes part." }
                @else { "No name contains this." }
            }
        }
        @if shown.len() > MAX_ROWS {
            p { "These are " (MAX_ROWS) " of " (shown.len()) ". Search for the others." }
        }
        (super::groups::overview(&groups, search))
    };
    respond(layout(&headline, Some("events"), &pages.view.title, &content))
}

/// The elections that have such a text.
fn list(class: &str, all: &[Snapshot], text: fn(&Snapshot) -> Option<String>) -> Markup {
    let listed: Vec<_> = all.iter().filter_map(|election| Some((election, text(election)?))).take(MANY).collect();
    html! {
        @if !listed.is_empty() {
            ul.(class) {
                @for (election, text) in listed {
                    li {
                        (mark(election))
                        a href=(link(election)) { (election.name) }
                        span { (text) }
                    }
                }
            }
        }
    }
}

pub(super) fn link(election: &Snapshot) -> String {
    format!("election?name={}", encoded(&election.name))
}

/// The roles are needed because a small screen shows rows as blocks, and then browsers forget that this is a table.
fn table(pages: &Pages, elections: &[&Snapshot]) -> Markup {
    let takes_part = elections.iter().any(|election| election.role.is_some());
    html! {
        table role="table" {
            thead role="rowgroup" {
                tr role="row" {
                    @for title in ["Election", "Leader", "Token", "Lease", "Last heartbeat"] {
                        th role="columnheader" scope="col" { (title) }
                    }
                    @if takes_part { th role="columnheader" scope="col" { "This process" } }
                }
            }
            tbody role="rowgroup" { @for election in elections { (row(pages, election)) } }
        }
    }
}

fn row(pages: &Pages, election: &Snapshot) -> Markup {
    let leader = election.leader.as_deref();
    html! {
        tr role="row" id={ "row-" (encoded(&election.name)) } data-name=(election.name)
            data-leader=(leader.map_or("", |leader| &leader.owner)) {
            th role="rowheader" scope="row" {
                (mark(election)) a href=(link(election)) { (election.name) }
                @if let Some(jobs) = jobs::summary(pages, election) { span.address { (jobs) } }
            }
            @match leader {
                Some(leader) => td role="cell" data-title="Leader" {
                    span.owner { (leader.owner) }
                    @if let Some(text) = leader.advertised_text() { span.address { (advertised(text)) } }
                },
                None => td.(if election.state.is_trouble() { "bad" } else { "muted" }) role="cell" data-title="Leader" {
                    (election.without_leader())
                },
            }
            td.number role="cell" data-title="Token" {
                @if let Some(token) = election.fencing_token { (token) } @else { "–" }
            }
            td role="cell" data-title="Lease" { @if let Some(left) = election.lease { (lease(left)) } @else { "–" } }
            td role="cell" data-title="Last heartbeat" {
                @match (election.lease, election.read) {
                    (Some(lease), _) => { "seen " span.beat { (time_ago(lease.age())) } },
                    (None, Some(read)) => { "record read " (time_ago(read)) },
                    (None, None) => "–",
                }
            }
            @if let Some(role) = election.role_text() { td role="cell" data-title="This process" { (role) } }
        }
    }
}
