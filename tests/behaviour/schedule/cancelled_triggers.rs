//! A trigger is reported as withdrawn only if it never runs.

use dynamo_elector::schedule::RunState;

use super::*;

fn on_trigger() -> Job {
    Job::on_trigger("j").at_most_once()
}

async fn trigger_times(admin: &ScheduleAdmin, count: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for _ in 0..count {
        ids.push(admin.trigger("j").await.unwrap());
    }
    ids
}

#[tokio::test(start_paused = true)]
async fn trigger_runs_exactly_if_it_is_not_reported_as_withdrawn() {
    // The leader reads the requests every 10 s. Depending on the delay, it has seen no trigger, or started some.
    for delay in (0..24_000).step_by(1_500) {
        let _case = case!(delay);
        let replica = Replica::start(on_trigger(), |_| work_for(3_000)).await;
        sleep(1_000).await;
        let triggers = trigger_times(&replica.admin, 4).await;
        sleep(delay).await;

        let mut withdrawn = replica.admin.cancel("j").await.unwrap().withdrawn;
        for id in &triggers {
            let run = within(20_000, replica.admin.wait_for_run(id)).await.unwrap();
            if run.attempts == 0 && !withdrawn.contains(id) {
                withdrawn.push(id.clone());
            }
        }
        sleep(30_000).await;

        assert_eq!([replica.log.ids(), withdrawn].concat(), triggers);
    }
}

#[tokio::test(start_paused = true)]
async fn withdrawn_triggers_leave_the_job_healthy_and_its_backfills_pending() {
    let replica = Replica::start(Job::cron("j", "0 0 1 1 *").at_most_once(), quick).await;
    sleep(1_000).await;
    let first = replica.admin.trigger("j").await.unwrap();
    replica.admin.backfill("j", at_second(0), at_second(0)).await.unwrap();
    trigger_times(&replica.admin, 20).await;

    replica.admin.cancel("j").await.unwrap();
    let later = replica.admin.trigger("j").await.unwrap();
    sleep(30_000).await;

    assert_eq!(replica.log.ids(), [later.as_str(), "j@1970-01-01T00:00:00Z"]);
    let status = status(&replica.schedule).await;
    assert_eq!(status.runs, 2);
    assert_eq!(status.failures, 0);
    assert_eq!(status.triggers_left, 0);
    assert_eq!(replica.admin.wait_for_run(&first).await.unwrap().attempts, 0);
}

#[tokio::test(start_paused = true)]
async fn triggers_are_withdrawn_at_once_without_a_leader() {
    let replica = Replica::start(on_trigger(), quick).await;
    sleep(1_000).await;
    shut_down(replica.service).await.unwrap();
    let triggers = trigger_times(&replica.admin, 3).await;

    let cancellation = replica.admin.cancel("j").await.unwrap();

    assert_eq!(cancellation.withdrawn, triggers);
    assert_eq!(status(&replica.schedule).await.triggers_left, 0);
}

#[tokio::test(start_paused = true)]
async fn trigger_under_a_dead_leader_is_withdrawn_within_its_lease() {
    let replica = Replica::start(on_trigger(), quick).await;
    let successor = replica.locks.peer(2).await;
    let admin = ScheduleAdmin::new(&successor, "e").unwrap();
    sleep(1_000).await;
    replica.locks.fail_keeper();
    let id = admin.trigger("j").await.unwrap();

    admin.cancel("j").await.unwrap();
    let run = within(15_000, admin.wait_for_run(&id)).await.unwrap();
    let _next = start(&successor, on_trigger(), &replica.log, quick);
    sleep(60_000).await;

    assert_eq!(run.state, RunState::Cancelled);
    assert_eq!(replica.log.ids(), [""; 0]);
}

/// Cancels a job whose first triggered run takes 4 s to stop, and waits. Returns the results, and the wait's requests.
async fn wait_for_cancellation_of(triggers: usize) -> (Vec<(RunState, u32)>, usize) {
    let stop_slowly = |run: Run| async move {
        run.cancelled().await;
        work_for(4_000).await
    };
    let replica = Replica::start(on_trigger(), stop_slowly).await;
    let operator = replica.locks.peer(2).await;
    let admin = ScheduleAdmin::new(&operator, "e").unwrap();
    sleep(1_000).await;
    let ids = trigger_times(&admin, triggers).await;
    sleep(15_000).await;

    let cancellation = admin.cancel("j").await.unwrap();
    let calls_before = operator.faults.calls().len();
    let results = within(20_000, admin.wait_for_cancellation(&cancellation)).await.unwrap();

    let (ended_ids, results): (Vec<_>, Vec<_>) = results.into_iter().unzip();
    assert_eq!(ended_ids, ids);
    let results = results.into_iter().map(Option::unwrap).map(|run| (run.state, run.attempts));
    (results.collect(), operator.faults.calls().len() - calls_before)
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_cancellation_outlasts_the_started_run_and_reads_no_more_for_more_triggers() {
    let (results, requests_for_few) = wait_for_cancellation_of(3).await;
    let (_, requests_for_many) = wait_for_cancellation_of(40).await;

    assert_eq!(results, [(RunState::Cancelled, 1), (RunState::Cancelled, 0), (RunState::Cancelled, 0)]);
    // The pauses between polls have a random part, so one wait may need a few more polls.
    assert_in_range("the requests for 40 triggers", requests_for_many, ..=requests_for_few + 9);
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_cancellation_under_a_dead_leader_ends_within_its_lease() {
    let replica = Replica::start(on_trigger(), quick).await;
    let operator = replica.locks.peer(2).await;
    let admin = ScheduleAdmin::new(&operator, "e").unwrap();
    sleep(1_000).await;
    replica.locks.fail_keeper();
    let ids = trigger_times(&admin, 3).await;

    let cancellation = admin.cancel("j").await.unwrap();
    let results = within(15_000, admin.wait_for_cancellation(&cancellation)).await.unwrap();

    let attempts: Vec<_> = results.into_iter().map(|(id, run)| (id, run.unwrap().attempts)).collect();
    assert_eq!(attempts, Vec::from_iter(ids.into_iter().map(|id| (id, 0))));
}
