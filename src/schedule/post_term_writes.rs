//! Records the results that a term could not, because the table did not respond before its end.
//!
//! Otherwise the next leader would take a run that has succeeded for an interrupted one. These writes need no lease: they
//! start nothing, and their condition fails once the next leader has written.

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::job_record::JobRecord;
use super::plan::{JobControl, JobStep};
use crate::error::{Error, ErrorKind};

/// The jobs of earlier terms that have something left to record. Dropping it ends them after one more try.
#[derive(Debug, Default)]
pub(super) struct PostTermWrites(Mutex<Vec<(JoinHandle<()>, DropGuard)>>);

impl PostTermWrites {
    /// Goes on with a job whose term is over, on the current runtime.
    pub(super) fn begin(&self, books: JobRecord, control: JobControl) {
        let (Ok(runtime), last_try) = (Handle::try_current(), CancellationToken::new()) else { return };
        let task = runtime.spawn(keep_trying(books, control, last_try.clone()));
        self.0.lock().push((task, last_try.drop_guard()));
    }

    /// Gives each a last try, and waits for that. A new term calls it before it reads the records of its jobs.
    pub(super) async fn finish(&self) {
        let tasks: Vec<_> = self.0.lock().drain(..).map(|(task, _last_try)| task).collect();
        join_all(tasks).await;
    }
}

async fn keep_trying(mut books: JobRecord, control: JobControl, last_try: CancellationToken) {
    // Often, because the next leader may come as soon as the table responds again.
    let pause = books.record.locks.timing().poll() / 4;
    loop {
        let is_last = last_try.is_cancelled();
        match record(&mut books, &control).await.map_err(|error| error.kind()) {
            // A keeper that has failed is as good as a crash.
            Err(ErrorKind::KeeperFailed) => return,
            Err(kind) if !is_last && kind != ErrorKind::ShutDown => {}
            Ok(()) | Err(_) => break,
        }
        last_try.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
    let failures = books.failure_tracker.give_up();
    books.tell(failures);
}

async fn record(books: &mut JobRecord, control: &JobControl) -> Result<(), Error> {
    books.job.forget_record();
    loop {
        match books.job.next(control, books.clock.now()) {
            JobStep::Read => books.read().await?,
            JobStep::Write(state) => books.write(*state).await?,
            JobStep::Abort(_) => {}
            JobStep::Start(_) | JobStep::Cancel(_) | JobStep::Wait(_) | JobStep::Done | JobStep::Retire => {
                return Ok(());
            }
        }
    }
}
