//! The current values behind the gauges. Gauges follow this state instead of the events, so a dropped event cannot
//! leave a gauge wrong for good.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};

use super::event::{CandidateGauges, Event, JobEvent, JobGauges, LockEvent, Name};

/// The senders of events update this state, and the telemetry thread reads it. No user code runs under its lock, so the
/// keeper may take that lock (R10).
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

/// The combined state of all candidates that one client has in one election. Usually the client has one candidate.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct ElectionState {
    candidates: u32,
    /// How many of the candidates lead. The next three fields count the other [`CandidateGauges`] likewise.
    pub(super) leading: u32,
    pub(super) draining: u32,
    pub(super) paused: u32,
    pub(super) operator_paused: u32,
    /// The fencing token of the latest term that one of the candidates has won.
    pub(super) fencing_token: Option<u64>,
}

impl ElectionState {
    fn replace_gauges(&mut self, before: CandidateGauges, after: CandidateGauges) {
        let replace = |count: &mut u32, was_set: bool, is_set: bool| {
            *count = count.saturating_sub(u32::from(was_set)) + u32::from(is_set);
        };
        replace(&mut self.leading, before.is_leading, after.is_leading);
        replace(&mut self.draining, before.is_draining, after.is_draining);
        replace(&mut self.paused, before.is_paused, after.is_paused);
        replace(&mut self.operator_paused, before.is_operator_paused, after.is_operator_paused);
    }
}

impl GaugeState {
    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock()
    }

    /// Applies an event that is about to be sent.
    pub(super) fn apply(&self, event: &Event) {
        match event {
            Event::Registered { name } => self.change(name, |election| election.candidates += 1),
            Event::Gauges { name, before, after } => {
                self.change(name, |election| election.replace_gauges(*before, *after))
            }
            Event::Elected { name, token, .. } => self.change(name, |election| election.fencing_token = Some(*token)),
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
            JobEvent::Registered => {
                let election_jobs = jobs.entry(Name::clone(name)).or_default();
                election_jobs.entry(Name::clone(job)).or_default();
            }
            JobEvent::Removed => {
                if let Some(election_jobs) = jobs.get_mut(name) {
                    election_jobs.remove(job);
                }
            }
            JobEvent::Recorded(gauges) => {
                // Only registered jobs are updated, so that the last run of a removed job does not bring its gauges back.
                if let Some(known) = jobs.get_mut(name).and_then(|jobs| jobs.get_mut(job)) {
                    *known = *gauges;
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
        let Some(election) = current.elections.get_mut(name) else { return };
        change(election);

        // A service may keep building electors with new names. Elections without a candidate are removed, so that these
        // maps do not grow without bound.
        if election.candidates == 0 && election.leading == 0 {
            current.elections.remove(name);
            current.jobs.remove(name);
        }
    }

    /// Returns `None` if this client currently has no candidate in the election `name`.
    pub(super) fn election(&self, name: &Name) -> Option<ElectionState> {
        self.current().elections.get(name).copied()
    }

    pub(super) fn election_names(&self) -> Vec<Name> {
        self.current().elections.keys().cloned().collect()
    }

    /// Returns `None` if no schedule of this client currently has the job.
    pub(super) fn job(&self, name: &Name, job: &Name) -> Option<JobGauges> {
        self.current().jobs.get(name)?.get(job).copied()
    }

    /// All scheduled jobs, as pairs of the election's name and the job's name.
    pub(super) fn jobs(&self) -> Vec<(Name, Name)> {
        let current = self.current();
        let jobs = current.jobs.iter().flat_map(|(name, jobs)| jobs.keys().map(move |job| (name, job)));
        jobs.map(|(name, job)| (Name::clone(name), Name::clone(job))).collect()
    }

    pub(super) fn count_elections_and_jobs(&self) -> usize {
        let current = self.current();
        let jobs: usize = current.jobs.values().map(BTreeMap::len).sum();
        current.elections.len() + jobs
    }

    pub(super) fn locks_held(&self) -> u32 {
        self.current().locks_held
    }
}
