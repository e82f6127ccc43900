//! The public API of locks, on top of the lease engine in `lease`.

mod acquire;
mod admin;
mod any;
mod builder;
mod client;
#[cfg(any(feature = "schedule", feature = "shards"))]
mod document;
mod handle;
mod lock_events;
mod operator;
mod owner;
mod records;
mod release_file;
mod repair;
mod scope;
mod session_monitor;
mod start;
mod table;
mod tries;

pub use acquire::Acquire;
pub use builder::LockClientBuilder;
pub use client::{LockClient, ShutdownReport};
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) use document::{Document, json_format};
pub use handle::{Heartbeat, Lock, Release};
#[cfg(feature = "shards")]
pub(crate) use lock_events::FailureLog;
pub use operator::{Handoff, Operator};
pub(crate) use owner::host_name;
pub use repair::Repair;
pub use table::LockTable;
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) use tries::OPERATOR_PATIENCE;
#[cfg(feature = "shards")]
pub(crate) use tries::Tries;
