//! The model check of elections: explores every order of events within small bounds, where the simulator samples them.
//!
//! The state machines are the real ones, driven as the crate drives them. True time jumps to the next instant at which
//! any node has a timer or a deadline, and a message may take no time at all, or any time. So the check meets exactly
//! the worst case of the argument in `docs/guarantees.md`.
//!
//! Read `state.rs` first, then `election.rs` for the actions, and `properties.rs` for the invariants.
//!
//! The simulator and the model check leave these cases to `cargo test`: shutdown during a campaign, repeated shutdowns,
//! heartbeats on demand, an unchecked or unusable table, colliding keys, reentrant callers, `only_if_exists` and
//! `replace_attributes`.
//!
//! The model check leaves these cases to the simulator:
//!
//! - several callers of one client that queue for a lock, and time limits on waits other than `take_over_if_dead`;
//! - the fence record, and the write by which a follower tests its permission;
//! - followers that time their reads by the leader's heartbeats;
//! - throttling, `cancel_on_first_miss`, third-party clients, errors that need an operator, and a clock that goes back.
//!
//! Most runs are elections. In some, clients try for a lock with `take_over_if_dead` instead, and in one test of
//! `tests.rs` a client passes that lock between its callers without a release.

mod bounds;
mod driver;
mod election;
#[cfg(feature = "mutants")]
mod mutants;
mod properties;
mod report;
mod state;
mod store;

pub(crate) use self::bounds::Bounds;
#[cfg(feature = "mutants")]
pub(crate) use self::mutants::{Detection, detect_mutants};
pub(crate) use self::report::check;

#[cfg(all(test, feature = "slow"))]
mod tests;
