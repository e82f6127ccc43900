//! Many locks on one client, each with its own heartbeat schedule, and many jobs of one schedule.
//!
//! The test prints how late heartbeats and runs were, and fails only if a lock is lost or a heartbeat or a run is
//! missing. The test runs only on Linux.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::interceptors::BeforeSerializationInterceptorContextRef;
use aws_sdk_dynamodb::config::{ConfigBag, Intercept};
use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{BoxError, Elector, Embedded, Lock, LockClient, Timing};
use dynamo_elector_rig::clock::{instant, wall_clock};
use futures::StreamExt;

/// The latency in each direction.
const ONE_WAY: Duration = Duration::from_millis(10);

/// How many heartbeats of a lock, or runs of a job, may fall outside the measured time at its start and its end.
const MISSING_AT_EDGES: f64 = 2.0;

/// For each key, the times at which the heartbeats were sent.
type HeartbeatTimes = BTreeMap<String, Vec<Instant>>;

fn main() {
    // The jobs run first. Otherwise the schedule would reuse memory that the locks have freed, and its memory usage
    // would appear too low.
    run_jobs();
    hold_locks();
}

fn number_from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn percentile<T: Copy>(sorted: &[T], percent: usize) -> T {
    sorted[(sorted.len() - 1) * percent / 100]
}

/// Holds `LOAD_LOCKS` locks for `LOAD_SECONDS`.
fn hold_locks() {
    let count = number_from_env("LOAD_LOCKS", 200);
    let duration = Duration::from_secs(number_from_env("LOAD_SECONDS", 60));
    let engine = Embedded::in_memory().unwrap();
    let faults = Faults::none();
    let timing = Timing::default();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let heartbeats = delay_requests_and_record_writes(&faults);

    let held = runtime.block_on(async {
        let builder = LockClient::builder(&engine.client_with_faults(&faults), "locks");
        let locks = builder.share_http_client(true).create_table().timing(timing).build().await.unwrap();
        let held = acquire_locks(&locks, count).await;
        // The writes so far are discarded, because they include the acquisitions, which are not heartbeats.
        heartbeats.lock().unwrap().clear();

        let start = instant();
        while start.elapsed() < duration {
            let lost = held.iter().filter(|lock| !lock.is_valid() || lock.end_reason().is_some()).count();
            assert_eq!(lost, 0, "locks were lost after {:?}", start.elapsed());
            assert_eq!(locks.held().len(), held.len());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        held
    });

    let heartbeats = std::mem::take(&mut *heartbeats.lock().unwrap());
    assert_eq!(heartbeats.len(), held.len(), "each lock must be renewed");

    let deviations = sorted_deviations(&heartbeats, timing.heartbeat());
    println!(
        "{count} locks, {duration:?}, {} heartbeats: \
         off their schedule by {:.1} % at p50, {:.1} % at p99, {:.1} % at most; none lost",
        deviations.len(),
        percentile(&deviations, 50) * 100.0,
        percentile(&deviations, 99) * 100.0,
        percentile(&deviations, 100) * 100.0
    );

    let required = duration.as_secs_f64() / timing.heartbeat().as_secs_f64() - MISSING_AT_EDGES;
    for (key, times) in &heartbeats {
        assert!(times.len() as f64 >= required, "{key} had {} heartbeats, and needs {required}", times.len());
    }
}

fn delay_requests_and_record_writes(faults: &Faults) -> Arc<Mutex<HeartbeatTimes>> {
    let heartbeats: Arc<Mutex<HeartbeatTimes>> = Arc::default();
    let log = Arc::clone(&heartbeats);

    faults.set(move |call| {
        let body: serde_json::Value = serde_json::from_str(&call.body).unwrap();
        if call.operation == "UpdateItem"
            && let Some(key) = body["Key"]["key"]["S"].as_str()
        {
            log.lock().unwrap().entry(key.to_owned()).or_default().push(instant());
        }
        Fault::Delay { request: ONE_WAY, response: ONE_WAY }
    });
    heartbeats
}

async fn acquire_locks(locks: &LockClient, count: u64) -> Vec<Lock> {
    /// The concurrency is limited because an unoptimised build of the SDK takes seconds to send all acquisitions at
    /// once, and a lease lasts only ten seconds.
    const CONCURRENT_ACQUISITIONS: usize = 16;

    let acquisitions = (0..count).map(|number| async move {
        locks.try_acquire(format!("lock-{number}")).await.unwrap().expect("the lock is free")
    });
    futures::stream::iter(acquisitions).buffer_unordered(CONCURRENT_ACQUISITIONS).collect().await
}

/// How far each heartbeat was off its lock's schedule, as a share of the period. A lock's schedule starts with its
/// first heartbeat.
fn sorted_deviations(heartbeats: &HeartbeatTimes, period: Duration) -> Vec<f64> {
    let mut deviations = Vec::new();
    for times in heartbeats.values() {
        for (index, sent_at) in times.iter().enumerate().skip(1) {
            let due_after = period * u32::try_from(index).unwrap();
            let sent_after = sent_at.duration_since(times[0]);
            deviations.push(sent_after.abs_diff(due_after).as_secs_f64() / period.as_secs_f64());
        }
    }

    deviations.sort_by(f64::total_cmp);
    deviations
}

/// The resident memory of this process. The number is signed because the kernel can take pages back, which makes a
/// difference negative.
fn resident_kib() -> i64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Counts the requests of a client.
#[derive(Debug, Clone, Default)]
struct RequestCounter(Arc<AtomicUsize>);

impl Intercept for RequestCounter {
    fn name(&self) -> &'static str {
        "RequestCounter"
    }

    fn read_before_execution(
        &self,
        _: &BeforeSerializationInterceptorContextRef<'_>,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// Runs `LOAD_JOBS` jobs, each once per second, for `LOAD_SECONDS`.
fn run_jobs() {
    /// This time is not measured, because the schedule first creates each job's record, which takes an extra write.
    const WARM_UP: Duration = Duration::from_secs(3);

    let count = number_from_env("LOAD_JOBS", 25);
    let duration = Duration::from_secs(number_from_env("LOAD_SECONDS", 15));
    let engine = Embedded::in_memory().unwrap();
    // `testing::Faults` could count the requests too, but its request log would dominate the measured memory.
    let requests = RequestCounter::default();
    let client = Client::from_conf(engine.client().config().to_builder().interceptor(requests.clone()).build());
    let delays: Arc<Mutex<Vec<Duration>>> = Arc::default();
    let runtime = tokio::runtime::Runtime::new().unwrap();

    let jobs = runtime.block_on(async {
        let locks = LockClient::builder(&client, "locks").share_http_client(true).create_table().build().await.unwrap();
        let elector = Elector::builder(&locks, "jobs").build().unwrap();
        let kib_before = resident_kib();
        let schedule = schedule_that_records_delays(&elector, count, &delays);
        let service = schedule.start().unwrap();
        elector.wait_for_leadership().await.unwrap();
        tokio::time::sleep(WARM_UP).await;

        delays.lock().unwrap().clear();
        requests.0.store(0, Ordering::Relaxed);
        tokio::time::sleep(duration).await;

        let requests_per_second = requests.0.load(Ordering::Relaxed) as f64 / duration.as_secs_f64();
        let added_kib = resident_kib() - kib_before;
        println!("{requests_per_second:.0} requests a second, {added_kib} KiB more memory");

        let jobs = schedule.admin().jobs().await.unwrap();
        service.shutdown().await.unwrap();
        jobs
    });

    let mut delays = std::mem::take(&mut *delays.lock().unwrap());
    delays.sort_unstable();
    let runs = delays.len();
    let missed: u64 = jobs.iter().map(|job| job.missed).sum();
    println!(
        "{count} jobs each second for {duration:?}, {runs} runs: \
         late by {:?} at p50, {:?} at p99, {:?} at most; {missed} missed",
        percentile(&delays, 50),
        percentile(&delays, 99),
        percentile(&delays, 100)
    );

    let required = count as f64 * (duration.as_secs_f64() - MISSING_AT_EDGES);
    assert!(runs as f64 >= required, "the jobs had {runs} runs, and need {required}");
    assert_eq!(missed, 0, "no occurrence may be missed");
}

/// A schedule of `count` jobs that are due each second. Each run adds to `delays` how late it started.
fn schedule_that_records_delays(elector: &Elector, count: u64, delays: &Arc<Mutex<Vec<Duration>>>) -> Schedule {
    let mut builder = Schedule::builder(elector);
    for number in 0..count {
        let job = Job::every(format!("job-{number}"), Duration::from_secs(1)).at_most_once();
        let delays = Arc::clone(delays);
        builder = builder.job(job, move |run: Run| {
            delays.lock().unwrap().push(wall_clock().duration_since(run.scheduled_at()).unwrap_or_default());
            async { Ok(()) }
        });
    }
    builder.build().unwrap()
}
