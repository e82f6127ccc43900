//! Extends a short wait while the holder is silent. A new client has no earlier reads (R12), so it could otherwise never
//! take over from a dead holder. Only the end of the wait moves: the takeover is decided as always (R2).

use super::acquisition::{Acquisition, SilentHolder};
use super::request::WaitPolicy;

impl Acquisition<'_> {
    fn knows_record(&self) -> bool {
        if self.has_read { self.last_error.is_none() } else { self.has_waited && self.progress_ahead().is_ok() }
    }

    /// Follows what was read last. Returns whether the holder has shown life after the caller's own time was over.
    pub(super) fn watch_holder(&mut self) -> bool {
        let begins = self.takes_over_if_dead && self.knows_record();
        if !begins && self.silent_holder.is_none() {
            return false;
        }
        self.takes_over_if_dead = false;
        let now = self.now();
        let expiring = self.context.with_cached(&self.request.key, |cached| {
            cached.observation.expiring().map(|(version, expires)| (version.clone(), expires))
        });
        match (&self.silent_holder, expiring) {
            (None, None) => {}
            (None, Some((version, expires))) => {
                let own_end = match self.request.wait_policy {
                    WaitPolicy::Try => now,
                    WaitPolicy::Until(end) => end,
                    WaitPolicy::Unlimited => return false,
                };
                // The claim gets as long as its answer is of use.
                let end = own_end.max(expires.max(now).after(self.context.settings.timing.validity()));
                (self.request.wait_policy, self.end) = (WaitPolicy::Until(end), Some(end));
                self.silent_holder = Some(Box::new(SilentHolder { version, own_end }));
            }
            (Some(silent), Some((version, _))) if version == silent.version => {}
            // A release is a sign of life too: a try must not repeat the work that it found in progress.
            (Some(silent), _) => {
                let own_end = silent.own_end;
                (self.end, self.silent_holder) = (Some(own_end), None);
                return now >= own_end;
            }
        }
        false
    }
}
