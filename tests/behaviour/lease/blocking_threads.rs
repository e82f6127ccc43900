//! A thread of `guard_blocking` that outlasts the drain. After a voluntary end the lease is renewed for that thread, so
//! that no rival works beside it. The lease becomes invalid, and the call that ends it returns, as for any other work.

use std::future::IntoFuture;
use std::pin::pin;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::shards::Shard;
use dynamo_elector::testing::{Fault, ScriptedGroup, ScriptedMember};
use dynamo_elector::{Elector, Leadership, LockClient, ReleaseOutcome};
use futures::FutureExt;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::checks::{Requests, assert_contains, assert_in_range, assert_invalid, assert_unfinished, case, is_update};
use crate::fixture::{TestClient, candidate, lock_user, plain, scheduler};
use crate::setup::new_elector;
use crate::support::{Lines, cut, millis, seconds, sleep, within};

/// Simulated time does not advance by itself while a blocking thread runs.
fn advance_time_in_background() -> JoinHandle<()> {
    tokio::spawn(async {
        loop {
            tokio::time::advance(millis(5)).await;
        }
    })
}

/// One step of blocking work, which lasts until it is ended or dropped.
struct Step {
    keeps_running: mpsc::Sender<()>,
    started: oneshot::Receiver<()>,
    time: Option<JoinHandle<()>>,
}

impl Step {
    /// Returns the step, and the closure that runs it.
    fn new() -> (Self, impl FnOnce() + Send + 'static) {
        let (keeps_running, until_dropped) = mpsc::channel();
        let (report_start, started) = oneshot::channel();
        let run = move || {
            report_start.send(()).unwrap();
            until_dropped.recv().unwrap_err();
        };
        (Self { keeps_running, started, time: None }, run)
    }

    async fn begin_under(leadership: &Leadership) -> Self {
        let (mut step, run) = Self::new();
        assert_unfinished(leadership.guard_blocking(|_| run()).now_or_never());
        step.wait_for_start().await;
        step
    }

    async fn wait_for_start(&mut self) {
        (&mut self.started).await.unwrap();
        self.time = Some(advance_time_in_background());
    }

    /// Lets the thread end. Time stands still until it has, so the result does not depend on the load of the host.
    fn end(self) {
        self.time.unwrap().abort();
        drop(self.keeps_running);
    }
}

/// Waits for the lease `job`, and returns after how long it has got it.
fn spawn_rival(rival: &LockClient) -> JoinHandle<Duration> {
    let start = Instant::now();
    let acquire = rival.acquire("job").into_future();
    tokio::spawn(async move {
        let _lock = acquire.await.unwrap();
        start.elapsed()
    })
}

async fn rival_of(leader: &TestClient) -> TestClient {
    lock_user().on(&leader.engine).seed(2).await
}

/// Ends `step` after 30 s, and checks that the rival gets the lease only then, and without a wait for its expiry.
async fn assert_rival_follows_step(rival: &TestClient, step: Step, end_lease: impl Future<Output = ()>) {
    let takeover = spawn_rival(rival);

    tokio::join!(within(9_000, end_lease), sleep(30_000));
    step.end();

    assert_in_range("time until the takeover", takeover.await.unwrap(), seconds(30)..seconds(35));
}

#[tokio::test(start_paused = true)]
async fn rival_waits_for_the_thread_of_a_client_that_was_shut_down_and_dropped() {
    let (log, _recording) = Lines::record();
    let host = candidate().await;
    let rival = rival_of(&host).await;
    let locks = plain(&host.engine, &host.faults).simulated(3).build().await.unwrap();
    let elector = new_elector(&locks, "job");
    let leadership = elector.campaign().await.unwrap();
    let step = Step::begin_under(&leadership).await;

    let shut_down = async move {
        assert_eq!(leadership.resign().await, ReleaseOutcome::Expired);
        let _ = elector.shutdown().await;
        let _ = locks.shutdown().await;
    };
    assert_rival_follows_step(&rival, step, shut_down).await;

    assert_contains(log.text(), "guard_blocking");
}

#[tokio::test(start_paused = true)]
async fn rival_waits_for_the_thread_of_elector_work_in_a_deploy() {
    let leader = candidate().await;
    let rival = rival_of(&leader).await;
    let (mut step, run) = Step::new();
    let mut run = Some(run);
    let work = move |leadership: Leadership| {
        let run = run.take().expect("there is only one term");
        async move { Ok(leadership.guard_blocking(|_| run()).await?) }
    };
    let service = new_elector(&leader, "job").run_in_background(work).unwrap();
    step.wait_for_start().await;

    let deploy = async { _ = service.elector().shutdown().await };
    assert_rival_follows_step(&rival, step, deploy).await;
}

#[tokio::test(start_paused = true)]
async fn rival_waits_for_the_thread_of_on_elected_in_a_deploy() {
    let leader = candidate().await;
    let rival = rival_of(&leader).await;
    let (mut step, run) = Step::new();
    let mut run = Some(run);
    let on_elected = move |leadership: Leadership| {
        let run = run.take().expect("there is only one term");
        async move { Ok(leadership.guard_blocking(|_| run()).await?) }
    };
    let service = Elector::builder(&leader, "job").on_elected(on_elected).start().unwrap();
    step.wait_for_start().await;

    let deploy = async { _ = service.elector().shutdown().await };
    assert_rival_follows_step(&rival, step, deploy).await;
}

#[tokio::test(start_paused = true)]
async fn rival_waits_for_the_thread_of_a_job_in_a_deploy() {
    let leader = scheduler().await;
    let rival = rival_of(&leader).await;
    let (mut step, run_step) = Step::new();
    let run_step = Mutex::new(Some(run_step));
    let work = move |run: Run| {
        let run_step = run_step.lock().unwrap().take().expect("there is only one run");
        async move { Ok(run.leadership().guard_blocking(|_| run_step()).await?) }
    };
    let job = Job::every("j", seconds(60)).at_most_once();
    let service = Schedule::builder(&new_elector(&leader, "job")).job(job, work).build().unwrap().start().unwrap();
    step.wait_for_start().await;

    let deploy = async { _ = service.elector().shutdown().await };
    assert_rival_follows_step(&rival, step, deploy).await;
}

#[tokio::test(start_paused = true)]
async fn rival_waits_for_the_thread_of_a_dropped_run() {
    let [locks, rival] = lock_user().pair().await;
    let (mut step, run) = Step::new();

    let work = locks.acquire("job").run(async |lock| Ok(lock.guard_blocking(|_| run()).await?));
    tokio::select! {
        result = work => panic!("the work has ended: {result:?}"),
        () = step.wait_for_start() => {}
    }

    assert_rival_follows_step(&rival, step, async {}).await;
}

#[tokio::test(start_paused = true)]
async fn rival_waits_for_the_thread_of_a_released_lock() {
    for shuts_down in [false, true] {
        let _case = case!(shuts_down);
        let [locks, rival] = lock_user().pair().await;
        let lock = locks.acquire("job").await.unwrap();
        let (mut step, run) = Step::new();
        assert_unfinished(lock.guard_blocking(|_| run()).now_or_never());
        step.wait_for_start().await;

        let end_lease = async {
            if shuts_down {
                let _ = locks.shutdown().await;
                assert_invalid(&lock);
            }
            assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Expired);
        };
        assert_rival_follows_step(&rival, step, end_lease).await;
    }
}

#[tokio::test(start_paused = true)]
async fn former_leader_leads_again_after_its_thread_and_records_its_term() {
    let leader = candidate().await;
    let elector = new_elector(&leader, "job");
    let leadership = elector.campaign().await.unwrap();
    let step = Step::begin_under(&leadership).await;
    let _ = leadership.resign().await;

    let start = Instant::now();
    let end_step = async {
        sleep(30_000).await;
        step.end();
    };
    let campaign = async { (elector.campaign().await.unwrap(), start.elapsed()) };
    let ((_leadership, waited), ()) = tokio::join!(campaign, end_step);
    sleep(1_000).await;

    assert_in_range("time until the next term", waited, seconds(30)..seconds(35));
    let history = elector.past_terms().await.unwrap();
    assert!(history.iter().any(|term| term.fencing_token == Some(1)), "{history:?}");
}

#[tokio::test(start_paused = true)]
async fn thread_that_hangs_for_ever_fails_over_within_80_seconds() {
    let leader = candidate().await;
    let rival = rival_of(&leader).await;
    let elector = new_elector(&leader, "job");
    let leadership = elector.campaign().await.unwrap();
    let view = leadership.view();
    let _step = Step::begin_under(&leadership).await;
    let takeover = spawn_rival(&rival);

    let _ = within(9_000, leadership.hand_off()).await;
    assert!(!view.is_valid(), "validity must end at the drain timeout");

    let takeover = takeover.await.unwrap();
    println!("the takeover comes after {takeover:?}");
    assert_in_range("time until the takeover", takeover, ..seconds(80));
}

#[tokio::test(start_paused = true)]
async fn lost_lease_is_not_renewed_for_a_thread() {
    let leader = candidate().await;
    let rival = rival_of(&leader).await;
    let elector = new_elector(&leader, "job");
    let leadership = elector.campaign().await.unwrap();
    let _step = Step::begin_under(&leadership).await;
    let takeover = spawn_rival(&rival);
    cut(&leader.faults);
    leadership.cancelled().await;

    let requests = Requests::from_now(&leader.faults);
    leader.faults.set(|_| Fault::Deliver);

    assert_in_range("time until the takeover", takeover.await.unwrap(), ..seconds(15));
    requests.assert_none_matching("nothing is written after a loss", is_update);
}

#[tokio::test(start_paused = true)]
async fn stored_view_does_not_keep_the_lease_after_the_thread_has_ended() {
    let leader = candidate().await;
    let rival = rival_of(&leader).await;
    let elector = new_elector(&leader, "job");
    let leadership = elector.campaign().await.unwrap();
    let _stored_view = leadership.view();
    let step = Step::begin_under(&leadership).await;
    let takeover = spawn_rival(&rival);
    let _ = leadership.resign().await;

    step.end();

    assert_in_range("time until the takeover", takeover.await.unwrap(), ..seconds(20));
}

#[tokio::test(start_paused = true)]
async fn watchdog_fails_over_without_waiting_for_a_thread() {
    let leader = candidate().await;
    let rival = rival_of(&leader).await;
    let elector = Elector::builder(&leader, "job").watchdog_timeout(seconds(2)).build().unwrap();
    let (mut step, run) = Step::new();
    let mut run = Some(run);
    let mut terms = pin!(elector.run(move |leadership: Leadership| {
        let run = run.take().expect("there is only one term");
        async move { Ok(leadership.guard_blocking(|_| run()).await?) }
    }));

    // Afterwards nothing polls the elector, so nothing feeds its watchdog.
    tokio::select! {
        result = &mut terms => panic!("the elector has stopped: {result:?}"),
        () = step.wait_for_start() => {}
    }

    assert_in_range("time until the takeover", spawn_rival(&rival).await.unwrap(), ..seconds(25));
}

/// A group of two members and one shard, which runs a blocking step on the first member.
struct BlockedShard {
    group: ScriptedGroup,
    owner: ScriptedMember,
    _successor: ScriptedMember,
    step: Step,
    starts: UnboundedReceiver<Shard>,
}

impl BlockedShard {
    async fn new() -> Self {
        let (report_start, mut starts) = unbounded_channel();
        let work = move |shard: Shard| {
            let _ = report_start.send(shard.clone());
            shard.cancelled().map(Ok)
        };
        let group = ScriptedGroup::new("g", work).await.unwrap();
        let owner = group.join(|member| member.count(1)).await.unwrap();
        let shard = starts.recv().await.unwrap();
        let successor = group.join(|member| member.count(1)).await.unwrap();
        sleep(15_000).await;

        let (mut step, run) = Step::new();
        assert_unfinished(shard.guard_blocking(|_| run()).now_or_never());
        step.wait_for_start().await;
        Self { group, owner, _successor: successor, step, starts }
    }
}

/// How a shard comes to move.
#[derive(Debug, Clone, Copy)]
enum Move {
    Drain,
    Deploy,
}

impl Move {
    async fn begin(self, group: &ScriptedGroup, owner: ScriptedMember) -> Option<ScriptedMember> {
        match self {
            Self::Drain => {
                group.admin().drain("member-1").await.unwrap();
                Some(owner)
            }
            Self::Deploy => {
                within(23_000, owner.leave()).await.unwrap();
                None
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shard_moves_only_after_its_thread() {
    for cause in [Move::Drain, Move::Deploy] {
        let _case = case!(cause);
        let BlockedShard { group, owner, _successor, step, mut starts } = BlockedShard::new().await;

        let (_owner, ()) = tokio::join!(cause.begin(&group, owner), sleep(40_000));
        assert!(starts.is_empty(), "the shard has started beside its thread");
        step.end();

        within(5_000, starts.recv()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn shard_whose_thread_hangs_for_ever_moves_within_80_seconds() {
    for cause in [Move::Drain, Move::Deploy] {
        let _case = case!(cause);
        let BlockedShard { group, owner, _successor, step, mut starts } = BlockedShard::new().await;
        let start = Instant::now();

        let (_owner, _shard) = tokio::join!(cause.begin(&group, owner), starts.recv());

        println!("{cause:?}: the shard moves after {:?}", start.elapsed());
        assert_in_range("time until the move", start.elapsed(), ..seconds(80));
        step.end();
    }
}

#[tokio::test(start_paused = true)]
async fn failed_work_of_a_shard_restarts_only_after_its_thread() {
    let (report_start, mut starts) = unbounded_channel();
    let work = move |shard: Shard| {
        let _ = report_start.send(shard);
        sleep(1_000).map(|()| Err("a step has timed out".into()))
    };
    let group = ScriptedGroup::new("g", work).await.unwrap();
    let _member = group.join(|member| member.count(1)).await.unwrap();
    let shard = starts.recv().await.unwrap();
    let (mut step, run) = Step::new();
    assert_unfinished(shard.guard_blocking(|_| run()).now_or_never());
    step.wait_for_start().await;

    sleep(40_000).await;
    assert!(starts.is_empty(), "the shard has restarted beside its thread");
    shard.ensure(Duration::ZERO).unwrap_err();
    drop(shard);
    step.end();

    within(5_000, starts.recv()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failed_work_of_an_elector_restarts_only_after_its_thread() {
    let leader = candidate().await;
    let (report_start, mut starts) = unbounded_channel();
    let work = move |leadership: Leadership| {
        let _ = report_start.send(leadership.view());
        sleep(1_000).map(move |()| Err(format!("a step of {leadership:?} has timed out").into()))
    };
    let _service = new_elector(&leader, "job").run_in_background(work).unwrap();
    let view = starts.recv().await.unwrap();
    let (mut step, run) = Step::new();
    assert_unfinished(view.guard_blocking(|_| run()).now_or_never());
    step.wait_for_start().await;

    sleep(40_000).await;
    assert!(starts.is_empty(), "the work has restarted beside its thread");
    view.ensure(Duration::ZERO).unwrap_err();
    drop(view);
    step.end();

    within(15_000, starts.recv()).await.unwrap();
}
