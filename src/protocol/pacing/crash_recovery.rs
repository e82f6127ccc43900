//! The steps by which a restarted process releases the lease of its crashed predecessor, before its first campaign.
//!
//! The predecessor has left a prepared release in a *crash file*, which stays locked while it or its children live.
//! [`CrashFileMark`](crate::protocol::CrashFileMark) decides whether that release may be sent, and from when (R17). This
//! module decides how long to wait. If the process gives up, the lease expires as after any crash.

use std::time::Duration;

use crate::protocol::types::Moment;

/// How long the children of a dead process may take to die, and so to unlock its crash file.
const UNLOCK_TIMEOUT: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashRecoveryStep {
    /// Try to lock the crash file, and report it by [`CrashRecovery::locked`] or [`CrashRecovery::locked_out`].
    Lock,
    Wait(Moment),
    /// Send the release of the predecessor, and then campaign.
    Release,
    Campaign,
    /// The crash file is still locked, so another live process probably uses it. Log a warning, and campaign.
    FileIsShared,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CrashRecovery {
    gives_up_at: Moment,
    /// The step to take once `due` is reached.
    next: CrashRecoveryStep,
    due: Moment,
}

impl CrashRecovery {
    pub(crate) fn new(now: Moment) -> Self {
        Self { gives_up_at: now.after(UNLOCK_TIMEOUT), next: CrashRecoveryStep::Lock, due: now }
    }

    pub(crate) fn step(&self, now: Moment) -> CrashRecoveryStep {
        if now < self.due { CrashRecoveryStep::Wait(self.due) } else { self.next }
    }

    pub(crate) fn locked_out(&mut self, now: Moment) {
        if now < self.gives_up_at {
            self.due = now.after(RETRY_INTERVAL);
        } else {
            self.next = CrashRecoveryStep::FileIsShared;
        }
    }

    /// Records that the crash file is now locked. If it holds a release, `releases_at` is the earliest time to send
    /// that.
    pub(crate) fn locked(&mut self, releases_at: Option<Moment>, lease: Duration, now: Moment) {
        match releases_at {
            // Waiting a whole lease for the release would gain nothing: a campaign that starts now takes over just as
            // soon.
            Some(at) if at.since(now) < lease => {
                self.next = CrashRecoveryStep::Release;
                self.due = at;
            }
            Some(_) | None => self.next = CrashRecoveryStep::Campaign,
        }
    }
}
