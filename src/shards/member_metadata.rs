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
}

impl MemberMetadata {
    pub(super) fn encode(name: &str, failing: &[ShardId], is_limited: bool, advertised: &[u8]) -> Vec<u8> {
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

        let metadata = Self { name: name.to_owned(), failing_count: failing.len(), failing: listed, is_limited };
        let json = serde_json::to_vec(&metadata).unwrap_or_default();
        [&json, advertised].join(&b'\n')
    }

    pub(super) fn decode(data: &[u8]) -> Option<(Self, Vec<u8>)> {
        let newline = data.iter().position(|byte| *byte == b'\n')?;
        let metadata = serde_json::from_slice(&data[..newline]).ok()?;
        let advertised = data[newline + 1..].to_vec();
        Some((metadata, advertised))
    }
}
