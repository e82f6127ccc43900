//! G13: a process that joins again has not crashed, and tells the group so.
//!
//! To the others, a member that was cut off from the table looks like a dead one. Only the process itself knows better. So
//! the write with which it joins again makes the map forget all crashes. Blame needs a member that joined after a crash,
//! and was evicted too: unless a new process has started, there is never such a member.
//!
//! If other members did crash, the group has to find their cause anew, and meanwhile works as it would without blame.

use super::crash_loop::{self, FORGET_CRASHES_AFTER};
use super::map::{GroupMap, MemberState, SlotTerm};
use super::ownership::Ownership;
use crate::protocol::Moment;

/// What a process carries from one membership into the next.
#[derive(Debug, Clone, Default)]
pub(crate) struct RejoinHistory {
    /// Its earlier terms that the map may still list. Empty in its first membership.
    terms: Vec<SlotTerm>,
    /// The revision at which it joined last.
    joined: Option<u64>,
    /// When its latest membership ended.
    ended_at: Option<Moment>,
    /// If two memberships have ended soon after each other: the revision at which the second began, and until when that
    /// counts.
    relapse: Option<(u64, Moment)>,
}

impl RejoinHistory {
    /// Notes that this process is listed.
    pub(super) fn listed(&mut self, joined: u64) {
        self.joined = Some(joined);
    }

    /// The past of the membership that follows this one.
    pub(super) fn after(mut self, ownership: &Ownership, now: Moment) -> Self {
        // A term that is not listed now may still be added by a late write, but not after a later term was.
        if self.joined.is_some() {
            self.terms.clear();
        }
        self.terms.push(ownership.term());
        let Some(joined) = self.joined.take() else { return self };
        let is_relapse = self.ended_at.is_some_and(|before| now.since(before) < FORGET_CRASHES_AFTER);
        Self { ended_at: Some(now), relapse: is_relapse.then_some((joined, now.after(FORGET_CRASHES_AFTER))), ..self }
    }

    /// Adds to the write with which it joins that it has not crashed.
    pub(super) fn retract_crashes(&self, next: &mut GroupMap) {
        if self.terms.is_empty() {
            return;
        }
        crash_loop::forget(next);
        // G5 still decides when these shards move. But no release counts the eviction of a leaving member as a crash.
        for entry in next.members.iter_mut().filter(|entry| self.terms.contains(&entry.term)) {
            entry.state = MemberState::Leaving;
        }
    }

    /// Whether it keeps losing its lease while another member keeps its own. It then takes no shards from the others. If
    /// the losses were chance, shares are uneven for [`FORGET_CRASHES_AFTER`].
    pub(super) fn is_flapping(&self, map: &GroupMap, now: Moment) -> bool {
        self.relapse.is_some_and(|(joined, until)| {
            now < until && map.members.iter().any(|other| other.state.receives() && other.joined < joined)
        })
    }
}
