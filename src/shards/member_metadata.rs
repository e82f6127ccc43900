//! The data in a member's lease: a line of JSON about the member, then the bytes that it advertises.

use serde::{Deserialize, Serialize};

use super::plan::ShardId;

/// Limits the list of failing shards, to help keep the lease record within 1 KB, for which a heartbeat costs one write
/// unit.
const MAX_FAILING_BYTES: usize = 300;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct MemberMetadata {
    pub(super) name: String,
    pub(super) failing_count: usize,
    pub(super) failing: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_limited: bool,
    /// A shard that has failed on a limited member. It takes the room of `failing`, once the failing shards have moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failed: Option<String>,
    /// How many shards of the member had moved because they failed. If the map has more, `failing` is out of date.
    pub(super) moved_count: Option<usize>,
}

impl MemberMetadata {
    pub(super) fn new(name: &str, failing: &[ShardId]) -> Self {
        let mut listed = Vec::new();
        let mut bytes = 0;
        for shard in failing.iter().map(ToString::to_string) {
            // JSON adds two quotes and a comma to each name.
            bytes += shard.len() + 3;
            if bytes > MAX_FAILING_BYTES {
                break;
            }
            listed.push(shard);
        }

        let name = name.to_owned();
        Self { name, failing_count: failing.len(), failing: listed, moved_count: Some(0), ..Self::default() }
    }

    pub(super) fn set_limited(&mut self, last_failed: Option<&ShardId>) {
        self.is_limited = true;
        if self.failing.is_empty() {
            self.last_failed = last_failed.map(ToString::to_string);
        }
    }

    /// Lists shards that have arrived with their failures since the member wrote this data.
    pub(super) fn add_failing(&mut self, shards: impl Iterator<Item = String>) {
        for shard in shards {
            if !self.failing.contains(&shard) {
                self.failing.push(shard);
            }
        }
        self.failing_count = self.failing_count.max(self.failing.len());
    }

    /// The shard whose last failure explains why the member is failing or limited.
    pub(super) fn failed_shard(&self) -> Option<&String> {
        self.failing.first().or(self.last_failed.as_ref())
    }

    pub(super) fn encode(&self, advertised: &[u8]) -> Vec<u8> {
        let json = serde_json::to_vec(self).unwrap_or_default();
        [&json, advertised].join(&b'\n')
    }

    pub(super) fn decode(data: &[u8]) -> Option<(Self, Vec<u8>)> {
        let newline = data.iter().position(|byte| *byte == b'\n')?;
        let metadata = serde_json::from_slice(&data[..newline]).ok()?;
        let advertised = data[newline + 1..].to_vec();
        Some((metadata, advertised))
    }
}
