//! Stores the last failure of each shard beside its checkpoint, where operators can read it.

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};

use super::local_member::LocalMember;
use super::plan::{FailureQueue, ShardId};
use crate::error::Error;
use crate::protocol::Moment;
use crate::store::{StoredFailure, truncated};

const MAX_REASON_CHARS: usize = 160;

type EndedWrite = (ShardId, StoredFailure, Result<(), Error>);

pub(super) struct FailureWriter<'a> {
    local: &'a LocalMember,
    queue: FailureQueue<StoredFailure>,
    write: Fuse<BoxFuture<'a, EndedWrite>>,
    /// The shard whose failure was stored last.
    pub(super) last_stored: Option<ShardId>,
}

impl<'a> FailureWriter<'a> {
    pub(super) fn new(local: &'a LocalMember) -> Self {
        let queue = FailureQueue::new(local.group.locks.timing().heartbeat());
        Self { local, queue, write: Fuse::terminated(), last_stored: None }
    }

    /// Notes that the work of `shard` has just failed.
    pub(super) fn push(&mut self, shard: ShardId, reason: &str) {
        let context = self.local.group.locks.context();
        let failure = StoredFailure {
            time: context.store.corrected(context.clock.wall()),
            member: self.local.settings.name.clone(),
            reason: truncated(reason, MAX_REASON_CHARS),
        };
        self.queue.push(shard, failure);
    }

    pub(super) fn keep_turns_of(&mut self, failing: &[ShardId]) {
        self.queue.keep_turns_of(failing);
    }

    /// Begins the next write, if one is due.
    pub(super) fn step(&mut self, now: Moment) {
        if !self.write.is_terminated() {
            return;
        }
        let Some((shard, failure)) = self.queue.take_due(now) else { return };

        let group = &self.local.group;
        let write = async move {
            let result = group.write_failure(&shard.to_string(), failure.clone()).await;
            (shard, failure, result)
        };
        self.write = write.boxed().fuse();
    }

    /// Waits until the current write has ended, and for ever if there is none. Cancel safe.
    pub(super) async fn written(&mut self) {
        let (shard, failure, result) = (&mut self.write).await;
        match result {
            Ok(()) => self.last_stored = Some(shard),
            Err(error) if error.kind().is_transient() => self.queue.put_back(shard, failure),
            // The log has the failure too, and no decision depends on the stored one.
            Err(_) => {}
        }
    }
}
