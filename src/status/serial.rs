//! Serialization of status, transitions and health. Durations are milliseconds, and enums have the names of metric
//! labels.

use std::time::Duration;

use serde::Serialize;
use serde::ser::{SerializeStruct, Serializer};

use super::{LeaderInfo, Role, Status, StoreError};
use crate::protocol::{EndReason, Instruction, ReleaseOutcome};

pub(crate) fn millis<S: Serializer>(duration: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(whole_millis(*duration))
}

pub(crate) fn opt_millis<S: Serializer>(duration: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
    duration.map(whole_millis).serialize(to)
}

fn whole_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Serialize for EndReason {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.as_str())
    }
}

impl Serialize for ReleaseOutcome {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.as_str())
    }
}

/// A stopped role is serialized without its reason, because a [`Status`] has the separate field `stop_reason` for it.
impl Serialize for Role {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.as_str())
    }
}

/// Advertised data is serialized as text. If it is not UTF-8, it is `null`.
impl Serialize for LeaderInfo {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut fields = to.serialize_struct("LeaderInfo", 5)?;
        fields.serialize_field("owner", &self.owner)?;
        fields.serialize_field("candidate_name", &self.candidate_name)?;
        fields.serialize_field("advertised", &self.advertised_text())?;
        fields.serialize_field("fencing_token", &self.fencing_token)?;
        fields.serialize_field("acquired_at", &self.acquired_at)?;
        fields.end()
    }
}

impl Serialize for Instruction {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut fields = to.serialize_struct("Instruction", 6)?;
        fields.serialize_field("id", &self.id)?;
        fields.serialize_field("by", &self.by)?;
        fields.serialize_field("reason", &self.reason)?;
        fields.serialize_field("at", &self.at)?;
        fields.serialize_field("candidate", &self.candidate)?;
        fields.serialize_field("at_once", &self.at_once)?;
        fields.end()
    }
}

impl Serialize for StoreError {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut fields = to.serialize_struct("StoreError", 2)?;
        fields.serialize_field("kind", self.kind.as_str())?;
        fields.serialize_field("message", &self.message)?;
        fields.end()
    }
}

/// Values that depend on the clock are computed when the status is serialized.
impl Serialize for Status {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut fields = to.serialize_struct("Status", 15)?;
        fields.serialize_field("role", &self.role)?;
        fields.serialize_field("is_leader", &self.is_leader())?;
        fields.serialize_field("stop_reason", &self.role.stop_reason().map(|reason| reason.as_str()))?;
        fields.serialize_field("epoch", &self.epoch)?;
        fields.serialize_field("in_role_ms", &whole_millis(self.in_role_for()))?;
        fields.serialize_field("fencing_token", &self.fencing_token())?;
        fields.serialize_field("leader", &self.leader)?;
        fields.serialize_field("leader_seen_ms", &self.leader_seen_for().map(whole_millis))?;
        fields.serialize_field("leader_expires_in_ms", &self.leader_expires_in().map(whole_millis))?;
        fields.serialize_field("last_end", &self.last_end)?;
        fields.serialize_field("last_release", &self.last_release)?;
        fields.serialize_field("last_error", &self.last_error)?;
        fields.serialize_field("is_paused", &self.is_paused)?;
        fields.serialize_field("election_pause", &self.election_pause)?;
        fields.serialize_field("last_contact_ms", &self.last_contact().map(whole_millis))?;
        fields.end()
    }
}
