//! Spreads up to 10,000 shards evenly over a fleet, with one owner per shard and only one lease per process.
//!
//! Start with [`Shards`]. [`ShardAdmin`] is for operators, and for processes that only look owners up.

mod admin;
mod checkpoint;
mod driver;
mod failure_writer;
mod group_store;
mod join;
mod liveness_check;
mod local_member;
mod map_encoding;
mod member_metadata;
mod plan;
mod removals;
mod run;
mod shard;
mod slot_watcher;
mod status;
mod tasks;

pub use admin::ShardAdmin;
pub use checkpoint::{Checkpoint, MAX_CHECKPOINT_BYTES};
pub use map_encoding::{MAX_MAP_BYTES, MAX_MEMBERS, MAX_SHARDS};
pub use plan::MemberState;
pub use run::{Shards, ShardsBuilder};
pub use shard::Shard;
pub use status::{GroupStatus, LocalStatus, MemberStatus, ShardFailure, ShardMap, ShardState, ShardStatus, shard_of};
