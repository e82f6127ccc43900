//! Keeps a lost lease from being counted as a crash (G13).
//!
//! To the other members, a member that was cut off from the table looks dead. Only the process itself knows that it has
//! not crashed, so the write with which it rejoins clears the map's crash history. Lost leases alone therefore never
//! look like a crash loop.
//!
//! This also erases any real crashes of other members. The group then has to find their cause again.

use super::crash_loop::{self, FORGET_CRASHES_AFTER};
use super::map::{GroupMap, MemberState, SlotTerm};
use super::ownership::Ownership;
use crate::protocol::Moment;

/// What a process carries from one membership into the next.
#[derive(Debug, Clone, Default)]
pub(crate) struct RejoinHistory {
    /// The earlier memberships of this process that the map may still list.
    terms: Vec<SlotTerm>,
    /// The revision at which the current membership joined, once the map lists it.
    joined: Option<u64>,
    /// When the previous membership ended.
    ended_at: Option<Moment>,
    /// Set if the last two memberships ended soon after each other.
    flapping: Option<Flapping>,
}

/// A period in which a process counts as unreliable, because it has repeatedly lost its lease.
#[derive(Debug, Clone, Copy)]
struct Flapping {
    /// The revision at which the last lost membership had joined.
    joined: u64,
    until: Moment,
}

impl RejoinHistory {
    /// Records that the map has listed this process since the revision `joined`.
    pub(super) fn listed(&mut self, joined: u64) {
        self.joined = Some(joined);
    }

    /// Records the end of the current membership, and returns the history for the next one.
    pub(super) fn after(mut self, ownership: &Ownership, now: Moment) -> Self {
        // A delayed write may still add an earlier membership to the map, but not once a later membership has been
        // listed.
        if self.joined.is_some() {
            self.terms.clear();
        }
        self.terms.push(ownership.term());

        let Some(joined) = self.joined.take() else { return self };
        let is_flapping = self.ended_at.is_some_and(|previous| now.since(previous) < FORGET_CRASHES_AFTER);
        self.flapping =
            if is_flapping { Some(Flapping { joined, until: now.after(FORGET_CRASHES_AFTER) }) } else { None };
        self.ended_at = Some(now);
        self
    }

    /// If this process has been a member before, clears the crash history in `next`, the map with which it rejoins.
    pub(super) fn retract_crashes(&self, next: &mut GroupMap) {
        if self.terms.is_empty() {
            return;
        }
        crash_loop::forget(next);

        // Mark the old entries of this process as leaving, so that their eviction does not count as a crash. Their
        // shards still move only with that eviction (G5).
        for entry in next.members.iter_mut().filter(|entry| self.terms.contains(&entry.term)) {
            entry.state = MemberState::Leaving;
        }
    }

    /// Whether this process keeps losing its lease while another member stays up. The process then takes no shards from
    /// other members. If the losses were a coincidence, the group stays unbalanced for [`FORGET_CRASHES_AFTER`].
    pub(super) fn is_flapping(&self, map: &GroupMap, now: Moment) -> bool {
        let Some(Flapping { joined, until }) = self.flapping else { return false };
        now < until && map.members.iter().any(|other| other.state.receives() && other.joined < joined)
    }
}
