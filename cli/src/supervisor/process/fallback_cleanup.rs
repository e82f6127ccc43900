//! Lets the supervisor end a command whose guard has died, does not respond, or was dropped while the command ran.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use tokio::sync::watch;

use super::group::{ProcessGroup, as_survivors, kill_groups, wait_for_groups};
use super::guard_handle::GuardHandle;
use super::guard_kind::GuardKind;
use super::unkillable::UnkillableAlarm;
use crate::supervisor::clock::boot_time;
use crate::supervisor::decide::SurvivorState;

/// How long the supervisor waits for the guard to exit before it sends the guard another signal.
const GUARD_EXIT_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct FallbackCleanup {
    pub(super) guard: Arc<GuardHandle>,
    /// The guard's kill deadline, which moves for as long as the lease is renewed.
    pub(super) kill_at: watch::Receiver<Duration>,
    /// The command's process groups, without those that the guard has reported as empty.
    pub(super) groups: Vec<Pid>,
    /// Children that the supervisor had before it started the guard. They are not the command's, so they are spared.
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
            GuardKind::Portable => self.end_groups(),
        }
    }

    fn is_overdue(&self) -> bool {
        boot_time() >= *self.kill_at.borrow()
    }

    /// Kills the processes that a dead guard has left. The supervisor is a subreaper too, so it has adopted them.
    #[cfg(target_os = "linux")]
    fn kill_adopted_orphans(&self) {
        use super::descendants::{is_in_own_group, kill_descendants_except};
        use super::guard_handle::guard_pids;

        if !self.guard.ends_within(GUARD_EXIT_TIMEOUT) {
            // The guard may be stopped. If it is still alive after this wait, it is killed below like any other child.
            self.guard.signal(Signal::KILL);
            self.guard.ends_within(GUARD_EXIT_TIMEOUT);
        }
        self.guard.disown();

        // Spare the supervisor's own process group, where the SDK may start a `credential_process` at any time.
        let is_sdk_child = |child| !self.shares_group && is_in_own_group(child);
        let is_unrelated = |child| self.earlier_children.contains(&child) || is_sdk_child(child);
        kill_descendants_except(|child| guard_pids().contains(&child) || is_unrelated(child), || self.is_overdue());
    }

    /// Ends the process groups of a portable guard's command. Only the guard knows whether their ids are still
    /// valid, so the supervisor resumes the guard and lets it kill the groups.
    fn end_groups(&self) {
        self.resume_guard_until_it_ends();

        // A guard that was not killed by a signal has killed its groups before it exited, even after an error.
        let has_exited = self.guard.exit_status().is_some_and(|status| status.code().is_some());
        if has_exited {
            return;
        }

        let mut groups: Vec<ProcessGroup> = self.groups.iter().copied().map(ProcessGroup::new).collect();
        if self.is_overdue() {
            // The supervisor may have been suspended for any time since the guard died, so an id may have been reused.
            wait_for_groups(&mut groups);
        } else {
            kill_groups(&mut groups, || {});
        }
    }

    fn resume_guard_until_it_ends(&self) {
        let start = Instant::now();
        let alarm = UnkillableAlarm::new();
        loop {
            self.guard.signal(Signal::CONT);
            if self.guard.ends_within(GUARD_EXIT_TIMEOUT) {
                return;
            }
            let verdict = SurvivorState::of(start.elapsed(), false, self.is_overdue());
            alarm.record_survivors(&as_survivors(self.groups.iter().copied()), verdict);
        }
    }
}
