//! How a schedule treats its input: cron expressions written for other schedulers, too many jobs, and long errors.

use super::*;
use crate::checks::assert_error;
use crate::support::{Idle, Lines, restore, text, work_until_cancelled};

fn build(locks: &LockClient, jobs: impl IntoIterator<Item = Job>) -> Result<Schedule, dynamo_elector::Error> {
    let mut builder = Schedule::builder(&new_elector(locks));
    for job in jobs {
        builder = builder.job(job.at_most_once(), quick);
    }
    builder.build()
}

#[tokio::test(start_paused = true)]
async fn expressions_of_other_schedulers_are_stored_with_the_same_meaning() {
    let table = [
        ("0/15 * * * *", "cron */15 * * * * UTC"),
        ("5/20 * * * *", "cron 5-59/20 * * * * UTC"),
        ("0 22-2/2 * nov-February FRI-MON", "cron 0 22,0,2 * 11,12,1,2 5,6,0,1 UTC"),
        ("0 0 * July Sunday,tuesday-Wednesday", "cron 0 0 * JUL SUN,TUE-WED UTC"),
        ("0 0 * * fri-sun", "cron 0 0 * * fri-sun UTC"),
        ("0 9 */1 * MON", "cron 0 9 * * MON UTC"),
        ("0 9 1 * */1", "cron 0 9 1 * * UTC"),
        ("0 0 9 ? * MON *", "cron 0 0 9 ? * MON UTC"),
        ("CRON_TZ=Europe/Berlin @daily", "cron @daily Europe/Berlin"),
        ("cron(0 2 * * ? *)", "cron 0 2 * * ? UTC"),
        ("cron(0 2 ? * 2-6 *)", "cron 0 2 ? * 1-5 UTC"),
        ("cron(0 2 ? * 3#2 *)", "cron 0 2 ? * 2#2 UTC"),
        ("cron(0 2 ? * 6L *)", "cron 0 2 ? * 5L UTC"),
        ("@every 1h30m", "every 5400s"),
        ("rate(5 minutes)", "every 300s"),
        ("rate(1 day)", "every 86400s"),
    ];
    let locks = scheduler().await;
    let jobs = table.iter().enumerate().map(|(index, (text, _))| Job::cron(format!("{index:02}"), *text));
    let schedule = build(&locks, jobs).unwrap();

    let _service = schedule.start().unwrap();
    sleep(5_000).await;

    let jobs = tokio::spawn(async move { schedule.admin().jobs().await }).await.unwrap().unwrap();
    let timetables: Vec<_> = jobs.iter().map(|job| job.timetable.as_str()).collect();
    assert_eq!(timetables, table.map(|(_, stored)| stored));
    let first_monday_at_nine = at_second(9 * 3_600) + DAY * 4;
    assert_eq!(jobs[5].next, Some(first_monday_at_nine));
}

/// The expected times follow the manuals of EventBridge and Quartz. August 2026 begins on a Saturday.
#[test]
fn next_times_are_those_of_event_bridge_and_quartz() {
    let from: SystemTime = "2026-07-31T12:00Z".parse::<jiff::Timestamp>().unwrap().try_into().unwrap();
    let table = [
        ("cron(1/10 * * * ? *)", "26-07-31 12:01, 26-07-31 12:11"),
        ("cron(0/30 20-2 ? * SAT *)", "26-08-01 00:00, 26-08-01 00:30"),
        ("cron(0 9 ? * 1 *)", "26-08-02 09:00, 26-08-09 09:00"),
        ("cron(0 9 ? * 7-1 *)", "26-08-01 09:00, 26-08-02 09:00"),
        ("cron(0 9 ? * 2/3 *)", "26-08-03 09:00, 26-08-06 09:00"),
        ("cron(0 9 ? * 3#2 *)", "26-08-11 09:00, 26-09-08 09:00"),
        ("cron(0 9 ? * 1L *)", "26-08-30 09:00, 26-09-27 09:00"),
        ("cron(0 9 ? * L *)", "26-08-01 09:00, 26-08-08 09:00"),
        ("cron(0 9 L * ? *)", "26-08-31 09:00, 26-09-30 09:00"),
        ("cron(0 9 15W * ? *)", "26-08-14 09:00, 26-09-15 09:00"),
        ("cron(0 9 ? * 6L 2027-2028)", "27-01-29 09:00, 27-02-26 09:00"),
        ("cron(0 9 1 1 ? 2030)", "30-01-01 09:00"),
        ("cron(0 9 1 1 ? */2)", "28-01-01 09:00, 30-01-01 09:00"),
        ("0 0 9 1W * ?", "26-08-03 09:00, 26-09-01 09:00"),
        ("0 0 9 LW 10 ?", "26-10-30 09:00, 27-10-29 09:00"),
        ("0 0 9 1/3 * ?", "26-08-01 09:00, 26-08-04 09:00"),
        ("0 0 9 1 7/6 ?", "27-07-01 09:00, 28-07-01 09:00"),
        ("0 /35 * * * ?", "26-07-31 12:35, 26-07-31 13:00"),
        ("0 0 9 ? * L", "26-08-01 09:00, 26-08-08 09:00"),
        ("0 0 9 ? * FRIL", "26-08-28 09:00, 26-09-25 09:00"),
        ("0 0 9 ? * FRI#5", "26-10-30 09:00, 27-01-29 09:00"),
        ("0 0 9 * * ? 2005", ""),
    ];
    let format_time = |time| jiff::Timestamp::try_from(time).unwrap().to_string()[2..16].replace('T', " ");

    for (expression, expected) in table {
        let _case = case!(expression);
        let times: Vec<_> = Job::cron("j", expression).times_after(from).unwrap().take(2).map(format_time).collect();
        assert_eq!(times.join(", "), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn error_for_invalid_expression_names_the_field_and_what_to_write() {
    let locks = scheduler().await;

    for (expression, expected) in [
        ("61 * * * *", "the minute \"61\": write 0 to 59"),
        ("0 5-1/0 * * *", "the hour"),
        ("0 0 * * Mö", "the day of the week"),
        ("cron(0 2 ? * 0 *)", "write 1 to 7"),
        ("cron(0 2 * * ? soon)", "the year"),
        ("0 0 9 ? * 2 *", "names"),
        ("0 0 9 L-3 * ?", "the day of the month"),
        ("* * *", "five fields"),
        ("0 12 * * ? *", "the year, write cron(0 12 * * ? *)"),
        ("0 12 * * * 2030", "the year, write 0 0 12 * * * 2030"),
        ("@every day", "@every 1h30m"),
        ("rate(5 weeks)", "rate(5 minutes)"),
        ("TZ=Asia/Tokyo 0 0 * * *", "two time zones"),
    ] {
        let error = build(&locks, [Job::cron("j", expression).time_zone("UTC")]).unwrap_err();
        assert_contains(error, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn expressions_that_other_schedulers_read_differently_get_a_warning() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let count_warnings = async |expression: &str| {
        lines.clear();
        build(&locks, [Job::cron("j", expression)]).unwrap();
        sleep(1_000).await;
        lines.text().matches("may not mean").count()
    };

    for ambiguous in ["0 0 9 1-7 * MON *", "*/90 * * * *"] {
        assert_eq!(count_warnings(ambiguous).await, 1, "{ambiguous}");
    }
    for unambiguous in ["0 9 1 * 1", "0 0 9 1-7 * +MON", "0 0 9 ? * MON#2"] {
        assert_eq!(count_warnings(unambiguous).await, 0, "{unambiguous}");
    }
}

fn first_times(expression: &str) -> Vec<SystemTime> {
    Job::cron("j", expression).times_after(SystemTime::UNIX_EPOCH).unwrap().take(40).collect()
}

/// Each case has the expression, and its two meanings in forms that have only one meaning.
#[test]
fn ambiguous_expression_is_refused_with_a_spelling_for_each_meaning() {
    for (expression, meanings) in [
        ("0 0 9 1-7 * MON", ["0 9 1-7 * +1", "0 9 1-7 * 1"]),
        ("0 0 9 */2 * 0", ["0 9 */2 * +0", "0 9 1-31/2 * 0"]),
        ("30 0 9 13 * 0,5", ["30 0 9 13 * +SUN,FRI", "30 0 9 13 * SUN,FRI *"]),
        ("30 0 9 13 * 0-7", ["30 0 9 13 * ?", "30 0 9 * * ?"]),
        ("0 9 */2 * MON", ["0 9 1-31/2 * +1", "0 9 1-31/2 * 1"]),
        ("0 9 1 * */2", ["0 9 1 * +0,2,4,6", "0 9 1 * 0,2,4,6"]),
        ("0 0 9 ? * 2", ["0 9 * * 2", "cron(0 9 ? * 2 *)"]),
        ("0 0 9 * * 1-5", ["0 9 * * 1-5", "cron(0 9 ? * 1-5 *)"]),
        ("0 0 9 * * 1-7/2", ["0 9 * * 1-7/2", "cron(0 9 ? * 1-7/2 *)"]),
        ("0 0 9 * * 6-7", ["0 9 * * 6-7", "cron(0 9 ? * 6-7 *)"]),
        ("0 0 9 ? * MON,7", ["0 9 * * 1,7", "cron(0 9 ? * MON,7 *)"]),
        ("0 0 9 ? * 3#2,6L", ["0 9 * * 3#2,6L", "cron(0 9 ? * 3#2,6L *)"]),
        ("0 0 9 1-7 * +2", ["0 9 1-7 * +TUE", "0 9 1-7 * +MON"]),
        ("TZ=Asia/Tokyo 0 0 9 ? * 2", ["TZ=Asia/Tokyo 0 9 * * TUE", "TZ=Asia/Tokyo 0 9 * * MON"]),
    ] {
        let _case = case!(expression);

        let error = Job::cron("j", expression).at_most_once().validate().unwrap_err();

        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        let spellings: Vec<_> = error.to_string().split('`').skip(1).step_by(2).map(first_times).collect();
        assert_eq!(spellings, meanings.map(first_times), "{error}");
    }
}

#[test]
fn expressions_next_to_the_ambiguous_ones_are_accepted() {
    for expression in [
        "0 9 1-7 * MON",
        "0 9 * * 1-5",
        "0 9 */2 * +MON",
        "0 9 */2 * */1",
        "0 9 */2 * L",
        "0 9 */2 * /2",
        "0 0 9 */1 * MON",
        "0 0 9 * * 0-4",
        "0 0 9 * * 0,6",
        "0 0 9 * * */2",
        "0 0 9 ? * MON#2",
        "0 0 9 1-7 * MON *",
        "0 0 9 1-7 * MON 2030",
        "cron(0 9 */2 * 2 *)",
    ] {
        let _case = case!(expression);
        Job::cron("j", expression).at_most_once().validate().unwrap();
    }
}

/// 1 January 1970 was a Thursday.
#[tokio::test(start_paused = true)]
async fn stored_expression_with_weekday_numbers_is_respelled_without_a_loss_or_a_repetition() {
    let job = || Job::cron("j", "0 * * * * MON-FRI").at_most_once().catch_up(CATCH_UP_ALL);
    let Replica { locks, log, service, schedule, .. } = Replica::start(job(), quick).await;
    sleep(130_000).await;
    shut_down(service).await.unwrap();

    let mut item = raw(&locks.engine, "e#job#j").await.unwrap();
    let with_numbers = stored_state(&locks, "e#job#j").await.replace("MON-FRI", "1-5");
    item.insert("scheduleState".to_owned(), text(&with_numbers));
    restore(&locks.engine, item).await;
    assert_eq!(status(&schedule).await.timetable, "cron 0 * * * * 1-5 UTC");
    assert_eq!(status(&schedule).await.next, Some(at_second(180)));
    sleep(120_000).await;

    let _respelled = start(&locks, job(), &log, quick);
    sleep(60_000).await;

    assert_eq!(scheduled_minutes(&log), [1, 2, 3, 4, 5]);
    assert_eq!(status(&schedule).await.missed, 0);
}

#[tokio::test(start_paused = true)]
async fn names_that_do_not_fit_into_one_item_are_refused() {
    let locks = scheduler().await;
    let jobs = (0..4_000).map(|index| Job::every(format!("{index:0100}"), MINUTE));

    assert_eq!(kind(build(&locks, jobs).map(drop)), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn error_of_a_run_is_reported_with_its_sources_and_truncated() {
    #[derive(Debug, thiserror::Error)]
    #[error("service error")]
    struct Service(#[source] std::io::Error);

    let (lines, _guard) = Lines::record();
    let fail_once = async |run: Run| match run.attempt() {
        1 => Err(Service(std::io::Error::other(format!("no table {}", "ü".repeat(1_000_000)))).into()),
        _ => Ok(()),
    };
    let replica = Replica::start(every_minute("j").retry(1, SECOND * 20), fail_once).await;
    sleep(70_000).await;

    assert_in_range("the bytes logged", lines.text().len(), ..50_000);
    assert_contains(lines.text(), "service error: no table");
    let reason = status(&replica.schedule).await.last_failure.unwrap();
    assert_in_range("the length of the stored reason", reason.len(), ..500);
    assert!(reason.starts_with("service error: no table"), "{reason}");

    sleep(20_000).await;
    assert_eq!(status(&replica.schedule).await.last_failure, None, "a successful retry must clear the failure");
}

#[tokio::test(start_paused = true)]
async fn schedule_beside_callbacks_is_told_to_use_lead() {
    let locks = scheduler().await;
    let service = Elector::builder(&locks, "jobs").on_elected(|_| ready(Ok(()))).start().unwrap();
    let job = Job::every("job", MINUTE).at_most_once();
    let schedule = Schedule::builder(service.elector()).job(job, quick).build().unwrap();

    assert_error(schedule.run().await, ErrorKind::Busy, "call Schedule::lead in on_elected");
}

#[tokio::test(start_paused = true)]
async fn second_schedule_of_an_elector_is_told_to_use_one_schedule() {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "jobs").build().unwrap();
    let schedule =
        |job| Schedule::builder(&elector).job(Job::every(job, MINUTE).at_most_once(), quick).build().unwrap();
    let _first = schedule("first").start().unwrap();

    assert_error(schedule("second").run().await, ErrorKind::Busy, "give all its jobs to one schedule");
}

/// Under `join!` with a server, the program never sees the error of the second call.
#[tokio::test(start_paused = true)]
async fn second_use_of_an_elector_is_logged_once() {
    #[derive(Debug, Clone, Copy)]
    enum Use {
        Run,
        RunUntil,
        RunInBackground,
        Start,
        Schedule,
    }

    async fn use_elector(elector: &Elector, how: Use) -> Result<(), dynamo_elector::Error> {
        match how {
            Use::Run => elector.run(work_until_cancelled).await,
            Use::RunUntil => elector.run_until(std::future::pending::<()>(), work_until_cancelled).await.map(drop),
            Use::RunInBackground => elector.run_in_background(work_until_cancelled)?.join().await,
            Use::Start => elector.start(Idle)?.join().await,
            Use::Schedule => Schedule::builder(elector).build()?.run().await,
        }
    }

    let uses = [Use::Run, Use::RunUntil, Use::RunInBackground, Use::Start, Use::Schedule];
    for first in uses {
        for second in uses {
            let _case = case!(first, second);
            let (lines, _guard) = Lines::record();
            let locks = scheduler().await;
            let elector = new_elector(&locks);
            let warnings = || lines.text().lines().filter(|line| line.contains("WARN")).count();

            let use_twice_more = async {
                sleep(1_000).await;
                assert_eq!(warnings(), 0, "{}", lines.text());
                for _ in 0..2 {
                    assert_eq!(kind(use_elector(&elector, second).await), ErrorKind::Busy);
                }
                elector.shutdown().await;
            };
            let (first_result, ()) = tokio::join!(use_elector(&elector, first), use_twice_more);

            first_result.unwrap();
            assert_eq!(warnings(), 1, "{}", lines.text());
            assert_contains(lines.text(), "this elector already campaigns or leads");
        }
    }
}
