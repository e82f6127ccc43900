//! The crash file as a `File` of the library, in processes that share one open file.
//!
//! This test program is the worker too. Its lease of 10 minutes shows whether anybody has waited for it.

use std::fs::File;
use std::os::fd::AsFd;
use std::process::Command;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, LockClient, Timing};
use dynamo_elector_rig::cli::{Place, Running};

/// Has the name of the worker.
const WORKER: &str = "CRASH_FILE_WORKER";

/// Leads with its stdin as the crash file, if this process was started as a worker.
fn be_worker() {
    let Ok(name) = std::env::var(WORKER) else { return };
    let file = || File::from(std::io::stdin().as_fd().try_clone_to_owned().unwrap());
    let note = |what: &str| std::fs::write(&name, format!("{what}\n")).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let timing = Timing::builder().lease(Duration::from_secs(600)).build().unwrap();
        let locks = LockClient::embedded(&Embedded::open("locks.db").unwrap(), "locks").timing(timing);
        let locks = locks.build().await.unwrap();
        let elector = |name| Elector::builder(&locks, name).crash_file(file(), Duration::ZERO).build().unwrap();
        if name == "again" {
            let earlier = elector("earlier");
            drop(earlier.campaign().await.unwrap());
            earlier.shutdown().await;
        }
        let (first, second) = (elector("e"), elector("e"));
        let Some(_leadership) = lead_or_follow(&first).await else { return note("follows") };
        if name == "twice" {
            assert!(lead_or_follow(&second).await.is_none());
        }
        note("leads");
        std::future::pending().await
    });
    std::process::exit(0);
}

/// `None` when the campaign has found a leader. It reads the record only after it has looked into the crash file.
async fn lead_or_follow(elector: &Elector) -> Option<dynamo_elector::Leadership> {
    let follows = async {
        while elector.status().latest().role != dynamo_elector::Role::Follower
            || elector.status().latest().leader.is_none()
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! { biased;
        leadership = elector.campaign() => Some(leadership.unwrap()),
        () = follows => None,
    }
}

/// A parent that has opened the file once. The file has no name, so nobody can open it by one.
struct Parent {
    place: Place,
    file: File,
}

impl Parent {
    fn new() -> Self {
        be_worker();
        let file = tempfile::NamedTempFile::new_in("/dev/shm").unwrap().into_file();
        Self { place: Place::with_table(), file }
    }

    #[track_caller]
    fn start(&self, name: &str, expected: &str) -> Running {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", std::thread::current().name().unwrap()]).env(WORKER, name);
        command.current_dir(self.place.path()).stdin(self.file.try_clone().unwrap());
        let worker = self.place.logged(command);
        assert_eq!(self.place.wait_for_line(name, ""), expected, "{name}");
        worker
    }
}

#[test]
fn worker_that_inherits_the_file_releases_only_a_dead_one() {
    let parent = Parent::new();
    let first = parent.start("first", "leads");
    parent.start("second", "follows");
    // The lock is not that of the parent's handle.
    parent.file.unlock().unwrap();
    parent.place.suspend(&first);
    parent.start("third", "follows");
    drop(first);
    parent.start("restarted", "leads");
}

#[test]
fn second_elector_of_a_process_leaves_the_release_of_the_first() {
    let parent = Parent::new();
    drop(parent.start("twice", "leads"));
    parent.start("restarted", "leads");
}

#[test]
fn later_elector_of_a_process_gets_the_file_of_an_earlier_one() {
    let parent = Parent::new();
    let first = parent.start("again", "leads");
    parent.start("second", "follows");
    drop(first);
    parent.start("restarted", "leads");
}

#[tokio::test]
async fn handle_that_cannot_write_in_place_is_refused() {
    let locks = LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").build().await.unwrap();
    let file = tempfile::NamedTempFile::new_in("/dev/shm").unwrap();
    for (read, write, append) in [(true, false, false), (false, true, false), (true, true, true)] {
        let handle = File::options().read(read).write(write).append(append).open(file.path()).unwrap();
        let error = Elector::builder(&locks, "e").crash_file(handle, Duration::ZERO).build().unwrap_err();
        assert!(error.to_string().contains("open it for reading and writing"), "{error}");
    }
}
