//! What this process remembers of an election.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{LockRecord, PastTerm, ReleaseOutcome, Status, Transition};
use tokio::time::Instant;

use super::lease::{RemainingLease, Renewal};
use super::liveness::{LeaseEnd, Liveness, ObservedLease, RecordRead, StatusTracker};
use super::polled_term::PolledTerm;
use super::terms::{self, CAPACITY, CurrentLeadership, Term, age};

/// How many heartbeats are kept: ten minutes of the default timing.
const MAX_RENEWALS: usize = 240;

/// A term as the transitions have it. They know how own terms ended, and have terms that were too short for a sample.
#[derive(Debug, Clone)]
struct TransitionTerm {
    term: Term,
    began: Instant,
    demoted: Option<Instant>,
}

#[derive(Debug, Clone)]
pub(super) struct ObservedHistory {
    pub(super) witness: StatusTracker,
    /// The leases before that of the witness, oldest first.
    earlier: VecDeque<ObservedLease>,
    told: VecDeque<TransitionTerm>,
    /// For an election without a status: the terms that reads have shown, oldest first, and the last of those reads.
    read_terms: VecDeque<PolledTerm>,
    pub(super) last_read: Option<RecordRead>,
    renewals: VecDeque<Renewal>,
    /// How many heartbeats and changes of leaders were seen.
    pub(super) beats: u64,
    /// When the last transition was seen.
    pub(super) changed: Option<Instant>,
    /// Whether terms may be missing, because this process was too slow.
    pub(super) has_gaps: bool,
}

impl ObservedHistory {
    /// `poll`: how often a free record is read.
    pub(super) fn new(poll: Duration) -> Self {
        Self {
            witness: StatusTracker::new(poll),
            earlier: VecDeque::new(),
            told: VecDeque::new(),
            read_terms: VecDeque::new(),
            last_read: None,
            renewals: VecDeque::new(),
            beats: 0,
            changed: None,
            has_gaps: false,
        }
    }

    /// `owner` is this process.
    pub(super) fn add(&mut self, owner: &str, transition: &Transition) {
        let now = Instant::now();
        self.changed = Some(now);
        let own = self.told.iter_mut().rfind(|told| told.term.owner == owner);
        match (transition, own) {
            (Transition::Elected { fencing_token, .. }, _) => self.tell(Term::new(owner, Some(*fencing_token), None)),
            (Transition::LeaderChanged { leader: Some(leader), .. }, _) => self.tell(Term::of_leader(leader)),
            (Transition::Demoted { reason, .. }, Some(own)) => {
                (own.term.end_reason, own.demoted) = (Some(*reason), Some(now));
            }
            (Transition::Released { outcome, .. }, Some(own)) => own.term.release = Some(*outcome),
            (Transition::Missed(_), _) => self.has_gaps = true,
            _ => {}
        }
    }

    fn tell(&mut self, term: Term) {
        // A leader is reported again if it changes what it advertises, and after a blind time.
        if term.fencing_token.is_some() && !self.told.iter().any(|told| told.term.is_same(&term)) {
            keep(&mut self.told, TransitionTerm { term, began: Instant::now(), demoted: None }, CAPACITY);
        }
    }

    /// Looks at the lease. `full` is what is left of it just after a heartbeat.
    pub(super) fn sample(&mut self, status: &Arc<Status>, full: Duration) {
        let before = self.witness.lease.clone();
        let replaced = self.witness.sample(status, full);
        let Some(lease) = &self.witness.lease else { return };
        match before.filter(|_| replaced.is_none()) {
            None => (self.beats, self.changed) = (self.beats + 1, Some(Instant::now())),
            Some(before) if before.beat != lease.beat => {
                self.beats += 1;
                // After a heartbeat that was not seen coming, nobody knows how much was left.
                if let Some(at) = lease.beat.filter(|_| before.is_beat_last) {
                    let margin = RemainingLease { left: before.until.saturating_duration_since(at), full }.share();
                    keep(&mut self.renewals, Renewal { at, margin }, MAX_RENEWALS);
                }
            }
            Some(_) => {}
        }
        if let Some(replaced) = replaced {
            keep(&mut self.earlier, replaced, CAPACITY);
        }
    }

    /// Takes the latest read of an election that has no status.
    pub(super) fn note_read(&mut self, look: &RecordRead) {
        if self.last_read.as_ref().is_some_and(|last| last.sent >= look.sent) {
            return;
        }
        if let Some(before) = self.last_read.replace(look.clone()) {
            let has_fallen_silent = before.is_active() && !look.is_active();
            if has_fallen_silent || term_in(&before) != term_in(look) {
                self.changed = Some(Instant::now());
            }
            if before.held().map(LockRecord::version) != look.held().map(LockRecord::version) {
                self.beats += 1;
            }
        }

        if let Some(term) = self.read_terms.back_mut().filter(|term| term.is_open())
            && let Some(renewal) = term.note(look)
        {
            keep(&mut self.renewals, renewal, MAX_RENEWALS);
        }
        if !self.read_terms.back().is_some_and(PolledTerm::is_open)
            && let Some(term) = PolledTerm::new(look)
        {
            keep(&mut self.read_terms, term, CAPACITY);
        }
    }

    /// Oldest first.
    pub(super) fn renewals(&self) -> Vec<Renewal> {
        self.renewals.iter().copied().collect()
    }

    /// Latest first. `recorded`: the ended terms in the table.
    pub(super) fn terms(
        &self,
        recorded: &[PastTerm],
        look: Option<&RecordRead>,
        present: CurrentLeadership,
    ) -> Vec<Term> {
        if self.last_read.is_some() {
            let seen = self.read_terms.iter().filter_map(|term| term.term(present.liveness));
            return terms::merge(seen.collect(), recorded, present);
        }

        let leases = self.earlier.iter().chain(&self.witness.lease);
        let mut seen: Vec<Term> = leases.clone().map(|lease| term_of(lease, look)).collect();
        let leader = self.witness.lease.as_ref().filter(|lease| lease.end.is_none());
        if let Some(latest) = seen.last_mut().filter(|_| leader.is_some() && present.liveness == Liveness::Alive) {
            latest.is_alive = true;
        }
        for told in &self.told {
            if !seen.iter().any(|term| term.is_same(&told.term)) {
                let began = told.began.elapsed().max(age(told.term.acquired_at.as_deref()).unwrap_or_default());
                seen.push(Term { began_ago: began, ..told.term.clone() });
            }
            if let Some((term, demoted)) = seen.iter_mut().find(|term| term.is_same(&told.term)).zip(told.demoted) {
                // A process that was suspended learns of its end late.
                term.ended_ago = term.ended_ago.max(Some(demoted.elapsed()));
                (term.end_reason, term.release, term.is_end_known) = (told.term.end_reason, told.term.release, true);
            }
        }
        // No observer has seen the end of a holder that was dead from the start.
        let is_unseen = |look: &&RecordRead| !leases.clone().any(|lease| lease.is_in(look) && lease.end.is_some());
        if let Some(dead) =
            look.filter(is_unseen).and_then(Term::from_read).filter(|_| present.liveness == Liveness::Silent)
        {
            seen.retain(|term| (&term.owner, term.fencing_token) != (&dead.owner, dead.fencing_token));
            seen.push(dead);
        }
        terms::merge(seen, recorded, present)
    }
}

/// The owner and fencing token of the latest term, and whether it was released.
fn term_in(look: &RecordRead) -> Option<(&str, Option<u64>, bool)> {
    let record = look.record.as_deref()?;
    Some((record.owner(), record.fencing_token(), record.is_released()))
}

fn term_of(lease: &ObservedLease, look: Option<&RecordRead>) -> Term {
    let (mut term, seen) = (Term::of_leader(&lease.leader), lease.first_seen.elapsed());
    // The leader's clock is more exact than our reads, but counts only as far as they allow.
    let earliest = lease.began_within.map_or(Duration::MAX, |time| seen + time);
    let read = look.filter(|look| lease.is_in(look)).and_then(RecordRead::acquired_ago);
    term.began_ago = read.or_else(|| age(term.acquired_at.as_deref())).map_or(seen, |age| age.clamp(seen, earliest));
    term.seen_alive_ago = lease.beat.map(|beat| beat.elapsed());
    term.last_beat = term.seen_alive_ago.filter(|_| lease.is_beat_last);
    match lease.end {
        Some((_, at)) if lease.is_own => {
            (term.ended_ago, term.is_end_known) = (Some(at.min(lease.until).elapsed()), true)
        }
        Some((LeaseEnd::Released, at)) => {
            (term.ended_ago, term.is_end_known, term.is_seen_released) = (Some(at.elapsed()), true, true);
        }
        Some((LeaseEnd::Expired(written), _)) => {
            term.release = Some(ReleaseOutcome::Expired);
            term.last_beat = term.last_beat.or_else(|| written.map(|at| at.elapsed()));
        }
        Some((LeaseEnd::Unknown, _)) | None => {}
    }
    term
}

fn keep<T>(latest: &mut VecDeque<T>, item: T, capacity: usize) {
    if latest.len() == capacity {
        latest.pop_front();
    }
    latest.push_back(item);
}
