//! Processes of an earlier release and of this tree share an election, a crontab and a group of shards.
//!
//! `RELEASED_PROGRAM` is the path of the earlier program. `just rollout` builds it, and runs these tests.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod crontab;
mod election;
mod fleet;
mod shards;
