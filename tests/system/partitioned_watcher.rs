//! A worker learns only from its status watch that it no longer leads. Even in a network partition, the watch must tell
//! the worker before the successor begins.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use dynamo_elector::{Elector, LockClient, Timing};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk::client;
use dynamo_elector_rig::server::{Distance, Server};

/// How the term of the partitioned leader ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    AtDeadline,
    AtFirstMiss,
    /// The leader hands off, and its work still drains when the lease is lost.
    DuringDrain,
}

const ENDS: [End; 3] = [End::AtDeadline, End::AtFirstMiss, End::DuringDrain];

/// A child process that prints the times at which its status watch reports the start and the end of its leadership.
struct Worker {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    fn start(server: &Server, end: End) -> Self {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "partitioned_watcher::worker_subprocess", "--ignored", "--nocapture"])
            .env("WORKER_ENDPOINT", server.url())
            .env("WORKER_END", format!("{end:?}"))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, output }
    }

    /// Waits for an event, and returns its time on the host's monotonic clock.
    #[track_caller]
    fn time_of(&mut self, event: &str) -> u64 {
        for line in &mut self.output {
            if let Some((_, time)) = line.unwrap().split_once(event) {
                return time.trim().parse().unwrap();
            }
        }
        panic!("the worker never printed {event:?}");
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

#[tokio::test]
#[ignore = "started by the test after it, as a process of its own"]
async fn worker_subprocess() {
    let Ok(endpoint) = std::env::var("WORKER_ENDPOINT") else { return };
    let end_name = std::env::var("WORKER_END").unwrap();
    let end = ENDS.into_iter().find(|end| format!("{end:?}") == end_name).unwrap();

    let locks = LockClient::builder(&client(&endpoint), "locks").create_table().timing(Timing::fast());
    let locks = locks.build().await.unwrap();
    let builder = Elector::builder(&locks, "e").drain_timeout(Duration::from_secs(60));
    let elector = builder.cancel_on_first_miss(end == End::AtFirstMiss).start().unwrap().into_elector();
    let mut receiver = elector.status_receiver();

    let work = async {
        receiver.wait_for(|status| status.is_leader()).await.unwrap();
        // The drain does not end while this view of the leadership is held.
        let view = if end == End::DuringDrain { elector.leadership() } else { None };
        if let Some(view) = &view {
            let elector = elector.clone();
            tokio::spawn(async move { elector.hand_off().await });
            view.cancelled().await;
        }
        println!("began {}", now());

        receiver.wait_for(|status| !status.is_leader()).await.unwrap();
        println!("stopped {}", now());
    };
    tokio::time::timeout(Duration::from_secs(60), work).await.unwrap();
}

#[test]
fn watcher_is_told_before_its_successor_begins() {
    std::thread::scope(|threads| {
        for end in ENDS {
            threads.spawn(move || check_partition_of_leader(end));
        }
    });
}

fn check_partition_of_leader(end: End) {
    let leader_port = Server::start();
    let successor_port = leader_port.open_port(Distance::default());
    let mut leader = Worker::start(&leader_port, end);
    leader.time_of("began");
    let mut successor = Worker::start(&successor_port, End::AtDeadline);
    let has_successor_read_record = || successor_port.calls_since(0).iter().any(|call| call.operation == "GetItem");
    while !has_successor_read_record() {
        std::thread::sleep(Duration::from_millis(20));
    }

    leader_port.hang();
    let stopped_at = leader.time_of("stopped");
    let began_at = successor.time_of("began");

    let late = Duration::from_nanos(stopped_at.saturating_sub(began_at));
    assert!(stopped_at < began_at, "{end:?}: the leader was told {late:?} after its successor had begun");
    println!("{end:?}: told {:?} before the successor began", Duration::from_nanos(began_at - stopped_at));
}
