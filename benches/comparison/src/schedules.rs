//! Compares dynamo-elector's scheduler with tokio-cron-scheduler in two set-ups: several replicas under the same
//! faults, and many jobs in one process.

pub(crate) mod replica;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, PipeWriter};
use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, ValueEnum};
use dynamo_elector::LockClient;
use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector_rig::sdk;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::network::Network;
use crate::peer::Usage;
use crate::peer::kind::LOCKS;
use crate::report::table::grid;
use crate::statistics::Summary;
use replica::{ELECTION, Scheduler, Start};

const REPLICAS: usize = 3;
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// How long the replicas keep running after the period with faults, so that late runs are counted too.
const SETTLE_SECONDS: u64 = 10;
/// The timeout of a wait for a run. It is longer than a replica's startup or a failover.
const TIMEOUT: Duration = Duration::from_secs(60);
const MILLIS_BETWEEN_FAULTS: Range<u64> = 3_000..8_000;
const MILLIS_OF_FAULT: Range<u64> = 1_000..6_000;

const MANY_JOBS: usize = 100;
const MANY_JOBS_SECONDS: u64 = 15;
/// dynamo-elector creates the records of the jobs during this time, which is not measured.
const WARM_UP_SECONDS: u64 = 4;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The length of the period during which replicas are killed and frozen.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The seed from which the faults are drawn.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    println!("A job each second, {REPLICAS} replicas that are killed and frozen:\n");
    let runs = Scheduler::value_variants().iter().map(|scheduler| run_with_faults(*scheduler, options));
    let rows = futures::future::try_join_all(runs).await?;
    let head = ["scheduler", "faults", "terms", "due", "run more than once", "left out", "reported", "latest start"];
    println!("{}", grid(&head, &rows));

    println!("{MANY_JOBS} jobs each second for {MANY_JOBS_SECONDS} s, in one process:\n");
    let rows = [run_many_jobs(Scheduler::Schedule).await?, run_many_jobs(Scheduler::TokioCron).await?];
    println!("{}", grid(&["scheduler", "runs", "late, p50", "late, p99", "memory", "its growth"], &rows));
    Ok(())
}

/// The replicas of one scheduler, and the runs that they have started.
struct Fleet {
    /// The arguments with which each replica starts.
    arguments: Vec<String>,
    /// The standard output of all replicas.
    output: PipeWriter,
    starts: watch::Receiver<Vec<Start>>,
}

impl Fleet {
    fn new(scheduler: Scheduler, jobs: usize, endpoint: Option<&str>) -> anyhow::Result<Self> {
        let (input, output) = std::io::pipe()?;
        let (sender, starts) = watch::channel(Vec::new());
        std::thread::spawn(move || {
            for line in BufReader::new(input).lines().map_while(Result::ok) {
                match serde_json::from_str(&line) {
                    Ok(start) => sender.send_modify(|starts| starts.push(start)),
                    Err(error) => eprintln!("not a start, {error}: {line}"),
                }
            }
        });

        let mut arguments = vec!["replica".to_owned(), scheduler.name(), jobs.to_string()];
        arguments.extend(endpoint.map(str::to_owned));
        Ok(Self { arguments, output, starts })
    }

    fn start_replica(&self) -> anyhow::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(&self.arguments).stdout(self.output.try_clone()?).kill_on_drop(true);
        Ok(command.spawn()?)
    }

    /// Waits for the first run. Returns the second at which the latest run was due.
    async fn wait_for_first_run(&self) -> anyhow::Result<u64> {
        self.wait_for_run_due_at(1).await
    }

    /// Waits until a run has started that was due at `second` or later. Returns the second at which the latest run was
    /// due.
    async fn wait_for_run_due_at(&self, second: u64) -> anyhow::Result<u64> {
        let mut receiver = self.starts.clone();
        let latest_due = |starts: &[Start]| starts.last().map_or(0, |start| start.due);

        let started = receiver.wait_for(|starts| latest_due(starts) >= second);
        let starts = timeout(TIMEOUT, started).await.context("no job runs")??;
        Ok(latest_due(&starts))
    }
}

/// Runs one job on several replicas under faults. Returns the scheduler's row of the printed results.
async fn run_with_faults(scheduler: Scheduler, options: &Options) -> anyhow::Result<Vec<String>> {
    const JOBS: usize = 1;

    let network = Network::start(ROUND_TRIP, &[LOCKS]).await?;
    let endpoint = network.endpoint();
    let url = endpoint.url();
    let fleet = Fleet::new(scheduler, JOBS, Some(&url))?;
    let mut replicas = (0..REPLICAS).map(|_| fleet.start_replica()).collect::<anyhow::Result<Vec<_>>>()?;
    let first_second = fleet.wait_for_first_run().await? + 1;
    let measured_seconds = first_second..first_second + options.seconds;

    let faults = inject_faults(&fleet, &mut replicas, options).await?;
    fleet.wait_for_run_due_at(measured_seconds.end + SETTLE_SECONDS).await?;
    for replica in &mut replicas {
        replica.kill().await?;
    }

    let starts = fleet.starts.borrow().clone();
    let due = usize::try_from(options.seconds)?;
    let occurrences = Occurrences::count(&starts, measured_seconds);
    let left_out = due - occurrences.ran;

    // `reported` is how many of the scheduled runs that no replica has started are accounted for in the job's record.
    let ever_ran = Occurrences::count(&starts, 0..u64::MAX).ran;
    let reported = recorded_occurrences(&url).await?.saturating_sub(ever_ran).min(left_out);

    let terms: BTreeSet<u64> = starts.iter().filter_map(|start| start.term).collect();
    let latest_start = starts.iter().map(|start| start.late).fold(0.0, f64::max);
    Ok(vec![
        scheduler.name(),
        faults.to_string(),
        terms.len().to_string(),
        due.to_string(),
        occurrences.repeated.to_string(),
        left_out.to_string(),
        reported.to_string(),
        format!("{latest_start:.1} s"),
    ])
}

/// Kills or freezes one replica after another, for at most `options.seconds`. Returns the number of faults.
async fn inject_faults(fleet: &Fleet, replicas: &mut [Child], options: &Options) -> anyhow::Result<usize> {
    let mut random = fastrand::Rng::with_seed(options.seed);
    let mut time_left = Duration::from_secs(options.seconds);
    let mut faults = 0;

    loop {
        let pause = Duration::from_millis(random.u64(MILLIS_BETWEEN_FAULTS));
        let length = Duration::from_millis(random.u64(MILLIS_OF_FAULT));
        if pause + length > time_left {
            return Ok(faults);
        }
        time_left -= pause + length;
        faults += 1;
        sleep(pause).await;

        // The fault hits the replica that started the latest run, which is the leader if the scheduler has a leader.
        let latest_process = fleet.starts.borrow().last().map(|start| start.process);
        let index = replicas.iter().position(|replica| replica.id() == latest_process).unwrap_or_default();
        let replica = &mut replicas[index];

        let is_crash = random.bool();
        if is_crash {
            replica.kill().await?;
            sleep(length).await;
            *replica = fleet.start_replica()?;
        } else {
            kill_process(pid(replica)?, Signal::STOP)?;
            sleep(length).await;
            kill_process(pid(replica)?, Signal::CONT)?;
        }
    }
}

fn pid(child: &Child) -> anyhow::Result<Pid> {
    let id = child.id().context("the process ended")?;
    Pid::from_raw(i32::try_from(id)?).context("no process")
}

/// The number of ended, unfinished and missed runs in the records of the jobs. tokio-cron-scheduler has no records.
async fn recorded_occurrences(url: &str) -> anyhow::Result<usize> {
    let locks = LockClient::builder(&sdk::client(url), LOCKS.name).build().await?;
    let jobs = ScheduleAdmin::new(&locks, ELECTION)?.jobs().await?;

    let recorded: u64 = jobs.iter().map(|job| job.runs + job.open.len() as u64 + job.missed).sum();
    Ok(usize::try_from(recorded)?)
}

/// Counts the occurrences (scheduled times) of one job within a period.
#[derive(Debug, PartialEq)]
struct Occurrences {
    /// How many occurrences ran at least once.
    ran: usize,
    /// How many occurrences ran more than once.
    repeated: usize,
}

impl Occurrences {
    fn count(starts: &[Start], period: Range<u64>) -> Self {
        let mut runs_by_second = BTreeMap::<u64, usize>::new();
        for start in starts.iter().filter(|start| period.contains(&start.due)) {
            *runs_by_second.entry(start.due).or_default() += 1;
        }
        Self { ran: runs_by_second.len(), repeated: runs_by_second.values().filter(|runs| **runs > 1).count() }
    }
}

/// Runs many jobs in one process without faults. Returns the scheduler's row of the printed results.
async fn run_many_jobs(scheduler: Scheduler) -> anyhow::Result<Vec<String>> {
    // The process starts at a random moment. tokio-cron-scheduler polls each half second, so the moment of its start
    // decides how late its runs are.
    sleep(Duration::from_millis(fastrand::u64(0..1_000))).await;
    let fleet = Fleet::new(scheduler, MANY_JOBS, None)?;
    let process = fleet.start_replica()?;
    let first_second = fleet.wait_for_first_run().await? + WARM_UP_SECONDS;
    let measured_seconds = first_second..first_second + MANY_JOBS_SECONDS;

    fleet.wait_for_run_due_at(measured_seconds.start).await?;
    let mib_before = Usage::of(pid(&process)?)?.resident_mib();
    fleet.wait_for_run_due_at(measured_seconds.end + 1).await?;
    let mib_after = Usage::of(pid(&process)?)?.resident_mib();

    let starts = fleet.starts.borrow().clone();
    let measured = starts.iter().filter(|start| measured_seconds.contains(&start.due));
    let delays_ms: Vec<f64> = measured.map(|start| start.late * 1e3).collect();
    let delay_ms = Summary::of(&delays_ms);
    Ok(vec![
        scheduler.name(),
        delay_ms.count.to_string(),
        format!("{:.0} ms", delay_ms.p50),
        format!("{:.0} ms", delay_ms.p99),
        format!("{mib_after:.1} MiB"),
        format!("{:.1} MiB", mib_after - mib_before),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn occurrences_are_counted_once_and_within_the_period() {
        let starts = [9, 10, 12, 12, 12, 14].map(|due| Start { due, late: 0.1, process: 1, term: None });

        assert_eq!(Occurrences::count(&starts, 10..14), Occurrences { ran: 2, repeated: 1 });
        assert_eq!(Occurrences::count(&starts, 0..u64::MAX), Occurrences { ran: 4, repeated: 1 });
    }
}
