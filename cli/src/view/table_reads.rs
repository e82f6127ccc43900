//! The reads that keep `ui` and `top` up to date between scans of the table.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::read_progress::ReadFailure;
use super::read_schedule::next_read;
use super::scan::MAX_EXTRA_RECORDS;
use super::tracked_election::{StatusSource, TrackedElection};
use super::{SAMPLE_PERIOD, View};

/// The time limit of these reads. It can be long, because they run in the background and block no page.
const BACKGROUND_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed read, and between reads while an operator waits for the effect of a request.
const SHORT_DELAY: Duration = Duration::from_secs(1);
/// While somebody looks, an extra read is sent after this time without one. Otherwise an outage would go unnoticed until
/// the next scan or heartbeat, which can be minutes away.
const MAX_SILENCE: Duration = Duration::from_secs(5);

impl View {
    /// Starts the reads that are due before the next call. Each read has its own task, so a slow read delays no other.
    pub(super) fn start_due_reads(self: &Arc<Self>) {
        let next_call = Instant::now() + SAMPLE_PERIOD;
        let polled = self.elections_to_poll();
        *self.failure_of_all_reads.lock() = common_failure(&polled);

        for election in polled {
            let Some(due) = self.next_record_read(&election).filter(|due| *due <= next_call) else { continue };
            let view = Arc::clone(self);
            tokio::spawn(async move {
                sleep_until(due).await;
                view.read_record_if_due(&election).await;
            });
        }

        if self.discovery.is_watched() {
            self.probe_table();
        }
    }

    /// Repeats the latest of all reads once it is old. If the probe fails, its record is polled until a read succeeds.
    fn probe_table(self: &Arc<Self>) {
        let with_read_time = |election: Arc<TrackedElection>| {
            let read = election.cache.last_read().filter(|read| read.record.is_some())?;
            Some((read.sent, election))
        };
        let latest = self.all_tracked().into_iter().filter_map(with_read_time).max_by_key(|(sent, _)| *sent);
        if let Some((_, election)) = latest {
            let view = Arc::clone(self);
            tokio::spawn(async move { view.read_record_for_viewer(&election).await });
        }
    }

    /// All records with a live holder, and a few records that may soon get a holder.
    fn elections_to_poll(&self) -> Vec<Arc<TrackedElection>> {
        let (mut chosen, inactive): (Vec<_>, Vec<_>) =
            self.all_tracked().into_iter().partition(|election| election.is_active());

        let mut ranked: Vec<_> =
            inactive.into_iter().filter_map(|election| Some((election.poll_priority()?, election))).collect();
        // If many holders are in doubt, leave them to the scans. Polling would work through all of them a few at a
        // time, whereas one scan checks them all.
        let holders_in_doubt = ranked.iter().filter(|(priority, _)| !priority.is_vacant).count();
        if holders_in_doubt > MAX_EXTRA_RECORDS {
            ranked.retain(|(priority, _)| priority.is_vacant);
        }
        ranked.sort_by_key(|(priority, _)| *priority);

        chosen.extend(ranked.into_iter().take(MAX_EXTRA_RECORDS).map(|(_, election)| election));
        chosen
    }

    /// When to read the election's record next. `None` for a damaged record, which only the scans read.
    fn next_record_read(&self, election: &TrackedElection) -> Option<Instant> {
        let read = election.cache.last_read()?;
        if let Some(failure) = election.cache.failure() {
            return Some(failure.at + SHORT_DELAY);
        }

        if election.operator_waits.has_any_since(read.sent) {
            return Some(next_read(&read).min(read.sent + SHORT_DELAY));
        }
        Some(next_read(&read))
    }

    pub(super) async fn read_record_if_due(&self, election: &TrackedElection) {
        let is_due = || self.next_record_read(election).is_some_and(|due| due <= Instant::now());
        self.read_record_if(election, is_due).await;
    }

    /// Reads a record that somebody looks at, if its regular reads are far apart. After a failure they are not.
    pub(super) async fn read_record_for_viewer(&self, election: &TrackedElection) {
        let is_old = || election.cache.last_read().is_some_and(|read| read.sent.elapsed() > MAX_SILENCE);
        self.read_record_if(election, || is_old() && election.cache.failure().is_none()).await;
    }

    /// `is_due` is called while no other read of the record can start.
    async fn read_record_if(&self, election: &TrackedElection, is_due: impl FnOnce() -> bool) {
        let (StatusSource::Table { read_lock, .. }, Some(key)) = (&election.source, &election.key) else { return };
        let Ok(_guard) = read_lock.try_lock() else { return };
        if !is_due() {
            return;
        }

        let has_changed =
            election.cache.refresh_record(&self.locks, key, Duration::ZERO, BACKGROUND_READ_TIMEOUT).await;
        election.update(None);
        if has_changed {
            self.notify();
        }
    }

    /// Reads the history of terms once per term, because the history changes only when a term ends.
    pub(super) async fn read_terms_if_due(&self, election: &TrackedElection) {
        let Some(key) = &election.key else { return };
        if !election.are_terms_outdated() {
            return;
        }

        let max_age = election.max_terms_age();
        let has_changed = election.cache.refresh_terms(&self.locks, key, max_age, BACKGROUND_READ_TIMEOUT).await;
        if has_changed {
            self.notify();
        }
    }
}

/// The failure of one of the `polled` records, if none of them can be read. The cause is then probably an outage, which
/// also concerns the records that are not polled.
fn common_failure(polled: &[Arc<TrackedElection>]) -> Option<ReadFailure> {
    let failures = polled.iter().map(|election| election.cache.failure().filter(|failure| !failure.is_record_damaged));
    failures.collect::<Option<Vec<_>>>()?.pop()
}
