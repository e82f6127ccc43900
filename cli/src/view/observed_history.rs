//! The terms and heartbeats of an election that this process has observed itself.
//!
//! An election with an elector or an observer is observed through statuses and transitions. An election of `ui` or
//! `top` is observed by polling its record.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{LockRecord, PastTerm, ReleaseOutcome, Status, Transition};
use tokio::time::Instant;

use super::lease::{RemainingLease, Renewal};
use super::liveness::{LeaseEnd, Liveness, ObservedLease, RecordRead, StatusTracker};
use super::polled_term::PolledTerm;
use super::terms::{self, CurrentLeadership, MAX_TERMS, Term, age};

/// How many heartbeats are kept. With the default timing, they cover ten minutes.
const MAX_RENEWALS: usize = 240;

/// A term that a transition has reported. Transitions add two things to the status samples: the reasons why this
/// process's own terms ended, and terms that were too short to appear in a sample.
#[derive(Debug, Clone)]
struct TransitionTerm {
    term: Term,
    began: Instant,
    demoted: Option<Instant>,
}

/// All queues are ordered oldest first.
#[derive(Debug, Clone)]
pub(super) struct ObservedHistory {
    pub(super) tracker: StatusTracker,
    /// The leases that came before the tracker's latest lease.
    earlier_leases: VecDeque<ObservedLease>,
    transition_terms: VecDeque<TransitionTerm>,
    /// The terms of an election that is polled because it has no status.
    polled_terms: VecDeque<PolledTerm>,
    /// The latest read of an election that is polled. Always `None` for an election with a status.
    pub(super) last_poll: Option<RecordRead>,
    renewals: VecDeque<Renewal>,
    /// How many heartbeats and changes of leader were observed.
    pub(super) heartbeat_count: u64,
    /// When the last transition or change of leader was observed.
    pub(super) changed: Option<Instant>,
    /// When a snapshot last showed the election as paused.
    pub(super) last_paused: Option<Instant>,
    /// Whether terms may be missing, because this process fell behind and lost transitions.
    pub(super) has_gaps: bool,
}

impl ObservedHistory {
    /// `poll_period` is how often the elector or observer reads a free record.
    pub(super) fn new(poll_period: Duration) -> Self {
        Self {
            tracker: StatusTracker::new(poll_period),
            earlier_leases: VecDeque::new(),
            transition_terms: VecDeque::new(),
            polled_terms: VecDeque::new(),
            last_poll: None,
            renewals: VecDeque::new(),
            heartbeat_count: 0,
            changed: None,
            last_paused: None,
            has_gaps: false,
        }
    }

    /// `own_name` is the owner name of this process.
    pub(super) fn on_transition(&mut self, own_name: &str, transition: &Transition) {
        let now = Instant::now();
        self.changed = Some(now);

        let own_term = self.transition_terms.iter_mut().rfind(|reported| reported.term.owner == own_name);
        match (transition, own_term) {
            (Transition::Elected { fencing_token, .. }, _) => {
                self.add_transition_term(Term::new(own_name, Some(*fencing_token), None));
            }
            (Transition::LeaderChanged { leader: Some(leader), .. }, _) => {
                self.add_transition_term(Term::from_leader(leader));
            }
            (Transition::Demoted { reason, .. }, Some(own)) => {
                own.term.end_reason = Some(*reason);
                own.demoted = Some(now);
            }
            (Transition::Released { outcome, .. }, Some(own)) => own.term.release = Some(*outcome),
            (Transition::Missed(_), _) => self.has_gaps = true,
            _ => {}
        }
    }

    fn add_transition_term(&mut self, term: Term) {
        // The same term is reported again when its leader changes the advertised data, and after an outage.
        let is_known = self.transition_terms.iter().any(|reported| reported.term.is_same(&term));
        if term.fencing_token.is_some() && !is_known {
            let reported = TransitionTerm { term, began: Instant::now(), demoted: None };
            push_bounded(&mut self.transition_terms, reported, MAX_TERMS);
        }
    }

    /// Records the heartbeat or the new term that `status` shows. `full_lease` is the time that a lease has left just
    /// after a heartbeat.
    pub(super) fn on_status(&mut self, status: &Arc<Status>, full_lease: Duration) {
        let before = self.tracker.lease.clone();
        let replaced = self.tracker.on_status(status, full_lease);
        let Some(lease) = &self.tracker.lease else { return };

        let (Some(before), None) = (before, &replaced) else {
            // A new term has begun.
            self.heartbeat_count += 1;
            self.changed = Some(Instant::now());
            if let Some(replaced) = replaced {
                push_bounded(&mut self.earlier_leases, replaced, MAX_TERMS);
            }
            return;
        };
        if before.heartbeat == lease.heartbeat {
            return;
        }

        self.heartbeat_count += 1;
        // If this process may have missed the previous heartbeat, it can't tell how much of the lease was left.
        if before.is_heartbeat_latest
            && let Some(at) = lease.heartbeat
        {
            let remaining = RemainingLease { left: before.expires.saturating_duration_since(at), full: full_lease };
            push_bounded(&mut self.renewals, Renewal::heartbeat(at, remaining), MAX_RENEWALS);
        }
    }

    /// Records the heartbeat or the new term that `read` shows, for an election that has no status.
    pub(super) fn on_poll(&mut self, read: &RecordRead) {
        if self.last_poll.as_ref().is_some_and(|last| last.sent >= read.sent) {
            return;
        }
        if let Some(before) = self.last_poll.replace(read.clone()) {
            let has_become_inactive = before.is_active() && !read.is_active();
            if has_become_inactive || term_state(&before) != term_state(read) {
                self.changed = Some(Instant::now());
            }
            if before.held_record().map(LockRecord::version) != read.held_record().map(LockRecord::version) {
                self.heartbeat_count += 1;
            }
        }

        if let Some(term) = self.polled_terms.back_mut().filter(|term| term.is_open())
            && let Some(renewal) = term.on_read(read)
        {
            push_bounded(&mut self.renewals, renewal, MAX_RENEWALS);
        }
        if !self.polled_terms.back().is_some_and(PolledTerm::is_open)
            && let Some(term) = PolledTerm::new(read)
        {
            push_bounded(&mut self.polled_terms, term, MAX_TERMS);
        }
    }

    /// The observed heartbeats, oldest first.
    pub(super) fn renewals(&self) -> Vec<Renewal> {
        self.renewals.iter().copied().collect()
    }

    /// Merges the observed terms with `recorded`, the ended terms in the table. The latest term comes first.
    pub(super) fn terms(
        &self,
        recorded: &[PastTerm],
        read: Option<&RecordRead>,
        current: CurrentLeadership,
    ) -> Vec<Term> {
        if self.last_poll.is_some() {
            let observed = self.polled_terms.iter().filter_map(|term| term.to_term(current.liveness));
            return terms::merge(observed.collect(), recorded, current);
        }

        let mut observed: Vec<Term> = self.leases().map(|lease| term_of_lease(lease, read)).collect();
        let has_open_lease = self.tracker.lease.as_ref().is_some_and(|lease| lease.end.is_none());
        if has_open_lease
            && current.liveness == Liveness::Alive
            && let Some(latest) = observed.last_mut()
        {
            latest.is_alive = true;
        }
        self.merge_transition_terms(&mut observed);

        // If the holder was already dead when this process started, no status has shown its end. Use the direct read.
        if current.liveness == Liveness::Silent
            && let Some(read) = read
            && !self.leases().any(|lease| lease.is_term_in(read) && lease.end.is_some())
            && let Some(dead) = Term::from_read(read)
        {
            observed.retain(|term| term.owner != dead.owner || term.fencing_token != dead.fencing_token);
            observed.push(dead);
        }
        terms::merge(observed, recorded, current)
    }

    fn leases(&self) -> impl Iterator<Item = &ObservedLease> {
        self.earlier_leases.iter().chain(&self.tracker.lease)
    }

    /// Adds the terms that only transitions have reported, and the ends of this process's own terms.
    fn merge_transition_terms(&self, observed: &mut Vec<Term>) {
        for reported in &self.transition_terms {
            if !observed.iter().any(|term| term.is_same(&reported.term)) {
                let acquired_ago = age(reported.term.acquired_at.as_deref()).unwrap_or_default();
                let began_ago = reported.began.elapsed().max(acquired_ago);
                observed.push(Term { began_ago, ..reported.term.clone() });
            }

            if let Some(demoted) = reported.demoted
                && let Some(term) = observed.iter_mut().find(|term| term.is_same(&reported.term))
            {
                // Keep the earlier end, because a suspended process receives its demotion late.
                term.ended_ago = term.ended_ago.max(Some(demoted.elapsed()));
                term.is_end_known = true;
                term.end_reason = reported.term.end_reason;
                term.release = reported.term.release;
            }
        }
    }
}

/// The owner and the fencing token in the record, and whether the record is released.
fn term_state(read: &RecordRead) -> Option<(&str, Option<u64>, bool)> {
    let record = read.record.as_deref()?;
    Some((record.owner(), record.fencing_token(), record.is_released()))
}

fn term_of_lease(lease: &ObservedLease, read: Option<&RecordRead>) -> Term {
    let mut term = Term::from_leader(&lease.leader);

    // The leader's timestamp is more precise than this process's reads, but its clock may be wrong. So the start is
    // clamped to the interval in which the reads show that the term began.
    let min_age = lease.first_seen.elapsed();
    let max_age = lease.began_within.map_or(Duration::MAX, |time| min_age + time);
    let age_by_read = read.filter(|read| lease.is_term_in(read)).and_then(RecordRead::acquired_ago);
    let age_by_timestamp = age_by_read.or_else(|| age(term.acquired_at.as_deref()));
    term.began_ago = age_by_timestamp.map_or(min_age, |age| age.clamp(min_age, max_age));

    term.seen_alive_ago = lease.alive_at.map(|alive_at| alive_at.elapsed());
    if lease.is_heartbeat_latest {
        term.last_heartbeat_ago = lease.heartbeat.map(|heartbeat| heartbeat.elapsed());
    }

    match lease.end {
        Some((_, at)) if lease.is_own => {
            term.ended_ago = Some(at.min(lease.expires).elapsed());
            term.is_end_known = true;
        }
        // The guard process of a killed leader releases the lease too, so only the table's history tells why and when
        // the term has ended. Terms without a fencing token are not in that history.
        Some((LeaseEnd::Released, at)) if term.fencing_token.is_some() => term.ended_ago = Some(at.elapsed()),
        Some((LeaseEnd::Released, at)) => {
            term.ended_ago = Some(at.elapsed());
            term.is_end_known = true;
            term.is_seen_released = true;
        }
        Some((LeaseEnd::Expired(last_write), _)) => {
            term.release = Some(ReleaseOutcome::Expired);
            if let Some(last_write) = last_write {
                term.seen_alive_ago = Some(last_write.elapsed());
                term.last_heartbeat_ago = term.seen_alive_ago;
            }
        }
        Some((LeaseEnd::Unknown, _)) | None => {}
    }
    term
}

/// Appends `item`, and drops the oldest item if the queue is full.
fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, capacity: usize) {
    if queue.len() == capacity {
        queue.pop_front();
    }
    queue.push_back(item);
}
