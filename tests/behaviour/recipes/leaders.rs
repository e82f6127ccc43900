//! The recipes for the work of a leader.

use std::time::{Duration, UNIX_EPOCH};

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::testing::ScriptedElection;
use dynamo_elector::{Demoted, Elector, EndReason, Leadership, LeadershipView, Service, WorkResult};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::partner::Partner;
use super::{assert_copied_from, poller};
use crate::elector::guide_recipes::lead_until_lost;
use crate::support::{Lines, sleep, within};

/// The name that the recipes have for the partner.
type Cache = Partner;

struct CacheWarmer {
    cache: Cache,
    tasks: JoinSet<WorkResult>,
}

impl Service for CacheWarmer {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        self.tasks.spawn(keep_warm(leadership.view(), self.cache.clone()));
        while let Some(result) = self.tasks.join_next().await {
            result??; // a panic or an error of the task ends the term
        }
        leadership.ensure(Duration::ZERO)?; // no failure if the term is ending
        Err("the work has ended before its term".into())
    }

    async fn on_demoted(&mut self, demoted: Demoted) {
        println!("stopping: {}, {:?} left", demoted.reason, demoted.time_left);
        self.tasks.shutdown().await; // aborts a task that has not stopped in time
    }
}

async fn keep_warm(leadership: LeadershipView, cache: Cache) -> WorkResult {
    loop {
        leadership.ensure(Duration::from_secs(1))?;
        cache.refresh().await?; // not under `guard`, so that a deploy lets it finish
        leadership.guard(tokio::time::sleep(Duration::from_secs(1))).await?;
    }
}

struct Replica {
    schedule: Schedule,
    jobs: JoinSet<()>,
    cache: Cache,
}

impl Service for Replica {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        let schedule = self.schedule.clone();
        let view = leadership.view();
        self.jobs.spawn(async move { schedule.lead(view).await });
        keep_warm(leadership.view(), self.cache.clone()).await // your other work, whose error ends the term
    }

    async fn on_demoted(&mut self, _: Demoted) {
        // Waits for the runs in progress. When their time is over, dropping this future aborts them.
        std::mem::take(&mut self.jobs).join_all().await;
    }
}

#[test]
fn copies_are_those_of_the_recipes() {
    let source = include_str!("leaders.rs");
    let service = include_str!("../../../src/elector/service.rs");

    assert_copied_from(service, source, "impl Service for CacheWarmer");
    assert_copied_from(service, source, "async fn keep_warm");
    assert_copied_from(include_str!("../../../src/schedule/builder.rs"), source, "impl Service for Replica");
}

#[derive(Debug, Clone, Copy)]
enum Recipe {
    Service,
    Poller,
    BesideSchedule,
    OwnLoop,
}

async fn refresh_until(stop: CancellationToken, partner: &Partner) -> WorkResult {
    while !stop.is_cancelled() {
        partner.refresh().await?;
    }
    Ok(())
}

/// A leader whose work has just begun its first call to `partner`.
struct Leader {
    election: ScriptedElection,
    elector: Elector,
    partner: Partner,
    /// What the scheduled job of [`Recipe::BesideSchedule`] calls, twice in its only run.
    job_partner: Partner,
    task: JoinHandle<WorkResult>,
}

impl Leader {
    async fn start(recipe: Recipe) -> Self {
        let election = ScriptedElection::new("poll-the-partner").await.unwrap();
        let partner = Partner::default();
        let job_partner = Partner::default();

        let (elector, task) = spawn(recipe, &election, partner.clone(), job_partner.clone());
        election.elect().await.unwrap();
        sleep(100).await;

        assert_eq!(partner.begun_and_finished(), (1, 0), "{recipe:?}");
        Self { election, elector, partner, job_partner, task }
    }
}

fn spawn(
    recipe: Recipe,
    election: &ScriptedElection,
    partner: Partner,
    job_partner: Partner,
) -> (Elector, JoinHandle<WorkResult>) {
    let builder = election.elector().drain_timeout(Duration::from_secs(10));
    let service = match recipe {
        Recipe::Service => builder.build().unwrap().start(CacheWarmer { cache: partner, tasks: JoinSet::new() }),
        Recipe::Poller => poller::start(election.locks(), partner),
        Recipe::BesideSchedule => {
            let elector = builder.build().unwrap();
            let schedule = schedule_with_one_run(&elector, job_partner);
            elector.start(Replica { schedule, jobs: JoinSet::new(), cache: partner })
        }
        Recipe::OwnLoop => {
            let elector = builder.build().unwrap();
            let candidate = elector.clone();
            let campaigns = async move { lead_until_lost(&candidate, |stop| refresh_until(stop, &partner)).await };
            return (elector, tokio::spawn(campaigns));
        }
    };

    let service = service.unwrap();
    (service.elector().clone(), tokio::spawn(async move { Ok(service.join().await?) }))
}

fn schedule_with_one_run(elector: &Elector, partner: Partner) -> Schedule {
    let work = move |_| {
        let partner = partner.clone();
        async move {
            partner.refresh().await?;
            partner.refresh().await
        }
    };
    let job = Job::once("job", UNIX_EPOCH + Duration::from_millis(50)).at_most_once();
    Schedule::builder(elector).job(job, work).build().unwrap()
}

const RECIPES: [Recipe; 4] = [Recipe::Service, Recipe::Poller, Recipe::BesideSchedule, Recipe::OwnLoop];

#[tokio::test(start_paused = true)]
async fn failed_work_ends_the_term_and_is_logged() {
    for recipe in [Recipe::Service, Recipe::Poller, Recipe::BesideSchedule] {
        let (log, _recording) = Lines::record();
        let leader = Leader::start(recipe).await;

        leader.partner.go_down();
        sleep(4_000).await;

        assert_eq!(leader.elector.status().latest().last_end, Some(EndReason::WorkFailed), "{recipe:?}");
        leader.elector.shutdown().await;
        assert!(log.text().contains("the partner is down"), "{recipe:?} logged: {}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn error_of_the_work_reaches_the_caller_also_in_a_deploy() {
    for is_deploy in [false, true] {
        let leader = Leader::start(Recipe::OwnLoop).await;

        leader.partner.go_down();
        if is_deploy {
            leader.elector.shutdown().await;
        }

        let error = within(5_000, leader.task).await.unwrap().unwrap_err();
        assert_eq!(error.to_string(), "the partner is down", "deploy: {is_deploy}");
    }
}

#[tokio::test(start_paused = true)]
async fn deploy_lets_the_call_in_progress_finish() {
    for recipe in RECIPES {
        let (log, _recording) = Lines::record();
        let leader = Leader::start(recipe).await;

        leader.elector.shutdown().await;

        assert_eq!(leader.partner.begun_and_finished(), (1, 1), "{recipe:?}");
        leader.task.await.unwrap().unwrap();
        for level in ["WARN", "ERROR"] {
            assert!(!log.text().contains(level), "{recipe:?} logged: {}", log.text());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn work_stops_before_a_lost_lease_can_be_taken_over() {
    for recipe in RECIPES {
        let leader = Leader::start(recipe).await;
        let time_to_stop = leader.elector.leadership().unwrap().hard_limit_in();

        leader.election.hang();
        tokio::time::sleep(time_to_stop).await;
        let calls_in_time = leader.partner.begun_and_finished();
        sleep(30_000).await;

        assert_eq!(leader.partner.begun_and_finished(), calls_in_time, "{recipe:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn run_finishes_after_the_work_beside_its_schedule_has_ended() {
    for is_deploy in [false, true] {
        let leader = Leader::start(Recipe::BesideSchedule).await;
        assert_eq!(leader.job_partner.begun_and_finished(), (1, 0), "the run must be in progress");

        if is_deploy {
            leader.elector.shutdown().await;
        } else {
            leader.partner.go_down();
            sleep(10_000).await;
        }

        assert_eq!(leader.job_partner.begun_and_finished(), (2, 2), "deploy: {is_deploy}");
    }
}
