//! What operators write: a forced release, a retirement or a repair, each as one conditional write.

use aws_sdk_dynamodb::types::AttributeValue;

use super::client::Store;
use super::format::attribute::{self, Item};
use super::format::expression::{Expression, string};
use super::format::fields::Written;
use super::format::key::Key;
use super::format::lease_format::LeaseFormat;
use super::format::record::{self, LockRecord, lease, millis, token};
use super::format::stamp::writer;
use super::side_records::fence_record::Seal;
use crate::error::Error;
use crate::protocol::{MAX_FENCING_TOKEN, Version, Writer};

/// The owner name in repaired records that had none.
const REPAIRED_OWNER: &str = "repaired";

/// The changes that make a damaged record a lock record again.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct RecordRepair {
    /// The version that was seen, which need not be text.
    seen: Option<AttributeValue>,
    owner: Option<String>,
    lease: Option<String>,
    token: Option<u64>,
    remove: Vec<&'static str>,
}

impl Expression {
    /// Marks the record released, even under a live holder, if it still has the version that was seen.
    ///
    /// A holder of this crate notices the mark by itself (R3). A third-party holder does not check it when it renews,
    /// so `new_version` replaces the version that it expects. The write sets no stamp of ours: what that client left in
    /// our attributes may be old or unreadable, and must not become trusted.
    pub(super) fn force_release(seen: &Version, new_version: Option<&Version>) -> Self {
        let mut this = Self::new();
        this.require_version(string(seen.as_str()), new_version.is_some());
        if let Some(version) = new_version {
            this.version(version);
        }
        this.released();
        this.finish();
        this
    }

    /// Turns a damaged record into a released one.
    pub(super) fn repair(repair: &RecordRepair, version: &Version, partition_key: &str) -> Self {
        let mut this = Self::new();
        match &repair.seen {
            Some(seen) => this.require_version(seen.clone(), true),
            None => {
                this.name("#version", attribute::VERSION);
                this.name("#key", partition_key);
                this.condition =
                    "(attribute_not_exists(#version) AND attribute_exists(#key)) OR #version = :version".into();
            }
        }
        this.version_and_stamp(version);
        this.released();
        if let Some(owner) = &repair.owner {
            this.set("#owner", attribute::OWNER, ":owner", string(owner));
        }
        if let Some(lease) = &repair.lease {
            this.set("#lease", attribute::LEASE, ":lease", string(lease));
        }
        if let Some(token) = repair.token {
            this.token(token);
        }
        for (index, name) in repair.remove.iter().enumerate() {
            this.remove(&format!("#bad{index}"), name);
        }
        this.finish();
        this
    }

    /// Removes attributes from a released record, which stays released.
    ///
    /// The write renews our stamp only where there was one. A third-party client may have written back an old token,
    /// which must not become trusted.
    pub(super) fn retire(seen: &Version, writer: Writer, version: &Version, remove: &[String]) -> Self {
        let mut this = Self::new();
        this.require_version(string(seen.as_str()), true);
        this.name("#released", attribute::RELEASED);
        this.condition.push_str(" AND attribute_exists(#released)");
        match writer {
            Writer::Ours => this.version_and_stamp(version),
            Writer::ThirdParty | Writer::Newer => this.version(version),
        }
        for (index, name) in remove.iter().enumerate() {
            this.remove(&format!("#old{index}"), name);
        }
        this.finish();
        this
    }

    /// Requires the version that was seen. A write that `changes` the version also accepts its own, so that a second
    /// attempt succeeds after the first was applied (R3).
    fn require_version(&mut self, seen: AttributeValue, changes: bool) {
        self.name("#version", attribute::VERSION);
        self.values.insert(":seen".into(), seen);
        self.condition = if changes { "#version IN (:seen, :version)" } else { "#version IN (:seen)" }.into();
    }
}

impl Store {
    /// Marks the record released, if it has not changed since it was read. A third-party record also gets `version`.
    pub(crate) async fn force_release(&self, seen: &LockRecord, version: &Version) -> Result<Written, Error> {
        let new_version = (seen.writer() != Writer::Ours).then_some(version);
        self.admin_write(seen.key(), || Expression::force_release(&seen.observed().version, new_version)).await
    }

    /// Removes everything from a released record except what keeps its fencing tokens rising.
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
        token: u64,
        version: &Version,
    ) -> Result<Written, Error> {
        let repair = record_repair(item, lease, token);
        self.admin_write(key, || Expression::repair(&repair, version, &self.schema.partition_key)).await
    }

    /// Writes a token into a fence record, if its token has not changed since it was read.
    pub(crate) async fn repair_fence(
        &self,
        fence: &Key,
        seen: Option<&Item>,
        token: u64,
        version: &Version,
        lease_format: LeaseFormat,
    ) -> Result<Written, Error> {
        let seal = Seal { fencing_token: token, seen: None, version, owner: REPAIRED_OWNER, lease_format };
        let seen = seen.and_then(|item| item.get(attribute::TOKEN));
        self.admin_write(fence, || Expression::repair_fence(&seal, seen)).await
    }

    /// The fencing token of an item, if it is readable and another one can follow it.
    pub(crate) fn sound_token(item: &Item) -> Option<u64> {
        token(item).ok().flatten().filter(|token| *token < MAX_FENCING_TOKEN)
    }

    /// Whether an item has a fencing token that can't be read, or that no other one can follow.
    pub(crate) fn has_absurd_token(item: &Item) -> bool {
        token(item).map_or(true, |token| token.is_some_and(|token| token >= MAX_FENCING_TOKEN))
    }

    /// Whether a newer version of this crate wrote an item in its own format, readable here or not (R14).
    pub(crate) fn is_newer(item: &Item) -> bool {
        let version = record::string(item, attribute::VERSION);
        version.is_ok_and(|version| writer(item, &Version::new(version)) == Writer::Newer)
    }
}

/// The attributes that a retired record no longer needs.
pub(super) fn retired_attributes(seen: &LockRecord) -> Vec<String> {
    let own = [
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
    // An unreadable token sets no lower bound for the next one. Behind our stamp, it would make the record malformed.
    let unreadable = seen.observed().fencing_token.is_none().then_some(attribute::TOKEN);
    // An election is retired without what a lock of the same name keeps here.
    let is_of_lock = |name: &str| [attribute::LOCK_DATA, attribute::ONCE_KEYS].contains(&name);
    let additional = seen.attributes().keys().filter(|name| seen.candidate_name().is_none() || !is_of_lock(name));
    own.into_iter().chain(unreadable).map(str::to_owned).chain(additional.cloned()).collect()
}

/// What must change so that `item` is a lock record again. `lease_text` replaces an unreadable lease.
pub(super) fn record_repair(item: &Item, lease_text: String, token: u64) -> RecordRepair {
    let mut remove = Vec::new();
    if item.get(attribute::DATA).is_some_and(|data| !data.is_b()) {
        remove.push(attribute::DATA);
    }
    remove.extend(
        [attribute::HEARTBEAT, attribute::ENDING, attribute::POLL]
            .into_iter()
            .filter(|name| millis(item, name).is_err()),
    );
    RecordRepair {
        seen: item.get(attribute::VERSION).cloned(),
        owner: record::string(item, attribute::OWNER).is_err().then(|| REPAIRED_OWNER.to_owned()),
        lease: lease(item).is_err().then_some(lease_text),
        token: Some(token),
        remove,
    }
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
            token: Some(3),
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
            for placeholder in expression.names.keys().chain(expression.values.keys()) {
                assert!(text.contains(placeholder.as_str()), "{placeholder} unused in {text}");
            }
        }
    }
}
