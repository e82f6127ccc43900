//! What a restarted process may do with the release that its predecessor has left in a crash file (R17).
//!
//! A process locks its crash file and never unlocks it, so the next one that gets the lock knows that the last owner is
//! dead. But a lock belongs to a file, and the release to its content. A copy of the file is not locked, although the
//! process that wrote its content lives. So each owner first marks the content with the identity of the file.

use std::time::Duration;

use super::types::Moment;

/// Crashes of a holder that follow each other within this time are a crash loop.
const CRASH_LOOP: Duration = Duration::from_secs(300);

/// What the owner of a crash file writes into it, before any release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CrashFileMark {
    /// Names the locked file among all files of all machines.
    pub(crate) file: String,
    /// Names the owner among all processes.
    pub(crate) process: String,
    /// For how long after its death others may still act for the owner.
    pub(crate) settle: Duration,
    /// When the death of a holder was last found here.
    pub(crate) last_crash: Option<Moment>,
    /// Until then, the candidates of other machines go first. In a crash loop, each has time to read the record twice.
    pub(crate) claims_from: Moment,
}

impl CrashFileMark {
    /// This process has just locked a file with the mark `found`, and with a release if `was_holder`. It takes over what is
    /// known of crashes. Returns when the release may be sent, or `None` if it must not be.
    ///
    /// All other candidates read the record once in `others_read_within`.
    pub(crate) fn take_over(
        &mut self,
        found: Option<Self>,
        was_holder: bool,
        others_read_within: Duration,
        now: Moment,
    ) -> Option<Moment> {
        // A later elector of a process gets the lock of an earlier one.
        let dead = found.filter(|found| found.file == self.file && found.process != self.process)?;
        (self.last_crash, self.claims_from) = (dead.last_crash, dead.claims_from);
        let releases_at = was_holder.then(|| now.after(dead.settle))?;
        if self.last_crash.replace(now).is_some_and(|before| now.since(before) < CRASH_LOOP) {
            self.claims_from = releases_at.after(others_read_within.saturating_mul(2));
        }
        Some(releases_at)
    }
}
