//! Services in real time: what ends their processes, how they handle signals, and what they leave behind. Most tests
//! start a child process that runs a [`Scenario`].

mod scenarios;

use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::{
    Elector, Embedded, EndReason, ErrorKind, Leadership, LeadershipView, LockClient, Service, Timing, WorkResult,
};
use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::clock::instant;
use dynamo_elector_rig::sdk::{ShortLived, renewing_client};
use dynamo_elector_rig::server::Server;
use rustix::process::{Pid, Signal, kill_process};
use scenarios::Scenario;
use tokio::runtime::Runtime;

use crate::support::embedded_client;

const SCENARIO_VARIABLE: &str = "SERVICES_SCENARIO";
const ENDPOINT_VARIABLE: &str = "SERVICES_ENDPOINT";

/// The entry point of child processes, not a test itself.
#[test]
#[ignore = "started by the other tests"]
fn subprocess_entry_point() {
    let Ok(name) = std::env::var(SCENARIO_VARIABLE) else { return };
    let endpoint = std::env::var(ENDPOINT_VARIABLE).unwrap();
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();

    Runtime::new().unwrap().block_on(Scenario::from_name(&name).run(&endpoint));
}

/// A child process that runs a scenario.
struct Subprocess(Child);

impl Subprocess {
    /// Starts a scenario that uses its own embedded database instead of a server.
    fn start(scenario: Scenario) -> Self {
        Self::start_with_endpoint(scenario, "")
    }

    fn start_with_endpoint(scenario: Scenario, endpoint: &str) -> Self {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "services::subprocess_entry_point", "--include-ignored", "--nocapture"])
            .env(SCENARIO_VARIABLE, format!("{scenario:?}"))
            .env(ENDPOINT_VARIABLE, endpoint)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        Self(child.unwrap())
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Reads the standard output until a line contains `part`, and returns that line.
    #[track_caller]
    fn read_until(&mut self, part: &str) -> String {
        // The reader does not read ahead, so that later output stays in the pipe.
        let reader = BufReader::with_capacity(1, self.0.stdout.as_mut().unwrap());
        let mut earlier_lines = Vec::new();
        for line in reader.lines() {
            let line = line.unwrap();
            if line.contains(part) {
                return line;
            }
            earlier_lines.push(line);
        }
        panic!("the process has ended without printing {part:?}: {earlier_lines:?}");
    }

    /// Waits for the exit. Returns the exit status, and the unread standard output followed by the standard error.
    fn wait(self) -> (ExitStatus, String) {
        let output = self.0.wait_with_output().unwrap();
        let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        (output.status, text)
    }

    /// Waits for a successful exit, and returns the unread output.
    #[track_caller]
    fn wait_for_success(self) -> String {
        let (status, output) = self.wait();
        assert!(status.success(), "the process ended with {status}: {output}");
        output
    }
}

/// Work that blocks its thread cannot be dropped. With `abort_on_drain_timeout`, the library's background thread
/// therefore aborts the process after the drain timeout (R7).
#[test]
fn stuck_process_aborts_at_drain_timeout() {
    for scenario in [Scenario::StuckAfterShutdown, Scenario::StuckAfterPartition, Scenario::StuckInGuardedThread] {
        let _case = case!(scenario);
        let mut process = Subprocess::start(scenario);
        process.read_until("leading");

        let (status, output) = process.wait();

        assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}: {output}");
        assert_contains(&output, "work did not stop by the drain deadline: aborting the process");
        assert_lacks(&output, "woke up");
    }
}

/// A run is dropped at the hard limit, but threads and tasks that the run has started may go on. So the drop must not
/// hide from the elector that the work has not stopped.
#[test]
fn process_whose_job_outlasts_the_lease_aborts() {
    for scenario in [Scenario::JobOutlastsLease, Scenario::JobEndsAsItIsDropped] {
        let _case = case!(scenario);

        let (status, output) = Subprocess::start(scenario).wait();

        assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}: {output}");
        assert_contains(&output, "work did not stop by the drain deadline: aborting the process");
    }
}

#[test]
fn process_that_drains_in_time_is_not_aborted() {
    let output = Subprocess::start(Scenario::DrainInTime).wait_for_success();

    assert_contains(output, "stopped by itself");
}

#[test]
fn signal_drains_work_and_releases_lease() {
    for scenario in [Scenario::ShutdownOnSignal, Scenario::RunUntilSignal, Scenario::RunUntilSignalBesideAxum] {
        for signal in [Signal::TERM, Signal::INT] {
            let _case = case!(scenario, signal);
            let mut process = Subprocess::start(scenario);
            process.read_until("leading");

            process.signal(signal);

            let output = process.wait_for_success();
            let (_, after_drain) = output.split_once("drained").expect(&output);
            assert_contains(after_drain, "released: Some(Released)");
        }
    }
}

/// When a frozen process continues, its work may be polled before the library's background thread has fired the
/// cancellation token. So `Lock::guard` and `Leadership::guard` must check the lease themselves (R9).
#[test]
fn guarded_work_makes_no_step_after_its_process_was_stopped() {
    // Which thread runs first is a matter of chance, so the test uses several processes.
    let mut processes = Vec::new();
    for _ in 0..6 {
        let mut process = Subprocess::start(Scenario::WorkUnderGuards);
        process.read_until("working");
        std::thread::sleep(Duration::from_millis(50));
        process.signal(Signal::STOP);
        processes.push(process);
    }
    std::thread::sleep(Timing::aggressive().lease());

    // All processes exit before the first assertion, so that a failure leaves no frozen process behind.
    let mut exits = Vec::new();
    for process in processes {
        process.signal(Signal::CONT);
        exits.push(process.wait());
    }

    for (status, output) in exits {
        assert!(status.success(), "the process ended with {status}: {output}");
        assert_contains(&output, "both guards have failed");
        // The work may be polled once without the lease, because SIGSTOP may arrive after `guard()` has checked the
        // lease but before it polls the work.
        assert!(output.matches("a step without the lease").count() <= 1, "{output}");
    }
}

/// A frozen leader is replaced. After SIGCONT, only the cancellation token tells its work that the leadership is lost.
/// The work must then abort the task that it has spawned.
#[test]
fn work_stops_its_task_after_its_process_was_stopped() {
    let server = Server::start();
    let mut process = Subprocess::start_with_endpoint(Scenario::SpawnTask, &server.url());
    process.read_until("the task works");

    process.signal(Signal::STOP);
    let runtime = Runtime::new().unwrap();
    let _next_leadership = runtime.block_on(async {
        let client = renewing_client(&server.url(), &ShortLived::default());
        let locks = LockClient::builder(&client, "locks").build().await.unwrap();
        Elector::builder(&locks, "e").build().unwrap().campaign().await.unwrap()
    });
    let continued_at = instant();
    process.signal(Signal::CONT);

    let report = process.read_until("the task has");
    println!("{report:?} {:?} after SIGCONT", continued_at.elapsed());
    process.signal(Signal::KILL);
    process.wait();
    assert_eq!(report, "the task has stopped");
}

/// I8: after a shutdown no thread, task or connection is left, even if the store does not respond.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn shutdown_leaves_no_threads_or_connections() {
    let server = Server::start();

    let process = Subprocess::start_with_endpoint(Scenario::CleanShutdown, &server.url());
    assert_contains(process.wait_for_success(), "nothing is left");

    let mut process = Subprocess::start_with_endpoint(Scenario::CleanShutdownDuringOutage, &server.url());
    process.read_until("leading");
    server.hang();
    assert_contains(process.wait_for_success(), "nothing is left");
}

#[tokio::test(flavor = "multi_thread")]
async fn release_waits_for_guarded_blocking_work() {
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let sum = leadership.guard_blocking(|view| (1..=10).filter(|_| view.is_valid()).sum::<u32>()).await.unwrap();
    assert_eq!(sum, 55, "`guard_blocking` must return the result of work that had a valid view");

    // This work continues for 500 ms after it has noticed the end of the term and dropped its view.
    let (started, has_started) = tokio::sync::oneshot::channel();
    let slow_work = |view: LeadershipView| {
        started.send(()).unwrap();
        while view.ensure(Duration::ZERO).is_ok() {
            std::thread::sleep(Duration::from_millis(5));
        }
        drop(view);
        std::thread::sleep(Duration::from_millis(500));
    };
    let view = leadership.view();
    let guarded = tokio::spawn(async move { view.guard_blocking(slow_work).await });
    has_started.await.unwrap();

    let resigned_at = instant();
    leadership.resign().await;
    assert_in_range("the time until the release", resigned_at.elapsed(), Duration::from_millis(450)..);
    assert_eq!(guarded.await.unwrap().unwrap_err().kind(), ErrorKind::NotHeld);

    // A panic of the work reaches the caller.
    let leadership = elector.campaign().await.unwrap();
    let view = leadership.view();
    let guarded = tokio::spawn(async move { view.guard_blocking(|_| panic!("in the work")).await });
    let join_error = guarded.await.unwrap_err();
    assert!(join_error.is_panic(), "{join_error}");

    // After the end of the term no work starts.
    elector.shutdown().await;
    let refused = leadership.guard_blocking(|_| unreachable!("the work must not start")).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::NotHeld);
}

/// The method of the elector through which user code gets its leadership.
#[derive(Debug, Clone, Copy)]
enum Entry {
    Run,
    Campaign,
}

/// Wins the election in a runtime with one thread, and then immediately blocks that thread for `time`.
fn lead_and_block_thread(elector: &Elector, entry: Entry, time: Duration) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        match entry {
            Entry::Run => {
                let work = async |_| {
                    std::thread::sleep(time);
                    Ok(())
                };
                elector.run(work).await.unwrap();
            }
            Entry::Campaign => {
                let _leadership = elector.campaign().await.unwrap();
                std::thread::sleep(time);
            }
        }
    });
}

/// Work blocks its thread before it has fed the watchdog even once. The watchdog must still trip.
#[tokio::test(flavor = "multi_thread")]
async fn work_that_blocks_immediately_trips_watchdog() {
    let watchdog_timeout = Duration::from_secs(2);
    let blocked_for = Duration::from_secs(6);
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;

    let mut electors = Vec::new();
    let mut threads = Vec::new();
    for entry in [Entry::Run, Entry::Campaign] {
        let elector = Elector::builder(&locks, format!("{entry:?}"))
            .stop_after_success(true)
            .watchdog_timeout(watchdog_timeout)
            .drain_timeout(Duration::from_millis(200))
            .build()
            .unwrap();
        electors.push(elector.clone());
        threads.push(std::thread::spawn(move || lead_and_block_thread(&elector, entry, blocked_for)));
    }

    let start = instant();
    for elector in &electors {
        let mut watch = elector.status();
        let term_ends = watch.wait_for(|status| status.last_end.is_some());
        let ended = tokio::time::timeout(blocked_for.saturating_sub(start.elapsed()), term_ends).await;
        let status = ended.unwrap_or_else(|_| panic!("{} still leads", elector.name())).unwrap();
        assert_eq!(status.last_end, Some(EndReason::Unresponsive), "{}", elector.name());
    }
    assert_in_range("the time until both watchdogs tripped", start.elapsed(), watchdog_timeout..);
    for thread in threads {
        thread.join().unwrap();
    }
}

struct SlowToDrop {
    is_dropped: Arc<AtomicBool>,
}

impl Service for SlowToDrop {
    async fn on_elected(&mut self, _: Leadership) -> WorkResult {
        Ok(())
    }
}

impl Drop for SlowToDrop {
    fn drop(&mut self) {
        std::thread::sleep(Duration::from_millis(200));
        self.is_dropped.store(true, Ordering::SeqCst);
    }
}

/// The service is dropped before the shutdown returns, so the user can close its resources afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn service_is_dropped_before_shutdown_returns() {
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let is_dropped = Arc::default();
    let _running = elector.start(SlowToDrop { is_dropped: Arc::clone(&is_dropped) }).unwrap();
    elector.wait_for_leadership().await.unwrap();

    elector.shutdown().await;

    assert!(is_dropped.load(Ordering::SeqCst), "the shutdown must drop the service");
}
