//! Decides who owns which shard, without I/O: time, randomness and responses are arguments.
//!
//! ```text
//! maps that were read ─┐                    ┌─▶ Read, Write        the map
//! slots taken over ────┼─▶ Member::step ────┼─▶ Start, Stop, Drop  the work of a shard
//! work that has ended ─┘                    └─▶ Watch              the leases of other members
//! ```
//!
//! A *member* is a process in the group. It holds one lease, its *slot*. The group's *map* is one record that lists the
//! members and the owner of each shard. There is no coordinator: every member polls the map, and changes it with a
//! conditional write. To *evict* a dead member, another member acquires its slot and then removes it from the map.
//!
//! | question | answered by |
//! | --- | --- |
//! | What may a member start, and what may it write? | [`Ownership`](ownership::Ownership) |
//! | How many shards should each member have? | [`Balance`] |
//! | When does work restart, and when is it given up? | [`WorkSupervisor`](work_supervisor::WorkSupervisor) |
//! | Does a shard keep failing? | [`FailureStreak`](failure_streak::FailureStreak) |
//! | When is the reason for a failure stored? | [`FailureQueue`] |
//! | Is failing work the fault of a shard, a member, or neither? | [`FailureIsolation`](failure_isolation::FailureIsolation) |
//! | Does a host or a poison shard cause repeated crashes? | [`crash_loop`] |
//! | Did an evicted member crash, or only lose its lease? | [`RejoinHistory`] |
//! | When is the map read and written? | [`RequestScheduler`](request_scheduler::RequestScheduler) |
//! | Whose leases does a member wait for? | [`WatchList`](watch_list::WatchList) |
//!
//! `docs/internals/rules.md` has the rules G1 to G13.

mod action;
mod balance;
mod crash_loop;
mod failure_isolation;
mod failure_queue;
mod failure_streak;
mod map;
mod member;
mod ownership;
mod rejoin_history;
mod request_scheduler;
mod watch_list;
mod work_supervisor;

pub(crate) use action::{Action, ExitReason, MemberTiming};
pub(crate) use balance::Balance;
pub(crate) use crash_loop::is_crash_loop;
#[allow(unused_imports, reason = "the simulator stores no failures")]
pub(crate) use failure_queue::FailureQueue;
pub use map::MemberState;
pub(crate) use map::{
    CrashHistory, DesiredState, FailureHistory, GroupMap, MemberEntry, SLOTS, ShardEntry, ShardId, ShardSet, Slot,
    SlotTerm,
};
pub(crate) use member::Member;
#[allow(unused_imports, reason = "the model check drives it without a member")]
pub(crate) use ownership::{Ownership, WriteIntent};
pub(crate) use rejoin_history::RejoinHistory;
pub(crate) use request_scheduler::Response;
