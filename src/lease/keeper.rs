//! The keeper: one thread that sends every request and watches every deadline of a client (R10).
//!
//! Users' work, callbacks, metrics recorders and subscribers run elsewhere, so they can delay neither a renewal nor a
//! cancellation. Only wakers and code that the SDK calls run here, which includes a logger of the crate `log`.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::{JoinError, JoinSet};

use super::acquire::{FollowUp, acquire};
use super::context::Context;
use super::event::{LeaseEvent, LeaseObserver};
use super::hold::UnconfirmedRelease;
use super::request::{AcquireRequest, AcquireResult};
use crate::clock::watch_for_jumps;
use crate::error::{Error, ErrorKind};
use crate::panics::{catch_panic, panic_message};
use crate::protocol::ReleaseOutcome;
use crate::store::Key;
use crate::telemetry::Mute;

/// Where the keeper's tasks run.
#[derive(Debug, Clone, Copy)]
pub(crate) enum KeeperRuntime {
    Thread,
    /// On the runtime that builds the client, whose time may be simulated.
    #[cfg(feature = "test-util")]
    CurrentRuntime,
}

/// How many commands may wait for the keeper. Further callers wait for a permit, and take no memory here.
const MAX_QUEUED_COMMANDS: usize = 1_024;

/// The keeper checks its clock every 250 ms. After this long without a check it counts as failed.
const MAX_STALL: Duration = Duration::from_secs(5);

/// The handle of the keeper. When the last handle is dropped, the keeper finishes its releases and ends.
#[derive(Debug)]
pub(crate) struct Keeper {
    commands: mpsc::UnboundedSender<Command>,
    /// One permit for each place in the queue of commands. A permit is returned when the keeper takes its command.
    permits: Arc<Semaphore>,
    context: Arc<Context>,
}

impl Keeper {
    /// Starts the keeper and waits until it is ready.
    pub(crate) async fn start(
        runtime: KeeperRuntime,
        prepare: impl FnOnce() -> BoxFuture<'static, Result<Ready, Error>> + Send + 'static,
    ) -> Result<Self, Error> {
        let (commands, received) = mpsc::unbounded_channel();
        let (report_start, started) = oneshot::channel();
        let work = move || keep(prepare(), received, report_start);

        match runtime {
            KeeperRuntime::Thread => spawn_thread(work)?,
            #[cfg(feature = "test-util")]
            KeeperRuntime::CurrentRuntime => drop(tokio::spawn(work())),
        }

        let context = started.await.unwrap_or_else(|_| Err(keeper_ended()))?;
        Ok(Self { commands, permits: Arc::new(Semaphore::new(MAX_QUEUED_COMMANDS)), context })
    }

    pub(crate) fn send(&self, command: Command) -> Result<(), Error> {
        self.commands.send(command).map_err(|_| keeper_ended())
    }

    /// Waits for a place in the queue. Cancel safe.
    pub(crate) async fn permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        // The semaphore is never closed: a keeper that ends drops its queue, and with it all permits.
        Arc::clone(&self.permits).acquire_owned().await.map_err(|_| keeper_ended())
    }

    pub(crate) fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// Whether the keeper has run recently.
    pub(crate) fn is_alive(&self) -> bool {
        !self.commands.is_closed() && self.context.progressed_within(MAX_STALL)
    }

    /// The error for a caller whose task has ended without a reply, because the keeper has ended or the task has
    /// panicked.
    pub(crate) fn no_reply_error(&self) -> Error {
        if self.context.keeper_has_ended() {
            return keeper_ended();
        }
        Error::new(
            ErrorKind::Unavailable,
            "a task of the keeper panicked, which is a bug in this crate: the keeper is still running, so try again",
        )
    }

    /// Runs `work` on the keeper. If the caller stops waiting, `work` is dropped.
    pub(crate) async fn call<T, F>(&self, work: impl FnOnce(Arc<Context>) -> F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let (mut reply, result) = oneshot::channel();
        let work = work(Arc::clone(&self.context));
        let call = async move {
            let done = tokio::select! { biased;
                () = reply.closed() => return,
                done = work => done,
            };
            // The caller may have gone meanwhile. Its waker is user code, which may panic.
            catch_panic(|| drop(reply.send(done)));
        };

        // The call is boxed first, so that a caller that waits for a permit holds only the box.
        let call = call.boxed();
        let permit = self.permit().await?;
        self.send(Command::Call(call, permit))?;
        result.await.unwrap_or_else(|_| Err(self.no_reply_error()))
    }

    /// Waits on the keeper's timer. Fails immediately once the keeper has ended, so a loop that ignored the error would
    /// spin.
    pub(crate) async fn pause(&self, time: Duration) -> Result<(), Error> {
        self.call(move |_| async move { tokio::time::sleep(time).map(Ok).await }).await
    }

    /// Ends all acquisitions, waits for their releases, and returns the outcome of each release.
    pub(crate) async fn shutdown(&self) -> Vec<(Key, ReleaseOutcome)> {
        self.context.closing.cancel();

        let (reply, report) = oneshot::channel();
        let is_sent = self.send(Command::Shutdown(reply)).is_ok();
        if !is_sent {
            return self.context.shutdown_report();
        }
        report.await.unwrap_or_else(|_| self.context.shutdown_report())
    }
}

fn keeper_ended() -> Error {
    Error::new(ErrorKind::KeeperFailed, "the keeper has ended: build a new lock client")
}

fn spawn_thread<F>(work: impl FnOnce() -> F + Send + 'static) -> Result<(), Error>
where
    F: Future<Output = ()>,
{
    let failed = |error| Error::new(ErrorKind::KeeperFailed, "the keeper could not be started").with_source(error);
    let (started, outcome) = std::sync::mpsc::sync_channel::<std::io::Result<()>>(1);

    std::thread::Builder::new()
        .name("dynamo-elector".into())
        .spawn(move || {
            // The program may install its subscriber at any time, so the keeper looks for one whenever it wakes.
            let mute = Mute::new();
            mute.apply_if_subscribed();
            let at_wake = mute.clone();
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.enable_all().on_thread_unpark(move || at_wake.apply_if_subscribed());

            match builder.build() {
                Ok(runtime) => {
                    let _ = started.send(Ok(()));
                    let mut work = pin!(work());
                    // A keeper that is kept busy does not park, so it also looks before it takes a command.
                    runtime.block_on(poll_fn(|context| {
                        mute.apply_if_subscribed();
                        work.as_mut().poll(context)
                    }));
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })
        .map_err(failed)?;

    // This blocks the caller, but thread and runtime start in well under a millisecond, without any use of the network.
    outcome.recv().unwrap_or(Ok(())).map_err(failed)
}

/// What callers get from a shutdown: every lock that it ended, and what became of its release.
type Report = Vec<(Key, ReleaseOutcome)>;

pub(crate) enum Command {
    /// Starts an acquisition. Observers send this without a permit for the queue, because their number is bounded:
    /// there is one for each election that the application has named.
    Acquire(Box<AcquireRequest>, oneshot::Sender<AcquireResult>, Option<OwnedSemaphorePermit>),
    /// Runs any other future that sends requests. It must run on the keeper, which owns the connections.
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
async fn keep(
    prepare: BoxFuture<'static, Result<Ready, Error>>,
    mut commands: mpsc::UnboundedReceiver<Command>,
    report_start: oneshot::Sender<Result<Arc<Context>, Error>>,
) {
    let ready = match prepare.await {
        Ok(ready) => ready,
        Err(error) => {
            _ = report_start.send(Err(error));
            return;
        }
    };

    let context = ready.context;
    let has_caller = report_start.send(Ok(Arc::clone(&context))).is_ok();
    if !has_caller {
        return;
    }

    let mut monitors = JoinSet::new();
    monitors.spawn(monitor_clock(Arc::clone(&context)));
    monitors.spawn(ready.table_monitor);

    let mut tasks = Tasks::default();
    // This guard is declared after `tasks`, so that it is dropped before them.
    let _ended = MarkEnded(Arc::clone(&context));
    tasks.run(&context, &mut commands).await;
    context.telemetry.report_requests();
}

fn monitor_clock(context: Arc<Context>) -> impl Future<Output = ()> + Send {
    watch_for_jumps(context.clock, move |jumped| {
        context.note_progress();
        context.pauses.note_check(jumped);
        context.telemetry.report_requests();
        if jumped {
            context.jumped.send_modify(|()| {});
        }
    })
}

/// One task for each acquisition, and one for each other call of a user.
#[derive(Default)]
struct Tasks {
    /// Releases that a shutdown could not confirm.
    unconfirmed: Vec<UnconfirmedRelease>,
    /// Callers that wait for the report of a shutdown.
    shutdowns: Vec<oneshot::Sender<Report>>,
    /// Calls have their own set, because a shutdown waits only for acquisitions. So a status page that reads all the
    /// time delays no shutdown.
    calls: JoinSet<()>,
    acquisitions: JoinSet<Option<FollowUp>>,
    /// Leases that are renewed for a blocking thread. A shutdown does not wait for them either.
    overtimes: JoinSet<()>,
}

impl Tasks {
    async fn run(&mut self, context: &Arc<Context>, commands: &mut mpsc::UnboundedReceiver<Command>) {
        let mut has_started_task = false;
        loop {
            if has_started_task {
                has_started_task = false;
                // All other tasks run between two commands: users that send commands in a loop must not delay a
                // renewal, whose task must run several times.
                tokio::task::yield_now().await;
                self.drop_finished();
            }

            // A shutdown is over once no acquisition is left.
            if self.acquisitions.is_empty() {
                for caller in self.shutdowns.drain(..) {
                    // This wakes user code, whose panic must not end the keeper. The same applies to permits below.
                    catch_panic(|| drop(caller.send(context.shutdown_report())));
                }
            }

            tokio::select! { biased;
                command = commands.recv() => match command {
                    Some(Command::Acquire(request, reply, permit)) => {
                        has_started_task = true;
                        catch_panic(|| drop(permit));
                        self.acquisitions.spawn(acquire_and_report(Arc::clone(context), request, reply));
                    }
                    Some(Command::Call(call, permit)) => {
                        has_started_task = true;
                        catch_panic(|| drop(permit));
                        self.calls.spawn(call);
                    }
                    Some(Command::Shutdown(caller)) => {
                        self.shutdowns.push(caller);
                        // Releases that an earlier shutdown could not confirm are tried again.
                        for unconfirmed in self.unconfirmed.drain(..) {
                            let release = unconfirmed.release_again();
                            self.acquisitions.spawn(release.map(|unconfirmed| unconfirmed.map(FollowUp::ReleaseAgain)));
                        }
                    }
                    #[cfg(feature = "test-util")]
                    Some(Command::Fail) => return,
                    None => break,
                },
                // A task that panicked has already ended its own lease; the others continue.
                Some(done) = self.calls.join_next(), if !self.calls.is_empty() => drop(result_of(done)),
                Some(done) = self.overtimes.join_next(), if !self.overtimes.is_empty() => drop(result_of(done)),
                Some(done) = self.acquisitions.join_next(), if !self.acquisitions.is_empty() => self.follow_up(done),
            }
        }

        // The last handle was dropped, so every lease is being released.
        while let Some(done) = self.acquisitions.join_next().await {
            self.follow_up(done);
        }
        while let Some(done) = self.overtimes.join_next().await {
            result_of(done);
        }
    }

    /// Takes over what the task of an acquisition has left to do.
    fn follow_up(&mut self, done: Result<Option<FollowUp>, JoinError>) {
        match result_of(done).flatten() {
            Some(FollowUp::ReleaseAgain(release)) => self.unconfirmed.push(release),
            Some(FollowUp::Overtime(overtime)) => drop(self.overtimes.spawn(overtime.run())),
            None => {}
        }
    }

    fn drop_finished(&mut self) {
        while let Some(done) = self.calls.try_join_next() {
            result_of(done);
        }
        while let Some(done) = self.acquisitions.try_join_next() {
            self.follow_up(done);
        }
    }
}

/// The result of a task, or `None` if it panicked or was cancelled.
fn result_of<T>(done: Result<T, JoinError>) -> Option<T> {
    match done {
        Ok(result) => Some(result),
        Err(error) => {
            if let Ok(payload) = error.try_into_panic() {
                // Dropping the payload may panic again, which would end the keeper. `panic_message` disposes of it
                // safely.
                drop(panic_message(payload));
            }
            None
        }
    }
}

/// Reports to the observer if the task is dropped before it has finished.
struct ReportFailure {
    observer: Arc<dyn LeaseObserver>,
    is_finished: bool,
}

impl Drop for ReportFailure {
    fn drop(&mut self) {
        if !self.is_finished {
            self.observer.on_event(LeaseEvent::TaskFailed);
        }
    }
}

async fn acquire_and_report(
    context: Arc<Context>,
    request: Box<AcquireRequest>,
    reply: oneshot::Sender<AcquireResult>,
) -> Option<FollowUp> {
    let mut guard = ReportFailure { observer: Arc::clone(&request.observer), is_finished: false };
    let follow_up = acquire(context, request, reply).await;
    guard.is_finished = true;
    follow_up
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
                LeaseEvent::StoreResponded { .. } => "store_answered",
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

    /// If the task of a campaign panics, its caller gets an error that does not blame the keeper.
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
        assert!(locks.is_alive());
        drop(locks.acquire("job").await.unwrap());
        locks.fail_keeper();
        assert_eq!(locks.acquire("job").await.unwrap_err().kind(), ErrorKind::KeeperFailed);
    }
}
