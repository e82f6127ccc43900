//! The process group of a command, which is all that the portable guard knows of the command's descendants.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, test_kill_process_group};

use super::send_signal::SignalTarget;
use super::unkillable::UnkillableAlarm;
use crate::supervisor::decide::SurvivorState;

/// The longest pause between two probes of a group whose first process has ended. Once the group is empty, an unrelated
/// process may get its id.
pub(super) const PROBE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct ProcessGroup {
    /// `None` once the group was found empty, because the kernel may reuse the id from then on.
    id: Option<Pid>,
    #[cfg(target_os = "linux")]
    zombies: super::descendants::ZombieCheck,
}

impl ProcessGroup {
    /// Without an id, the group is empty.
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

    /// Only ESRCH proves that the group is empty. Darwin answers EPERM for a group of zombies, but also for a group of
    /// another user's living processes. Its init reaps zombies promptly, so a later probe tells the two apart.
    pub(super) fn forget_if_empty(&mut self) {
        self.id.take_if(|id| test_kill_process_group(*id) == Err(Errno::SRCH));
    }

    /// Whether no process of the group can act any more.
    pub(super) fn is_dead(&mut self) -> bool {
        self.forget_if_empty();

        // The first process of a container may never reap the orphans that it adopts.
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

    /// Returns when the group has ended by itself. It sends no signal, so the id may be stale.
    pub(super) fn wait_until_dead(&mut self) {
        self.signal_until_dead(None, || {});
    }

    /// Each round repeats the signal, because Darwin signals a copy of the list of members, which misses a new child.
    fn signal_until_dead(&mut self, signal: Option<Signal>, mut reap: impl FnMut()) {
        let start = Instant::now();
        let mut alarm = UnkillableAlarm::new();

        while let Some(id) = self.id {
            let sent = signal.map_or(Ok(()), |signal| SignalTarget::Group(id).send(signal));
            reap();
            if self.is_dead() {
                break;
            }

            // An early refusal may only mean that zombies are left.
            let verdict = SurvivorState::of(start.elapsed(), sent.is_err(), false);
            if let Err(refusal) = sent
                && verdict != SurvivorState::Dying
            {
                alarm.refused(refusal);
            }
            alarm.found(&as_survivors(id), verdict);
            std::thread::sleep((start.elapsed() / 4).clamp(PROBE / 10, PROBE));
        }
    }
}

/// Names a group for an [`UnkillableAlarm`] as `kill` does, by its negative id.
pub(super) fn as_survivors(group: Pid) -> BTreeSet<i32> {
    BTreeSet::from([-group.as_raw_nonzero().get()])
}

/// The name and the id of each member of a group, if `ps` tells them promptly.
#[cfg(not(target_os = "linux"))]
pub(super) async fn describe_members(group: Option<Pid>) -> Option<Vec<String>> {
    let group = group?.to_string();
    let mut ps = tokio::process::Command::new("/bin/ps");
    ps.args(["-A", "-o", "pgid=", "-o", "pid=", "-o", "ucomm="]).kill_on_drop(true);
    let table = tokio::time::timeout(Duration::from_millis(500), ps.output()).await.ok()?.ok()?;

    let mut names = Vec::new();
    for line in String::from_utf8_lossy(&table.stdout).lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [its_group, pid, name @ ..] = words.as_slice()
            && *its_group == group
        {
            names.push(format!("{} ({pid})", name.join(" ")));
        }
    }
    Some(names)
}
