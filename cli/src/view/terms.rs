//! The terms of an election: those that this process has seen, and those that the table has.

use std::collections::VecDeque;

use dynamo_elector::{EndReason, LeaderInfo, PastTerm, ReleaseOutcome, Transition};
use serde::Serialize;
use tokio::time::Instant;

use crate::output::millis;
use crate::view::record::ms_since;

/// How many terms are kept.
const CAPACITY: usize = 50;

#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    terms: VecDeque<Term>,
    /// Whether terms may be missing, because this process was too slow.
    has_gaps: bool,
}

#[derive(Debug, Clone)]
struct Term {
    owner: String,
    fencing_token: Option<u64>,
    acquired_at: Option<String>,
    seen: Instant,
    ended: Option<Instant>,
    /// Known for the terms of this process.
    end_reason: Option<EndReason>,
    release: Option<ReleaseOutcome>,
}

impl Term {
    fn new(owner: &str, fencing_token: Option<u64>, acquired_at: Option<String>) -> Self {
        let (ended, end_reason, release) = (None, None, None);
        Self { owner: owner.to_owned(), fencing_token, acquired_at, seen: Instant::now(), ended, end_reason, release }
    }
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

    pub(crate) fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    fn begin(&mut self, term: Term) {
        self.end();
        self.terms.push_back(term);
        if self.terms.len() > CAPACITY {
            self.terms.pop_front();
        }
    }

    fn end(&mut self) {
        self.with_latest(|term| _ = term.ended.get_or_insert_with(Instant::now));
    }

    fn with_latest(&mut self, change: impl FnOnce(&mut Term)) {
        if let Some(term) = self.terms.back_mut() {
            change(term);
        }
    }

    /// Latest first. `recorded`: the ended terms in the table.
    pub(crate) fn report(&self, name: &str, recorded: &[PastTerm]) -> Report {
        let is_same = |term: &Term, past: &PastTerm| {
            (term.fencing_token, &term.owner) == (past.fencing_token, &past.owner) && term.fencing_token.is_some()
        };
        let seen = self.terms.iter().map(|term| {
            let past = recorded.iter().rfind(|past| is_same(term, past));
            TermReport {
                owner: term.owner.clone(),
                fencing_token: term.fencing_token,
                acquired_at: term.acquired_at.clone(),
                seen_ms_ago: millis(term.seen.elapsed()),
                ended_ms_ago: term.ended.map(|ended| millis(ended.elapsed())),
                end_reason: term.end_reason.or_else(|| past?.end_reason),
                release: term.release.or_else(|| past.map(release)),
                is_seen: true,
            }
        });
        let missed = recorded.iter().filter(|past| !self.terms.iter().any(|term| is_same(term, past)));
        let mut terms: Vec<TermReport> = missed.filter_map(TermReport::recorded).chain(seen).collect();
        terms.sort_by_key(|term| term.seen_ms_ago);
        terms.truncate(CAPACITY);
        for next in 1..terms.len() {
            // Nobody saw its end, but another term has followed.
            let began = terms[next - 1].seen_ms_ago;
            terms[next].ended_ms_ago.get_or_insert(began);
        }
        Report { schema: 1, name: name.to_owned(), has_gaps: self.has_gaps, terms }
    }
}

fn release(past: &PastTerm) -> ReleaseOutcome {
    if past.is_released { ReleaseOutcome::Released } else { ReleaseOutcome::Expired }
}

/// The document of `/v1/history/{name}`.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    schema: u32,
    name: String,
    has_gaps: bool,
    pub(crate) terms: Vec<TermReport>,
}

#[derive(Debug, Serialize)]
pub(crate) struct TermReport {
    pub(crate) owner: String,
    pub(crate) fencing_token: Option<u64>,
    /// By the clock of the leader.
    pub(crate) acquired_at: Option<String>,
    /// When this process saw it for the first time. Before that, when it began by the clock of its leader.
    pub(crate) seen_ms_ago: u64,
    pub(crate) ended_ms_ago: Option<u64>,
    pub(crate) end_reason: Option<EndReason>,
    pub(crate) release: Option<ReleaseOutcome>,
    /// Whether this process has followed the election then.
    #[serde(skip)]
    pub(crate) is_seen: bool,
}

impl TermReport {
    /// `None` if nobody knows when it was.
    fn recorded(past: &PastTerm) -> Option<Self> {
        let ended_ms_ago = past.ended_at.as_deref().and_then(ms_since);
        Some(Self {
            owner: past.owner.clone(),
            fencing_token: past.fencing_token,
            acquired_at: past.acquired_at.clone(),
            seen_ms_ago: past.acquired_at.as_deref().and_then(ms_since).or(ended_ms_ago)?,
            ended_ms_ago,
            end_reason: past.end_reason,
            release: Some(release(past)),
            is_seen: false,
        })
    }
}
