//! R9: after a pause of its process, work may be woken before the keeper has noticed the deadline. Guarded work then
//! makes no further step, and neither does a job that has never asked whether it must stop. Other work makes one step,
//! in which it finds its cancellation token fired, so that it can stop the tasks that it has spawned. Work that its
//! caller drops before that token has fired makes no step.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::UNIX_EPOCH;

use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::testing::{Fault, ScriptedGroup};
use dynamo_elector::{Elector, EndReason, ErrorKind, Leadership, Lock, LockClient, Timing, WorkResult};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::checks::{assert_in_range, assert_lacks, case, poll_for};
use crate::fixture::{admin, candidate, lock_user, scheduler};
use crate::schedule::run_job;
use crate::support::{Lines, kind, millis, seconds, sleep, within};

/// Counts the steps of work that never checks its lease.
#[derive(Clone, Default)]
struct Steps(Arc<AtomicU32>);

impl Steps {
    fn count(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    /// Makes one step every 10 ms, forever.
    fn work(&self) -> impl Future<Output = WorkResult> + use<> {
        let count = Arc::clone(&self.0);
        async move {
            loop {
                count.fetch_add(1, Ordering::Relaxed);
                sleep(10).await;
            }
        }
    }

    /// Waits until the work has made its first steps.
    #[track_caller]
    fn begun(&self) -> impl Future<Output = ()> {
        within(70_000, async {
            while self.count() < 3 {
                sleep(7).await;
            }
        })
    }

    /// Waits until the work runs, and suspends its machine. Returns the number of steps in the 300 ms after the pause.
    #[track_caller]
    fn after_pause(&self, locks: &LockClient, pause_ms: u64) -> impl Future<Output = u32> {
        let work_runs = self.begun();
        async move {
            work_runs.await;
            let before = self.count();
            locks.suspend(millis(pause_ms));
            sleep(300).await;
            self.count() - before
        }
    }

    /// Returns the number of steps in the next 30 s.
    async fn in_next_30_seconds(&self) -> u32 {
        let before = self.count();
        sleep(30_000).await;
        self.count() - before
    }
}

/// Pauses that outlast the lock's validity. The shortest ones end before another process can take over.
const PAST_VALIDITY_MS: [u64; 4] = [8_000, 9_000, 10_000, 3_600_000];
/// Pauses that outlast the hard deadline, until which unguarded work may continue.
const PAST_HARD_DEADLINE_MS: [u64; 3] = [9_600, 10_000, 3_600_000];

/// How an elector runs its work.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Runner {
    RunInBackground,
    OnElected,
}

#[tokio::test(start_paused = true)]
async fn guard_of_a_lock_makes_no_step_after_a_pause() {
    for pause_ms in PAST_VALIDITY_MS {
        let _case = case!(pause_ms);
        let locks = lock_user().await;
        let steps = Steps::default();
        let lock = locks.acquire("job").await.unwrap();

        let (guarded, late_steps) = tokio::join!(lock.guard(steps.work()), steps.after_pause(&locks, pause_ms));

        assert_eq!(late_steps, 0, "steps of guarded work after the pause");
        assert_eq!(kind(guarded), ErrorKind::NotHeld);
        assert_eq!(lock.end_reason(), Some(EndReason::Deadline));
    }
}

#[tokio::test(start_paused = true)]
async fn guards_of_a_leadership_make_no_step_after_a_pause() {
    for pause_ms in PAST_VALIDITY_MS {
        let _case = case!(pause_ms);
        let locks = candidate().await;
        let steps = Steps::default();
        let leadership = Elector::builder(&locks, "e").build().unwrap().campaign().await.unwrap();
        let view = leadership.view();

        let (guarded_by_leadership, guarded_by_view, late_steps) =
            tokio::join!(leadership.guard(steps.work()), view.guard(steps.work()), steps.after_pause(&locks, pause_ms));

        assert_eq!(late_steps, 0, "steps of guarded work after the pause");
        assert_eq!(kind(guarded_by_leadership), ErrorKind::NotHeld);
        assert_eq!(kind(guarded_by_view), ErrorKind::NotHeld);
    }
}

#[tokio::test(start_paused = true)]
async fn guard_does_not_begin_work_after_a_pause() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();

    locks.suspend(seconds(60));
    let guarded = lock.guard(async { "the work has run after the deadline" }).await;

    assert_eq!(kind(guarded), ErrorKind::NotHeld);
}

#[tokio::test(start_paused = true)]
async fn pause_within_the_validity_stops_no_work() {
    let locks = candidate().await;
    let steps = Steps::default();
    let counter = steps.clone();
    let guarded_work = move |leadership: Leadership| {
        let work = counter.work();
        async move { leadership.guard(work).await? }
    };
    let service = Elector::builder(&locks, "e").on_elected(guarded_work).start().unwrap();

    let later_steps = steps.after_pause(&locks, 7_000).await;

    assert_in_range("steps in the 300 ms after a short pause", later_steps, 29..);
    let token = service.elector().leadership().map(|leadership| leadership.fencing_token());
    assert_eq!(token, Some(1), "the first term continues");
}

#[tokio::test(start_paused = true)]
async fn work_of_a_lock_makes_no_step_after_a_pause() {
    for pause_ms in PAST_VALIDITY_MS {
        let _case = case!(pause_ms);
        let locks = lock_user().await;
        let steps = Steps::default();
        let run = locks.acquire("job").run(async |_: &Lock| steps.work().await);

        let (result, late_steps) = tokio::join!(run, steps.after_pause(&locks, pause_ms));

        assert_eq!(kind(result), ErrorKind::NotHeld);
        assert_eq!(late_steps, 0, "steps of the work after the pause");
    }
}

/// The pause left the work no time to stop. So the elector neither warns that the work was too slow, nor aborts the
/// process for it.
#[tokio::test(start_paused = true)]
async fn work_of_an_elector_makes_one_step_at_most_after_a_pause() {
    let (log, _recording) = Lines::record();
    for pause_ms in PAST_HARD_DEADLINE_MS {
        for (runner, aborts) in
            [(Runner::RunInBackground, false), (Runner::OnElected, false), (Runner::RunInBackground, true)]
        {
            let _case = case!(pause_ms, runner, aborts);
            let locks = candidate().await;
            let steps = Steps::default();
            let counter = steps.clone();
            let work_in_first_term = move |leadership: Leadership| {
                let work = counter.work();
                async move { if leadership.fencing_token() == 1 { work.await } else { pending().await } }
            };
            let builder = Elector::builder(&locks, "e").abort_on_drain_timeout(aborts);
            let service = match runner {
                Runner::RunInBackground => builder.build().unwrap().run_in_background(work_in_first_term).unwrap(),
                Runner::OnElected => builder.on_elected(work_in_first_term).start().unwrap(),
            };

            let late_steps = steps.after_pause(&locks, pause_ms).await;

            assert_in_range("steps of the work after the pause", late_steps, ..=1);
            assert_eq!(service.elector().status().latest().last_end, Some(EndReason::Deadline));
        }
    }
    assert_lacks(log.text(), "the work ignored its cancellation token");
}

#[tokio::test(start_paused = true)]
async fn on_demoted_makes_no_step_after_a_pause() {
    let locks = candidate().await;
    let steps = Steps::default();
    let counter = steps.clone();
    let last_writes = move |_| {
        let work = counter.work();
        async move { drop(work.await) }
    };
    let service = Elector::builder(&locks, "e").on_demoted(last_writes).start().unwrap();
    service.elector().wait_for_leadership().await.unwrap();

    let (shutdown, late_steps) = tokio::join!(service.shutdown(), steps.after_pause(&locks, 60_000));

    shutdown.unwrap();
    assert_eq!(late_steps, 0, "steps of `on_demoted` after the pause");
}

/// Users stop the tasks that `on_elected` has spawned in `on_demoted`, so it must be called even after the hard
/// deadline.
#[tokio::test(start_paused = true)]
async fn on_demoted_is_called_after_a_pause() {
    let locks = candidate().await;
    let (report_call, calls) = mpsc::channel();
    let on_demoted = move |_| {
        let report_call = report_call.clone();
        async move { report_call.send(()).unwrap() }
    };
    let service = Elector::builder(&locks, "e").on_demoted(on_demoted).start().unwrap();
    service.elector().wait_for_leadership().await.unwrap();

    locks.suspend(seconds(60));
    sleep(300).await;

    assert_eq!(calls.try_iter().count(), 1, "calls of `on_demoted`");
}

#[tokio::test(start_paused = true)]
async fn job_that_has_not_asked_whether_it_must_stop_makes_no_step_after_a_pause() {
    for pause_ms in PAST_HARD_DEADLINE_MS {
        let _case = case!(pause_ms);
        let locks = scheduler().await;
        let steps = Steps::default();
        let counter = steps.clone();
        let other_elector = Elector::builder(&locks, "other").build().unwrap();
        let work = move |run: Run| {
            // None of these calls can tell the run that it must stop.
            let _facts = (run.id(), run.attempt(), run.fencing_token(), other_elector.leadership());
            counter.work()
        };
        let _job = run_job(&locks, Job::once("j", UNIX_EPOCH + seconds(1)).at_most_once(), work);

        let late_steps = steps.after_pause(&locks, pause_ms).await;

        assert_eq!(late_steps, 0, "steps of the job after the pause");
    }
}

/// How a job learns that it must stop.
#[derive(Debug, Clone, Copy)]
enum Ask {
    Cancelled,
    Token,
    View,
    Guard,
    Ensure,
    ViewOfElector,
    LeadershipOfElector,
}

impl Ask {
    async fn until_stop(self, run: &Run, elector: &Elector) {
        match self {
            Self::Cancelled => run.cancelled().await,
            Self::Token => run.leadership().token().cancelled().await,
            Self::View => run.leadership().cancelled().await,
            Self::Guard => _ = run.leadership().guard(pending::<()>()).await,
            Self::Ensure => poll_for("a failed check", 10, || run.ensure(seconds(1)).is_err()).await,
            Self::ViewOfElector => elector.leadership().unwrap().cancelled().await,
            Self::LeadershipOfElector => poll_for("the term's end", 10, || elector.leadership().is_none()).await,
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn work_of_a_shard_makes_a_step_after_a_pause_only_outside_of_its_guard() {
    for (is_guarded, pauses_ms, allowed_steps) in [(true, &PAST_VALIDITY_MS[..], 0), (false, &PAST_HARD_DEADLINE_MS, 1)]
    {
        for &pause_ms in pauses_ms {
            let _case = case!(is_guarded, pause_ms);
            let steps = Steps::default();
            let counter = steps.clone();
            let work = move |shard: Shard| {
                let work = counter.work();
                async move { if is_guarded { shard.guard(work).await? } else { work.await } }
            };
            let group = ScriptedGroup::new("g", work).await.unwrap();
            let member = group.join(|member| member.count(1)).await.unwrap();

            let late_steps = steps.after_pause(member.locks(), pause_ms).await;

            assert_in_range("steps of the shard's work after the pause", late_steps, ..=allowed_steps);
        }
    }
}

/// In the first term, spawns a task that knows nothing of the lease. Aborts that task when `cancellation` completes.
async fn run_task_until(
    cancellation: impl Future<Output = impl Sized>,
    steps: Steps,
    is_first_term: bool,
) -> WorkResult {
    let task = if is_first_term { Some(tokio::spawn(steps.work())) } else { None };
    cancellation.await;
    if let Some(task) = task {
        task.abort();
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn work_of_an_elector_stops_its_task_after_a_pause() {
    /// How the work waits for its cancellation.
    #[derive(Debug, Clone, Copy)]
    enum Wait {
        Cancelled,
        Token,
        Guard,
    }
    for pause_ms in PAST_VALIDITY_MS {
        for (runner, wait, aborts) in [
            (Runner::OnElected, Wait::Cancelled, false),
            (Runner::OnElected, Wait::Token, false),
            (Runner::OnElected, Wait::Guard, false),
            (Runner::RunInBackground, Wait::Cancelled, false),
            (Runner::OnElected, Wait::Cancelled, true),
        ] {
            let _case = case!(pause_ms, runner, wait, aborts);
            let locks = candidate().await;
            let steps = Steps::default();
            let counter = steps.clone();
            let work = move |leadership: Leadership| {
                let steps = counter.clone();
                let is_first_term = leadership.fencing_token() == 1;
                async move {
                    match wait {
                        Wait::Cancelled => run_task_until(leadership.cancelled(), steps, is_first_term).await,
                        Wait::Token => run_task_until(leadership.token().cancelled_owned(), steps, is_first_term).await,
                        Wait::Guard => run_task_until(leadership.guard(pending::<()>()), steps, is_first_term).await,
                    }
                }
            };
            let builder = Elector::builder(&locks, "e").abort_on_drain_timeout(aborts);
            let _service = match runner {
                Runner::RunInBackground => builder.build().unwrap().run_in_background(work).unwrap(),
                Runner::OnElected => builder.on_elected(work).start().unwrap(),
            };

            steps.after_pause(&locks, pause_ms).await;

            assert_eq!(steps.in_next_30_seconds().await, 0, "the work had no chance to stop its task");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_has_asked_whether_it_must_stop_stops_its_task_after_a_pause() {
    use Ask::{Cancelled, Ensure, Guard, LeadershipOfElector, Token, View, ViewOfElector};

    for ask in [Cancelled, Token, View, Guard, Ensure, ViewOfElector, LeadershipOfElector] {
        for pause_ms in PAST_VALIDITY_MS {
            let _case = case!(ask, pause_ms);
            let locks = scheduler().await;
            let steps = Steps::default();
            let counter = steps.clone();
            let elector = Elector::builder(&locks, "e").build().unwrap();
            let elector_of_job = elector.clone();
            let work = move |run: Run| {
                let steps = counter.clone();
                let elector = elector_of_job.clone();
                async move { run_task_until(ask.until_stop(&run, &elector), steps, true).await }
            };
            let job = Job::once("j", UNIX_EPOCH + seconds(1)).at_most_once();
            let _service = Schedule::builder(&elector).job(job, work).build().unwrap().start().unwrap();

            steps.after_pause(&locks, pause_ms).await;

            let before = steps.count();
            sleep(1_000).await;
            assert_eq!(steps.count(), before, "the job had no chance to stop its task");
        }
    }
}

/// The timeout passes before the keeper has fired the cancellation token.
#[tokio::test(start_paused = true)]
async fn job_stops_its_task_when_it_times_out_after_a_pause() {
    for pause_ms in PAST_HARD_DEADLINE_MS {
        let _case = case!(pause_ms);
        let locks = scheduler().await;
        let steps = Steps::default();
        let counter = steps.clone();
        let work = move |run: Run| {
            let steps = counter.clone();
            async move { run_task_until(run.cancelled(), steps, true).await }
        };
        let (schedule, _service) = run_job(&locks, Job::on_trigger("j").at_most_once().timeout(millis(50)), work);
        sleep(1_000).await;
        schedule.admin().trigger("j").await.unwrap();

        steps.after_pause(&locks, pause_ms).await;

        assert_eq!(steps.in_next_30_seconds().await, 0, "the job had no chance to stop its task");
    }
}

/// A run that ignores an operator's cancellation is dropped one drain timeout later. That time passes before the keeper
/// has fired the cancellation token of the term.
#[tokio::test(start_paused = true)]
async fn cancelled_job_stops_its_task_when_its_time_ends_after_a_pause() {
    for pause_ms in PAST_HARD_DEADLINE_MS {
        let _case = case!(pause_ms);
        let locks = scheduler().await;
        let steps = Steps::default();
        let counter = steps.clone();
        let work = move |run: Run| {
            let steps = counter.clone();
            async move {
                run.dismissed().await;
                sleep(50).await;
                run_task_until(run.leadership().cancelled(), steps, true).await
            }
        };
        let elector = Elector::builder(&locks, "e").drain_timeout(millis(100)).build().unwrap();
        let schedule = Schedule::builder(&elector).job(Job::on_trigger("j").at_most_once(), work).build().unwrap();
        let _service = schedule.start().unwrap();
        sleep(1_000).await;
        schedule.admin().trigger("j").await.unwrap();
        sleep(12_000).await;
        schedule.admin().cancel("j").await.unwrap();

        steps.after_pause(&locks, pause_ms).await;

        assert_eq!(steps.in_next_30_seconds().await, 0, "the job had no chance to stop its task");
    }
}

/// Only a pause beyond the hard deadline makes a timeout wait for the keeper.
#[tokio::test(start_paused = true)]
async fn timeout_of_a_job_is_punctual_before_the_hard_deadline() {
    /// What happens right after the run has begun.
    #[derive(Debug, Clone, Copy)]
    enum Event {
        Nothing,
        ShortPause,
        Outage,
        Drain,
    }
    // In the outage, the token fires 6.5 s after the start of the run, and the hard deadline comes 1.5 s later.
    for timeout_ms in [50, 3_000, 6_400, 6_600, 8_000] {
        for event in [Event::Nothing, Event::ShortPause, Event::Outage, Event::Drain] {
            let _case = case!(timeout_ms, event);
            let locks = scheduler().await;
            let (report_run, mut runs) = tokio::sync::mpsc::unbounded_channel();
            let work = move |_| {
                let alive = CancellationToken::new();
                report_run.send((Instant::now(), alive.clone())).unwrap();
                async move {
                    let _cancel_at_drop = alive.drop_guard();
                    pending().await
                }
            };
            let elector = Elector::builder(&locks, "e").drain_timeout(seconds(20)).build().unwrap();
            let job = Job::every("j", seconds(3)).at_most_once().timeout(millis(timeout_ms));
            let _service = Schedule::builder(&elector).job(job, work).build().unwrap().start().unwrap();
            let (started_at, alive) = within(5_000, runs.recv()).await.unwrap();
            sleep(10).await;

            match event {
                Event::Nothing => {}
                Event::ShortPause => locks.suspend(seconds(4)),
                Event::Outage => locks.faults.set(|_| Fault::LoseRequest),
                Event::Drain => drop(tokio::spawn(async move { elector.shutdown().await })),
            }
            within(30_000, alive.cancelled()).await;

            assert_in_range("the time of the run", started_at.elapsed(), millis(timeout_ms)..=millis(timeout_ms + 1));
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn work_of_a_shard_stops_its_task_after_a_pause() {
    for pause_ms in PAST_VALIDITY_MS {
        let _case = case!(pause_ms);
        let steps = Steps::default();
        let counter = steps.clone();
        let work = move |shard: Shard| {
            let steps = counter.clone();
            let is_first_term = steps.count() == 0;
            async move { run_task_until(shard.cancelled(), steps, is_first_term).await }
        };
        let group = ScriptedGroup::new("g", work).await.unwrap();
        let member = group.join(|member| member.count(1)).await.unwrap();

        steps.after_pause(member.locks(), pause_ms).await;

        assert_eq!(steps.in_next_30_seconds().await, 0, "the shard's work had no chance to stop its task");
    }
}

/// A member that stops fires the shard's own cancellation token, so the last poll does not depend on the keeper.
#[tokio::test(start_paused = true)]
async fn work_of_a_shard_stops_its_task_if_its_member_stops_before_the_keeper() {
    for pause_ms in PAST_HARD_DEADLINE_MS {
        let _case = case!(pause_ms);
        let locks = admin().await;
        let steps = Steps::default();
        let counter = steps.clone();
        let shards = Shards::builder(&locks, "g").count(1).rebalance_delay(millis(0)).build().unwrap();
        let member = shards.run(move |shard: Shard| run_task_until(shard.cancelled(), counter.clone(), true));
        let pause = async {
            steps.begun().await;
            locks.suspend(millis(pause_ms));
        };

        tokio::select! { biased;
            () = pause => {}
            result = member => panic!("the member has stopped: {result:?}"),
        }
        sleep(300).await;

        assert_eq!(steps.in_next_30_seconds().await, 0, "the shard's work had no chance to stop its task");
    }
}

/// The runtime's only thread for blocking work is busy until the lease is over.
#[test]
fn blocking_work_does_not_begin_after_a_wait_for_its_thread() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        let (free_thread, until_freed) = mpsc::channel();
        let busy_thread = tokio::task::spawn_blocking(move || until_freed.recv().unwrap());

        let (report_start, started) = mpsc::channel();
        let blocking_work = lock.guard_blocking(move |_| report_start.send(()).unwrap());
        let free_thread_after_lease = async {
            locks.suspend(Timing::default().lease());
            free_thread.send(()).unwrap();
            busy_thread.await.unwrap();
        };
        let (guarded, ()) = tokio::join!(biased; blocking_work, free_thread_after_lease);

        assert!(started.recv().is_err(), "the blocking work began after the lease was over");
        assert_eq!(kind(guarded), ErrorKind::NotHeld);
    });
}
