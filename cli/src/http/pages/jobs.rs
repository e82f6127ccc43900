//! The scheduled jobs of an election, and the last runs of one of them.

use axum::extract::State;
use axum::response::Html;
use dynamo_elector::schedule::RunState;
use maud::{Markup, html};

use super::job_actions::{self, link, no_such_job};
use super::layout::{StatusIcon, clock, encoded, message, page as layout, sign, time_ago, time_left, time_so_far};
use super::page_state::{ErrorPage, PageState, PageStateExtractor, respond};
use crate::http::request::QueryParams;
use crate::output::format_duration;
use crate::view::ElectionSnapshot;
use crate::view::failed_terms::restart_or_retire;
use crate::view::job::{JobHealth, JobView, RunView, since, until};

/// How many jobs one page has. A search finds the others.
const MAX_ROWS: usize = 200;
/// With more, there is a search.
const MANY: usize = 15;

/// Leads to the jobs of an election, if it has some.
pub(super) fn summary(pages: &PageState, election: &ElectionSnapshot) -> Option<Markup> {
    let (text, _) = pages.view.schedules.get(&election.name)?.latest().summary(election);
    Some(html! { a href={ "jobs?name=" (encoded(&election.name)) } { (text) } })
}

pub(super) async fn all(State(pages): PageStateExtractor, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let (election, schedule) = pages.schedule(&query)?;
    let (reading, name) = (schedule.fresh_jobs().await, &election.name);
    let (mut jobs, (summary, is_trouble)) = (reading.jobs(&election), reading.summary(&election));
    let search = query.get("search").unwrap_or_default().trim();
    let has_search = jobs.len() > MANY || !search.is_empty();
    jobs.retain(|job| job.status.name.contains(search));
    let content = html! {
        h1 { "Jobs of " a href={ "election?name=" (encoded(name)) } { (name) } }
        p.problem[is_trouble] {
            (summary) ". " (leader(&election))
            @if is_trouble && election.liveness.is_vacant() && election.pause.is_none() {
                span.advice { (message(&restart_or_retire(name))) }
            }
        }
        @if has_search {
            form.search role="search" {
                input type="hidden" name="name" value=(name);
                label for="search" { "Name contains" }
                input #search type="search" name="search" value=(search);
                button { "Search" }
            }
        }
        @if !jobs.is_empty() {
            table.jobs role="table" {
                (header(&["Job", "Next run", "Last run", "Details"]))
                tbody role="rowgroup" { @for job in jobs.iter().take(MAX_ROWS) { (row(name, *job)) } }
            }
        } @else if has_search {
            p { "No matches." }
        }
        @if jobs.len() > MAX_ROWS { p { "Showing " (MAX_ROWS) " of " (jobs.len()) ". Search for the others." } }
    };
    Ok(live(&pages, name, &summary, &content))
}

pub(super) async fn one(State(pages): PageStateExtractor, query: QueryParams) -> Result<Html<String>, ErrorPage> {
    let (election, schedule) = pages.schedule(&query)?;
    let (reading, name) = (schedule.fresh_jobs().await, &election.name);
    let job = reading.jobs(&election).into_iter().find(|job| query.get("job") == Some(job.status.name.as_str()));
    let Some(job) = job else {
        let (summary, _) = reading.summary(&election);
        let waiting = html! { h1 { (summary) } };
        return if reading.is_read() { Err(no_such_job()) } else { Ok(live(&pages, name, &summary, &waiting)) };
    };
    let content = html! {
        h1 { (mark(job)) (job.status.name) }
        (job_actions::requests(&pages, name, &job.status.name))
        p { "One of the " a href={ "jobs?name=" (encoded(name)) } { "jobs of " (name) } ". " (leader(&election)) }
        @if let Some(error) = &reading.error { p.problem { "Out of date: " (error) } }
        @if !job.details().is_empty() {
            @let class = match job.health() {
                JobHealth::Paused => "paused",
                condition if condition.is_trouble() => "problem",
                _ => "notice",
            };
            p.(class) #details { (details(job, &job.details().join("; "))) }
        }
        dl.facts #facts {
            div { dt { "Next run" } dd { (next(job)) } }
            div { dt { "Schedule" } dd { (job.status.timetable) } }
            div { dt { "Runs" } dd { (job.status.runs) } }
            div { dt { "Last success" } dd {
                @if let Some(at) = job.status.last_success { (time_ago(since(at))) } @else { "–" }
            } }
            div { dt { "Last failure" } dd { (job.last_failure().as_deref().unwrap_or("–")) } }
            div { dt { "Skipped runs" } dd { (job.missed().as_deref().unwrap_or("0")) } }
        }
        p.muted {
            "To find this job in a crontab, look for its name in the " code { "job defined" } " lines of the leader's log."
        }
        h2 { "Last runs" }
        @if job.runs().next().is_none() {
            p { "It has not run yet." }
        } @else {
            table role="table" {
                (header(&["Run", "Result", "Started", "Took", "Reason"]))
                tbody role="rowgroup" { @for run in job.runs() { (run_row(run, job.status.host.as_deref())) } }
            }
        }
        (job_actions::offers(&pages, name, job.status))
    };
    Ok(live(&pages, name, &job.status.name, &content))
}

fn live(pages: &PageState, election: &str, title: &str, content: &Markup) -> Html<String> {
    let events = format!("events?name={}", encoded(election));
    respond(layout(&format!("{title} · {election}"), Some(&events), &pages.view.title, content))
}

fn leader(election: &ElectionSnapshot) -> Markup {
    html! {
        @match (election.leader_title(), election.without_leader()) {
            (Some(leader), _) => { "Leader: " (leader) "." }
            (None, "no leader") => "No leader.",
            (None, state) => { "Leader: " (state) "." }
        }
    }
}

fn header(titles: &[&str]) -> Markup {
    html! {
        thead role="rowgroup" { tr role="row" { @for title in titles { th role="columnheader" scope="col" { (title) } } } }
    }
}

fn mark(job: JobView<'_>) -> Markup {
    sign(match job.health() {
        JobHealth::Damaged
        | JobHealth::Stalled
        | JobHealth::Silenced
        | JobHealth::Overdue
        | JobHealth::Failing
        | JobHealth::Behind => StatusIcon::Problem,
        JobHealth::Paused => StatusIcon::Paused,
        JobHealth::Healthy => StatusIcon::Healthy,
        JobHealth::Removed => StatusIcon::Idle,
    })
}

fn row(election: &str, job: JobView<'_>) -> Markup {
    let (name, last) = (&job.status.name, job.runs().next());
    html! {
        tr role="row" id={ "job-" (encoded(name)) } {
            th role="rowheader" scope="row" {
                (mark(job)) a href=(link(election, name)) { (name) }
                span.address.muted { (job.status.timetable) }
            }
            td.bad[job.overdue().is_some()] role="cell" data-title="Next run" { (next(job)) }
            td.bad[last.is_some_and(RunView::has_failed)] role="cell" data-title="Last run" {
                @if let Some(run) = last {
                    (run.state.as_str())
                    @if let Some(took) = run.took() { " after " (format_duration(took)) }
                    @if run.state != RunState::Retrying {
                        span.address.muted { @if run.status.ended.is_none() { "started " } (time_ago(run.age())) }
                    }
                } @else { "–" }
            }
            td role="cell" data-title="Details" { (details(job, &job.report())) }
        }
    }
}

fn next(job: JobView<'_>) -> Markup {
    let Some(next) = job.next_due() else { return html! { "–" } };
    let time = jiff::Timestamp::try_from(next).unwrap_or_default();
    html! {
        @if let Some(late) = job.overdue() { "overdue by " (time_so_far(late)) } @else { (time_left(until(next))) }
        span.address.muted { (time.strftime("%F %H:%M:%S UTC").to_string()) }
    }
}

fn details(job: JobView<'_>, text: &str) -> Markup {
    let (started, left) = (job.status.backfill_started, job.status.backfill_left);
    html! {
        (text)
        @if left > 0 { progress value=(started) max=(started + left) aria-label="Backfill" {} }
    }
}

fn run_row(run: RunView<'_>, host: Option<&str>) -> Markup {
    let status = run.status;
    html! {
        tr role="row" {
            th role="rowheader" scope="row" { (status.run) }
            td.bad[run.has_failed()] role="cell" data-title="Result" {
                (run.state.as_str()) @if status.attempts > 1 { ", " (status.attempts) " attempts" }
                @if let Some(host) = host.filter(|_| run.state == RunState::Running) { " on " (host) }
            }
            td role="cell" data-title="Started" {
                @if run.state == RunState::Retrying { "again " (time_left(until(status.started))) }
                @else { (clock(since(status.started))) }
            }
            td role="cell" data-title="Took" {
                @if let Some(took) = run.took() { (format_duration(took)) }
                @else if run.state == RunState::Running { (time_so_far(run.age())) " so far" }
                @else { "–" }
            }
            td role="cell" data-title="Reason" { (run.reason.unwrap_or("–")) }
        }
    }
}
