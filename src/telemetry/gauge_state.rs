//! The current values behind the gauges. Gauges follow this state instead of the events, so a dropped event cannot
//! leave a gauge wrong for good.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};

use super::event::{Event, JobEvent, JobGauges, LockEvent, Name};

/// Updated where events are sent, read by the telemetry thread. No user code runs under its lock.
#[derive(Debug, Default)]
pub(super) struct GaugeState {
    current: Mutex<Current>,
}

#[derive(Debug, Default)]
struct Current {
    elections: BTreeMap<Name, ElectionState>,
    /// The scheduled jobs of each election.
    jobs: BTreeMap<Name, BTreeMap<Name, JobGauges>>,
    locks_held: u32,
}

/// All candidates that one client has in one election. Usually there is one.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct ElectionState {
    candidates: u32,
    pub(super) leading: u32,
    /// A term has had a planned end, and its lease is not released yet.
    pub(super) draining: bool,
    pub(super) paused: bool,
    /// An operator has paused the whole election.
    pub(super) operator_paused: bool,
}

impl GaugeState {
    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock()
    }

    /// Applies an event that is about to be sent.
    pub(super) fn apply(&self, event: &Event) {
        match event {
            Event::Registered { name } => self.change(name, |election| election.candidates += 1),
            Event::Elected { name, .. } => self.change(name, |election| election.leading += 1),
            Event::Ended { name, reason, .. } => self.change(name, |election| {
                (election.leading, election.draining) = (election.leading.saturating_sub(1), reason.is_planned());
            }),
            Event::Released { name, .. } => self.change(name, |election| election.draining = false),
            Event::Paused { name, paused } => self.change(name, |election| election.paused = *paused),
            Event::OperatorPause { name, is_confirmed } => {
                self.change(name, |election| election.operator_paused = *is_confirmed);
            }
            Event::Stopped { name } => self.change(name, |election| {
                election.paused = false;
                election.operator_paused = false;
            }),
            Event::Gone { name } => self.change(name, |election| {
                election.candidates = election.candidates.saturating_sub(1);
            }),
            Event::Lock { what: LockEvent::Acquired { .. }, .. } => self.current().locks_held += 1,
            Event::Lock { what: LockEvent::Ended { .. }, .. } => {
                let mut current = self.current();
                current.locks_held = current.locks_held.saturating_sub(1);
            }
            Event::Job { name, job, what } => self.change_job(name, job, what),
            _ => {}
        }
    }

    fn change_job(&self, name: &Name, job: &Name, what: &JobEvent) {
        let jobs = &mut self.current().jobs;
        match what {
            JobEvent::Registered => _ = jobs.entry(Name::clone(name)).or_default().entry(Name::clone(job)).or_default(),
            JobEvent::Removed => _ = jobs.get_mut(name).and_then(|jobs| jobs.remove(job)),
            JobEvent::Recorded(gauges) => {
                // The last run of a removed job must not bring its gauges back.
                if let Some(known) = jobs.get_mut(name).and_then(|jobs| jobs.get_mut(job)) {
                    // A leader of an earlier release keeps the latest runs only.
                    *known = JobGauges { last_success: gauges.last_success.max(known.last_success), ..*gauges };
                }
            }
            _ => {}
        }
    }

    fn change(&self, name: &Name, change: impl FnOnce(&mut ElectionState)) {
        let mut current = self.current();
        if !current.elections.contains_key(name) {
            current.elections.insert(Name::clone(name), ElectionState::default());
        }
        if let Some(election) = current.elections.get_mut(name) {
            change(election);
            // A service may build electors for more and more names: those without a candidate must not pile up.
            if election.candidates == 0 && election.leading == 0 {
                current.elections.remove(name);
                current.jobs.remove(name);
            }
        }
    }

    /// `None` if this client has no candidate in the election (any more).
    pub(super) fn election(&self, name: &Name) -> Option<ElectionState> {
        self.current().elections.get(name).copied()
    }

    pub(super) fn names(&self) -> Vec<Name> {
        self.current().elections.keys().cloned().collect()
    }

    /// `None` if this client has no schedule with the job (any more).
    pub(super) fn job(&self, name: &Name, job: &Name) -> Option<JobGauges> {
        self.current().jobs.get(name)?.get(job).copied()
    }

    /// All scheduled jobs, each with its election.
    pub(super) fn jobs(&self) -> Vec<(Name, Name)> {
        let current = self.current();
        let jobs = current.jobs.iter().flat_map(|(name, jobs)| jobs.keys().map(move |job| (name, job)));
        jobs.map(|(name, job)| (Name::clone(name), Name::clone(job))).collect()
    }

    pub(super) fn locks_held(&self) -> u32 {
        self.current().locks_held
    }
}
