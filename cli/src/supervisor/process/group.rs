//! Signals and probes a command's process groups. The portable guard has no other way to reach the descendants.
//!
//! A command has at most two groups: the group in which it starts, and the group that it creates with `setpgid` or
//! `setsid`, as `timeout` does. The second has the command's own id. Without a terminal, the command leads its group
//! from the start, so the two are the same.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, test_kill_process_group};

use super::send_signal::{SignalTarget, send_to_all};
use super::unkillable::UnkillableAlarm;
use crate::supervisor::decide::SurvivorState;

/// The longest time between two checks for an empty group, after the command has exited. It is short because the kernel
/// may give the id of an empty group to an unrelated process.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct ProcessGroup {
    id: Pid,
    /// Set once the group was found empty, because the kernel may reuse the id from then on.
    is_forgotten: bool,
    #[cfg(target_os = "linux")]
    zombies: super::descendants::ZombieCheck,
}

impl ProcessGroup {
    pub(super) fn new(id: Pid) -> Self {
        Self {
            id,
            is_forgotten: false,
            #[cfg(target_os = "linux")]
            zombies: super::descendants::ZombieCheck::default(),
        }
    }

    /// The id, for as long as it may be signalled.
    pub(super) fn id(&self) -> Option<Pid> {
        if self.is_forgotten { None } else { Some(self.id) }
    }

    /// The id that the group has or has had. It is only for reports.
    pub(super) fn former_id(&self) -> Pid {
        self.id
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(id) = self.id() {
            SignalTarget::Group(id).send_or_report(signal);
        }
    }

    /// Signals the group only if an unreaped child of this process is a member, which keeps the kernel from reusing the
    /// group's id. The caller must reach the members in another way too.
    #[cfg(target_os = "linux")]
    pub(super) fn signal_if_child_is_member(&self, signal: Signal) {
        use rustix::process::WaitId;

        let Some(id) = self.id() else { return };
        let has_child = super::descendants::peek_children(WaitId::Pgid(Some(id))).is_ok();
        if has_child {
            self.signal(signal);
        }
    }

    /// Forgets the id if the group is empty, which only ESRCH proves. Darwin answers EPERM for a group of zombies, but
    /// also for another user's living processes. Its init reaps zombies promptly, so a later probe tells the two apart.
    pub(super) fn forget_if_empty(&mut self) {
        if !self.is_forgotten {
            self.is_forgotten = test_kill_process_group(self.id) == Err(Errno::SRCH);
        }
    }

    /// Whether the group is empty or, on Linux, has only zombies left.
    pub(super) fn is_dead(&mut self) -> bool {
        self.forget_if_empty();

        // Zombies may keep the group from becoming empty, because PID 1 of a container may never reap orphans.
        #[cfg(target_os = "linux")]
        if let Some(id) = self.id() {
            return self.zombies.has_only_zombies(id);
        }
        self.is_forgotten
    }
}

/// Kills the groups, and returns when all are dead. `reap` must reap the caller's own children in the groups.
///
/// The group in which the command has started must come first. A living command can leave it for a group of its own.
pub(super) fn kill_groups(groups: &mut [ProcessGroup], reap: impl FnMut()) {
    signal_until_dead(groups, Some(Signal::KILL), reap);
}

/// Blocks until the groups have ended by themselves. This sends no signal, so it is harmless if an id has been reused.
pub(super) fn wait_for_groups(groups: &mut [ProcessGroup]) {
    // Wait for one group at a time, because a command in the first group may still create the second.
    for group in groups {
        signal_until_dead(std::slice::from_mut(group), None, || {});
    }
}

/// Whether all groups are dead. Each group is probed, so that each forgets its id as soon as it is empty.
pub(super) fn are_all_dead(groups: &mut [ProcessGroup]) -> bool {
    let mut are_all_dead = true;
    for group in groups {
        if !group.is_dead() {
            are_all_dead = false;
        }
    }
    are_all_dead
}

/// Repeats the signal in each round, because Darwin signals a snapshot of the members, which may miss a new child.
fn signal_until_dead(groups: &mut [ProcessGroup], signal: Option<Signal>, mut reap: impl FnMut()) {
    let start = Instant::now();
    let mut alarm = UnkillableAlarm::new();

    loop {
        let targets = groups.iter().filter_map(ProcessGroup::id).map(SignalTarget::Group);
        let sent = signal.map_or(Ok(()), |signal| send_to_all(targets, signal));
        reap();
        if are_all_dead(groups) {
            return;
        }

        // On Darwin, an early error may only mean that zombies are left, so an error is reported only if it lasts.
        let verdict = SurvivorState::of(start.elapsed(), sent.is_err(), false);
        if let Err(error) = sent
            && verdict != SurvivorState::Dying
        {
            alarm.record_signal_error(error);
        }
        alarm.record_survivors(&as_survivors(groups.iter().filter_map(ProcessGroup::id)), verdict);

        let pause = (start.elapsed() / 4).clamp(PROBE_INTERVAL / 10, PROBE_INTERVAL);
        std::thread::sleep(pause);
    }
}

/// Represents groups in an [`UnkillableAlarm`] by their negated ids, which is the notation of `kill`.
pub(super) fn as_survivors(groups: impl Iterator<Item = Pid>) -> BTreeSet<i32> {
    groups.map(|group| -group.as_raw_nonzero().get()).collect()
}

/// Lists the living members of the groups. `None` if `ps` fails or takes too long.
#[cfg(not(target_os = "linux"))]
pub(super) async fn list_members(groups: &[Pid]) -> Option<Vec<crate::supervisor::decide::Leftover>> {
    let groups: Vec<String> = groups.iter().map(Pid::to_string).collect();
    let mut ps = tokio::process::Command::new("/bin/ps");
    ps.args(["-A", "-ww", "-o", "pgid=", "-o", "pid=", "-o", "ppid=", "-o", "state=", "-o", "ucomm=", "-o", "args="]);
    let table = tokio::time::timeout(Duration::from_millis(500), ps.kill_on_drop(true).output()).await.ok()?.ok()?;

    let mut members = Vec::new();
    for line in String::from_utf8_lossy(&table.stdout).lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [pgid, pid, parent, state, name, arguments @ ..] = words.as_slice()
            && groups.iter().any(|group| group == pgid)
            && !state.starts_with('Z')
        {
            members.push(crate::supervisor::decide::Leftover {
                pid: pid.parse().ok()?,
                parent: parent.parse().ok()?,
                name: (*name).to_owned(),
                arguments: arguments.iter().map(|argument| (*argument).to_owned()).collect(),
                ..Default::default()
            });
        }
    }
    table.status.success().then_some(members)
}
