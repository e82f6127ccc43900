//! Edits of crontab lines that have no name. The leader can only guess which new line is an edit of which old line.

use std::collections::BTreeSet;
use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::{Place, Running, wait_until};
use jiff::Timestamp;
use rustix::process::Signal;

use crate::cron_support::{self, REPORT_FAILURE, UNTIL_GO, job, wait_for_job};

/// A job whose runs show that the leader has had time to start other jobs.
const CLOCK: &str = "#: name=clock\n@every 1s echo >> ticks";
/// A cron expression that is never due during a test: midnight on 1 January 2099.
const FAR_FUTURE: &str = "0 0 0 1 1 * 2099";
const RENAME_WARNING: &str = "is treated as a rename of a removed job";

/// How the leader gets an edited crontab.
#[derive(Debug, Clone, Copy)]
enum Deploy {
    Reload,
    Restart,
}

/// Names the zone, without which a host in another zone refuses lines such as [`FAR_FUTURE`].
fn in_utc(lines: &str) -> String {
    format!("CRON_TZ=UTC\n{lines}")
}

fn start_cron(lines: &str, options: &[&str]) -> (Place, Running) {
    cron_support::start_cron(&in_utc(lines), options)
}

#[track_caller]
fn reload(place: &Place, cron: &Running, lines: &str) {
    cron_support::reload(place, cron, &in_utc(lines));
}

/// Returns the name of the job with this index in the crontab, once a leader has written the job to the table.
#[track_caller]
fn job_name(place: &Place, index: usize) -> String {
    let report = place.run("cron crontab --dry-run --json").json();
    let name = report["jobs"][index]["name"].as_str().unwrap();
    wait_for_job(place, name);
    name.to_owned()
}

/// Waits for more than three further runs of [`CLOCK`].
#[track_caller]
fn pass_time(place: &Place) {
    let earlier_ticks = place.lines("ticks").len();
    wait_until("runs of the clock", || place.lines("ticks").len() > earlier_ticks + 3);
}

/// Each of the lines must begin with the scheduled time of a run.
#[track_caller]
fn assert_no_occurrence_repeats(runs: &[String]) {
    let times: BTreeSet<&str> = runs.iter().filter_map(|run| run.split(' ').next()).collect();
    assert_eq!(times.len(), runs.len(), "an occurrence has run twice: {runs:?}");
}

#[test]
fn line_with_other_times_inherits_nothing_and_the_lost_retry_is_told() {
    let original = format!("#: retry=100:2s\n@every 1s cd . && echo >> tried && exit 3\n{CLOCK}");
    let edited = format!("#: retry=100:0s\n{FAR_FUTURE} cd . && echo >> invoices\n{CLOCK}");
    let options = ["--on-failure", REPORT_FAILURE];

    for deploy in [Deploy::Reload, Deploy::Restart] {
        let _case = case!(deploy);
        let (place, mut cron) = start_cron(&original, &options);
        let old_name = job_name(&place, 0);
        place.wait_for_line("tried", "");

        match deploy {
            Deploy::Reload => reload(&place, &cron, &edited),
            Deploy::Restart => {
                cron.signal(Signal::TERM);
                cron.ended();
                place.write("crontab", &in_utc(&edited));
                cron = place.cron(&options);
            }
        }
        let new_name = job_name(&place, 0);
        pass_time(&place);

        assert_eq!(place.lines("invoices").len(), 0);
        assert_eq!(job(&place, &new_name)["runs"], 0);
        let report = place.wait_for_line("reports", &format!("failed|{old_name}|"));
        assert_contains(report, "exit code 3, and its job was removed");
        drop(cron);
    }
}

#[test]
fn corrected_line_makes_the_next_attempt_and_only_the_log_tells_of_that() {
    let crontab = |command| format!("#: retry=100:2s overlap=queue\n@every 1s {command}");
    let (place, mut cron) = start_cron(&crontab("cd . && ./tyop"), &["--on-failure", REPORT_FAILURE]);
    let old_name = job_name(&place, 0);
    wait_until("the failure", || job(&place, &old_name)["running"][0]["state"] == "retrying");

    reload(&place, &cron, &crontab("cd . && echo $JOB_ATTEMPT >> attempts"));

    assert_ne!(place.wait_for_line("attempts", ""), "1");
    assert_contains(place.wait_for_line("output", RENAME_WARNING), &old_name);
    cron.signal(Signal::TERM);
    assert_eq!(cron.code(), 0);
    assert_lacks(place.lines("reports").concat(), "failed");
}

#[test]
fn guess_passes_on_no_trigger_and_no_retry_of_one() {
    // One triggered run is in progress and will fail. A second trigger waits behind that run.
    let original = format!("#: retry=5:1s\n@manually echo >> began; {UNTIL_GO}; exit 3\n{CLOCK}");
    let (place, cron) = start_cron(&original, &["--on-failure", REPORT_FAILURE]);
    let trigger = format!("jobs e trigger {}", job_name(&place, 0));
    place.run(&trigger).ok();
    place.wait_for_line("began", "");
    place.run(&trigger).ok();

    reload(&place, &cron, &format!("#: retry=5:0s\n@manually echo >> wiped\n{CLOCK}"));
    let new_name = job_name(&place, 0);
    place.write("go", "");
    pass_time(&place);

    assert_eq!(place.lines("wiped").len(), 0, "the new command has run, although nobody has triggered it");
    place.wait_for_line("output", "triggers and backfills that are withdrawn: 1");
    place.wait_for_line("reports", &format!("failed|{new_name}|web-1|3|1|"));
}

#[test]
fn inherited_pause_is_trouble_until_an_operator_confirms_it() {
    let (place, cron) = start_cron(&format!("{FAR_FUTURE} cd . && ./report"), &[]);
    let old_name = job_name(&place, 0);
    place.run(&format!("jobs e pause {old_name} --reason broken")).ok();

    reload(&place, &cron, &format!("{FAR_FUTURE} cd . && ./send-invoices"));
    let new_name = job_name(&place, 0);

    assert_contains(place.run("jobs e list").ends_with(1).stdout, &format!("it inherited the pause of {old_name}"));
    let warning = place.wait_for_line("output", RENAME_WARNING);
    for part in ["WARN", &old_name, "it is paused"] {
        assert_contains(&warning, part);
    }

    place.run(&format!("jobs e pause {new_name} --reason broken")).ok();
    place.run("jobs e list").ok();
}

/// Pauses the only job of a crontab, and edits the crontab. Returns the job's old and new name.
fn pause_and_edit(place: &Place, cron: &Running, edited: &str) -> (String, String) {
    let old_name = job_name(place, 0);
    place.run(&format!("jobs e pause {old_name} --reason broken --by ada")).ok();

    reload(place, cron, edited);
    let new_name = job_name(place, 0);
    wait_until("the pause of the new job", || job(place, &new_name)["paused"]["by"] == "ada");
    (old_name, new_name)
}

#[test]
fn resume_of_the_old_name_ends_the_pause_that_an_edit_has_passed_on() {
    for edited in [format!("{FAR_FUTURE} ./report --fixed"), format!("#: name=report\n{FAR_FUTURE} ./report")] {
        let _case = case!(edited);
        let (place, cron) = start_cron(&format!("{FAR_FUTURE} ./report"), &[]);
        let (old_name, new_name) = pause_and_edit(&place, &cron, &edited);

        let resumed = place.run(&format!("jobs e resume {old_name}")).ok();

        assert_contains(resumed.stdout, &format!("resumed {new_name}"));
        assert_eq!(job(&place, &new_name)["condition"], "well");
    }
}

#[test]
fn resume_of_the_old_name_leaves_a_confirmed_pause() {
    let (place, cron) = start_cron(&format!("{FAR_FUTURE} ./report"), &[]);
    let (old_name, new_name) = pause_and_edit(&place, &cron, &format!("{FAR_FUTURE} ./report --fixed"));
    place.run(&format!("jobs e pause {new_name} --reason broken")).ok();

    assert_contains(place.run(&format!("jobs e resume {old_name}")).ok().stdout, "was not paused");

    assert_eq!(job(&place, &new_name)["condition"], "paused");
}

#[test]
fn pipeline_with_the_old_name_does_not_take_over_a_pause_that_an_edit_has_passed_on() {
    let (place, cron) = start_cron(&format!("{FAR_FUTURE} ./report"), &[]);
    let (old_name, new_name) = pause_and_edit(&place, &cron, &format!("{FAR_FUTURE} ./report --fixed"));

    let refused = place.run(&format!("jobs e pause {old_name} --reason migration")).ends_with(2);

    assert_contains(refused.stderr, &new_name);
}

/// Two unnamed crontab lines are edited together. The leader can't tell which new line replaces which old line, because
/// the two share a schedule, or both get a new schedule.
#[test]
fn lines_that_are_edited_together_do_not_run_beside_themselves() {
    let line =
        |times, log, version| format!("{times} cd . && echo {version} >> {log}; {UNTIL_GO}; echo end >> {log}\n");
    let crontab = |times, version| format!("{}{}{CLOCK}", line(times, "a", version), line(times, "b", version));

    for new_times in ["@every 1s", "* * * * * * *"] {
        let _case = case!(new_times);
        let (place, cron) = start_cron(&crontab("@every 1s", "old"), &["--timing", "economy"]);
        place.wait_for_line("a", "old");
        place.wait_for_line("b", "old");

        reload(&place, &cron, &crontab(new_times, "new"));
        pass_time(&place);
        place.write("go", "");

        for log in ["a", "b"] {
            place.wait_for_line(log, "new");
            assert_eq!(place.lines(log)[..3], ["old", "end", "new"]);
        }
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn catching_up_on_all_drops_nothing() {
    const PERIOD_SECONDS: i64 = 4;
    let crontab = format!("#: name=j catch-up=all\n@every {PERIOD_SECONDS}s echo $JOB_SCHEDULED_AT >> log; sleep 1");
    let (place, mut cron) = start_cron(&crontab, &["--timing", "economy"]);
    place.wait_for_line("log", "");

    // Nobody leads for five of the job's periods, so the next leader needs more than one period for the missed runs.
    cron.signal(Signal::TERM);
    cron.ended();
    std::thread::sleep(Duration::from_secs(20));
    let _next = place.cron(&["--timing", "economy"]);
    wait_until("eight runs", || place.lines("log").len() >= 8);

    let runs = place.lines("log");
    let seconds: Vec<i64> = runs.iter().map(|time| time.parse::<Timestamp>().unwrap().as_second()).collect();
    for pair in seconds.windows(2) {
        assert_eq!(pair[1] - pair[0], PERIOD_SECONDS, "{runs:?}");
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn rollback_of_an_edit_repeats_no_occurrence() {
    let line = |version| format!("@every 1s echo $JOB_SCHEDULED_AT {version} >> log");
    let original = format!("#: catch-up=all\n{}", line("old"));
    let with_other_command = format!("#: catch-up=all\n{}", line("new"));
    let with_name = format!("#: catch-up=all name=j\n{}", line("old"));

    for edits in [&[with_other_command.as_str(), "# none"][..], &[with_name.as_str()]] {
        let _case = case!(edits);
        let (place, cron) = start_cron(&format!("{original}\n{CLOCK}"), &[]);
        place.wait_for_line("log", "old");

        for edit in edits {
            reload(&place, &cron, &format!("{edit}\n{CLOCK}"));
            pass_time(&place);
        }
        reload(&place, &cron, &format!("{original}\n{CLOCK}"));
        pass_time(&place);

        assert_no_occurrence_repeats(&place.lines("log"));
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn rollback_repeats_no_occurrence_if_no_guess_had_found_the_edited_line() {
    let line = |times, version, log| format!("#: catch-up=all\n{times} echo $JOB_SCHEDULED_AT {version} >> {log}");
    let two_lines = |version| [line("@every 1s", version, "log"), line("@every 1s", version, "other")].join("\n");
    let edited_together = (two_lines("old"), two_lines("new"));
    let with_other_times = (line("@every 1s", "old", "log"), line("* * * * * * *", "new", "log"));

    for (original, edited) in [edited_together, with_other_times] {
        let _case = case!(original, edited);
        let (place, cron) = start_cron(&format!("{original}\n{CLOCK}"), &[]);
        place.wait_for_line("log", "old");
        reload(&place, &cron, &format!("{edited}\n{CLOCK}"));
        place.wait_for_line("log", "new");
        pass_time(&place);

        reload(&place, &cron, &format!("{original}\n{CLOCK}"));
        wait_until("the old version", || place.lines("log").last().is_some_and(|line| line.ends_with("old")));
        pass_time(&place);

        assert_no_occurrence_repeats(&place.lines("log"));
    }
}

#[test]
fn line_that_was_commented_out_starts_from_its_return() {
    let crontab = format!("@every 1s echo $JOB_SCHEDULED_AT >> log\n{CLOCK}");
    let options = ["--on-failure", REPORT_FAILURE, "--catch-up", "all", "--overlap", "queue"];
    let (place, cron) = start_cron(&crontab, &options);
    place.wait_for_line("log", "");
    reload(&place, &cron, &format!("# {crontab}"));
    pass_time(&place);

    let earlier_runs = place.lines("log").len();
    let restored_at = Timestamp::now();
    reload(&place, &cron, &crontab);
    wait_until("the next run", || place.lines("log").len() > earlier_runs);

    let scheduled_at: Timestamp = place.lines("log")[earlier_runs].parse().unwrap();
    assert_in_range("the time of the next run", scheduled_at, restored_at..);
    let reports = place.lines("reports");
    assert!(reports.is_empty(), "the absence of the line was reported as a failure: {reports:?}");
}

/// The first crontab line with a given command gets a job name derived from that command alone. So while the first line
/// is commented out, the second line takes over that name.
#[test]
fn restoring_one_of_two_lines_with_one_command_repeats_no_run() {
    let command = "echo $JOB_SCHEDULED_AT >> log";
    let crontab = format!("{FAR_FUTURE} {command}\n@every 1s {command}\n{CLOCK}");
    let (place, cron) = start_cron(&crontab, &["--catch-up", "all"]);
    place.wait_for_line("log", "");

    reload(&place, &cron, &format!("# {crontab}"));
    pass_time(&place);
    reload(&place, &cron, &crontab);
    pass_time(&place);

    let runs = place.lines("log");
    assert_in_range("the number of runs", runs.len(), 4..);
    assert_no_occurrence_repeats(&runs);
}

#[test]
fn naming_the_second_of_two_lines_with_one_command_keeps_its_pause() {
    let early = "0 0 6 1 1 * 2099 ./sync";
    let late = "0 0 14 1 1 * 2099 ./sync";
    let (place, cron) = start_cron(&format!("{early}\n{late}"), &[]);
    let early_name = job_name(&place, 0);
    let late_name = job_name(&place, 1);
    place.run(&format!("jobs e pause {late_name} --reason broken")).ok();

    reload(&place, &cron, &format!("{early}\n#: name=late\n{late}"));

    wait_until("the pause of the named line", || job(&place, "late")["condition"] == "paused");
    assert_eq!(job(&place, &early_name)["condition"], "well");
}

#[test]
fn new_line_does_not_wait_for_the_run_of_an_edited_one() {
    let dump = |version| format!("@every 1s echo {version} >> dumps; {UNTIL_GO}\n");
    let (place, cron) = start_cron(&dump("old"), &[]);
    place.wait_for_line("dumps", "old");

    reload(&place, &cron, &format!("{}* * * * * * * echo >> frequent", dump("new")));

    wait_until("two runs of the new line", || place.lines("frequent").len() >= 2);
    assert_eq!(place.lines("dumps"), ["old"]);
}

/// An edit of a crontab in which an operator has paused one line.
#[derive(Debug)]
struct EditWithPause {
    before: String,
    /// The index of the paused job in `before`.
    paused_job: usize,
    after: String,
    /// Whether the job shows as `silenced` after the edit, until an operator confirms the pause.
    is_trouble: bool,
}

#[test]
#[ignore = "long: the gate runs it"]
fn pause_is_trouble_once_its_unnamed_line_is_gone_or_has_other_times() {
    let line = |hour: u8, command: &str| format!("0 0 {hour} 1 1 * 2099 {command}\n");
    let two_jobs_in = |folder| line(6, &format!("cd {folder} && ./a")) + &line(6, &format!("cd {folder} && ./b"));
    let early = || line(6, "./sync");
    let late = || line(14, "./sync");
    let both = || early() + &late();
    let named = |line| format!("#: name=sync-20270101\n{line}");

    for edit in [
        EditWithPause { before: two_jobs_in("/old"), paused_job: 0, after: two_jobs_in("/new"), is_trouble: true },
        EditWithPause { before: both(), paused_job: 0, after: late(), is_trouble: true },
        EditWithPause { before: both(), paused_job: 1, after: late(), is_trouble: true },
        EditWithPause { before: both(), paused_job: 0, after: early(), is_trouble: false },
        EditWithPause { before: named(early()), paused_job: 0, after: named(late()), is_trouble: false },
    ] {
        assert_pause_after_edit(&edit, Deploy::Reload);
        assert_pause_after_edit(&edit, Deploy::Restart);
    }
}

fn assert_pause_after_edit(edit: &EditWithPause, deploy: Deploy) {
    let _case = case!(edit, deploy);
    let (place, mut cron) = start_cron(&edit.before, &[]);
    let name = job_name(&place, edit.paused_job);
    let pause = format!("jobs e pause {name} --reason broken");
    let edited = format!("{}{CLOCK}", edit.after);

    match deploy {
        Deploy::Reload => {
            place.run(&pause).ok();
            place.run("jobs e list").ok();
            reload(&place, &cron, &edited);
        }
        // No leader sees the pause before the edit.
        Deploy::Restart => {
            cron.signal(Signal::TERM);
            cron.ended();
            place.run(&pause).ok();
            place.write("crontab", &in_utc(&edited));
            cron = place.cron(&[]);
        }
    }
    place.wait_for_line("ticks", "");

    if edit.is_trouble {
        wait_until("the trouble", || job(&place, &name)["condition"] == "silenced");
        place.run("jobs e list").ends_with(1);
        place.run(&pause).ok();
    }
    assert_eq!(job(&place, &name)["condition"], "paused");
    drop(cron);
}
