//! What becomes of a run that is told to stop: by the end of its term, by an outage, or by an operator.

use std::sync::mpsc::{Receiver, channel};

use dynamo_elector::schedule::{Delivery, FailureKind, JobFailure};
use dynamo_elector::{Demoted, Leadership, LeadershipView, Service};
use tokio::task::JoinSet;

use super::stop_checks::{Check, Returns};
use super::*;
use crate::checks::poll_for;
use crate::support::{cut, millis};

const DELIVERIES: [Delivery; 2] = [Delivery::AtLeastOnce, Delivery::AtMostOnce];

/// What happens during the run.
#[derive(Debug, Clone, Copy)]
enum Event {
    Nothing,
    Deploy,
    /// DynamoDB is unreachable until just after the cancellation token has fired.
    LongOutage,
    /// DynamoDB is unreachable until less than 3 s of the lease have been left for a while. The term goes on.
    ShortOutage,
    Cancel,
}

/// What users can see of the run afterwards.
#[derive(Debug, PartialEq)]
struct Report {
    attempts: Vec<u32>,
    states: Vec<&'static str>,
    failures: Vec<FailureKind>,
}

impl Report {
    fn repeated() -> Self {
        Self { attempts: vec![1, 2], states: vec!["succeeded"], failures: vec![] }
    }

    fn once(state: &'static str, failure: Option<FailureKind>) -> Self {
        Self { attempts: vec![1], states: vec![state], failures: failure.into_iter().collect() }
    }
}

fn job(delivery: Delivery) -> Job {
    Job::once("j", at_second(2)).delivery(delivery)
}

fn collect_failures(builder: ScheduleBuilder) -> (ScheduleBuilder, Receiver<JobFailure>) {
    let (sender, failures) = channel();
    (builder.on_failure(move |failure| ready(_ = sender.send(failure))), failures)
}

/// Causes an [`Event::ShortOutage`], and returns 3 s after its end.
async fn short_outage(locks: &TestClient, leadership: &LeadershipView) {
    locks.faults.set(|_| Fault::Throttle);
    within(10_000, poll_for("the lease to run short", 10, || leadership.remaining() < millis(2_400))).await;
    locks.faults.set(|_| Fault::Deliver);

    sleep(3_000).await;
    assert_eq!(leadership.end_reason(), None, "the term must survive the outage");
}

/// Lets `event` happen to the first of two replicas, during the first attempt of `job`. Later attempts succeed.
async fn report_after<F, Fut>(event: Event, job: Job, work: F) -> (Report, Vec<JobFailure>)
where
    F: Fn(Run) -> Fut + Copy + Send + Sync + 'static,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let start_replica = |locks: &LockClient| {
        let work = log.before(move |run: Run| async move { if run.attempt() == 1 { work(run).await } else { Ok(()) } });
        let builder = Schedule::builder(&new_elector(locks)).job(job.clone(), work).control_poll(SECOND * 2);
        let (builder, failures) = collect_failures(builder);
        (start_schedule(builder), failures)
    };
    let ((_, first), first_failures) = start_replica(&one);
    sleep(1_000).await;
    let ((schedule, _second), second_failures) = start_replica(&two);
    sleep(2_100).await;
    assert_eq!(log.attempts(), [1]);

    let leadership = first.elector().leadership().unwrap();
    let term_ended = leadership.cancelled();
    match event {
        Event::Nothing => drop(leadership),
        Event::Deploy => {
            drop(leadership);
            shut_down(first).await.unwrap();
        }
        Event::LongOutage => {
            drop(leadership);
            cut(&one.faults);
            within(10_000, term_ended).await;
            one.faults.set(|_| Fault::Deliver);
        }
        Event::ShortOutage => short_outage(&one, &leadership).await,
        Event::Cancel => _ = schedule.admin().cancel("j").await.unwrap(),
    }
    sleep(15_000).await;

    let failures: Vec<_> = first_failures.try_iter().chain(second_failures.try_iter()).collect();
    let kinds = failures.iter().map(|failure| failure.kind).collect();
    (Report { attempts: log.attempts(), states: past_states(&schedule).await, failures: kinds }, failures)
}

async fn stop_early(run: Run, check: Check, returns: Returns) -> WorkResult {
    let error = check.take_steps(&run, 1_000).await.unwrap_err();
    returns.after(error)
}

async fn assert_cut_run_is_repeated_or_reported(event: Event, returns: Returns) {
    for check in Check::ALL {
        let _case = case!(event, check, returns);
        let work = move |run| stop_early(run, check, returns);

        let (at_least_once, _) = report_after(event, job(Delivery::AtLeastOnce), work).await;
        let (at_most_once, _) = report_after(event, job(Delivery::AtMostOnce), work).await;

        assert_eq!(at_least_once, Report::repeated());
        assert_eq!(at_most_once, Report::once("interrupted", Some(FailureKind::Interrupted)));
    }
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_with_ok_in_a_deploy_is_repeated_or_reported() {
    assert_cut_run_is_repeated_or_reported(Event::Deploy, Returns::Ok).await;
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_with_an_error_in_a_deploy_is_repeated_or_reported() {
    assert_cut_run_is_repeated_or_reported(Event::Deploy, Returns::Error).await;
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_with_ok_in_a_long_outage_is_repeated_or_reported() {
    assert_cut_run_is_repeated_or_reported(Event::LongOutage, Returns::Ok).await;
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_with_an_error_in_a_long_outage_is_repeated_or_reported() {
    assert_cut_run_is_repeated_or_reported(Event::LongOutage, Returns::Error).await;
}

#[tokio::test(start_paused = true)]
async fn report_of_a_run_that_stops_with_ok_names_the_call_that_it_may_lack() {
    let work = |run| stop_early(run, Check::Token, Returns::Ok);

    let (_, failures) = report_after(Event::Deploy, job(Delivery::AtMostOnce), work).await;

    assert_contains(&failures[0], "may have finished");
    assert_contains(&failures[0], "Run::finished");
}

#[tokio::test(start_paused = true)]
async fn run_that_declares_itself_finished_succeeds_although_it_was_told_to_stop() {
    let finish_after_check = async |run: Run| {
        Check::Ensure.take_steps(&run, 1_000).await.unwrap_err();
        run.finished();
        Ok(())
    };

    for event in [Event::Deploy, Event::LongOutage, Event::ShortOutage] {
        for delivery in DELIVERIES {
            let _case = case!(event, delivery);

            let (report, _) = report_after(event, job(delivery), finish_after_check).await;

            assert_eq!(report, Report::once("succeeded", None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_that_finishes_in_the_drain_without_being_told_to_stop_succeeds() {
    for check in [Check::Dismissed, Check::IsValid, Check::Remaining] {
        for delivery in DELIVERIES {
            let _case = case!(check, delivery);
            let work = move |run: Run| async move {
                check.take_steps(&run, 10).await?;
                assert!(run.leadership().clone().hard_limit_in() > SECOND);
                Ok(())
            };

            let (report, _) = report_after(Event::Deploy, job(delivery), work).await;

            assert_eq!(report, Report::once("succeeded", None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_that_ignores_every_signal_and_finishes_succeeds() {
    for event in [Event::Deploy, Event::ShortOutage, Event::Cancel] {
        for delivery in DELIVERIES {
            let _case = case!(event, delivery);

            let (report, _) = report_after(event, job(delivery), |_| work_for(5_000)).await;

            assert_eq!(report, Report::once("succeeded", None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_succeeds_whatever_it_checks_while_nothing_stops_it() {
    for check in Check::ALL {
        let _case = case!(check);
        let work = move |run: Run| async move {
            check.take_steps(&run, 4).await?;
            // A run may use its token to stop its own tasks.
            run.leadership().token().cancel();
            Ok(())
        };

        let (report, _) = report_after(Event::Nothing, job(Delivery::AtMostOnce), work).await;

        assert_eq!(report, Report::once("succeeded", None));
    }
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_with_ok_for_an_operator_is_cancelled() {
    for check in [Check::Cancelled, Check::Dismissed] {
        for delivery in DELIVERIES {
            let _case = case!(check, delivery);
            let work = move |run| stop_early(run, check, Returns::Ok);

            let (report, _) = report_after(Event::Cancel, job(delivery).retry(1, SECOND), work).await;

            assert_eq!(report, Report::once("cancelled", None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn passing_ensure_does_not_undo_a_cancellation() {
    let clean_up_under_the_lease = async |run: Run| {
        run.cancelled().await;
        run.ensure(SECOND).unwrap();
        Ok(())
    };

    let (report, _) = report_after(Event::Cancel, job(Delivery::AtLeastOnce), clean_up_under_the_lease).await;

    assert_eq!(report, Report::once("cancelled", None));
}

#[tokio::test(start_paused = true)]
async fn at_least_once_run_that_stops_in_a_short_outage_is_repeated() {
    for check in [Check::Ensure, Check::ViewEnsure, Check::EnsureInThread] {
        for returns in Returns::ALL {
            for clean_up_ms in [0, 5_000] {
                let _case = case!(check, returns, clean_up_ms);
                let work = move |run: Run| async move {
                    let result = stop_early(run.clone(), check, returns).await;
                    // A shorter step still fits into the lease, but that does not mean that the run goes on.
                    run.ensure(SECOND).unwrap();
                    sleep(clean_up_ms).await;
                    result
                };

                let (report, _) = report_after(Event::ShortOutage, job(Delivery::AtLeastOnce), work).await;

                assert_eq!(report, Report::repeated());
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_in_a_second_short_outage_is_repeated_after_a_backoff() {
    let work = |run| stop_early(run, Check::Ensure, Returns::Error);
    let Replica { locks, log, service, .. } = Replica::start(job(Delivery::AtLeastOnce), work).await;
    sleep(3_100).await;
    let leadership = service.elector().leadership().unwrap();

    short_outage(&locks, &leadership).await;
    assert_eq!(log.attempts(), [1, 2]);

    short_outage(&locks, &leadership).await;
    assert_eq!(log.attempts(), [1, 2]);

    sleep(10_000).await;
    assert_eq!(log.attempts(), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn at_most_once_run_that_fails_in_a_short_outage_is_reported_and_not_repeated() {
    for returns in [Returns::Error, Returns::OtherError] {
        let _case = case!(returns);
        let work = move |run| stop_early(run, Check::Ensure, returns);

        let (report, _) = report_after(Event::ShortOutage, job(Delivery::AtMostOnce), work).await;

        assert_eq!(report, Report::once("failed", Some(FailureKind::Failed)));
    }
}

/// A retry of an at-most-once job relies on an error, which means that nothing has happened.
#[tokio::test(start_paused = true)]
async fn at_most_once_run_that_may_have_finished_is_reported_and_not_retried() {
    let job = job(Delivery::AtMostOnce).retry(1, SECOND);
    let ask_too_much = async |run: Run| Returns::Ok.after(run.ensure(MINUTE).unwrap_err().into());
    let stop_for_outage = |run| stop_early(run, Check::Ensure, Returns::Ok);

    let after_long_step = report_after(Event::Nothing, job.clone(), ask_too_much).await;
    let after_outage = report_after(Event::ShortOutage, job, stop_for_outage).await;

    for (report, failures) in [after_long_step, after_outage] {
        assert_eq!(report, Report::once("interrupted", Some(FailureKind::Interrupted)));
        assert!(failures[0].reason.starts_with("it returned `Ok`"), "{}", failures[0]);
    }
}

async fn wait_out_outage(run: Run) -> WorkResult {
    for _ in 0..20 {
        while run.ensure(SECOND * 3).is_err() {
            sleep(100).await;
        }
        sleep(500).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn run_that_waits_out_a_short_outage_and_declares_itself_finished_succeeds_once() {
    let work = async |run: Run| {
        wait_out_outage(run.clone()).await?;
        run.finished();
        Ok(())
    };

    for delivery in DELIVERIES {
        let _case = case!(delivery);

        let (report, _) = report_after(Event::ShortOutage, job(delivery), work).await;

        assert_eq!(report, Report::once("succeeded", None));
    }
}

/// The schedule can't tell such a run from one in which one worker has given up, and another has waited.
#[tokio::test(start_paused = true)]
async fn run_that_waits_out_a_short_outage_without_declaring_itself_finished_is_repeated_or_reported() {
    let (at_least_once, _) = report_after(Event::ShortOutage, job(Delivery::AtLeastOnce), wait_out_outage).await;
    let (at_most_once, _) = report_after(Event::ShortOutage, job(Delivery::AtMostOnce), wait_out_outage).await;

    assert_eq!(at_least_once, Report::repeated());
    assert_eq!(at_most_once, Report::once("interrupted", Some(FailureKind::Interrupted)));
}

#[tokio::test(start_paused = true)]
async fn later_check_of_one_worker_does_not_hide_that_the_others_have_stopped() {
    for check in [Check::Ensure, Check::ViewEnsure, Check::EnsureInThread] {
        let _case = case!(check);
        let work = move |run: Run| async move {
            let workers = (0..4).map(|_| check.take_steps(&run, 1_000));
            futures::future::join_all(workers).await;
            sleep(5_000).await;
            run.ensure(SECOND * 3).unwrap();
            Ok(())
        };

        let (at_least_once, _) = report_after(Event::ShortOutage, job(Delivery::AtLeastOnce), work).await;
        let (at_most_once, _) = report_after(Event::ShortOutage, job(Delivery::AtMostOnce), work).await;

        assert_eq!(at_least_once, Report::repeated());
        assert_eq!(at_most_once, Report::once("interrupted", Some(FailureKind::Interrupted)));
    }
}

#[tokio::test(start_paused = true)]
async fn shorter_check_does_not_hide_that_a_run_has_asked_for_more_than_the_lease() {
    let skip_long_step = async |run: Run| {
        run.ensure(MINUTE).unwrap_err();
        run.ensure(SECOND)?;
        Ok(())
    };

    let (report, _) = report_after(Event::Nothing, job(Delivery::AtLeastOnce), skip_long_step).await;

    assert_eq!(report, Report::once("failed", Some(FailureKind::Failed)));
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_because_its_elector_has_no_leadership_is_no_success() {
    #[derive(Debug, Clone, Copy)]
    enum Asks {
        EachTime,
        ForOneView,
    }

    for asks in [Asks::EachTime, Asks::ForOneView] {
        let _case = case!(asks);
        let locks = scheduler().await;
        let elector = new_elector(&locks);
        let elector_of_job = elector.clone();
        let work = move |_| {
            let elector = elector_of_job.clone();
            async move {
                let view = elector.leadership().unwrap();
                let must_stop = || match asks {
                    Asks::EachTime => elector.leadership().is_none(),
                    Asks::ForOneView => view.ensure(SECOND).is_err(),
                };
                poll_for("the end of the term", 100, must_stop).await;
                Ok(())
            }
        };
        let (schedule, service) = start_schedule(Schedule::builder(&elector).job(job(Delivery::AtMostOnce), work));
        sleep(3_000).await;

        shut_down(service).await.unwrap();

        assert_eq!(past_states(&schedule).await, ["interrupted"]);
    }
}

#[tokio::test(start_paused = true)]
async fn error_after_its_elector_had_no_leadership_keeps_the_retries_of_a_run() {
    let [old, new] = scheduler().pair().await;
    let job = Job::once("j", at_second(1)).at_most_once().retry(2, SECOND);
    let elector = new_elector(&old);
    let elector_of_job = elector.clone();
    let work = move |_| {
        let elector = elector_of_job.clone();
        async move {
            poll_for("the end of the term", 100, || elector.leadership().is_none()).await;
            Err("this process does not lead".into())
        }
    };
    let (_, service) = start_schedule(Schedule::builder(&elector).job(job.clone(), work));
    sleep(3_000).await;

    shut_down(service).await.unwrap();
    let (schedule, _service) = run_job(&new, job, quick);
    sleep(30_000).await;

    assert_eq!(past_states(&schedule).await, ["succeeded"]);
}

#[tokio::test(start_paused = true)]
async fn own_failure_in_a_short_outage_is_not_repeated() {
    let work = async |run: Run| {
        let error = Check::Ensure.take_steps(&run, 1_000).await.unwrap_err();
        Err(run.own_failure(error))
    };

    let (report, _) = report_after(Event::ShortOutage, job(Delivery::AtLeastOnce), work).await;

    assert_eq!(report, Report::once("failed", Some(FailureKind::Failed)));
}

async fn assert_asking_too_much_fails_once(returns: Returns) {
    let work = move |run: Run| async move { returns.after(run.ensure(MINUTE).unwrap_err().into()) };

    let (report, _) = report_after(Event::Nothing, job(Delivery::AtLeastOnce), work).await;

    assert_eq!(report, Report::once("failed", Some(FailureKind::Failed)));
}

#[tokio::test(start_paused = true)]
async fn run_that_asks_for_more_than_the_lease_fails_once() {
    assert_asking_too_much_fails_once(Returns::Error).await;
}

#[tokio::test(start_paused = true)]
async fn run_that_asks_for_more_than_the_lease_and_returns_ok_fails_once() {
    assert_asking_too_much_fails_once(Returns::Ok).await;
}

/// Runs a schedule beside other work, which fails after 5 s in the first term.
struct BesideFailingWork {
    schedule: Schedule,
    jobs: JoinSet<()>,
}

impl Service for BesideFailingWork {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        let schedule = self.schedule.clone();
        let view = leadership.view();
        self.jobs.spawn(async move { schedule.lead(view).await });

        sleep(5_000).await;
        if leadership.fencing_token() == 1 { Err("the broker is gone".into()) } else { Ok(()) }
    }

    async fn on_demoted(&mut self, _: Demoted) {
        std::mem::take(&mut self.jobs).join_all().await;
    }
}

#[tokio::test(start_paused = true)]
async fn report_of_an_interrupted_run_says_why_its_term_has_ended() {
    // A run that checks only `dismissed` is dropped at the end of the drain.
    for check in [Check::Cancelled, Check::Ensure, Check::Dismissed] {
        let _case = case!(check);
        let locks = scheduler().await;
        let elector = new_elector(&locks);
        let work = move |run| stop_early(run, check, Returns::Error);
        let (builder, failures) = collect_failures(Schedule::builder(&elector).job(job(Delivery::AtMostOnce), work));

        let service = BesideFailingWork { schedule: builder.build().unwrap(), jobs: JoinSet::new() };
        let _service = elector.start(service).unwrap();
        sleep(40_000).await;

        let reasons: Vec<_> = failures.try_iter().map(|failure| failure.reason).collect();
        assert_eq!(reasons, ["its term ended first, with the reason work_failed"]);
    }
}
