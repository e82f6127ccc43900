//! Services in real time: what ends their processes, how they handle signals, and what they leave behind. Each scenario
//! runs in its own process: this program again, with the scenario in an environment variable.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, EndReason, ErrorKind, Leadership, LockClient, Service, Timing, WorkResult};
use dynamo_elector_rig::clock::instant;
use dynamo_elector_rig::sdk::{ShortLived, renewing_client};
use dynamo_elector_rig::server::Server;
use tokio::runtime::Runtime;

const SCENARIO_VARIABLE: &str = "SERVICES_PART";
const ENDPOINT: &str = "SERVICES_ENDPOINT";

/// Starts this program again, for a scenario of [`subprocess_entry_point`].
fn start(scenario: &str, endpoint: &str) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "services::subprocess_entry_point", "--include-ignored", "--nocapture"])
        .env(SCENARIO_VARIABLE, scenario)
        .env(ENDPOINT, endpoint)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Waits for the end of the process. Returns its status and its output.
fn end(mut child: Child) -> (ExitStatus, String) {
    let (mut out, mut err) = (String::new(), String::new());
    let mut errors = child.stderr.take().unwrap();
    let reader = std::thread::spawn(move || {
        errors.read_to_string(&mut err).unwrap();
        err
    });
    if let Some(mut rest) = child.stdout.take() {
        rest.read_to_string(&mut out).unwrap();
    }
    let status = child.wait().unwrap();
    (status, out + &reader.join().unwrap())
}

/// Reads the output until a line contains this text.
fn read_until(child: &mut Child, line: &str) -> Vec<String> {
    let mut lines = Vec::new();
    // Without read-ahead, so that later output stays in the pipe.
    let mut reader = BufReader::with_capacity(1, child.stdout.as_mut().unwrap());
    loop {
        let mut text = String::new();
        assert!(reader.read_line(&mut text).unwrap() > 0, "the process has ended: {lines:?}");
        lines.push(text.trim().to_owned());
        if text.contains(line) {
            return lines;
        }
    }
}

#[cfg(unix)]
fn signal_of(status: ExitStatus) -> Option<i32> {
    std::os::unix::process::ExitStatusExt::signal(&status)
}

/// R7: a blocked thread cannot be dropped. With `abort_on_drain_timeout`, the keeper ends the process after the drain
/// timeout.
#[test]
fn stuck_process_aborts_at_drain_timeout() {
    const SIGABRT: i32 = 6;
    for scenario in ["stuck after a shutdown", "stuck when cut off"] {
        let mut child = start(scenario, "");
        read_until(&mut child, "leading");
        let (status, text) = end(child);
        assert_eq!(signal_of(status), Some(SIGABRT), "{scenario}: {status} {text}");
        assert!(text.contains("work did not stop by the drain deadline: aborting the process"), "{scenario}: {text}");
        assert!(!text.contains("woke up"), "{scenario}: {text}");
    }
}

#[test]
fn process_that_drains_in_time_is_not_aborted() {
    let (status, text) = end(start("stops in time", ""));
    assert!(status.success() && text.contains("stopped by itself"), "{status} {text}");
}

#[test]
fn signal_drains_work_and_releases_lease() {
    use rustix::process::{Pid, Signal, kill_process};
    let scenarios = ["serves until a signal", "runs until a signal", "runs beside axum until a signal"];
    for (scenario, signal) in scenarios.into_iter().flat_map(|it| [(it, Signal::TERM), (it, Signal::INT)]) {
        let mut child = start(scenario, "");
        read_until(&mut child, "leading");
        kill_process(Pid::from_child(&child), signal).unwrap();
        let (status, text) = end(child);
        assert!(status.success(), "{status} {text}");
        let (drained, released) = (text.find("drained").unwrap(), text.find("released: Some(Released)").unwrap());
        assert!(drained < released, "{text}");
    }
}

/// R9: when the process goes on, work that is ready runs before the keeper has cancelled the token.
#[test]
fn guarded_work_makes_no_step_after_its_process_was_stopped() {
    use rustix::process::{Pid, Signal, kill_process};
    // Which thread runs first is a matter of luck, so several processes try it.
    let stopped = [(); 6].map(|()| {
        let mut child = start("works under guards", "");
        read_until(&mut child, "working");
        std::thread::sleep(Duration::from_millis(50));
        kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
        child
    });
    std::thread::sleep(Timing::aggressive().lease());
    let ended = stopped.map(|child| {
        kill_process(Pid::from_child(&child), Signal::CONT).unwrap();
        end(child)
    });
    for (status, text) in ended {
        assert!(status.success() && text.contains("both guards have failed"), "{status} {text}");
        // The signal may have come between a guard's check and its step.
        assert!(text.matches("a step without the lease").count() <= 1, "{text}");
    }
}

/// The work knows of the end only by its cancellation token, and its task knows nothing of it.
#[test]
fn work_stops_its_task_after_its_process_was_stopped() {
    use rustix::process::{Pid, Signal, kill_process};
    let server = Server::start();
    let mut child = start("spawns a task", &server.url());
    read_until(&mut child, "the task works");
    kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
    let runtime = Runtime::new().unwrap();
    let _next_leader = runtime.block_on(async {
        let locks = LockClient::builder(&renewing_client(&server.url(), &ShortLived::default()), "locks");
        Elector::builder(&locks.build().await.unwrap(), "e").build().unwrap().campaign().await.unwrap()
    });
    let continued = instant();
    kill_process(Pid::from_child(&child), Signal::CONT).unwrap();
    let lines = read_until(&mut child, "the task has");
    println!("{lines:?} {:?} after SIGCONT", continued.elapsed());
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(lines.last().unwrap(), "the task has stopped");
}

/// I8: no thread and no connection is left.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn shutdown_leaves_no_threads_or_connections() {
    let server = Server::start();
    let (status, text) = end(start("leaves nothing behind", &server.url()));
    assert!(status.success() && text.contains("nothing is left: up"), "{status} {text}");
    let mut child = start("leaves nothing behind, with the network down", &server.url());
    read_until(&mut child, "leading");
    server.hang();
    let (status, text) = end(child);
    assert!(status.success() && text.contains("nothing is left: down"), "{status} {text}");
}

/// The entry point of child processes, not a test itself.
#[test]
#[ignore = "started by the other tests"]
fn subprocess_entry_point() {
    let Ok(scenario) = std::env::var(SCENARIO_VARIABLE) else { return };
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let runtime = Runtime::new().unwrap();
    let endpoint = std::env::var(ENDPOINT).unwrap();
    runtime.block_on(async {
        match scenario.as_str() {
            "stuck after a shutdown" => block_thread(true, Duration::from_secs(60)).await,
            "stuck when cut off" => block_thread(false, Duration::from_secs(60)).await,
            "stops in time" => block_thread(true, Duration::from_millis(300)).await,
            "serves until a signal" => serves_until_a_signal().await,
            "runs until a signal" => runs_until_a_signal(false).await,
            "runs beside axum until a signal" => runs_until_a_signal(true).await,
            "works under guards" => works_under_guards().await,
            "spawns a task" => spawns_a_task(&endpoint).await,
            "leaves nothing behind" => leaves_nothing(&endpoint, "up").await,
            "leaves nothing behind, with the network down" => leaves_nothing(&endpoint, "down").await,
            other => panic!("unknown scenario: {other}"),
        }
    });
}

/// Work that blocks its thread after its token has fired, because of a shutdown or because the store is cut off.
async fn block_thread(by_shutdown: bool, time: Duration) {
    let (engine, faults) = (Embedded::in_memory().unwrap(), Faults::none());
    let locks =
        LockClient::builder(&engine.client_with_faults(&faults), "locks").share_http_client(true).create_table();
    let locks = locks.timing(Timing::aggressive()).build().await.unwrap();
    let builder = Elector::builder(&locks, "e").drain_timeout(Duration::from_secs(1)).abort_on_drain_timeout(true);
    let elector = builder.build().unwrap();
    let stopper = elector.clone();
    let run = elector.run(async move |leadership| {
        println!("leading");
        if by_shutdown {
            let stopper = stopper.clone();
            tokio::spawn(async move { stopper.shutdown().await });
        } else {
            faults.set(|_| Fault::LoseRequest);
        }
        leadership.cancelled().await;
        std::thread::sleep(time);
        println!("woke up");
        Ok(())
    });
    run.await.unwrap();
    println!("stopped by itself");
}

async fn serves_until_a_signal() {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    elector.shutdown_on_signal().unwrap();
    let shards = dynamo_elector::shards::Shards::builder(&locks, "g").count(1).build().unwrap();
    shards.shutdown_on_signal().unwrap();
    let run = elector.run(async |leadership| {
        println!("leading");
        leadership.cancelled().await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        println!("drained");
        Ok(())
    });
    tokio::try_join!(run, shards.run(async |_| Ok(()))).unwrap();
    elector.stopped().await;
    println!("released: {:?}", elector.status().latest().last_release);
}

async fn runs_until_a_signal(has_server: bool) {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leader = elector.run_until_signal(async |leadership| {
        println!("leading");
        leadership.cancelled().await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        println!("drained");
        Ok(())
    });
    if has_server {
        let (listener, stopping) = (tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap(), elector.clone());
        let routes: axum::Router = dynamo_elector::web::probes(elector.clone());
        let server = axum::serve(listener, routes).with_graceful_shutdown(async move { _ = stopping.stopped().await });
        let (led, served) = tokio::join!(leader, server);
        led.unwrap();
        served.unwrap();
    } else {
        leader.await.unwrap();
    }
    println!("released: {:?}", elector.status().latest().last_release);
}

async fn works_under_guards() {
    async fn work(is_valid: impl Fn() -> bool + Send) {
        loop {
            tokio::task::yield_now().await;
            if !is_valid() {
                println!("a step without the lease");
            }
        }
    }
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let (lock, leadership) = (locks.acquire("job").await.unwrap(), elector.campaign().await.unwrap());
    println!("working");
    let ended = tokio::join!(lock.guard(work(|| lock.is_valid())), leadership.guard(work(|| leadership.is_valid())));
    assert!(ended.0.is_err(), "the guard of the lock returned {:?}", ended.0);
    assert!(ended.1.is_err(), "the guard of the leadership returned {:?}", ended.1);
    println!("both guards have failed");
}

async fn spawns_a_task(endpoint: &str) {
    let locks = LockClient::builder(&renewing_client(endpoint, &ShortLived::default()), "locks").create_table();
    let locks = locks.timing(Timing::aggressive()).build().await.unwrap();
    let (alive, mut task_signs) = tokio::sync::mpsc::channel::<()>(1);
    let mut alive = Some(alive);
    let work = move |leadership: Leadership| {
        let alive = alive.take();
        async move {
            let task = tokio::spawn(async move {
                let alive = alive.unwrap();
                alive.send(()).await.unwrap();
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
    task_signs.recv().await.unwrap();

    // The test stops this process at this line. A wait for leadership that began later would miss the only term.
    println!("the task works");
    leadership.cancelled().await;
    drop(leadership);

    let has_stopped = tokio::time::timeout(Duration::from_secs(20), task_signs.recv()).await.is_ok();
    println!("the task has {}", if has_stopped { "stopped" } else { "worked on" });
}

fn threads() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let name = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("comm")).unwrap_or_default();
    tasks.map(|task| name(task.unwrap())).filter(|name| name.starts_with("dynamo-elector")).count()
}

fn sockets() -> usize {
    let files = std::fs::read_dir("/proc/self/fd").unwrap();
    let target = |file: std::fs::DirEntry| std::fs::read_link(file.path()).unwrap_or_default();
    files.map(|file| target(file.unwrap())).filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}

async fn leaves_nothing(endpoint: &str, network: &str) {
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let (idle, connections) = (tasks(), sockets());
    assert_eq!(threads(), 0);
    {
        let client = renewing_client(endpoint, &ShortLived::default());
        let table = format!("locks-{network}");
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
        assert_eq!(threads(), 2, "the keeper and the telemetry thread");
        assert!(sockets() > connections, "{} sockets, {connections} before", sockets());
        assert!(tasks() > idle, "{} tasks, {idle} before", tasks());
        println!("leading");
        if network == "down" {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        running.shutdown().await.unwrap();
        locks.shutdown().await;
    }
    // The keeper ends when its last handle is dropped.
    let deadline = instant() + Duration::from_secs(30);
    while (threads(), tasks(), sockets()) != (0, idle, connections) {
        assert!(instant() < deadline, "left: {} threads, {} tasks, {} sockets", threads(), tasks(), sockets());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!("nothing is left: {network}");
}

#[test]
fn release_waits_for_guarded_blocking_work() {
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let engine = Embedded::in_memory().unwrap();
        let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        let sum = leadership.guard_blocking(|view| (1..=10).filter(|_| view.is_valid()).sum::<u32>()).await.unwrap();
        assert_eq!(sum, 55);

        // The call returns at once, although the thread takes a while to notice. The release waits for the thread.
        let view_of_work = leadership.view();
        let (started, has_started) = tokio::sync::oneshot::channel();
        let work = tokio::spawn(async move {
            let slow = |view: dynamo_elector::LeadershipView| {
                started.send(()).unwrap();
                while view.ensure(Duration::ZERO).is_ok() {
                    std::thread::sleep(Duration::from_millis(5));
                }
                drop(view);
                std::thread::sleep(Duration::from_millis(500));
            };
            view_of_work.guard_blocking(slow).await
        });
        has_started.await.unwrap();
        let start = instant();
        leadership.resign().await;
        assert!(start.elapsed() >= Duration::from_millis(450), "released while work still ran: {:?}", start.elapsed());
        assert_eq!(work.await.unwrap().unwrap_err().kind(), ErrorKind::NotHeld);

        let leadership = elector.campaign().await.unwrap();
        let view = leadership.view();
        let panicked = tokio::spawn(async move { view.guard_blocking(|_| panic!("in the work")).await });
        assert!(panicked.await.unwrap_err().is_panic());
        elector.shutdown().await;
        let ended = leadership.guard_blocking(|_| unreachable!("the work must not start")).await;
        assert_eq!(ended.unwrap_err().kind(), ErrorKind::NotHeld);
    });
}

/// Work blocks its thread before it has fed the watchdog even once. The watchdog must still trip.
#[test]
fn work_that_blocks_immediately_trips_watchdog() {
    let blocked = Duration::from_secs(6);
    let start_blocked_work = |elector: Elector, campaigned: bool| {
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                if campaigned {
                    let leadership = elector.campaign().await.unwrap();
                    std::thread::sleep(blocked);
                    return drop(leadership);
                }
                let work = elector.run(async |_| {
                    std::thread::sleep(blocked);
                    Ok(())
                });
                work.await.unwrap();
            });
        })
    };
    Runtime::new().unwrap().block_on(async {
        let engine = Embedded::in_memory().unwrap();
        let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
        let mut electors = Vec::new();
        for campaigned in [false, true] {
            let builder = Elector::builder(&locks, format!("campaigned: {campaigned}")).stop_after_success(true);
            let builder = builder.watchdog_timeout(Duration::from_secs(2)).drain_timeout(Duration::from_millis(200));
            let elector = builder.build().unwrap();
            electors.push((elector.clone(), start_blocked_work(elector, campaigned)));
        }
        let start = instant();
        for (elector, _) in &electors {
            let mut status = elector.status();
            let ended = status.wait_for(|status| status.last_end.is_some());
            let ended = tokio::time::timeout(blocked.saturating_sub(start.elapsed()), ended).await;
            let ended = ended.unwrap_or_else(|_| panic!("{} still leads", elector.name())).unwrap();
            assert_eq!(ended.last_end, Some(EndReason::Unresponsive), "{}", elector.name());
        }
        assert!(start.elapsed() >= Duration::from_secs(2), "{:?}", start.elapsed());
        for (_, thread) in electors {
            thread.join().unwrap();
        }
    });
}

/// The service is dropped before the shutdown returns, so its resources can be closed afterwards.
#[test]
fn service_is_dropped_before_shutdown_returns() {
    struct SlowToDrop(Arc<AtomicBool>);
    impl Service for SlowToDrop {
        async fn on_elected(&mut self, _: Leadership) -> WorkResult {
            Ok(())
        }
    }
    impl Drop for SlowToDrop {
        fn drop(&mut self) {
            std::thread::sleep(Duration::from_millis(200));
            self.0.store(true, Ordering::SeqCst);
        }
    }
    Runtime::new().unwrap().block_on(async {
        let engine = Embedded::in_memory().unwrap();
        let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
        let (elector, dropped) = (Elector::builder(&locks, "e").build().unwrap(), Arc::default());
        let _running = elector.start(SlowToDrop(Arc::clone(&dropped))).unwrap();
        elector.wait_for_leadership().await.unwrap();
        elector.shutdown().await;
        assert!(dropped.load(Ordering::SeqCst), "the service must be dropped by the shutdown");
    });
}
