//! This crate's schedule beside tokio-cron-scheduler: replicas under the same faults, and many jobs in one process.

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
/// After the last fault, so that late runs are seen too.
const SETTLE_SECONDS: u64 = 10;
/// More than a start and a failover take.
const PATIENCE: Duration = Duration::from_secs(60);
const MANY_JOBS: usize = 100;
const MANY_JOBS_SECONDS: u64 = 15;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// How long replicas are killed and frozen.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Chooses the faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    println!("A job each second, {REPLICAS} replicas that are killed and frozen:\n");
    let rows = Scheduler::value_variants().iter().map(|scheduler| run_with_faults(*scheduler, options));
    let rows = futures::future::try_join_all(rows).await?;
    let head = ["scheduler", "faults", "terms", "due", "run more than once", "left out", "reported", "latest start"];
    println!("{}", grid(&head, &rows));
    println!("{MANY_JOBS} jobs each second for {MANY_JOBS_SECONDS} s, in one process:\n");
    let rows = [run_many_jobs(Scheduler::Schedule).await?, run_many_jobs(Scheduler::TokioCron).await?];
    println!("{}", grid(&["scheduler", "runs", "late, p50", "late, p99", "memory", "its growth"], &rows));
    Ok(())
}

/// The replicas of one scheduler, and the runs that they have started.
struct Fleet {
    /// The same for each replica.
    arguments: Vec<String>,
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

    /// Waits until a run that was due at this second or later has started. Returns the second of the latest one.
    async fn wait_for(&self, due: u64) -> anyhow::Result<u64> {
        let mut starts = self.starts.clone();
        let latest = |starts: &[Start]| starts.last().map_or(0, |start| start.due);
        let found = timeout(PATIENCE, starts.wait_for(|starts| latest(starts) >= due)).await;
        Ok(latest(&found.context("no job runs")??))
    }
}

/// Returns the scheduler's row of the table.
async fn run_with_faults(scheduler: Scheduler, options: &Options) -> anyhow::Result<Vec<String>> {
    let network = Network::start(ROUND_TRIP, &[(LOCKS, None)]).await?;
    let access = network.endpoint();
    let endpoint = access.url();
    let fleet = Fleet::new(scheduler, 1, Some(&endpoint))?;
    let mut replicas = (0..REPLICAS).map(|_| fleet.start_replica()).collect::<anyhow::Result<Vec<_>>>()?;
    let first = fleet.wait_for(1).await? + 1;
    let mut random = fastrand::Rng::with_seed(options.seed);
    let (mut faults, mut left) = (0, Duration::from_secs(options.seconds));
    loop {
        let (pause, length) = (random.u64(3_000..8_000), random.u64(1_000..6_000));
        let (pause, length) = (Duration::from_millis(pause), Duration::from_millis(length));
        let Some(rest) = left.checked_sub(pause + length) else { break };
        (faults, left) = (faults + 1, rest);
        sleep(pause).await;
        // The replica that started the latest run: if there is a leader, it is the leader.
        let latest = fleet.starts.borrow().last().map(|start| start.process);
        let index = replicas.iter().position(|replica| replica.id() == latest).unwrap_or_default();
        let replica = &mut replicas[index];
        if random.bool() {
            replica.kill().await?;
            sleep(length).await;
            *replica = fleet.start_replica()?;
        } else {
            kill_process(pid(replica)?, Signal::STOP)?;
            sleep(length).await;
            kill_process(pid(replica)?, Signal::CONT)?;
        }
    }
    fleet.wait_for(first + options.seconds + SETTLE_SECONDS).await?;
    for replica in &mut replicas {
        replica.kill().await?;
    }
    let starts = fleet.starts.borrow().clone();
    let (ran, repeated) = count_runs(&starts, first..first + options.seconds);
    let due = usize::try_from(options.seconds)?;
    let locks = LockClient::builder(&sdk::client(&endpoint), LOCKS).build().await?;
    let jobs = ScheduleAdmin::new(&locks, ELECTION)?.jobs().await?;
    // The record of the job also counts occurrences that no replica has started. tokio-cron-scheduler has no record.
    let known: u64 = jobs.iter().map(|job| job.runs + job.open.len() as u64 + job.missed).sum();
    let reported = usize::try_from(known)?.saturating_sub(count_runs(&starts, 0..u64::MAX).0).min(due - ran);
    let terms = starts.iter().filter_map(|start| start.term).collect::<BTreeSet<_>>().len();
    let latest = starts.iter().map(|start| start.late).fold(0.0, f64::max);
    let counts = [faults, terms, due, repeated, due - ran, reported].map(|count| count.to_string());
    Ok([&[scheduler.name()], &counts[..], &[format!("{latest:.1} s")]].concat())
}

fn pid(child: &Child) -> anyhow::Result<Pid> {
    let id = child.id().context("the process ended")?;
    Pid::from_raw(i32::try_from(id)?).context("no process")
}

/// How many occurrences of one job ran in a period, and how many of them more than once.
fn count_runs(starts: &[Start], period: Range<u64>) -> (usize, usize) {
    let mut runs = BTreeMap::<u64, usize>::new();
    for start in starts.iter().filter(|start| period.contains(&start.due)) {
        *runs.entry(start.due).or_default() += 1;
    }
    (runs.len(), runs.values().filter(|count| **count > 1).count())
}

/// Returns the scheduler's row of the table.
async fn run_many_jobs(scheduler: Scheduler) -> anyhow::Result<Vec<String>> {
    // tokio-cron-scheduler polls each half second. So the moment of its start decides how late its runs are.
    sleep(Duration::from_millis(fastrand::u64(0..1_000))).await;
    let fleet = Fleet::new(scheduler, MANY_JOBS, None)?;
    let process = fleet.start_replica()?;
    let memory = || anyhow::Ok(Usage::of(pid(&process)?)?.resident_bytes / f64::from(1 << 20));
    // This crate creates the records of the jobs in the first seconds.
    let first = fleet.wait_for(1).await? + 4;
    fleet.wait_for(first).await?;
    let before = memory()?;
    let end = first + MANY_JOBS_SECONDS;
    fleet.wait_for(end + 1).await?;
    let after = memory()?;
    let starts = fleet.starts.borrow().clone();
    let measured = starts.iter().filter(|start| (first..end).contains(&start.due));
    let late = Summary::of(&measured.map(|start| start.late * 1e3).collect::<Vec<_>>());
    let times = [late.p50, late.p99].map(|millis| format!("{millis:.0} ms"));
    let sizes = [after, after - before].map(|size| format!("{size:.1} MiB"));
    Ok([&[scheduler.name(), late.count.to_string()], &times[..], &sizes[..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn occurrences_are_counted_once_and_within_the_period() {
        let starts = [9, 10, 12, 12, 12, 14].map(|due| Start { due, late: 0.1, process: 1, term: None });
        assert_eq!(count_runs(&starts, 10..14), (2, 1));
        assert_eq!(count_runs(&starts, 0..u64::MAX), (4, 1));
    }
}
