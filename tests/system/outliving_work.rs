//! The remedies of `docs/guarantees.md` for work that outlives its future: child processes and threads. Each test also
//! shows that the work goes on without the remedy.

#![cfg(unix)]

use std::process::Stdio;
use std::sync::{Arc, Barrier};
use std::time::{Duration, UNIX_EPOCH};

use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::{Elector, Embedded, LockClient, WorkResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A wait that takes longer than this counts as hanging.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    Applied,
    Omitted,
}

/// A client with the default lease, which a busy host does not lose.
async fn client(engine: &Embedded) -> LockClient {
    LockClient::embedded(engine, "locks").build().await.unwrap()
}

/// Lets a leader wait for `cat` under `guard`, and hands its term off. Returns what `cat` echoes in the next term.
async fn output_of_child_in_next_term(kill_on_drop: Remedy) -> String {
    let engine = Embedded::in_memory().unwrap();
    let first = Elector::builder(&client(&engine).await, "e").build().unwrap();
    let second = Elector::builder(&client(&engine).await, "e").build().unwrap();
    let leadership = first.campaign().await.unwrap();

    let mut command = Command::new("cat");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(kill_on_drop == Remedy::Applied);
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut output = child.stdout.take().unwrap();
    let work = tokio::spawn(async move { leadership.guard(async move { child.wait().await }).await });

    first.shutdown().await;
    work.await.unwrap().expect_err("the end of the term must stop the wait");
    let _next_term = timeout(PATIENCE, second.campaign()).await.unwrap().unwrap();

    // The write fails if the child is dead.
    _ = input.write_all(b"a step").await;
    drop(input);
    let mut echo = String::new();
    timeout(PATIENCE, output.read_to_string(&mut echo)).await.unwrap().unwrap();
    echo
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_on_drop_keeps_a_child_from_working_in_the_next_term() {
    assert_eq!(output_of_child_in_next_term(Remedy::Omitted).await, "a step");
    assert_eq!(output_of_child_in_next_term(Remedy::Applied).await, "");
}

/// A thread that is between two steps until the test lets it go on.
#[derive(Clone)]
struct HeldThread {
    gate: Arc<Barrier>,
    /// Receives whether the thread has taken its next step.
    has_stepped: UnboundedSender<bool>,
}

impl HeldThread {
    /// Blocks until [`release`](Self::release) is called, and then takes a step if `may_step` allows it.
    fn step_if(&self, may_step: impl FnOnce() -> bool) {
        self.gate.wait();
        self.has_stepped.send(may_step()).unwrap();
    }

    async fn release(&self) {
        let gate = Arc::clone(&self.gate);
        timeout(PATIENCE, tokio::task::spawn_blocking(move || gate.wait())).await.unwrap().unwrap();
    }
}

/// The first attempt blocks in `spawn_blocking` beyond its timeout, and the second attempt lets that thread go on.
async fn blocking_job(run: Run, thread: HeldThread, drop_guard: Remedy) -> WorkResult {
    if run.attempt() > 1 {
        thread.release().await;
        return Ok(());
    }

    let stop = CancellationToken::new();
    let _stop_on_drop = (drop_guard == Remedy::Applied).then(|| stop.clone().drop_guard());
    let may_step = move || run.leadership().ensure(Duration::ZERO).is_ok() && !stop.is_cancelled();
    tokio::task::spawn_blocking(move || thread.step_if(may_step)).await?;
    Ok(())
}

async fn does_timed_out_thread_step_beside_retry(drop_guard: Remedy) -> bool {
    let engine = Embedded::in_memory().unwrap();
    let elector = Elector::builder(&client(&engine).await, "e").build().unwrap();
    let (has_stepped, mut steps) = unbounded_channel();
    let thread = HeldThread { gate: Arc::new(Barrier::new(2)), has_stepped };

    let job = Job::once("export", UNIX_EPOCH + Duration::from_secs(1)).at_least_once();
    let job = job.timeout(Duration::from_millis(500)).retry(1, Duration::from_millis(10));
    let schedule = Schedule::builder(&elector).job(job, move |run| blocking_job(run, thread.clone(), drop_guard));
    let service = schedule.build().unwrap().start().unwrap();

    let has_stepped = timeout(PATIENCE, steps.recv()).await.unwrap().unwrap();
    service.shutdown().await.unwrap();
    has_stepped
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_guard_stops_the_thread_of_a_job_that_has_timed_out() {
    assert!(does_timed_out_thread_step_beside_retry(Remedy::Omitted).await, "the term goes on, so `ensure` passes");
    assert!(!does_timed_out_thread_step_beside_retry(Remedy::Applied).await);
}

/// Lets a member stop while its batch blocks in `spawn_blocking`, and lets that thread go on under the next owner.
async fn does_batch_step_beside_next_owner(ensure: Remedy) -> bool {
    let engine = Embedded::in_memory().unwrap();
    let member = |locks| Shards::builder(&locks, "orders").count(1).drain_timeout(Duration::from_millis(100)).build();
    let first = member(crate::support::embedded_client(&engine).await).unwrap();
    let second = member(crate::support::embedded_client(&engine).await).unwrap();
    let (has_stepped, mut steps) = unbounded_channel();
    let thread = HeldThread { gate: Arc::new(Barrier::new(2)), has_stepped };
    let (has_started, mut starts) = unbounded_channel();

    let batch_thread = thread.clone();
    let batch = move |shard: Shard| {
        let thread = batch_thread.clone();
        has_started.send(()).unwrap();
        let may_step = move || ensure == Remedy::Omitted || shard.ensure(Duration::ZERO).is_ok();
        async move { Ok(tokio::task::spawn_blocking(move || thread.step_if(may_step)).await?) }
    };
    let stop_first = async {
        timeout(PATIENCE, starts.recv()).await.unwrap();
        first.shutdown().await;
    };
    let (result, ()) = tokio::join!(first.run(batch), stop_first);
    result.unwrap();

    let next_work = move |shard: Shard| {
        let thread = thread.clone();
        async move {
            thread.release().await;
            shard.cancelled().await;
            Ok(())
        }
    };
    let await_step = async {
        let has_stepped = timeout(PATIENCE, steps.recv()).await.unwrap().unwrap();
        second.shutdown().await;
        has_stepped
    };
    let (result, has_stepped) = tokio::join!(second.run(next_work), await_step);
    result.unwrap();
    has_stepped
}

#[tokio::test(flavor = "multi_thread")]
async fn ensure_stops_the_thread_of_a_shard_that_has_moved() {
    let (without_ensure, with_ensure) = tokio::join!(
        does_batch_step_beside_next_owner(Remedy::Omitted),
        does_batch_step_beside_next_owner(Remedy::Applied),
    );

    assert!(without_ensure, "the end of the work must leave its thread running");
    assert!(!with_ensure);
}
