//! What must hold in every run, whatever its workload. A violation is recorded, and the run goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use dynamo_elector::{Elector, Leadership, LeadershipView};
use tokio::time::Instant;

use super::journal::Journal;

/// When work counts as acting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acts {
    /// The work may outlast its lease, and relies on fencing then.
    WhileValid,
    /// The work stops when its lease is no longer valid, so it must have stopped before the next term begins (I5).
    UntilItEnds,
}

/// Why exclusion does not cover a process for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// It may consider an expired lease valid (A5). The fence still covers it.
    WrongClock,
    /// It knows that its lease has expired, but its work has had no time to stop.
    Suspended,
}

#[derive(Debug, Default)]
struct Election {
    /// By the name of their process, with those that have crashed.
    electors: BTreeMap<String, Elector>,
    work: BTreeMap<String, (LeadershipView, Acts)>,
    /// The fencing tokens of all terms, in order.
    terms: Vec<u64>,
}

#[derive(Debug)]
pub(crate) struct Invariants {
    pub(crate) journal: Journal,
    elections: Mutex<BTreeMap<String, Election>>,
    /// Until when each process has each excuse.
    excuses: Mutex<BTreeMap<(String, Excuse), Instant>>,
    violations: Mutex<Vec<String>>,
}

/// Exists for as long as the work of a term. It has a view, so the lease is not released before it is dropped.
pub(crate) struct Working {
    invariants: Arc<Invariants>,
    election: String,
    process: String,
}

impl Drop for Working {
    fn drop(&mut self) {
        // The view is dropped outside the lock.
        let _work = self.invariants.with(&self.election, |election| election.work.remove(&self.process));
    }
}

impl Invariants {
    pub(super) fn new() -> Self {
        let journal = Journal::new();
        Self { journal, elections: Mutex::default(), excuses: Mutex::default(), violations: Mutex::default() }
    }

    pub(crate) fn report_violation(&self, what: String) {
        self.journal.line("!", &what);
        self.violations.lock().unwrap().push(what);
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.violations.lock().unwrap().clone()
    }

    fn with<T>(&self, election: &str, act: impl FnOnce(&mut Election) -> T) -> T {
        act(self.elections.lock().unwrap().entry(election.to_owned()).or_default())
    }

    /// Records the transitions of this elector, and checks its terms from now on.
    pub(super) fn watch(self: &Arc<Self>, process: &str, elector: &Elector) {
        let (invariants, name, election) = (Arc::clone(self), process.to_owned(), elector.name().to_owned());
        self.journal.follow(process, elector, move |token| invariants.elected(&election, &name, token));
        self.with(elector.name(), |election| election.electors.insert(process.to_owned(), elector.clone()));
    }

    /// The work of a term begins.
    pub(crate) fn work(
        self: &Arc<Self>,
        election: &str,
        process: &str,
        leadership: &Leadership,
        acts: Acts,
    ) -> Working {
        let (election, process) = (election.to_owned(), process.to_owned());
        self.with(&election, |election| election.work.insert(process.clone(), (leadership.view(), acts)));
        Working { invariants: Arc::clone(self), election, process }
    }

    pub(super) fn excuse(&self, process: &str, excuse: Excuse, until: Instant) {
        self.excuses.lock().unwrap().insert((process.to_owned(), excuse), until);
    }

    pub(super) fn is_excused(&self, process: &str, excuse: Excuse) -> bool {
        self.excuses.lock().unwrap().get(&(process.to_owned(), excuse)).is_some_and(|until| Instant::now() < *until)
    }

    /// I1: at most one process may act in each election at this moment, by its status or by its work.
    pub(super) fn check_exclusion(&self) {
        self.elections.lock().unwrap().iter().for_each(|(name, election)| self.check(name, election));
    }

    /// The same for one election.
    pub(super) fn check_exclusion_in(&self, name: &str) {
        self.with(name, |election| self.check(name, election));
    }

    fn check(&self, name: &str, election: &Election) {
        let at_work = election.work.iter().filter(|(process, (view, acts))| {
            view.is_valid() || *acts == Acts::UntilItEnds && !self.is_excused(process, Excuse::Suspended)
        });
        let leading = election.electors.iter().filter(|(_, elector)| elector.status().latest().is_leader());
        let acting = at_work.map(|(process, _)| process).chain(leading.map(|(process, _)| process));
        let acting: BTreeSet<&String> =
            acting.filter(|process| !self.is_excused(process, Excuse::WrongClock)).collect();
        if acting.len() > 1 {
            self.report_violation(format!("{acting:?} act in {name} at the same time"));
        }
    }

    /// I2: fencing tokens increase from term to term.
    fn elected(&self, election: &str, process: &str, token: u64) {
        let highest = self.highest_token(election);
        self.with(election, |election| election.terms.push(token));
        if token <= highest && !self.is_excused(process, Excuse::WrongClock) {
            self.report_violation(format!("{token} was elected after {highest} in {election}"));
        }
    }

    /// 0 before the first term.
    pub(crate) fn highest_token(&self, election: &str) -> u64 {
        self.with(election, |election| election.terms.iter().copied().max().unwrap_or(0))
    }

    /// How many terms have begun, in all elections.
    pub(crate) fn terms(&self) -> usize {
        self.elections.lock().unwrap().values().map(|election| election.terms.len()).sum()
    }
}
