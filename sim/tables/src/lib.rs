//! Tests the state machines of `src/protocol` against tables of expected results and against oracles.
//! The command is `cargo test -p dynamo-elector-tables`.
//!
//! Run these tests first after an edit of the protocol. They are a package of their own because cargo's compiler
//! settings apply per package: the simulator needs full optimisation, and the tables need a quick, incremental build.

// The protocol and the timing are not under `cfg(test)`, because cargo-mutants skips such code.
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../../src/protocol/mod.rs"]
mod protocol;
#[allow(dead_code, unreachable_pub, reason = "public in the published crate")]
#[path = "../../../src/timing.rs"]
mod timing;

#[cfg(test)]
mod alerts;
#[cfg(test)]
#[allow(dead_code, reason = "the simulator uses the rest")]
#[path = "../../src/client.rs"]
mod client;
#[cfg(test)]
mod timing_table;
#[cfg(test)]
mod transitions;
