//! The store: one record, linearizable conditional writes, reads that may show the past.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::{FxHashMap, FxHashSet};

use crate::mutant::{Mutant, on};
use crate::protocol::{
    Consistency, Moment, ObservedRecord, Plan, ReadResult, Response, Version, Write, WriteKind, Writer,
};
use crate::record::{self, Instruct};

/// One acquisition of one node, from claim to release.
pub(crate) type Acquisition = u64;

/// How many past states an eventually consistent read may show.
pub(crate) const HISTORY: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Store {
    pub(crate) record: Option<ObservedRecord>,
    /// An unreadable record has taken its place.
    pub(crate) malformed: bool,
    pub(crate) author: Option<Acquisition>,
    /// What the author's clock showed when it wrote. Only a client that compares wall clocks reads it.
    pub(crate) stamp: Moment,
    past: VecDeque<Option<ObservedRecord>>,
    overwritten: FxHashSet<Version>,
    authors: FxHashMap<Version, (Acquisition, usize)>,
    deletes: bool,
    /// Records may vanish, and versions may recur then.
    forgets: bool,
}

impl Store {
    pub(crate) fn new(deletes: bool, forgets: bool) -> Self {
        Self { deletes, forgets, ..Self::default() }
    }

    pub(crate) fn author_of(&self, version: &Version) -> Option<Acquisition> {
        self.authors.get(version).map(|(acquisition, _)| *acquisition)
    }

    /// The node that wrote the version.
    fn owner_of(&self, version: &Version) -> Option<usize> {
        self.authors.get(version).map(|(_, node)| *node)
    }

    pub(crate) fn register(&mut self, version: &Version, author: Acquisition, node: usize) {
        self.authors.insert(version.clone(), (author, node));
    }

    fn current(&self) -> ReadResult {
        if self.malformed { ReadResult::Malformed } else { record::read(self.record.as_ref()) }
    }

    /// An eventually consistent read shows the state `back` changes ago; 0 is the present.
    pub(crate) fn read(&self, consistency: Consistency, back: usize) -> ReadResult {
        let past = back.checked_sub(1).and_then(|index| self.past.iter().rev().nth(index));
        match (consistency, past) {
            (Consistency::Eventual, Some(past)) => record::read(past.as_ref()),
            (Consistency::Eventual | Consistency::Strong, _) => self.current(),
        }
    }

    fn condition_holds(&self, write: &Write) -> bool {
        let record = self.record.as_ref();
        match write.kind {
            WriteKind::Renew if on(Mutant::UnconditionalRenew) => record.is_some(),
            WriteKind::Renew if on(Mutant::OwnerOnlyRenew) => record.is_some_and(|record| {
                !record.released && self.owner_of(&record.version) == self.owner_of(&write.version)
            }),
            WriteKind::Release if on(Mutant::WillNamesOwner) && write.version.as_str().ends_with("-will") => {
                record.is_some_and(|record| self.owner_of(&record.version) == self.owner_of(&write.version))
            }
            // An unreadable record is not absent, and has no version that a condition could name.
            _ => !self.malformed && record::holds(write, record),
        }
    }

    /// Applies a write of this crate, or refuses it with the record as it is. `Err`: a version recurred (I3).
    pub(crate) fn write(&mut self, write: &Write) -> Result<Response, String> {
        if !self.condition_holds(write) {
            return Ok(Response::Refused(self.current()));
        }
        let next = match write.kind {
            WriteKind::Release if self.deletes && !write.or_absent => None,
            _ => Some(record::after(write, self.record.as_ref())),
        };
        self.replace(next)?;
        Ok(Response::Applied)
    }

    /// A third-party client: strict condition, no marker, no token.
    pub(crate) fn third_party_put(
        &mut self,
        expected: Option<&Version>,
        version: Version,
        lease: Duration,
    ) -> Result<bool, String> {
        if self.malformed || self.record.as_ref().map(|record| &record.version) != expected {
            return Ok(false);
        }
        let token = self.record.as_ref().and_then(|record| record.fencing_token);
        self.replace(Some(ObservedRecord {
            version,
            lease,
            released: false,
            writer: Writer::ThirdParty,
            fencing_token: token,
            plan: Plan::default(),
            // dynamolock keeps attributes that it does not know.
            instructions: self.record.as_ref().and_then(|record| record.instructions.clone()),
        }))?;
        Ok(true)
    }

    /// Marks the record released and leaves its version, as third-party clients do.
    pub(crate) fn third_party_release(&mut self, expected: &Version) {
        if let Some(record) = self.record.as_mut().filter(|record| record.version == *expected && !self.malformed) {
            record.released = true;
        }
    }

    /// Applies an instruction, if its condition holds.
    pub(crate) fn instruct(&mut self, instruct: &Instruct) -> bool {
        let Some(record) = self.record.as_mut().filter(|_| !self.malformed) else { return false };
        let applied = instruct.apply(record);
        if applied && on(Mutant::InstructionChangesVersion) {
            record.version = Version::new(format!("{:?}'", record.version));
        }
        applied
    }

    /// Deletes the record, as third-party clients do where that is their setting.
    pub(crate) fn third_party_delete(&mut self, expected: &Version) -> Result<bool, String> {
        let holds = !self.malformed && self.record.as_ref().is_some_and(|record| record.version == *expected);
        if holds {
            self.replace(None)?;
        }
        Ok(holds)
    }

    /// An operator deletes the record.
    pub(crate) fn erase(&mut self) -> Result<(), String> {
        self.malformed = false;
        self.replace(None)
    }

    /// An operator restores the state of `back` changes ago.
    pub(crate) fn restore(&mut self, back: usize) -> Result<(), String> {
        self.malformed = false;
        let past = self.past.iter().rev().nth(back).cloned().flatten();
        self.replace(past)
    }

    /// An operator writes a record that this protocol would not write.
    pub(crate) fn forge(&mut self, observed: ObservedRecord) -> Result<(), String> {
        self.malformed = false;
        self.replace(Some(observed))
    }

    fn replace(&mut self, next: Option<ObservedRecord>) -> Result<(), String> {
        let changes = self.record.as_ref().map(|record| &record.version) != next.as_ref().map(|next| &next.version);
        if let Some(next) = &next {
            if changes && !self.forgets && self.overwritten.contains(&next.version) {
                return Err(format!("I3: version {:?} recurred", next.version));
            }
            self.author = self.author_of(&next.version);
        }
        if self.past.len() == HISTORY {
            self.past.pop_front();
        }
        if let Some(old) = self.record.as_ref().filter(|_| changes) {
            self.overwritten.insert(old.version.clone());
        }
        self.past.push_back(std::mem::replace(&mut self.record, next));
        Ok(())
    }
}
