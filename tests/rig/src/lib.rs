//! What the tests and benchmarks of the library and the command line share.
//!
//! Use `Server` for an embedded DynamoDB engine behind a faulty network, and the `exclusion` module to check that
//! holders never overlap.

#![allow(clippy::unwrap_used, clippy::missing_panics_doc, reason = "a panic is how a test fails")]
#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    clippy::missing_errors_doc,
    clippy::return_self_not_must_use,
    reason = "these lints are for a published API"
)]

// `Cargo.toml` says why these are dependencies.
use divan as _;
use gungraun as _;
use num_traits as _;
use proptest as _;

pub mod checks;
#[cfg(unix)]
pub mod cli;
pub mod clock;
pub mod exclusion;
pub mod peer;
pub mod sdk;
pub mod server;
pub mod simulated;
pub mod stored;
