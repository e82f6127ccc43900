//! Builds the expressions of conditional writes. Every attribute name and every value is passed through a placeholder,
//! so that no text of users becomes part of an expression.

use std::collections::HashMap;

use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::AttributeValue;

use super::attribute;
use super::fields::{DataChange, RecordFields, TokenChange};
use super::lease_format::LeaseFormat;
use super::recorded_end::CRASHED;
use super::stamp::stamp;
use crate::protocol::{Version, Write, WriteKind};
use crate::timing::MIN_LEASE;

/// The condition that the record's count of pauses is below `:pauses`. It also holds if the count is absent or is not a
/// number, because a damaged count must not block all writes.
pub(in crate::store) const FEWER_PAUSES: &str = "(attribute_not_exists(#pauses) OR NOT #pauses >= :pauses)";

/// The update expression and the condition expression of one request, with the definitions of their placeholders.
#[derive(Debug)]
pub(in crate::store) struct Expression {
    /// Empty until [`finish`](Self::finish) is called.
    pub(in crate::store) update: String,
    pub(in crate::store) condition: String,
    /// The attribute names, by their placeholders such as `#version`.
    pub(in crate::store) attribute_names: HashMap<String, String>,
    /// The values, by their placeholders such as `:version`.
    pub(in crate::store) values: HashMap<String, AttributeValue>,
    pub(in crate::store) is_claim: bool,
    /// The assignments of the `SET` clause so far, separated by commas.
    set_clause: String,
    /// The attributes of the `REMOVE` clause so far, separated by commas.
    remove_clause: String,
}

impl Expression {
    /// Creates an empty expression with enough capacity for a heartbeat, so that building a heartbeat reallocates
    /// nothing.
    pub(in crate::store) fn new() -> Self {
        const PLACEHOLDERS: usize = 7;
        const SET_CLAUSE_BYTES: usize = 96;

        Self {
            update: String::new(),
            condition: String::new(),
            attribute_names: HashMap::with_capacity(PLACEHOLDERS),
            values: HashMap::with_capacity(PLACEHOLDERS),
            is_claim: false,
            set_clause: String::with_capacity(SET_CLAUSE_BYTES),
            remove_clause: String::new(),
        }
    }

    /// The expressions of a claim, a renewal or a release. A release that deletes the record has only a condition.
    pub(in crate::store) fn of(write: &Write, fields: &RecordFields, partition_key: &str) -> Self {
        let mut expression = Self::new();
        expression.build_condition(write, partition_key);

        let is_deletion = write.kind == WriteKind::Release && fields.delete_on_release;
        if !is_deletion {
            expression.build_update(write, fields);
        }
        expression
    }

    /// Builds the condition under which DynamoDB applies `write`.
    fn build_condition(&mut self, write: &Write, partition_key: &str) {
        // The capacity is enough for a renewal, so that a heartbeat does not reallocate.
        let mut condition = String::with_capacity(160);

        // A write that may create the record is also applied if there is no record.
        if write.or_absent {
            self.define_name("#key", partition_key);
            condition.push_str("attribute_not_exists(#key) OR (");
        }

        // R3: the record must have one of the versions that the write accepts.
        self.define_name("#version", attribute::VERSION);
        condition.push_str("#version IN (");
        for (index, version) in write.accepted_versions.iter().enumerate() {
            let placeholder = format!(":known{index}");
            if index > 0 {
                condition.push_str(", ");
            }
            condition.push_str(&placeholder);
            self.values.insert(placeholder, string(version.as_str()));
        }
        condition.push(')');

        // R3: a renewal is refused if another client has marked the record released. R15: it may also be refused after
        // an operator's request to step down, which is how the holder learns of that request. A claim is refused while
        // the election is paused.
        let must_be_absent: &[(&str, &str)] = match write.kind {
            WriteKind::Renew if write.unless_asked => {
                &[("#released", attribute::RELEASED), ("#request", attribute::STEP_DOWN)]
            }
            WriteKind::Renew => &[("#released", attribute::RELEASED)],
            WriteKind::Claim { .. } => &[("#pause", attribute::PAUSE)],
            WriteKind::Release => &[],
        };
        for (placeholder, name) in must_be_absent {
            self.define_name(placeholder, name);
            condition.extend([" AND attribute_not_exists(", placeholder, ")"]);
        }

        // R15: a claim is also refused if the election was paused since the candidate's read, even if it was resumed.
        // The count `u64::MAX` stands for a damaged count, which is not checked.
        if let WriteKind::Claim { .. } = write.kind
            && let Some(next_pause) = write.pauses.checked_add(1)
        {
            self.define_name("#pauses", attribute::PAUSES);
            self.define_value(":pauses", number(next_pause));
            condition.extend([" AND ", FEWER_PAUSES]);
        }

        if write.or_absent {
            condition.push(')');
        }
        self.condition = condition;
    }

    /// Builds the changes that `write` makes to the record.
    fn build_update(&mut self, write: &Write, fields: &RecordFields) {
        self.set_version_and_stamp(&write.version);

        match write.kind {
            WriteKind::Claim { fencing_token } => self.add_claim(write, fields, fencing_token),
            WriteKind::Renew => self.add_renewal(write, fields),
            WriteKind::Release => self.add_release(write, fields),
        }

        self.change_data(&fields.data);
        self.finish();
    }

    /// Installs a new holder, and removes the attributes that describe the previous term.
    fn add_claim(&mut self, write: &Write, fields: &RecordFields, fencing_token: u64) {
        self.is_claim = true;

        self.set("#owner", attribute::OWNER, ":owner", string(&*fields.owner));
        self.set("#acquired", attribute::ACQUIRED_AT, ":acquired", string(&*fields.acquired_at));
        match fields.token_change {
            TokenChange::Keep => {}
            TokenChange::Set => self.set_fencing_token(fencing_token),
            TokenChange::Forget => self.remove("#token", attribute::TOKEN),
        }
        self.remove("#released", attribute::RELEASED);

        // Any part of the previous holder's plan that remained would mislead followers.
        self.set_lease_and_plan(write, fields);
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

        // R15: a request to step down and a nomination apply to one term, so the new holder must not find the old ones.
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

    /// Writes the whole state that the holder wants, because an earlier renewal may or may not have been applied (R1).
    fn add_renewal(&mut self, write: &Write, fields: &RecordFields) {
        self.set_lease_and_plan(write, fields);
        if let Some(fencing_token) = fields.sealed {
            self.set_fencing_token(fencing_token);
        }
    }

    /// Marks the record released, and records why and when the lease has ended.
    fn add_release(&mut self, write: &Write, fields: &RecordFields) {
        // If this release creates the record, it must write all attributes that a valid record needs.
        if write.or_absent {
            self.set_released_lock_attributes(&fields.owner, fields.lease_format);
        } else {
            self.mark_released();
        }

        if let Some(fencing_token) = fields.sealed {
            self.set_fencing_token(fencing_token);
        } else {
            match (fields.token_change, write.withdrawn_fencing_token) {
                (TokenChange::Set, Some(fencing_token)) => self.set_fencing_token(fencing_token),
                // R6: this release may take back a claim that was never applied, so the record may still have another
                // client's fencing token. Our stamp would make that fencing token trusted.
                (TokenChange::Forget, _) => self.remove("#token", attribute::TOKEN),
                (TokenChange::Set, None) | (TokenChange::Keep, _) => {}
            }
        }

        if fields.is_crash {
            self.set("#why", attribute::END_REASON, ":why", string(CRASHED));
        }
        if let Some(end) = &fields.end {
            self.set("#why", attribute::END_REASON, ":why", string(end.reason_text()));
            self.set("#ended", attribute::ENDED_AT, ":ended", string(&*end.at));
        }
    }

    pub(in crate::store) fn change_data(&mut self, change: &DataChange) {
        match change {
            DataChange::Keep => {}
            DataChange::Set(data) => {
                self.set("#data", attribute::DATA, ":data", AttributeValue::B(Blob::new(data.clone())));
            }
            DataChange::SetIfAbsent(data) => {
                self.set_if_absent("#data", attribute::DATA, ":data", AttributeValue::B(Blob::new(data.clone())));
            }
            DataChange::Clear => self.remove("#data", attribute::DATA),
        }
    }

    fn set_lease_and_plan(&mut self, write: &Write, fields: &RecordFields) {
        self.set("#lease", attribute::LEASE, ":lease", string(fields.lease_format.format(write.lease)));

        if let Some(heartbeat) = write.plan.heartbeat {
            self.set("#heartbeat", attribute::HEARTBEAT, ":heartbeat", number(heartbeat.as_millis()));
        }
        if let Some(ending) = write.plan.ending {
            self.set("#ending", attribute::ENDING, ":ending", number(ending.as_millis()));
        }
        if let Some(poll_interval) = write.plan.poll_interval {
            self.set("#poll", attribute::POLL, ":poll", number(poll_interval.as_millis()));
        }
    }

    /// Sets the version, and the stamp that marks the record as written by this crate.
    pub(in crate::store) fn set_version_and_stamp(&mut self, version: &Version) {
        self.set_version(version);
        self.set("#stamp", attribute::STAMP, ":stamp", string(stamp(version)));
    }

    /// Sets the version without the stamp, for records whose other attributes must not become trusted.
    pub(in crate::store) fn set_version(&mut self, version: &Version) {
        self.set("#version", attribute::VERSION, ":version", string(version.as_str()));
    }

    pub(in crate::store) fn set_fencing_token(&mut self, fencing_token: u64) {
        // R6: this uses `SET` instead of `ADD`, so that a write that is applied twice raises the fencing token only
        // once.
        self.set("#token", attribute::TOKEN, ":token", number(fencing_token));
    }

    pub(in crate::store) fn mark_released(&mut self) {
        // The value must be exactly the text "1". With any other value, the Java client could never acquire the lock.
        self.set("#released", attribute::RELEASED, ":released", string("1"));
    }

    /// Sets an owner, a lease and the release mark, which together with a version make an item a valid, released lock
    /// record. Side records need them too, because other clients expect only lock records when they list the table.
    pub(in crate::store) fn set_released_lock_attributes(&mut self, owner: &str, lease_format: LeaseFormat) {
        self.set("#owner", attribute::OWNER, ":owner", string(owner));
        self.set("#lease", attribute::LEASE, ":lease", string(lease_format.format(MIN_LEASE)));
        self.mark_released();
    }

    /// Makes `placeholder` stand for the attribute `name`.
    pub(in crate::store) fn define_name(&mut self, placeholder: &str, name: &str) {
        self.attribute_names.insert(placeholder.to_owned(), name.to_owned());
    }

    /// Makes `placeholder` stand for `value`.
    pub(in crate::store) fn define_value(&mut self, placeholder: &str, value: AttributeValue) {
        self.values.insert(placeholder.to_owned(), value);
    }

    /// Makes the update set the attribute `name` to `value`, and defines both placeholders.
    pub(in crate::store) fn set(
        &mut self,
        name_placeholder: &str,
        name: &str,
        value_placeholder: &str,
        value: AttributeValue,
    ) {
        self.define_name(name_placeholder, name);
        self.define_value(value_placeholder, value);
        append_to_list(&mut self.set_clause, &[name_placeholder, " = ", value_placeholder]);
    }

    /// Like [`set`](Self::set), but keeps the value of an attribute that exists.
    pub(in crate::store) fn set_if_absent(
        &mut self,
        name_placeholder: &str,
        name: &str,
        value_placeholder: &str,
        value: AttributeValue,
    ) {
        self.define_name(name_placeholder, name);
        self.define_value(value_placeholder, value);
        let assignment = [name_placeholder, " = if_not_exists(", name_placeholder, ", ", value_placeholder, ")"];
        append_to_list(&mut self.set_clause, &assignment);
    }

    /// Makes the update remove the attribute `name`, and defines its placeholder.
    pub(in crate::store) fn remove(&mut self, placeholder: &str, name: &str) {
        self.define_name(placeholder, name);
        append_to_list(&mut self.remove_clause, &[placeholder]);
    }

    /// Joins the `SET` and `REMOVE` clauses into [`update`](Self::update).
    pub(in crate::store) fn finish(&mut self) {
        self.update = if self.set_clause.is_empty() { String::new() } else { format!("SET {}", self.set_clause) };

        if !self.remove_clause.is_empty() {
            let separator = if self.update.is_empty() { "" } else { " " };
            self.update.extend([separator, "REMOVE ", &self.remove_clause]);
        }
    }
}

pub(in crate::store) fn string(text: impl Into<String>) -> AttributeValue {
    AttributeValue::S(text.into())
}

pub(in crate::store) fn number(value: impl ToString) -> AttributeValue {
    AttributeValue::N(value.to_string())
}

/// Appends one entry, which consists of these `parts`, to a comma-separated list.
fn append_to_list(list: &mut String, parts: &[&str]) {
    if !list.is_empty() {
        list.push_str(", ");
    }
    for part in parts {
        list.push_str(part);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
            for placeholder in expression.attribute_names.keys().chain(expression.values.keys()) {
                assert!(text.contains(placeholder.as_str()), "{placeholder} unused in {text}");
            }
        }
    }

    #[test]
    fn delete_on_release_has_condition_without_update() {
        let deleting = RecordFields { delete_on_release: true, token_change: TokenChange::Keep, ..fields() };
        let expression = Expression::of(&write(WriteKind::Release, false), &deleting, "key");
        assert!(expression.update.is_empty());
        assert_eq!(expression.attribute_names.len(), 1);
    }
}
