//! Runs of `cron` that a service manager or their own guard process cuts short.

use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Running, descendants, guard_of, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cron_support::{REPORT_FAILURE, UNTIL_GO, job, start_cron, wait_for_job};
use crate::support::{has_file, signal_survivors};

/// The file `leads` exists until the drain begins, and the drain does not time out during a test.
const OPTIONS: &[&str] = &["--on-failure", REPORT_FAILURE, "--drain", "1h", "--leader-file", "leads"];
const GUARD_KILL: &str = "its guard process was starved or killed";

/// Starts `cron` with the job `j`, and waits until the job's one run has written to the file `began`.
fn start_run(job_options: &str, command: &str, options: &[&str]) -> (Place, Running) {
    let place = Place::with_table();
    place.write("crontab", &format!("#: name=j {job_options}\n@manually {command}\n"));
    let cron = place.cron(&[&["--id", "web-1"], options].concat());
    wait_for_job(&place, "j");

    place.run("jobs e trigger j").ok();
    place.wait_for_line("began", "");
    (place, cron)
}

/// The options of `cron` with which it sees a trigger soon.
fn with_short_lease(options: &[&'static str]) -> Vec<&'static str> {
    [&["--timing", "fast"], options].concat()
}

/// The processes that work in the test's folder. They include background processes, which the portable guard does not
/// adopt, and which are then no descendants of `cron`.
fn processes_in(place: &Place) -> Vec<Pid> {
    let folder = place.path().canonicalize().unwrap();
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    let in_folder = entries.filter(|entry| entry.path().join("cwd").read_link().is_ok_and(|cwd| cwd == folder));
    in_folder.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)).collect()
}

/// Sends SIGTERM to each process, as systemd does by default, and waits for the end of `cron`.
fn stop_all_processes(place: &Place, cron: &mut Running) {
    let mut others = descendants(cron.pid());
    let mut orphans = processes_in(place);
    orphans.retain(|pid| *pid != cron.pid() && !others.contains(pid));
    others.extend(orphans);

    cron.signal(Signal::TERM);
    signal_survivors(&others, Signal::TERM);
    assert_eq!(cron.code(), 0);
}

#[track_caller]
fn wait_for_result(place: &Place) -> Value {
    wait_for("the result of the run", || job(place, "j")["ended"].get(0).cloned())
}

/// Runs each case in a thread of its own, because a case mostly waits.
fn concurrently<T: Send>(cases: impl IntoIterator<Item = T>, run: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| run(case));
        }
    });
}

#[test]
fn at_least_once_run_is_repeated_after_a_signal_to_all_processes() {
    concurrently(["trap 'exit 0' TERM", "trap 'exit 1' TERM", "true"], |trap| {
        let _case = case!(trap);
        let command = format!("{trap}; echo $JOB_RUN_ID >> began; {UNTIL_GO}");
        let (place, mut cron) = start_run("delivery=at-least-once", &command, &with_short_lease(OPTIONS));

        stop_all_processes(&place, &mut cron);
        place.write("go", "");
        let _next = place.cron(OPTIONS);

        assert_eq!(wait_for_result(&place)["state"], "succeeded");
        let runs = place.lines("began");
        assert_eq!(runs, [runs[0].as_str(); 2]);
        assert_eq!(place.lines("reports"), [""; 0]);
    });
}

#[test]
fn signal_to_all_processes_interrupts_an_at_most_once_run_and_background_work() {
    let work = format!("trap 'exit 0' TERM; echo >> began; {UNTIL_GO}");
    let in_background = format!("(while kill -0 $$; do sleep 0.05; done; {work}) 2> /dev/null &");
    let below_a_shell = format!("({work}); true");

    concurrently([&work, &in_background, &below_a_shell], |command| {
        let _case = case!(command);
        let (place, mut cron) = start_run("", command, &with_short_lease(OPTIONS));

        stop_all_processes(&place, &mut cron);

        let reports = place.lines("reports");
        assert_eq!(reports.len(), 1, "{reports:?}");
        assert_contains(&reports[0], "interrupted|j|");
        assert_eq!(wait_for_result(&place)["state"], "interrupted");
    });
}

#[test]
fn run_succeeds_once_if_only_cron_or_only_its_guard_gets_the_signal() {
    enum Signalled {
        Cron,
        Guard,
    }

    concurrently([Signalled::Cron, Signalled::Guard], |signalled| {
        let command = format!("echo $PPID >> began; {UNTIL_GO}");
        let (place, cron) = start_run("delivery=at-least-once", &command, &with_short_lease(OPTIONS));

        match signalled {
            Signalled::Cron => {
                cron.signal(Signal::TERM);
                wait_until("the drain", || !has_file(&place, "leads"));
            }
            Signalled::Guard => kill_process(place.pid_in("began"), Signal::TERM).unwrap(),
        }
        place.write("go", "");

        assert_eq!(wait_for_result(&place)["state"], "succeeded");
        assert_eq!(place.lines("began").len(), 1);
    });
}

/// Suspends the only guard of `cron` for longer than a lease of `--timing fast`, while the lease is renewed.
fn starve_guard(cron: &Running, meanwhile: impl FnOnce()) {
    /// Resumes the guard also if the test fails.
    struct Suspended(Pid);

    impl Drop for Suspended {
        fn drop(&mut self) {
            _ = kill_process(self.0, Signal::CONT);
        }
    }

    let guard = Suspended(guard_of(cron));
    kill_process(guard.0, Signal::STOP).unwrap();
    meanwhile();
    std::thread::sleep(Duration::from_secs(5));
}

fn start_run_under_one_guard(job_options: &str, command: &str) -> (Place, Running) {
    start_run(job_options, command, &with_short_lease(&["--on-failure", REPORT_FAILURE, "--drain", "1h"]))
}

#[test]
#[ignore = "long: the gate runs it"]
fn at_least_once_command_is_repeated_after_a_starved_guard_has_killed_it() {
    let command = format!("echo $JOB_RUN_ID >> began; {UNTIL_GO}");
    let (place, cron) = start_run_under_one_guard("delivery=at-least-once", &command);

    starve_guard(&cron, || {});
    place.wait_for_line("output", "command ended");
    place.write("go", "");

    assert_eq!(wait_for_result(&place)["state"], "succeeded");
    let runs = place.lines("began");
    assert_eq!(runs, [runs[0].as_str(); 2]);
    assert_eq!(place.lines("reports"), [""; 0]);
}

#[test]
#[ignore = "long: the gate runs it"]
fn starved_guard_fails_only_the_work_that_it_cuts() {
    enum Work {
        Running,
        InBackground,
        Finished,
    }

    concurrently([Work::Running, Work::InBackground, Work::Finished], |work| {
        let command = match work {
            Work::Running | Work::Finished => format!("echo >> began; {UNTIL_GO}"),
            Work::InBackground => format!("(while kill -0 $$; do sleep 0.05; done; echo >> began; {UNTIL_GO}) &"),
        };
        let (place, cron) = start_run_under_one_guard("", &command);

        starve_guard(&cron, || {
            if matches!(work, Work::Finished) {
                place.write("go", "");
            }
        });

        match work {
            Work::Running => assert_contains(place.wait_for_line("reports", "failed|j|web-1|137|1|"), GUARD_KILL),
            Work::InBackground => assert_contains(place.wait_for_line("reports", "interrupted|j|"), "was starved"),
            Work::Finished => assert_eq!(wait_for_result(&place)["state"], "succeeded"),
        }
        assert_eq!(place.lines("began").len(), 1);
    });
}

#[test]
fn timeout_cancel_and_drain_end_the_wait_for_a_repeat() {
    #[derive(Debug)]
    enum End {
        Timeout,
        Cancel,
        Drain,
    }

    concurrently([End::Timeout, End::Cancel, End::Drain], |end| {
        let _case = case!(end);
        let timeout = if matches!(end, End::Timeout) { "timeout=4s" } else { "" };
        // Killing the guard has the same effect as starving it, and takes no time.
        let command = "echo >> began; test -e go || { sleep 0.2; kill -KILL $PPID; sleep 100; }";
        let (place, mut cron) = start_run_under_one_guard(&format!("delivery=at-least-once {timeout}"), command);
        assert_contains(place.wait_for_line("output", GUARD_KILL), "runs again in 10s");

        match end {
            End::Timeout => _ = place.wait_for_line("reports", "timed-out|j|"),
            End::Cancel => {
                place.run("jobs e cancel j").ok();
                assert_eq!(wait_for_result(&place)["state"], "cancelled");
            }
            End::Drain => {
                cron.signal(Signal::TERM);
                assert_eq!(cron.code(), 0);
            }
        }
        assert_eq!(place.lines("began").len(), 1);

        if matches!(end, End::Drain) {
            place.write("go", "");
            let _next = place.cron(&[]);
            assert_eq!(wait_for_result(&place)["state"], "succeeded");
        }
    });
}

#[test]
fn command_that_another_process_has_killed_is_not_repeated() {
    let crontab = "#: name=j delivery=at-least-once\n@manually kill -KILL $$";
    let (place, _cron) = start_cron(crontab, &["--on-failure", REPORT_FAILURE]);
    wait_for_job(&place, "j");

    place.run("jobs e trigger j").ok();

    assert_contains(place.wait_for_line("reports", "failed|j|web-1|137|1|"), "SIGKILL");
}
