//! G8: whose leases a member waits for. Waiting for all of them would cost reads by the square of the members.

use super::map::{MemberEntry, SlotTerm};
use super::ownership::Ownership;
use crate::protocol::Moment;

const NEIGHBOURS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct WatchList {
    watched: Vec<SlotTerm>,
    /// Members that are watched besides the neighbours, and until when.
    suspects: Option<(Vec<SlotTerm>, Moment)>,
    /// Members that have joined from this revision on are taken to be alive, and to watch those behind them.
    alive_from: Option<u64>,
    pub(super) is_outdated: bool,
}

impl WatchList {
    /// Members often die together, and then their watchers may be dead too.
    pub(super) fn widen(&mut self, suspects: Vec<SlotTerm>, alive_from: Option<u64>, until: Moment) {
        (self.suspects, self.alive_from) = (Some((suspects, until)), alive_from);
        self.is_outdated = true;
    }

    pub(super) fn wake_at(&self) -> Option<Moment> {
        self.suspects.as_ref().map(|(_, until)| *until)
    }

    /// The members to watch, if they have changed.
    pub(super) fn step(&mut self, ownership: &Ownership, now: Moment) -> Option<Vec<SlotTerm>> {
        self.is_outdated |= self.suspects.take_if(|(_, until)| now >= *until).is_some();
        if !std::mem::take(&mut self.is_outdated) {
            return None;
        }
        let members = &ownership.map().members;
        let member = ownership.member_index().filter(|_| !ownership.is_closed());
        let others = member.into_iter().flat_map(|member| members[member + 1..].iter().chain(&members[..member]));
        let is_proven = |term: &SlotTerm| ownership.takeovers().iter().any(|takeover| takeover.slot == term.slot);
        let is_suspect = |term| self.suspects.as_ref().is_some_and(|(suspects, _)| suspects.contains(&term));
        let is_alive = |entry: &MemberEntry| self.alive_from.is_some_and(|from| entry.joined >= from);
        let (mut watched, mut alive) = (Vec::new(), 0);
        for (distance, entry) in others.filter(|entry| !is_proven(&entry.term)).enumerate() {
            if distance < NEIGHBOURS || (alive < NEIGHBOURS && is_suspect(entry.term)) {
                watched.push(entry.term);
            }
            alive += usize::from(is_alive(entry));
        }
        (watched != self.watched).then(|| {
            self.watched.clone_from(&watched);
            watched
        })
    }
}
