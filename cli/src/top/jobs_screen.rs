//! The screen that lists the scheduled jobs of one election. While it is open, it replaces the list of elections.

use std::sync::Arc;

use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, Borders, Paragraph, Row, Table, TableState, Wrap};
use tokio::sync::watch;

use super::marks;
use super::navigation_keys::row_after_key;
use crate::output::{ErrorText, escape, format_duration};
use crate::requests::job::{JobAction, SeenJob};
use crate::requests::{
    OutcomeKind, RequestOutcome, RequestWait, change_error, default_operator_name, may_have_been_applied,
};
use crate::view::ElectionSnapshot;
use crate::view::job::{JobView, RunView, backfill_advice};
use crate::view::schedules::TrackedSchedule;

/// The height of the details pane below the table.
const DETAILS_HEIGHT: u16 = 10;
/// The details pane is hidden unless it leaves at least this many rows for the rest of the screen.
const MIN_HEIGHT_WITHOUT_DETAILS: u16 = 8;
/// In a terminal with fewer columns than this, the table has no DETAILS column.
const MIN_WIDE_WIDTH: u16 = 100;

pub(super) struct JobsScreen {
    pub(super) election: ElectionSnapshot,
    schedule: Arc<TrackedSchedule>,
    /// The name of the selected job. Unlike a row number, it still selects the same job after the order has changed.
    selected: Option<String>,
    /// The action that waits for the user's confirmation with `y`, the name of its job, and what the user saw of it.
    unconfirmed: Option<(JobAction, String, SeenJob)>,
    /// The progress or result of the last confirmed action, which its background task updates.
    outcome: watch::Sender<Option<RequestOutcome>>,
}

impl JobsScreen {
    pub(super) fn new(election: ElectionSnapshot, schedule: Arc<TrackedSchedule>) -> Self {
        Self { election, schedule, selected: None, unconfirmed: None, outcome: watch::Sender::default() }
    }

    fn selected_row(&self, jobs: &[JobView<'_>]) -> usize {
        jobs.iter().position(|job| Some(&job.status.name) == self.selected.as_ref()).unwrap_or_default()
    }

    /// Handles a key press. Returns `false` if this screen has no use for the key, so that the caller can handle it.
    pub(super) fn press(&mut self, key: KeyCode) -> bool {
        self.outcome.send_replace(None);
        if let Some((action, job, seen)) = self.unconfirmed.take() {
            if matches!(key, KeyCode::Char('y' | 'Y')) {
                self.send_request(action, job, seen);
            }
            return true;
        }

        let reading = self.schedule.latest();
        let jobs = reading.jobs(&self.election);
        let mut row = self.selected_row(&jobs);
        let action = match key {
            KeyCode::Char('t') => Some(JobAction::Trigger),
            KeyCode::Char('p') => Some(JobAction::Pause),
            KeyCode::Char('r') => Some(JobAction::Resume),
            KeyCode::Char('c') => Some(JobAction::Cancel),
            _ => None,
        };
        if action.is_none() {
            let Some(new_row) = row_after_key(row, key) else { return false };
            row = new_row;
        }

        if let Some(job) = jobs.get(row).or(jobs.last()) {
            self.selected = Some(job.status.name.clone());
            if let Some(action) = action
                && action.applies_to(job.status)
            {
                self.unconfirmed = Some((action, job.status.name.clone(), SeenJob::new(job.status)));
            }
        }
        true
    }

    fn send_request(&self, action: JobAction, job: String, seen: SeenJob) {
        let schedule = Arc::clone(&self.schedule);
        let shown = self.outcome.clone();
        let name = job.clone();
        let show = move |mut outcome: RequestOutcome| {
            outcome.message = format!("{name}: {}", outcome.message);
            shown.send_replace(Some(outcome));
        };

        tokio::spawn(async move {
            let result = match action.send(&schedule, &job, &default_operator_name(), "", &seen).await {
                Ok(mut request) => request.outcome(RequestWait::in_background(show.clone())).await,
                Err(error) if may_have_been_applied(&error) => Err(change_error(error)),
                Err(error) => Ok(RequestOutcome::new(OutcomeKind::Refused, ErrorText::from(&error).message)),
            };
            show(result.unwrap_or_else(|error| RequestOutcome::failed(&error)));
        });
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>) {
        let reading = self.schedule.latest();
        let jobs = reading.jobs(&self.election);
        let (summary, is_trouble) = reading.summary(&self.election);

        let has_details = frame.area().height >= DETAILS_HEIGHT + MIN_HEIGHT_WITHOUT_DETAILS;
        let details_height = if has_details { DETAILS_HEIGHT } else { 0 };
        let heights =
            [Constraint::Length(2), Constraint::Min(1), Constraint::Length(details_height), Constraint::Length(1)];
        let [title_area, table_area, details_area, footer_area] = Layout::vertical(heights).areas(frame.area());

        let title = Line::from(escape(&format!(" {}: {summary}", self.election.name))).bold();
        frame.render_widget(if is_trouble { title.red() } else { title }, title_area);

        let widths = [Constraint::Fill(1), Constraint::Length(18), Constraint::Length(24), Constraint::Fill(2)];
        let columns = if table_area.width >= MIN_WIDE_WIDTH { widths.len() } else { widths.len() - 1 };
        let rows = jobs.iter().map(|job| Row::new(cells(*job).take(columns)));
        let table = Table::new(rows, widths[..columns].to_vec())
            .column_spacing(2)
            .header(Row::new(["  JOB", "NEXT", "LAST RUN", "DETAILS"].into_iter().take(columns)).dim())
            .row_highlight_style(Style::new().reversed());
        let selected_row = self.selected_row(&jobs);
        frame.render_stateful_widget(table, table_area, &mut TableState::new().with_selected(Some(selected_row)));

        if let Some(job) = jobs.get(selected_row) {
            draw_details(frame, &self.election.name, *job, details_area);
        }
        frame.render_widget(self.footer(), footer_area);
    }

    fn footer(&self) -> Line<'static> {
        match (&self.unconfirmed, &*self.outcome.borrow()) {
            (Some((action, job, _)), _) => {
                let what = match action {
                    JobAction::Trigger => "Trigger",
                    JobAction::Pause => "Pause",
                    JobAction::Resume => "Resume",
                    JobAction::Cancel => "Stop the runs of",
                };
                Line::from(format!(" {what} {}? y/N", escape(job))).yellow().bold()
            }
            (None, Some(outcome)) => {
                let line = Line::from(format!(" {}", escape(&outcome.text()))).bold();
                if outcome.is_problem() { line.red() } else { line }
            }
            (None, None) => {
                Line::from(" ↑↓ select   t trigger   c cancel   p pause   r resume   Esc elections   q quit").dim()
            }
        }
    }
}

fn cells(job: JobView<'_>) -> impl Iterator<Item = Line<'static>> + use<> {
    let name = Line::from(vec![marks::symbol(job.mark()), " ".into(), escape(&job.status.name).into()]);
    [name, job.next().into(), job.last_run().into(), escape(&job.report()).into()].into_iter()
}

fn draw_details(frame: &mut Frame<'_>, election: &str, job: JobView<'_>, area: Rect) {
    let status = job.status;
    let counts = format!("{}; runs: {}, missed: {}", status.timetable, status.runs, status.missed);
    let summary = format!("{counts}; last success: {}", job.last_success());

    let mut lines = Vec::new();
    for text in [summary, job.report(), backfill_advice(election, status).unwrap_or_default()] {
        if !text.is_empty() {
            lines.push(Line::from(format!(" {}", escape(&text))));
        }
    }
    lines.extend(job.runs().map(run_line));

    let block = Block::new().borders(Borders::TOP).title(format!(" {} ", escape(&status.name)).bold());
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }).block(block), area);
}

fn run_line(run: RunView<'_>) -> Line<'static> {
    let took = run.took().map(|took| format!(" after {}", format_duration(took))).unwrap_or_default();
    let reason = run.reason.map(|reason| format!(": {}", escape(reason))).unwrap_or_default();
    let line = Line::from(format!(" {} {}{took}, {}{reason}", run.status.run, run.state, run.when()));
    if run.has_failed() { line.red() } else { line.dim() }
}
