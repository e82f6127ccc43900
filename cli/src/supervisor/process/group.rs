//! Signals and probes a command's process group. The portable guard has no other way to reach the descendants.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, test_kill_process_group};

use super::send_signal::SignalTarget;
use super::unkillable::UnkillableAlarm;
use crate::supervisor::decide::SurvivorState;

/// The longest time between two checks for an empty group, after the command has exited. It is short because the kernel
/// may give the id of an empty group to an unrelated process.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct ProcessGroup {
    /// `None` once the group was found empty, because the kernel may reuse the id from then on.
    id: Option<Pid>,
    #[cfg(target_os = "linux")]
    zombies: super::descendants::ZombieCheck,
}

impl ProcessGroup {
    /// A group without an id counts as empty, and gets no signals.
    pub(super) fn new(id: Option<Pid>) -> Self {
        Self {
            id,
            #[cfg(target_os = "linux")]
            zombies: super::descendants::ZombieCheck::default(),
        }
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(id) = self.id {
            SignalTarget::Group(id).send_or_report(signal);
        }
    }

    /// Signals the group only if an unreaped child of this process is a member, which keeps the kernel from reusing the
    /// group's id. The caller must reach the members in another way too.
    #[cfg(target_os = "linux")]
    pub(super) fn signal_if_child_is_member(&self, signal: Signal) {
        use rustix::process::WaitId;

        let Some(id) = self.id else { return };
        let has_child = super::descendants::peek_children(WaitId::Pgid(Some(id))).is_ok();
        if has_child {
            self.signal(signal);
        }
    }

    /// Forgets the id if the group is empty, which only ESRCH proves. Darwin answers EPERM for a group of zombies, but
    /// also for another user's living processes. Its init reaps zombies promptly, so a later probe tells the two apart.
    pub(super) fn forget_if_empty(&mut self) {
        self.id.take_if(|id| test_kill_process_group(*id) == Err(Errno::SRCH));
    }

    /// Whether the group is empty or, on Linux, has only zombies left.
    pub(super) fn is_dead(&mut self) -> bool {
        self.forget_if_empty();

        // Zombies may keep the group from becoming empty, because PID 1 of a container may never reap orphans.
        #[cfg(target_os = "linux")]
        if let Some(id) = self.id {
            return self.zombies.has_only_zombies(id);
        }
        self.id.is_none()
    }

    /// Kills the group, and returns when it is dead. `reap` must reap the caller's own children in the group.
    pub(super) fn kill(&mut self, reap: impl FnMut()) {
        self.signal_until_dead(Some(Signal::KILL), reap);
    }

    /// Blocks until the group has ended by itself. This sends no signal, so it is harmless if the id has been reused.
    pub(super) fn wait_until_dead(&mut self) {
        self.signal_until_dead(None, || {});
    }

    /// Repeats the signal in each round, because Darwin signals a snapshot of the members, which may miss a new child.
    fn signal_until_dead(&mut self, signal: Option<Signal>, mut reap: impl FnMut()) {
        let start = Instant::now();
        let mut alarm = UnkillableAlarm::new();

        while let Some(id) = self.id {
            let sent = signal.map_or(Ok(()), |signal| SignalTarget::Group(id).send(signal));
            reap();
            if self.is_dead() {
                break;
            }

            // On Darwin, an early error may only mean that zombies are left, so an error is reported only if it lasts.
            let verdict = SurvivorState::of(start.elapsed(), sent.is_err(), false);
            if let Err(error) = sent
                && verdict != SurvivorState::Dying
            {
                alarm.record_signal_error(error);
            }
            alarm.record_survivors(&as_survivors(id), verdict);

            let pause = (start.elapsed() / 4).clamp(PROBE_INTERVAL / 10, PROBE_INTERVAL);
            std::thread::sleep(pause);
        }
    }
}

/// Represents a group in an [`UnkillableAlarm`] by its negated id, which is the notation of `kill`.
pub(super) fn as_survivors(group: Pid) -> BTreeSet<i32> {
    BTreeSet::from([-group.as_raw_nonzero().get()])
}

/// Lists the members of a group as "name (pid)". `None` if `ps` fails or takes too long.
#[cfg(not(target_os = "linux"))]
pub(super) async fn describe_members(group: Option<Pid>) -> Option<Vec<String>> {
    let group = group?.to_string();
    let mut ps = tokio::process::Command::new("/bin/ps");
    ps.args(["-A", "-o", "pgid=", "-o", "pid=", "-o", "ucomm="]).kill_on_drop(true);
    let table = tokio::time::timeout(Duration::from_millis(500), ps.output()).await.ok()?.ok()?;

    let mut names = Vec::new();
    for line in String::from_utf8_lossy(&table.stdout).lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [pgid, pid, name @ ..] = words.as_slice()
            && *pgid == group
        {
            names.push(format!("{} ({pid})", name.join(" ")));
        }
    }
    Some(names)
}
