//! The futures that `on_failure` returns: a stopping elector waits for them, and they delay nothing else.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use dynamo_elector::schedule::JobFailure;
use dynamo_elector::{Demoted, Leadership, Service};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::*;
use crate::checks::assert_lacks;
use crate::support::{Lines, cut, millis, slow};

const DRAIN_TIMEOUT_MS: u64 = 5_000;
const RUN_ID: &str = "bill@1970-01-01T00:00:01Z";

/// The run ids of the alerts that have arrived.
#[derive(Clone, Default)]
struct Inbox(Arc<Mutex<Vec<String>>>);

impl Inbox {
    async fn deliver_after(self, delay_ms: u64, failure: JobFailure) {
        sleep(delay_ms).await;
        self.0.lock().unwrap().push(failure.run_id);
    }

    fn ids(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }
}

fn bill() -> Job {
    Job::once("bill", at_second(1)).at_most_once()
}

async fn fail(_: Run) -> WorkResult {
    Err("no disk".into())
}

/// The log's errors about alerts that were not sent.
fn lost_alerts(lines: &Lines) -> Vec<String> {
    let is_lost_alert = |line: &&str| line.contains("ERROR") && line.contains("on_failure has not reported");
    lines.text().lines().filter(is_lost_alert).map(str::to_owned).collect()
}

/// The call after which a program exits.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Main {
    ScheduleRun,
    Shutdown,
    /// The program's service spawns `lead` in a `JoinSet`, and waits for it in `on_demoted`.
    JoinOfService,
    ElectorRun,
    RunUntil,
    ShutdownAfterCampaign,
}

struct LeadsInTask {
    schedule: Schedule,
    jobs: JoinSet<()>,
}

impl Service for LeadsInTask {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        let schedule = self.schedule.clone();
        self.jobs.spawn(async move { schedule.lead(leadership.view()).await });
        Ok(())
    }

    async fn on_demoted(&mut self, _: Demoted) {
        std::mem::take(&mut self.jobs).join_all().await;
    }
}

struct HangsAfterSchedule(LeadsInTask);

impl Service for HangsAfterSchedule {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        self.0.on_elected(leadership).await
    }

    async fn on_demoted(&mut self, demoted: Demoted) {
        self.0.on_demoted(demoted).await;
        pending::<()>().await;
    }
}

impl Main {
    const ALL: [Self; 6] = [
        Self::ScheduleRun,
        Self::Shutdown,
        Self::JoinOfService,
        Self::ElectorRun,
        Self::RunUntil,
        Self::ShutdownAfterCampaign,
    ];

    /// Leads until a signal arrives after 5 s.
    async fn run(self, elector: &Elector, schedule: Schedule) {
        let signalled = elector.clone();
        tokio::spawn(async move {
            sleep(5_000).await;
            signalled.shutdown().await;
        });
        let lead = async |leadership: Leadership| {
            schedule.lead(leadership.view()).await;
            Ok(())
        };

        match self {
            Self::ScheduleRun => schedule.run().await.unwrap(),
            Self::Shutdown => {
                let _service = schedule.start().unwrap();
                sleep(5_000).await;
                elector.shutdown().await;
            }
            Self::JoinOfService => {
                let service = LeadsInTask { schedule: schedule.clone(), jobs: JoinSet::new() };
                elector.start(service).unwrap().join().await.unwrap();
            }
            Self::ElectorRun => elector.run(lead).await.unwrap(),
            Self::RunUntil => _ = elector.run_until(sleep(5_000), lead).await.unwrap(),
            Self::ShutdownAfterCampaign => {
                lead(elector.campaign().await.unwrap()).await.unwrap();
                elector.shutdown().await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn alert_about_a_run_that_a_deploy_cuts_arrives_before_the_exit() {
    for main in Main::ALL {
        for can_write in [true, false] {
            let _case = case!(main, can_write);
            let locks = scheduler().await;
            let elector = new_elector(&locks);
            let inbox = Inbox::default();
            let receiver = inbox.clone();
            let builder = Schedule::builder(&elector).job(bill(), fail_when_cancelled);
            let builder = builder.on_failure(move |failure| receiver.clone().deliver_after(3_000, failure));
            if !can_write {
                // The failure is then reported only when the schedule is dropped, at the end of the drain.
                let began = Instant::now();
                let is_lost = move |call: &Call| writes_job(call) && began.elapsed() > SECOND * 2;
                locks.faults.set(move |call| if is_lost(call) { Fault::LoseRequest } else { Fault::Deliver });
            }

            within(60_000, main.run(&elector, builder.build().unwrap())).await;

            assert_eq!(inbox.ids(), [RUN_ID]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn alert_about_a_run_that_outlasts_the_drain_arrives_before_the_exit() {
    for main in Main::ALL.into_iter().filter(|main| *main != Main::ShutdownAfterCampaign) {
        let _case = case!(main);
        let (lines, _guard) = Lines::record();
        let locks = scheduler().await;
        let elector = new_elector(&locks);
        let inbox = Inbox::default();
        let receiver = inbox.clone();
        let builder = Schedule::builder(&elector).job(bill(), |_| pending());
        let builder = builder.on_failure(move |failure| receiver.clone().deliver_after(3_000, failure));

        within(60_000, main.run(&elector, builder.build().unwrap())).await;

        assert_eq!(inbox.ids(), [RUN_ID]);
        assert_lacks(lines.text(), "a callback failed");
    }
}

/// After `campaign`, nothing drops the run before the hard limit, at which the next leader may already have begun.
#[tokio::test(start_paused = true)]
async fn next_leader_alerts_about_a_run_that_outlasts_the_lease() {
    let [old, new] = scheduler().pair().await;
    let inbox = Inbox::default();
    let builder = |elector: &Elector| {
        let receiver = inbox.clone();
        let builder = Schedule::builder(elector).job(bill(), |_| pending());
        builder.on_failure(move |failure| receiver.clone().deliver_after(3_000, failure))
    };
    let elector = new_elector(&old);
    within(60_000, Main::ShutdownAfterCampaign.run(&elector, builder(&elector).build().unwrap())).await;

    let _next = start_schedule(builder(&new_elector(&new)));
    sleep(30_000).await;

    assert_eq!(inbox.ids(), [RUN_ID]);
}

#[tokio::test(start_paused = true)]
async fn on_demoted_that_hangs_after_its_schedule_is_logged_as_an_error() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let elector = new_elector(&locks);
    let schedule = Schedule::builder(&elector).job(bill(), quick).build().unwrap();
    let service = elector.start(HangsAfterSchedule(LeadsInTask { schedule, jobs: JoinSet::new() })).unwrap();
    sleep(2_000).await;

    shut_down(service).await.unwrap();

    assert_contains(lines.text(), "a callback failed");
}

#[tokio::test(start_paused = true)]
async fn next_leader_does_not_repeat_the_alert_about_a_run_that_outlasts_the_drain() {
    for one_way_ms in [0, 5, 100] {
        let _case = case!(one_way_ms);
        let [old, new] = scheduler().pair().await;
        let inbox = Inbox::default();
        let start_replica = |locks: &TestClient| {
            locks.faults.set(move |_| slow(one_way_ms, one_way_ms));
            let receiver = inbox.clone();
            let builder = Schedule::builder(&new_elector(locks))
                .job(Job::once("bill", at_second(3)).at_most_once(), |_| pending());
            start_schedule(builder.on_failure(move |failure| receiver.clone().deliver_after(0, failure)))
        };
        let (_, old_release) = start_replica(&old);
        sleep(2_000).await;
        let (schedule, _new_release) = start_replica(&new);
        sleep(5_000).await;

        shut_down(old_release).await.unwrap();
        cut(&old.faults);
        sleep(30_000).await;

        assert_eq!(inbox.ids(), ["bill@1970-01-01T00:00:03Z"]);
        assert_eq!(past_states(&schedule).await, ["interrupted"]);
    }
}

/// The next leader finds the interruption in the record, and takes it as reported.
#[tokio::test(start_paused = true)]
async fn alert_about_a_lost_lease_arrives_if_a_deploy_follows_in_the_outage() {
    let locks = scheduler().await;
    let inbox = Inbox::default();
    let receiver = inbox.clone();
    let builder = Schedule::builder(&new_elector(&locks)).job(bill(), fail_when_cancelled);
    let (_, service) =
        start_schedule(builder.on_failure(move |failure| receiver.clone().deliver_after(1_000, failure)));
    sleep(2_000).await;
    locks.faults.set(|call| if writes_job(call) { Fault::LoseResponse } else { Fault::LoseRequest });
    sleep(15_000).await;

    shut_down(service).await.unwrap();

    assert_eq!(inbox.ids(), [RUN_ID]);
}

#[tokio::test(start_paused = true)]
async fn hung_alerts_delay_the_exit_by_one_drain_timeout_and_are_logged() {
    for main in Main::ALL {
        let _case = case!(main);
        let (lines, _guard) = Lines::record();
        let time_until_exit = async |alert_ms| {
            let locks = scheduler().await;
            let elector = new_elector(&locks);
            let builder = Schedule::builder(&elector).job(bill(), fail_when_cancelled);
            let builder = builder.job(Job::once("other", at_second(1)).at_most_once(), fail);
            let schedule = builder.on_failure(move |_| sleep(alert_ms)).build().unwrap();

            let began = Instant::now();
            within(60_000, main.run(&elector, schedule)).await;
            began.elapsed()
        };

        let usual_time = time_until_exit(0).await;
        let delay = time_until_exit(HOUR).await.saturating_sub(usual_time);

        assert_in_range("the delay", delay, millis(DRAIN_TIMEOUT_MS - 100)..millis(DRAIN_TIMEOUT_MS + 100));
        let errors = lost_alerts(&lines);
        assert_eq!(errors.len(), 2, "{errors:#?}");
        assert_contains(errors.join("\n"), &format!("{RUN_ID} was interrupted"));
        assert_contains(errors.join("\n"), "failed: no disk");
    }
}

#[tokio::test(start_paused = true)]
async fn hung_alerts_delay_no_job_no_campaign_and_no_release() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let elector = new_elector(&one);
    let builder = Schedule::builder(&elector).job(Job::every("j", SECOND).at_most_once(), log.before(fail));
    let (_, service) = start_schedule(builder.on_failure(|_| pending()));

    sleep(5_500).await;
    assert_eq!(log.attempts().len(), 5);

    within(3_000, elector.pause()).await;
    elector.resume();
    within(15_000, elector.wait_for_leadership()).await.unwrap();

    let rival = new_elector(&two);
    tokio::spawn(service.shutdown());
    let _leadership = within(DRAIN_TIMEOUT_MS - 500, rival.campaign()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn alerts_may_await_the_shutdown() {
    let locks = scheduler().await;
    let elector = new_elector(&locks);
    let inbox = Inbox::default();
    let receiver = inbox.clone();
    let builder =
        Schedule::builder(&elector).job(bill(), fail).job(Job::once("other", at_second(1)).at_most_once(), fail);
    let shut_down_and_alert = move |failure| {
        let elector = elector.clone();
        let inbox = receiver.clone();
        async move {
            elector.shutdown().await;
            inbox.deliver_after(100, failure).await;
        }
    };
    let schedule = builder.on_failure(shut_down_and_alert).build().unwrap();

    within(DRAIN_TIMEOUT_MS, schedule.run()).await.unwrap();

    assert_eq!(inbox.ids().len(), 2, "{:?}", inbox.ids());
}

#[tokio::test(start_paused = true)]
async fn panic_of_an_alert_is_logged_with_its_failure() {
    let in_call: fn(ScheduleBuilder) -> ScheduleBuilder =
        |builder| builder.on_failure(|_| -> Ready<()> { panic!("no pager") });
    let in_future: fn(ScheduleBuilder) -> ScheduleBuilder = |builder| builder.on_failure(async |_| panic!("no pager"));

    for with_callback in [in_call, in_future] {
        let (lines, _guard) = Lines::record();
        let locks = scheduler().await;
        let (_, service) = start_schedule(with_callback(Schedule::builder(&new_elector(&locks)).job(bill(), fail)));
        sleep(2_000).await;

        within(3_000, service.shutdown()).await.unwrap();

        let [error] = lost_alerts(&lines).try_into().expect("one error must be logged");
        assert_contains(&error, "no pager");
        assert_contains(&error, &format!("{RUN_ID} failed: no disk"));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn oldest_alerts_are_dropped_above_a_thousand() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let mut builder = Schedule::builder(&new_elector(&locks)).on_failure(|_| pending());
    builder = builder.job(Job::once("oldest", at_second(1)).at_most_once(), fail);
    for number in 0..1_000 {
        builder = builder.job(Job::once(format!("later-{number}"), at_second(2)).at_most_once(), fail);
    }

    let _leader = start_schedule(builder);
    sleep(10_000).await;

    let [error] = lost_alerts(&lines).try_into().expect("one alert must be dropped");
    assert_contains(error, "oldest@");
}

/// At the end of a term, the failures of all jobs can be reported before the runtime polls any of their futures.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn no_alert_is_dropped_from_a_burst_of_alerts_that_need_no_time() {
    const JOBS: usize = 1_100;
    let locks = scheduler().await;
    let alerts = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&alerts);
    let mut builder = Schedule::builder(&new_elector(&locks)).on_failure(move |_| {
        let counter = Arc::clone(&counter);
        async move { _ = counter.fetch_add(1, SeqCst) }
    });
    for number in 0..JOBS {
        builder = builder.job(Job::once(format!("j{number}"), at_second(1)).at_most_once(), fail_when_cancelled);
    }
    let (_, service) = start_schedule(builder);
    sleep(5_000).await;

    cut(&locks.faults);
    shut_down(service).await.unwrap();

    assert_eq!(alerts.load(SeqCst), JOBS);
}
