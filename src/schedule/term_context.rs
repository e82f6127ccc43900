//! The state that the drivers of all jobs share with the scheduler during one term.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::drain_scheduling::DrainScheduling;
use super::failure::FailureCallback;
use super::job_clock::JobClock;
use super::job_telemetry::JobTelemetry;
use super::plan::{EditedGroup, JobState, RecordMove, RenameSource, plan_record_move};
use super::post_term_writes::PostTermWrites;
use crate::elector::{Elector, LeadershipView};
use crate::error::{Error, ErrorKind};
use crate::lock::Document;
use crate::protocol::{Consistency, Fitness};
use crate::store::Versioned;

pub(super) struct TermContext {
    pub(super) elector: Elector,
    pub(super) leadership: LeadershipView,
    pub(super) drain: DrainScheduling,
    pub(super) clock: JobClock,
    /// The period at which the control record is read. Drivers also wake this often, to notice a change of the clock.
    pub(super) control_poll: Duration,
    pub(super) on_failure: FailureCallback,
    pub(super) post_term_writes: Arc<PostTermWrites>,
    /// The jobs whose unfinished runs this term will report if they are removed, or has already reported. The set
    /// prevents a second report.
    pub(super) tracked_jobs: Mutex<BTreeSet<String>>,
    /// The names that drivers have left in renames. Until its move, the record under such a name can show runs that the
    /// renamed job's driver has begun.
    pub(super) left_names: Mutex<BTreeSet<String>>,
    /// The crontab lines that the latest change of the jobs has replaced and that could not be paired as renames,
    /// grouped by timetable. The dispatcher takes each group out when it starts the group's new jobs, to decide which
    /// runs of removed jobs they must wait for.
    pub(super) edited_groups: Mutex<Vec<EditedGroup>>,
    /// For each job, the operators' requests that its driver has entered in the job's record, and that the control
    /// record may still list.
    pub(super) served_requests: Mutex<BTreeMap<String, ServedRequests>>,
    /// Notified after an error that other replicas may not have, such as a missing permission or a newer record format.
    pub(super) maybe_unfit: Notify,
}

/// The latest requests of operators that the leader has applied to a job's record. The scheduler removes these
/// requests, and all earlier ones, from the control record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ServedRequests {
    /// The id of the latest trigger or backfill.
    pub(super) last_request: Timestamp,
    /// The id of the latest request that ended a pause.
    pub(super) last_resume: Timestamp,
}

impl TermContext {
    pub(super) fn job_document(&self, job: &str) -> Document<JobState> {
        Document::new(self.elector.locks(), self.elector.key().job(job))
    }

    /// Reads a job's record. An unusable record counts as missing, because it must not stop other jobs.
    pub(super) async fn read_if_usable(&self, job: &str) -> Result<Option<Versioned<JobState>>, Error> {
        match self.job_document(job).read(Consistency::Strong).await {
            Err(error) if ErrorKind::OF_RECORDS.contains(&error.kind()) => Ok(None),
            result => result,
        }
    }

    /// Reports a failed request for a job record or the control record. If the error suggests that this process can't
    /// run jobs at all, the scheduler is woken to check whether it should step down.
    pub(super) fn report_store_error(&self, telemetry: &JobTelemetry, error: &Error) {
        telemetry.store_failed(error);
        if Fitness::after(Some(error)) == Fitness::Unfit {
            self.maybe_unfit.notify_one();
        }
    }

    /// Moves the record of a renamed job to the new name. Returns `false` if another write came first, in which case
    /// the caller must repeat the move.
    pub(super) async fn move_record(&self, from: &str, to: &str, source: RenameSource) -> Result<bool, Error> {
        let Some(old) = self.read_if_usable(from).await? else { return Ok(true) };
        let old_document = self.job_document(from);
        let new_document = self.job_document(to);
        let new = new_document.read(Consistency::Strong).await?;
        let (new_version, new_state) = new.map(|new| (new.version, new.content)).unzip();

        let fencing_token = self.leadership.fencing_token();
        let writes = plan_record_move(from, &old.content, new_state.as_ref(), fencing_token, source);
        let Some(RecordMove { copy, tombstone }) = writes else { return Ok(true) };

        if let Some(copy) = copy {
            let copied = new_document.replace(new_version, copy).await?;
            if copied.is_err() {
                return Ok(false);
            }
        }
        let marked = old_document.replace(Some(old.version), tombstone).await?;
        Ok(marked.is_ok())
    }
}
