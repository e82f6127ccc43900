//! The store: one record, linearizable conditional writes, reads that may show the past.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::{FxHashMap, FxHashSet};

use crate::mutant::{Mutant, on};
use crate::protocol::{
    Consistency, Moment, ObservedRecord, Plan, ReadResult, Response, Version, Write, WriteKind, Writer,
};
use crate::record::{self, Instruct};

/// The number of an acquisition, which lasts from a claim to its release. Numbers rise in the order in which claims
/// begin.
pub(crate) type Acquisition = u64;

/// How many past states an eventually consistent read may show.
pub(crate) const HISTORY: usize = 16;

/// The end of the version of a crash release, by which a mutant recognises such a write.
pub(crate) const CRASH_RELEASE_SUFFIX: &str = "-will";

#[derive(Debug, Default)]
pub(crate) struct Store {
    pub(crate) record: Option<ObservedRecord>,
    /// Whether clients find an unreadable record instead of `record`.
    pub(crate) is_malformed: bool,
    /// The acquisition that wrote the latest record. `None` if a third-party client or an operator made its version.
    pub(crate) author: Option<Acquisition>,
    /// What the author's clock showed when it wrote. Only the mutant `WallClockExpiry` reads this time.
    pub(crate) stamp: Moment,
    /// The earlier states of the record, oldest first.
    past: VecDeque<Option<ObservedRecord>>,
    /// All versions that were replaced, for the check of I3.
    overwritten: FxHashSet<Version>,
    /// The acquisition and the node that made each version.
    authors: FxHashMap<Version, (Acquisition, usize)>,
    /// Whether a release deletes the record.
    deletes: bool,
    /// Whether the record may be deleted or restored. Versions may recur then, so I3 is not checked.
    may_lose_record: bool,
}

impl Store {
    pub(crate) fn new(deletes: bool, may_lose_record: bool) -> Self {
        Self { deletes, may_lose_record, ..Self::default() }
    }

    pub(crate) fn author_of(&self, version: &Version) -> Option<Acquisition> {
        self.authors.get(version).map(|(acquisition, _)| *acquisition)
    }

    /// The node that wrote the version.
    fn owner_of(&self, version: &Version) -> Option<usize> {
        self.authors.get(version).map(|(_, node)| *node)
    }

    /// Notes who has made a version, before a write with that version is sent.
    pub(crate) fn register(&mut self, version: &Version, author: Acquisition, node: usize) {
        self.authors.insert(version.clone(), (author, node));
    }

    fn current(&self) -> ReadResult {
        if self.is_malformed { ReadResult::Malformed } else { record::read(self.record.as_ref()) }
    }

    /// An eventually consistent read shows the state `changes_back` changes ago; 0 is the present.
    pub(crate) fn read(&self, consistency: Consistency, changes_back: usize) -> ReadResult {
        let past = changes_back.checked_sub(1).and_then(|index| self.past.iter().rev().nth(index));
        match (consistency, past) {
            (Consistency::Eventual, Some(past)) => record::read(past.as_ref()),
            (Consistency::Eventual | Consistency::Strong, _) => self.current(),
        }
    }

    fn condition_holds(&self, write: &Write) -> bool {
        let record = self.record.as_ref();
        // The first three arms are mutants that break R3, with conditions that ignore the version.
        match write.kind {
            WriteKind::Renew if on(Mutant::UnconditionalRenew) => record.is_some(),
            WriteKind::Renew if on(Mutant::OwnerOnlyRenew) => record.is_some_and(|record| {
                !record.released && self.owner_of(&record.version) == self.owner_of(&write.version)
            }),
            WriteKind::Release
                if on(Mutant::CrashReleaseNamesOwner) && write.version.as_str().ends_with(CRASH_RELEASE_SUFFIX) =>
            {
                record.is_some_and(|record| self.owner_of(&record.version) == self.owner_of(&write.version))
            }
            // An unreadable record is not absent, and has no version that a condition could accept.
            _ => !self.is_malformed && record::holds(write, record),
        }
    }

    /// Applies a write of this crate, or refuses it with the record as it is. Fails if the write breaks I3.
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

    /// Applies a third-party client's write, if the record has exactly the expected version. The write does not mark
    /// the record as ours, and leaves the fencing token as it is. Returns whether it was applied.
    pub(crate) fn third_party_put(
        &mut self,
        expected: Option<&Version>,
        version: Version,
        lease: Duration,
    ) -> Result<bool, String> {
        if self.is_malformed || self.record.as_ref().map(|record| &record.version) != expected {
            return Ok(false);
        }

        let fencing_token = self.record.as_ref().and_then(|record| record.fencing_token);
        self.replace(Some(ObservedRecord {
            version,
            lease,
            released: false,
            writer: Writer::ThirdParty,
            fencing_token,
            plan: Plan::default(),
            // The Go library dynamolock keeps attributes that it does not know.
            instructions: self.record.as_ref().and_then(|record| record.instructions.clone()),
        }))?;
        Ok(true)
    }

    /// Marks the record released and leaves its version, as third-party clients do.
    pub(crate) fn third_party_release(&mut self, expected: &Version) {
        if !self.is_malformed
            && let Some(record) = &mut self.record
            && record.version == *expected
        {
            record.released = true;
        }
    }

    /// Applies an instruction, if its condition holds. Returns whether it was applied.
    pub(crate) fn instruct(&mut self, instruct: &Instruct) -> bool {
        if self.is_malformed {
            return false;
        }
        let Some(record) = &mut self.record else { return false };

        let is_applied = instruct.apply(record);
        if is_applied && on(Mutant::InstructionChangesVersion) {
            record.version = Version::new(format!("{:?}'", record.version));
        }
        is_applied
    }

    /// Deletes the record, as some third-party clients do to release it. Returns whether the condition held.
    pub(crate) fn third_party_delete(&mut self, expected: &Version) -> Result<bool, String> {
        let holds = !self.is_malformed && self.record.as_ref().is_some_and(|record| record.version == *expected);
        if holds {
            self.replace(None)?;
        }
        Ok(holds)
    }

    /// An operator deletes the record.
    pub(crate) fn erase(&mut self) -> Result<(), String> {
        self.is_malformed = false;
        self.replace(None)
    }

    /// An operator restores an earlier state, as from a backup. 0 is the state before the current one.
    pub(crate) fn restore(&mut self, changes_back: usize) -> Result<(), String> {
        self.is_malformed = false;
        let past = self.past.iter().rev().nth(changes_back).cloned().flatten();
        self.replace(past)
    }

    /// An operator writes a record that this protocol would not write.
    pub(crate) fn forge(&mut self, observed: ObservedRecord) -> Result<(), String> {
        self.is_malformed = false;
        self.replace(Some(observed))
    }

    /// Installs the next state of the record. I3: a version that was overwritten never recurs.
    fn replace(&mut self, next: Option<ObservedRecord>) -> Result<(), String> {
        let version_changes =
            self.record.as_ref().map(|record| &record.version) != next.as_ref().map(|next| &next.version);
        if let Some(next) = &next {
            if version_changes && !self.may_lose_record && self.overwritten.contains(&next.version) {
                return Err(format!("I3: version {:?} recurred", next.version));
            }
            self.author = self.author_of(&next.version);
        }

        let previous = std::mem::replace(&mut self.record, next);
        if version_changes && let Some(previous) = &previous {
            self.overwritten.insert(previous.version.clone());
        }

        if self.past.len() == HISTORY {
            self.past.pop_front();
        }
        self.past.push_back(previous);
        Ok(())
    }
}
