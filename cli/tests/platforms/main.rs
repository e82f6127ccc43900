//! The templates of `packaging/` on real systemd, Docker and Kubernetes, and the templates for AWS on MiniStack.
//!
//! `.ci/platforms` installs these platforms, and runs the tests as root. systemd, Docker and the kubelet run only in a
//! [`machine`], so that they can't change the host.
//!
//! The tests print how long each step has taken. They check only what holds on a busy host too.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod aws;
mod docker;
mod kubernetes;
mod life;
mod machine;
mod site;
mod systemd;

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The timeout of each wait. A wait takes seconds on an idle host, but concurrent tests share the host's processors.
const WAIT_LIMIT: Duration = Duration::from_secs(300);

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file of the repository.
fn read(file: &str) -> String {
    std::fs::read_to_string(repository().join(file)).unwrap()
}

/// The path of a file in `scripts/`. The scripts need the variables that `.ci/platforms` sets.
fn script(name: &str) -> PathBuf {
    assert!(std::env::var_os("PLATFORMS_DEBIAN").is_some(), "start these tests with .ci/platforms");
    repository().join("cli/tests/platforms/scripts").join(name)
}

#[track_caller]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    loop {
        let asked_at = Instant::now();
        if condition() {
            return;
        }
        assert!(started_at.elapsed() < WAIT_LIMIT, "{what}: not in time");

        // Checking the condition may be expensive, because it can start a process. The sleep is proportional to the
        // time that the check took, so that polling leaves CPU time for the platform under test.
        let pause = (5 * asked_at.elapsed()).clamp(Duration::from_millis(50), Duration::from_secs(2));
        std::thread::sleep(pause);
    }
}

/// Runs each case in a thread that is named after the platform and the case.
fn run_concurrently<T: Debug + Send>(platform: &str, cases: impl IntoIterator<Item = T>, run: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            let thread = std::thread::Builder::new().name(format!("{platform}, {case:?}"));
            thread.spawn_scoped(scope, || run(case)).unwrap();
        }
    });
}

/// Prints a measurement after the name of the current test or case.
fn print_measurement(text: &str) {
    println!("{}: {text}", std::thread::current().name().unwrap());
}
