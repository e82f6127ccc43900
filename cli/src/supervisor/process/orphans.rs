//! Reaps the children that this program has not started.
//!
//! It inherits them from a script that has replaced itself by this program. As the first process of a container, it
//! also adopts the orphans of probes and of `docker exec`.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::{Pid, WaitId, WaitIdOptions, WaitOptions, waitid, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::descendants::{children, is_in_own_group};
use super::guard_handle::guards;

/// Between two rounds, so that a flood of orphans costs little.
const PAUSE: Duration = Duration::from_millis(20);
/// The SDK starts `credential_process` in this program's process group, and needs its exit code. So a child of that
/// group is left to its owner for this number of rounds.
const OWNER_ROUNDS: u32 = 25;

/// Starts the task that reaps them.
pub(crate) fn reap_orphans() -> std::io::Result<()> {
    let mut ended = signal(SignalKind::child())?;
    tokio::spawn(async move {
        let mut rounds = BTreeMap::new();
        loop {
            if has_ended(WaitId::All) {
                rounds = reap(&rounds);
            } else {
                rounds.clear();
                ended.recv().await;
            }
            tokio::time::sleep(PAUSE).await;
        }
    });
    Ok(())
}

/// Returns the dead children that are left, and in how many rounds each was found.
fn reap(rounds: &BTreeMap<i32, u32>) -> BTreeMap<i32, u32> {
    let mut left = BTreeMap::new();
    for child in &children() - &guards() {
        let Some(pid) = Pid::from_raw(child).filter(|pid| has_ended(WaitId::Pid(*pid))) else { continue };
        let round = rounds.get(&child).map_or(1, |round| round + 1);
        if round < OWNER_ROUNDS && is_in_own_group(child) {
            left.insert(child, round);
        } else {
            _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }
    left
}

/// Leaves the exit code where it is.
fn has_ended(child: WaitId<'_>) -> bool {
    matches!(waitid(child, WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT), Ok(Some(_)))
}
