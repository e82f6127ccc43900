//! The page that lists the scheduled jobs of an election, and the page of one job with its last runs.

use std::sync::Arc;

use axum::extract::State;
use dynamo_elector::schedule::RunState;
use maud::{Html, html};

use super::forms;
use super::job_actions::{self, link, no_such_job};
use super::layout::{
    format_message, live_frame, status_icon, time_ago, time_left, time_of_day, time_so_far, unknown_box, url_encode,
};
use super::page_state::{ErrorPage, HtmlResponse, PageState, html_response};
use super::search::Search;
use crate::http::request::QueryParams;
use crate::output::format_duration;
use crate::view::failed_terms::restart_or_retire;
use crate::view::job::{JobHealth, JobView, RunView, backfill_advice, since, until};
use crate::view::{ElectionSnapshot, Mark, Subject};

/// The maximum number of jobs in the list. Users find further jobs by a search.
const MAX_ROWS: usize = 200;

/// A link to the list of an election's jobs, whose text sums up their state. Returns `None` if the election has no
/// schedule.
pub(super) fn summary(pages: &PageState, election: &ElectionSnapshot) -> Option<Html> {
    let jobs = pages.view.schedules.get(&election.name)?.latest();
    let text =
        if jobs.error.is_some() { "The state of the jobs is unknown".to_owned() } else { jobs.summary(election).0 };
    Some(html! { a href={ "jobs?name=" (url_encode(&election.name)) } { (text) } })
}

pub(super) async fn list_page(
    State(pages): State<Arc<PageState>>,
    query: QueryParams,
) -> Result<HtmlResponse, ErrorPage> {
    let (election, schedule) = pages.schedule(&query)?;
    let name = &election.name;
    let reading = schedule.fresh_jobs().await;
    let mut jobs = reading.jobs(&election);
    let (summary, is_trouble) = reading.summary(&election);

    let search = Search::new(&query);
    let search_form = search.form(jobs.len(), Some(name.as_str()));
    jobs.retain(|job| search.matches(&job.status.name));

    let content = html! {
        h1 { "Jobs of " a href={ "election?name=" (url_encode(name)) } { (name) } }
        p.problem[is_trouble] #summary data-retry[reading.error.is_some()] {
            (format_message(&summary)) ". " (leader_sentence(&election))
            @if is_trouble && election.liveness.is_vacant() && election.pause.is_none() {
                @let advice = election.problems.iter().find_map(|problem| problem.advice.clone());
                span.advice { (format_message(&advice.unwrap_or_else(|| restart_or_retire(name)))) }
            }
        }
        (search_form)
        @if !jobs.is_empty() {
            table.jobs role="table" {
                (table_header(&["Job", "Next run", "Last run", "Details"]))
                tbody role="rowgroup" { @for job in jobs.iter().take(MAX_ROWS) { (job_row(name, *job)) } }
            }
        } @else if !search.is_empty() && reading.is_read() {
            p { "No matches." }
        }
        @if jobs.len() > MAX_ROWS { p { "Showing " (MAX_ROWS) " of " (jobs.len()) ". Search for the others." } }
    };
    Ok(live_page(&pages, name, &summary, &content))
}

pub(super) async fn job_page(
    State(pages): State<Arc<PageState>>,
    query: QueryParams,
) -> Result<HtmlResponse, ErrorPage> {
    let (election, schedule) = pages.schedule(&query)?;
    let name = &election.name;
    let reading = schedule.fresh_jobs().await;
    let job = reading.jobs(&election).into_iter().find(|job| query.get("job") == Some(job.status.name.as_str()));
    let Some(job) = job else {
        if let Some(error) = &reading.error {
            return Err(ErrorPage::unreadable(error));
        }
        if reading.is_read() {
            return Err(no_such_job());
        }
        // The jobs have not been read yet. The placeholder is a live page, so it shows the job as soon as possible.
        let (summary, _) = reading.summary(&election);
        let placeholder = html! { h1 { (summary) } };
        return Ok(live_page(&pages, name, &summary, &placeholder));
    };

    let content = html! {
        h1 { (status_icon(job.mark())) (job.status.name) }
        (job_actions::action_bar(&pages, name, job.status))
        @if job.is_unknown { (unknown_box(&reading.summary(&election).0)) }
        (job_actions::request_notices(&pages, &query, name, &job.status.name))
        p {
            "One of the " a href={ "jobs?name=" (url_encode(name)) } { "jobs of " (name) } ". "
            (leader_sentence(&election))
        }
        @if !job.details().is_empty() {
            @let class = match job.health() {
                JobHealth::Paused => "paused",
                health if health.is_trouble() => "problem",
                _ if job.mark() == Mark::Warning => "paused",
                _ => "notice",
            };
            p.(class) #details { (details_with_progress(job, &job.details().join("; "))) }
        }
        @if let Some(advice) = backfill_advice(name, job.status) { p #backfill { (format_message(&advice)) "." } }
        @if job.is_unknown { p.muted { "The counts and the runs below were read " (time_ago(job.age)) "." } }
        dl.facts #facts {
            div { dt { "Next run" } dd { (next_run(job)) } }
            div { dt { "Schedule" } dd { (job.status.timetable) } }
            div { dt { "Runs" } dd { (job.status.runs) } }
            div { dt { "Last success" } dd {
                @if let Some(at) = job.status.last_success { (time_ago(since(at))) } @else { "–" }
            } }
            div { dt { "Last failure" } dd { (job.last_failure().as_deref().unwrap_or("–")) } }
            div { dt { "Missed runs" } dd { (job.missed().as_deref().unwrap_or("0")) } }
        }
        p.muted {
            "To find this job in a crontab, look for its name in the output of "
            code { "dynamo-elector cron --dry-run FILE" } "."
        }
        h2 { "Last runs" }
        @if job.runs().next().is_none() {
            p { @if job.is_unknown { "Unknown." } @else { "It has not run yet." } }
        } @else {
            table role="table" {
                (table_header(&["Run", "Result", "Started", "Took", "Reason"]))
                tbody role="rowgroup" { @for run in job.runs() { (run_row(run, job.status.host.as_deref())) } }
            }
        }
        (forms::read_only_hint(&pages, "trigger, stop, pause and resume"))
    };
    Ok(live_page(&pages, name, &job.status.name, &content))
}

/// Renders a page that updates itself whenever the state of `election` or of its jobs changes.
fn live_page(pages: &PageState, election: &str, title: &str, content: &Html) -> HtmlResponse {
    let subject = Subject::Election(election.to_owned());
    html_response(live_frame(&pages.view, &subject, &format!("{title} · {election}"), content))
}

fn leader_sentence(election: &ElectionSnapshot) -> Html {
    html! {
        @match (election.leader_title(), election.without_leader()) {
            (Some(leader), _) => { "Leader: " (leader) "." }
            (None, "no leader") => "No leader.",
            (None, state) => { "Leader: " (state) "." }
        }
    }
}

fn table_header(titles: &[&str]) -> Html {
    html! {
        thead role="rowgroup" {
            tr role="row" { @for title in titles { th role="columnheader" scope="col" { (title) } } }
        }
    }
}

fn job_row(election: &str, job: JobView<'_>) -> Html {
    let name = &job.status.name;
    let last_run = job.runs().next().filter(|_| !job.is_unknown);
    html! {
        tr role="row" id={ "job-" (url_encode(name)) } {
            th role="rowheader" scope="row" {
                (status_icon(job.mark())) a href=(link(election, name)) { (name) }
                span.address.muted { (job.status.timetable) }
            }
            td.bad[job.overdue().is_some()] role="cell" data-title="Next run" { (next_run(job)) }
            td.bad[last_run.is_some_and(RunView::has_failed)] role="cell" data-title="Last run" {
                @if let Some(run) = last_run {
                    (run.state.as_str())
                    @if let Some(took) = run.took() { " after " (format_duration(took)) }
                    @if run.state != RunState::Retrying {
                        span.address.muted { @if run.status.ended.is_none() { "started " } (time_ago(run.age())) }
                    }
                } @else if job.is_unknown { "unknown" } @else { "–" }
            }
            td role="cell" data-title="Details" { (details_with_progress(job, &job.report())) }
        }
    }
}

fn next_run(job: JobView<'_>) -> Html {
    if job.is_unknown {
        return html! { "unknown" };
    }
    let Some(next) = job.next_due() else { return html! { "–" } };
    if let Some(obstacle) = job.obstacle() {
        return html! { (obstacle) };
    }
    let time = jiff::Timestamp::try_from(next).unwrap_or_default();
    html! {
        @if let Some(late) = job.overdue() { "overdue by " (time_so_far(late)) } @else { (time_left(until(next))) }
        span.address.muted { (time.strftime("%F %H:%M:%S UTC").to_string()) }
    }
}

/// Shows `text`, followed by a progress bar if the job has a backfill in progress.
fn details_with_progress(job: JobView<'_>, text: &str) -> Html {
    let started = job.status.backfill_started;
    let left = job.status.backfill_left;
    html! {
        (format_message(text))
        @if left > 0 && !job.is_unknown { progress value=(started) max=(started + left) aria-label="Backfill" {} }
    }
}

fn run_row(run: RunView<'_>, host: Option<&str>) -> Html {
    let status = run.status;
    html! {
        tr role="row" {
            th role="rowheader" scope="row" { (status.run) }
            td.bad[run.has_failed()] role="cell" data-title="Result" {
                (run.state.as_str()) @if status.attempts > 1 { ", " (status.attempts) " attempts" }
                @if run.state == RunState::Running {
                    @if let Some(host) = host { " on " (host) }
                }
            }
            td role="cell" data-title="Started" {
                @if run.state == RunState::Retrying { "again " (time_left(until(status.started))) }
                @else { (time_of_day(since(status.started))) }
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
