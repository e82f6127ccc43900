//! The terms of an election: those that this process has seen, and those that the table has.

use std::collections::VecDeque;
use std::time::Duration;

use dynamo_elector::{EndReason, LeaderInfo, PastTerm, ReleaseOutcome, Transition};
use tokio::time::Instant;

use crate::output::{ms_since, span};

/// How many terms are kept.
const CAPACITY: usize = 50;

/// A term, as `history`, the server, the pages and `top` show it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Term {
    pub(crate) owner: String,
    pub(crate) fencing_token: Option<u64>,
    /// By the wall clocks of leaders.
    pub(crate) acquired_at: Option<String>,
    pub(crate) ended_at: Option<String>,
    /// How long ago it began and ended: as this process saw it if `is_seen`, else by those clocks.
    pub(crate) began: Duration,
    pub(crate) ended: Option<Duration>,
    pub(crate) is_seen: bool,
    /// `false`: it may have ended before `ended`.
    pub(crate) is_end_known: bool,
    pub(crate) end_reason: Option<EndReason>,
    pub(crate) release: Option<ReleaseOutcome>,
}

impl Term {
    /// One that lasts, and is seen now.
    pub(crate) fn new(owner: &str, fencing_token: Option<u64>, acquired_at: Option<String>) -> Self {
        Self {
            owner: owner.to_owned(),
            fencing_token,
            acquired_at,
            is_seen: true,
            is_end_known: true,
            ..Self::default()
        }
    }

    pub(crate) fn recorded(past: &PastTerm) -> Self {
        let ended = age(past.ended_at.as_deref());
        Self {
            ended_at: past.ended_at.clone(),
            began: age(past.acquired_at.as_deref()).or(ended).unwrap_or_default(),
            ended: Some(ended.unwrap_or_default()),
            is_seen: false,
            is_end_known: ended.is_some(),
            end_reason: past.end_reason,
            release: Some(if past.is_released { ReleaseOutcome::Released } else { ReleaseOutcome::Expired }),
            ..Self::new(&past.owner, past.fencing_token, past.acquired_at.clone())
        }
    }

    pub(crate) fn end(&self) -> Option<End> {
        self.ended.map(|_| match (self.end_reason, self.release) {
            (Some(reason), _) => End::Reason(reason),
            (None, Some(ReleaseOutcome::Expired)) => End::LeaseExpired,
            (None, Some(ReleaseOutcome::Released)) => End::ReleasedByAnother,
            (None, _) => End::Released,
        })
    }

    /// Such as `at most 3.2 s`.
    pub(crate) fn length(&self) -> String {
        let bound = if self.is_end_known { "" } else { "at most " };
        format!("{bound}{}", span(self.began.saturating_sub(self.ended.unwrap_or_default())))
    }
}

pub(super) fn age(time: Option<&str>) -> Option<Duration> {
    time.and_then(ms_since).map(Duration::from_millis)
}

/// Why a term has ended, as far as this process knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Reason(EndReason),
    Released,
    /// By an operator, or by a client that records no reason.
    ReleasedByAnother,
    /// The leader sent no more heartbeats.
    LeaseExpired,
}

impl End {
    /// Whether the leader did not choose it.
    pub(crate) fn is_forced(self) -> bool {
        match self {
            Self::Reason(reason) => reason.is_forced(),
            Self::LeaseExpired => true,
            Self::Released | Self::ReleasedByAnother => false,
        }
    }

    /// The same in all views. The holder of a lock does not resign, and nothing records how its work has ended.
    pub(crate) fn text(self, is_lock: bool) -> String {
        match self {
            Self::Reason(EndReason::Resigned) if is_lock => "released".to_owned(),
            Self::Reason(reason) => reason.as_str().replace('_', " "),
            Self::LeaseExpired => "crashed or cut off".to_owned(),
            Self::Released => "released".to_owned(),
            Self::ReleasedByAnother => "released by another".to_owned(),
        }
    }
}

/// The terms that this process has seen.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    terms: VecDeque<Term>,
    /// The moment from which their ages count.
    at: Option<Instant>,
    /// Whether terms may be missing, because this process was too slow.
    pub(crate) has_gaps: bool,
}

impl History {
    /// `leader` has what the transitions of this process' own terms lack.
    pub(crate) fn add(&mut self, owner: &str, leader: Option<&LeaderInfo>, transition: &Transition) {
        match transition {
            Transition::Elected { fencing_token, .. } => {
                let token = Some(*fencing_token);
                let info = leader.filter(|leader| leader.fencing_token == token);
                self.begin(Term::new(owner, token, info.and_then(|leader| leader.acquired_at.clone())));
            }
            Transition::Demoted { reason, .. } => {
                self.end();
                self.with_latest(|term| term.end_reason = Some(*reason));
            }
            Transition::Released { outcome, .. } => self.with_latest(|term| term.release = Some(*outcome)),
            Transition::LeaderChanged { leader: None, .. } => self.end(),
            Transition::LeaderChanged { leader: Some(leader), .. } => self.see(leader),
            Transition::Missed(_) => self.has_gaps = true,
            _ => {}
        }
    }

    /// Another process leads, perhaps for some time already.
    pub(crate) fn see(&mut self, leader: &LeaderInfo) {
        let term = Term::new(&leader.owner, leader.fencing_token, leader.acquired_at.clone());
        let is_known = self.terms.back().is_some_and(|latest| {
            latest.ended.is_none() && (&latest.owner, latest.fencing_token) == (&term.owner, term.fencing_token)
        });
        // A leader may also change what it advertises.
        if !is_known {
            self.begin(term);
        }
    }

    fn begin(&mut self, term: Term) {
        self.end();
        self.terms.push_back(term);
        if self.terms.len() > CAPACITY {
            self.terms.pop_front();
        }
    }

    fn end(&mut self) {
        (self.terms, self.at) = (self.aged().collect(), Some(Instant::now()));
        self.with_latest(|term| _ = term.ended.get_or_insert_default());
    }

    /// With their ages by now.
    fn aged(&self) -> impl DoubleEndedIterator<Item = Term> {
        let passed = self.at.map(|at| at.elapsed()).unwrap_or_default();
        let older = move |age| age + passed;
        self.terms.iter().map(move |term| Term {
            began: older(term.began),
            ended: term.ended.map(older),
            ..term.clone()
        })
    }

    fn with_latest(&mut self, change: impl FnOnce(&mut Term)) {
        if let Some(term) = self.terms.back_mut() {
            change(term);
        }
    }

    /// Latest first. `recorded`: the ended terms in the table.
    pub(crate) fn terms(&self, recorded: &[PastTerm]) -> Vec<Term> {
        let mut terms: Vec<Term> = self.aged().rev().collect();
        for past in recorded.iter().rev().map(Term::recorded) {
            let is_same = |term: &&mut Term| (term.fencing_token, &term.owner) == (past.fencing_token, &past.owner);
            match terms.iter_mut().filter(|term| term.is_seen && term.fencing_token.is_some()).find(is_same) {
                Some(term) => {
                    (term.end_reason, term.release) =
                        (term.end_reason.or(past.end_reason), term.release.or(past.release));
                }
                None if past.acquired_at.is_some() || past.is_end_known => terms.push(past),
                // Nobody knows when it was.
                None => {}
            }
        }
        terms.sort_by_key(|term| term.began);
        terms.truncate(CAPACITY);
        for next in 1..terms.len() {
            // Nobody saw its end, but another term has followed.
            if terms[next].ended.is_none() || !terms[next].is_end_known {
                (terms[next].ended, terms[next].is_end_known) = (Some(terms[next - 1].began), false);
            }
        }
        terms
    }
}
