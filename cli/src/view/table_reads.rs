//! The reads that keep `ui` and `top` up to date between scans of the table.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::read_cache::MAX_TERMS_AGE;
use super::read_progress::ReadFailure;
use super::read_schedule::{VACANT_PERIOD, next_read};
use super::record::is_lock;
use super::scan::MAX_EXTRA_RECORDS;
use super::tracked_election::{StatusSource, TrackedElection};
use super::{SAMPLE_PERIOD, View};

/// The time limit of these reads. It can be long, because they run in the background and block no page.
const BACKGROUND_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed read, and between reads while an operator waits for the effect of a request.
const SHORT_DELAY: Duration = Duration::from_secs(1);
/// A new leader adds its predecessor's term to the history within this time, or not at all.
const MAX_HISTORY_WRITE_DELAY: Duration = Duration::from_secs(15);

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
        let (StatusSource::Table { read_lock, .. }, Some(key)) = (&election.source, &election.key) else { return };
        let Ok(_guard) = read_lock.try_lock() else { return };
        if self.next_record_read(election).is_none_or(|due| due > Instant::now()) {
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
        let changed = election.history().changed;
        if election.cache.are_terms_read_since(changed) && !lacks_previous_term(election) {
            return;
        }

        let max_age = if election.cache.has_terms_read_failed() { MAX_TERMS_AGE } else { VACANT_PERIOD };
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

/// Whether the cached history was read before a new leader had added its predecessor's term.
fn lacks_previous_term(election: &TrackedElection) -> bool {
    let Some(read) = election.cache.last_read() else { return false };
    let Some(record) = read.held_record().filter(|record| !is_lock(record)) else { return false };
    let Some(token) = record.fencing_token().filter(|token| *token > 1) else { return false };

    let is_new_leader = read.acquired_ago().is_some_and(|age| age < MAX_HISTORY_WRITE_DELAY);
    is_new_leader && !election.cache.terms().iter().any(|term| term.fencing_token == Some(token - 1))
}
