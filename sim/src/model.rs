//! An exhaustive check of the protocol within small bounds: every order of what may happen, not a sample of it.
//!
//! The state machines are the real ones, driven as the crate drives them. True time moves from one instant at which a
//! clock matters to the next. So the worst case of the theorem is met exactly: a message may take no time at all, or
//! any time.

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
