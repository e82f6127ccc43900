//! `cron` runs the jobs of a crontab as supervised commands.

use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::cli::{Place, exit, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cron_support::{reload, start_cron};
use crate::support::{has_file, output};

/// The job `a`, whose run lasts until the test creates the file `go`.
const LONG_JOB: &str =
    "#: name=a\n@every 1s echo begin >> log; until test -e go; do sleep 0.05; done; echo end >> log\n";

/// On 28 March 2027, the clocks of Berlin skip from 2:00 to 3:00.
#[test]
fn dry_run_shows_times_without_a_table() {
    let place = Place::new();
    place.write("crontab", "CRON_TZ=Europe/Berlin\n#: name=bill\n30 2 * * * date +%F");

    let report = place.run("cron crontab --dry-run --from 2027-03-27 --json").ok().json();

    assert_eq!(report["warnings"][0]["line"], 3, "{report}");
    let after_skipped_hour = json!({ "local": "2027-03-28T03:00:00+02:00", "utc": "2027-03-28T01:00:00Z" });
    assert_eq!(report["jobs"][0]["next"][1], after_skipped_hour);
    assert!(!has_file(&place, "locks.db"), "the dry run has created a table");
}

#[test]
fn bad_file_gets_all_its_errors_before_any_campaign() {
    let (place, mut cron) = start_cron("@reboot a\n@daily b\n61 * * * * c", &[]);

    let dry_run = place.run("cron crontab --dry-run").ends_with(1);
    assert_eq!(cron.code(), exit::OWN_ERROR);

    for errors in [dry_run.stdout, output(&place)] {
        assert_contains(&errors, "crontab:1: ");
        assert_contains(&errors, "crontab:3: ");
    }
    assert!(!has_file(&place, "locks.db"), "`cron` has created a table");
}

#[test]
fn run_has_variables_and_a_failure_is_retried_within_the_term() {
    // `cat` returns only if the job's stdin reaches end of file. The fifth word that the job prints is 0 unless the
    // variable `A` is also set in the job's parent process. The last word is the run's ID with the job's name and
    // scheduled time removed, followed by a dot.
    let crontab = "A='b '\n#: name=j retry=1:0s\n@every 1s cat; printf \
        \"$JOB_ATTEMPT $A$JOB_NAME $ELECTION_FENCING_TOKEN $(grep -zc ^A= /proc/$PPID/environ) ${JOB_RUN_ID#j@$JOB_SCHEDULED_AT}.\"; exit 3";

    let (place, _cron) = start_cron(crontab, &["--timing", "economy"]);

    assert_eq!(place.wait_for_line("output", "j: 2"), "j: 2 b j 1 0 .");
    wait_until("the failure in the table", || place.run("jobs e list --json").stdout.contains("exit code 3"));
}

#[test]
fn output_is_json_or_raw() {
    // With `/bin/echo` as the shell, the job's output is the arguments that `cron` passes to the shell.
    let crontab = "SHELL=/bin/echo\n#: name=j\n@every 1s \"hello\"";
    let (json_place, _json_cron) = start_cron(crontab, &["--log-format=json"]);
    let (raw_place, _raw_cron) = start_cron(crontab, &["--raw-output"]);

    assert_eq!(raw_place.wait_for_line("output", "-c "), "-c \"hello\"");

    let line: Value = serde_json::from_str(&json_place.wait_for_line("output", "-c ")).unwrap();
    assert_eq!(line["job"], "j");
    assert_eq!(line["stream"], "stdout");
    assert_eq!(line["attempt"], 1);
    assert_eq!(line["message"], "-c \"hello\"");
}

#[test]
fn reload_ends_no_run_and_a_bad_file_changes_nothing() {
    let (place, cron) = start_cron(LONG_JOB, &["--timing", "economy"]);
    place.wait_for_line("log", "begin");

    reload(&place, &cron, "@every 1s echo $ELECTION_FENCING_TOKEN >> new");
    place.write("crontab", "@reboot x");
    cron.signal(Signal::HUP);
    place.wait_for_line("output", "stays in force");

    // The job of the last valid file still runs, in the first term.
    place.write("new", "");
    assert_eq!(place.wait_for_line("new", ""), "1");
    // The run of the removed job can still finish.
    place.write("go", "");
    place.wait_for_line("log", "end");
}

#[test]
fn run_finishes_in_the_drain_while_other_jobs_go_on() {
    let options = ["--timing", "economy", "--drain", "1h", "--on-lost", "echo lost >> log"];
    let (place, mut cron) = start_cron(&format!("{LONG_JOB}@every 1s echo >> ticks"), &options);
    place.wait_for_line("log", "begin");

    cron.signal(Signal::TERM);
    place.write("ticks", "");
    wait_until("runs of the other job", || place.lines("ticks").len() > 2);
    place.write("go", "");

    assert_eq!(cron.code(), 0);
    assert_eq!(place.state("e"), "released");
    assert_eq!(place.lines("log"), ["begin", "end", "lost"]);
    let first_job = &place.run("jobs e list --json").json()["jobs"][0];
    assert_eq!(first_job["name"], "a");
    assert_eq!(first_job["ended"][0]["state"], "succeeded", "{first_job}");
}

#[test]
fn processes_of_a_run_are_dead_before_the_next_term() {
    let (place, leader) = start_cron("@every 1s sh worker", &[]);
    place.wait_for_term(1);
    let _follower = place.cron(&[]);

    leader.signal(Signal::KILL);

    place.assert_takeover();
}
