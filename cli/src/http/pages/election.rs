//! The page of one election or lock: its leader, its past terms, its heartbeats, and the operator's actions.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use dynamo_elector::EndReason;
use maud::{Html, html};

use super::charts::{lease_margins, owner_class, term_colours, timeline};
use super::layout::{
    advertised_address, last_checked, last_heartbeat, lease_bar, live_frame, problem_box, status_icon, time_of_day,
    time_so_far,
};
use super::overview::leader_placeholder;
use super::page_state::{ErrorPage, HtmlResponse, PageState, html_response};
use super::{election_actions, forms, jobs};
use crate::http::request::QueryParams;
use crate::output::{at_most, format_duration};
use crate::view::{ElectionSnapshot, Renewal, Subject, Term, TermEnd};

/// How many of the latest terms the page shows.
const MAX_TERMS: usize = 50;

pub(super) async fn page(State(pages): State<Arc<PageState>>, query: QueryParams) -> Result<HtmlResponse, ErrorPage> {
    let election = pages.fresh_election(&query).await?;
    let subject = Subject::Election(election.name.clone());
    if election.is_of_unknown_kind() {
        let content = html! {
            h1 { (status_icon(election.mark())) (election.name) }
            @for problem in &election.problems { (problem_box(problem)) }
        };
        let title = format!("{} needs attention", election.name);
        return Ok(html_response(live_frame(&pages.view, &subject, &title, &content)));
    }

    let requests = pages.requests.recent_for_election(&election.name);
    let mut terms = pages.view.terms(&election.name);
    terms.truncate(MAX_TERMS);

    let leader = election.leader_title().unwrap_or_else(|| leader_placeholder(&election));
    let confirmation = query.get("asked").and_then(|action| election_actions::confirmation_text(action, &election));
    let has_open_request = requests.iter().any(|request| request.ended.is_none());
    let content = html! {
        article data-name=(election.name) data-leader=(leader) {
            h1 { (status_icon(election.mark())) (election.name) }
            (election_actions::action_bar(&pages, &election))
            @if let Some(confirmation) = confirmation { p.notice { (confirmation) } }
            @if let Some(pause) = election.pause_text() { p.paused { (pause) } }
            @for problem in &election.problems { (problem_box(problem)) }
            (forms::request_notices(&query, &requests))
            // While a request made through this server is open, the record's instruction would repeat the notice above.
            @if !has_open_request {
                @if let Some(instruction) = &election.operator_request { p.notice { (instruction) } }
            }
            (facts(&election, &terms))
            @if let Some(jobs) = jobs::summary(&pages, &election) { h2 { "Jobs" } p { (jobs) } }
            @if election.is_lock {
                (lock_holders(&terms))
            } @else if !terms.is_empty() || !election.is_unreadable() {
                (term_history(&terms))
            }
            (heartbeats(&pages.view.renewals(&election.name)))
            (forms::read_only_hint(&pages, "hand off, pause and resume"))
        }
    };

    let title = if election.problems.is_empty() {
        let kind = if election.is_lock { "Locks" } else { "Elections" };
        format!("{} · {kind}", election.name)
    } else {
        format!("{} needs attention", election.name)
    };
    Ok(html_response(live_frame(&pages.view, &subject, &title, &content)))
}

fn facts(election: &ElectionSnapshot, terms: &[Term]) -> Html {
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
                                span.muted { " since " (time_of_day(term.began_ago)) }
                            }
                            @if let Some(text) = &leader.advertised { span.address { (advertised_address(text)) } }
                        }
                        None => { strong { (election.without_leader()) } (last_checked(election)) }
                    }
                }
            }
            div {
                dt { "Fencing token" }
                dd.token { @if let Some(token) = election.fencing_token { (token) } @else { "–" } }
            }
            @if let Some(lease) = election.lease { div { dt { "Lease" } dd { (lease_bar(election, lease)) } } }
            div { dt { "Last heartbeat" } dd { (last_heartbeat(election)) } }
            @if let Some(role) = election.role_text() { div { dt { "This process" } dd { (role) } } }
        }
    }
}

fn term_history(terms: &[Term]) -> Html {
    let Some(oldest) = terms.last() else { return html! { h2 { "Terms" } p { "No terms yet." } } };
    if terms.iter().any(|term| term.is_time_doubtful) {
        let explanation = "The leaders' clocks disagree, so the times of past terms are unknown.";
        return html! { h2 { "Terms" } p { (explanation) } (term_table(terms, false)) };
    }

    let total_gaps: Duration = terms.iter().filter_map(|term| term.gap).sum();
    let has_unknown_gap = terms.iter().any(|term| term.known_gap().is_none() && !term.is_alive);
    let is_total_a_bound = terms.iter().any(Term::ends_at_last_heartbeat);
    let has_silent_leader = terms.iter().any(Term::has_fallen_silent);
    html! {
        h2 { "Terms" }
        p {
            @if has_unknown_gap {
                "Some gaps between leaders are of unknown length."
            } @else if total_gaps.is_zero() {
                "No gaps since " (time_of_day(oldest.began_ago)) "."
            } @else if is_total_a_bound {
                "Total gaps: " (at_most(total_gaps)) "."
            } @else {
                "Total gaps: " (format_duration(total_gaps)) "."
            }
        }
        (timeline(terms, &term_colours(terms)))
        (term_table(terms, false))
        p.muted {
            "A gap is the time without a leader after a term. "
            "The next term begins only after the lease was released or has expired."
            @if has_silent_leader {
                " A leader that can't write is told to stop its work before its lease expires. "
                "If a leader is killed, its lease can end early, but only after its work has stopped."
            }
            @if terms.iter().any(was_released_by_force) {
                " After a release by another process, such as " code { "unlock" }
                ", a live leader may overlap with the next."
            }
        }
    }
}

fn was_released_by_force(term: &Term) -> bool {
    matches!(term.end(), Some(TermEnd::ReleasedByAnother | TermEnd::Reason(EndReason::ReleasedByAnother)))
}

/// The history of a plain lock. It shows no gaps, because it is normal for a lock to have no holder.
fn lock_holders(terms: &[Term]) -> Html {
    html! {
        h2 { "Holders" }
        p { "The table keeps only the last holder of a lock. Earlier holders are listed if this server saw them." }
        @if !terms.is_empty() { (term_table(terms, true)) }
    }
}

/// On a small screen the style sheet shows each row as a block, so that the column "End" is visible without scrolling.
fn term_table(terms: &[Term], is_lock: bool) -> Html {
    let titles: &[&str] = if is_lock {
        &["Holder", "Fencing token", "Began", "Lasted", "End"]
    } else {
        &["Leader", "Fencing token", "Began", "Lasted", "End", "Gap"]
    };
    html! {
        table.terms role="table" aria-label="Latest first" {
            thead role="rowgroup" { tr role="row" {
                @for title in titles {
                    th role="columnheader" scope="col" { (title) }
                }
            } }
            tbody role="rowgroup" {
                @for (term, colour) in terms.iter().zip(term_colours(terms)) { (term_row(term, colour, is_lock)) }
            }
        }
    }
}

fn term_row(term: &Term, colour: usize, is_lock: bool) -> Html {
    html! {
        tr role="row" {
            th role="rowheader" scope="row" {
                svg.chip viewBox="0 0 10 10" aria-hidden="true" {
                    rect.(owner_class(colour)) width="10" height="10" rx="2" {}
                }
                (term.title())
            }
            td.number.token role="cell" data-title="Fencing token" {
                @if let Some(token) = term.fencing_token { (token) } @else { "–" }
            }
            td role="cell" data-title="Began" {
                @if term.is_time_doubtful { "unknown" } @else { (time_of_day(term.began_ago)) }
            }
            td.number role="cell" data-title="Lasted" {
                @if term.is_alive { (time_so_far(term.began_ago)) } @else { (term.length()) }
            }
            td.forced[term.end().is_some_and(TermEnd::is_forced)] role="cell" data-title="End" {
                (term.outcome(is_lock))
            }
            @if !is_lock {
                td.number role="cell" data-title="Gap" { @if !term.is_alive { (term.gap_text()) } }
            }
        }
    }
}

fn heartbeats(renewals: &[Renewal]) -> Html {
    let lowest = renewals.iter().map(|renewal| renewal.margin).fold(1.0, f64::min);
    let lowest_percent = format!("{:.0} %", lowest * 100.0);
    let losses = renewals.iter().filter(|renewal| renewal.is_lost).count();
    html! {
        @if renewals.len() > 1 {
            h2 { "Heartbeats" }
            p {
                "Lowest lease left: " (lowest_percent) " in the last " (renewals.len() - losses) " heartbeats."
                @match losses {
                    0 => {}
                    1 => { " " strong.lost { "1 lease was lost." } }
                    _ => { " " strong.lost { (losses) " leases were lost." } }
                }
            }
            (lease_margins(renewals))
        }
    }
}
