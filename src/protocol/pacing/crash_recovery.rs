//! The waits of a restarted process before its first campaign: for its crash file, and for its predecessor's children.
//!
//! [`Mark`](crate::protocol::Mark) decides whether a release may be sent, and from when (R17). This decides for how long
//! the process waits for that. Where it gives up, the lease expires as after any crash.

use std::time::Duration;

use crate::protocol::types::Moment;

/// How long the children of a dead process may take to die, and so to unlock its crash file.
const LAST_PROCESSES: Duration = Duration::from_millis(250);
const TRY_EVERY: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashRecoveryStep {
    /// Try to lock the crash file, and report it by [`CrashRecovery::locked`] or [`CrashRecovery::locked_out`].
    Lock,
    Wait(Moment),
    /// Send the release of the predecessor, and then campaign.
    Release,
    Campaign,
    /// Another process keeps the file, so it is probably alive. Warn, and campaign.
    FileIsShared,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CrashRecovery {
    gives_up_at: Moment,
    /// What comes next, and from when.
    next: CrashRecoveryStep,
    due: Moment,
}

impl CrashRecovery {
    pub(crate) fn new(now: Moment) -> Self {
        Self { gives_up_at: now.after(LAST_PROCESSES), next: CrashRecoveryStep::Lock, due: now }
    }

    pub(crate) fn step(&self, now: Moment) -> CrashRecoveryStep {
        if now < self.due { CrashRecoveryStep::Wait(self.due) } else { self.next }
    }

    pub(crate) fn locked_out(&mut self, now: Moment) {
        if now < self.gives_up_at {
            self.due = now.after(TRY_EVERY);
        } else {
            self.next = CrashRecoveryStep::FileIsShared;
        }
    }

    /// `releases_at`: from when the release in the file may be sent, if there is one.
    pub(crate) fn locked(&mut self, releases_at: Option<Moment>, lease: Duration, now: Moment) {
        // After a whole lease the record is free anyway, and only a campaign that has read it can know that.
        match releases_at.filter(|at| at.since(now) < lease) {
            Some(at) => {
                self.next = CrashRecoveryStep::Release;
                self.due = at;
            }
            None => self.next = CrashRecoveryStep::Campaign,
        }
    }
}
