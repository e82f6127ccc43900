//! What a restarted process may do with the release that its predecessor has left in a crash file (R17).
//!
//! A process locks its crash file and never unlocks it, so the next process that gets the file lock knows that the last
//! owner is dead. But the lock belongs to the file, while the release is part of its content. A copy of the file has
//! the release and is not locked, although the process that wrote the release may be alive. So each owner first marks
//! the content with the identity of the file.

use std::time::Duration;

use super::types::Moment;

/// Two crashes of a holder within this time count as a crash loop.
const CRASH_LOOP: Duration = Duration::from_secs(300);

/// What the owner of a crash file writes into that file, before any release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CrashFileMark {
    /// Identifies the locked file among all files of all machines.
    pub(crate) file: String,
    /// Identifies the owner among all processes.
    pub(crate) process: String,
    /// For how long after the owner's death its requests may still take effect. The release waits that long.
    pub(crate) settle: Duration,
    /// When a process last found that the previous owner of this file had died while it held the lease.
    pub(crate) last_crash: Option<Moment>,
    /// The owner claims nothing before this moment, so that in a crash loop the candidates of other machines go first.
    pub(crate) claims_from: Moment,
}

impl CrashFileMark {
    /// Updates this process's mark after it has locked a file with the mark `found`. `was_holder` says whether the file
    /// has a release. Returns when that release may be sent, or `None` if it must not be sent.
    ///
    /// `others_read_within` is the time in which every other candidate reads the record once.
    pub(crate) fn take_over(
        &mut self,
        found: Option<Self>,
        was_holder: bool,
        others_read_within: Duration,
        now: Moment,
    ) -> Option<Moment> {
        // The file lock proves no death if the content was copied from another file, or if an earlier elector of this
        // very process wrote it.
        let previous = found?;
        if previous.file != self.file || previous.process == self.process {
            return None;
        }

        self.last_crash = previous.last_crash;
        self.claims_from = previous.claims_from;
        if !was_holder {
            return None;
        }

        let releases_at = now.after(previous.settle);
        let is_crash_loop = previous.last_crash.is_some_and(|crash| now.since(crash) < CRASH_LOOP);
        self.last_crash = Some(now);
        if is_crash_loop {
            // Every other candidate gets the time to read the released record twice.
            self.claims_from = releases_at.after(others_read_within.saturating_mul(2));
        }
        Some(releases_at)
    }
}
