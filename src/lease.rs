//! The lease engine below locks and elections: one keeper thread acquires, renews and releases all leases of a client.
//!
//! `keeper` is the thread. `acquire` is the task of one acquisition: it drives a
//! [`Campaign`](crate::protocol::Campaign) until the lease is won, and `hold` then drives its
//! [`Term`](crate::protocol::Term). `driver` sends the writes of both.

mod acquire;
mod context;
mod control;
mod crash_file;
mod deadline;
mod driver;
mod event;
mod fencing;
mod hold;
mod keeper;
mod key_sets;
mod last_work;
mod late_release;
mod overtime;
mod pauses;
mod random;
mod record_cache;
mod record_content;
mod registry;
mod release_file;
mod request;
mod runtime;
mod seal;
mod sleep;
mod state;
mod sweep;
mod table_monitor;
mod table_state;
mod term_history;
mod wait_log;
mod watchdog;
mod write_failures;

/// The atomics of `deadline.rs` and `state/handshake.rs`. The simulator includes both with the atomics of a model checker.
mod atomic {
    pub(super) use std::sync::atomic::{AtomicU64, Ordering};
}

pub(crate) use context::{ClientSettings, Context};
pub(crate) use control::{ControlSender, LeaseChange};
pub(crate) use crash_file::{CrashFile, ReleaseFiles};
pub(crate) use event::{Acquired, FailedRequest, LeaseEvent, LeaseObserver, NoopObserver};
pub use fencing::FencingTokens;
pub(crate) use fencing::{deletes_fencing_tokens, no_fencing_tokens, obstacle};
pub(crate) use keeper::{Command, Keeper, KeeperRuntime, Ready};
pub(crate) use key_sets::KeySet;
#[cfg(feature = "schedule")]
pub(crate) use last_work::LastWork;
pub(crate) use last_work::LastWorkSet;
pub(crate) use pauses::PauseDetector;
pub(crate) use random::{Random, no_randomness};
pub(crate) use record_cache::DEFAULT_CACHED_RECORDS;
pub(crate) use record_content::RecordContent;
pub use registry::HeldLock;
pub(crate) use registry::{HeldLease, not_held};
pub(crate) use release_file::{ReleaseFile, StoredRelease};
pub(crate) use request::{
    AcquireRequest, Candidacy, DRAIN, ElectionRequest, LockRequest, PendingReply, Purpose, SharedChoice, WorkLimits,
};
pub(crate) use runtime::{current_runtime, guard_blocking};
pub(crate) use state::{LeaseState, Shortfall, WorkGuard};
pub(crate) use table_monitor::{learn_expiry, watch as watch_table};
pub(crate) use table_state::{TableCheck, TableState};
pub(crate) use watchdog::{WATCHDOG_PERIOD, Watchdog};
pub(crate) use write_failures::WriteFailures;
