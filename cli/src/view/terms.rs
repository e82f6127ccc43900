//! Merges the terms that this process has observed with the history in the table, and finds the gaps between terms.

use std::time::Duration;

use dynamo_elector::{EndReason, LeaderInfo, PastTerm, ReleaseOutcome};
use jiff::Timestamp;

use super::liveness::{Liveness, RecordRead};
use super::record::title;
use crate::output::{at_least, at_most, format_duration, ms_between, ms_since, store_time};

/// How many terms of an election are kept.
pub(super) const MAX_TERMS: usize = 50;
/// An estimated length of a term or a gap is shown only from this size on. A smaller estimate means only that the real
/// end of the term was not recorded.
const MIN_USEFUL_ESTIMATE: Duration = Duration::from_millis(100);

/// A term, as `history`, the server, the pages and `top` show it.
#[derive(Debug, Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent facts")]
pub(crate) struct Term {
    pub(crate) owner: String,
    /// The history in the table has no candidate names, so this may be missing for past terms.
    pub(crate) candidate_name: Option<String>,
    pub(crate) fencing_token: Option<u64>,
    /// A timestamp from the wall clock of the term's leader.
    pub(crate) acquired_at: Option<String>,
    /// A timestamp from the wall clock of the term's leader or of its successor.
    pub(crate) ended_at: Option<String>,
    pub(crate) began_ago: Duration,
    /// `None` if the term is still running, or is not known to have ended.
    pub(crate) ended_ago: Option<Duration>,
    /// `false` if `ended_ago` is only a bound, and the term may have ended earlier.
    pub(crate) is_end_known: bool,
    /// Whether the term is certainly still running.
    pub(crate) is_alive: bool,
    /// The age of the latest moment at which the leader was certainly alive. Later heartbeats may have been missed.
    pub(crate) seen_alive_ago: Option<Duration>,
    /// How long ago the term's last heartbeat arrived. `None` if a later heartbeat may have been missed.
    pub(crate) last_heartbeat_ago: Option<Duration>,
    pub(crate) end_reason: Option<EndReason>,
    pub(crate) release: Option<ReleaseOutcome>,
    /// Whether this process saw the record released. That does not show which process wrote the release.
    pub(crate) is_seen_released: bool,
    /// For how long no process led after this term, if that is known.
    pub(crate) gap: Option<Duration>,
    /// Whether the term's ages may come from a wrong clock. Such ages must not be shown.
    pub(crate) is_time_doubtful: bool,
}

/// The current state of an election, which tells whether its latest term has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CurrentLeadership {
    pub(crate) liveness: Liveness,
    /// The fencing token of the latest term in the record.
    pub(crate) fencing_token: Option<u64>,
    /// How long ago the table was read to learn this state.
    pub(crate) age: Duration,
}

impl Term {
    pub(crate) fn new(owner: &str, fencing_token: Option<u64>, acquired_at: Option<String>) -> Self {
        Self { owner: owner.to_owned(), fencing_token, acquired_at, ..Self::default() }
    }

    pub(super) fn from_leader(leader: &LeaderInfo) -> Self {
        let term = Self::new(&leader.owner, leader.fencing_token, leader.acquired_at.clone());
        Self { candidate_name: leader.candidate_name.clone(), ..term }
    }

    /// The term of the record's holder. `None` if the record is released or absent.
    pub(crate) fn from_read(read: &RecordRead) -> Option<Self> {
        let record = read.held_record()?;
        let acquired_ago = read.acquired_ago();
        let liveness = read.liveness();
        Some(Self {
            candidate_name: record.candidate_name().map(str::to_owned),
            began_ago: acquired_ago.unwrap_or_default(),
            is_time_doubtful: acquired_ago.is_none(),
            is_alive: liveness == Liveness::Alive,
            seen_alive_ago: read.alive_ago(),
            last_heartbeat_ago: read.written_ago(),
            release: if liveness == Liveness::Silent { Some(ReleaseOutcome::Expired) } else { None },
            ..Self::new(record.owner(), record.fencing_token(), record.acquired_at().map(str::to_owned))
        })
    }

    /// Converts an entry of the history in the table.
    pub(crate) fn recorded(past: &PastTerm) -> Self {
        let ended_ago = age(past.ended_at.as_deref());
        Self {
            ended_at: past.ended_at.clone(),
            began_ago: age(past.acquired_at.as_deref()).or(ended_ago).unwrap_or_default(),
            ended_ago: Some(ended_ago.unwrap_or_default()),
            is_end_known: past.ended_at.is_some(),
            end_reason: past.end_reason,
            release: Some(if past.is_released { ReleaseOutcome::Released } else { ReleaseOutcome::Expired }),
            ..Self::new(&past.owner, past.fencing_token, past.acquired_at.clone())
        }
    }

    /// Whether both values describe one term. A prefix of the owner name is enough, because the history in the table
    /// truncates long names. Terms without a fencing token can't be identified, and never match.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.fencing_token.is_some()
            && self.fencing_token == other.fencing_token
            && self.owner.starts_with(&other.owner)
    }

    /// Completes an observed term with `recorded`, its entry in the table's history.
    fn complete_with(&mut self, recorded: Self) {
        self.end_reason = self.end_reason.or(recorded.end_reason);
        self.release = self.release.or(recorded.release);
        // The table lists only terms that have ended.
        self.ended_ago.get_or_insert_default();

        if recorded.is_end_known && self.ends_at_last_heartbeat() {
            // The table has the time at which the heartbeat was sent. This process may have noticed it much later.
            self.ended_ago = recorded.ended_ago.map(|ended_ago| ended_ago.min(self.began_ago));
            self.is_end_known = true;
        } else if !self.is_end_known || self.is_seen_released {
            // The recorded time may come from a wrong clock. The term can't have ended before it was last seen alive.
            let seen_alive_ago = self.seen_alive_ago.unwrap_or(self.began_ago);
            let recorded_ago = recorded.ended_ago.map(|ended_ago| ended_ago.min(seen_alive_ago));
            // A release, too, may have been noticed late.
            self.ended_ago = self.ended_ago.max(recorded_ago);
            self.is_end_known |= recorded.is_end_known;
        }
        self.ended_at = recorded.ended_at;
    }

    pub(crate) fn title(&self) -> String {
        title(&self.owner, self.candidate_name.as_deref())
    }

    /// `None` if the term is not known to have ended.
    pub(crate) fn end(&self) -> Option<TermEnd> {
        self.ended_ago?;
        // `retire` erases the start of the last term, and also the reason that would show who has released it.
        let is_erased = self.fencing_token.is_some() && self.acquired_at.is_none();
        Some(match (self.end_reason, self.release) {
            (Some(reason), _) => TermEnd::Reason(reason),
            (None, Some(ReleaseOutcome::Expired)) => TermEnd::Silence,
            (None, Some(ReleaseOutcome::Released)) if is_erased => TermEnd::Released,
            (None, Some(ReleaseOutcome::Released)) => TermEnd::ReleasedByAnother,
            (None, _) if self.is_seen_released => TermEnd::Released,
            (None, _) => TermEnd::Unseen,
        })
    }

    /// Why the term has ended, or else `current` or `unknown`.
    pub(crate) fn outcome(&self, is_lock: bool) -> String {
        match self.end() {
            Some(end) => end.text(is_lock),
            None if self.is_alive => "current".to_owned(),
            None => "unknown".to_owned(),
        }
    }

    /// The time between the term's two timestamps. They come from one clock only if the leader released its lease. So
    /// if the clocks disagree, other terms have no length.
    pub(crate) fn recorded_length(&self) -> Option<Duration> {
        let acquired = parse_timestamp(self.acquired_at.as_ref()?)?;
        let ended = parse_timestamp(self.ended_at.as_ref()?)?;
        if self.is_time_doubtful && self.release != Some(ReleaseOutcome::Released) {
            return None;
        }
        Some(Duration::from_millis(ms_between(acquired, ended)))
    }

    /// The length of the term as text, such as `3.2 s` or `at most 3.2 s`.
    pub(crate) fn length(&self) -> String {
        if self.is_time_doubtful {
            return self.recorded_length().map_or_else(|| "unknown".to_owned(), format_duration);
        }

        let until = |ago| self.began_ago.saturating_sub(ago);
        let lower_bound = match self.ended_ago {
            None if self.is_alive => return format_duration(self.began_ago),
            None => until(self.seen_alive_ago.unwrap_or(self.began_ago)),
            Some(ended_ago) if !self.is_end_known => return at_most(until(ended_ago)),
            Some(ended_ago) if self.ends_at_last_heartbeat() => until(ended_ago),
            Some(ended_ago) => return format_duration(until(ended_ago)),
        };
        if lower_bound < MIN_USEFUL_ESTIMATE { "unknown".to_owned() } else { at_least(lower_bound) }
    }

    /// The gap after the term. A tiny gap after a crash is left out, because a stored term may end only at the
    /// moment at which the successor noticed the crash.
    pub(crate) fn known_gap(&self) -> Option<Duration> {
        self.gap.filter(|gap| !self.ends_at_last_heartbeat() || *gap >= MIN_USEFUL_ESTIMATE)
    }

    /// For how long no process led after this term, as text.
    pub(crate) fn gap_text(&self) -> String {
        match self.known_gap() {
            Some(gap) if self.ends_at_last_heartbeat() => at_most(gap),
            Some(gap) => format_duration(gap),
            None if self.is_alive => "-".to_owned(),
            None => "unknown".to_owned(),
        }
    }

    /// Whether the lease expired without a release.
    pub(crate) fn has_fallen_silent(&self) -> bool {
        self.end() == Some(TermEnd::Silence)
    }

    /// Whether the leader has recorded no end. Its last heartbeat then counts as the end of the term, although the work
    /// may have gone on for most of a lease. So the length is a lower bound, and the gap is an upper bound.
    pub(crate) fn ends_at_last_heartbeat(&self) -> bool {
        matches!(self.end(), Some(TermEnd::Silence | TermEnd::ReleasedByAnother))
    }

    /// If the leader has recorded no end, moves the end of the term to its last heartbeat.
    fn move_end_to_last_heartbeat(&mut self) {
        let Some(last_heartbeat_ago) = self.last_heartbeat_ago else { return };

        if self.release == Some(ReleaseOutcome::Expired) && !self.is_end_known {
            self.ended_ago = Some(self.seen_alive_ago.unwrap_or(self.began_ago).min(self.began_ago));
            self.is_end_known = true;
        }
        // A stored term may end at the time at which the successor noticed a crash. The work ended before that.
        if self.ends_at_last_heartbeat() {
            self.ended_ago = self.ended_ago.max(Some(last_heartbeat_ago.min(self.began_ago)));
        }
    }
}

fn parse_timestamp(time: &str) -> Option<Timestamp> {
    time.parse().ok()
}

pub(super) fn age(timestamp: Option<&str>) -> Option<Duration> {
    timestamp.and_then(ms_since).map(Duration::from_millis)
}

/// Why a term has ended, as far as this process knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TermEnd {
    Reason(EndReason),
    /// The record was seen released, but the reason is not known.
    Released,
    /// The record was released by an operator, or by a client that records no reason.
    ReleasedByAnother,
    /// The leader wrote neither a heartbeat nor a release, so its lease expired.
    Silence,
    /// The term is over, but this process did not observe how it ended.
    Unseen,
}

impl TermEnd {
    /// Whether the leader lost its lease, instead of giving it up.
    pub(crate) fn is_forced(self) -> bool {
        match self {
            Self::Reason(reason) => reason.is_forced(),
            Self::Silence => true,
            Self::Released | Self::ReleasedByAnother | Self::Unseen => false,
        }
    }

    /// The wording that all views use. For a lock, `resigned` becomes `released`, because a lock's holder records that
    /// reason however its work has ended.
    pub(crate) fn text(self, is_lock: bool) -> String {
        match self {
            Self::Reason(EndReason::Resigned) if is_lock => "released".to_owned(),
            Self::Reason(reason) => reason.as_str().replace('_', " "),
            Self::Silence => "died or could not write".to_owned(),
            Self::Released => "released".to_owned(),
            Self::ReleasedByAnother => "released by another".to_owned(),
            Self::Unseen => "ended, reason unknown".to_owned(),
        }
    }
}

/// Merges the terms that this process has `observed` with the ended terms that the table has `recorded`. Both inputs
/// are ordered oldest first. The result is ordered latest first.
pub(super) fn merge(observed: Vec<Term>, recorded: &[PastTerm], current: CurrentLeadership) -> Vec<Term> {
    let mut terms: Vec<Term> = observed.into_iter().rev().collect();
    let observed_count = terms.len();
    for past in recorded.iter().rev().map(Term::recorded) {
        match terms[..observed_count].iter_mut().find(|term| term.is_same(&past)) {
            Some(term) => term.complete_with(past),
            None if past.acquired_at.is_some() || past.is_end_known => terms.push(past),
            // A term without any timestamp can't be placed among the other terms.
            None => {}
        }
    }

    terms.sort_by_key(|term| term.began_ago);
    reconcile(&mut terms, current);
    terms.truncate(MAX_TERMS);
    terms
}

/// Puts the highest fencing token first, because tokens are more reliable than clocks. Terms without a token keep their
/// places. Nothing is reordered if the tokens have restarted, which happens when the record is deleted.
fn order_by_token(terms: &mut [Term], current_token: Option<u64>) {
    let mut sorted: Vec<Term> = terms.iter().filter(|term| term.fencing_token.is_some()).cloned().collect();
    sorted.sort_by_key(|term| std::cmp::Reverse(term.fencing_token));

    let is_repeated = sorted.windows(2).any(|pair| pair[0].fencing_token == pair[1].fencing_token);
    let has_gone_back =
        current_token.is_some() && sorted.first().is_some_and(|term| term.fencing_token > current_token);
    if is_repeated || has_gone_back {
        return;
    }

    let places = terms.iter_mut().filter(|term| term.fencing_token.is_some());
    for (place, term) in places.zip(sorted) {
        *place = term;
    }
}

/// Whether the leaders' timestamps agree with the order of the terms, with the store's clock, and with the times at
/// which this process saw the terms begin. The latest term comes first.
fn do_clocks_agree(terms: &[Term]) -> bool {
    let timestamps = terms.iter().flat_map(|term| [&term.ended_at, &term.acquired_at]);
    let timestamps = timestamps.filter_map(|at| parse_timestamp(at.as_ref()?));
    let times: Vec<_> = std::iter::once(store_time::now()).chain(timestamps).collect();

    let is_in_order = |pair: &[Timestamp]| Duration::from_millis(ms_between(pair[0], pair[1])) <= store_time::TOLERANCE;
    let began_as_observed = |term: &Term| {
        age(term.acquired_at.as_deref()).is_none_or(|age| age.abs_diff(term.began_ago) <= store_time::TOLERANCE)
    };
    times.windows(2).all(is_in_order) && terms.iter().all(began_as_observed)
}

/// Orders the terms, ends each term that must be over, and computes the gaps between terms. The latest term comes
/// first.
pub(crate) fn reconcile(terms: &mut [Term], current: CurrentLeadership) {
    order_by_token(terms, current.fencing_token);
    let do_clocks_agree = do_clocks_agree(terms);

    // Describes the term or the vacancy that followed the term at `index`: how long ago it began, and which fencing
    // token its direct predecessor must have.
    let mut successor = if current.liveness.is_vacant() { Some((current.age, current.fencing_token)) } else { None };
    for index in 0..terms.len() {
        if terms[index].candidate_name.is_none() {
            let mut same_owner = terms.iter().filter(|other| other.owner == terms[index].owner);
            terms[index].candidate_name = same_owner.find_map(|other| other.candidate_name.clone());
        }

        let term = &mut terms[index];
        term.move_end_to_last_heartbeat();
        if let Some((successor_began_ago, predecessor_token)) = successor {
            // A term has ended by the time at which its successor begins.
            let known_end = if term.is_end_known { term.ended_ago } else { None };
            term.ended_ago = Some(known_end.unwrap_or_default().max(successor_began_ago));

            // Unless the fencing tokens are consecutive, the apparent gap may hide a missing term.
            let is_gap_reliable = term.fencing_token == predecessor_token && do_clocks_agree;
            let gap = known_end.map(|ended_ago| ended_ago.saturating_sub(successor_began_ago));
            term.gap = if is_gap_reliable { gap } else { None };
        }

        if term.ended_ago.is_some() {
            term.is_alive = false;
        }
        // There is no way to tell which clock is wrong, so the times of all past terms are doubtful.
        if !do_clocks_agree && !term.is_alive {
            term.is_time_doubtful = true;
        }
        successor = Some((term.began_ago, term.fencing_token.map(|token| token.saturating_sub(1))));
    }
}
