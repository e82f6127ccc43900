//! What a program logs if it has installed no `tracing` subscriber, or installs one late. A subscriber and stderr belong to
//! the whole process, so each program here is an ignored test that another test starts as a process of its own.

use std::io::Read;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::shards::Shards;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, LockClient, Timing, WorkResult};
use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_invalid, assert_valid, case};
use dynamo_elector_rig::cli::{Running, wait_until};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::support::embedded_client;

const PROGRAM_VARIABLE: &str = "LOGGING_PROGRAM";
const PASSED: &str = "test result: ok. 1 passed";

#[tokio::test]
#[ignore = "started by the other tests, as a process of its own"]
async fn program_subprocess() {
    let Ok(program) = std::env::var(PROGRAM_VARIABLE) else { return };
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;

    match program.as_str() {
        "work" => fail_in_work(&locks).await,
        "on_elected" => fail_in_on_elected(&locks).await,
        "job" => fail_in_job(&locks).await,
        "shard" => fail_in_shard(&locks).await,
        "denied" => campaign_without_permission(&engine).await,
        "unreachable" => campaign_without_a_response(&engine).await,
        "dead_holder" => try_beside_a_dead_holder(&engine, &locks).await,
        "lost_alert" => lose_an_alert(&locks).await,
        "deploy" => retry_and_deploy(&locks).await,
        "long_error" => lead_after_a_long_error(&locks).await,
        "log_crate" => leave_forwarding_to_the_log_crate_on(&locks).await,
        "early_subscriber" => lead_under_an_early_blocking_subscriber(&engine).await,
        "late_subscriber" => lead_under_a_late_blocking_subscriber(&locks).await,
        other => panic!("there is no program {other}"),
    }
}

fn command(program: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "default_log::program_subprocess", "--ignored"]).env(PROGRAM_VARIABLE, program);
    command
}

/// Runs a program to its successful end, and returns its stderr.
#[track_caller]
fn stderr_of(program: &str) -> String {
    let Output { stdout, stderr, .. } = command(program).output().unwrap();
    assert_contains(String::from_utf8_lossy(&stdout), PASSED);
    String::from_utf8(stderr).unwrap()
}

async fn wait_for(has_happened: impl Fn() -> bool + Send) {
    while !has_happened() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The README's program, except that its work fails, and that it ends after the failure.
async fn fail_in_work(locks: &LockClient) {
    async fn bill(_: CancellationToken, _: u64) -> WorkResult {
        Err("no disk\nleft".into())
    }

    let elector = Elector::builder(locks, "nightly-billing").build().unwrap();
    let failed = wait_for(|| elector.status().latest().last_end.is_some());
    let lead = elector.run_until(failed, async |leadership| bill(leadership.token(), leadership.fencing_token()).await);
    lead.await.unwrap();
}

async fn fail_in_on_elected(locks: &LockClient) {
    let builder = Elector::builder(locks, "nightly-billing").on_elected(|_| async { Err("no disk".into()) });
    let service = builder.start().unwrap();
    wait_for(|| service.elector().status().latest().last_end.is_some()).await;
    service.shutdown().await.unwrap();
}

async fn fail_in_job(locks: &LockClient) {
    let elector = Elector::builder(locks, "nightly-billing").build().unwrap();
    let second_run = Arc::new(Notify::new());
    let has_failed = Arc::new(AtomicBool::new(false));
    let started = Arc::clone(&second_run);
    let work = move |_| {
        if has_failed.swap(true, Ordering::SeqCst) {
            started.notify_one();
        }
        async { Err("no disk".into()) }
    };

    let job = Job::every("invoices", Duration::from_secs(1)).at_most_once();
    let service = Schedule::builder(&elector).job(job, work).build().unwrap().start().unwrap();
    second_run.notified().await;
    service.shutdown().await.unwrap();
}

async fn fail_in_shard(locks: &LockClient) {
    let builder = Shards::builder(locks, "nightly-billing").count(1).rebalance_delay(Duration::ZERO);
    let shards = builder.build().unwrap();
    let stop = async {
        wait_for(|| !shards.status().failing.is_empty()).await;
        shards.shutdown().await;
    };

    let (result, ()) = tokio::join!(shards.run(|_| async { Err("no disk".into()) }), stop);
    result.unwrap();
}

async fn campaign_without_permission(engine: &Embedded) {
    let faults = Faults::none();
    let builder = LockClient::builder(&engine.client_with_faults(&faults), "locks").share_http_client(true);
    let locks = builder.timing(Timing::aggressive()).build().await.unwrap();
    faults.set(|call| if call.operation == "UpdateItem" { Fault::AccessDenied } else { Fault::Deliver });

    let service = Elector::builder(&locks, "nightly-billing").start().unwrap();
    wait_for(|| faults.calls().iter().filter(|(_, fault)| *fault == Fault::AccessDenied).count() >= 2).await;
    service.shutdown().await.unwrap();
}

async fn campaign_without_a_response(engine: &Embedded) {
    let faults = Faults::script(|_| Fault::ConnectError);
    let builder = LockClient::builder(&engine.client_with_faults(&faults), "locks").share_http_client(true);
    let locks = builder.timing(Timing::aggressive()).build().await.unwrap();

    let service = Elector::builder(&locks, "nightly-billing").start().unwrap();
    wait_for(|| service.elector().status().latest().last_error.is_some()).await;

    // Only a request that fails 5 s after the first is an error. Ten calls are more than the attempts of two requests.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let earlier_calls = faults.calls().len();
    wait_for(|| faults.calls().len() >= earlier_calls + 10).await;
    service.shutdown().await.unwrap();
}

/// The try is the program's last step, so the program does not wait for the telemetry thread.
async fn try_beside_a_dead_holder(engine: &Embedded, locks: &LockClient) {
    // A simulated clock begins in 1970, so the heartbeats of this client look old.
    let dead = LockClient::embedded(engine, "locks").simulated(1).build().await.unwrap();
    let lock = dead.acquire("nightly-billing").await.unwrap();
    lock.extend(Duration::from_secs(20)).await.unwrap();
    dead.fail_keeper();

    let result = locks.acquire("nightly-billing").try_run(async |_| Ok(())).await.unwrap();
    assert_eq!(result, None);
}

#[test]
fn each_failure_is_printed_as_one_line_without_a_subscriber() {
    for (program, cause) in [
        ("work", r"no disk\nleft"),
        ("on_elected", "no disk"),
        ("job", "no disk"),
        ("shard", "no disk"),
        ("denied", "access_denied"),
        ("unreachable", "unavailable"),
        ("dead_holder", "looks dead"),
    ] {
        let _case = case!(program);
        let stderr = stderr_of(program);

        assert_contains(&stderr, cause);
        for line in stderr.lines() {
            assert_contains(line, "nightly-billing");
            assert_contains(line, cause);
        }
    }
}

/// A run fails, and its alert hangs until the shutdown gives it up.
async fn lose_an_alert(locks: &LockClient) {
    let elector = Elector::builder(locks, "e").drain_timeout(Duration::from_millis(200)).build().unwrap();
    let alert_begun = Arc::new(Notify::new());
    let begun = Arc::clone(&alert_begun);
    let hang = move |_| {
        begun.notify_one();
        std::future::pending()
    };

    let job = Job::every("invoices", Duration::from_secs(1)).at_most_once();
    let builder = Schedule::builder(&elector).job(job, async |_| Err("no disk".into())).on_failure(hang);
    let service = builder.build().unwrap().start().unwrap();
    alert_begun.notified().await;
    service.shutdown().await.unwrap();
}

#[test]
fn lost_alert_is_printed_without_a_subscriber() {
    assert_contains(stderr_of("lost_alert"), "on_failure has not reported a failure");
}

/// The first attempt of a run fails, and a deploy interrupts the second one.
async fn retry_and_deploy(locks: &LockClient) {
    let elector = Elector::builder(locks, "nightly-billing").build().unwrap();
    let second_attempt = Arc::new(Notify::new());
    let started = Arc::clone(&second_attempt);
    let work = move |run: Run| {
        let started = Arc::clone(&started);
        async move {
            if run.attempt() > 1 {
                started.notify_one();
                run.cancelled().await;
            }
            Err("not finished".into())
        }
    };

    let job = Job::every("invoices", Duration::from_secs(1)).at_least_once().retry(3, Duration::from_millis(10));
    let service = Schedule::builder(&elector).job(job, work).build().unwrap().start().unwrap();
    second_attempt.notified().await;
    service.shutdown().await.unwrap();
}

#[test]
fn retried_attempt_and_deploy_print_nothing() {
    assert_eq!(stderr_of("deploy"), "");
}

/// Checks that heartbeats go on for longer than a lease.
async fn lead_beyond_a_lease(elector: &Elector, meanwhile: impl FnOnce() + Send) {
    let leadership = elector.campaign().await.unwrap();
    meanwhile();
    tokio::time::sleep(Timing::aggressive().lease() * 3 / 2).await;
    assert_valid(&leadership);
}

/// The error is larger than the buffer of a pipe.
async fn lead_after_a_long_error(locks: &LockClient) {
    let failing = Elector::builder(locks, "failing").stop_after_failure(true).build().unwrap();
    failing.run(async |_| Err("x".repeat(2_000_000).into())).await.unwrap_err();

    let elector = Elector::builder(locks, "sound").build().unwrap();
    lead_beyond_a_lease(&elector, || {}).await;
}

#[test]
fn full_or_closed_stderr_costs_no_lease() {
    let start = || {
        let mut command = command("long_error");
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Running::start(command)
    };
    let full = start();
    let mut closed = start();
    drop(closed.0.stderr.take());

    for (stderr, mut program) in [("full", full), ("closed", closed)] {
        let _case = case!(stderr);
        wait_until("the end of the program", || program.0.try_wait().unwrap().is_some());

        let mut stdout = String::new();
        program.0.stdout.take().unwrap().read_to_string(&mut stdout).unwrap();
        assert_contains(stdout, PASSED);
    }
}

/// With its feature `log`, `tracing` forwards the events of all libraries to the crate `log` until this flag is set.
async fn leave_forwarding_to_the_log_crate_on(locks: &LockClient) {
    locks.acquire("job").await.unwrap().release().await.unwrap();
    fail_in_work(locks).await;

    assert!(!tracing::dispatcher::has_been_set());
}

#[test]
fn lock_client_does_not_silence_the_log_crate() {
    stderr_of("log_crate");
}

/// Once `is_armed` is set, blocks forever at each event of the library's threads.
struct BlockingLayer {
    is_armed: Arc<AtomicBool>,
}

impl<S: tracing::Subscriber> Layer<S> for BlockingLayer {
    fn on_event(&self, _: &tracing::Event<'_>, _: Context<'_, S>) {
        let is_library_thread = std::thread::current().name().is_some_and(|name| name.starts_with("dynamo-elector"));
        while is_library_thread && self.is_armed.load(Ordering::SeqCst) {
            std::thread::park();
        }
    }
}

/// Returns the flag that makes the subscriber block.
fn install_blocking_subscriber() -> Arc<AtomicBool> {
    let is_armed = Arc::new(AtomicBool::new(false));
    let layer = BlockingLayer { is_armed: Arc::clone(&is_armed) };
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer)).unwrap();
    is_armed
}

async fn lead_under_an_early_blocking_subscriber(engine: &Embedded) {
    let is_armed = install_blocking_subscriber();
    let locks = embedded_client(engine).await;

    let elector = Elector::builder(&locks, "e").build().unwrap();
    lead_beyond_a_lease(&elector, || is_armed.store(true, Ordering::SeqCst)).await;
}

#[test]
fn blocking_subscriber_that_is_installed_before_the_client_delays_no_heartbeat() {
    stderr_of("early_subscriber");
}

async fn lead_under_a_late_blocking_subscriber(locks: &LockClient) {
    let is_armed = install_blocking_subscriber();

    let elector = Elector::builder(locks, "e").build().unwrap();
    lead_beyond_a_lease(&elector, || is_armed.store(true, Ordering::SeqCst)).await;
}

#[test]
fn blocking_subscriber_that_is_installed_after_the_client_delays_no_heartbeat() {
    stderr_of("late_subscriber");
}

/// A logger of the crate `log` runs within the SDK's requests, on the keeper. So does the script that blocks here.
#[tokio::test]
async fn guarded_work_stops_in_time_while_a_logger_blocks_the_keeper() {
    let timing = Timing::aggressive();
    let faults = Faults::none();
    let engine = Embedded::in_memory().unwrap();
    let builder = LockClient::builder(&engine.client_with_faults(&faults), "locks").share_http_client(true);
    let locks = builder.create_table().timing(timing).build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();

    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    faults.set(move |_| {
        _ = blocked.recv();
        Fault::Deliver
    });
    let blocked_at = tokio::time::Instant::now();
    let mut last_step = Duration::ZERO;
    let steps = async {
        loop {
            // The time is read before the guard's next check, so a slow machine cannot make the test fail.
            let began = blocked_at.elapsed();
            tokio::time::sleep(Duration::from_millis(10)).await;
            last_step = began;
        }
    };
    _ = tokio::time::timeout(timing.lease(), leadership.guard(steps)).await;

    assert_invalid(&leadership);
    assert_in_range("the last step", last_step, ..=timing.validity());
    drop(unblock);
}
