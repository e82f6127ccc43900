//! An exhaustive check of the protocol within small bounds: every order of what may happen, not a sample of it.
//!
//! The state machines are the real ones, driven as the crate drives them. True time moves from one instant at which a
//! clock matters to the next. So the worst case of the theorem is met exactly: a message may take no time at all, or
//! any time.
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
//! In one run, clients try for a lock with `take_over_if_dead`. In one of CI's runs, a client passes a lock between its
//! callers without a release.

mod bounds;
mod driver;
mod election;
mod properties;
mod report;
mod state;
mod store;

pub(crate) use self::bounds::Bounds;
pub(crate) use self::report::check;
#[cfg(feature = "mutants")]
pub(crate) use self::report::{Detection, mutants};

#[cfg(all(test, feature = "slow"))]
mod tests;
