//! A worker that stops when its status watch says so is told before its successor begins, although it is cut off.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use dynamo_elector::{Elector, LockClient, Timing};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk::client;
use dynamo_elector_rig::server::{Distance, Server};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    AtDeadline,
    AtFirstMiss,
    /// The leader hands off, and its work still drains when the lease is lost.
    DuringDrain,
}

const ENDS: [End; 3] = [End::AtDeadline, End::AtFirstMiss, End::DuringDrain];

/// A process that prints when its watch tells it to begin and to stop.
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
    fn time_of(&mut self, event: &str) -> u64 {
        let time_in = |line: String| Some(line.split_once(event)?.1.trim().parse().unwrap());
        self.output.find_map(|line| time_in(line.unwrap())).unwrap_or_else(|| panic!("the worker never said {event:?}"))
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
    let check = |end| {
        let leader_port = Server::start();
        let successor_port = leader_port.open_port(Distance::default());
        let mut leader = Worker::start(&leader_port, end);
        leader.time_of("began");
        let mut successor = Worker::start(&successor_port, End::AtDeadline);
        while successor_port.calls_since(0).iter().all(|call| call.operation != "GetItem") {
            std::thread::sleep(Duration::from_millis(20));
        }

        leader_port.hang();
        let stopped = leader.time_of("stopped");
        let began = successor.time_of("began");

        let late = Duration::from_nanos(stopped.saturating_sub(began));
        assert!(stopped < began, "{end:?}: the leader was told {late:?} after its successor had begun");
        println!("{end:?}: told {:?} before the successor began", Duration::from_nanos(began - stopped));
    };

    std::thread::scope(|threads| {
        for end in ENDS {
            threads.spawn(move || check(end));
        }
    });
}
