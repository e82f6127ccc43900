//! The writes of operators that change a lock record: a forced release, a retirement and a repair. Each of them is one
//! conditional write.

use aws_sdk_dynamodb::types::AttributeValue;

use super::client::Store;
use super::format::attribute::{self, Item};
use super::format::expression::{Expression, string};
use super::format::fields::Written;
use super::format::key::Key;
use super::format::lease_format::LeaseFormat;
use super::format::record::{self, LockRecord, fencing_token, lease, millis};
use super::format::stamp::writer;
use super::side_records::fence_record::Seal;
use crate::error::Error;
use crate::protocol::{MAX_FENCING_TOKEN, Version, Writer};

/// The owner name in repaired records that had none.
const REPAIRED_OWNER: &str = "repaired";

/// The changes that turn a damaged record into a valid lock record.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct RecordRepair {
    /// The version that was read, which in a damaged record may have any type. `None` if the record has no version.
    seen: Option<AttributeValue>,
    owner: Option<String>,
    lease: Option<String>,
    fencing_token: Option<u64>,
    /// The optional attributes that are unreadable.
    remove: Vec<&'static str>,
}

impl Expression {
    /// Marks the record released, even if its holder is alive, on the condition that it still has the version `seen`.
    ///
    /// A holder that uses this crate notices the release mark (R3). A third-party holder ignores the mark when it
    /// renews, so the write must also set a `new_version` to make that renewal fail. The write never sets our stamp,
    /// because a third-party client may have left outdated or unreadable values in our attributes, which must not
    /// become trusted.
    pub(super) fn force_release(seen: &Version, new_version: Option<&Version>) -> Self {
        let mut expression = Self::new();
        let seen = string(seen.as_str());

        match new_version {
            Some(version) => {
                expression.require_seen_or_own_version(seen);
                expression.set_version(version);
            }
            None => expression.require_seen_version(seen),
        }
        expression.mark_released();

        expression.finish();
        expression
    }

    /// Turns a damaged record into a valid, released record.
    pub(super) fn repair(repair: &RecordRepair, version: &Version, partition_key: &str) -> Self {
        let mut expression = Self::new();

        match &repair.seen {
            Some(seen) => expression.require_seen_or_own_version(seen.clone()),
            None => {
                expression.define_name("#version", attribute::VERSION);
                expression.define_name("#key", partition_key);
                expression.condition =
                    "(attribute_not_exists(#version) AND attribute_exists(#key)) OR #version = :version".into();
            }
        }

        expression.set_version_and_stamp(version);
        expression.mark_released();
        if let Some(owner) = &repair.owner {
            expression.set("#owner", attribute::OWNER, ":owner", string(owner));
        }
        if let Some(lease) = &repair.lease {
            expression.set("#lease", attribute::LEASE, ":lease", string(lease));
        }
        if let Some(fencing_token) = repair.fencing_token {
            expression.set_fencing_token(fencing_token);
        }
        for (index, name) in repair.remove.iter().enumerate() {
            expression.remove(&format!("#bad{index}"), name);
        }

        expression.finish();
        expression
    }

    /// Removes attributes from a released record, which stays released.
    pub(super) fn retire(seen: &Version, writer: Writer, version: &Version, remove: &[String]) -> Self {
        let mut expression = Self::new();

        expression.require_seen_or_own_version(string(seen.as_str()));
        expression.define_name("#released", attribute::RELEASED);
        expression.condition.push_str(" AND attribute_exists(#released)");

        // Only a record that has our stamp gets a new stamp. A third-party client may have written back an outdated
        // fencing token, which must not become trusted.
        match writer {
            Writer::Ours => expression.set_version_and_stamp(version),
            Writer::ThirdParty | Writer::Newer => expression.set_version(version),
        }
        for (index, name) in remove.iter().enumerate() {
            expression.remove(&format!("#old{index}"), name);
        }

        expression.finish();
        expression
    }

    /// Sets the condition for a write that keeps the version: the record must still have the version `seen`.
    fn require_seen_version(&mut self, seen: AttributeValue) {
        self.define_name("#version", attribute::VERSION);
        self.define_value(":seen", seen);
        self.condition = "#version IN (:seen)".into();
    }

    /// Sets the condition for a write that changes the version. Besides `seen`, the condition accepts the write's own
    /// version, so that a second attempt succeeds after the first attempt was applied (R3).
    fn require_seen_or_own_version(&mut self, seen: AttributeValue) {
        self.define_name("#version", attribute::VERSION);
        self.define_value(":seen", seen);
        self.condition = "#version IN (:seen, :version)".into();
    }
}

impl Store {
    /// Marks the record released, if it has not changed since it was read. A third-party record also gets `version`.
    pub(crate) async fn force_release(&self, seen: &LockRecord, version: &Version) -> Result<Written, Error> {
        let new_version = if seen.writer() == Writer::Ours { None } else { Some(version) };
        self.admin_write(seen.key(), || Expression::force_release(&seen.observed().version, new_version)).await
    }

    /// Removes the [`retired_attributes`] from a released record. The record itself stays, so that later fencing tokens
    /// are still larger than the earlier ones.
    pub(crate) async fn retire(&self, seen: &LockRecord, version: &Version) -> Result<Written, Error> {
        let retire = || Expression::retire(&seen.observed().version, seen.writer(), version, &retired_attributes(seen));
        self.admin_write(seen.key(), retire).await
    }

    /// Turns the item under `key` into a released lock record, which any candidate may claim.
    pub(crate) async fn repair(
        &self,
        key: &Key,
        item: &Item,
        lease: String,
        fencing_token: u64,
        version: &Version,
    ) -> Result<Written, Error> {
        let repair = record_repair(item, lease, fencing_token);
        self.admin_write(key, || Expression::repair(&repair, version, &self.schema.partition_key)).await
    }

    /// Writes a fencing token into a fence record, if the stored value is still the value in the item `seen`.
    pub(crate) async fn repair_fence(
        &self,
        fence_key: &Key,
        seen: Option<&Item>,
        fencing_token: u64,
        version: &Version,
        lease_format: LeaseFormat,
    ) -> Result<Written, Error> {
        let seal = Seal { fencing_token, seen: None, version, owner: REPAIRED_OWNER, lease_format };
        let seen_value = seen.and_then(|item| item.get(attribute::TOKEN));
        self.admin_write(fence_key, || Expression::repair_fence(&seal, seen_value)).await
    }

    /// The fencing token of an item, if it is readable and below the maximum, so that a larger fencing token can
    /// follow.
    pub(crate) fn sound_fencing_token(item: &Item) -> Option<u64> {
        match fencing_token(item) {
            Ok(Some(stored)) if stored < MAX_FENCING_TOKEN => Some(stored),
            Ok(_) | Err(_) => None,
        }
    }

    /// Whether an item has a fencing token that is unreadable, or that has reached the maximum.
    pub(crate) fn has_absurd_fencing_token(item: &Item) -> bool {
        match fencing_token(item) {
            Ok(Some(stored)) => stored >= MAX_FENCING_TOKEN,
            Ok(None) => false,
            Err(_) => true,
        }
    }

    /// Whether an item has the stamp of a newer record format (R14). This also works for items that this release cannot
    /// decode.
    pub(crate) fn is_newer(item: &Item) -> bool {
        let version = record::string(item, attribute::VERSION);
        version.is_ok_and(|version| writer(item, &Version::new(version)) == Writer::Newer)
    }
}

/// The attributes that a retired record no longer needs.
pub(super) fn retired_attributes(seen: &LockRecord) -> Vec<String> {
    let always_retired = [
        attribute::DATA,
        attribute::HEARTBEAT,
        attribute::ENDING,
        attribute::POLL,
        attribute::ACQUIRED_AT,
        attribute::STEP_DOWN,
        attribute::NOMINATION,
        attribute::PAUSE,
        attribute::END_REASON,
        attribute::ENDED_AT,
    ];
    let mut retired = Vec::from(always_retired.map(str::to_owned));

    // An unreadable fencing token is useless as a lower bound for the next fencing token. It would also make the record
    // malformed as soon as the record gets our stamp.
    if seen.observed().fencing_token.is_none() {
        retired.push(attribute::TOKEN.to_owned());
    }

    // A lock and an election of the same name share the record. Retiring the election keeps the lock's attributes.
    let is_election = seen.candidate_name().is_some();
    for name in seen.attributes().keys() {
        let belongs_to_lock =
            [attribute::LOCK_DATA, attribute::ONCE_KEYS, attribute::ONCE_ARCHIVE].contains(&name.as_str());
        if is_election && belongs_to_lock {
            continue;
        }
        retired.push(name.clone());
    }
    retired
}

/// Finds the changes that turn `item` into a valid lock record. `lease_text` replaces an unreadable lease.
pub(super) fn record_repair(item: &Item, lease_text: String, fencing_token: u64) -> RecordRepair {
    let mut repair = RecordRepair {
        seen: item.get(attribute::VERSION).cloned(),
        fencing_token: Some(fencing_token),
        ..RecordRepair::default()
    };

    // Required attributes are replaced if they are missing or unreadable.
    if record::string(item, attribute::OWNER).is_err() {
        repair.owner = Some(REPAIRED_OWNER.to_owned());
    }
    if lease(item).is_err() {
        repair.lease = Some(lease_text);
    }

    // Optional attributes are removed if they are unreadable.
    if item.get(attribute::DATA).is_some_and(|data| !data.is_b()) {
        repair.remove.push(attribute::DATA);
    }
    for name in [attribute::HEARTBEAT, attribute::ENDING, attribute::POLL] {
        if millis(item, name).is_err() {
            repair.remove.push(name);
        }
    }
    repair
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operator_writes_are_conditional_on_seen_version() {
        let (seen, new) = (Version::new("seen"), Version::new("new"));
        let damaged =
            RecordRepair { seen: Some(AttributeValue::N("1".into())), remove: vec!["data"], ..RecordRepair::default() };
        let without_version = RecordRepair {
            owner: Some("repaired".into()),
            lease: Some("10s".into()),
            fencing_token: Some(3),
            ..RecordRepair::default()
        };
        for (expression, condition) in [
            (Expression::force_release(&seen, None), "#version IN (:seen)"),
            (Expression::force_release(&seen, Some(&new)), "#version IN (:seen, :version)"),
            (Expression::repair(&damaged, &new, "key"), "#version IN (:seen, :version)"),
            (
                Expression::repair(&without_version, &new, "key"),
                "(attribute_not_exists(#version) AND attribute_exists(#key)) OR #version = :version",
            ),
            (
                Expression::retire(&seen, Writer::Ours, &new, &["team".into()]),
                "#version IN (:seen, :version) AND attribute_exists(#released)",
            ),
        ] {
            assert_eq!(expression.condition, condition);
            let text = format!("{} {}", expression.update, expression.condition);
            for placeholder in expression.attribute_names.keys().chain(expression.values.keys()) {
                assert!(text.contains(placeholder.as_str()), "{placeholder} unused in {text}");
            }
        }
    }
}
