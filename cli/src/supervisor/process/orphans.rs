//! Reaps children that the supervisor did not start.
//!
//! The supervisor inherits such children from a script that starts it with `exec`. As PID 1 of a container, it also
//! adopts the orphans of probes and of `docker exec`.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::{Pid, WaitId, WaitOptions, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::descendants::{children, is_in_own_group, peek_children};
use super::guard_handle::guard_pids;

/// The pause between two rounds of reaping, which limits the CPU time that a flood of orphans can cost.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// A zombie in the supervisor's own process group is reaped only in this round. It may be a `credential_process`, whose
/// exit status the SDK needs to collect itself.
const OWN_GROUP_GRACE_ROUNDS: u32 = 25;

/// Starts the background task that reaps orphans.
pub(crate) fn reap_orphans() -> std::io::Result<()> {
    let mut sigchld = signal(SignalKind::child())?;
    tokio::spawn(async move {
        let mut spared_zombies = BTreeMap::new();
        loop {
            if has_exited(WaitId::All) {
                spared_zombies = reap(&spared_zombies);
            } else {
                spared_zombies.clear();
                sigchld.recv().await;
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    });
    Ok(())
}

/// Runs one round of reaping. Returns the zombies that it has spared, each with the number of rounds that have seen it.
fn reap(spared_before: &BTreeMap<i32, u32>) -> BTreeMap<i32, u32> {
    let mut spared = BTreeMap::new();
    for child in &children() - &guard_pids() {
        let Some(pid) = Pid::from_raw(child) else { continue };
        if !has_exited(WaitId::Pid(pid)) {
            continue;
        }

        let round = spared_before.get(&child).map_or(1, |round| round + 1);
        if round < OWN_GROUP_GRACE_ROUNDS && is_in_own_group(child) {
            spared.insert(child, round);
        } else {
            _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }
    spared
}

/// Whether a matching child has exited. This does not reap the child.
fn has_exited(child: WaitId<'_>) -> bool {
    matches!(peek_children(child), Ok(Some(_)))
}
