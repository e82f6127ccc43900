//! Records the results that a driver could not record, because DynamoDB did not respond before the term ended.
//!
//! Without these writes, the next leader would count a successful run as interrupted. The writes need no lease: they
//! start no run, and their condition fails once the next leader has written the record.

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::failure_futures::Reporter;
use super::job_record::JobRecord;
use super::plan::{JobControl, JobStep};
use crate::error::{Error, ErrorKind};

/// One task for each job that has unrecorded results from an earlier term. Dropping a task's guard makes the task try
/// once more and then end.
#[derive(Debug, Default)]
pub(super) struct PostTermWrites(Mutex<Vec<(JoinHandle<()>, DropGuard)>>);

/// What must happen before the process exits, if the elector stops while a job's results are unrecorded.
pub(super) enum AtStop {
    Nothing,
    /// Some failures are reported only once the record shows them, so they must be reported at the stop.
    Report(Reporter),
    /// Dropped runs were reported, and no write has been tried yet that keeps the next leader from reporting them again.
    AwaitFirstTry(Reporter),
}

impl PostTermWrites {
    /// Spawns a task that records the job's remaining results. Does nothing outside of a tokio runtime.
    pub(super) fn spawn(&self, mut record: JobRecord, control: JobControl, at_stop: AtStop) {
        let Ok(runtime) = Handle::try_current() else { return };
        let stop = CancellationToken::new();
        let stop_guard = stop.clone().drop_guard();

        let task = runtime.spawn(async move {
            match at_stop {
                AtStop::Nothing => {}
                AtStop::Report(reporter) => {
                    let retries = retry_until_recorded(&mut record, &control, &stop);
                    let has_ended = reporter.stopping.run_until_cancelled(retries).await.is_some();
                    if has_ended {
                        return;
                    }
                    report_before_exit(&mut record, &control);
                }
                AtStop::AwaitFirstTry(reporter) => {
                    let is_recorded = record_results(&mut record, &control).await.is_ok();
                    drop(reporter);
                    if is_recorded {
                        return;
                    }
                }
            }
            retry_until_recorded(&mut record, &control, &stop).await;
        });
        self.0.lock().push((task, stop_guard));
    }

    /// Lets each task try once more, and waits for all tasks to end. A new term calls this before it reads any job
    /// record.
    pub(super) async fn finish(&self) {
        let mut tasks = Vec::new();
        for (task, stop_guard) in self.0.lock().drain(..) {
            drop(stop_guard);
            tasks.push(task);
        }
        join_all(tasks).await;
    }
}

/// Reports the failures whose writes may be applied without this process learning of it. The next leader would take
/// such a failure as reported.
fn report_before_exit(record: &mut JobRecord, control: &JobControl) {
    let is_leaving = true;
    let summary = record.failure_tracker.on_term_end(&record.job_term, control, is_leaving, record.clock.now());
    record.report_unconfirmed(summary.failures);
}

/// Retries until the results are recorded. After `stop` has fired, there is one last try.
async fn retry_until_recorded(record: &mut JobRecord, control: &JobControl, stop: &CancellationToken) {
    // Retry more often than followers poll, because the next leader may take over as soon as DynamoDB responds again.
    let pause = record.document.locks.timing().poll() / 4;
    loop {
        let is_last_try = stop.is_cancelled();
        let Err(error) = record_results(record, control).await else { break };

        // A failure of the keeper, the client's background thread that renews leases, is treated like a crash of the
        // process, after which nothing would be reported either.
        if error.kind() == ErrorKind::KeeperFailed {
            return;
        }
        if is_last_try || error.kind() == ErrorKind::ShutDown {
            break;
        }
        stop.run_until_cancelled(tokio::time::sleep(pause)).await;
    }

    // An unconfirmed write may have recorded a failure, which the next leader would then not report.
    let failures = record.failure_tracker.give_up();
    record.report_unconfirmed(failures);
}

/// Reads the record again, and executes the job's steps until nothing is left to write.
async fn record_results(record: &mut JobRecord, control: &JobControl) -> Result<(), Error> {
    record.job_term.forget_record();
    loop {
        match record.job_term.next(control, record.clock.now()) {
            JobStep::Read => record.read().await?,
            JobStep::Write(state) => record.write(*state).await?,
            // The runs were dropped with the driver, so there is nothing to abort.
            JobStep::Abort(_) => {}
            JobStep::Start(_) | JobStep::Cancel(_) | JobStep::Wait(_) | JobStep::Done | JobStep::Retire => {
                return Ok(());
            }
        }
    }
}
