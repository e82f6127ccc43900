//! A run that ignores the end of its term takes no step beside the next leader, however the program leads (R9).

use std::pin::pin;

use dynamo_elector::{Demoted, Leadership, LeadershipView, Service};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::terms::PanicOnDrop;
use super::*;
use crate::support::{cut, millis, step_forever};

/// How the program runs its schedule. From `AfterCampaign` on, no elector drops the future of `lead`.
#[derive(Debug, Clone, Copy)]
enum Way {
    Start,
    Service,
    InsideWork,
    AfterCampaign,
    AwaitedTask,
    DetachedTask,
    /// `lead` is a branch of `select!`, and is not polled while the handler of another branch waits.
    BesideSlowHandler,
}

#[derive(Debug, Clone, Copy)]
enum TermEnd {
    Outage,
    Handoff,
    Shutdown,
    OutageInDrain,
}

#[derive(Clone)]
struct Program {
    elector: Elector,
    schedule: Schedule,
    /// Fires when `lead` has returned, or was dropped by the elector.
    lead_ended: CancellationToken,
}

impl Program {
    async fn lead(self, view: LeadershipView) {
        let _end_guard = self.lead_ended.drop_guard();
        self.schedule.lead(view).await;
    }

    async fn run(self, way: Way) {
        let elector = self.elector.clone();
        match way {
            Way::Start => {
                self.schedule.start().unwrap().join().await.unwrap();
                self.lead_ended.cancel();
            }
            Way::Service => {
                let service = ScheduleService { program: self, jobs: JoinSet::new() };
                elector.start(service).unwrap().join().await.unwrap();
            }
            Way::InsideWork => {
                let work = async |leadership: Leadership| {
                    self.clone().lead(leadership.view()).await;
                    Ok(())
                };
                elector.run(work).await.unwrap();
            }
            Way::AfterCampaign => {
                let leadership = elector.campaign().await.unwrap();
                self.lead(leadership.view()).await;
            }
            Way::AwaitedTask => {
                let work = async |leadership: Leadership| Ok(tokio::spawn(self.clone().lead(leadership.view())).await?);
                elector.run(work).await.unwrap();
            }
            Way::DetachedTask => {
                let work = async |leadership: Leadership| {
                    tokio::spawn(self.clone().lead(leadership.view()));
                    leadership.cancelled().await;
                    Ok(())
                };
                elector.run(work).await.unwrap();
            }
            Way::BesideSlowHandler => {
                let leadership = elector.campaign().await.unwrap();
                let mut lead = pin!(self.lead(leadership.view()));
                tokio::select! {
                    () = &mut lead => panic!("the run must outlast the term"),
                    () = leadership.cancelled() => sleep(25_000).await,
                }
                lead.await;
            }
        }
    }
}

/// The service in the documentation of `Schedule::lead`.
struct ScheduleService {
    program: Program,
    jobs: JoinSet<()>,
}

impl Service for ScheduleService {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        self.jobs.spawn(self.program.clone().lead(leadership.view()));
        Ok(())
    }

    async fn on_demoted(&mut self, _: Demoted) {
        std::mem::take(&mut self.jobs).join_all().await;
    }
}

/// Work that never checks its leadership. It takes steps itself, and in a task that ends when the work is dropped.
async fn endless_job(last_step: Arc<Mutex<Option<Instant>>>) -> WorkResult {
    let mut tasks = JoinSet::new();
    tasks.spawn(step_forever(Arc::clone(&last_step)));
    step_forever(last_step).await
}

async fn end_term(end: TermEnd, elector: &Elector, locks: &TestClient) {
    match end {
        TermEnd::Outage => cut(&locks.faults),
        TermEnd::Handoff => _ = elector.hand_off().await,
        TermEnd::Shutdown => _ = elector.shutdown().await,
        TermEnd::OutageInDrain => {
            let cut_in_drain = async {
                elector.leadership().unwrap().cancelled().await;
                cut(&locks.faults);
            };
            tokio::join!(biased; cut_in_drain, elector.hand_off());
        }
    }
}

/// Ends the term during a run, and returns how long after the rival's election that run took its last step. `None` if
/// the last step came before the election.
async fn overlap_with_rival(way: Way, end: TermEnd) -> Option<Duration> {
    let [locks, rival_locks] = scheduler().pair().await;
    let elector = new_elector(&locks);
    let last_step = Arc::default();
    let step_of_job = Arc::clone(&last_step);
    let job = Job::once("j", at_second(1)).at_most_once();
    let schedule = Schedule::builder(&elector).job(job, move |_| endless_job(Arc::clone(&step_of_job)));
    let lead_ended = CancellationToken::new();
    let program =
        Program { elector: elector.clone(), schedule: schedule.build().unwrap(), lead_ended: lead_ended.clone() };

    let rival = async {
        elector.wait_for_leadership().await.unwrap();
        let leadership = new_elector(&rival_locks).campaign().await.unwrap();
        let elected_at = Instant::now();

        // The rival leads for long enough to meet a late step.
        sleep(5_000).await;
        assert!(leadership.is_valid(), "the rival must still lead");
        locks.faults.set(|_| Fault::Deliver);
        elector.shutdown().await;
        elected_at
    };
    let end_during_run = async {
        sleep(3_000).await;
        let ended_at = Instant::now();
        end_term(end, &elector, &locks).await;
        ended_at
    };
    let story = async { tokio::join!(rival, end_during_run, program.run(way), lead_ended.cancelled()) };
    let (rival_elected_at, ended_at, (), ()) = within(60_000, story).await;

    let last_step = last_step.lock().unwrap().expect("the job must run");
    assert_in_range("the run's time to finish", last_step - ended_at, millis(5_000)..);
    last_step.checked_duration_since(rival_elected_at)
}

#[tokio::test(start_paused = true)]
async fn run_takes_no_step_beside_the_next_leader() {
    let ways = [
        Way::Start,
        Way::Service,
        Way::InsideWork,
        Way::AfterCampaign,
        Way::AwaitedTask,
        Way::DetachedTask,
        Way::BesideSlowHandler,
    ];
    let mut overlaps = Vec::new();

    for way in ways {
        for end in [TermEnd::Outage, TermEnd::Handoff, TermEnd::Shutdown, TermEnd::OutageInDrain] {
            let _case = case!(way, end);
            if let Some(overlap) = overlap_with_rival(way, end).await {
                overlaps.push(format!("{way:?}, {end:?}: a step {overlap:?} after the rival's election"));
            }
        }
    }

    assert!(overlaps.is_empty(), "{overlaps:#?}");
}

/// A failed run would be retried, although the hard limit may have cut it short after an effect.
#[tokio::test(start_paused = true)]
async fn run_whose_drop_panics_counts_as_interrupted() {
    let [locks, rival_locks] = scheduler().pair().await;
    let elector = new_elector(&locks);
    let log = Log::default();
    let job = Job::once("j", at_second(1)).at_most_once().retry(1, SECOND);
    let work = log.before(|_| async {
        let _panic_on_drop = PanicOnDrop;
        std::future::pending().await
    });
    let schedule = Schedule::builder(&elector).job(job.clone(), work).build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let (rival_schedule, rival) = start(&rival_locks, job, &log, quick);

    let shut_down_during_run = async {
        sleep(3_000).await;
        elector.shutdown().await;
    };
    within(60_000, async { tokio::join!(schedule.lead(leadership.view()), shut_down_during_run) }).await;
    sleep(10_000).await;

    assert_eq!(log.attempts(), [1]);
    assert_eq!(past_states(&rival_schedule).await, ["interrupted"]);
    shut_down(rival).await.unwrap();
}
