//! Jobs and hooks on a machine that lacks open files or processes, and commands on a full file system.

use std::collections::BTreeSet;
use std::process::Command;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::{Place, Running, built_program, exit, wait_until};
use rustix::process::Signal;

use crate::support::{has_file, run_script, wrap};

const JOBS: usize = 40;
/// Shell builtins only, so that the hook needs no further process.
const REPORT: &str = r#"echo "$JOB_NAME $JOB_FAILURE $JOB_REASON" >> reports"#;

/// Writes a crontab whose jobs are all due at once, and fail after a second.
fn write_burst(place: &Place) {
    // Nothing is due before a leader has loaded the jobs, which can take more than five seconds on a busy host.
    let due = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(15);
    let time = due.strftime("%-S %-M %-H %-d %-m * %Y");
    let job = |number| format!("#: name=j{number}\n{time} echo $JOB_NAME >> began; exec ./fails\n");
    place.write("crontab", &format!("CRON_TZ=UTC\n{}", (0..JOBS).map(job).collect::<String>()));
    place.write("fails", "#!/bin/bash\nread -t 1 <> pipe\nexit 7\n");
    run_script(place, "chmod 755 fails; mkfifo -m 666 pipe");
}

fn cron(place: &Place) -> Command {
    place.command(&["cron", "e", "crontab", "--on-failure", REPORT, "--hook-timeout", "1m", "--drain", "1s"])
}

#[track_caller]
fn assert_each_job_runs_once_and_reaches_the_hook(place: &Place) {
    // The time for all jobs depends on the host, so each report has its own limit.
    for count in 1..=JOBS {
        wait_until("the next report", || place.lines("reports").len() >= count);
    }

    let expected: BTreeSet<String> = (0..JOBS).map(|number| format!("j{number} failed exit code 7")).collect();
    assert_eq!(BTreeSet::from_iter(place.lines("reports")), expected);
    assert_eq!(place.lines("began").len(), JOBS);
    let log = place.lines("output").join("\n");
    assert_contains(&log, "waits, and will try again: can't start: too many");
    assert_lacks(&log, "sandbox");
}

#[test]
#[ignore = "long: the gate runs it"]
fn jobs_and_hooks_wait_for_open_files() {
    let place = Place::with_table();
    write_burst(&place);

    let _cron = place.logged(wrap(&place, &["prlimit", "--nofile=96"], &cron(&place)));

    assert_each_job_runs_once_and_reaches_the_hook(&place);
}

/// The limit counts all processes of a user, so `cron` runs as a user that no other process has.
#[test]
#[ignore = "needs root"]
fn jobs_and_hooks_wait_for_processes() {
    let place = Place::without_table();
    place.install();
    write_burst(&place);
    let user = 3_000_000 + std::process::id();
    let mut command = Command::new("setpriv");
    command.args([format!("--reuid={user}"), format!("--regid={user}")]);
    command.args(["--clear-groups", "prlimit", "--nproc=40", "./program"]).args(cron(&place).get_args());
    command.current_dir(place.path());

    let _cron = place.logged(command);

    assert_each_job_runs_once_and_reaches_the_hook(&place);
}

/// Starts `cron` with the manual job `j`, and triggers the job while `cron` can open no file.
fn trigger_without_files(job_options: &str) -> (Place, Running) {
    let place = Place::new();
    place.write("crontab", &format!("#: name=j {job_options}\n@manually echo >> began\n"));
    let cron = place.logged(cron(&place));
    wait_until("the job", || place.run("jobs e list --json").stdout.contains(r#""name":"j""#));

    run_script(&place, &format!("prlimit --nofile=3: --pid {}", cron.pid()));
    place.run("jobs e trigger j").ok();
    place.wait_for_line("output", "job j waits, and will try again: can't start: too many open files");
    (place, cron)
}

#[test]
fn timeout_ends_the_wait_for_files_and_the_hook_names_the_cause() {
    let (place, cron) = trigger_without_files("timeout=1s");
    place.wait_for_line("output", "--on-failure waits");

    run_script(&place, &format!("prlimit --nofile=1000: --pid {}", cron.pid()));

    place.wait_for_line("reports", "j timed-out can't start: too many open files");
    assert!(!has_file(&place, "began"), "the job has started after its timeout");
}

#[test]
fn cancel_ends_the_wait_for_files() {
    let (place, _cron) = trigger_without_files("");

    assert_contains(place.run("jobs e cancel j").ok().stdout, "cancelled");
}

#[test]
fn at_least_once_run_that_could_not_start_is_left_to_the_next_leader() {
    let (place, mut leader) = trigger_without_files("delivery=at-least-once");

    leader.signal(Signal::TERM);
    assert_eq!(leader.code(), 0);

    let _next = place.logged(cron(&place));
    place.wait_for_line("began", "");
}

/// Runs `script` with a small tmpfs at `small`, which the shell function `fill` fills. `"$@"` calls `dynamo-elector`.
fn run_beside_small_file_system(place: &Place, script: &str) -> String {
    let script = format!(
        r#"mkdir small && mount -t tmpfs -o size=1m small small || exit 1
        fill() {{ cat /dev/zero > small/data 2> /dev/null; }}
        exec > output 2>&1; {script}; echo $? > code"#
    );
    let program = Command::new(built_program());
    wrap(place, &["unshare", "--map-root-user", "--mount", "sh", "-c", &script, "sh"], &program).status().unwrap();

    assert!(has_file(place, "code"), "the file system was not mounted: this test needs user namespaces");
    place.lines("output").join("\n")
}

#[test]
fn full_file_system_of_the_crash_file_gets_a_warning_and_stops_no_work() {
    let place = Place::new();
    let run = r#""$@" --embedded locks.db run e --on-success exit --crash-file"#;

    let script = format!("{run} small/early -- true; echo filling; fill; {run} small/late -- true");
    let log = run_beside_small_file_system(&place, &script);

    let (with_space, without_space) = log.split_once("filling").unwrap();
    assert_lacks(with_space, "crash file");
    assert_contains(without_space, "the file system of the crash file is full");
    assert_eq!(place.lines("code"), ["0"]);
}

/// The first `lock` keeps the table's file open, so that the second `lock` needs no space to open it.
#[test]
fn lock_that_gives_up_on_a_full_disk_names_the_cause() {
    let place = Place::new();
    let lock = r#""$@" --embedded small/locks.db lock"#;
    let script = format!(
        r#"{lock} other --timing economy -- sh -c 'echo > held; exec sleep 100' > /dev/null 2>&1 & holder=$!
        until test -e held; do sleep 0.05; done; fill
        {lock} k --wait 1s -- true; status=$?; kill -KILL $holder; (exit $status)"#
    );

    let log = run_beside_small_file_system(&place, &script);

    assert_eq!(place.lines("code"), [exit::OWN_ERROR.to_string()], "{log}");
    assert_contains(log.lines().last().unwrap(), "disk is full");
}
