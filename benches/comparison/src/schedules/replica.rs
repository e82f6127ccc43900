//! One replica: a process whose jobs are due each second and print a line for each run.

use std::future::pending;
use std::time::{Duration, SystemTime};

use clap::{Args, ValueEnum};
use dynamo_elector::schedule::{CatchUp, Job, Run, Schedule, ScheduleBuilder};
use dynamo_elector::{Elector, Embedded, Error, Leadership, LockClient, Timing};
use dynamo_elector_rig::clock::wall_clock;
use dynamo_elector_rig::sdk;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio_cron_scheduler::JobScheduler;

use crate::peer::kind::LOCKS;

pub(super) const ELECTION: &str = "jobs";
const EACH_SECOND: &str = "* * * * * *";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scheduler {
    /// This crate's schedule.
    Schedule,
    /// tokio-cron-scheduler, in each replica.
    TokioCron,
    /// The same, but a run does nothing unless its replica leads.
    TokioCronOnLeader,
}

impl Scheduler {
    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    scheduler: Scheduler,
    /// How many jobs it has.
    jobs: usize,
    /// The endpoint of the shared store. Without it, the engine is embedded.
    endpoint: Option<String>,
}

/// A run that has begun.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Start {
    /// The second for which it was scheduled. tokio-cron-scheduler does not report it: it is the second of the start.
    pub(super) due: u64,
    /// Seconds since `due`.
    pub(super) late: f64,
    pub(super) process: u32,
    /// The fencing token of the leader. `None` without an election.
    pub(super) term: Option<u64>,
}

impl Start {
    fn print(due: Option<SystemTime>, term: Option<u64>) {
        let since_1970 = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let now = since_1970(wall_clock());
        let due = due.map_or(now, since_1970).as_secs();
        let late = now.as_secs_f64() - due as f64;
        println!("{}", json!(Self { due, late, process: std::process::id(), term }));
    }
}

pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let Options { scheduler, jobs, endpoint } = options;
    if scheduler == Scheduler::TokioCron {
        start_cron(jobs, || Start::print(None, None)).await?;
        return pending().await;
    }
    let locks = match endpoint {
        Some(endpoint) => LockClient::builder(&sdk::client(&endpoint), LOCKS),
        None => LockClient::embedded(&Embedded::in_memory()?, LOCKS),
    };
    let elector = Elector::builder(&locks.timing(Timing::aggressive()).build().await?, ELECTION).build()?;
    if scheduler == Scheduler::Schedule {
        return Ok(schedule(&elector, jobs)?.run().await?);
    }
    let candidate = elector.clone();
    let run_on_leader = move || {
        if let Some(leadership) = candidate.leadership() {
            Start::print(None, Some(leadership.fencing_token()));
        }
    };
    start_cron(jobs, run_on_leader).await?;
    let lead = async |leadership: Leadership| {
        leadership.cancelled().await;
        Ok(())
    };
    Ok(elector.run(lead).await?)
}

fn schedule(elector: &Elector, jobs: usize) -> Result<Schedule, Error> {
    let all = CatchUp::All { within: Duration::MAX, at_most: 1_000 };
    let add = |schedule: ScheduleBuilder, number| {
        let job = Job::cron(format!("job-{number}"), EACH_SECOND).at_most_once().catch_up(all);
        schedule.job(job, |run: Run| {
            Start::print(Some(run.scheduled_at()), Some(run.fencing_token()));
            async { Ok(()) }
        })
    };
    (0..jobs).fold(Schedule::builder(elector), add).build()
}

async fn start_cron(jobs: usize, work: impl Fn() + Clone + Send + Sync + 'static) -> anyhow::Result<()> {
    let scheduler = JobScheduler::new().await?;
    for _ in 0..jobs {
        let work = work.clone();
        let job = tokio_cron_scheduler::Job::new_async(EACH_SECOND, move |_, _| {
            work();
            Box::pin(async {})
        });
        scheduler.add(job?).await?;
    }
    Ok(scheduler.start().await?)
}
