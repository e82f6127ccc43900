//! Many jobs that are due together, whose processes are started ahead of their time.

use std::collections::BTreeSet;

use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector::{Embedded, LockClient, Timing};
use dynamo_elector_rig::cli::{Place, Running, children, descendants, outlive, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

const JOBS: usize = 8;

/// Takes one job after the other, because concurrent operators would compete for the schedule's record.
fn for_each_job(place: &Place, action: impl AsyncFn(&ScheduleAdmin, &str)) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let engine = Embedded::open(place.file()).unwrap();
        let locks = LockClient::embedded(&engine, "locks").timing(Timing::economy()).build().await.unwrap();
        let admin = ScheduleAdmin::new(&locks, "e").unwrap();
        for job in 0..JOBS {
            action(&admin, &format!("j{job}")).await;
        }
    });
}

/// Paused jobs keep their spares. Returns the processes that wait to become commands.
fn parked() -> (Place, Running, Vec<Pid>) {
    let place = Place::new();
    let command = "cat; echo $$ $JOB_RUN_ID $JOB_ATTEMPT $ELECTION_FENCING_TOKEN $A | tee -a log";
    let write = |times: &str| {
        let lines = (0..JOBS).map(|job| format!("A=a{job}\n#: name=j{job}\n{times} {command}\n"));
        place.write("crontab", &lines.collect::<String>());
    };
    write("@manually");
    let cron = place.cron(&[]);
    wait_until("the jobs", || place.run("jobs e list").stdout.contains(&format!("j{}", JOBS - 1)));
    for_each_job(&place, async |admin, job| admin.pause(job, "operator", "test").await.unwrap());
    for_each_job(&place, async |admin, job| admin.wait_until_paused(job).await.unwrap());
    write("@every 1s");
    cron.signal(Signal::HUP);
    let is_parked = |pid: &Pid| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|words| words.contains("\"is_parked\":true"))
    };
    let waiting = wait_for("the spares", || {
        let waiting: Vec<Pid> = children(cron.pid()).into_iter().flat_map(children).filter(is_parked).collect();
        (waiting.len() == JOBS).then_some(waiting)
    });
    assert!(place.lines("log").is_empty(), "a command has run without a run");
    (place, cron, waiting)
}

/// Returns the process id of each job's first run.
fn resume(place: &Place) -> BTreeSet<i32> {
    for_each_job(place, async |admin, job| assert!(admin.resume(job).await.unwrap()));
    let first_run = |job| {
        let line = place.wait_for_line("log", &format!(" j{job}@"));
        assert!(line.ends_with(&format!("Z 1 1 a{job}")), "{line}");
        place.wait_for_line("output", &format!("j{job}: {line}"));
        line.split(' ').next().unwrap().parse().unwrap()
    };
    (0..JOBS).map(first_run).collect()
}

#[test]
fn run_uses_its_spare_and_has_its_own_variables() {
    let (place, _cron, waiting) = parked();
    assert_eq!(resume(&place), waiting.iter().map(|pid| pid.as_raw_nonzero().get()).collect());
}

#[test]
fn run_whose_spare_was_killed_starts_anew() {
    let (place, cron, waiting) = parked();
    // The guards have no time to notice it.
    let guards = children(cron.pid());
    // Until a guard has replaced its stdin, it keeps the pipe of its spare open.
    let stdin = |pid: &Pid| std::fs::read_link(format!("/proc/{pid}/fd/0")).unwrap();
    wait_until("the guards", || guards.iter().all(|pid| stdin(pid).to_string_lossy().starts_with("socket:")));
    guards.iter().for_each(|pid| kill_process(*pid, Signal::STOP).unwrap());
    outlive(&waiting, || waiting.iter().for_each(|pid| kill_process(*pid, Signal::KILL).unwrap()));
    resume(&place);
    guards.iter().for_each(|pid| _ = kill_process(*pid, Signal::CONT));
    assert!(!place.lines("output").concat().contains("code=137"), "{:#?}", place.lines("output"));
}

#[test]
fn no_spare_outlives_a_graceful_stop() {
    let (place, mut cron, _) = parked();
    let spares = descendants(cron.pid());
    // A slow guard delays the exit, but not the release.
    kill_process(spares[0], Signal::STOP).unwrap();
    cron.signal(Signal::TERM);
    wait_until("the release", || place.state("e") == "released");
    _ = kill_process(spares[0], Signal::CONT);
    assert_eq!(cron.code(), 0);
    assert_eq!(spares.into_iter().find(|pid| test_kill_process(*pid).is_ok()), None);
    assert!(place.lines("log").is_empty());
}

#[test]
fn spares_of_a_killed_program_run_nothing_and_release_its_lease() {
    let (place, cron, _) = parked();
    outlive(&descendants(cron.pid()), || cron.signal(Signal::KILL));
    wait_until("the release", || place.state("e") == "released");
    assert!(place.lines("log").is_empty());
}

#[test]
fn spares_end_with_their_term_and_their_crontab() {
    let (place, cron, _) = parked();
    outlive(&descendants(cron.pid()), || cron.signal(Signal::HUP));
    wait_until("new spares", || descendants(cron.pid()).len() == 2 * JOBS);
    outlive(&descendants(cron.pid()), || _ = place.run(&["pause", "e", "--yes"]).ok());
    assert!(place.lines("log").is_empty());
}
