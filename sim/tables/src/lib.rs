//! Tests the state machines of `src/protocol` against tables of expected results and against oracles.
//! The command is `cargo test -p dynamo-elector-tables`.
//!
//! Run these tests first after an edit of the protocol. They are a package of their own because cargo's compiler
//! settings apply per package: the simulator needs full optimisation, and the tables need a quick, incremental build.

#![cfg(test)]

#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../../src/protocol/mod.rs"]
mod protocol;
#[allow(dead_code, unreachable_pub, reason = "public in the published crate")]
#[allow(unexpected_cfgs, reason = "the published crate has the feature `serde`")]
#[path = "../../../src/timing.rs"]
mod timing;

#[allow(dead_code, reason = "the simulator uses the rest")]
#[path = "../../src/client.rs"]
mod client;
mod timing_table;
mod transitions;
