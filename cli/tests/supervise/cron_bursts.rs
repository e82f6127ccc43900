//! Many jobs that are due together. For each of them, `cron` prespawns a *spare*: a child process that waits to execute
//! the job's command, under a *guard* process that kills the command when the lease ends.

use std::collections::HashSet;

use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector::{Embedded, LockClient, Timing};
use dynamo_elector_rig::checks::assert_lacks;
use dynamo_elector_rig::cli::{Place, Running, children, descendants, exit, outlive, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::support::{command_line, output, parse_pid, signal_all, signal_survivors};

const JOBS: usize = 8;

/// Operates on one job after the other, because concurrent operators would compete for the schedule's record.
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

/// All jobs have the same times, and each job has its own value of the variable `A`.
fn write_crontab(place: &Place, times: &str) {
    let command = "cat; echo $$ $JOB_RUN_ID $JOB_ATTEMPT $ELECTION_FENCING_TOKEN $A | tee -a log";
    let crontab: String = (0..JOBS).map(|job| format!("A=a{job}\n#: name=j{job}\n{times} {command}\n")).collect();
    place.write("crontab", &crontab);
}

/// Starts `cron` with paused jobs, so that their prespawned processes stay unused. Also returns the IDs of the
/// processes that wait to execute the jobs' commands.
fn start_with_spares() -> (Place, Running, Vec<Pid>) {
    // The jobs start as `@manually` and get a schedule only after they are paused, so that none of them runs.
    let place = Place::new();
    write_crontab(&place, "@manually");
    let cron = place.cron(&[]);
    let last_job = format!("j{}", JOBS - 1);
    wait_until("the jobs", || place.run("jobs e list").stdout.contains(&last_job));
    for_each_job(&place, async |admin, job| admin.pause(job, "operator", "test").await.unwrap());
    for_each_job(&place, async |admin, job| admin.wait_until_paused(job).await.unwrap());
    write_crontab(&place, "@every 1s");
    cron.signal(Signal::HUP);

    let is_parked = |pid: &Pid| command_line(*pid).contains(r#""is_parked":true"#);
    let parked = wait_for("the spares", || {
        let guards = children(cron.pid());
        let parked: Vec<Pid> = guards.into_iter().flat_map(children).filter(is_parked).collect();
        (parked.len() == JOBS).then_some(parked)
    });
    assert_no_command_has_run(&place);
    (place, cron, parked)
}

#[track_caller]
fn assert_no_command_has_run(place: &Place) {
    let runs = place.lines("log");
    assert!(runs.is_empty(), "the command of a paused job has run: {runs:?}");
}

/// Resumes all jobs, and checks the variables and the output of each job's first run. Returns the processes of those
/// runs.
fn resume_and_check_runs(place: &Place) -> HashSet<Pid> {
    for_each_job(place, async |admin, job| assert!(admin.resume(job).await.unwrap(), "{job} was not paused"));

    let mut pids = HashSet::new();
    for job in 0..JOBS {
        let line = place.wait_for_line("log", &format!(" j{job}@"));
        // The run's ID ends with a time in UTC. The attempt, the fencing token and `A` follow.
        assert!(line.ends_with(&format!("Z 1 1 a{job}")), "{line}");
        place.wait_for_line("output", &format!("j{job}: {line}"));
        pids.insert(parse_pid(line.split(' ').next().unwrap()));
    }
    pids
}

#[test]
fn run_uses_its_spare_and_has_its_own_variables() {
    let (place, _cron, parked) = start_with_spares();

    let commands = resume_and_check_runs(&place);

    assert_eq!(commands, HashSet::from_iter(parked));
}

#[test]
fn run_whose_spare_was_killed_starts_anew() {
    let (place, cron, parked) = start_with_spares();
    let guards = children(cron.pid());
    // Each process in `parked` shares its stdin pipe with its parent in `guards`, until the parent replaces its own
    // stdin with a socket. The test waits for that, so that killing the child closes the pipe.
    let stdin = |pid: &Pid| std::fs::read_link(format!("/proc/{pid}/fd/0")).unwrap();
    wait_until("the guards", || guards.iter().all(|pid| stdin(pid).to_string_lossy().starts_with("socket:")));

    // Suspend the parents of `parked`, so that they can't tell `cron` of their children's death before the runs start.
    signal_all(&guards, Signal::STOP);
    outlive(&parked, || signal_all(&parked, Signal::KILL));
    resume_and_check_runs(&place);
    signal_survivors(&guards, Signal::CONT);

    assert_lacks(output(&place), &format!("code={}", exit::BY_SIGKILL));
}

#[test]
fn no_spare_outlives_a_graceful_stop() {
    let (place, mut cron, _) = start_with_spares();
    let processes = descendants(cron.pid());
    let slow_guard = processes[0];

    // A prespawned process that is slow to exit delays the exit of `cron`, but not the release of the lease.
    kill_process(slow_guard, Signal::STOP).unwrap();
    cron.signal(Signal::TERM);
    wait_until("the release", || place.state("e") == "released");
    _ = kill_process(slow_guard, Signal::CONT);

    assert_eq!(cron.code(), 0);
    let survivor = processes.into_iter().find(|pid| test_kill_process(*pid).is_ok());
    assert_eq!(survivor, None);
    assert_no_command_has_run(&place);
}

#[test]
fn spares_of_a_killed_program_run_nothing_and_release_its_lease() {
    let (place, cron, _) = start_with_spares();

    outlive(&descendants(cron.pid()), || cron.signal(Signal::KILL));

    wait_until("the release", || place.state("e") == "released");
    assert_no_command_has_run(&place);
}

#[test]
fn spares_end_with_their_term_and_their_crontab() {
    let (place, cron, _) = start_with_spares();

    // Reloading the crontab replaces the two prespawned processes of each job.
    outlive(&descendants(cron.pid()), || cron.signal(Signal::HUP));
    wait_until("new spares", || descendants(cron.pid()).len() == 2 * JOBS);

    outlive(&descendants(cron.pid()), || _ = place.run("pause e --yes").ok());
    assert_no_command_has_run(&place);
}
