//! G8: whose leases a member waits for. Waiting for all of them would cost reads by the square of the members.

use super::map::SlotTerm;
use super::ownership::Ownership;
use crate::protocol::Moment;

const NEIGHBOURS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Watch {
    watched: Vec<SlotTerm>,
    /// Members that are watched besides the neighbours, and until when.
    suspects: Option<(Vec<SlotTerm>, Moment)>,
    pub(super) is_outdated: bool,
}

impl Watch {
    /// Members often die together, and then their watchers may be dead too.
    pub(super) fn widen(&mut self, suspects: Vec<SlotTerm>, until: Moment) {
        self.suspects = Some((suspects, until));
        self.is_outdated = true;
    }

    pub(super) fn wake_at(&self) -> Option<Moment> {
        self.suspects.as_ref().map(|(_, until)| *until)
    }

    /// The members to watch, if they have changed.
    pub(super) fn step(&mut self, own: &Ownership, now: Moment) -> Option<Vec<SlotTerm>> {
        self.is_outdated |= self.suspects.take_if(|(_, until)| now >= *until).is_some();
        if !std::mem::take(&mut self.is_outdated) {
            return None;
        }
        let entries = &own.map().entries;
        let rank = own.rank().filter(|_| !own.is_closed());
        let others = rank.into_iter().flat_map(|rank| entries[rank + 1..].iter().chain(&entries[..rank]));
        let is_proven = |term: &SlotTerm| own.takeovers().iter().any(|takeover| takeover.slot == term.slot);
        let is_suspect = |term| self.suspects.as_ref().is_some_and(|(suspects, _)| suspects.contains(&term));
        let open = others.map(|entry| entry.term).filter(|term| !is_proven(term)).enumerate();
        let watched: Vec<SlotTerm> =
            open.filter_map(|(distance, term)| (distance < NEIGHBOURS || is_suspect(term)).then_some(term)).collect();
        (watched != self.watched).then(|| {
            self.watched.clone_from(&watched);
            watched
        })
    }
}
