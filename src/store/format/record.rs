//! A lock record as users of the crate see it, and how it is decoded from an item of the table. Decoding accepts the
//! records of other clients too, and names what is wrong with an item.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_sdk_dynamodb::types::AttributeValue;

use super::attribute::{self, CHECKPOINT, Item, SHARD_MAP};
use super::instructions::instructions;
use super::key::Key;
use super::lease_format::{LeaseFormat, parse};
use super::recorded_end::{CRASHED, WITHDRAWN, end_reason};
use super::schema::Schema;
use super::stamp::writer;
use crate::error::{Error, ErrorKind};
use crate::protocol::{
    EndReason, Instruction, Instructions, MAX_FENCING_TOKEN, ObservedRecord, Plan, ReadResult, Truncated, Version,
    Writer, written_at,
};
use crate::timing::{MAX_LEASE, MIN_LEASE};

/// A lock record as it was read.
#[derive(Clone, PartialEq)]
pub struct LockRecord {
    key: Key,
    owner: String,
    version: Version,
    lease: Duration,
    lease_format: LeaseFormat,
    is_released: bool,
    data: Option<Vec<u8>>,
    writer: Writer,
    /// The stored fencing token, whichever client wrote it. After a third-party client's write it is only a lower bound
    /// for the next fencing token.
    stored_fencing_token: Option<u64>,
    plan: Plan,
    candidate_name: Option<String>,
    acquired_at: Option<String>,
    instructions: Option<Arc<Instructions>>,
    end_reason: Option<EndReason>,
    ended_at: Option<String>,
    /// Whether the last claim was taken back, so that its owner never had the lock.
    pub(in crate::store) is_withdrawn: bool,
    /// Whether another process released the lock after the death of its holder.
    pub(in crate::store) is_crashed: bool,
    /// Whether the record holds the state of a schedule or a job, and only looks like a lock.
    is_of_schedule: bool,
    /// Whether the record holds the history of an election, and only looks like a lock.
    is_history: bool,
    attributes: BTreeMap<String, AttributeValue>,
    /// How long this client has known this version.
    unchanged_for: Duration,
    /// How long the version must be unchanged before this client may take over.
    expires_after: Duration,
}

impl LockRecord {
    /// The key of the record.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The owner name of the current holder, or of the last one.
    pub fn owner(&self) -> &str {
        &self.owner
    }

    /// The data that the holder stored.
    pub fn data(&self) -> Option<&[u8]> {
        self.data.as_deref()
    }

    /// The version, which is new in every write.
    pub fn version(&self) -> &str {
        self.version.as_str()
    }

    /// How long a follower waits on an unchanged version before it may take over.
    pub fn lease(&self) -> Duration {
        self.lease
    }

    /// Whether the lock was released.
    pub fn is_released(&self) -> bool {
        self.is_released
    }

    /// The fencing token of the term. `None` if a third-party client wrote the record last.
    pub fn fencing_token(&self) -> Option<u64> {
        if self.writer == Writer::Ours { self.stored_fencing_token } else { None }
    }

    /// The time from when this client first saw this version of the record, until it sent the request that returned
    /// this copy. It is zero on the first read of a version. In a listing, it is also zero for locks that the client
    /// does not follow.
    pub fn unchanged_for(&self) -> Duration {
        self.unchanged_for
    }

    /// Whether the lock is free, as far as this client can know.
    ///
    /// That is the case if the lock was released, or if *this client* has seen the record unchanged for a whole lease.
    /// For a record of a third-party client, it must be unchanged for 1.25 leases.
    ///
    /// Unless it was released, a record is never expired when this client sees it for the first time, whichever client
    /// wrote it. Its holder may have renewed it a moment ago.
    pub fn is_expired(&self) -> bool {
        self.is_released || self.unchanged_for >= self.expires_after
    }

    /// When the holder last wrote the record. `None` if the record lacks that time, as a third-party client's does.
    ///
    /// The times in a record come from the writer's wall clock. If that clock is more than 2 s off, the writer corrects
    /// them with DynamoDB's time.
    ///
    /// The result is only a hint, because the writer's clock or yours may be wrong. A holder that has not written for
    /// longer than its [lease](Self::lease) is probably dead, but only [`is_expired`](Self::is_expired) is certain.
    pub fn written_at(&self) -> Option<SystemTime> {
        let since_epoch = written_at(&self.observed())?;
        SystemTime::UNIX_EPOCH.checked_add(since_epoch)
    }

    /// When the holder sent its last heartbeat, as the time since 1970.
    ///
    /// Unlike [`written_at`](Self::written_at), this also works after a release on behalf of a dead holder. The version
    /// of such a release is the version of the last heartbeat, followed by `-released`.
    pub(crate) fn last_heartbeat_time(&self) -> Option<Duration> {
        let heartbeat_version = self.version().strip_suffix("-released").unwrap_or(self.version());
        written_at(&ObservedRecord { version: Version::new(heartbeat_version), ..self.observed() })
    }

    /// The additional attributes: all that belong neither to the key nor to the lock itself.
    pub fn attributes(&self) -> &BTreeMap<String, AttributeValue> {
        &self.attributes
    }

    /// The [candidate name](crate::ElectorBuilder::candidate_name) of the leader, or of the last one. `None` if the holder
    /// takes part in no election: it has a plain lock, or it is a third-party client.
    pub fn candidate_name(&self) -> Option<&str> {
        self.candidate_name.as_deref()
    }

    /// The time from one heartbeat of the holder to the next, if the record contains it.
    pub fn heartbeat(&self) -> Option<Duration> {
        self.plan.heartbeat
    }

    /// If the holder has announced that it will release the lock, the minimum time from this write to the release.
    pub fn ending(&self) -> Option<Duration> {
        self.plan.ending
    }

    /// An operator's request for the leader to step down. It stays in the record until the next term begins.
    pub fn step_down_request(&self) -> Option<&Instruction> {
        self.instructions.as_ref()?.step_down.as_ref()
    }

    /// An operator's nomination of the next leader. When that candidate accepts, the nomination is replaced by a
    /// [request to step down](Self::step_down_request) in its favour.
    pub fn nomination(&self) -> Option<&Instruction> {
        self.instructions.as_ref()?.nomination.as_ref()
    }

    /// Who has paused the record, and why. Nobody claims a paused record; its present holder keeps it.
    pub fn pause(&self) -> Option<&Instruction> {
        self.instructions.as_ref()?.pause.as_ref()
    }

    /// How many times the record has been paused, including a pause that is in force.
    pub fn pause_count(&self) -> u64 {
        self.instructions.as_ref().map_or(0, |instructions| instructions.pauses)
    }

    /// When the holder acquired the lock, by the wall clock of its machine. Meant for people, not for decisions.
    pub fn acquired_at(&self) -> Option<&str> {
        self.acquired_at.as_deref()
    }

    /// Why the last holder released the lock. `None` if the lock is still held, if an operator or a third-party client
    /// released it, or if this version of the crate does not know the reason.
    pub fn end_reason(&self) -> Option<EndReason> {
        self.end_reason
    }

    /// For a released lock, when its last holder stopped using it, by that holder's wall clock. Meant for people.
    pub fn ended_at(&self) -> Option<&str> {
        self.ended_at.as_deref()
    }

    /// Whether an operator has released a leader's lease by force, as the command `unlock` does. Such a release records
    /// neither an end time nor a reason, and does not prove that the leader's work has stopped.
    pub(crate) fn is_force_released(&self) -> bool {
        let has_end = self.ended_at.is_some() || self.is_crashed || self.is_withdrawn;
        self.is_released && !has_end && self.fencing_token().is_some() && self.candidate_name().is_some()
    }

    /// The text format of the lease in this record.
    pub fn lease_format(&self) -> LeaseFormat {
        self.lease_format
    }

    /// Whether this is the record of a schedule or of one of its jobs. It looks like a released lock, but can't be
    /// acquired.
    #[doc(hidden)]
    pub fn is_of_schedule(&self) -> bool {
        self.is_of_schedule
    }

    /// Whether this is the map of a group of shards, or a checkpoint. It looks like a released lock, but can't be
    /// acquired.
    #[doc(hidden)]
    pub fn is_of_shards(&self) -> bool {
        let key = self.key.partition();
        let is_map = key.ends_with("#shards") && self.attributes.contains_key(SHARD_MAP);
        let is_checkpoint = key.contains("#shard#") && self.attributes.contains_key(CHECKPOINT);

        // A user's lock may have such a key and such an attribute too. But maps and checkpoints are written without our
        // stamp.
        self.writer != Writer::Ours && (is_map || is_checkpoint)
    }

    /// Whether this record only looks like a lock, and really holds the state of a schedule, a history or a group of
    /// shards.
    pub(crate) fn is_side_record(&self) -> bool {
        self.is_of_schedule || self.is_history || self.is_of_shards()
    }

    pub(crate) fn writer(&self) -> Writer {
        self.writer
    }

    /// Whether the fencing token has reached its maximum, so that no further term can get a larger fencing token.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.stored_fencing_token.is_some_and(|fencing_token| fencing_token >= MAX_FENCING_TOKEN)
    }

    /// Returns an error if the record has a newer format. Such a record is never taken over, because its attributes may
    /// have another meaning (R14).
    pub(crate) fn obstacle(&self) -> Option<Error> {
        if self.writer != Writer::Newer {
            return None;
        }

        let message = format!(
            "the record under {} was written by a newer version of this crate: upgrade this process, or free it by Repair::newer_format",
            self.key
        );
        Some(Error::new(ErrorKind::NewerFormat, message))
    }

    /// Stores what only this client's earlier reads can tell: how long the version has been unchanged, and how long it
    /// must stay unchanged before the record counts as expired.
    pub(crate) fn set_known(&mut self, unchanged_for: Duration, expires_after: Duration) {
        self.unchanged_for = unchanged_for;
        self.expires_after = expires_after;
    }

    /// The part of the record that the protocol needs.
    pub(crate) fn observed(&self) -> ObservedRecord {
        ObservedRecord {
            version: self.version.clone(),
            lease: self.lease,
            released: self.is_released,
            writer: self.writer,
            fencing_token: self.stored_fencing_token,
            plan: self.plan,
            instructions: self.instructions.clone(),
        }
    }
}

impl fmt::Debug for LockRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The data may contain secrets, so only its length is shown.
        f.debug_struct("LockRecord")
            .field("key", &self.key)
            .field("owner", &Truncated(&self.owner))
            .field("version", &Truncated(self.version()))
            .field("lease", &self.lease)
            .field("released", &self.is_released)
            .field("data_bytes", &self.data.as_ref().map(Vec::len))
            .field("fencing_token", &self.fencing_token())
            .finish_non_exhaustive()
    }
}

/// The result of decoding the item under a key.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum StoredItem {
    Absent,
    Malformed(Malformed),
    Record(Box<LockRecord>),
}

impl StoredItem {
    /// Decodes the item under `key`, in a table of this schema.
    pub(in crate::store) fn from_item(item: Option<&Item>, key: &Key, schema: &Schema) -> Self {
        match item.map(|item| decode(item, key, schema)) {
            None => Self::Absent,
            Some(Ok(record)) => Self::Record(Box::new(record)),
            Some(Err(malformed)) => Self::Malformed(malformed),
        }
    }

    /// Returns an error if no candidate may take this item over, because it is malformed or has a newer format (R14).
    pub(crate) fn obstacle(&self, key: &Key) -> Option<Error> {
        match self {
            Self::Malformed(what) => Some(Error::no_lock_record(key, what)),
            Self::Record(record) => record.obstacle(),
            Self::Absent => None,
        }
    }

    /// What the protocol needs to know about the item.
    pub(crate) fn seen(&self) -> ReadResult {
        match self {
            Self::Absent => ReadResult::Absent,
            Self::Malformed(_) => ReadResult::Malformed,
            Self::Record(record) => ReadResult::Record(record.observed()),
        }
    }
}

/// Why an item is not a valid lock record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Malformed {
    attribute: &'static str,
    problem: &'static str,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "attribute {} {}", self.attribute, self.problem)
    }
}

/// Reads an attribute that must be a non-empty string.
pub(in crate::store) fn string<'a>(item: &'a Item, attribute: &'static str) -> Result<&'a str, Malformed> {
    match item.get(attribute) {
        Some(AttributeValue::S(text)) if !text.is_empty() => Ok(text),
        Some(AttributeValue::S(_)) => Err(Malformed { attribute, problem: "is empty" }),
        Some(_) => Err(Malformed { attribute, problem: "is not text" }),
        None => Err(Malformed { attribute, problem: "is missing" }),
    }
}

/// The key of an item. `None` if a key attribute is missing or is not a string.
pub(in crate::store) fn key_of(item: &Item, schema: &Schema) -> Option<Key> {
    let text = |name: &String| item.get(name)?.as_s().ok().cloned();
    let key = Key::new(text(&schema.partition_key)?);
    match &schema.sort_key {
        Some(name) => Some(key.sort(text(name)?)),
        None => Some(key),
    }
}

/// Decodes the lock record under `key`.
fn decode(item: &Item, key: &Key, schema: &Schema) -> Result<LockRecord, Malformed> {
    let version = Version::new(string(item, attribute::VERSION)?);
    let owner = string(item, attribute::OWNER)?.to_owned();
    let (stored_lease, lease_format) = lease(item)?;
    // Raising a lease to the minimum is safe, because a longer wait can only delay a takeover.
    let lease = stored_lease.max(MIN_LEASE);
    let data = match item.get(attribute::DATA) {
        None => None,
        Some(AttributeValue::B(data)) => Some(data.as_ref().to_vec()),
        Some(_) => return Err(Malformed { attribute: attribute::DATA, problem: "is not binary" }),
    };
    // The lock is released if the attribute is present, whatever its value or type.
    let is_released = item.contains_key(attribute::RELEASED);

    // A third-party client may leave outdated values in the attributes that only this crate uses. So these attributes
    // are trusted, and can make the record malformed, only if the record has our stamp.
    let writer = writer(item, &version);
    let is_ours = writer == Writer::Ours;
    let stored_fencing_token = if is_ours { fencing_token(item)? } else { fencing_token(item).unwrap_or(None) };
    let plan = if is_ours { plan(item)? } else { Plan::default() };
    let trusted_text = |name| if is_ours { string(item, name).ok() } else { None };

    let end_reason_text = if is_released { trusted_text(attribute::END_REASON) } else { None };
    let ended_at = if is_released { trusted_text(attribute::ENDED_AT) } else { None };

    let additional = item.iter().filter(|(name, _)| schema.is_additional(name));
    let attributes = additional.map(|(name, value)| (name.clone(), value.clone())).collect();

    Ok(LockRecord {
        key: key.clone(),
        owner,
        version,
        lease,
        lease_format,
        is_released,
        data,
        writer,
        stored_fencing_token,
        plan,
        candidate_name: trusted_text(attribute::CANDIDATE).map(str::to_owned),
        acquired_at: trusted_text(attribute::ACQUIRED_AT).map(str::to_owned),
        instructions: instructions(item),
        end_reason: end_reason_text.and_then(end_reason),
        ended_at: ended_at.map(str::to_owned),
        is_withdrawn: end_reason_text == Some(WITHDRAWN),
        is_crashed: end_reason_text == Some(CRASHED),
        is_of_schedule: item.contains_key(attribute::SCHEDULE),
        is_history: item.contains_key(attribute::TERMS),
        attributes,
        unchanged_for: Duration::ZERO,
        expires_after: lease,
    })
}

/// Reads the lease as it is written in the record, where it may be shorter than [`MIN_LEASE`].
pub(in crate::store) fn lease(item: &Item) -> Result<(Duration, LeaseFormat), Malformed> {
    let attribute = attribute::LEASE;
    let text = string(item, attribute)?;
    let (lease, format) = parse(text).ok_or(Malformed { attribute, problem: "is no duration" })?;

    if lease > MAX_LEASE {
        return Err(Malformed { attribute, problem: "is longer than any lease" });
    }
    Ok((lease, format))
}

/// Reads the fencing token, whichever client wrote it.
pub(in crate::store) fn fencing_token(item: &Item) -> Result<Option<u64>, Malformed> {
    let stored = number(item, attribute::TOKEN)?;
    if stored.is_some_and(|stored| stored > MAX_FENCING_TOKEN) {
        return Err(Malformed { attribute: attribute::TOKEN, problem: "is larger than any token can be" });
    }
    Ok(stored)
}

/// Reads what the holder has announced about its next writes. The caller must check that the record has our stamp.
fn plan(item: &Item) -> Result<Plan, Malformed> {
    Ok(Plan {
        heartbeat: millis(item, attribute::HEARTBEAT)?,
        ending: millis(item, attribute::ENDING)?,
        poll_interval: millis(item, attribute::POLL)?,
    })
}

/// Reads an attribute that holds a number of milliseconds, if it is there.
pub(in crate::store) fn millis(item: &Item, attribute: &'static str) -> Result<Option<Duration>, Malformed> {
    Ok(number(item, attribute)?.map(Duration::from_millis))
}

fn number(item: &Item, attribute: &'static str) -> Result<Option<u64>, Malformed> {
    match item.get(attribute) {
        None => Ok(None),
        Some(AttributeValue::N(digits)) => {
            digits.parse().map(Some).map_err(|_| Malformed { attribute, problem: "is no whole number" })
        }
        Some(_) => Err(Malformed { attribute, problem: "is not a number" }),
    }
}

#[cfg(test)]
mod tests {
    use aws_sdk_dynamodb::primitives::Blob;
    use proptest::prelude::*;

    use super::*;

    fn s(text: &str) -> AttributeValue {
        AttributeValue::S(text.into())
    }

    fn item(extra: &[(&str, AttributeValue)]) -> Item {
        let mut item: Item =
            [("key", s("k")), ("ownerName", s("me")), ("leaseDuration", s("10s")), ("recordVersionNumber", s("v1"))]
                .into_iter()
                .chain(extra.iter().cloned())
                .map(|(name, value)| (name.to_owned(), value))
                .collect();
        item.retain(|_, value| *value != AttributeValue::Null(true));
        item
    }

    fn schema() -> Schema {
        Schema::new("locks".into(), "key".into(), None, None).unwrap()
    }

    fn decode(item: &Item) -> Result<LockRecord, Malformed> {
        super::decode(item, &Key::new("k"), &schema())
    }

    fn record(extra: &[(&str, AttributeValue)]) -> LockRecord {
        decode(&item(extra)).unwrap()
    }

    #[test]
    fn attributes_are_trusted_only_with_matching_stamp() {
        let ours = record(&[("stampedVersion", s("1:v1")), ("fencingToken", AttributeValue::N("7".into()))]);
        assert_eq!((ours.writer(), ours.fencing_token()), (Writer::Ours, Some(7)));
        let stale = record(&[("stampedVersion", s("1:v0")), ("fencingToken", AttributeValue::N("7".into()))]);
        assert_eq!((stale.writer(), stale.fencing_token()), (Writer::ThirdParty, None));
        assert!(stale.observed().fencing_token == Some(7), "the next token is above it all the same");
        assert_eq!(record(&[("stampedVersion", s("2:v1"))]).writer(), Writer::Newer);
        assert_eq!(record(&[]).writer(), Writer::ThirdParty);
    }

    #[test]
    fn go_and_java_records_are_decoded() {
        let go =
            record(&[("recordVersionNumber", s("1795470662840468952:BOI4NYW5JMH3YZQ")), ("leaseDuration", s("3s"))]);
        assert_eq!((go.lease(), go.lease_format()), (Duration::from_secs(3), LeaseFormat::GoDuration));
        let java = record(&[("leaseDuration", s("20000")), ("isReleased", s("1"))]);
        assert_eq!(
            (java.lease(), java.lease_format(), java.is_released()),
            (Duration::from_secs(20), LeaseFormat::Milliseconds, true)
        );
        let odd = record(&[("isReleased", AttributeValue::Bool(false))]);
        assert!(odd.is_released(), "only the presence of the attribute counts");
    }

    #[test]
    fn forged_lease_is_raised_or_rejected_never_lowered() {
        assert_eq!(record(&[("leaseDuration", s("0s"))]).lease(), MIN_LEASE);
        assert_eq!(record(&[("leaseDuration", s("1ns"))]).lease(), MIN_LEASE);
        for text in ["2562047h47m16.854775807s", "9223372036854775808", "9223372036854775807"] {
            assert!(decode(&item(&[("leaseDuration", s(text))])).is_err(), "{text}");
        }
    }

    #[test]
    fn malformed_record_error_names_the_attribute() {
        for (name, value, word) in [
            ("ownerName", AttributeValue::Null(true), "missing"),
            ("leaseDuration", AttributeValue::N("10".into()), "not text"),
            ("recordVersionNumber", s(""), "empty"),
            ("data", s("text"), "binary"),
            ("leaseDuration", s("soon"), "no duration"),
        ] {
            let malformed = decode(&item(&[(name, value)])).unwrap_err().to_string();
            assert!(malformed.contains(name) && malformed.contains(word), "{malformed}");
        }
    }

    #[test]
    fn forged_token_is_malformed_or_ignored() {
        let forged = ("fencingToken", AttributeValue::N(u64::MAX.to_string()));
        assert!(decode(&item(&[("stampedVersion", s("1:v1")), forged.clone()])).is_err());
        assert_eq!(record(&[forged]).observed().fencing_token, None);
        assert_eq!(record(&[("fencingToken", s("seven"))]).observed().fencing_token, None);
    }

    #[test]
    fn unknown_attributes_are_additional_attributes() {
        let record = record(&[("team", s("blue")), ("fencingToken", AttributeValue::N("7".into()))]);
        assert_eq!(record.attributes().iter().collect::<Vec<_>>(), [(&"team".to_owned(), &s("blue"))]);
    }

    #[test]
    fn debug_output_hides_record_data() {
        let record = record(&[("data", AttributeValue::B(Blob::new(b"secret".to_vec())))]);
        assert_eq!(record.data(), Some(&b"secret"[..]));
        assert!(!format!("{record:?}").contains("secret"));
    }

    fn any_value() -> impl Strategy<Value = AttributeValue> {
        prop_oneof![
            any::<String>().prop_map(AttributeValue::S),
            "[0-9]{1,20}(s|m|h|ms)?".prop_map(AttributeValue::S),
            any::<String>().prop_map(AttributeValue::N),
            any::<Vec<u8>>().prop_map(|bytes| AttributeValue::B(Blob::new(bytes))),
            any::<bool>().prop_map(AttributeValue::Bool),
        ]
    }

    proptest! {
        #[test]
        fn record_decoder_never_panics_or_invents_a_version(
            item in prop::collection::hash_map(prop::sample::select(&attribute::ALL[..]).prop_map(str::to_owned), any_value(), 0..9)
        ) {
            if let StoredItem::Record(record) = StoredItem::from_item(Some(&item), &Key::new("k"), &schema()) {
                prop_assert!(!record.version().is_empty());
                prop_assert!((MIN_LEASE..=MAX_LEASE).contains(&record.lease()));
            }
        }
    }
}
