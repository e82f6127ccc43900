//! Builds the expressions of conditional writes. Every name and every value is a placeholder, so that no text of users
//! becomes part of an expression.

use std::collections::HashMap;
use std::time::Duration;

use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::AttributeValue;

use super::attribute;
use super::fields::{DataChange, RecordFields, TokenChange};
use super::lease_format::LeaseFormat;
use super::recorded_end::CRASHED;
use super::stamp::stamp;
use crate::protocol::{Version, Write, WriteKind};
use crate::timing::MIN_LEASE;

/// The count of pauses is below `:pauses`, absent or no number: damage must not refuse writes for ever.
pub(in crate::store) const FEWER_PAUSES: &str = "(attribute_not_exists(#pauses) OR NOT #pauses >= :pauses)";

/// The expressions of one request, with their placeholders.
#[derive(Debug)]
pub(in crate::store) struct Expression {
    pub(in crate::store) update: String,
    pub(in crate::store) condition: String,
    pub(in crate::store) names: HashMap<String, String>,
    pub(in crate::store) values: HashMap<String, AttributeValue>,
    pub(in crate::store) is_claim: bool,
    set: String,
    remove: String,
}

impl Expression {
    /// Reserves the memory that a heartbeat needs, so that nothing grows while one is built.
    pub(in crate::store) fn new() -> Self {
        const PLACEHOLDERS: usize = 7;
        const CHANGES: usize = 96;
        Self {
            update: String::new(),
            condition: String::new(),
            names: HashMap::with_capacity(PLACEHOLDERS),
            values: HashMap::with_capacity(PLACEHOLDERS),
            is_claim: false,
            set: String::with_capacity(CHANGES),
            remove: String::new(),
        }
    }

    /// The update and the condition of a write of the protocol.
    pub(in crate::store) fn of(write: &Write, fields: &RecordFields, partition_key: &str) -> Self {
        let mut this = Self::new();
        this.condition(write, partition_key);
        if !(write.kind == WriteKind::Release && fields.delete_on_release) {
            this.changes(write, fields);
            this.finish();
        }
        this
    }

    /// R3: the record must have one of the versions that the write names. A renewal also requires that the record is
    /// not marked released. A write that may create the record also accepts that there is none.
    ///
    /// R15: a claim also requires that the record is not paused, and was not since its read. A renewal may require that
    /// nobody has asked the holder to step down, which is how it hears of that.
    fn condition(&mut self, write: &Write, partition_key: &str) {
        // Long enough for a renewal, so that it does not grow.
        let mut condition = String::with_capacity(160);
        if write.or_absent {
            self.name("#key", partition_key);
            condition.push_str("attribute_not_exists(#key) OR (");
        }
        self.name("#version", attribute::VERSION);
        condition.push_str("#version IN (");
        for (index, version) in write.accepted_versions.iter().enumerate() {
            let placeholder = format!(":known{index}");
            condition.extend([if index > 0 { ", " } else { "" }, &placeholder]);
            self.values.insert(placeholder, string(version.as_str()));
        }
        condition.push(')');
        let absent = match write.kind {
            WriteKind::Renew if write.unless_asked => {
                &[("#released", attribute::RELEASED), ("#request", attribute::STEP_DOWN)][..]
            }
            WriteKind::Renew => &[("#released", attribute::RELEASED)],
            WriteKind::Claim { .. } => &[("#pause", attribute::PAUSE)],
            WriteKind::Release => &[],
        };
        for (placeholder, name) in absent {
            self.name(placeholder, name);
            condition.extend([" AND attribute_not_exists(", placeholder, ")"]);
        }
        if let (WriteKind::Claim { .. }, Some(next)) = (write.kind, write.pauses.checked_add(1)) {
            self.name("#pauses", attribute::PAUSES);
            self.values.insert(":pauses".into(), AttributeValue::N(next.to_string()));
            condition.extend([" AND ", FEWER_PAUSES]);
        }
        if write.or_absent {
            condition.push(')');
        }
        self.condition = condition;
    }

    fn changes(&mut self, write: &Write, fields: &RecordFields) {
        self.version_and_stamp(&write.version);
        match write.kind {
            WriteKind::Claim { fencing_token: token } => self.claim(write, fields, token),
            // R1: every renewal writes the whole state that the holder wants.
            WriteKind::Renew => {
                self.schedule(write, fields);
                if let Some(token) = fields.sealed {
                    self.token(token);
                }
            }
            WriteKind::Release => {
                if write.or_absent {
                    self.like_released_lock(&fields.owner, fields.lease_format);
                } else {
                    self.released();
                }
                let withdrawn = write.withdrawn_fencing_token.filter(|_| fields.token_change == TokenChange::Set);
                match (fields.sealed.or(withdrawn), fields.token_change) {
                    (Some(token), _) => self.token(token),
                    // R6: this may take back a claim that was never applied. With our stamp, the token of another
                    // client would then look like one of ours.
                    (None, TokenChange::Forget) => self.remove("#token", attribute::TOKEN),
                    (None, TokenChange::Keep | TokenChange::Set) => {}
                }
                if fields.is_crash {
                    self.set("#why", attribute::END_REASON, ":why", string(CRASHED));
                }
                if let Some(end) = &fields.end {
                    self.set("#why", attribute::END_REASON, ":why", string(end.reason_text()));
                    self.set("#ended", attribute::ENDED_AT, ":ended", string(&*end.at));
                }
            }
        }
        self.data(&fields.data);
    }

    fn claim(&mut self, write: &Write, fields: &RecordFields, token: u64) {
        self.is_claim = true;
        self.set("#owner", attribute::OWNER, ":owner", string(&*fields.owner));
        self.set("#acquired", attribute::ACQUIRED_AT, ":acquired", string(&*fields.acquired_at));
        match fields.token_change {
            TokenChange::Keep => {}
            TokenChange::Set => self.token(token),
            TokenChange::Forget => self.remove("#token", attribute::TOKEN),
        }
        self.remove("#released", attribute::RELEASED);
        self.schedule(write, fields);
        // The plan of the previous holder would mislead followers.
        if write.plan.heartbeat.is_none() {
            self.remove("#heartbeat", attribute::HEARTBEAT);
        }
        if write.plan.poll_interval.is_none() {
            self.remove("#poll", attribute::POLL);
        }
        match &fields.candidate {
            Some(name) => self.set("#candidate", attribute::CANDIDATE, ":candidate", string(&**name)),
            None => self.remove("#candidate", attribute::CANDIDATE),
        }
        self.remove("#ending", attribute::ENDING);
        // R15: what a holder finds here must have been written during its own term.
        self.remove("#request", attribute::STEP_DOWN);
        self.remove("#nomination", attribute::NOMINATION);
        self.remove("#why", attribute::END_REASON);
        self.remove("#ended", attribute::ENDED_AT);
        for (index, (name, value)) in fields.attributes.iter().enumerate() {
            self.set(&format!("#more{index}"), name, &format!(":more{index}"), value.clone());
        }
        for (index, name) in fields.removed.iter().enumerate() {
            self.remove(&format!("#less{index}"), name);
        }
    }

    pub(in crate::store) fn data(&mut self, change: &DataChange) {
        match change {
            DataChange::Keep => {}
            DataChange::Set(data) => {
                self.set("#data", attribute::DATA, ":data", AttributeValue::B(Blob::new(data.clone())));
            }
            DataChange::SetIfAbsent(data) => {
                self.name("#data", attribute::DATA);
                self.values.insert(":data".into(), AttributeValue::B(Blob::new(data.clone())));
                separated(&mut self.set).push_str("#data = if_not_exists(#data, :data)");
            }
            DataChange::Clear => self.remove("#data", attribute::DATA),
        }
    }

    fn schedule(&mut self, write: &Write, fields: &RecordFields) {
        self.set("#lease", attribute::LEASE, ":lease", string(fields.lease_format.format(write.lease)));
        let millis = |time: Duration| AttributeValue::N(time.as_millis().to_string());
        if let Some(heartbeat) = write.plan.heartbeat {
            self.set("#heartbeat", attribute::HEARTBEAT, ":heartbeat", millis(heartbeat));
        }
        if let Some(ending) = write.plan.ending {
            self.set("#ending", attribute::ENDING, ":ending", millis(ending));
        }
        if let Some(poll) = write.plan.poll_interval {
            self.set("#poll", attribute::POLL, ":poll", millis(poll));
        }
    }

    /// Sets the version, and the stamp that marks the record as written by this crate.
    pub(in crate::store) fn version_and_stamp(&mut self, version: &Version) {
        self.version(version);
        self.set("#stamp", attribute::STAMP, ":stamp", string(stamp(version)));
    }

    /// Sets the version alone, for records whose other attributes must not become trusted.
    pub(in crate::store) fn version(&mut self, version: &Version) {
        self.set("#version", attribute::VERSION, ":version", string(version.as_str()));
    }

    pub(in crate::store) fn token(&mut self, token: u64) {
        // R6: SET, not ADD, since a write that is applied twice must raise the token only once.
        self.set("#token", attribute::TOKEN, ":token", AttributeValue::N(token.to_string()));
    }

    pub(in crate::store) fn released(&mut self) {
        // Exactly the text "1": with any other value, the Java client could never acquire the lock.
        self.set("#released", attribute::RELEASED, ":released", string("1"));
    }

    /// Makes a record that holds no lock a valid lock record all the same, which the listings of other clients expect.
    pub(in crate::store) fn like_released_lock(&mut self, owner: &str, lease_format: LeaseFormat) {
        self.set("#owner", attribute::OWNER, ":owner", string(owner));
        self.set("#lease", attribute::LEASE, ":lease", string(lease_format.format(MIN_LEASE)));
        self.released();
    }

    pub(in crate::store) fn name(&mut self, placeholder: &str, name: &str) {
        self.names.insert(placeholder.to_owned(), name.to_owned());
    }

    pub(in crate::store) fn set(
        &mut self,
        placeholder: &str,
        name: &str,
        value_placeholder: &str,
        value: AttributeValue,
    ) {
        self.name(placeholder, name);
        self.values.insert(value_placeholder.to_owned(), value);
        separated(&mut self.set).extend([placeholder, " = ", value_placeholder]);
    }

    pub(in crate::store) fn remove(&mut self, placeholder: &str, name: &str) {
        self.name(placeholder, name);
        separated(&mut self.remove).push_str(placeholder);
    }

    /// Joins the changes into the update expression.
    pub(in crate::store) fn finish(&mut self) {
        let separator = if self.set.is_empty() { "" } else { " " };
        self.update = if self.set.is_empty() { String::new() } else { format!("SET {}", self.set) };
        if !self.remove.is_empty() {
            self.update.extend([separator, "REMOVE ", &self.remove]);
        }
    }
}

pub(in crate::store) fn string(text: impl Into<String>) -> AttributeValue {
    AttributeValue::S(text.into())
}

/// Ends the last entry of a list with a comma, so that the next entry can be appended.
fn separated(list: &mut String) -> &mut String {
    if !list.is_empty() {
        list.push_str(", ");
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Plan;

    fn fields() -> RecordFields {
        RecordFields {
            owner: "owner SET #x".into(),
            attributes: vec![("team SET".into(), AttributeValue::S("blue".into()))],
            data: DataChange::Set(b"hello".to_vec()),
            ..RecordFields::plain()
        }
    }

    fn write(kind: WriteKind, or_absent: bool) -> Write {
        let names = ["old", "new"].map(Version::new).into_iter().collect();
        let plan = Plan { heartbeat: Some(Duration::from_millis(2_500)), ..Plan::default() };
        let (version, lease) = (Version::new("new"), Duration::from_secs(10));
        Write {
            kind,
            version,
            accepted_versions: names,
            or_absent,
            withdrawn_fencing_token: None,
            unless_asked: false,
            pauses: 0,
            lease,
            plan,
        }
    }

    #[test]
    fn write_conditions_match_protocol() {
        let of = |kind, or_absent| Expression::of(&write(kind, or_absent), &fields(), "key").condition;
        assert_eq!(of(WriteKind::Renew, false), "#version IN (:known0, :known1) AND attribute_not_exists(#released)");
        assert_eq!(of(WriteKind::Release, false), "#version IN (:known0, :known1)");
        let free = format!("#version IN (:known0, :known1) AND attribute_not_exists(#pause) AND {FEWER_PAUSES}");
        assert_eq!(of(WriteKind::Claim { fencing_token: 2 }, false), free);
        assert_eq!(of(WriteKind::Claim { fencing_token: 1 }, true), format!("attribute_not_exists(#key) OR ({free})"));
        let listening = Write { unless_asked: true, ..write(WriteKind::Renew, false) };
        let condition = Expression::of(&listening, &fields(), "key").condition;
        assert!(condition.ends_with(" AND attribute_not_exists(#request)"), "{condition}");
    }

    #[test]
    fn claim_sets_fields_and_removes_release_mark() {
        let expression = Expression::of(&write(WriteKind::Claim { fencing_token: 7 }, false), &fields(), "key");
        assert!(expression.update.contains("REMOVE #released"), "{}", expression.update);
        assert!(!expression.update.contains("ADD"), "{}", expression.update);
        assert_eq!(expression.values[":token"], AttributeValue::N("7".into()));
        assert_eq!(expression.values[":lease"], AttributeValue::S("10s".into()));
        assert_eq!(expression.values[":stamp"], AttributeValue::S("1:new".into()));
    }

    #[test]
    fn claim_without_token_removes_stored_token() {
        let forgets = RecordFields { token_change: TokenChange::Forget, ..fields() };
        let expression = Expression::of(&write(WriteKind::Claim { fencing_token: 7 }, false), &forgets, "key");
        assert!(expression.update.contains("REMOVE #token, #released"), "{}", expression.update);
        assert!(!expression.values.contains_key(":token"));
    }

    #[test]
    fn expressions_use_placeholders_for_all_user_text() {
        let kinds = [WriteKind::Claim { fencing_token: 7 }, WriteKind::Renew, WriteKind::Release];
        for (kind, or_absent) in kinds.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
            let expression = Expression::of(&write(kind, or_absent), &fields(), "key");
            let text = format!("{} {}", expression.update, expression.condition);
            for user in ["owner SET", "team", "blue", "old", "hello", "ownerName", "recordVersionNumber"] {
                assert!(!text.contains(user), "{text}");
            }
            for placeholder in expression.names.keys().chain(expression.values.keys()) {
                assert!(text.contains(placeholder.as_str()), "{placeholder} unused in {text}");
            }
        }
    }

    #[test]
    fn delete_on_release_has_condition_without_update() {
        let deleting = RecordFields { delete_on_release: true, token_change: TokenChange::Keep, ..fields() };
        let expression = Expression::of(&write(WriteKind::Release, false), &deleting, "key");
        assert!(expression.update.is_empty());
        assert_eq!(expression.names.len(), 1);
    }
}
