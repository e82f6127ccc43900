//! R9: after a pause of its process, work is woken before the keeper has noticed the deadline. Guarded work makes no further
//! step. Other work makes one, in which it finds its cancellation token fired, so that it can stop what it has started.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};

use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::shards::Shard;
use dynamo_elector::testing::ScriptedGroup;
use dynamo_elector::{Elector, EndReason, ErrorKind, Leadership, Lock, LockClient, Timing, WorkResult};

use crate::fixture::{candidate, lock_user, scheduler};
use crate::support::{Lines, kind, millis, seconds, sleep, within};

/// Counts the steps of work that never looks at its lease.
#[derive(Clone, Default)]
struct Steps(Arc<AtomicU32>);

impl Steps {
    async fn work(self) -> WorkResult {
        loop {
            self.0.fetch_add(1, Ordering::Relaxed);
            sleep(10).await;
        }
    }

    /// Lets the work run, suspends its machine for `pause` milliseconds, and returns the steps that follow.
    async fn after_pause(&self, locks: &LockClient, pause: u64) -> u32 {
        within(70_000, async {
            while self.0.load(Ordering::Relaxed) < 3 {
                sleep(7).await;
            }
        })
        .await;
        let before = self.0.load(Ordering::Relaxed);
        locks.suspend(millis(pause));
        sleep(300).await;
        self.0.load(Ordering::Relaxed) - before
    }
}

/// Pauses from the end of validity on: before another process can lead, and long after.
const PAST_VALIDITY: [u64; 4] = [8_000, 9_000, 10_000, 3_600_000];
/// Work that was not put under a guard may go on until the hard limit.
const PAST_HARD_LIMIT: [u64; 3] = [9_600, 10_000, 3_600_000];

#[tokio::test(start_paused = true)]
async fn guard_of_a_lock_makes_no_step_after_a_pause() {
    for pause in PAST_VALIDITY {
        let (locks, steps) = (lock_user().await, Steps::default());
        let lock = locks.acquire("job").await.unwrap();
        let (guarded, late) = tokio::join!(lock.guard(steps.clone().work()), steps.after_pause(&locks, pause));
        assert_eq!(late, 0, "after {pause} ms");
        assert_eq!((kind(guarded), lock.end_reason()), (ErrorKind::NotHeld, Some(EndReason::Deadline)));
    }
}

#[tokio::test(start_paused = true)]
async fn guards_of_a_leadership_make_no_step_after_a_pause() {
    for pause in PAST_VALIDITY {
        let (locks, steps) = (candidate().await, Steps::default());
        let leadership = Elector::builder(&locks, "e").build().unwrap().campaign().await.unwrap();
        let view = leadership.view();
        let (own, of_view, late) = tokio::join!(
            leadership.guard(steps.clone().work()),
            view.guard(steps.clone().work()),
            steps.after_pause(&locks, pause)
        );
        assert_eq!(late, 0, "after {pause} ms");
        assert_eq!([kind(own), kind(of_view)], [ErrorKind::NotHeld; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn guard_does_not_begin_work_after_a_pause() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.suspend(seconds(60));
    assert_eq!(kind(lock.guard(async { "it has begun" }).await), ErrorKind::NotHeld);
}

#[tokio::test(start_paused = true)]
async fn pause_within_the_validity_stops_no_work() {
    let (locks, steps) = (candidate().await, Steps::default());
    let work = steps.clone();
    let guarded = move |leadership: Leadership| {
        let work = work.clone().work();
        async move { leadership.guard(work).await? }
    };
    let service = Elector::builder(&locks, "e").on_elected(guarded).start().unwrap();
    assert!(steps.after_pause(&locks, 7_000).await >= 29);
    assert_eq!(service.elector().leadership().map(|leadership| leadership.fencing_token()), Some(1));
}

#[tokio::test(start_paused = true)]
async fn work_of_a_lock_makes_no_step_after_a_pause() {
    for pause in PAST_VALIDITY {
        let (locks, steps) = (lock_user().await, Steps::default());
        let run = locks.acquire("job").run(async |_: &Lock| steps.clone().work().await);
        let (result, late) = tokio::join!(run, steps.after_pause(&locks, pause));
        assert_eq!((kind(result), late), (ErrorKind::NotHeld, 0), "after {pause} ms");
    }
}

/// The work had no time to stop, so it is not advised to stop sooner, and no process is aborted for it.
#[tokio::test(start_paused = true)]
async fn work_of_an_elector_makes_one_step_at_most_after_a_pause() {
    let (logs, _recording) = Lines::record();
    for (pause, way) in
        PAST_HARD_LIMIT.into_iter().flat_map(|pause| ["run", "on_elected", "abort"].map(|way| (pause, way)))
    {
        let (locks, steps) = (candidate().await, Steps::default());
        let counted = steps.clone();
        let first_term_only = move |leadership: Leadership| {
            let work = counted.clone().work();
            async move { if leadership.fencing_token() == 1 { work.await } else { std::future::pending().await } }
        };
        let builder = Elector::builder(&locks, "e").abort_on_drain_timeout(way == "abort");
        let service = match way {
            "on_elected" => builder.on_elected(first_term_only).start().unwrap(),
            _ => builder.build().unwrap().run_in_background(first_term_only).unwrap(),
        };
        assert!(steps.after_pause(&locks, pause).await <= 1, "{way}, after {pause} ms");
        let last_end = service.elector().status().latest().last_end;
        assert_eq!(last_end, Some(EndReason::Deadline), "{way}, after {pause} ms");
    }
    assert!(!logs.text().contains("was dropped at the drain deadline"), "{}", logs.text());
}

#[tokio::test(start_paused = true)]
async fn on_demoted_makes_no_step_after_a_pause() {
    let (locks, steps) = (candidate().await, Steps::default());
    let counted = steps.clone();
    let last_writes = move |_| {
        let work = counted.clone().work();
        async move { drop(work.await) }
    };
    let service = Elector::builder(&locks, "e").on_demoted(last_writes).start().unwrap();
    service.elector().wait_for_leadership().await.unwrap();
    let (stopped, late) = tokio::join!(service.shutdown(), steps.after_pause(&locks, 60_000));
    stopped.unwrap();
    assert_eq!(late, 0);
}

/// It stops the tasks that `on_elected` has spawned, which matters most after a pause.
#[tokio::test(start_paused = true)]
async fn on_demoted_is_called_after_a_pause() {
    let locks = candidate().await;
    let (called, calls) = mpsc::channel();
    let demoted = move |_| {
        let called = called.clone();
        async move { called.send(()).unwrap() }
    };
    let service = Elector::builder(&locks, "e").on_demoted(demoted).start().unwrap();
    service.elector().wait_for_leadership().await.unwrap();
    locks.suspend(seconds(60));
    sleep(300).await;
    assert_eq!(calls.try_iter().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn scheduled_job_makes_one_step_at_most_after_a_pause() {
    for pause in PAST_HARD_LIMIT {
        let (locks, steps) = (scheduler().await, Steps::default());
        let (elector, counted) = (Elector::builder(&locks, "e").build().unwrap(), steps.clone());
        let job = Job::cron("j", "1 0 * * *").at_most_once();
        let schedule = Schedule::builder(&elector).job(job, move |_| counted.clone().work()).build().unwrap();
        let _service = schedule.start().unwrap();
        assert!(steps.after_pause(&locks, pause).await <= 1, "after {pause} ms");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn work_of_a_shard_makes_a_step_after_a_pause_only_outside_of_its_guard() {
    let guarded = PAST_VALIDITY.map(|pause| (pause, true));
    for (pause, is_guarded) in guarded.into_iter().chain(PAST_HARD_LIMIT.map(|pause| (pause, false))) {
        let steps = Steps::default();
        let counted = steps.clone();
        let work = move |shard: Shard| {
            let work = counted.clone().work();
            async move { if is_guarded { shard.guard(work).await? } else { work.await } }
        };
        let group = ScriptedGroup::new("g", work).await.unwrap();
        let member = group.join(|member| member.count(1)).await.unwrap();
        let late = steps.after_pause(member.locks(), pause).await;
        assert!(late <= u32::from(!is_guarded), "{late} steps after {pause} ms, guarded: {is_guarded}");
    }
}

/// Spawns a task that knows nothing of the lease, and aborts it when `stopping` completes.
async fn stop_task_at(stopping: impl Future<Output = impl Sized>, steps: Steps, is_first_term: bool) -> WorkResult {
    let task = is_first_term.then(|| tokio::spawn(steps.work()));
    stopping.await;
    task.inspect(tokio::task::JoinHandle::abort);
    Ok(())
}

async fn assert_task_stops(steps: &Steps, locks: &LockClient, pause: u64, way: &str) {
    steps.after_pause(locks, pause).await;
    let stopped_at = steps.0.load(Ordering::Relaxed);
    sleep(30_000).await;
    assert_eq!(steps.0.load(Ordering::Relaxed), stopped_at, "{way}: the task works on after a pause of {pause} ms");
}

#[tokio::test(start_paused = true)]
async fn work_of_an_elector_stops_its_task_after_a_pause() {
    for pause in PAST_VALIDITY {
        for way in ["cancelled", "token", "guard", "run", "abort"] {
            let (locks, steps) = (candidate().await, Steps::default());
            let counted = steps.clone();
            let work = move |leadership: Leadership| {
                let (steps, is_first) = (counted.clone(), leadership.fencing_token() == 1);
                async move {
                    match way {
                        "token" => stop_task_at(leadership.token().cancelled_owned(), steps, is_first).await,
                        "guard" => stop_task_at(leadership.guard(std::future::pending::<()>()), steps, is_first).await,
                        _ => stop_task_at(leadership.cancelled(), steps, is_first).await,
                    }
                }
            };
            let builder = Elector::builder(&locks, "e").abort_on_drain_timeout(way == "abort");
            let _service = match way {
                "run" => builder.build().unwrap().run_in_background(work).unwrap(),
                _ => builder.on_elected(work).start().unwrap(),
            };
            assert_task_stops(&steps, &locks, pause, way).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn scheduled_job_stops_its_task_after_a_pause() {
    for pause in PAST_VALIDITY {
        let (locks, steps) = (scheduler().await, Steps::default());
        let (elector, counted) = (Elector::builder(&locks, "e").build().unwrap(), steps.clone());
        let work = move |run: Run| {
            let steps = counted.clone();
            async move { stop_task_at(run.cancelled(), steps, true).await }
        };
        let schedule = Schedule::builder(&elector).job(Job::cron("j", "1 0 * * *").at_most_once(), work);
        let _service = schedule.build().unwrap().start().unwrap();
        assert_task_stops(&steps, &locks, pause, "a job").await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn work_of_a_shard_stops_its_task_after_a_pause() {
    for pause in PAST_VALIDITY {
        let steps = Steps::default();
        let counted = steps.clone();
        let work = move |shard: Shard| {
            let (steps, is_first) = (counted.clone(), counted.0.load(Ordering::Relaxed) == 0);
            async move { stop_task_at(shard.cancelled(), steps, is_first).await }
        };
        let group = ScriptedGroup::new("g", work).await.unwrap();
        let member = group.join(|member| member.count(1)).await.unwrap();
        assert_task_stops(&steps, member.locks(), pause, "a shard").await;
    }
}

/// All threads for blocking work may be busy until the lease is over.
#[test]
fn blocking_work_does_not_begin_after_a_wait_for_its_thread() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).max_blocking_threads(1).build().unwrap().block_on(async {
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        let ((free, freed), (begin, begun)) = (mpsc::channel(), mpsc::channel());
        let busy = tokio::task::spawn_blocking(move || freed.recv().unwrap());
        let late = async {
            locks.suspend(Timing::default().lease());
            free.send(()).unwrap();
            busy.await.unwrap();
        };
        let (guarded, ()) = tokio::join!(biased; lock.guard_blocking(move |_| begin.send(()).unwrap()), late);
        assert!(begun.recv().is_err(), "the work has begun");
        assert_eq!(kind(guarded), ErrorKind::NotHeld);
    });
}
