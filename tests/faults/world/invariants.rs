//! The invariants of every run, whatever its workload. A violation is recorded, and the run continues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use dynamo_elector::{Elector, Leadership, LeadershipView};
use tokio::time::Instant;

use super::journal::Journal;

/// For how long the check of mutual exclusion counts a leader's work as active.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acts {
    /// The work counts as active only while its lease is valid. It may run longer, and then relies on fencing.
    WhileValid,
    /// The work stops when its lease is no longer valid, so it must have stopped before the next term begins (I5).
    UntilItEnds,
}

/// Why a process is exempt from mutual exclusion for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// The process may consider an expired lease valid (A5). Its writes with a stale fencing token must still fail.
    WrongClock,
    /// The process knows that its lease has expired, but its work has not been polled since, and so could not stop.
    Suspended,
}

#[derive(Debug)]
struct Work {
    leadership: LeadershipView,
    acts: Acts,
}

#[derive(Debug, Default)]
struct Election {
    /// The electors by the name of their process, including processes that have crashed.
    electors: BTreeMap<String, Elector>,
    /// The running work by the name of its process.
    work: BTreeMap<String, Work>,
    /// The fencing tokens of all terms, in order.
    fencing_tokens: Vec<u64>,
}

#[derive(Debug)]
pub(crate) struct Invariants {
    pub(crate) journal: Journal,
    elections: Mutex<BTreeMap<String, Election>>,
    /// When each exemption expires. The key is the name of the process and the reason for the exemption.
    excuses: Mutex<BTreeMap<(String, Excuse), Instant>>,
    violations: Mutex<Vec<String>>,
}

/// The work of a term owns this guard while it runs. Until the guard is dropped, [`Invariants`] holds the term's
/// `LeadershipView`, which delays the release of the lease.
pub(crate) struct WorkGuard {
    invariants: Arc<Invariants>,
    election: String,
    process: String,
}

impl Drop for WorkGuard {
    fn drop(&mut self) {
        // Binding the removed work to a variable drops its `LeadershipView` only after the mutex is unlocked.
        let _work = self.invariants.with_election(&self.election, |election| election.work.remove(&self.process));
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

    fn with_election<T>(&self, election: &str, act: impl FnOnce(&mut Election) -> T) -> T {
        act(self.elections.lock().unwrap().entry(election.to_owned()).or_default())
    }

    /// Records the transitions of this elector, and checks its terms from now on.
    pub(super) fn watch(self: &Arc<Self>, process: &str, elector: &Elector) {
        let invariants = Arc::clone(self);
        let process_name = process.to_owned();
        let election = elector.name().to_owned();
        self.journal.follow(process, elector, move |token| invariants.check_new_term(&election, &process_name, token));

        self.with_election(elector.name(), |election| election.electors.insert(process.to_owned(), elector.clone()));
    }

    /// Notes that the work of a term begins, and checks that the term has not ended (I5). Call this in the first poll of
    /// the work. The work ends when the returned guard is dropped.
    pub(crate) fn begin_work(
        self: &Arc<Self>,
        election: &str,
        process: &str,
        leadership: &Leadership,
        acts: Acts,
    ) -> WorkGuard {
        let end_reason = leadership.end_reason();
        if end_reason.is_some() || !leadership.is_valid() {
            let token = leadership.fencing_token();
            self.report_violation(format!("{process} begins work in term {token}, which has ended: {end_reason:?}"));
        }

        let work = Work { leadership: leadership.view(), acts };
        self.with_election(election, |election| election.work.insert(process.to_owned(), work));
        WorkGuard { invariants: Arc::clone(self), election: election.to_owned(), process: process.to_owned() }
    }

    /// Exempts the process at least until `until`.
    pub(super) fn excuse(&self, process: &str, excuse: Excuse, until: Instant) {
        let mut excuses = self.excuses.lock().unwrap();
        let expires_at = excuses.entry((process.to_owned(), excuse)).or_insert(until);
        *expires_at = until.max(*expires_at);
    }

    pub(super) fn is_excused(&self, process: &str, excuse: Excuse) -> bool {
        self.excuses.lock().unwrap().get(&(process.to_owned(), excuse)).is_some_and(|until| Instant::now() < *until)
    }

    /// Checks that each election has at most one process that reports itself as leader or has active work (I1).
    pub(super) fn check_exclusion(&self) {
        for (name, election) in &*self.elections.lock().unwrap() {
            self.check_election(name, election);
        }
    }

    /// Checks mutual exclusion in one election.
    pub(super) fn check_exclusion_in(&self, name: &str) {
        self.with_election(name, |election| self.check_election(name, election));
    }

    fn check_election(&self, name: &str, election: &Election) {
        let mut acting = BTreeSet::new();
        for (process, work) in &election.work {
            let acts_without_lease = work.acts == Acts::UntilItEnds && !self.is_excused(process, Excuse::Suspended);
            if work.leadership.is_valid() || acts_without_lease {
                acting.insert(process);
            }
        }
        for (process, elector) in &election.electors {
            if elector.status().latest().is_leader() {
                acting.insert(process);
            }
        }

        acting.retain(|process| !self.is_excused(process, Excuse::WrongClock));
        if acting.len() > 1 {
            self.report_violation(format!("{acting:?} act in {name} at the same time"));
        }
    }

    /// Records a new term, and checks that its fencing token is above those of all earlier terms (I2).
    pub(super) fn check_new_term(&self, election: &str, process: &str, token: u64) {
        let highest = self.highest_token(election);
        self.with_election(election, |election| election.fencing_tokens.push(token));

        if token <= highest && !self.is_excused(process, Excuse::WrongClock) {
            self.report_violation(format!(
                "a term of {election} has the fencing token {token}, after one had {highest}"
            ));
        }
    }

    /// The highest fencing token of the election's terms so far, or 0 before the first term.
    pub(crate) fn highest_token(&self, election: &str) -> u64 {
        self.with_election(election, |election| election.fencing_tokens.iter().copied().max().unwrap_or(0))
    }

    /// How many terms have begun, in all elections.
    pub(crate) fn terms(&self) -> usize {
        self.elections.lock().unwrap().values().map(|election| election.fencing_tokens.len()).sum()
    }
}
