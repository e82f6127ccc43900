//! The reads that keep `ui` and `top` up to date between scans of the table.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::read_cache::TERMS_AGE;
use super::read_schedule::{VACANT_PERIOD, next_read};
use super::record::is_lock;
use super::tracked_election::{StatusSource, TrackedElection};
use super::{SAMPLE_PERIOD, View, scan};

/// No page waits for these reads, so a slow table may take this long.
const PATIENCE: Duration = Duration::from_secs(10);
/// The pause after a read that has failed, and between reads while an operator waits for the effect of a request.
const SHORT_PAUSE: Duration = Duration::from_secs(1);
/// A leader that has not added its predecessor to the history within this time will not do so any more.
const RECORDING: Duration = Duration::from_secs(15);

impl View {
    /// Starts the reads that are due before the next call. Each has its own task, so that a slow read delays no other.
    pub(super) fn start_due_reads(self: &Arc<Self>) {
        let horizon = Instant::now() + SAMPLE_PERIOD;
        for election in self.worth_reading() {
            let Some(due) = self.record_due(&election).filter(|due| *due <= horizon) else { continue };
            let view = Arc::clone(self);
            tokio::spawn(async move {
                sleep_until(due).await;
                view.read_record_if_due(&election).await;
            });
        }
    }

    /// All records with a live holder, and a few that may soon have one.
    fn worth_reading(&self) -> Vec<Arc<TrackedElection>> {
        let all: Vec<_> = self.lock().values().cloned().collect();
        let (mut chosen, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|election| election.is_active());

        let mut awaited: Vec<_> = others.into_iter().filter_map(|it| Some((it.awaited()?, it))).collect();
        // Each read would settle one doubt and make room for the next. A scan settles all of them.
        if awaited.iter().filter(|((_, is_vacant), _)| !is_vacant).count() > scan::MAX_EXTRA_RECORDS {
            awaited.retain(|((_, is_vacant), _)| *is_vacant);
        }
        awaited.sort_by_key(|(rank, _)| *rank);

        chosen.extend(awaited.into_iter().take(scan::MAX_EXTRA_RECORDS).map(|(_, election)| election));
        chosen
    }

    /// `None` for a damaged record, which is left to the scans.
    fn record_due(&self, election: &TrackedElection) -> Option<Instant> {
        let look = election.recorded.look()?;
        if let Some(failure) = election.recorded.failure() {
            return Some(failure.at + SHORT_PAUSE);
        }

        let requests = self.recent_requests(&election.name);
        if requests.iter().any(|request| request.ended.is_none_or(|ended| ended > look.sent)) {
            return Some(next_read(&look).min(look.sent + SHORT_PAUSE));
        }
        Some(next_read(&look))
    }

    pub(super) async fn read_record_if_due(&self, election: &TrackedElection) {
        let (StatusSource::Table { reading, .. }, Some(key)) = (&election.source, &election.key) else { return };
        let Ok(_reading) = reading.try_lock() else { return };
        if self.record_due(election).is_none_or(|due| due > Instant::now()) {
            return;
        }

        let has_changed = election.recorded.read_record(&self.locks, key, Duration::ZERO, PATIENCE).await;
        election.note(None);
        if has_changed {
            self.notify();
        }
    }

    /// The history changes only when a term ends, so it is read once per term.
    pub(super) async fn read_terms_if_due(&self, election: &TrackedElection) {
        let Some(key) = &election.key else { return };
        let changed = election.memory().changed;
        if election.recorded.are_terms_read_since(changed) && !lacks_previous_term(election) {
            return;
        }

        let max_age = if election.recorded.have_terms_failed() { TERMS_AGE } else { VACANT_PERIOD };
        if election.recorded.read_terms(&self.locks, key, max_age, PATIENCE).await {
            self.notify();
        }
    }
}

/// Whether the history was read before a new leader had added its predecessor.
fn lacks_previous_term(election: &TrackedElection) -> bool {
    let Some(look) = election.recorded.look() else { return false };
    let Some(record) = look.held().filter(|record| !is_lock(record)) else { return false };
    let Some(token) = record.fencing_token().filter(|token| *token > 1) else { return false };

    let is_new = look.acquired_ago().is_some_and(|age| age < RECORDING);
    is_new && !election.recorded.terms().iter().any(|term| term.fencing_token == Some(token - 1))
}
