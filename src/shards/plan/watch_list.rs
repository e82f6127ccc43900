//! Chooses whose leases a member watches in order to detect crashes (G8).
//!
//! If every member watched all others, the number of reads would grow quadratically. So the members form a ring,
//! ordered by slot, and each normally watches only the next few.

use super::map::SlotTerm;
use super::ownership::Ownership;
use crate::protocol::Moment;

/// How many of the following members in the ring each member always watches.
const NEIGHBOURS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct WatchList {
    watched: Vec<SlotTerm>,
    /// Members that are watched besides the neighbours, and until when.
    suspects: Option<(Vec<SlotTerm>, Moment)>,
    /// Members that joined at this revision or later are assumed to be alive. Once the ring has passed [`NEIGHBOURS`]
    /// such members, the remaining suspects are left for them to watch.
    alive_from: Option<u64>,
    pub(super) is_outdated: bool,
}

impl WatchList {
    /// Temporarily watches `suspects` too. Members often die together, so the usual watchers of a dead member may be
    /// dead.
    pub(super) fn widen(&mut self, suspects: Vec<SlotTerm>, alive_from: Option<u64>, until: Moment) {
        self.suspects = Some((suspects, until));
        self.alive_from = alive_from;
        self.is_outdated = true;
    }

    pub(super) fn wake_at(&self) -> Option<Moment> {
        self.suspects.as_ref().map(|(_, until)| *until)
    }

    /// The members to watch, if they have changed.
    pub(super) fn step(&mut self, ownership: &Ownership, now: Moment) -> Option<Vec<SlotTerm>> {
        if self.wake_at().is_some_and(|until| now >= until) {
            self.suspects = None;
            self.is_outdated = true;
        }
        if !self.is_outdated {
            return None;
        }
        self.is_outdated = false;

        let watched = self.select(ownership);
        if watched == self.watched {
            return None;
        }
        self.watched.clone_from(&watched);
        Some(watched)
    }

    fn select(&self, ownership: &Ownership) -> Vec<SlotTerm> {
        if ownership.is_closed() {
            return Vec::new();
        }
        let Some(me) = ownership.member_index() else { return Vec::new() };

        let members = &ownership.map().members;
        let ring = members[me + 1..].iter().chain(&members[..me]);
        let is_taken_over = |slot| ownership.takeovers().iter().any(|takeover| takeover.slot == slot);
        let is_suspect = |term| self.suspects.as_ref().is_some_and(|(suspects, _)| suspects.contains(&term));

        let mut watched = Vec::new();
        let mut alive = 0;
        for (distance, entry) in ring.filter(|entry| !is_taken_over(entry.term.slot)).enumerate() {
            if distance < NEIGHBOURS || (alive < NEIGHBOURS && is_suspect(entry.term)) {
                watched.push(entry.term);
            }
            if self.alive_from.is_some_and(|from| entry.joined >= from) {
                alive += 1;
            }
        }
        watched
    }
}
