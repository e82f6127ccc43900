//! The two kinds of guard process, and what each needs of the system.

use std::sync::OnceLock;

use clap::Args;
use serde::{Deserialize, Serialize};

/// The kind of all guards that this process starts.
static CHOSEN: OnceLock<GuardKind> = OnceLock::new();

#[derive(Debug, Default, Args)]
pub(crate) struct GuardOptions {
    /// Supervises commands and hooks by their process group, for sandboxes that forbid `prctl`. A process that leaves
    /// the group, or whose guard process is killed, can then outlive the lease. Always on for macOS.
    #[arg(long, env = "DYNAMO_ELECTOR_PORTABLE_GUARD", help_heading = "Stopping the command")]
    portable_guard: bool,
}

impl GuardOptions {
    /// Chooses the kind of guard for this process. Call it before anything else of the supervisor.
    pub(crate) fn choose(&self) {
        if self.portable_guard {
            GuardKind::Portable.choose();
        }
    }
}

/// How a guard finds the processes that it must kill.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GuardKind {
    /// The guard adopts orphans, so it finds all descendants of the command.
    #[cfg(target_os = "linux")]
    #[default]
    Subreaper,
    /// The guard needs only POSIX calls, and knows only the command's process group.
    #[cfg_attr(not(target_os = "linux"), default)]
    Portable,
}

impl GuardKind {
    pub(super) fn choose(self) {
        let chosen = *CHOSEN.get_or_init(|| self);
        debug_assert_eq!(chosen, self, "another kind of guard is in use already");
    }

    pub(crate) fn chosen() -> Self {
        *CHOSEN.get_or_init(Self::default)
    }
}

/// Checks that this system has what the chosen guard needs. Makes this process a subreaper, if its guards are.
#[cfg(target_os = "linux")]
pub(crate) fn check_system() -> anyhow::Result<()> {
    use anyhow::{Context, ensure};
    use rustix::process::{getpid, set_child_subreaper};

    // In another PID namespace, the guard would look for descendants of a foreign process.
    let is_own_proc =
        std::fs::read_link("/proc/self").is_ok_and(|pid| pid.as_os_str() == getpid().to_string().as_str());
    ensure!(is_own_proc, "/proc is missing, or shows another PID namespace: mount it, as `unshare --mount-proc` does");
    if GuardKind::chosen() == GuardKind::Portable {
        return Ok(());
    }

    let refusal = |call: &str| {
        format!(
            "the kernel or a sandbox refuses {call}, which the guard process needs; permit that call, or add \
             --portable-guard, which stops only the command's process group"
        )
    };
    // If the guard is killed, its orphans become children of this process, which kills them.
    set_child_subreaper(Some(getpid())).with_context(|| refusal("prctl"))?;
    super::deadline::Deadline::new(std::time::Duration::ZERO).with_context(|| refusal("timerfd_create"))?;
    Ok(())
}

/// Checks that this program can start itself as a guard.
#[cfg(not(target_os = "linux"))]
pub(crate) fn check_system() -> anyhow::Result<()> {
    let program = super::role::own_program();
    anyhow::ensure!(program.exists(), "{} was moved or deleted: restart dynamo-elector", program.display());
    Ok(())
}
