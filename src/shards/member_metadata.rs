//! The data in a member's lease: a line of JSON about the member, then the bytes that it advertises.

use serde::{Deserialize, Serialize};

use super::plan::ShardId;

/// Each heartbeat pays for the whole record, and the first KB costs the least.
const MAX_FAILING_BYTES: usize = 300;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct MemberMetadata {
    pub(super) name: String,
    pub(super) failing_count: usize,
    pub(super) failing: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_limited: bool,
}

impl MemberMetadata {
    pub(super) fn encode(name: &str, failing: &[ShardId], is_limited: bool, advertised: &[u8]) -> Vec<u8> {
        let first = failing.iter().map(ToString::to_string).scan(0, |bytes, shard| {
            *bytes += shard.len() + 3;
            (*bytes <= MAX_FAILING_BYTES).then_some(shard)
        });
        let metadata =
            Self { name: name.to_owned(), failing_count: failing.len(), failing: first.collect(), is_limited };
        [&serde_json::to_vec(&metadata).unwrap_or_default(), advertised].join(&b'\n')
    }

    pub(super) fn decode(data: &[u8]) -> Option<(Self, Vec<u8>)> {
        let end = data.iter().position(|byte| *byte == b'\n')?;
        Some((serde_json::from_slice(&data[..end]).ok()?, data[end + 1..].to_vec()))
    }
}
