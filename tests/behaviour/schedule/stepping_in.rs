//! Operators cancel runs, and wait until the leader has carried out their requests.

use dynamo_elector::schedule::RunState;

use super::*;
use crate::checks::assert_pending_for;
use crate::support::{on_updates, restore, slow, text};

#[tokio::test(start_paused = true)]
async fn cancel_drops_a_run_that_hangs_and_withdraws_triggers() {
    let job = Job::every("j", MINUTE * 5).at_least_once().retry(3, SECOND);
    let Replica { log, schedule, admin, .. } = &Replica::start(job, |_| std::future::pending()).await;
    sleep(310_000).await;
    let triggers = [admin.trigger("j").await.unwrap(), admin.trigger("j").await.unwrap()];
    sleep(20_000).await;

    let cancelled = admin.cancel("j").await.unwrap();
    assert_eq!(cancelled.runs, [&log.ids()[..], &triggers[..]].concat());
    assert_eq!(cancelled.withdrawn, [""; 0]);

    let run = within(17_000, admin.wait_for_run(&cancelled.runs[0])).await.unwrap();
    assert_eq!(run.state, RunState::Cancelled);
    assert_eq!(run.reason.as_deref(), Some("an operator cancelled it"));
    let withdrawn = admin.wait_for_run(&triggers[0]).await.unwrap();
    assert_eq!(withdrawn.state, RunState::Cancelled);
    assert_eq!(withdrawn.attempts, 0);

    // The cancellation does not affect the job's next occurrence.
    sleep(300_000).await;
    assert_eq!(log.attempts(), [1, 1]);
    assert_eq!(status(schedule).await.open.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn run_cancelled_without_a_leader_is_not_repeated_by_the_next_leader() {
    let job = Job::cron("j", "1 0 * * *").at_least_once();
    let replica = Replica::start(job.clone(), |_| std::future::pending()).await;
    sleep(70_000).await;
    replica.service.shutdown().await.unwrap();

    replica.admin.cancel("j").await.unwrap();
    let _next = start(&replica.locks, job, &replica.log, quick);
    sleep(60_000).await;

    assert_eq!(replica.log.attempts(), [1]);
    assert_eq!(status(&replica.schedule).await.past[0].state, RunState::Cancelled);
    assert_eq!(kind(replica.admin.cancel("other").await), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn cancelling_the_run_of_a_dead_leader_does_not_cost_the_next_occurrence() {
    #[derive(Debug, Clone, Copy)]
    enum Cause {
        Timetable,
        Backfill,
    }

    // The leader crashes during a run, and the next leader starts after the next occurrence has become due.
    for (cause, crash_at, next_minute) in [(Cause::Timetable, 70_000, 2), (Cause::Backfill, 30_000, 1)] {
        let _case = case!(cause);
        let job = Job::every("j", MINUTE).at_least_once();
        let first = Replica::start(job.clone(), |_| std::future::pending()).await;
        let successor = first.locks.peer(2).await;
        sleep(5_000).await;
        if matches!(cause, Cause::Backfill) {
            first.admin.backfill("j", at_second(0), at_second(0)).await.unwrap();
        }
        sleep(crash_at - 5_000).await;
        first.locks.fail_keeper();

        let cancelled = ScheduleAdmin::new(&successor, "e").unwrap().cancel("j").await.unwrap();
        assert_eq!(cancelled.runs.len(), 1);
        sleep(55_000).await;
        let log = Log::default();
        let (schedule, _second) = start(&successor, job, &log, quick);
        sleep(20_000).await;

        assert!(scheduled_minutes(&log).contains(&next_minute), "{log:?}");
        assert_eq!(status(&schedule).await.missed, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_run_ends_with_its_last_attempt() {
    let job = Job::on_trigger("j").at_most_once().retry(1, MINUTE);
    let replica = Replica::start(job, async |run: Run| Err(format!("attempt {}", run.attempt()).into())).await;
    sleep(5_000).await;

    let id = replica.admin.trigger("j").await.unwrap();
    let run = within(75_000, replica.admin.wait_for_run(&id)).await.unwrap();
    assert_eq!(run.state, RunState::Failed);
    assert_eq!(run.reason.as_deref(), Some("attempt 2"));

    for unknown in ["", "j", "j@soon", "j@1970-01-01T00:00:00Z", "other@trigger-1970-01-01T00:00:00Z"] {
        assert_eq!(kind(replica.admin.wait_for_run(unknown).await), ErrorKind::InvalidInput, "{unknown}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_run_starts_after_the_wait_for_a_pause() {
    let Replica { log, schedule, admin, .. } = &Replica::start(Job::every("j", SECOND).at_most_once(), quick).await;
    sleep(1_500).await;

    // In later rounds, `wait_until_paused` must not accept the leader's confirmation of the previous round's pause.
    for resumed_for in [0, 3_000, 11_000] {
        let _case = case!(resumed_for);
        sleep(resumed_for).await;
        admin.pause("j", "", "").await.unwrap();
        within(12_000, admin.wait_until_paused("j")).await.unwrap();

        let runs = log.ids().len();
        sleep(30_000).await;
        assert_eq!(log.ids().len(), runs);
        let pause = status(schedule).await.paused.unwrap();
        assert!(pause.is_confirmed, "{pause:?}");
        admin.resume("j").await.unwrap();
    }

    assert_eq!(kind(admin.wait_until_paused("j").await), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_pause_tells_its_end_from_an_error() {
    let Replica { admin, .. } = &Replica::start(every_minute("j"), quick).await;
    sleep(1_500).await;

    admin.pause("j", "", "").await.unwrap();
    assert!(within(12_000, admin.wait_for_pause("j")).await.unwrap());

    admin.resume("j").await.unwrap();
    assert!(!admin.wait_for_pause("j").await.unwrap());
    assert_eq!(kind(admin.wait_for_pause(&"j".repeat(3_000)).await), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn wait_for_a_pause_that_the_leader_cannot_read_ends_when_the_leader_dies() {
    let [one, two] = scheduler().pair().await;
    let _leader = run_job(&one, Job::every("j", SECOND).at_most_once(), quick);
    sleep(5_000).await;
    one.faults.set(|call| if key_of(call) == "e#schedule" { Fault::ServerError } else { Fault::Deliver });

    let admin = ScheduleAdmin::new(&two, "e").unwrap();
    admin.pause("j", "", "").await.unwrap();
    assert_pending_for(60_000, "the wait for the pause", admin.wait_until_paused("j")).await;

    one.fail_keeper();
    within(15_000, admin.wait_until_paused("j")).await.unwrap();
}

/// The operator reads one version of the election twice, and the second response takes longer than the leader's lease.
#[tokio::test(start_paused = true)]
async fn wait_for_a_pause_does_not_take_a_late_response_for_a_dead_leader() {
    let one = scheduler().with(|settings| settings.timing(dynamo_elector::Timing::fast())).await;
    let two = one.peer(2).await;
    let _leader = run_job(&one, Job::every("j", SECOND).at_most_once(), quick);
    sleep(5_000).await;
    one.faults.set(|call| if key_of(call) == "e#schedule" { Fault::ServerError } else { Fault::Deliver });
    let admin = ScheduleAdmin::new(&two, "e").unwrap();
    admin.pause("j", "", "").await.unwrap();

    two.get("e").await.unwrap();
    two.faults.set(|call| if key_of(call) == "e" { slow(0, 5_100) } else { Fault::Deliver });

    assert_pending_for(12_000, "the wait for the pause", admin.wait_until_paused("j")).await;
}

#[tokio::test(start_paused = true)]
async fn trigger_whose_response_is_lost_runs_once() {
    let leader = Replica::start(Job::on_trigger("j").at_most_once(), quick).await;
    let operator = leader.locks.peer(2).await;
    let admin = ScheduleAdmin::new(&operator, "e").unwrap();
    sleep(5_000).await;
    on_updates(&operator.faults, |number| match number {
        1 => Fault::LoseResponse,
        2 => slow(100, 0),
        _ => Fault::Deliver,
    });

    // A pause changes the schedule's record before the operator's client retries the trigger.
    let pause = async {
        sleep(200).await;
        leader.admin.pause("j", "", "").await.unwrap();
    };
    let (id, ()) = tokio::join!(admin.trigger("j"), pause);
    sleep(30_000).await;

    assert_eq!(leader.log.ids(), [id.unwrap()]);
}

#[tokio::test(start_paused = true)]
async fn backfill_errors_explain_a_reversed_range_and_an_unknown_time_zone() {
    let Replica { locks, admin, service, .. } = Replica::start(Job::cron("j", "* * * * *").at_most_once(), quick).await;
    sleep(200_000).await;
    service.shutdown().await.unwrap();

    let error = admin.backfill("j", at_second(60), at_second(0)).await.unwrap_err();
    assert_contains(error, "ends before it begins");

    let mut record = raw(&locks.engine, "e#job#j").await.unwrap();
    let state = record["scheduleState"].as_s().unwrap().replace("UTC", "Mars/Olympus");
    record.insert("scheduleState".to_owned(), text(&state));
    restore(&locks.engine, record).await;

    let error = admin.backfill("j", at_second(0), at_second(60)).await.unwrap_err();
    assert_contains(&error, "Mars/Olympus");
    assert_contains(&error, "tzdata");
}
