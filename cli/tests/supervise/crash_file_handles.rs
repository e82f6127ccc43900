//! Tests the library's crash file when it is passed as an open `File` that several processes have inherited.
//!
//! Each test starts this test program again as its workers. A worker's lease lasts 10 minutes, so the next worker leads
//! during the test only if it releases that lease.

use std::fs::File;
use std::os::fd::AsFd;
use std::process::Command;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, Leadership, LockClient, Role, Timing};
use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Running};

/// This variable makes a process a worker, and holds the worker's name.
const WORKER_VARIABLE: &str = "CRASH_FILE_WORKER";
/// The name of a worker that first leads another election and shuts that elector down.
const AFTER_EARLIER_ELECTOR: &str = "after-earlier-elector";
/// The name of a worker whose second elector campaigns while its first elector leads.
const WITH_SECOND_ELECTOR: &str = "with-second-elector";

/// Campaigns with stdin as the crash file, and writes `leads` or `follows` to the file `name`. A leader never returns.
async fn work(name: &str) {
    let timing = Timing::builder().lease(Duration::from_secs(600)).build().unwrap();
    let builder = LockClient::embedded(&Embedded::open("locks.db").unwrap(), "locks").timing(timing);
    let locks = builder.build().await.unwrap();
    let new_elector = |election| {
        let crash_file = File::from(std::io::stdin().as_fd().try_clone_to_owned().unwrap());
        Elector::builder(&locks, election).crash_file(crash_file, Duration::ZERO).build().unwrap()
    };

    if name == AFTER_EARLIER_ELECTOR {
        let earlier = new_elector("earlier");
        drop(earlier.campaign().await.unwrap());
        earlier.shutdown().await;
    }

    let first = new_elector("e");
    let second = new_elector("e");
    let Some(_leadership) = lead_or_follow(&first).await else {
        std::fs::write(name, "follows\n").unwrap();
        return;
    };
    if name == WITH_SECOND_ELECTOR {
        assert!(lead_or_follow(&second).await.is_none(), "the second elector leads too");
    }
    std::fs::write(name, "leads\n").unwrap();
    std::future::pending().await
}

/// Campaigns, and returns `None` if another elector leads. A campaign reads the crash file before the election's
/// record, so `None` also means that the campaign has already read the crash file.
async fn lead_or_follow(elector: &Elector) -> Option<Leadership> {
    let knows_leader = || {
        let status = elector.status().latest();
        status.role == Role::Follower && status.leader.is_some()
    };
    let follows = async {
        while !knows_leader() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };

    tokio::select! { biased;
        leadership = elector.campaign() => Some(leadership.unwrap()),
        () = follows => None,
    }
}

/// The parent of the workers, which opens the crash file once. The file has no name, so no worker can open it again.
struct Parent {
    place: Place,
    file: File,
}

impl Parent {
    /// In a process that was started as a worker, this function does the work and exits.
    fn new() -> Self {
        if let Ok(name) = std::env::var(WORKER_VARIABLE) {
            tokio::runtime::Runtime::new().unwrap().block_on(work(&name));
            std::process::exit(0);
        }

        let file = tempfile::NamedTempFile::new_in("/dev/shm").unwrap().into_file();
        Self { place: Place::with_table(), file }
    }

    /// Starts the current test as a worker, and checks whether the worker `leads` or `follows`. Dropping the result
    /// kills the worker.
    #[track_caller]
    fn start_worker(&self, name: &str, expected_role: &str) -> Running {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", std::thread::current().name().unwrap()]).env(WORKER_VARIABLE, name);
        command.current_dir(self.place.path()).stdin(self.file.try_clone().unwrap());
        let worker = self.place.logged(command);

        assert_eq!(self.place.wait_for_line(name, ""), expected_role, "the worker {name}");
        worker
    }
}

#[test]
fn worker_that_inherits_the_file_releases_only_a_dead_one() {
    let parent = Parent::new();
    let first = parent.start_worker("first", "leads");
    parent.start_worker("second", "follows");

    // The first worker has locked the file through a handle of its own, which the parent can't unlock.
    parent.file.unlock().unwrap();
    parent.place.suspend(&first);
    parent.start_worker("third", "follows");

    drop(first);
    parent.start_worker("restarted", "leads");
}

#[test]
fn second_elector_of_a_process_leaves_the_release_of_the_first() {
    let parent = Parent::new();
    let first = parent.start_worker(WITH_SECOND_ELECTOR, "leads");

    drop(first);
    parent.start_worker("restarted", "leads");
}

#[test]
fn later_elector_of_a_process_gets_the_file_of_an_earlier_one() {
    let parent = Parent::new();
    let first = parent.start_worker(AFTER_EARLIER_ELECTOR, "leads");
    parent.start_worker("second", "follows");

    drop(first);
    parent.start_worker("restarted", "leads");
}

#[tokio::test]
async fn handle_that_cannot_write_in_place_is_refused() {
    let locks = LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").build().await.unwrap();
    let file = tempfile::NamedTempFile::new_in("/dev/shm").unwrap();

    for options in [File::options().read(true), File::options().write(true), File::options().read(true).append(true)] {
        let _case = case!(options);
        let handle = options.open(file.path()).unwrap();
        let error = Elector::builder(&locks, "e").crash_file(handle, Duration::ZERO).build().unwrap_err();
        assert_contains(error, "open it for reading and writing");
    }
}
