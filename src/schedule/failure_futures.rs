//! Runs the futures that the user's `on_failure` returns, and makes a stopped elector wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::job_telemetry::JobTelemetry;
use crate::elector::{Elector, sleep_on_keeper_or};
use crate::lease::LastWork;
use crate::lock::LockClient;
use crate::protocol::Moment;
use crate::work::{self, Outcome};

/// At most this many futures may be waiting, so that a hung alert service can't use up the memory.
const MAX_WAITING: usize = 1_000;

tokio::task_local! {
    /// In the task of a future, the address of the [`FailureFutures`] that has spawned it.
    static SPAWNED_BY: usize;
}

/// The unfinished futures of one schedule.
pub(super) struct FailureFutures {
    locks: LockClient,
    telemetry: JobTelemetry,
    drain_timeout: Duration,
    state: Mutex<State>,
    /// Each future's task and each [`Reporter`] holds a receiver, so the channel is closed when nothing is left to do.
    busy: watch::Sender<()>,
    /// Fires when the elector has stopped, and the process may be about to exit.
    stopping: CancellationToken,
    /// All waits share this deadline, so that `shutdown` and then `join` take one drain timeout in all.
    deadline: OnceLock<Moment>,
}

#[derive(Default)]
struct State {
    next_id: u64,
    unfinished: BTreeMap<u64, Unfinished>,
    /// The futures that have not finished in their first poll. Only these count towards [`MAX_WAITING`], because all
    /// jobs may fail at once, before the runtime polls any of their futures.
    waiting: BTreeSet<u64>,
    /// The runtime on which the schedule has led last.
    runtime: Option<Handle>,
}

struct Unfinished {
    /// The text of the failure, for the log.
    failure: String,
    abort: CancellationToken,
}

/// Held by code that may still log a failure or call `on_failure`. A stopped elector waits for that code too, because an
/// aborted task reports its failures only when its runtime gets to drop it.
pub(super) struct Reporter {
    pub(super) stopping: CancellationToken,
    _busy: watch::Receiver<()>,
}

/// Lives in the task of a future, and logs the failure if that task is dropped with its runtime.
struct TaskGuard {
    futures: Arc<FailureFutures>,
    id: u64,
    _busy: watch::Receiver<()>,
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.futures.give_up(&mut self.futures.state.lock(), self.id, "its future was dropped with the tokio runtime");
    }
}

impl FailureFutures {
    pub(super) fn new(elector: &Elector, telemetry: JobTelemetry) -> Arc<Self> {
        let futures = Arc::new(Self {
            locks: elector.locks().clone(),
            telemetry,
            drain_timeout: elector.drain_timeout(),
            state: Mutex::default(),
            busy: watch::Sender::new(()),
            stopping: CancellationToken::new(),
            deadline: OnceLock::new(),
        });
        elector.wait_at_stop_for(Arc::<Self>::downgrade(&futures));
        futures
    }

    pub(super) fn reporter(&self) -> Reporter {
        if let Ok(runtime) = Handle::try_current() {
            self.state.lock().runtime = Some(runtime);
        }
        Reporter { stopping: self.stopping.clone(), _busy: self.busy.subscribe() }
    }

    pub(super) fn log_unreported(&self, failure: String, why: &str) {
        self.telemetry.failure_unreported(failure, why);
    }

    /// Runs the future that `on_failure` has returned for `failure`, in a task of its own.
    pub(super) fn spawn(self: &Arc<Self>, future: BoxFuture<'static, ()>, failure: String) {
        let abort = CancellationToken::new();
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.unfinished.insert(id, Unfinished { failure, abort: abort.clone() });
        let runtime = state.runtime.clone();
        drop(state);

        let guard = TaskGuard { futures: Arc::clone(self), id, _busy: self.busy.subscribe() };
        let task = async move {
            guard.futures.run(id, future, abort).await;
            drop(guard);
        };
        if let Some(runtime) = runtime {
            runtime.spawn(SPAWNED_BY.scope(self.address(), task));
        }
    }

    fn address(self: &Arc<Self>) -> usize {
        Arc::as_ptr(self).addr()
    }

    async fn run(&self, id: u64, future: BoxFuture<'static, ()>, abort: CancellationToken) {
        // `work::run` polls the future first, so this block begins only if the future has to wait.
        let aborted = async {
            self.add_waiting(id);
            abort.cancelled().await;
        };
        let outcome = work::run(future.map(Ok), aborted, || false).await;

        let mut state = self.state.lock();
        match &outcome {
            Outcome::Failed(panic) => self.give_up(&mut state, id, panic.why()),
            Outcome::Ended | Outcome::Stopped | Outcome::TimedOut => _ = state.remove(id),
        }
    }

    fn add_waiting(&self, id: u64) {
        let mut state = self.state.lock();
        if state.unfinished.contains_key(&id) {
            state.waiting.insert(id);
        }

        if state.waiting.len() > MAX_WAITING
            && let Some(&oldest) = state.waiting.first()
        {
            let why = format!("its future was dropped, because {MAX_WAITING} later ones are unfinished too");
            self.give_up(&mut state, oldest, &why);
        }
    }

    /// Aborts a future and logs its failure, unless the future has finished or was given up before.
    fn give_up(&self, state: &mut State, id: u64, why: &str) {
        if let Some(Unfinished { failure, abort }) = state.remove(id) {
            abort.cancel();
            self.log_unreported(failure, why);
        }
    }

    fn give_up_all(&self) {
        let mut state = self.state.lock();
        let ids: Vec<u64> = state.unfinished.keys().copied().collect();
        for id in ids {
            self.give_up(&mut state, id, "its future was dropped one drain timeout after the elector had stopped");
        }
    }

    async fn wait_until_deadline(self: Arc<Self>) {
        self.stopping.cancel();

        // A future that shuts its elector down would wait for itself.
        let is_own_future = SPAWNED_BY.try_with(|address| *address == self.address()).unwrap_or(false);
        if is_own_future || self.busy.is_closed() {
            return;
        }
        let Some(runtime) = self.state.lock().runtime.clone() else { return };

        let now = self.locks.context().clock.now();
        let deadline = *self.deadline.get_or_init(|| now.after(self.drain_timeout));
        tokio::select! { biased;
            () = self.busy.closed() => {}
            () = sleep_on_keeper_or(&runtime, &self.locks, deadline.since(now)) => self.give_up_all(),
        }
        self.locks.recorded().await;
    }
}

impl State {
    fn remove(&mut self, id: u64) -> Option<Unfinished> {
        self.waiting.remove(&id);
        self.unfinished.remove(&id)
    }
}

impl LastWork for FailureFutures {
    fn finish(self: Arc<Self>) -> BoxFuture<'static, ()> {
        self.wait_until_deadline().boxed()
    }
}
