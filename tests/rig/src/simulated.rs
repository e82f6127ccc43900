//! Clients of the embedded engine in simulated time, for the suites `behaviour` and `faults`.

#![allow(clippy::future_not_send, reason = "a test and its clients stay on one thread")]

pub mod caller;
pub mod fixture;
pub mod fleet;
pub mod roles;
pub mod support;
pub mod workers;
