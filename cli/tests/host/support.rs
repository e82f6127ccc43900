//! Small helpers for processes that the tests of this suite share.

use std::fs::File;
use std::process::Command;

use dynamo_elector_rig::cli::{Place, Running, wait_until};
use jiff::Timestamp;

/// Returns a command that runs `wrapper` with the command line of `inner` as further arguments. The command runs in the
/// test's folder, and does not get the environment that was set on `inner`.
pub(crate) fn wrap(place: &Place, wrapper: &[&str], inner: &Command) -> Command {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(inner.get_program()).args(inner.get_args()).current_dir(place.path());
    command
}

/// Runs a shell script in the test's folder. The script must succeed.
#[track_caller]
pub(crate) fn run_script(place: &Place, script: &str) {
    let status = Command::new("sh").args(["-c", script]).current_dir(place.path()).status().unwrap();
    assert!(status.success(), "`{script}` has ended with {status}");
}

pub(crate) fn has_file(place: &Place, file: &str) -> bool {
    place.path().join(file).exists()
}

/// Starts a command line of `cron`, and waits until the process has loaded its crontab. The process appends its stderr
/// to `log-{index}`, and its jobs find the index in `$REPLICA`.
#[track_caller]
pub(crate) fn start_cron_replica(place: &Place, mut command: Command, index: usize) -> Running {
    let log = format!("log-{index}");
    let count_loads = || place.lines(&log).iter().filter(|line| line.contains("crontab loaded")).count();
    let earlier_loads = count_loads();

    command.stderr(File::options().append(true).create(true).open(place.path().join(&log)).unwrap());
    command.env("REPLICA", index.to_string());
    let replica = Running::start(command);
    wait_until("the start of a replica", || count_loads() > earlier_loads);
    replica
}

/// Turns a value of `$JOB_SCHEDULED_AT` into seconds since 1970.
pub(crate) fn unix_second(time: &str) -> i64 {
    time.parse::<Timestamp>().unwrap().as_second()
}
