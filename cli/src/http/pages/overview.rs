//! The start page. It lists all elections, locks and shard groups, below the problems that need attention.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use maud::{Html, html};

use super::layout::{
    advertised_address, format_message, last_checked, last_heartbeat, lease_bar, live_frame, status_icon, unknown_box,
    url_encode,
};
use super::page_state::{HtmlResponse, PageState, html_response};
use super::search::Search;
use super::{election_actions, jobs, shard_actions};
use crate::http::request::QueryParams;
use crate::view::groups::GroupReadResult;
use crate::view::{self, ElectionSnapshot, Mark, Subject};

/// The maximum length of the list of problems, and of the list of pauses.
const MAX_ALERTS: usize = 50;
/// The maximum number of rows in one HTML table. Users find further elections by a search.
const MAX_ROWS: usize = 500;
/// How long the page waits for fresh data from DynamoDB. After this time it shows the recent data that the server has.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn page(State(pages): State<Arc<PageState>>, query: QueryParams) -> HtmlResponse {
    let search = Search::new(&query);

    let view = &pages.view;
    view.schedules.refresh_due();
    let refresh = futures::future::join3(view.refresh_due(), view.groups.refresh_due(), view.discovery.refresh());
    _ = tokio::time::timeout(REFRESH_TIMEOUT, refresh).await;
    // Groups and jobs are read only while somebody looks, so the first look has no earlier read to fall back on.
    tokio::join!(view.groups.wait_for_unread(), view.schedules.wait_for_unread());

    let error = view.error();
    let all = view.elections();
    let groups = view.groups.latest();

    let is_any_known =
        all.iter().any(|election| !election.is_unreadable()) || groups.iter().any(|(_, reading)| reading.is_ok());
    // In an outage, a list of problems would only repeat the table's error for each name.
    let (headline, problems) = if error.is_some() && !is_any_known {
        ("The state of the table is unknown".to_owned(), Vec::new())
    } else {
        (view::headline(&all, &groups), problem_alerts(&all, &groups))
    };

    let found = all.iter().filter(|election| search.matches(&election.name));
    let (idle, active): (Vec<_>, Vec<_>) = found.partition(|election| election.is_idle());
    let has_groups = groups.iter().any(|(name, _)| search.matches(name));

    let content = html! {
        h1 { (headline) }
        @if let Some(error) = &error {
            (unknown_box(&format!("The table can't be read, so names may be missing here: {error}")))
        }
        (alert_list("problems", "troubles", Mark::Problem, &problems))
        (alert_list("pauses", "troubles paused", Mark::Paused, &pause_alerts(&all, &groups)))
        (search.form(all.len() + groups.len(), None))
        @if !active.is_empty() { section #active { (tables(&pages, &active)) } }
        @if active.is_empty() && idle.is_empty() && !has_groups && error.is_none() {
            p {
                @if all.is_empty() && groups.is_empty() {
                    "Nothing uses this table yet. If something should, check the table name and the Region."
                } @else {
                    "No matches."
                }
            }
        }
        (super::shard_groups::overview(&groups, &search))
        @if !idle.is_empty() {
            details #free open[!search.is_empty() || active.is_empty() && !has_groups] {
                summary {
                    (idle.len()) " not in use"
                    @if idle.iter().any(|election| election.is_unreadable()) { " at the last read" }
                }
                (tables(&pages, &idle))
            }
        }
        @if let Some(text) = view.discovery.scan_text() { p.muted #scan { (text) } }
    };
    html_response(live_frame(view, &Subject::All, &headline, &content))
}

/// One line in the list of problems or of pauses.
struct AlertListItem<'a> {
    link: String,
    /// The name of the election or the shard group.
    name: &'a str,
    text: String,
}

/// The problems of shard groups, scheduled jobs and elections, in that order. Elections come last because the list is
/// truncated, and many locks with dead holders must not hide the other problems.
fn problem_alerts<'a>(
    elections: &'a [ElectionSnapshot],
    groups: &'a [(String, GroupReadResult)],
) -> Vec<AlertListItem<'a>> {
    let mut alerts = Vec::new();
    for (name, reading) in groups {
        if let Some(text) = view::groups::problem(reading) {
            alerts.push(AlertListItem { link: shard_actions::link(name, None), name, text: text.clone() });
        }
    }

    for election in elections {
        if let Some(text) = &election.job_trouble {
            let link = format!("jobs?name={}", url_encode(&election.name));
            alerts.push(AlertListItem { link, name: &election.name, text: text.clone() });
        }
    }

    for election in elections {
        if election.needs_attention()
            && let Some(text) = problem_text(election)
        {
            alerts.push(AlertListItem { link: election_actions::link(election), name: &election.name, text });
        }
    }
    alerts
}

/// Joins the first two problems of an election. The second is often an error of this process that explains the first.
fn problem_text(election: &ElectionSnapshot) -> Option<String> {
    match &election.problems[..] {
        [] => None,
        [only] => Some(only.what.clone()),
        [first, second, ..] => Some(format!("{}. {}", first.what, second.what)),
    }
}

/// The elections that are paused, followed by the groups that have paused shards.
fn pause_alerts<'a>(
    elections: &'a [ElectionSnapshot],
    groups: &'a [(String, GroupReadResult)],
) -> Vec<AlertListItem<'a>> {
    let mut alerts = Vec::new();
    for election in elections {
        if let Some(text) = election.pause_text() {
            alerts.push(AlertListItem { link: election_actions::link(election), name: &election.name, text });
        }
    }

    for (name, reading) in groups {
        if let Ok(group) = reading
            && let Some(shards) = group.names("paused")
        {
            let text = format!("Paused by an operator: {shards}");
            alerts.push(AlertListItem { link: shard_actions::link(name, None), name, text });
        }
    }
    alerts
}

fn alert_list(id: &str, class: &str, icon: Mark, alerts: &[AlertListItem<'_>]) -> Html {
    let omitted = alerts.len().saturating_sub(MAX_ALERTS);
    html! {
        @if !alerts.is_empty() {
            ul class=(class) id=(id) {
                @for alert in alerts.iter().take(MAX_ALERTS) {
                    li {
                        (status_icon(icon))
                        a href=(alert.link) { (alert.name) }
                        span { (format_message(&alert.text)) }
                    }
                }
                @if omitted > 0 { li { "And " (omitted) " more." } }
            }
        }
    }
}

/// The value of the attribute `data-leader` if no leader is known. When that attribute changes, the page's script tells
/// screen readers that "… leads", and says "nobody" for an empty value.
pub(super) fn leader_placeholder(election: &ElectionSnapshot) -> String {
    if election.liveness.is_vacant() { String::new() } else { "it is unknown who".to_owned() }
}

/// Shows one table each for elections, for plain locks, and for damaged records, which may be either.
fn tables(pages: &PageState, all: &[&ElectionSnapshot]) -> Html {
    let (damaged, others): (Vec<_>, Vec<_>) = all.iter().copied().partition(|snapshot| snapshot.is_of_unknown_kind());
    let (locks, elections): (Vec<_>, Vec<_>) = others.into_iter().partition(|snapshot| snapshot.is_lock);
    html! {
        @if !elections.is_empty() { (table(pages, "Election", "Leader", &elections)) }
        @if !locks.is_empty() { (table(pages, "Lock", "Holder", &locks)) }
        @if !damaged.is_empty() { (table(pages, "Damaged record", "Holder", &damaged)) }
    }
}

/// The table has explicit ARIA roles. On a small screen the style sheet shows rows as blocks, and browsers would then
/// no longer present the table as a table to screen readers.
fn table(pages: &PageState, name_title: &str, leader_title: &str, elections: &[&ElectionSnapshot]) -> Html {
    let is_candidate_in_any = elections.iter().any(|election| election.role.is_some());
    html! {
        table.list role="table" {
            thead role="rowgroup" {
                tr role="row" {
                    @for title in [name_title, leader_title, "Fencing token", "Lease", "Last heartbeat"] {
                        th role="columnheader" scope="col" { (title) }
                    }
                    @if is_candidate_in_any { th role="columnheader" scope="col" { "This process" } }
                }
            }
            tbody role="rowgroup" { @for election in elections.iter().take(MAX_ROWS) { (row(pages, election)) } }
        }
        @if elections.len() > MAX_ROWS {
            p { "Showing " (MAX_ROWS) " of " (elections.len()) ". Search for the others." }
        }
    }
}

fn row(pages: &PageState, election: &ElectionSnapshot) -> Html {
    let leader_column = if election.is_lock || election.is_of_unknown_kind() { "Holder" } else { "Leader" };
    let no_leader_class = if election.state.is_trouble() { "bad" } else { "muted" };
    html! {
        tr role="row" id={ "row-" (url_encode(&election.name)) } data-name=(election.name)
            data-leader=(election.leader_title().unwrap_or_else(|| leader_placeholder(election))) {
            th role="rowheader" scope="row" {
                (status_icon(election.mark())) a href=(election_actions::link(election)) { (election.name) }
                @if let Some(jobs) = jobs::summary(pages, election) { span.address { (jobs) } }
            }
            @match &election.leader {
                Some(leader) => td role="cell" data-title=(leader_column) {
                    span.owner { (election.leader_title().unwrap_or_default()) }
                    @if let Some(text) = &leader.advertised { span.address { (advertised_address(text)) } }
                },
                None => td.(no_leader_class) role="cell" data-title=(leader_column) {
                    span.owner { (election.without_leader()) }
                    (last_checked(election))
                },
            }
            td.number.token role="cell" data-title="Fencing token" {
                @if let Some(token) = election.fencing_token { (token) } @else { "–" }
            }
            td role="cell" data-title="Lease" {
                @if let Some(lease) = election.lease { (lease_bar(election, lease)) } @else { "–" }
            }
            td role="cell" data-title="Last heartbeat" { (last_heartbeat(election)) }
            @if let Some(role) = election.role_text() { td role="cell" data-title="This process" { (role) } }
        }
    }
}
