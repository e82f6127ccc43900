//! The state of `top`'s main screen, which lists the elections, and its handling of key presses.

use std::cmp::Ordering;
use std::sync::Arc;

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use super::jobs_screen::JobsScreen;
use super::navigation_keys::row_after_key;
use crate::requests::{
    ElectionChange, ElectionRequest, RequestTracker, TrackRequestError, TrackedRequest, default_operator_name,
};
use crate::view::groups::GroupReadResult;
use crate::view::{ElectionSnapshot, Renewal, Subject, Term, View};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SortOrder {
    /// Unhealthy elections come first, and idle elections last.
    State,
    Name,
    /// The election with the least time left on its lease comes first.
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
        let by_state = |election: &ElectionSnapshot| (election.is_idle(), !election.is_trouble());
        let by_lease = |election: &ElectionSnapshot| (election.lease.is_none(), election.lease.map(|lease| lease.left));
        let ordering = match self {
            Self::State => by_state(one).cmp(&by_state(other)),
            Self::Name => Ordering::Equal,
            Self::Lease => by_lease(one).cmp(&by_lease(other)),
        };
        ordering.then_with(|| one.name.cmp(&other.name))
    }
}

pub(super) struct ElectionsScreen {
    view: Arc<View>,
    requests: RequestTracker,
    pub(super) title: String,
    pub(super) error: Option<String>,
    pub(super) sort: SortOrder,
    pub(super) elections: Vec<ElectionSnapshot>,
    pub(super) groups: Vec<(String, GroupReadResult)>,
    /// The jobs screen, if it is open. It is then drawn in place of this screen.
    pub(super) jobs: Option<JobsScreen>,
    /// A summary of the selected election's jobs, and whether any of them is unhealthy.
    pub(super) job_summary: Option<(String, bool)>,
    pub(super) terms: Vec<Term>,
    pub(super) renewals: Vec<Renewal>,
    pub(super) request: Option<TrackedRequest>,
    /// The request that waits for the user's confirmation with `y`, and the name of its election.
    pub(super) unconfirmed: Option<(String, ElectionRequest)>,
    /// Why the last confirmed request could not be sent.
    pub(super) failure: Option<&'static str>,
    /// The name of the selected election. Unlike a row number, it stays valid when the order changes.
    selected: Option<String>,
}

impl ElectionsScreen {
    pub(super) fn new(view: Arc<View>) -> Self {
        Self {
            title: view.title.clone(),
            requests: RequestTracker::new(view.change_counter()),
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
            unconfirmed: None,
            failure: None,
            selected: None,
        }
    }

    /// Copies the latest state from the view, and starts the background reads that are due.
    pub(super) fn update(&mut self) {
        self.elections = self.view.elections();
        self.elections.sort_by(|one, other| self.sort.compare(one, other));
        self.groups = self.view.groups.latest();
        self.error = self.view.error().map(|error| error.to_string());
        self.view.look_at(&Subject::All);

        self.select(self.selected_row());
        // The jobs screen closes if its election is no longer listed.
        if let Some(mut jobs) = self.jobs.take()
            && let Some(election) = self.view.election(&jobs.election.name)
        {
            jobs.election = election;
            self.jobs = Some(jobs);
        }
        if let Some(name) = &self.selected {
            self.view.look_at(&Subject::Election(name.clone()));
        }
    }

    pub(super) fn selected_row(&self) -> usize {
        let position = self.elections.iter().position(|election| Some(&election.name) == self.selected.as_ref());
        position.unwrap_or_default()
    }

    /// Selects the election in `row`, or in the last row if there are fewer, and loads its details.
    fn select(&mut self, row: usize) {
        let last_row = self.elections.len().saturating_sub(1);
        let election = self.elections.get(row.min(last_row));
        self.selected = election.map(|election| election.name.clone());

        let name = self.selected.as_deref().unwrap_or_default();
        self.terms = self.view.terms(name);
        self.renewals = self.view.renewals(name);
        let schedule = self.view.schedules.get(name);
        self.job_summary = schedule.zip(election).map(|(schedule, election)| schedule.latest().summary(election));
        self.request = self.requests.recent_for_election(name).into_iter().next();
    }

    /// Handles a key press, and returns whether `top` should quit.
    pub(super) fn press(&mut self, key: KeyEvent) -> bool {
        if key.kind == KeyEventKind::Release {
            return false;
        }
        let row = self.selected_row();
        let unconfirmed = self.unconfirmed.take();
        self.failure = None;

        // In raw mode, Ctrl-C arrives as a key press instead of SIGINT.
        if key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL) {
            return true;
        }

        if let Some(jobs) = &mut self.jobs {
            let is_handled = jobs.press(key.code);
            if !is_handled {
                match key.code {
                    KeyCode::Char('q') => return true,
                    KeyCode::Esc | KeyCode::Left => self.jobs = None,
                    _ => {}
                }
            }
            return false;
        }

        if let Some((name, request)) = unconfirmed {
            if matches!(key.code, KeyCode::Char('y' | 'Y')) {
                self.instruct(&name, request);
            }
            return false;
        }

        match key.code {
            KeyCode::Char('h') => self.ask_to_confirm(ElectionChange::HandOff),
            KeyCode::Char('p') => self.ask_to_confirm(ElectionChange::Pause),
            KeyCode::Char('r') => self.ask_to_confirm(ElectionChange::Resume),
            KeyCode::Char('q') | KeyCode::Esc => return true,
            KeyCode::Char('s') => self.sort = self.sort.next(),
            KeyCode::Enter | KeyCode::Right => {
                if let Some(election) = self.elections.get(row)
                    && let Some(schedule) = self.view.schedules.get(&election.name)
                {
                    self.jobs = Some(JobsScreen::new(election.clone(), schedule));
                }
            }
            code => self.select(row_after_key(row, code).unwrap_or(row)),
        }
        false
    }

    /// Asks the user to confirm `change` for the selected election, unless the election's state rules the change out.
    fn ask_to_confirm(&mut self, change: ElectionChange) {
        let Some(election) = self.elections.get(self.selected_row()) else { return };
        let is_possible = match change {
            ElectionChange::Pause | ElectionChange::PauseAfterTerm => election.pause.is_none(),
            ElectionChange::Resume => election.pause.is_some(),
            ElectionChange::HandOff | ElectionChange::Resign | ElectionChange::Transfer { .. } => {
                election.can_hand_off()
            }
        };
        if !is_possible {
            return;
        }

        let term = election.leader.as_ref().and_then(|leader| leader.fencing_token);
        let pause_count = election.pause_count;
        let request = ElectionRequest { change, by: default_operator_name(), reason: None, term, pause_count };
        self.unconfirmed = Some((election.name.clone(), request));
    }

    fn instruct(&mut self, name: &str, request: ElectionRequest) {
        self.failure = self.requests.instruct(&self.view, name, request).err().map(|why| match why {
            TrackRequestError::Invalid(_) => "nothing was done: $USER and the name of this machine are too long",
            TrackRequestError::Busy => "nothing was done: too many requests are in progress",
        });
    }
}
