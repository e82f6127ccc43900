//! Processes of an earlier release and of this tree share an election, a crontab, a group of shards and locks.
//!
//! `RELEASED_PROGRAM` is the path of the earlier program. `just rollout` builds it, and runs these tests.
//!
//! The two builds replace each other in both directions: after a shutdown, a kill, a freeze and an operator's request.
//! The tests fail if two holders overlap, a fencing token does not rise, a job runs twice against its policy, or a
//! shard does not continue from its checkpoint. A member of the earlier release must also take over shards that fail on
//! a current member, and obey a changed checkpoint and shard count. Each build must honour the other build's keys of
//! `--once`, crash file and clients' leases.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod crontab;
mod election;
mod fleet;
mod locks;
mod shards;
