//! The programs that the tests of services run as child processes. Each program reports its progress on its standard
//! output.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::schedule::{FailureKind, Job, JobFailure, Run, Schedule};
use dynamo_elector::shards::Shards;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Leadership, LockClient, Timing, WorkResult};
use dynamo_elector_rig::checks::assert_in_range;
use dynamo_elector_rig::clock::instant;
use dynamo_elector_rig::sdk::{ShortLived, renewing_client};
use tokio::time::{sleep, timeout};

use crate::support::{embedded_client, http_client_builder};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    StuckAfterShutdown,
    StuckAfterPartition,
    StuckInGuardedThread,
    JobOutlastsLease,
    JobEndsAsItIsDropped,
    DrainInTime,
    ShutdownOnSignal,
    RunUntilSignal,
    RunUntilSignalBesideAxum,
    WorkUnderGuards,
    SpawnTask,
    CleanShutdown,
    CleanShutdownDuringOutage,
}

impl Scenario {
    const ALL: [Self; 13] = [
        Self::StuckAfterShutdown,
        Self::StuckAfterPartition,
        Self::StuckInGuardedThread,
        Self::JobOutlastsLease,
        Self::JobEndsAsItIsDropped,
        Self::DrainInTime,
        Self::ShutdownOnSignal,
        Self::RunUntilSignal,
        Self::RunUntilSignalBesideAxum,
        Self::WorkUnderGuards,
        Self::SpawnTask,
        Self::CleanShutdown,
        Self::CleanShutdownDuringOutage,
    ];

    pub(super) fn from_name(name: &str) -> Self {
        let scenario = Self::ALL.into_iter().find(|scenario| format!("{scenario:?}") == name);
        scenario.unwrap_or_else(|| panic!("unknown scenario: {name}"))
    }

    /// `endpoint` is the URL of the parent test's mock DynamoDB. Scenarios with an in-process emulator ignore it.
    pub(super) async fn run(self, endpoint: &str) {
        match self {
            Self::StuckAfterShutdown => block_thread_in_drain(TermEnd::Shutdown, Duration::from_secs(60)).await,
            Self::StuckAfterPartition => block_thread_in_drain(TermEnd::Partition, Duration::from_secs(60)).await,
            Self::StuckInGuardedThread => block_guarded_thread_in_drain().await,
            Self::JobOutlastsLease => job_outlasts_lease().await,
            Self::JobEndsAsItIsDropped => job_ends_as_it_is_dropped().await,
            Self::DrainInTime => block_thread_in_drain(TermEnd::Shutdown, Duration::from_millis(300)).await,
            Self::ShutdownOnSignal => shut_down_on_signal().await,
            Self::RunUntilSignal => run_until_signal().await,
            Self::RunUntilSignalBesideAxum => run_until_signal_beside_axum().await,
            Self::WorkUnderGuards => work_under_guards().await,
            Self::SpawnTask => spawn_task(endpoint).await,
            Self::CleanShutdown => shut_down_cleanly(endpoint, "locks-up", Duration::ZERO).await,
            // Leading for 500 ms gives the parent test the time to begin the DynamoDB outage before the shutdown.
            Self::CleanShutdownDuringOutage => {
                shut_down_cleanly(endpoint, "locks-down", Duration::from_millis(500)).await
            }
        }
    }
}

#[derive(Clone, Copy)]
enum TermEnd {
    Shutdown,
    Partition,
}

/// An elector that aborts the process after a drain timeout of 1 s, and the faults of its requests.
async fn aborting_elector() -> (Elector, Faults) {
    let engine = Embedded::in_memory().unwrap();
    let faults = Faults::none();
    let builder = LockClient::builder(&engine.client_with_faults(&faults), "locks").share_http_client(true);
    let locks = builder.create_table().timing(Timing::aggressive()).build().await.unwrap();
    let builder = Elector::builder(&locks, "e").drain_timeout(Duration::from_secs(1)).abort_on_drain_timeout(true);
    (builder.build().unwrap(), faults)
}

/// Runs a leader that ends its own term by `end`, and blocks its thread for `time` after the cancellation token fires.
async fn block_thread_in_drain(end: TermEnd, time: Duration) {
    let (elector, faults) = aborting_elector().await;

    let elector_of_work = elector.clone();
    let run = elector.run(async move |leadership| {
        println!("leading");
        match end {
            TermEnd::Shutdown => {
                let elector = elector_of_work.clone();
                tokio::spawn(async move { elector.shutdown().await });
            }
            TermEnd::Partition => faults.set(|_| Fault::LoseRequest),
        }

        leadership.cancelled().await;
        std::thread::sleep(time);
        println!("woke up");
        Ok(())
    });
    run.await.unwrap();
    println!("stopped by itself");
}

/// Shuts a leader down while a thread of `guard_blocking` needs half a minute, which an overtime would cover.
async fn block_guarded_thread_in_drain() {
    let (elector, _) = aborting_elector().await;
    let leadership = elector.campaign().await.unwrap();
    let (report_start, started) = tokio::sync::oneshot::channel();
    let step = move |_| {
        report_start.send(()).unwrap();
        println!("leading");
        std::thread::sleep(Duration::from_secs(30));
        println!("woke up");
    };

    let deploy = async {
        started.await.unwrap();
        elector.shutdown().await;
    };
    let work = async move { _ = leadership.guard_blocking(step).await };
    tokio::join!(work, deploy);
}

/// Runs a job that cuts its leader off, and never ends.
async fn job_outlasts_lease() {
    let (elector, faults) = aborting_elector().await;
    let work = move |_| {
        faults.set(|_| Fault::LoseRequest);
        std::future::pending()
    };
    let schedule = Schedule::builder(&elector).job(each_second("endless"), work).build().unwrap();

    lead_one_term(&elector, &schedule).await;
}

/// The last work of a schedule ends while the schedule drops its job's driver. An aborted run does that by chance, on
/// another thread. Here it is certain: the drop reports the unrecorded failure of the second run, and `on_failure` then
/// ends the background work of the first.
async fn job_ends_as_it_is_dropped() {
    let (elector, faults) = aborting_elector().await;
    let background_work = Arc::new(Mutex::new(None));

    let background_of_job = Arc::clone(&background_work);
    let linger_then_fail = move |run: Run| {
        let mut background_work = background_of_job.lock().unwrap();
        if background_work.is_none() {
            *background_work = Some(run.linger());
            return ready(Ok(()));
        }
        faults.set(|_| Fault::LoseRequest);
        ready(Err("a failure that can't be recorded".into()))
    };
    let end_background_work = move |failure: JobFailure| {
        if failure.kind == FailureKind::Failed {
            *background_work.lock().unwrap() = None;
        }
        ready(())
    };
    let builder = Schedule::builder(&elector).job(each_second("lingers"), linger_then_fail);
    let schedule = builder.on_failure(end_background_work).build().unwrap();

    lead_one_term(&elector, &schedule).await;
}

fn each_second(name: &str) -> Job {
    Job::every(name, Duration::from_secs(1)).at_most_once()
}

async fn lead_one_term(elector: &Elector, schedule: &Schedule) {
    let leadership = elector.campaign().await.unwrap();
    println!("leading");

    schedule.lead(leadership.view()).await;
    leadership.resign().await;
    println!("stopped by itself");
}

/// Work that needs 200 ms to drain.
async fn lead_and_drain(leadership: Leadership) -> WorkResult {
    println!("leading");
    leadership.cancelled().await;
    sleep(Duration::from_millis(200)).await;
    println!("drained");
    Ok(())
}

fn print_release(elector: &Elector) {
    println!("released: {:?}", elector.status().latest().last_release);
}

/// One signal shuts down both an elector and a member of a group of shards.
async fn shut_down_on_signal() {
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    elector.shutdown_on_signal().unwrap();
    let shards = Shards::builder(&locks, "g").count(1).build().unwrap();
    shards.shutdown_on_signal().unwrap();

    tokio::try_join!(elector.run(lead_and_drain), shards.run(async |_| Ok(()))).unwrap();

    elector.stopped().await;
    print_release(&elector);
}

async fn run_until_signal() {
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();

    elector.run_until_signal(lead_and_drain).await.unwrap();

    print_release(&elector);
}

/// Runs an elector beside an axum server for its health probes. The server shuts down when the elector has stopped.
async fn run_until_signal_beside_axum() {
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let run = elector.run_until_signal(lead_and_drain);

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let routes: axum::Router = dynamo_elector::web::probes(elector.clone());
    let elector_of_server = elector.clone();
    let server = axum::serve(listener, routes).with_graceful_shutdown(async move {
        elector_of_server.stopped().await;
    });

    let (run_result, server_result) = tokio::join!(run, server);
    run_result.unwrap();
    server_result.unwrap();
    print_release(&elector);
}

/// Loops forever without sleeping, and prints a line for each iteration that runs without a valid lease.
async fn step_forever(is_valid: impl Fn() -> bool + Send) {
    loop {
        tokio::task::yield_now().await;
        if !is_valid() {
            println!("a step without the lease");
        }
    }
}

async fn work_under_guards() {
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let lock = locks.acquire("job").await.unwrap();
    let leadership = elector.campaign().await.unwrap();

    println!("working");
    let under_lock = lock.guard(step_forever(|| lock.is_valid()));
    let under_leadership = leadership.guard(step_forever(|| leadership.is_valid()));
    let (lock_result, leadership_result) = tokio::join!(under_lock, under_leadership);

    lock_result.expect_err("the guard of the lock must fail");
    leadership_result.expect_err("the guard of the leadership must fail");
    println!("both guards have failed");
}

/// The work spawns a task, and aborts the task when the cancellation token fires.
async fn spawn_task(endpoint: &str) {
    let locks = http_client_builder(endpoint).create_table().build().await.unwrap();
    // The task sends one message when it starts, and closes the channel when it is aborted.
    let (sender, mut from_task) = tokio::sync::mpsc::channel::<()>(1);
    let mut sender = Some(sender);
    let work = move |leadership: Leadership| {
        let sender = sender.take();
        async move {
            let task = tokio::spawn(async move {
                let sender = sender.unwrap();
                sender.send(()).await.unwrap();
                std::future::pending::<()>().await;
            });
            leadership.cancelled().await;
            task.abort();
            Ok(())
        }
    };

    let elector = Elector::builder(&locks, "e").on_elected(work).start().unwrap().into_elector();
    elector.wait_for_leadership().await.unwrap();
    let leadership = elector.leadership().unwrap();
    from_task.recv().await.unwrap();

    // The test sends SIGSTOP when it reads this output. `wait_for_leadership` must come first, because the process's
    // only term is over when it resumes.
    println!("the task works");
    leadership.cancelled().await;
    drop(leadership);

    let has_stopped = timeout(Duration::from_secs(20), from_task.recv()).await.is_ok();
    println!("the task has {}", if has_stopped { "stopped" } else { "continued" });
}

/// What the process has open at one moment.
#[derive(Debug, PartialEq, Eq)]
struct Resources {
    /// The threads that the library has started.
    threads: usize,
    tasks: usize,
    sockets: usize,
}

impl Resources {
    fn count() -> Self {
        let entries = |folder| std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        // Errors are ignored, because a thread or a file descriptor may disappear after its directory was listed.
        let thread_names =
            entries("/proc/self/task").filter_map(|thread| std::fs::read_to_string(thread.join("comm")).ok());
        let threads = thread_names.filter(|name| name.starts_with("dynamo-elector")).count();
        let open_files = entries("/proc/self/fd").filter_map(|descriptor| std::fs::read_link(descriptor).ok());
        let sockets = open_files.filter(|file| file.to_string_lossy().starts_with("socket:")).count();

        let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        Self { threads, tasks, sockets }
    }
}

/// Leads for `term_length` and shuts down. Then checks that the process has the same resources as before.
async fn shut_down_cleanly(endpoint: &str, table: &str, term_length: Duration) {
    let before = Resources::count();
    assert_eq!(before.threads, 0);

    // The lock client's background thread ends when its last handle is dropped, at the end of this block.
    {
        let client = renewing_client(endpoint, &ShortLived::default());
        let builder = LockClient::builder(&client, table).create_table().timing(Timing::aggressive());
        let locks = builder.build().await.unwrap();
        let running = Elector::builder(&locks, "e")
            .on_elected(|leadership| async move {
                leadership.cancelled().await;
                Ok(())
            })
            .on_leader_changed(|_| async {})
            .start()
            .unwrap();
        running.elector().wait_for_leadership().await.unwrap();

        let leading = Resources::count();
        assert_eq!(leading.threads, 2, "the keeper and the telemetry thread must run");
        assert_in_range("the sockets of a leader", leading.sockets, before.sockets + 1..);
        assert_in_range("the tasks of a leader", leading.tasks, before.tasks + 1..);
        println!("leading");
        if !term_length.is_zero() {
            sleep(term_length).await;
        }

        running.shutdown().await.unwrap();
        locks.shutdown().await;
    }

    let deadline = instant() + Duration::from_secs(30);
    while Resources::count() != before {
        assert!(instant() < deadline, "the process has {:?}, but had {before:?}", Resources::count());
        sleep(Duration::from_millis(20)).await;
    }
    println!("nothing is left");
}
