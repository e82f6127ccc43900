//! One election: who leads, what has happened, and what an operator can do.

use std::time::Duration;

use axum::extract::State;
use axum::response::Html;
use dynamo_elector::EndReason;
use maud::{Markup, html};

use super::charts::{colours, margins, owner_class, timeline};
use super::layout::{
    advertised, checked, clock, encoded, last_heartbeat, lease, mark, page as layout, problem_box, time_so_far,
};
use super::overview::announced;
use super::page_state::{ErrorPage, PageStateExtractor, respond};
use super::{election_actions, jobs};
use crate::http::request::QueryParams;
use crate::output::format_duration;
use crate::view::{ElectionSnapshot, Renewal, Term, TermEnd};

/// How many terms the table has.
const MAX_TERMS: usize = 50;

pub(super) async fn page(State(pages): PageStateExtractor, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    if let Some(name) = query.get("name") {
        pages.view.refresh(name).await;
    }
    let election = pages.election(&query)?;
    let requests = pages.view.recent_requests(&election.name);
    let mut terms = pages.view.terms(&election.name);
    terms.truncate(MAX_TERMS);
    let leader = election.leader_title().unwrap_or_else(|| announced(&election));
    let content = html! {
        article data-name=(election.name) data-leader=(leader) {
            h1 { (mark(&election)) (election.name) }
            @if let Some(asked) = query.get("asked").and_then(election_actions::confirmation) { p.notice { (asked) } }
            @if let Some(pause) = election.pause_text() { p.paused { (pause) } }
            @for problem in &election.problems { (problem_box(problem)) }
            (election_actions::requests(&requests))
            // Those from here are shown above.
            @if let Some(asked) = election.operator_request.as_ref().filter(|_| requests.iter().all(|request| request.ended.is_some())) {
                p.notice { (asked) }
            }
            (facts(&election, &terms))
            @if let Some(jobs) = jobs::summary(&pages, &election) { h2 { "Jobs" } p { (jobs) } }
            @if election.is_lock { (holders(&terms)) } @else { (history(&terms)) }
            (heartbeats(&pages.view.renewals(&election.name)))
            (election_actions::offers(&pages, &election))
        }
    };
    let title = match election.problems.first() {
        Some(_) => format!("{} needs attention", election.name),
        None => format!("{} · {}", election.name, if election.is_lock { "Locks" } else { "Elections" }),
    };
    let events = format!("events?name={}", encoded(&election.name));
    Ok(respond(layout(&title, Some(&events), &pages.view.title, &content)))
}

fn facts(election: &ElectionSnapshot, terms: &[Term]) -> Markup {
    let leader = election.leader.as_ref();
    html! {
        dl.facts {
            div.first {
                dt { @if election.is_lock { "Holder" } @else { "Leader" } }
                dd {
                    @match leader {
                        Some(leader) => {
                            strong { (election.leader_title().unwrap_or_default()) }
                            @if let Some(term) = terms.first().filter(|term| term.is_alive) {
                                span.muted { " since " (clock(term.began_ago)) }
                            }
                            @if let Some(text) = &leader.advertised { span.address { (advertised(text)) } }
                        }
                        None => { strong { (election.without_leader()) } (checked(election)) }
                    }
                }
            }
            div { dt { "Fencing token" } dd { @if let Some(token) = election.fencing_token { (token) } @else { "–" } } }
            @if let Some(left) = election.lease { div { dt { "Lease" } dd { (lease(left)) } } }
            div { dt { "Last heartbeat" } dd { (last_heartbeat(election)) } }
            @if let Some(role) = election.role_text() { div { dt { "This process" } dd { (role) } } }
        }
    }
}

fn history(terms: &[Term]) -> Markup {
    let Some(oldest) = terms.last() else { return html! { h2 { "Terms" } p { "No terms yet." } } };
    if terms.iter().any(|term| term.is_time_doubtful) {
        let why = "The leaders' clocks disagree, so the times of past terms are unknown.";
        return html! { h2 { "Terms" } p { (why) } (table(terms, false)) };
    }
    let without: Duration = terms.iter().filter_map(|term| term.gap).sum();
    html! {
        h2 { "Terms" }
        p {
            @if terms.iter().any(|term| term.known_gap().is_none() && !term.is_alive) {
                "Some gaps between leaders are of unknown length."
            } @else if without.is_zero() {
                "No gaps since " (clock(oldest.began_ago)) "."
            } @else {
                "Total gaps: " @if terms.iter().any(Term::has_fallen_silent) { "at most " } (format_duration(without)) "."
            }
        }
        (timeline(terms, &colours(terms)))
        (table(terms, false))
        p.muted {
            "A gap is the time without a leader after a term. "
            "The next term begins only after the lease was released or has expired."
            @if terms.iter().any(Term::has_fallen_silent) {
                " A leader that can't write is told to stop its work before its lease expires. "
                "The lease of a crashed leader is released early only after its work has ended."
            }
            @if terms.iter().any(was_released_by_force) {
                " After a release by another process, such as " code { "unlock" } ", a live leader may overlap with the next."
            }
        }
    }
}

fn was_released_by_force(term: &Term) -> bool {
    matches!(term.end(), Some(TermEnd::ReleasedByAnother | TermEnd::Reason(EndReason::ReleasedByAnother)))
}

/// A lock is free most of the time, and that is no gap.
fn holders(terms: &[Term]) -> Markup {
    html! {
        h2 { "Holders" }
        p { "The table keeps only the last holder of a lock. Earlier holders are listed if this server saw them." }
        @if !terms.is_empty() { (table(terms, true)) }
    }
}

/// A small screen shows the rows as blocks, so that the end of a term is in sight.
fn table(terms: &[Term], is_lock: bool) -> Markup {
    let titles = [if is_lock { "Holder" } else { "Leader" }, "Fencing token", "Began", "Lasted", "End", "Gap"];
    html! {
        table.terms role="table" aria-label="Latest first" {
            thead role="rowgroup" { tr role="row" {
                @for title in &titles[..titles.len() - usize::from(is_lock)] {
                    th role="columnheader" scope="col" { (title) }
                }
            } }
            tbody role="rowgroup" { @for (term, colour) in terms.iter().zip(colours(terms)) { (row(term, colour, is_lock)) } }
        }
    }
}

fn row(term: &Term, colour: usize, is_lock: bool) -> Markup {
    html! {
        tr role="row" {
            th role="rowheader" scope="row" {
                svg.chip viewBox="0 0 10 10" aria-hidden="true" {
                    rect.(owner_class(colour)) width="10" height="10" rx="2" {}
                }
                (term.title())
            }
            td.number role="cell" data-title="Fencing token" { @if let Some(token) = term.fencing_token { (token) } @else { "–" } }
            td role="cell" data-title="Began" { @if term.is_time_doubtful { "unknown" } @else { (clock(term.began_ago)) } }
            td.number role="cell" data-title="Lasted" {
                @if term.is_alive { (time_so_far(term.began_ago)) } @else { (term.length()) }
            }
            td.forced[term.end().is_some_and(TermEnd::is_forced)] role="cell" data-title="End" { (term.outcome(is_lock)) }
            @if !is_lock {
                td.number role="cell" data-title="Gap" { @if !term.is_alive { (term.gap_text()) } }
            }
        }
    }
}

fn heartbeats(renewals: &[Renewal]) -> Markup {
    let lowest = renewals.iter().map(|renewal| renewal.margin).fold(1.0, f64::min);
    html! {
        @if renewals.len() > 1 {
            h2 { "Heartbeats" }
            p { "Lowest lease left: " (format!("{:.0} %", lowest * 100.0)) " in the last " (renewals.len()) " heartbeats." }
            (margins(renewals))
        }
    }
}
