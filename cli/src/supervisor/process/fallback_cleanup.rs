//! What the supervisor does about a command whose guard has died, or does not respond.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use tokio::sync::watch;

use super::group::{ProcessGroup, as_survivors};
use super::guard_handle::GuardHandle;
use super::guard_kind::GuardKind;
use super::message::boot_time;
use super::unkillable::UnkillableAlarm;
use crate::supervisor::decide::SurvivorState;

/// How long a guard that has lost its supervisor may take to kill everything.
const LAST_WORK: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct FallbackCleanup {
    pub(super) guard: Arc<GuardHandle>,
    /// The guard's deadline, which moves for as long as the lease is renewed.
    pub(super) kill_at: watch::Receiver<Duration>,
    /// The command's process group, if the guard has reported it.
    pub(super) group: Option<Pid>,
    /// Children that the supervisor had before it started the guard.
    pub(super) earlier_children: BTreeSet<i32>,
    /// Whether the command runs in the supervisor's own process group.
    pub(super) shares_group: bool,
}

impl FallbackCleanup {
    /// Blocks until no process of the command is left.
    pub(super) fn run(&self) {
        match GuardKind::chosen() {
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => self.kill_adopted_orphans(),
            GuardKind::Portable => self.end_group(),
        }
    }

    fn is_overdue(&self) -> bool {
        boot_time() >= *self.kill_at.borrow()
    }

    /// The supervisor is a subreaper too, so it adopts what a dead guard leaves.
    #[cfg(target_os = "linux")]
    fn kill_adopted_orphans(&self) {
        use super::descendants::{is_in_own_group, kill_descendants_except};
        use super::guard_handle::guards;

        if !self.guard.ends_within(LAST_WORK) {
            // Somebody may have stopped the guard. If it outlasts this too, it is killed below, with its descendants.
            self.guard.signal(Signal::KILL);
            self.guard.ends_within(LAST_WORK);
        }
        self.guard.disown();

        // The SDK starts `credential_process` at any time, in the supervisor's process group.
        let is_foreign = |child| self.earlier_children.contains(&child) || !self.shares_group && is_in_own_group(child);
        kill_descendants_except(|child| guards().contains(&child) || is_foreign(child), || self.is_overdue());
    }

    /// Only the guard knows whether the group's id is still the command's. So the guard is resumed and not killed.
    fn end_group(&self) {
        self.resume_guard_until_it_ends();

        // A guard exits only after its group is dead, even if it has failed.
        let has_exited = self.guard.exit_status().is_some_and(|status| status.code().is_some());
        if has_exited {
            return;
        }

        let mut group = ProcessGroup::new(self.group);
        if self.is_overdue() {
            // The supervisor may have stood still for any time since the guard's death, so the id may have been reused.
            group.wait_until_dead();
        } else {
            group.kill(|| {});
        }
    }

    fn resume_guard_until_it_ends(&self) {
        let start = Instant::now();
        let alarm = UnkillableAlarm::new();
        loop {
            self.guard.signal(Signal::CONT);
            if self.guard.ends_within(LAST_WORK) {
                return;
            }
            if let Some(group) = self.group {
                alarm.found(&as_survivors(group), SurvivorState::of(start.elapsed(), false, self.is_overdue()));
            }
        }
    }
}
