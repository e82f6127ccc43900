//! R7: work that blocks the thread which polls it can't be dropped, so its lease is renewed until that poll returns.

use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant, UNIX_EPOCH};

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::{Elector, ElectorBuilder, Embedded, Leadership, Lock, LockClient, WorkResult};
use dynamo_elector_rig::clock::instant;
use futures::future::join_all;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::support::embedded_client;

const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// Longer than the drain timeout and the lease together.
const STEP: Duration = Duration::from_secs(5);
/// A wait that takes longer than this counts as hanging. It is shorter than an overtime.
const PATIENCE: Duration = Duration::from_secs(35);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Work {
    Job,
    JobInPlace,
    Run,
    OnElected,
    GuardAfterCampaign,
    Shard,
    Lock,
}

/// Work that takes two blocking steps. The second one is the last poll of work that gets one.
#[derive(Clone)]
struct Steps {
    work: Work,
    has_begun: watch::Sender<bool>,
    last_ended_at: Arc<Mutex<Option<Instant>>>,
}

impl Steps {
    async fn take(self) -> WorkResult {
        for _ in 0..2 {
            self.has_begun.send_replace(true);
            match self.work {
                Work::JobInPlace => tokio::task::block_in_place(|| std::thread::sleep(STEP)),
                // The drain timeout of a lock is always 5 s.
                Work::Lock => std::thread::sleep(STEP * 2),
                _ => std::thread::sleep(STEP),
            }
            *self.last_ended_at.lock().unwrap() = Some(instant());
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Waits until the first step blocks its thread.
    async fn begun(&self) {
        timeout(PATIENCE, self.has_begun.subscribe().wait_for(|has_begun| *has_begun)).await.unwrap().unwrap();
    }
}

fn elector(locks: &LockClient) -> ElectorBuilder {
    Elector::builder(locks, "e").drain_timeout(DRAIN_TIMEOUT).handoff_notice(Duration::ZERO)
}

fn member(locks: &LockClient) -> Shards {
    Shards::builder(locks, "e").count(1).drain_timeout(DRAIN_TIMEOUT).build().unwrap()
}

/// The runtime of a replica. A thread is left for the library while another one is blocked.
fn replica_runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

/// Runs a replica until its shutdown, which begins in the work's first step. Returns when its threads have ended.
fn run_replica(locks: &LockClient, steps: &Steps) {
    let runtime = replica_runtime();
    let elector = elector(locks).build().unwrap();
    let member = member(locks);

    let shut_down = {
        let (steps, elector, member, locks) = (steps.clone(), elector.clone(), member.clone(), locks.clone());
        async move {
            steps.begun().await;
            match steps.work {
                Work::Shard => member.shutdown().await,
                Work::Lock => _ = locks.shutdown().await,
                _ => elector.shutdown().await,
            }
        }
    };
    // Another thread waits for the first step, because a task could wait in the queue of the blocked thread.
    let handle = runtime.handle().clone();
    let shutdown = std::thread::spawn(move || handle.block_on(shut_down));

    let owned = steps.clone();
    runtime.block_on(async {
        match steps.work {
            Work::Job | Work::JobInPlace => {
                let job = Job::once("j", UNIX_EPOCH + Duration::from_secs(1)).at_most_once();
                let schedule = Schedule::builder(&elector).job(job, move |_| owned.clone().take());
                schedule.build().unwrap().run().await.unwrap();
            }
            Work::Run => elector.run(async |_leadership: Leadership| steps.clone().take().await).await.unwrap(),
            Work::OnElected => elector.start(owned).unwrap().join().await.unwrap(),
            Work::GuardAfterCampaign => _ = elector.campaign().await.unwrap().guard(owned.take()).await,
            Work::Shard => member.run(move |_| owned.clone().take()).await.unwrap(),
            Work::Lock => _ = locks.acquire("e").run(async |_: &Lock| owned.take().await).await,
        }
    });
    shutdown.join().unwrap();
}

impl dynamo_elector::Service for Steps {
    async fn on_elected(&mut self, _: Leadership) -> WorkResult {
        self.clone().take().await
    }
}

/// Waits until the rival may do the work.
async fn take_over(rival: &LockClient, work: Work) -> Instant {
    if work != Work::Shard {
        let _lock = rival.acquire("e").await.unwrap();
        return instant();
    }

    let member = member(rival);
    let (report_start, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let shard_work = move |shard: Shard| {
        report_start.send(instant()).unwrap();
        async move {
            shard.cancelled().await;
            Ok(())
        }
    };
    tokio::select! {
        result = member.run(shard_work) => panic!("the member has stopped: {result:?}"),
        started_at = starts.recv() => started_at.unwrap(),
    }
}

/// For how long the work has gone on after the rival's takeover.
async fn overlap_after_deploy(work: Work) -> Option<(Work, Duration)> {
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let rival = embedded_client(&engine).await;
    let steps = Steps { work, has_begun: watch::Sender::new(false), last_ended_at: Arc::default() };

    let steps_of_replica = steps.clone();
    let replica = tokio::task::spawn_blocking(move || run_replica(&locks, &steps_of_replica));
    steps.begun().await;
    let taken_over_at = timeout(PATIENCE, take_over(&rival, work)).await.expect("the rival never takes over");
    replica.await.unwrap();

    let last_ended_at = steps.last_ended_at.lock().unwrap().unwrap();
    Some((work, last_ended_at.checked_duration_since(taken_over_at)?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the work blocks for 10 s"]
async fn rival_waits_for_work_that_blocks_its_poll() {
    use Work::{GuardAfterCampaign, Job, JobInPlace, Lock, OnElected, Run, Shard};
    let _descriptors = crate::reserve_descriptors(140).await;

    let deploys = [Job, JobInPlace, Run, OnElected, GuardAfterCampaign, Shard, Lock].map(overlap_after_deploy);
    let overlaps: Vec<_> = join_all(deploys).await.into_iter().flatten().collect();

    assert_eq!(overlaps, []);
}

/// The handoff comes first, so the term does not end as unresponsive.
#[tokio::test(flavor = "multi_thread")]
async fn watchdog_limits_the_wait_for_work_that_is_deadlocked_in_a_handoff() {
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let rival = embedded_client(&engine).await;
    let elector = elector(&locks).watchdog_timeout(Duration::from_secs(2)).build().unwrap();
    let (deadlock, until_deadlock_ends) = mpsc::channel::<()>();
    let (has_begun, mut begins) = watch::channel(false);

    let elector_of_replica = elector.clone();
    let replica = tokio::task::spawn_blocking(move || {
        let work = async |_leadership: Leadership| {
            has_begun.send_replace(true);
            until_deadlock_ends.recv().unwrap_err();
            Ok(())
        };
        replica_runtime().block_on(elector_of_replica.run(work)).unwrap();
    });
    begins.wait_for(|has_begun| *has_begun).await.unwrap();
    elector.hand_off().await;

    let taken_over = timeout(PATIENCE, rival.acquire("e")).await;

    drop(deadlock);
    elector.shutdown().await;
    replica.await.unwrap();
    assert!(taken_over.is_ok_and(|lock| lock.is_ok()), "the lease is renewed although the watchdog has timed out");
}
