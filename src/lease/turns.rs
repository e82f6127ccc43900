//! Takes turns at a lock: with callers of this client by its queue, and with other clients as
//! [`Contention`](crate::protocol::Contention) decides. Elections, shards and tries have no place in a queue.

use super::acquisition::Acquisition;
use super::queue::{Place, Progress};
use super::request::Reentry;
use super::sleep::sleep_until;
use crate::error::{Error, ErrorKind};
use crate::protocol::{MOST_PAUSE, Moment};

impl Acquisition<'_> {
    /// Waits for a change while another caller of this client goes first. Returns `false` at once if none does.
    pub(super) async fn wait_behind_others(&mut self) -> bool {
        let (now, context) = (self.now(), &self.context);
        let Some(place) = &mut self.place else { return false };
        let until = if place.is_first() {
            // A local release wakes this waiter. It reads during longer holds, since that lease may expire too.
            let Some(since) = context.held.since(&self.request.key) else { return false };
            let until = since.after(self.request.refresh.unwrap_or(context.settings.timing.poll()));
            if now >= until {
                return false;
            }
            if !matches!(place.progress(), Progress::Answered(at) if at >= since) {
                place.report(Progress::Answered(since));
            }
            Some(until)
        } else {
            None
        };
        if !std::mem::replace(&mut self.has_waited, true) {
            // From now on the reads of others count for this caller, which looks at the latest one first.
            return true;
        }
        let reenters = self.request.lock().reentry == Reentry::Allowed;
        tokio::select! { biased;
            () = place.changed(reenters || self.takes_over_if_dead || self.silent_holder.is_some()) => {}
            () = sleep_until(context.clock, until) => {}
        }
        true
    }

    /// A read or a refused claim has shown the record.
    pub(super) fn note_demand(&mut self, now: Moment) {
        self.report_progress();
        let (context, key) = (&self.context, &self.request.key);
        if self.place.is_none() || context.held.since(key).is_some() {
            return;
        }
        let (poll, jitter) = (context.settings.timing.poll(), context.background_random.jitter());
        context.with_cached(key, |cached| {
            let wanted = cached.contention.observed(&cached.observation, now, poll, jitter);
            // A caller that sets a period gets exactly that.
            if let Some(wanted) = wanted.filter(|_| self.request.refresh.is_none()) {
                self.candidate.read_early(&cached.observation, wanted, &mut context.early_reads.lock(), now);
            }
        });
    }

    /// Tells the waiters behind this one how its latest request has ended.
    pub(super) fn report_progress(&self) {
        let Some(place) = &self.place else { return };
        match self.last_error.as_ref().or(self.claim_error.as_ref()) {
            None => place.report(Progress::Answered(self.now())),
            Some(error) => self.report_failure(error),
        }
    }

    pub(super) fn report_failure(&self, error: &Error) {
        // Other errors may be about the settings of this caller. The next one finds out for itself.
        if let Some(place) =
            self.place.as_ref().filter(|_| error.kind().is_transient() && error.kind() != ErrorKind::Timeout)
        {
            place.report(Progress::Failed(error.clone()));
        }
    }

    /// Why the time to wait was not enough, as far as the queue knows.
    pub(super) fn timed_out_in_queue(&self) -> Error {
        self.progress_ahead().err().unwrap_or_else(|| self.context.not_free(&self.request.key))
    }

    /// Whether the store has lately shown the record to a waiter ahead of this one, or else why not.
    pub(super) fn progress_ahead(&self) -> Result<(), Error> {
        let timing = self.context.settings.timing;
        // No waiter pauses for longer between two reads.
        let lately = MOST_PAUSE.max(timing.lease()) + timing.operation_timeout();
        match self.place.as_ref().map(Place::progress).unwrap_or_default() {
            Progress::Answered(at) if self.now().since(at) <= lately => Ok(()),
            Progress::Failed(error) => Err(error),
            Progress::Answered(_) | Progress::Unknown => Err(self.too_slow()),
        }
    }
}
