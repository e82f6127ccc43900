//! One replica: a process whose jobs are due each second and print a line for each run.

use std::future::pending;
use std::time::{Duration, SystemTime};

use clap::{Args, ValueEnum};
use dynamo_elector::schedule::{CatchUp, Job, Run, Schedule};
use dynamo_elector::{Elector, Embedded, Leadership, LockClient, Timing};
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
    /// The `Schedule` of dynamo-elector.
    Schedule,
    /// tokio-cron-scheduler, in each replica.
    TokioCron,
    /// tokio-cron-scheduler in each replica, but a run does nothing unless its replica leads.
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
    /// How many jobs the replica has.
    jobs: usize,
    /// The endpoint of the shared store. Without an endpoint, the replica has an embedded engine.
    endpoint: Option<String>,
}

/// The start of one run of a job.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Start {
    /// The Unix time, in seconds, for which the run was scheduled. tokio-cron-scheduler does not report that time, so
    /// its runs count as due in the second in which they start.
    pub(super) due: u64,
    /// The seconds from `due` to the start.
    pub(super) late: f64,
    /// The ID of the replica's process.
    pub(super) process: u32,
    /// The fencing token of the leader. `None` without an election.
    pub(super) term: Option<u64>,
}

impl Start {
    /// A run that begins at this moment, outside an election. Without `due`, the run counts as due in this second.
    fn now(due: Option<SystemTime>) -> Self {
        let since_1970 = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let now = since_1970(wall_clock());
        let due = due.map_or(now, since_1970).as_secs();
        Self { due, late: now.as_secs_f64() - due as f64, process: std::process::id(), term: None }
    }

    fn in_term(self, fencing_token: u64) -> Self {
        Self { term: Some(fencing_token), ..self }
    }

    fn print(self) {
        println!("{}", json!(self));
    }
}

pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;

    let Options { scheduler, jobs, endpoint } = options;
    match scheduler {
        Scheduler::Schedule => run_schedule(&elector(endpoint).await?, jobs).await,
        Scheduler::TokioCronOnLeader => run_cron_on_leader(&elector(endpoint).await?, jobs).await,
        Scheduler::TokioCron => {
            start_cron(jobs, || Start::now(None).print()).await?;
            pending().await
        }
    }
}

async fn elector(endpoint: Option<String>) -> anyhow::Result<Elector> {
    let builder = match endpoint {
        Some(endpoint) => LockClient::builder(&sdk::client(&endpoint), LOCKS.name),
        None => LockClient::embedded(&Embedded::in_memory()?, LOCKS.name),
    };
    let locks = builder.timing(Timing::aggressive()).build().await?;
    Ok(Elector::builder(&locks, ELECTION).build()?)
}

async fn run_schedule(elector: &Elector, jobs: usize) -> anyhow::Result<()> {
    let catch_up = CatchUp::All { within: Duration::MAX, at_most: 1_000 };
    let mut builder = Schedule::builder(elector);
    for number in 0..jobs {
        let job = Job::cron(format!("job-{number}"), EACH_SECOND).at_most_once().catch_up(catch_up);
        builder = builder.job(job, |run: Run| {
            Start::now(Some(run.scheduled_at())).in_term(run.fencing_token()).print();
            async { Ok(()) }
        });
    }

    Ok(builder.build()?.run().await?)
}

async fn run_cron_on_leader(elector: &Elector, jobs: usize) -> anyhow::Result<()> {
    let candidate = elector.clone();
    let run_if_leader = move || {
        if let Some(leadership) = candidate.leadership() {
            Start::now(None).in_term(leadership.fencing_token()).print();
        }
    };
    start_cron(jobs, run_if_leader).await?;

    let lead = async |leadership: Leadership| {
        leadership.cancelled().await;
        Ok(())
    };
    Ok(elector.run(lead).await?)
}

/// Starts tokio-cron-scheduler with jobs that each call `work` once per second.
async fn start_cron(jobs: usize, work: impl Fn() + Clone + Send + Sync + 'static) -> anyhow::Result<()> {
    let scheduler = JobScheduler::new().await?;
    for _ in 0..jobs {
        let work = work.clone();
        let job = tokio_cron_scheduler::Job::new_async(EACH_SECOND, move |_, _| {
            work();
            Box::pin(async {})
        })?;
        scheduler.add(job).await?;
    }

    Ok(scheduler.start().await?)
}
