//! A crontab that is left alone: background work, edits, failures, and operators who step in.

use dynamo_elector_rig::cli::{Place, Running, WORKER, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

pub(crate) const UNTIL_GO: &str = "until test -e go; do sleep 0.05; done";
pub(crate) const HOOK: &str =
    r#"echo "$JOB_FAILURE|$JOB_NAME|$JOB_HOST|$JOB_EXIT_CODE|$JOB_ATTEMPT|$JOB_REASON|$(tr '\n' +)" >> told"#;

/// Its lease is short, so that it follows operators within three seconds.
pub(crate) fn start(crontab: &str, options: &[&str]) -> (Place, Running) {
    let place = Place::new();
    place.write("crontab", crontab);
    place.write("worker", WORKER);
    let cron = place.cron(&[&["--id", "web-1"], options].concat());
    (place, cron)
}

pub(crate) fn job(place: &Place, name: &str) -> Value {
    let list: Value = serde_json::from_str(&place.run("jobs e list --json").stdout).unwrap_or_default();
    list["jobs"].as_array().into_iter().flatten().find(|job| job["name"] == name).cloned().unwrap_or_default()
}

pub(crate) fn reload(place: &Place, cron: &Running, signal: Signal, crontab: &str) {
    let reloads = || place.lines("output").iter().filter(|line| line.contains("crontab reloaded")).count();
    let before = reloads();
    place.write("crontab", crontab);
    cron.signal(signal);
    wait_until("the reload", || reloads() > before);
}

#[test]
fn background_work_finishes_in_the_drain_and_holds_up_no_occurrence() {
    let line = |file| format!("@every 1s echo >> {file}.began; ( {UNTIL_GO}; echo done >> {file} ) &\n");
    let (place, mut cron) = start(&line("kept"), &["--timing", "economy", "--drain", "1h", "--leader-file", "leads"]);
    wait_until("three runs", || place.lines("kept.began").len() >= 3);
    cron.signal(Signal::TERM);
    wait_until("the drain", || !place.path().join("leads").exists());
    let runs = place.lines("kept.began").len();
    wait_until("runs in the drain", || place.lines("kept.began").len() > runs + 1);
    place.write("go", "");
    assert_eq!(cron.code(), 0);
    assert_eq!(place.lines("kept").len(), place.lines("kept.began").len());

    let (place, _cron) = start(&format!("#: background=kill\n{}", line("killed")), &[]);
    place.wait_for_line("output", "background processes were killed");
}

#[test]
fn background_work_is_stopped_at_the_timeout_and_that_is_told() {
    let (place, _cron) =
        start("#: name=j timeout=1s\n@every 2s ( echo working; sleep 100 ) &", &["--on-failure", HOOK]);
    let told = place.wait_for_line("told", "timed-out");
    assert_eq!(told, "timed-out|j|web-1||1|its background processes were stopped at its timeout|working+");
}

#[test]
#[ignore = "long: the gate runs it"]
fn background_work_that_is_killed_shows_as_stopped_and_is_told() {
    for (options, signal) in [("timeout=3s", None), ("", Some(Signal::TERM)), ("", Some(Signal::KILL))] {
        let flags = ["--on-failure", HOOK, "--drain", "0"];
        let (place, mut cron) = start(&format!("#: name=j {options}\n@manually sleep 100 &"), &flags);
        wait_until("the job", || !job(&place, "j").is_null());
        place.run("jobs e trigger j --wait");
        if let Some(signal) = signal {
            cron.signal(signal);
            cron.ended();
            cron = place.cron(&flags);
        }
        assert!(place.wait_for_line("told", "|j|web-1||1|its background").contains("stopped"), "{signal:?}");
        let shown = job(&place, "j");
        let (run, success) = (&shown["ended"][0], &shown["last_success_ms_ago"]);
        let facts = json!([shown["condition"], shown["runs"], success, run["state"], run["reason"]]);
        assert_eq!(facts, json!(["failing", 1, null, "interrupted", "its background work was stopped"]), "{signal:?}");
        cron.signal(Signal::TERM);
        assert_eq!((cron.code(), place.lines("told").len()), (0, 1));
    }
}

#[test]
fn background_work_is_dead_before_the_next_term() {
    for signal in [Signal::KILL, Signal::TERM] {
        let (place, leader) = start("@every 1s sh worker &", &["--drain", "200ms", "--stop-timeout", "200ms"]);
        place.wait_for_term(1);
        let _follower = place.cron(&[]);
        leader.signal(signal);
        place.assert_takeover();
    }
}

#[test]
fn failure_in_the_drain_is_retried_and_the_job_goes_on() {
    let flaky = "echo $JOB_ATTEMPT >> log; test -e failed && exit; while test -e leads; do sleep 0.05; done; : > failed; exit 7";
    let crontab = format!("@every 1s : > long; {UNTIL_GO}\n#: retry=3:0s\n@every 1s {flaky}");
    let (place, mut cron) = start(&crontab, &["--timing", "economy", "--drain", "1h", "--leader-file", "leads"]);
    wait_until("both runs", || place.path().join("long").exists() && !place.lines("log").is_empty());
    cron.signal(Signal::TERM);
    wait_until("the retry and the next run", || place.lines("log").len() >= 3);
    assert_eq!(place.lines("log")[..3], ["1", "2", "1"]);
    place.write("go", "");
    assert_eq!(cron.code(), 0);
}

#[test]
fn line_is_edited_during_its_run_then_commented_out_and_restored() {
    let edited = "@every 1s echo new >> log";
    let (place, cron) =
        start(&format!("@every 1s echo old >> log; {UNTIL_GO}; echo end >> log"), &["--timing", "economy"]);
    place.wait_for_line("log", "old");
    reload(&place, &cron, Signal::HUP, edited);
    std::thread::sleep(std::time::Duration::from_millis(2_500));
    place.write("go", "");
    place.wait_for_line("log", "new");
    assert_eq!(place.lines("log")[..3], ["old", "end", "new"]);
    assert!(place.wait_for_line("output", "echo new").contains("job=echo-"), "the log maps names to commands");

    reload(&place, &cron, Signal::USR2, &format!("# {edited}"));
    place.wait_for_line("output", "there are no jobs");
    wait_until("the removal", || place.run("jobs e list").stdout.contains("removed"));
    place.assert_quiet("log");
    let runs = place.lines("log").len();
    reload(&place, &cron, Signal::USR2, edited);
    wait_until("the next run", || place.lines("log").len() > runs);
}

#[test]
fn last_job_can_be_commented_out_and_the_zone_of_the_process_gets_a_warning() {
    let place = Place::new();
    place.write("crontab", "# 0 2 * * * true");
    assert!(place.run("cron crontab --dry-run").ok().stdout.contains("warning: crontab: there are no jobs"));
    place.write("crontab", "0 2 * * * true");
    for variable in ["TZ", "CRON_TZ"] {
        let mut command = place.command("cron crontab --dry-run");
        let text = String::from_utf8(command.env(variable, "Asia/Tokyo").output().unwrap().stdout).unwrap();
        assert!(text.contains("T02:00:00Z") && text.contains("write CRON_TZ=Asia/Tokyo"), "{text}");
    }
    let mut command = place.command("cron crontab --name e");
    command.env("TZ", "Asia/Tokyo");
    let _cron = place.logged(command);
    place.wait_for_line("output", "write CRON_TZ=Asia/Tokyo");
}

#[test]
fn failure_reaches_the_hook_as_data_and_shows_in_list_and_doctor() {
    let crontab = "#: name=bill retry=1:0s\n@manually seq 100; echo '$(: > hacked) `: > hacked` \"'; exit 7\n#: name=well\n@manually true";
    for output in ["--quiet", "--raw-output"] {
        let (place, mut cron) = start(crontab, &["--on-failure", HOOK, output]);
        wait_until("the jobs", || !job(&place, "well").is_null() && !job(&place, "bill").is_null());
        place.run("jobs e list").ok();
        assert!(place.run("jobs e trigger bill --wait").ends_with(1).stdout.ends_with("failed: exit code 7\n"));
        let lines: String = (82..=100).map(|number| format!("{number}+")).collect();
        let expected = format!("failed|bill|web-1|7|2|exit code 7|{lines}$(: > hacked) `: > hacked` \"+");
        assert_eq!(place.wait_for_line("told", "failed"), expected);
        place.wait_for_line("output", "failed on web-1: exit code 7");
        assert!(place.run("jobs e list").ends_with(1).stdout.contains("on web-1: exit code 7"));
        let shown = job(&place, "bill");
        assert_eq!(json!([shown["condition"], shown["last_failed_run"]["host"]]), json!(["failing", "web-1"]));
        let doctor = place.run("doctor e");
        assert!(
            doctor.code != 0 && doctor.stdout.contains("bill is failing") && !doctor.stdout.contains("well is"),
            "{doctor:?}"
        );
        cron.signal(Signal::TERM);
        assert_eq!((cron.code(), place.lines("told").len(), place.path().join("hacked").exists()), (0, 1, false));
    }
}

#[test]
fn run_that_a_deploy_interrupts_is_told_before_the_program_ends() {
    let (place, mut cron) =
        start("#: name=j\n@every 1s echo working; sleep 100", &["--drain", "0", "--on-failure", HOOK]);
    place.wait_for_line("output", "j: working");
    cron.signal(Signal::TERM);
    assert_eq!(cron.code(), 0);
    let told = place.lines("told").into_iter().filter(|line| !line.starts_with("missed")).collect::<Vec<_>>();
    assert_eq!(told, ["interrupted|j|web-1|143|1|stopped at the end of the term, with exit code 143|working+"]);
}

#[test]
fn hook_that_hangs_or_floods_holds_up_no_job_and_no_heartbeat() {
    for hook in ["sleep 1000", "while :; do seq 20000; sleep 0.1; done"] {
        let crontab = "@every 1s echo $ELECTION_FENCING_TOKEN >> log; exit 1";
        let (place, _cron) = start(crontab, &["--timing", "default", "--hook-timeout", "1h", "--on-failure", hook]);
        wait_until("more runs than hooks may run at once", || place.lines("log").len() > 6);
        assert!(place.lines("log").iter().all(|token| token == "1"));
    }
}

#[test]
fn run_that_hangs_is_cancelled_with_its_triggers() {
    let (place, _cron) = start("#: name=j retry=3:0s\n@manually echo began >> log; test -e go || sleep 1000", &[]);
    wait_until("the job", || !job(&place, "j").is_null());
    place.run("jobs e cancel j").ends_with(1);
    place.run("jobs e trigger j --wait --timeout 100ms").ends_with(2);
    place.wait_for_line("log", "began");
    (0..2).for_each(|_| drop(place.run("jobs e trigger j").ok()));
    let text = place.run("jobs e cancel j").ok().stdout;
    assert_eq!((text.matches(" cancelled").count(), text.matches(" withdrawn").count()), (1, 2), "{text}");
    place.write("go", "");
    assert!(place.run("jobs e trigger j --wait").ok().stdout.ends_with(" succeeded\n"));
    assert_eq!(place.lines("log").len(), 2);
}

#[test]
fn pause_holds_when_it_returns_or_says_that_it_does_not() {
    let (place, cron) = start("#: name=j\n@every 1s echo $JOB_SCHEDULED_AT >> log", &[]);
    place.wait_for_line("log", "");
    assert!(place.run("jobs e pause j --reason test").ok().stdout.starts_with("j: paused"));
    let answered = jiff::Timestamp::now();
    std::thread::sleep(std::time::Duration::from_millis(2_500));
    assert!(place.lines("log").iter().all(|due| due.parse::<jiff::Timestamp>().unwrap() < answered));
    place.run("jobs e resume j").ok();
    place.suspend(&cron);
    assert!(place.run("jobs e pause j --reason test --timeout 500ms").ends_with(2).stdout.contains("may still start"));
}
