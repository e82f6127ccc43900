//! What is shown, and what keys do.

use std::cmp::Ordering;
use std::sync::Arc;

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use super::jobs_screen::JobsScreen;
use super::navigation_keys::moved;
use crate::view::groups::GroupReadResult;
use crate::view::{
    ElectionChange, ElectionRequest, ElectionSnapshot, Renewal, Term, TrackRequestError, TrackedRequest, View,
    default_operator_name,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SortOrder {
    /// Those that need somebody first.
    State,
    Name,
    /// The shortest rest of a lease first.
    Lease,
}

impl SortOrder {
    fn next(self) -> Self {
        match self {
            Self::State => Self::Name,
            Self::Name => Self::Lease,
            Self::Lease => Self::State,
        }
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Name => "name",
            Self::Lease => "lease",
        }
    }

    fn compare(self, one: &ElectionSnapshot, other: &ElectionSnapshot) -> Ordering {
        let state = |election: &ElectionSnapshot| (!election.is_trouble(), election.is_idle());
        let left = |election: &ElectionSnapshot| (election.lease.is_none(), election.lease.map(|lease| lease.left));
        let first = match self {
            Self::State => state(one).cmp(&state(other)),
            Self::Name => Ordering::Equal,
            Self::Lease => left(one).cmp(&left(other)),
        };
        first.then_with(|| one.name.cmp(&other.name))
    }
}

pub(super) struct ElectionsScreen {
    view: Arc<View>,
    pub(super) title: String,
    pub(super) error: Option<String>,
    pub(super) sort: SortOrder,
    pub(super) elections: Vec<ElectionSnapshot>,
    pub(super) groups: Vec<(String, GroupReadResult)>,
    /// Shown in place of all else.
    pub(super) jobs: Option<JobsScreen>,
    /// Of the selected election.
    pub(super) job_summary: Option<(String, bool)>,
    pub(super) terms: Vec<Term>,
    pub(super) renewals: Vec<Renewal>,
    pub(super) request: Option<TrackedRequest>,
    /// What is done with an election after a `y`.
    pub(super) question: Option<(String, ElectionRequest)>,
    /// Why it was not even tried.
    pub(super) failure: Option<&'static str>,
    /// By name, so that it stays selected when the order changes.
    selected: Option<String>,
}

impl ElectionsScreen {
    pub(super) fn new(view: Arc<View>) -> Self {
        Self {
            title: view.title.clone(),
            view,
            error: None,
            sort: SortOrder::State,
            elections: Vec::new(),
            groups: Vec::new(),
            jobs: None,
            job_summary: None,
            terms: Vec::new(),
            renewals: Vec::new(),
            request: None,
            question: None,
            failure: None,
            selected: None,
        }
    }

    /// Reads everything again.
    pub(super) fn update(&mut self) {
        self.elections = self.view.elections();
        self.elections.sort_by(|one, other| self.sort.compare(one, other));
        self.groups = self.view.groups.latest();
        self.view.groups.refresh_due();
        self.error = self.view.error();
        self.view.schedules.refresh_due();
        self.select(self.index());
        if let Some(mut jobs) = self.jobs.take()
            && let Some(election) = self.view.election(&jobs.election.name)
        {
            jobs.election = election;
            self.jobs = Some(jobs);
        }
        if let Some(name) = &self.selected {
            self.view.refresh_soon(name);
        }
    }

    /// The selected row.
    pub(super) fn index(&self) -> usize {
        let position = self.elections.iter().position(|election| Some(&election.name) == self.selected.as_ref());
        position.unwrap_or_default()
    }

    fn select(&mut self, index: usize) {
        let election = self.elections.get(index.min(self.elections.len().saturating_sub(1)));
        self.selected = election.map(|election| election.name.clone());
        let name = self.selected.as_deref().unwrap_or_default();
        (self.terms, self.renewals) = (self.view.terms(name), self.view.renewals(name));
        self.job_summary = self.view.schedules.get(name).zip(election).map(|(jobs, it)| jobs.latest().summary(it));
        self.request = self.view.recent_requests(name).into_iter().next();
    }

    /// Returns whether to end.
    pub(super) fn press(&mut self, key: KeyEvent) -> bool {
        if key.kind == KeyEventKind::Release {
            return false;
        }
        let (index, question) = (self.index(), self.question.take());
        self.failure = None;
        match key.code {
            // In this mode, the terminal sends no signal.
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return true,
            code if self.jobs.is_some() => match (self.jobs.as_mut().is_some_and(|jobs| jobs.press(code)), code) {
                (false, KeyCode::Char('q')) => return true,
                (false, KeyCode::Esc | KeyCode::Left) => self.jobs = None,
                _ => {}
            },
            code if question.is_some() => {
                if let Some((name, order)) = question.filter(|_| matches!(code, KeyCode::Char('y' | 'Y'))) {
                    self.instruct(&name, order);
                }
            }
            KeyCode::Char('h') => self.ask(ElectionChange::HandOff),
            KeyCode::Char('p') => self.ask(ElectionChange::Pause),
            KeyCode::Char('r') => self.ask(ElectionChange::Resume),
            KeyCode::Char('q') | KeyCode::Esc => return true,
            KeyCode::Char('s') => self.sort = self.sort.next(),
            KeyCode::Enter | KeyCode::Right => {
                let open =
                    |it: &ElectionSnapshot| Some(JobsScreen::new(it.clone(), self.view.schedules.get(&it.name)?));
                self.jobs = self.elections.get(index).and_then(open);
            }
            code => self.select(moved(index, code).unwrap_or(index)),
        }
        false
    }

    /// Asks about the selected election, if there is something to change.
    fn ask(&mut self, change: ElectionChange) {
        let Some(election) = self.elections.get(self.index()) else { return };
        let is_possible = match change {
            ElectionChange::Pause | ElectionChange::PauseAfterTerm => election.pause.is_none(),
            ElectionChange::Resume => election.pause.is_some(),
            ElectionChange::HandOff | ElectionChange::Resign | ElectionChange::Transfer { .. } => {
                election.can_hand_off()
            }
        };
        let term = election.leader.as_ref().and_then(|leader| leader.fencing_token);
        let order = ElectionRequest { change, by: default_operator_name(), reason: None, term };
        self.question = is_possible.then(|| (election.name.clone(), order));
    }

    fn instruct(&mut self, name: &str, order: ElectionRequest) {
        self.failure = self.view.instruct(name, order).err().map(|why| match why {
            TrackRequestError::Invalid(_) => "nothing was done: $USER and the name of this machine are too long",
            TrackRequestError::Busy => "nothing was done: too many requests are in progress",
        });
    }
}
