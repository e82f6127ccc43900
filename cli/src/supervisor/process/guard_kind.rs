//! The two kinds of guard process, and the option that chooses one.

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
    /// Chooses the kind of guard for this process. Call it first: the first use of the kind fixes the default.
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
    /// The guard needs only POSIX calls, and knows only the command's process groups.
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
