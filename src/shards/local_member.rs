//! What outlives each membership of this process: its settings, and what it reports to callers and to telemetry.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::group_store::GroupStore;
use super::plan::{MemberEntry, MemberTiming, RejoinHistory, ShardId, ShardSet};
use super::shard::ShardInner;
use super::status::ShardMap;
use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::lease::ReleaseFiles;
use crate::telemetry::{Event, Name, ShardEvent, Warnings};

#[derive(Clone)]
pub(super) struct MemberSettings {
    pub(super) name: String,
    pub(super) advertised: Vec<u8>,
    pub(super) weight: u32,
    pub(super) max: Option<u32>,
    pub(super) timing: MemberTiming,
    pub(super) watchdog_timeout: Duration,
    pub(super) stall_timeout: Option<Duration>,
    pub(super) release_files: ReleaseFiles,
}

pub(super) struct LocalMember {
    pub(super) group: GroupStore,
    /// The group, as metrics name it.
    pub(super) label: Name,
    /// The shards of a map that this process creates.
    pub(super) set: ShardSet,
    pub(super) settings: MemberSettings,
    pub(super) closing: CancellationToken,
    pub(super) known: Mutex<LastKnownState>,
}

#[derive(Default)]
pub(super) struct LastKnownState {
    pub(super) entry: Option<MemberEntry>,
    /// The newest map of any membership so far.
    pub(super) map: Option<ShardMap>,
    /// An operator's drain outlasts a lost lease.
    pub(super) is_drained: bool,
    /// What the next membership must know of the earlier ones.
    pub(super) rejoin_history: RejoinHistory,
    /// Weak, since a shard moves only when its last handle is gone.
    pub(super) running: BTreeMap<ShardId, Weak<ShardInner>>,
    pub(super) failing: Vec<ShardId>,
    pub(super) last_error: Option<Error>,
    /// Why the latest load or save of a checkpoint was denied. Reading the map says nothing about that permission.
    pub(super) checkpoint_denied: Arc<Mutex<Option<Error>>>,
    warnings: Warnings,
}

impl Drop for LocalMember {
    fn drop(&mut self) {
        // Ends the task that waits for a signal.
        self.closing.cancel();
    }
}

impl LocalMember {
    pub(super) fn clock(&self) -> Clock {
        self.group.locks.context().clock
    }

    pub(super) fn report(&self, what: ShardEvent) {
        self.group.locks.context().telemetry.send(Event::Shards { name: Name::clone(&self.label), what });
    }

    pub(super) fn store_failed(&self, error: Error) {
        let (kind, why) = (error.kind(), error.to_string());
        if kind == ErrorKind::ShutDown {
            return;
        }
        let mut known = self.known.lock();
        known.last_error = Some(error);
        self.report(ShardEvent::StoreFailed { kind, why, first: known.warnings.failed(kind, self.clock().now()) });
    }

    pub(super) fn store_works(&self) {
        let mut known = self.known.lock();
        known.last_error = None;
        if known.warnings.recovered() {
            self.report(ShardEvent::Recovered);
        }
    }
}
