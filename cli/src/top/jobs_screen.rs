//! The scheduled jobs of one election, in place of all elections.

use std::sync::Arc;

use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::{Line, Text};
use ratatui::widgets::{Block, Borders, Paragraph, Row, Table, TableState, Wrap};
use tokio::sync::watch;

use super::navigation_keys::moved;
use crate::output::{ago, escape, format_duration};
use crate::view::job::{JobHealth, JobView, RunView};
use crate::view::requests::job::JobAction;
use crate::view::requests::{RequestOutcome, RequestWait};
use crate::view::schedules::TrackedSchedule;
use crate::view::{ElectionSnapshot, default_operator_name};

/// The height of the lower part. Low terminals have the table alone.
const DETAILS: u16 = 10;
const MIN_TABLE: u16 = 8;
/// Narrower terminals have no column of details.
const WIDE: u16 = 100;

pub(super) struct JobsScreen {
    pub(super) election: ElectionSnapshot,
    schedule: Arc<TrackedSchedule>,
    /// By name, so that it stays selected when the order changes.
    selected: Option<String>,
    /// What is done with a job after a `y`.
    question: Option<(JobAction, String)>,
    /// What has become of the last request.
    outcome: watch::Sender<Option<RequestOutcome>>,
}

impl JobsScreen {
    pub(super) fn new(election: ElectionSnapshot, schedule: Arc<TrackedSchedule>) -> Self {
        Self { election, schedule, selected: None, question: None, outcome: watch::Sender::default() }
    }

    fn index(&self, jobs: &[JobView<'_>]) -> usize {
        jobs.iter().position(|job| Some(&job.status.name) == self.selected.as_ref()).unwrap_or_default()
    }

    /// Returns whether the key had a meaning here.
    pub(super) fn press(&mut self, key: KeyCode) -> bool {
        self.outcome.send_replace(None);
        if let Some((action, job)) = self.question.take() {
            if matches!(key, KeyCode::Char('y' | 'Y')) {
                self.ask(action, job);
            }
            return true;
        }
        let reading = self.schedule.latest();
        let jobs = reading.jobs(&self.election);
        let index = self.index(&jobs);
        let (index, action) = match key {
            KeyCode::Char('t') => (index, Some(JobAction::Trigger)),
            KeyCode::Char('p') => (index, Some(JobAction::Pause)),
            KeyCode::Char('r') => (index, Some(JobAction::Resume)),
            KeyCode::Char('c') => (index, Some(JobAction::Cancel)),
            _ => match moved(index, key) {
                Some(index) => (index, None),
                None => return false,
            },
        };
        if let Some(job) = jobs.get(index).or(jobs.last()) {
            self.selected = Some(job.status.name.clone());
            self.question = action.filter(|action| action.applies_to(job.status)).zip(self.selected.clone());
        }
        true
    }

    fn ask(&self, action: JobAction, job: String) {
        let schedule = Arc::clone(&self.schedule);
        let shown = self.outcome.clone();
        let name = job.clone();
        let show = move |mut outcome: RequestOutcome| {
            outcome.message = format!("{name}: {}", outcome.message);
            shown.send_replace(Some(outcome));
        };

        tokio::spawn(async move {
            let result = match schedule.send_request(action, &job, &default_operator_name(), "").await {
                Ok(request) => request.outcome(RequestWait::in_background(show.clone())).await,
                Err(error) => Err(error.into()),
            };
            show(result.unwrap_or_else(|error| RequestOutcome::failed(&error)));
        });
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>) {
        let reading = self.schedule.latest();
        let (jobs, (summary, is_trouble)) = (reading.jobs(&self.election), reading.summary(&self.election));
        let details = if frame.area().height >= DETAILS + MIN_TABLE { DETAILS } else { 0 };
        let heights = [Constraint::Length(2), Constraint::Min(1), Constraint::Length(details), Constraint::Length(1)];
        let [top, middle, bottom, keys] = Layout::vertical(heights).areas(frame.area());
        let title = Line::from(escape(&format!(" {}: {summary}", self.election.name))).bold();
        frame.render_widget(if is_trouble { title.red() } else { title }, top);
        let widths = [Constraint::Fill(1), Constraint::Length(18), Constraint::Length(24), Constraint::Fill(2)];
        let columns = widths.len() - usize::from(middle.width < WIDE);
        let table = Table::new(jobs.iter().map(|job| Row::new(cells(*job).take(columns))), widths[..columns].to_vec())
            .column_spacing(2)
            .header(Row::new(["  JOB", "NEXT", "LAST RUN", "DETAILS"].into_iter().take(columns)).dim())
            .row_highlight_style(Style::new().reversed());
        let index = self.index(&jobs);
        frame.render_stateful_widget(table, middle, &mut TableState::new().with_selected(Some(index)));
        if let Some(job) = jobs.get(index) {
            draw_details(frame, *job, bottom);
        }
        frame.render_widget(self.footer(), keys);
    }

    fn footer(&self) -> Line<'static> {
        match (&self.question, &*self.outcome.borrow()) {
            (Some((action, job)), _) => {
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
    let sign = match job.health() {
        JobHealth::Damaged
        | JobHealth::Stalled
        | JobHealth::Silenced
        | JobHealth::Overdue
        | JobHealth::Failing
        | JobHealth::Behind => "▲ ".red().bold(),
        JobHealth::Paused => "‖ ".yellow().bold(),
        JobHealth::Healthy => "● ".green(),
        JobHealth::Removed => "○ ".dim(),
    };
    let name = Line::from(vec![sign, escape(&job.status.name).into()]);
    [name, job.next().into(), job.last_run().into(), escape(&job.report()).into()].into_iter()
}

fn draw_details(frame: &mut Frame<'_>, job: JobView<'_>, area: Rect) {
    let status = job.status;
    let facts = format!("{}; runs: {}, skipped: {}", status.timetable, status.runs, status.missed);
    let facts = [format!("{facts}; last success: {}", job.last_success()), job.report()]
        .into_iter()
        .filter(|text| !text.is_empty());
    let lines: Text<'_> =
        facts.map(|text| Line::from(format!(" {}", escape(&text)))).chain(job.runs().map(run)).collect();
    let block = Block::new().borders(Borders::TOP).title(format!(" {} ", escape(&status.name)).bold());
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }).block(block), area);
}

fn run(run: RunView<'_>) -> Line<'static> {
    let took = run.took().map(|took| format!(" after {}", format_duration(took))).unwrap_or_default();
    let reason = run.reason.map(|reason| format!(": {}", escape(reason))).unwrap_or_default();
    let line = Line::from(format!(" {} {}{took}, {}{reason}", run.status.run, run.state, ago(run.age())));
    if run.has_failed() { line.red() } else { line.dim() }
}
