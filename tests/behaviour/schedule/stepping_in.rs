//! Operators who cancel runs, and who wait until what they ask for has happened.

use dynamo_elector::schedule::{RunState, ScheduleAdmin};
use dynamo_elector::testing::Fault;

use super::*;
use crate::support::{key_of, slow};

#[tokio::test(start_paused = true)]
async fn cancel_drops_a_run_that_hangs_and_withdraws_triggers() {
    let (locks, log) = (scheduler().await, Log::default());
    let job = Job::every("j", MINUTE * 5).at_least_once().retry(3, SECOND);
    let (schedule, _service) = start(&locks, job, &log, |_| std::future::pending());
    let admin = schedule.admin();
    sleep(310_000).await;
    let triggers = [admin.trigger("j").await.unwrap(), admin.trigger("j").await.unwrap()];
    sleep(20_000).await;
    let cancelled = admin.cancel("j").await.unwrap();
    assert_eq!((&cancelled.runs, &cancelled.withdrawn[..]), (&log.ids(), &triggers[..]));
    let run = within(17_000, admin.wait_for_run(&cancelled.runs[0])).await.unwrap();
    assert_eq!((run.state, run.reason.as_deref()), (RunState::Cancelled, Some("an operator cancelled it")));
    let withdrawn = admin.wait_for_run(&triggers[0]).await.unwrap();
    assert_eq!((withdrawn.state, withdrawn.attempts), (RunState::Cancelled, 0));
    sleep(300_000).await;
    assert_eq!((log.attempts(), status(&schedule).await.open.len()), (vec![1, 1], 1), "the next occurrence is spared");
}

#[tokio::test(start_paused = true)]
async fn cancel_without_a_leader_keeps_the_next_one_from_repeating_the_run() {
    let (locks, log) = (scheduler().await, Log::default());
    let job = || Job::cron("j", "1 0 * * *").at_least_once();
    let (schedule, service) = start(&locks, job(), &log, |_| std::future::pending());
    sleep(70_000).await;
    service.shutdown().await.unwrap();
    schedule.admin().cancel("j").await.unwrap();
    let _next = start(&locks, job(), &log, quick);
    sleep(60_000).await;
    assert_eq!((log.attempts(), status(&schedule).await.past[0].state), (vec![1], RunState::Cancelled));
    assert_eq!(kind(schedule.admin().cancel("other").await), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_run_ends_with_its_last_attempt() {
    let locks = scheduler().await;
    let job = Job::on_trigger("j").at_most_once().retry(1, MINUTE);
    let (schedule, _service) = run_job(&locks, job, async |run: Run| Err(format!("attempt {}", run.attempt()).into()));
    let admin = schedule.admin();
    sleep(5_000).await;
    let run = within(75_000, admin.wait_for_run(&admin.trigger("j").await.unwrap())).await.unwrap();
    assert_eq!((run.state, run.reason.as_deref()), (RunState::Failed, Some("attempt 2")));
    for unknown in ["", "j", "j@soon", "j@1970-01-01T00:00:00Z", "other@trigger-1970-01-01T00:00:00Z"] {
        assert_eq!(kind(admin.wait_for_run(unknown).await), ErrorKind::InvalidInput, "{unknown}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_run_starts_after_the_wait_for_a_pause() {
    let (locks, log) = (scheduler().await, Log::default());
    let (schedule, _service) = run_job(&locks, Job::every("j", SECOND).at_most_once(), log.work());
    let admin = schedule.admin();
    sleep(1_500).await;
    // From the second round on, the record shows an earlier pause when the new one is stored.
    for resumed_for in [0, 3_000, 11_000] {
        sleep(resumed_for).await;
        admin.pause("j", "", "").await.unwrap();
        within(12_000, admin.wait_until_paused("j")).await.unwrap();
        let runs = log.ids().len();
        sleep(30_000).await;
        assert_eq!(log.ids().len(), runs);
        let pause = status(&schedule).await.paused.unwrap();
        assert!(pause.is_confirmed, "{pause:?}");
        admin.resume("j").await.unwrap();
    }
    assert_eq!(kind(admin.wait_until_paused("j").await), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn pause_is_not_confirmed_by_a_leader_that_cannot_see_it_but_holds_when_that_is_dead() {
    let [one, two] = scheduler().pair().await;
    let _leader = run_job(&one, Job::every("j", SECOND).at_most_once(), quick);
    sleep(5_000).await;
    one.faults.set(|call| if key_of(call) == "e#schedule" { Fault::ServerError } else { Fault::Deliver });
    let admin = ScheduleAdmin::new(&two, "e").unwrap();
    admin.pause("j", "", "").await.unwrap();
    assert!(tokio::time::timeout(MINUTE, admin.wait_until_paused("j")).await.is_err());
    one.fail_keeper();
    within(15_000, admin.wait_until_paused("j")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn trigger_whose_response_is_lost_runs_once() {
    let ([one, two], log) = (scheduler().pair().await, Log::default());
    let (schedule, _service) = run_job(&one, Job::on_trigger("j").at_most_once(), log.work());
    sleep(5_000).await;
    let mut faults = [Fault::LoseResponse, slow(100, 0)].into_iter();
    two.faults
        .set(move |call| if call.operation == "UpdateItem" { faults.next() } else { None }.unwrap_or(Fault::Deliver));
    let admin = ScheduleAdmin::new(&two, "e").unwrap();
    // Another write comes before the repetition.
    let other = async {
        sleep(200).await;
        schedule.admin().pause("j", "", "").await.unwrap();
    };
    let (id, ()) = tokio::join!(admin.trigger("j"), other);
    sleep(30_000).await;
    assert_eq!(log.ids(), [id.unwrap()]);
}

#[tokio::test(start_paused = true)]
async fn backfill_names_swapped_ends_and_a_zone_that_this_system_lacks() {
    let locks = scheduler().await;
    let (schedule, service) = run_job(&locks, Job::cron("j", "* * * * *").at_most_once(), quick);
    sleep(200_000).await;
    service.shutdown().await.unwrap();
    let (early, late) = (SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH + MINUTE);
    let refusal = async |from, until| schedule.admin().backfill("j", from, until).await.unwrap_err().to_string();
    assert!(refusal(late, early).await.contains("ends before it begins"));
    let mut record = crate::support::raw(&locks.engine, "e#job#j").await.unwrap();
    let state = record["scheduleState"].as_s().unwrap().replace("UTC", "Mars/Olympus");
    record.insert("scheduleState".to_owned(), crate::support::text(&state));
    let item: Vec<_> = record.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
    crate::support::put(&locks.engine, &item).await;
    let error = refusal(early, late).await;
    assert!(error.contains("Mars/Olympus") && error.contains("tzdata"), "{error}");
}
