//! Random jobs go through deploys, handoffs, cancellations and outages. Their work keeps a ledger of what it has really
//! done, and the schedule's results, alerts and log must agree with that ledger.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use dynamo_elector::schedule::{Delivery, JobFailure, RunState};
use fastrand::Rng;
use futures::future::join_all;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::stop_checks::{Check, Returns};
use super::*;
use crate::support::{Lines, millis, simulated, slow};

const JOBS: usize = 12;
const EVENTS: usize = 6;

/// A job that runs once.
#[derive(Debug, Clone, Copy)]
struct RandomJob {
    due_second: u64,
    delivery: Delivery,
    /// The first worker takes all steps, and the others fewer. Each stops by itself if its check fails.
    workers: u32,
    steps: u32,
    check: Check,
    returns: Returns,
    clean_up_ms: u64,
    /// Whether the job calls `ensure` again after its clean-up.
    checks_again: bool,
    calls_finished: bool,
}

impl RandomJob {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            due_second: rng.u64(1..50),
            delivery: if rng.bool() { Delivery::AtLeastOnce } else { Delivery::AtMostOnce },
            workers: rng.u32(1..=4),
            steps: rng.u32(2..40),
            // Only `ensure` fails in an outage that the term survives, so it is drawn more often.
            check: if rng.u8(..3) == 0 { Check::Ensure } else { rng.choice(Check::ALL).unwrap() },
            returns: rng.choice(Returns::ALL).unwrap(),
            clean_up_ms: rng.choice([0, 2_000, 4_000]).unwrap(),
            checks_again: rng.bool(),
            calls_finished: rng.bool(),
        }
    }
}

/// How the schedule of all replicas tells of failures.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Reports {
    OnFailure,
    LogOnly,
}

/// What has really happened to the run of one job.
#[derive(Debug, Clone, Default)]
struct Entry {
    attempts: u32,
    has_finished: bool,
    is_cancelled: bool,
    /// Whether a check has passed after the work had stopped for a failed one.
    has_passed_later_check: bool,
    /// The process in which the run has stopped early or was dropped, if that process was being replaced by a deploy.
    stopped_in_deploy_of: Option<usize>,
    /// The processes that have delivered an alert about the run before they exited.
    alerted_by: Vec<usize>,
    /// How often the log says that the run has ended without success.
    times_logged: usize,
}

#[derive(Clone)]
struct Ledger(Arc<Mutex<Vec<Entry>>>);

impl Ledger {
    fn update(&self, job: usize, change: impl FnOnce(&mut Entry)) {
        change(&mut self.0.lock().unwrap()[job]);
    }
}

/// One replica, from its start until a deploy replaces it.
struct Process {
    number: usize,
    ledger: Ledger,
    is_replaced: AtomicBool,
    has_exited: AtomicBool,
    /// Until when the process can't reach DynamoDB, and what happens to its requests meanwhile.
    outage: Mutex<(Instant, Fault)>,
}

/// Notes in the ledger if a deploy drops an attempt. If an outage may have ended the term, the next leader reports it.
struct Attempt<'a> {
    process: &'a Process,
    job: usize,
    has_returned: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Process { number, ledger, is_replaced, outage, .. } = self.process;
        let (outage_until, _) = *outage.lock().unwrap();
        let had_recent_outage = Instant::now() < outage_until + SECOND * 10;
        if !self.has_returned && is_replaced.load(SeqCst) && !had_recent_outage {
            ledger.update(self.job, |entry| entry.stopped_in_deploy_of = Some(*number));
        }
    }
}

impl Process {
    fn start(
        number: usize,
        locks: &TestClient,
        jobs: &[RandomJob],
        reports: Reports,
        ledger: &Ledger,
    ) -> (Arc<Self>, ServiceHandle) {
        let process = Arc::new(Self {
            number,
            ledger: ledger.clone(),
            is_replaced: AtomicBool::new(false),
            has_exited: AtomicBool::new(false),
            outage: Mutex::new((Instant::now(), Fault::Deliver)),
        });
        let network = Arc::clone(&process);
        locks.faults.set(move |call| network.fault(call));

        let mut builder = Schedule::builder(&new_elector(locks));
        if reports == Reports::OnFailure {
            let alerter = Arc::clone(&process);
            builder = builder.on_failure(move |failure| Arc::clone(&alerter).alert(failure));
        }
        for (index, job) in jobs.iter().copied().enumerate() {
            let worker = Arc::clone(&process);
            let settings = Job::once(format!("{index:02}"), at_second(job.due_second)).delivery(job.delivery);
            builder = builder.job(settings, move |run| Arc::clone(&worker).work(index, job, run));
        }

        let (_, service) = start_schedule(builder);
        (process, service)
    }

    fn fault(&self, call: &Call) -> Fault {
        let (until, fault) = self.outage.lock().unwrap().clone();
        if self.has_exited.load(SeqCst) {
            Fault::LoseRequest
        } else if Instant::now() < until {
            fault
        } else if writes_job(call) {
            // The process can exit before this response.
            slow(0, 8)
        } else {
            Fault::Deliver
        }
    }

    async fn work(self: Arc<Self>, index: usize, job: RandomJob, run: Run) -> WorkResult {
        self.ledger.update(index, |entry| entry.attempts += 1);

        let mut attempt = Attempt { process: &self, job: index, has_returned: false };
        let workers = (0..job.workers).map(|worker| job.check.take_steps(&run, job.steps.div_ceil(worker + 1)));
        let Some(error) = join_all(workers).await.into_iter().find_map(Result::err) else {
            attempt.has_returned = true;
            self.ledger.update(index, |entry| entry.has_finished = true);
            if job.calls_finished {
                run.finished();
            }
            return Ok(());
        };

        if job.clean_up_ms > 0 {
            sleep(job.clean_up_ms).await;
        }
        if job.checks_again && run.ensure(SECOND).is_ok() {
            self.ledger.update(index, |entry| entry.has_passed_later_check = true);
        }
        attempt.has_returned = true;
        let has_time_left = !run.leadership().hard_limit_in().is_zero();
        if self.is_replaced.load(SeqCst) && has_time_left {
            self.ledger.update(index, |entry| entry.stopped_in_deploy_of = Some(self.number));
        }
        job.returns.after(error)
    }

    async fn alert(self: Arc<Self>, failure: JobFailure) {
        sleep(2_000).await;
        if !self.has_exited.load(SeqCst) {
            self.ledger.update(failure.job.parse().unwrap(), |entry| entry.alerted_by.push(self.number));
        }
    }

    async fn exit_after_shutdown(self: Arc<Self>, service: ServiceHandle, locks: LockClient) {
        self.is_replaced.store(true, SeqCst);
        service.shutdown().await.unwrap();
        self.has_exited.store(true, SeqCst);
        locks.fail_keeper();
    }
}

/// Runs two replicas through random events, and then until all runs have ended. Returns the jobs' final statuses.
async fn run_through_events(rng: &mut Rng, jobs: &[RandomJob], reports: Reports, ledger: &Ledger) -> Vec<JobStatus> {
    let operator = scheduler().await;
    let admin = ScheduleAdmin::new(&operator, "e").unwrap();
    let mut clients = Vec::new();
    for seed in 2..4 + EVENTS as u64 {
        clients.push(operator.peer(seed).await);
    }

    let mut new_processes =
        clients.iter().enumerate().map(|(number, locks)| Process::start(number, locks, jobs, reports, ledger));
    let mut replicas: Vec<_> = new_processes.by_ref().take(2).collect();
    let mut background = JoinSet::new();

    for _ in 0..EVENTS {
        sleep(rng.u64(1_000..15_000)).await;
        let leader = replicas.iter().position(|(_, service)| service.elector().leadership().is_some()).unwrap_or(0);

        match rng.u8(..6) {
            0 | 1 => {
                let (process, service) = std::mem::replace(&mut replicas[leader], new_processes.next().unwrap());
                let locks = LockClient::clone(&clients[process.number]);
                background.spawn(process.exit_after_shutdown(service, locks));
            }
            2 => {
                let elector = replicas[leader].1.elector().clone();
                background.spawn(async move { _ = elector.hand_off().await });
            }
            3 => {
                let statuses = admin.jobs().await.unwrap();
                let running: Vec<_> = (0..statuses.len()).filter(|job| !statuses[*job].open.is_empty()).collect();
                let job = rng.choice(running).unwrap_or_else(|| rng.usize(..JOBS));
                let cancellation = admin.cancel(&format!("{job:02}")).await.unwrap();
                ledger.update(job, |entry| entry.is_cancelled |= !cancellation.runs.is_empty());
            }
            _ => {
                let lengths_ms = rng.choice([0..=7_000, 4_000..=5_000, 0..=30_000]).unwrap();
                let until = Instant::now() + millis(rng.u64(lengths_ms));
                let fault = rng.choice([Fault::LoseRequest, Fault::LoseResponse, Fault::Throttle]).unwrap();
                let affected = if rng.bool() { &replicas[..] } else { &replicas[leader..=leader] };
                for (process, _) in affected {
                    *process.outage.lock().unwrap() = (until, fault.clone());
                }
            }
        }
    }

    within(60_000, background.join_all()).await;
    within(1_000_000, wait_for_all_results(&admin)).await;
    // A leader may still be in an outage, with a result that it has not reported yet.
    sleep(40_000).await;
    admin.jobs().await.unwrap()
}

async fn wait_for_all_results(admin: &ScheduleAdmin) {
    while admin.jobs().await.unwrap().iter().any(|job| job.past.is_empty()) {
        sleep(20_000).await;
    }
}

fn assert_result_agrees(job: RandomJob, reports: Reports, entry: &Entry, state: RunState) {
    if state == RunState::Succeeded {
        assert!(entry.has_finished, "an unfinished run counts as a success");
    }
    if job.delivery == Delivery::AtMostOnce {
        assert_in_range("the attempts of an at-most-once run", entry.attempts, ..=1);
    }
    if entry.is_cancelled {
        return;
    }

    if job.delivery == Delivery::AtLeastOnce {
        assert_eq!(state, RunState::Succeeded, "an at-least-once run is lost");
    } else if !entry.has_finished {
        assert_in_range("the log lines about an unfinished run", entry.times_logged, 1..);
        if reports == Reports::LogOnly {
            return;
        }
        assert!(!entry.alerted_by.is_empty(), "no alert about an unfinished run has arrived");
        if let Some(process) = entry.stopped_in_deploy_of {
            assert!(entry.alerted_by.contains(&process), "the process has exited before its alert");
        }
    }
}

/// Returns the ledger's entries.
async fn check_seed(seed: u64) -> Vec<Entry> {
    let mut rng = Rng::with_seed(seed);
    let jobs: Vec<_> = (0..JOBS).map(|_| RandomJob::draw(&mut rng)).collect();
    let ledger = Ledger(Arc::new(Mutex::new(vec![Entry::default(); JOBS])));

    let reports = if seed.is_multiple_of(2) { Reports::OnFailure } else { Reports::LogOnly };
    let (lines, _guard) = Lines::record();

    let statuses = run_through_events(&mut rng, &jobs, reports, &ledger).await;

    for line in lines.text().lines().filter(|line| line.contains("run ended without success")) {
        let (_, job) = line.split_once(" job=").unwrap();
        ledger.update(job[..2].parse().unwrap(), |entry| entry.times_logged += 1);
    }
    let entries = ledger.0.lock().unwrap().clone();
    assert_eq!(statuses.len(), JOBS);
    for ((job, entry), status) in jobs.iter().zip(&entries).zip(statuses) {
        let _case = case!(seed, reports, job, entry, status);
        assert_result_agrees(*job, reports, entry, status.past[0].state);
    }
    entries
}

fn check_seeds(seeds: std::ops::Range<u64>) {
    let entries: Vec<Entry> = seeds.flat_map(|seed| simulated(seed, check_seed)).collect();

    let count = |what: &str, is_counted: fn(&Entry) -> bool| {
        let number = entries.iter().filter(|entry| is_counted(entry)).count();
        println!("{number} of {} runs {what}", entries.len());
        assert_ne!(number, 0, "no run {what}");
    };
    count("were repeated", |entry| entry.attempts > 1);
    count("were reported", |entry| !entry.alerted_by.is_empty());
    count("were cancelled", |entry| entry.is_cancelled);
    count("passed a check after a failed one", |entry| entry.has_passed_later_check);
    count("stopped in a deploy", |entry| entry.stopped_in_deploy_of.is_some());
}

#[test]
fn results_and_alerts_of_random_jobs_agree_with_their_work() {
    check_seeds(0..6);
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn results_and_alerts_of_many_random_jobs_agree_with_their_work() {
    check_seeds(6..100);
}
