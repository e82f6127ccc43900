//! Drives one membership: does what [`Member`] asks for, and decides nothing itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse};

use super::failure_writer::FailureWriter;
use super::group_store::VersionedMap;
use super::local_member::LocalMember;
use super::member_metadata::MemberMetadata;
use super::plan::{Action, ExitReason, Member, MemberState, Response, SlotTerm};
use super::slot_watcher::SlotWatcher;
use super::status::ShardMap;
use super::tasks::{ShardTasks, WorkFn};
use crate::error::Error;
use crate::lock::Lock;
use crate::protocol::{EndReason, Moment, Version};
use crate::telemetry::{ShardEvent, ShardGauges};

/// How often the hard deadline is checked once the lease is ending. One long timer would fire too late after the
/// machine was suspended, because timers do not count suspended time (R9).
const RECHECK: Duration = Duration::from_millis(50);

/// The result of reading or writing the map. `Ok(Err(stored))` means that a write's condition failed.
type MapResult = Result<Result<VersionedMap, VersionedMap>, Error>;

enum Input {
    MapResult(MapResult),
    Takeover(SlotTerm),
    Other,
}

pub(super) struct Driver<'a> {
    local: &'a LocalMember,
    lock: &'a Lock,
    member: Member,
    tasks: ShardTasks<'a>,
    slots: SlotWatcher<'a>,
    failures: FailureWriter<'a>,
    request: Fuse<BoxFuture<'a, MapResult>>,
    /// The version of the map in the latest response.
    version: Option<Version>,
    is_closing: bool,
    has_lease_ended: bool,
    is_limited: bool,
    /// When the member's metadata may next be updated in its lease, which happens at most once per heartbeat.
    next_metadata_update: Moment,
}

impl<'a> Driver<'a> {
    pub(super) fn new(local: &'a LocalMember, work: &'a WorkFn, lock: &'a Lock, member: Member) -> Self {
        Self {
            local,
            lock,
            member,
            tasks: ShardTasks::new(local, work, lock.state()),
            slots: SlotWatcher::new(local),
            failures: FailureWriter::new(local),
            request: Fuse::terminated(),
            version: None,
            is_closing: false,
            has_lease_ended: false,
            is_limited: false,
            next_metadata_update: Moment::default(),
        }
    }

    pub(super) async fn drive(mut self) -> ExitReason {
        let clock = self.local.clock();
        let lease = self.lock.state();
        let mut input = Input::Other;
        loop {
            let now = clock.now();
            self.handle_input(input, now);
            // G10: returning drops `self.tasks`, which aborts any task that is still running at the hard deadline.
            if lease.hard_limit_in().is_zero() {
                return self.lease_exit();
            }

            let mut actions = Vec::new();
            let next = self.member.step(now, &mut actions);
            self.execute(actions);
            self.failures.step(now);

            let wake_at = match next {
                Ok(due) if self.has_lease_ended => due.min(now.after(RECHECK.min(lease.hard_limit_in()))),
                Ok(due) => due,
                Err(exit) => return exit,
            };
            input = tokio::select! { biased;
                () = lease.cancelled(), if !self.has_lease_ended => Input::Other,
                () = self.local.closing.cancelled(), if !self.is_closing => Input::Other,
                result = &mut self.request => Input::MapResult(result),
                takeover = self.slots.takeover() => Input::Takeover(takeover),
                () = self.tasks.changed() => Input::Other,
                () = self.failures.written() => Input::Other,
                () = clock.sleep_until(wake_at), if wake_at != Moment::NEVER => Input::Other,
            };
        }
    }

    fn lease_exit(&self) -> ExitReason {
        ExitReason::LeaseEnded(self.lock.end_reason().unwrap_or(EndReason::Deadline))
    }

    fn handle_input(&mut self, input: Input, now: Moment) {
        // G2: check the lease before handling the input, so that no response starts a shard after the lease has ended.
        if !self.has_lease_ended && !self.lock.state().lasts(Duration::ZERO) {
            self.has_lease_ended = true;
            self.member.leave(self.lease_exit(), now);
        }
        if !self.is_closing && self.local.closing.is_cancelled() {
            self.is_closing = true;
            self.member.leave(ExitReason::ShutDown, now);
        }

        self.tasks.forward_events(&mut self.member, &mut self.failures, now);
        match input {
            Input::MapResult(result) => self.handle_response(result, now),
            Input::Takeover(takeover) => self.member.on_takeover(takeover, now),
            Input::Other => {}
        }
    }

    fn handle_response(&mut self, result: MapResult, now: Moment) {
        let mut map_of = |stored: VersionedMap| {
            self.version.clone_from(&stored.version);
            stored.or_new(&self.member.ownership().map().set)
        };
        let response = match result {
            Ok(Ok(stored)) => Response::Done(map_of(stored)),
            Ok(Err(stored)) => Response::Refused(map_of(stored)),
            Err(error) => {
                self.local.store_failed(error);
                Response::Failed
            }
        };

        let number = self.member.on_response(&response, self.local.group.jitter(), now);
        if number > 0 {
            self.local.report(ShardEvent::Evicted { number });
        }
        if self.member.can_access_map() {
            self.local.store_works();
        }
        self.publish(now);
    }

    fn execute(&mut self, actions: Vec<Action>) {
        let group = &self.local.group;
        let mut started = 0;
        let mut dropped = 0;

        for action in actions {
            match action {
                Action::Read(consistency) => {
                    self.request = group.read(consistency).map(|read| read.map(Ok)).boxed().fuse()
                }
                Action::Write(map) => {
                    self.request = group.replace(self.version.clone(), Arc::unwrap_or_clone(map)).boxed().fuse();
                }
                Action::Start { shard, token } => {
                    self.tasks.start(shard, token);
                    started += 1;
                }
                Action::Stop { shard, reason, until } => self.tasks.stop(&shard, reason, until),
                Action::Drop(shard) => {
                    self.tasks.drop_work(&shard);
                    dropped += 1;
                }
                Action::Watch(terms) => self.slots.watch(&terms),
            }
        }

        if started > 0 {
            self.local.report(ShardEvent::Started { number: started });
        }
        if dropped > 0 {
            self.local.report(ShardEvent::Dropped { number: dropped });
        }
    }

    /// Updates the status, the gauges and the metadata in the lease. This runs after every poll, so the gauges recover
    /// if telemetry drops an event.
    fn publish(&mut self, now: Moment) {
        let ownership = self.member.ownership();
        let map = ownership.map();
        let settings = &self.local.settings;
        let hung = self.tasks.hung(now);

        let is_limited = self.member.is_limited();
        if self.is_limited != is_limited {
            self.is_limited = is_limited;
            self.local.report(ShardEvent::Limited(is_limited));
        }

        let mut known = self.local.known.lock();
        known.entry = ownership.member_index().map(|member| map.members[member]);
        if map.revision > known.map.as_ref().map_or(0, ShardMap::revision) {
            known.map = Some(ShardMap::new(Arc::clone(map)));
        }
        if let Some(state) = ownership.state()
            && state != MemberState::Leaving
        {
            known.is_drained = state == MemberState::Drained;
        }
        for shard in &hung {
            if known.failing.binary_search(shard).is_err() {
                self.failures.push(shard.clone(), "the work has saved no checkpoint within the stall timeout");
            }
        }
        let failing: BTreeSet<_> = self.member.failing().chain(&hung).cloned().collect();
        known.failing = failing.into_iter().collect();
        self.failures.keep_turns_of(&known.failing);
        let poison = known.entry.map_or(0, |entry| map.poison_shards_of(entry.term.slot));

        self.local.report(ShardEvent::Gauges(ShardGauges {
            shards: map.shards.len(),
            owned: ownership.member_index().map_or(0, |member| ownership.balance().loads[member]),
            unowned: ownership.balance().unowned,
            imbalance: ownership.balance().imbalance(),
            paused_ratio: self.member.confirmed_paused_ratio(),
            failing: known.failing.len(),
            stalled: self.member.stalled() + hung.len() + poison,
            is_limited,
            has_crash_loop: known.map.as_ref().is_some_and(ShardMap::has_crash_loop),
            members: if known.entry.is_some() { map.members.len() } else { 0 },
            map_bytes: map.bytes,
        }));

        if now >= self.next_metadata_update {
            self.next_metadata_update = now.after(self.local.group.locks.timing().heartbeat());
            let mut metadata = MemberMetadata::new(&settings.name, &known.failing);
            metadata.moved_count = Some(known.entry.map_or(0, |entry| map.moved_shards_of(entry.term.slot).count()));
            if is_limited {
                metadata.set_limited(self.failures.last_stored.as_ref());
            }
            let metadata = Some(metadata.encode(&settings.advertised));
            if metadata != self.lock.data() {
                self.lock.set_data(metadata);
            }
        }
    }
}

impl Drop for Driver<'_> {
    fn drop(&mut self) {
        let mut known = self.local.known.lock();
        known.entry = None;
        known.rejoin_history = self.member.rejoin_history(self.local.clock().now());
        known.failing.clear();

        // Reset the gauges, because this process no longer reads the map and their values would go stale.
        let shards = self.member.ownership().map().shards.len();
        self.local.report(ShardEvent::Gauges(ShardGauges { shards, ..ShardGauges::default() }));
    }
}
