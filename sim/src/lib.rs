//! The pure protocol of dynamo-elector under test: seeded simulators, model checks and mutants. `README.md`
//! describes each of them.
//!
//! The crate's sources are included by path, so that this package builds without the SDK and a runtime. With the
//! feature `mutants`, a patched copy is included instead, in which each rule can be broken: see `build.rs`.

// `cargo test --doc` ignores `doctest = false`. The examples of the included modules need the published crate.
#![cfg(not(doctest))]

// `.cargo/config.toml` switches debug assertions on for this package in every profile.
#[cfg(not(debug_assertions))]
compile_error!("the state machines check their invariants only with debug assertions");

#[cfg(not(feature = "mutants"))]
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../src/protocol/mod.rs"]
mod protocol;
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/protocol.rs"));

#[cfg(not(feature = "mutants"))]
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../src/schedule/plan/mod.rs"]
mod plan;
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/plan.rs"));

#[cfg(not(feature = "mutants"))]
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../src/shards/plan/mod.rs"]
mod shard_plan;
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/shard_plan.rs"));

#[allow(dead_code, unreachable_pub, reason = "public in the published crate")]
#[allow(unexpected_cfgs, reason = "the published crate has the feature `serde`")]
#[path = "../../src/timing.rs"]
mod timing;

mod capacity_tables;
pub mod cli;
mod client;
mod clock;
mod cost;
#[cfg(test)]
mod interleavings;
mod model;
mod mutant;
#[cfg(feature = "mutants")]
mod mutants;
mod record;
mod schedule;
mod shards;
mod simulator;

// `cost` takes these from its parent module, because a test of the library includes it too.
use protocol::MOST_PAUSE;
use timing::Timing;
