//! Locks and electors with the real SDK and the embedded engine, in simulated time.
//!
//! A test here uses a client with an IAM role, such as `candidate()`, and fails if that role's policy in `iam/` denies
//! a request.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]
#![allow(clippy::future_not_send, reason = "a test and its clients stay on one thread")]

mod default_timing;
mod elector;
mod errors;
mod fence;
mod iam;
mod lease;
mod lock;
mod lost_responses;
mod observer;
mod operator;
mod recipes;
mod schedule;
mod setup;
mod shards;
mod store;
mod stored;
mod telemetry;

use dynamo_elector_rig::checks;
use dynamo_elector_rig::simulated::{fixture, fleet, roles, support, workers};
