//! The keeper's tasks: one for each acquisition, and one for each other call of a user.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::{JoinError, JoinSet};

use super::acquire::acquire;
use super::context::Context;
use super::event::{LeaseEvent, LeaseObserver};
use super::request::{AcquireRequest, AcquireResult};
use super::unconfirmed_release::UnconfirmedRelease;
use crate::clock::watch_for_jumps;
use crate::error::Error;
use crate::panics::{catch_panic, panic_message};
use crate::protocol::ReleaseOutcome;
use crate::store::Key;

/// What callers get from a shutdown: every lock that it ended, and what became of its release.
type Report = Vec<(Key, ReleaseOutcome)>;

pub(crate) enum Command {
    /// With its permit for the queue. Observers need none: there is one for each name that the application gave.
    Acquire(Box<AcquireRequest>, oneshot::Sender<AcquireResult>, Option<OwnedSemaphorePermit>),
    /// Anything else that sends requests: connections belong to the keeper.
    Call(BoxFuture<'static, ()>, OwnedSemaphorePermit),
    Shutdown(oneshot::Sender<Report>),
    /// Ends the keeper at once, as a panic of its own would.
    #[cfg(feature = "test-util")]
    Fail,
}

/// What the keeper needs to begin. It is made on the keeper's thread, which owns the connections and credentials.
pub(crate) struct Ready {
    pub(crate) context: Arc<Context>,
    /// Checks the table periodically.
    pub(crate) table_monitor: BoxFuture<'static, ()>,
}

/// Marks the keeper as ended before its tasks are dropped.
struct MarkEnded(Arc<Context>);

impl Drop for MarkEnded {
    fn drop(&mut self) {
        self.0.set_keeper_ended();
    }
}

/// Runs the keeper until its last handle is dropped and all releases are over.
pub(super) async fn keep(
    prepare: BoxFuture<'static, Result<Ready, Error>>,
    mut commands: mpsc::UnboundedReceiver<Command>,
    report: oneshot::Sender<Result<Arc<Context>, Error>>,
) {
    let ready = match prepare.await {
        Ok(ready) => ready,
        Err(error) => return drop(report.send(Err(error))),
    };
    let context = ready.context;
    if report.send(Ok(Arc::clone(&context))).is_err() {
        return;
    }
    let mut monitors = JoinSet::new();
    monitors.spawn(monitor_clock(Arc::clone(&context)));
    monitors.spawn(ready.table_monitor);
    let mut tasks = Tasks::default();
    // Declared last, and therefore dropped first.
    let _ended = MarkEnded(Arc::clone(&context));
    tasks.run(&context, &mut commands).await;
    context.telemetry.report_requests();
}

fn monitor_clock(context: Arc<Context>) -> impl Future<Output = ()> + Send {
    watch_for_jumps(context.clock, move |jumped| {
        context.note_progress();
        context.telemetry.report_requests();
        if jumped {
            context.jumped.send_modify(|()| {});
        }
    })
}

#[derive(Default)]
struct Tasks {
    /// Releases that a shutdown could not confirm.
    unconfirmed: Vec<UnconfirmedRelease>,
    /// Callers that wait for the report of a shutdown.
    shutdowns: Vec<oneshot::Sender<Report>>,
    /// Apart from acquisitions: a status page that reads all the time delays no shutdown.
    calls: JoinSet<()>,
    acquisitions: JoinSet<Option<UnconfirmedRelease>>,
}

impl Tasks {
    async fn run(&mut self, context: &Arc<Context>, commands: &mut mpsc::UnboundedReceiver<Command>) {
        let mut started_task = false;
        loop {
            if std::mem::take(&mut started_task) {
                // All other tasks run between two commands: users that send commands in a loop must not delay a
                // renewal, which needs several turns.
                tokio::task::yield_now().await;
                self.drop_finished();
            }
            if self.acquisitions.is_empty() {
                for caller in self.shutdowns.drain(..) {
                    // This wakes user code, whose panic must not end the keeper. The same applies to permits below.
                    catch_panic(|| drop(caller.send(context.reported())));
                }
            }
            tokio::select! { biased;
                command = commands.recv() => match command {
                    Some(Command::Acquire(request, answer, permit)) => {
                        started_task = true;
                        catch_panic(|| drop(permit));
                        self.acquisitions.spawn(acquire_and_report(Arc::clone(context), request, answer));
                    }
                    Some(Command::Call(call, permit)) => {
                        started_task = true;
                        catch_panic(|| drop(permit));
                        self.calls.spawn(call);
                    }
                    Some(Command::Shutdown(caller)) => {
                        self.shutdowns.push(caller);
                        // Releases that an earlier shutdown could not confirm are tried again.
                        for unconfirmed in self.unconfirmed.drain(..) {
                            self.acquisitions.spawn(unconfirmed.release_again());
                        }
                    }
                    #[cfg(feature = "test-util")]
                    Some(Command::Fail) => return,
                    None => break,
                },
                // A task that panicked has already ended its own lease; the others continue.
                Some(done) = self.calls.join_next(), if !self.calls.is_empty() => drop(result_of(done)),
                Some(done) = self.acquisitions.join_next(), if !self.acquisitions.is_empty() => {
                    self.unconfirmed.extend(result_of(done).flatten());
                }
            }
        }
        // The last handle was dropped, so every lease is being released.
        while let Some(done) = self.acquisitions.join_next().await {
            result_of(done);
        }
    }

    fn drop_finished(&mut self) {
        while let Some(done) = self.calls.try_join_next() {
            result_of(done);
        }
        while let Some(done) = self.acquisitions.try_join_next() {
            self.unconfirmed.extend(result_of(done).flatten());
        }
    }
}

/// The result of a task, unless it panicked. The value that it panicked with may panic again when it is dropped, which
/// must not happen here.
fn result_of<T>(done: Result<T, JoinError>) -> Option<T> {
    done.map_err(|error| error.try_into_panic().map(panic_message)).ok()
}

/// Reports to the observer if the task is dropped before it has finished.
struct ReportFailure {
    observer: Arc<dyn LeaseObserver>,
    finished: bool,
}

impl Drop for ReportFailure {
    fn drop(&mut self) {
        if !self.finished {
            self.observer.on_event(LeaseEvent::TaskFailed);
        }
    }
}

async fn acquire_and_report(
    context: Arc<Context>,
    request: Box<AcquireRequest>,
    answer: oneshot::Sender<AcquireResult>,
) -> Option<UnconfirmedRelease> {
    let mut guard = ReportFailure { observer: Arc::clone(&request.observer), finished: false };
    let unconfirmed = acquire(context, request, answer).await;
    guard.finished = true;
    unconfirmed
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::time::Duration;

    use super::*;
    use crate::embedded::{Embedded, Faults};
    use crate::error::ErrorKind;
    use crate::lease::request::{Candidacy, ElectionRequest, LockRequest, Purpose};
    use crate::lock::LockClient;
    use crate::protocol::EndReason;

    /// Panics at one event, on the keeper, as a defect of this crate would.
    #[derive(Default)]
    struct PanickingObserver {
        panic_at: Option<&'static str>,
        events: Mutex<Vec<&'static str>>,
    }

    impl LeaseObserver for PanickingObserver {
        fn on_event(&self, event: LeaseEvent<'_>) {
            let name = match event {
                LeaseEvent::Renewed { .. } => "renewed",
                LeaseEvent::StoreAnswered => "store_answered",
                LeaseEvent::Ended { reason: EndReason::KeeperFailed, .. } => "ended",
                LeaseEvent::Released { .. } => "released",
                LeaseEvent::TaskFailed => "task_failed",
                _ => return,
            };
            self.events.lock().unwrap().push(name);
            assert!(self.panic_at != Some(name), "injected");
        }
    }

    async fn client() -> LockClient {
        let engine = Embedded::in_memory().unwrap();
        let client = engine.client_with_faults(&Faults::none());
        LockClient::builder(&client, "locks").share_http_client(true).create_table().simulated(1).build().await.unwrap()
    }

    /// R10: only the lease of the task that panics ends, and its observer is notified.
    #[tokio::test(start_paused = true)]
    async fn panicking_task_ends_only_its_own_lease() {
        let locks = client().await;
        let other = locks.acquire("other").await.unwrap();
        let observer = Arc::new(PanickingObserver { panic_at: Some("renewed"), ..PanickingObserver::default() });
        let request = AcquireRequest {
            observer: Arc::clone(&observer) as Arc<dyn LeaseObserver>,
            ..AcquireRequest::new(Key::new("job"), Purpose::Lock(LockRequest::DEFAULT))
        };
        let lock = locks.request(request).await.unwrap().unwrap();
        tokio::time::timeout(Duration::from_secs(20), lock.cancelled()).await.expect("the token is cancelled");
        assert_eq!(lock.end_reason(), Some(EndReason::KeeperFailed));
        assert!(!lock.is_valid());
        assert!(observer.events.lock().unwrap().ends_with(&["renewed", "ended", "released", "task_failed"]));
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert!(other.is_valid() && locks.is_alive(), "the others continue");
        assert!(locks.acquire("job").await.unwrap().is_valid());
    }

    /// Callers and observers of that task get an error that does not blame the keeper.
    #[tokio::test(start_paused = true)]
    async fn panicking_campaign_does_not_fail_keeper() {
        let locks = client().await;
        for candidacy in [Candidacy::Pausable(tokio::sync::watch::channel(false).1), Candidacy::Never] {
            let observer =
                Arc::new(PanickingObserver { panic_at: Some("store_answered"), ..PanickingObserver::default() });
            let election = Box::new(ElectionRequest { candidacy, ..ElectionRequest::observing() });
            let request = AcquireRequest {
                observer: Arc::clone(&observer) as Arc<dyn LeaseObserver>,
                ..AcquireRequest::new(Key::new("job"), Purpose::Election(election))
            };
            assert_eq!(locks.request(request).await.unwrap_err().kind(), ErrorKind::Unavailable);
            assert_eq!(*observer.events.lock().unwrap(), ["store_answered", "task_failed"]);
        }
        assert!(locks.is_alive() && locks.acquire("job").await.is_ok());
        locks.fail_keeper();
        assert_eq!(locks.acquire("job").await.unwrap_err().kind(), ErrorKind::KeeperFailed);
    }
}
