//! R9 in real processes that SIGSTOP freezes beyond their lease, while their jobs wait for this test's sockets.

#![cfg(unix)]

use std::future::pending;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::{Elector, Embedded, Timing, WorkResult};
use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::support::embedded_client;

const PUBLISHER_VARIABLE: &str = "FROZEN_PUBLISHER";
const SPAWNER_VARIABLE: &str = "FROZEN_SPAWNER";
/// A wait that takes longer than this counts as hanging.
const PATIENCE: Duration = Duration::from_secs(30);

/// A job that never uses its `Run`.
async fn fetch_and_publish(server: SocketAddr) -> WorkResult {
    let mut connection = TcpStream::connect(server).await?;
    connection.write_u8(0).await?;
    connection.read_u8().await?;
    connection.write_all(b"an old list").await?;
    Ok(())
}

/// A job whose task keeps a connection open until the job aborts that task.
async fn run_task_until_cancelled(run: Run, server: SocketAddr) -> WorkResult {
    let task = tokio::spawn(async move {
        let mut connection = TcpStream::connect(server).await.unwrap();
        connection.write_u8(0).await.unwrap();
        pending::<()>().await;
    });
    run.cancelled().await;
    task.abort();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "started by the other tests, as a process of its own"]
async fn scheduler_subprocess() {
    let Ok(publisher) = std::env::var(PUBLISHER_VARIABLE) else { return };
    let publisher: SocketAddr = publisher.parse().unwrap();
    let spawner: SocketAddr = std::env::var(SPAWNER_VARIABLE).unwrap().parse().unwrap();
    let locks = embedded_client(&Embedded::in_memory().unwrap()).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();

    let every_second = |name| Job::every(name, Duration::from_secs(1)).at_most_once();
    let schedule = Schedule::builder(&elector)
        .job(every_second("publisher"), move |_| fetch_and_publish(publisher))
        .job(every_second("spawner"), move |run| run_task_until_cancelled(run, spawner));
    schedule.build().unwrap().run().await.unwrap();
}

/// Waits until a run has connected, and has sent its first byte.
async fn accept_run(listener: &TcpListener) -> TcpStream {
    loop {
        let (mut connection, _) = timeout(PATIENCE, listener.accept()).await.expect("no run has begun").unwrap();
        // A busy host can end a term, and with it a run that has only connected.
        if connection.read_u8().await.is_ok() {
            return connection;
        }
    }
}

/// What a run sends until its connection is closed. `None` if the connection stays open.
async fn read_rest(mut connection: TcpStream) -> Option<String> {
    let mut rest = Vec::new();
    // A connection that is closed with unread data is reset, which is an error here.
    _ = timeout(PATIENCE, connection.read_to_end(&mut rest)).await.ok()?;
    Some(String::from_utf8(rest).unwrap())
}

#[derive(Debug, PartialEq)]
struct AfterFreeze {
    has_published: bool,
    has_stopped_task: bool,
}

async fn freeze_one_process(freezes: usize) -> Vec<AfterFreeze> {
    let publisher = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spawner = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "frozen_jobs::scheduler_subprocess", "--ignored"]);
    command.env(PUBLISHER_VARIABLE, publisher.local_addr().unwrap().to_string());
    command.env(SPAWNER_VARIABLE, spawner.local_addr().unwrap().to_string());
    let mut process = command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let pid = Pid::from_raw(process.id().unwrap().cast_signed()).unwrap();

    let mut results = Vec::new();
    for _ in 0..freezes {
        let mut fetch = accept_run(&publisher).await;
        let task = accept_run(&spawner).await;

        // A freeze in the middle of a poll can't keep that poll from going on, so the runs get time to wait.
        sleep(Duration::from_millis(200)).await;
        kill_process(pid, Signal::STOP).unwrap();
        sleep(Timing::aggressive().lease() + Duration::from_millis(500)).await;
        // The write fails if a busy host has ended the term before the freeze.
        _ = fetch.write_u8(0).await;
        kill_process(pid, Signal::CONT).unwrap();

        let published = read_rest(fetch).await.expect("the run is neither dropped nor polled");
        let has_stopped_task = read_rest(task).await.is_some();
        results.push(AfterFreeze { has_published: !published.is_empty(), has_stopped_task });
    }

    process.kill().await.unwrap();
    results
}

#[tokio::test]
#[ignore = "long: 50 freezes of 3.5 s, in ten processes"]
async fn thawed_job_takes_no_step_unless_it_has_asked_whether_it_must_stop() {
    let _descriptors = crate::reserve_descriptors(60).await;

    let processes = (0..10).map(|_| freeze_one_process(5));
    let results: Vec<AfterFreeze> = join_all(processes).await.into_iter().flatten().collect();

    assert_eq!(results.iter().filter(|result| result.has_published).count(), 0, "late steps in 50 freezes");
    assert_eq!(results.iter().filter(|result| result.has_stopped_task).count(), 50, "stopped tasks in 50 freezes");
}
