//! The terms of an election: those that this process has seen, and those that the table has.

use std::time::Duration;

use dynamo_elector::{EndReason, LeaderInfo, PastTerm, ReleaseOutcome};
use jiff::Timestamp;

use super::liveness::{Liveness, RecordRead};
use super::record::title;
use crate::output::{format_duration, ms_between, ms_since, store_time};

/// How many terms are kept.
pub(super) const CAPACITY: usize = 50;
/// A shorter bound on a term or a gap only shows that its real end was not recorded.
const MEANINGFUL: Duration = Duration::from_millis(100);

/// A term, as `history`, the server, the pages and `top` show it. Its durations are ages, unless they say otherwise.
#[derive(Debug, Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each one is a fact of its own")]
pub(crate) struct Term {
    pub(crate) owner: String,
    /// The table keeps none for past terms.
    pub(crate) candidate_name: Option<String>,
    pub(crate) fencing_token: Option<u64>,
    /// By the wall clocks of leaders.
    pub(crate) acquired_at: Option<String>,
    pub(crate) ended_at: Option<String>,
    pub(crate) began_ago: Duration,
    /// `None`: it lasts, or nobody knows.
    pub(crate) ended_ago: Option<Duration>,
    /// `false`: it may have ended before `ended`.
    pub(crate) is_end_known: bool,
    /// It lasts for certain.
    pub(crate) is_alive: bool,
    /// The latest heartbeat that this process has seen.
    pub(crate) seen_alive_ago: Option<Duration>,
    /// The last heartbeat of all.
    pub(crate) last_beat: Option<Duration>,
    pub(crate) end_reason: Option<EndReason>,
    pub(crate) release: Option<ReleaseOutcome>,
    /// This process has seen the release, but not who wrote it.
    pub(crate) is_seen_released: bool,
    /// For how long nobody led afterwards, if that is known.
    pub(crate) gap: Option<Duration>,
    /// Its ages may come from a wrong clock, and must not be shown.
    pub(crate) is_time_doubtful: bool,
}

/// What is known of an election beside its terms.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CurrentLeadership {
    pub(crate) liveness: Liveness,
    /// Of the latest term in the record.
    pub(crate) fencing_token: Option<u64>,
    /// Of this knowledge.
    pub(crate) age: Duration,
}

impl Term {
    pub(crate) fn new(owner: &str, fencing_token: Option<u64>, acquired_at: Option<String>) -> Self {
        Self { owner: owner.to_owned(), fencing_token, acquired_at, ..Self::default() }
    }

    pub(super) fn of_leader(leader: &LeaderInfo) -> Self {
        let term = Self::new(&leader.owner, leader.fencing_token, leader.acquired_at.clone());
        Self { candidate_name: leader.candidate_name.clone(), ..term }
    }

    /// The term in a record that is not released.
    pub(crate) fn from_read(look: &RecordRead) -> Option<Self> {
        let (record, began) = (look.held()?, look.acquired_ago());
        Some(Self {
            candidate_name: record.candidate_name().map(str::to_owned),
            began_ago: began.unwrap_or_default(),
            is_time_doubtful: began.is_none(),
            is_alive: look.liveness() == Liveness::Alive,
            seen_alive_ago: look.written_ago(),
            last_beat: look.written_ago(),
            release: (look.liveness() == Liveness::Silent).then_some(ReleaseOutcome::Expired),
            ..Self::new(record.owner(), record.fencing_token(), record.acquired_at().map(str::to_owned))
        })
    }

    pub(crate) fn recorded(past: &PastTerm) -> Self {
        let ended = age(past.ended_at.as_deref());
        Self {
            ended_at: past.ended_at.clone(),
            began_ago: age(past.acquired_at.as_deref()).or(ended).unwrap_or_default(),
            ended_ago: Some(ended.unwrap_or_default()),
            is_end_known: past.ended_at.is_some(),
            end_reason: past.end_reason,
            release: Some(if past.is_released { ReleaseOutcome::Released } else { ReleaseOutcome::Expired }),
            ..Self::new(&past.owner, past.fencing_token, past.acquired_at.clone())
        }
    }

    /// The table keeps only the beginning of a long owner name. Terms without a token can't be told apart.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.fencing_token.is_some()
            && self.fencing_token == other.fencing_token
            && self.owner.starts_with(&other.owner)
    }

    /// Adds what the table says about a term that this process has seen.
    fn complete(&mut self, past: Self) {
        (self.end_reason, self.release) = (self.end_reason.or(past.end_reason), self.release.or(past.release));
        if !self.is_end_known {
            // Whatever the leader's clock says, it was there when its heartbeats were seen.
            self.ended_ago = past.ended_ago.map(|ended| ended.min(self.seen_alive_ago.unwrap_or(self.began_ago)));
            self.is_end_known = past.is_end_known;
        }
        self.ended_at = past.ended_at;
    }

    pub(crate) fn title(&self) -> String {
        title(&self.owner, self.candidate_name.as_deref())
    }

    pub(crate) fn end(&self) -> Option<TermEnd> {
        self.ended_ago.map(|_| match (self.end_reason, self.release) {
            (Some(reason), _) => TermEnd::Reason(reason),
            (None, Some(ReleaseOutcome::Expired)) => TermEnd::Silence,
            (None, Some(ReleaseOutcome::Released)) => TermEnd::ReleasedByAnother,
            (None, _) if self.is_seen_released => TermEnd::Released,
            (None, _) => TermEnd::Unseen,
        })
    }

    /// Why it has ended, or that it lasts, or that nobody knows.
    pub(crate) fn outcome(&self, is_lock: bool) -> String {
        match self.end() {
            Some(end) => end.text(is_lock),
            None if !self.is_alive => "unknown".to_owned(),
            None => "current".to_owned(),
        }
    }

    /// From its recorded start to its recorded end. Both have the same clock only if the leader has released its lease.
    pub(crate) fn recorded_length(&self) -> Option<Duration> {
        let millis = ms_between(parse(self.acquired_at.as_ref()?)?, parse(self.ended_at.as_ref()?)?);
        (!self.is_time_doubtful || self.release == Some(ReleaseOutcome::Released))
            .then(|| Duration::from_millis(millis))
    }

    /// Such as `at most 3.2 s`.
    pub(crate) fn length(&self) -> String {
        if self.is_time_doubtful {
            return self.recorded_length().map_or_else(|| "unknown".to_owned(), format_duration);
        }
        let (bound, until) = match self.ended_ago {
            None if self.is_alive => ("", Duration::ZERO),
            None => ("at least ", self.seen_alive_ago.unwrap_or(self.began_ago)),
            Some(ended) if !self.is_end_known => ("at most ", ended),
            Some(ended) => (if self.has_fallen_silent() { "at least " } else { "" }, ended),
        };
        let length = self.began_ago.saturating_sub(until);
        if bound == "at least " && length < MEANINGFUL {
            return "unknown".to_owned();
        }
        format!("{bound}{}", format_duration(length))
    }

    /// The gap, unless it counts from the moment at which the successor noticed a crash, and so says nothing.
    pub(crate) fn known_gap(&self) -> Option<Duration> {
        self.gap.filter(|gap| !self.has_fallen_silent() || *gap >= MEANINGFUL)
    }

    /// For how long nobody led afterwards.
    pub(crate) fn gap_text(&self) -> String {
        match self.known_gap() {
            Some(gap) => format!("{}{}", if self.has_fallen_silent() { "at most " } else { "" }, format_duration(gap)),
            None if self.is_alive => "-".to_owned(),
            None => "unknown".to_owned(),
        }
    }

    /// Then its end is its last heartbeat. A leader that can't write works on for most of a lease.
    pub(crate) fn has_fallen_silent(&self) -> bool {
        self.end() == Some(TermEnd::Silence)
    }
}

fn parse(time: &str) -> Option<Timestamp> {
    time.parse().ok()
}

pub(super) fn age(time: Option<&str>) -> Option<Duration> {
    time.and_then(ms_since).map(Duration::from_millis)
}

/// Why a term has ended, as far as this process knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TermEnd {
    Reason(EndReason),
    Released,
    /// By an operator, or by a client that records no reason.
    ReleasedByAnother,
    /// The leader wrote neither a heartbeat nor a release.
    Silence,
    /// All that is known is that it is over.
    Unseen,
}

impl TermEnd {
    /// Whether the leader did not choose it.
    pub(crate) fn is_forced(self) -> bool {
        match self {
            Self::Reason(reason) => reason.is_forced(),
            Self::Silence => true,
            Self::Released | Self::ReleasedByAnother | Self::Unseen => false,
        }
    }

    /// The same in all views. The holder of a lock does not resign, and nothing records how its work has ended.
    pub(crate) fn text(self, is_lock: bool) -> String {
        match self {
            Self::Reason(EndReason::Resigned) if is_lock => "released".to_owned(),
            Self::Reason(reason) => reason.as_str().replace('_', " "),
            Self::Silence => "died or could not write".to_owned(),
            Self::Released => "released".to_owned(),
            Self::ReleasedByAnother => "released by another".to_owned(),
            Self::Unseen => "ended".to_owned(),
        }
    }
}

/// All terms, latest first. `seen` are those of this process, and `recorded` the ended ones in the table, oldest first.
pub(super) fn merge(seen: Vec<Term>, recorded: &[PastTerm], present: CurrentLeadership) -> Vec<Term> {
    let mut terms: Vec<Term> = seen.into_iter().rev().collect();
    let number_seen = terms.len();
    for past in recorded.iter().rev().map(Term::recorded) {
        match terms[..number_seen].iter_mut().find(|term| term.is_same(&past)) {
            Some(term) => term.complete(past),
            None if past.acquired_at.is_some() || past.is_end_known => terms.push(past),
            // Nobody knows when it was.
            None => {}
        }
    }
    terms.sort_by_key(|term| term.began_ago);
    reconcile(&mut terms, present);
    terms.truncate(CAPACITY);
    terms
}

/// Puts the highest fencing token first, whatever the clocks say. Terms without a token keep their places. So do all if the
/// tokens have started again, because the record was deleted.
fn order_by_token(terms: &mut [Term], latest: Option<u64>) {
    let mut sorted: Vec<Term> = terms.iter().filter(|term| term.fencing_token.is_some()).cloned().collect();
    sorted.sort_by_key(|term| std::cmp::Reverse(term.fencing_token));
    let is_repeated = sorted.windows(2).any(|pair| pair[0].fencing_token == pair[1].fencing_token);
    let has_gone_back = latest.is_some() && sorted.first().is_some_and(|term| term.fencing_token > latest);
    if !is_repeated && !has_gone_back {
        let places = terms.iter_mut().filter(|term| term.fencing_token.is_some());
        places.zip(sorted).for_each(|(place, term)| *place = term);
    }
}

/// Whether the times that the leaders wrote fit the order of their terms, the store's clock, and what this process has seen.
fn do_clocks_agree(terms: &[Term]) -> bool {
    let written =
        terms.iter().flat_map(|term| [&term.ended_at, &term.acquired_at]).filter_map(|at| parse(at.as_ref()?));
    let times: Vec<_> = std::iter::once(store_time::now()).chain(written).collect();
    let is_in_order = |pair: &[Timestamp]| Duration::from_millis(ms_between(pair[0], pair[1])) <= store_time::TOLERANCE;
    let is_as_seen = |term: &Term| {
        age(term.acquired_at.as_deref()).is_none_or(|age| age.abs_diff(term.began_ago) <= store_time::TOLERANCE)
    };
    times.windows(2).all(is_in_order) && terms.iter().all(is_as_seen)
}

/// Orders the terms, ends those that must be over, and finds the times without a leader. The latest term comes first.
pub(crate) fn reconcile(terms: &mut [Term], present: CurrentLeadership) {
    order_by_token(terms, present.fencing_token);
    let do_clocks_agree = do_clocks_agree(terms);
    // What followed a term, if it is over: when that began, and the token of the term just before it.
    let mut next = present.liveness.is_vacant().then_some((present.age, present.fencing_token));
    for index in 0..terms.len() {
        if terms[index].candidate_name.is_none() {
            let mut same_owner = terms.iter().filter(|other| other.owner == terms[index].owner);
            terms[index].candidate_name = same_owner.find_map(|other| other.candidate_name.clone());
        }
        let term = &mut terms[index];
        if let Some(beat) =
            term.last_beat.filter(|_| term.release == Some(ReleaseOutcome::Expired) && !term.is_end_known)
        {
            (term.ended_ago, term.is_end_known) = (Some(beat.min(term.began_ago)), true);
        }
        // After a crash, the table has the time at which the successor noticed it. The work had ended before that.
        if term.has_fallen_silent()
            && let Some(beat) = term.last_beat
        {
            term.ended_ago = term.ended_ago.max(Some(beat.min(term.began_ago)));
        }
        if let Some((began, token_before)) = next {
            let known = term.ended_ago.filter(|_| term.is_end_known);
            term.ended_ago = Some(known.map_or(began, |ended| ended.max(began)));
            // Otherwise a term may be missing in between.
            let is_adjacent = term.fencing_token == token_before;
            term.gap = known.filter(|_| is_adjacent && do_clocks_agree).map(|ended| ended.saturating_sub(began));
        }
        term.is_alive &= term.ended_ago.is_none();
        // Nothing tells which of the clocks is wrong.
        term.is_time_doubtful |= !do_clocks_agree && !term.is_alive;
        next = Some((term.began_ago, term.fencing_token.map(|token| token.saturating_sub(1))));
    }
}
