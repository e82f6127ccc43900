//! The jobs of a crontab, as commands.

use dynamo_elector_rig::cli::{Done, Place, Running, WORKER, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Runs until the test creates `go`.
const WAITS: &str = "@every 1s echo begin >> log; until test -e go; do sleep 0.05; done; echo end >> log\n";

fn start(crontab: &str, options: &[&str]) -> (Place, Running) {
    let place = Place::new();
    place.write("crontab", crontab);
    place.write("worker", WORKER);
    let cron = place.cron(options);
    (place, cron)
}

fn jobs(place: &Place) -> String {
    place.run(&["jobs", "e", "list", "--json"]).stdout
}

#[test]
fn dry_run_shows_times_without_a_table() {
    let place = Place::new();
    place.write("crontab", "CRON_TZ=Europe/Berlin\n#: name=bill\n30 2 * * * date +%F");
    let Done { code, stdout: text, .. } =
        place.run(&["cron", "crontab", "--dry-run", "--from", "2027-03-27", "--json"]);
    let report: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((code, &report["warnings"][0]["line"]), (0, &json!(3)));
    assert_eq!(
        report["jobs"][0]["next"][1],
        json!({ "local": "2027-03-28T03:00:00+02:00", "utc": "2027-03-28T01:00:00Z" })
    );
    assert!(!place.path().join("locks.db").exists());
}

#[test]
fn bad_file_gets_all_its_errors_before_any_campaign() {
    let (place, mut cron) = start("@reboot a\n@daily b\n61 * * * * c", &[]);
    let Done { code, stdout: text, .. } = place.run(&["cron", "crontab", "--dry-run"]);
    assert_eq!((code, cron.code()), (1, 125));
    for text in [text, place.lines("output").concat()] {
        assert!(text.contains("crontab:1: ") && text.contains("crontab:3: "), "{text}");
    }
    assert!(!place.path().join("locks.db").exists());
}

#[test]
fn run_has_variables_and_a_failure_is_retried_within_the_term() {
    let crontab = "A='b '\n#: name=j retry=1:0s\n@every 1s cat; printf \
        \"$JOB_ATTEMPT $A$JOB_NAME $ELECTION_FENCING_TOKEN $(grep -zc ^A= /proc/$PPID/environ) ${JOB_RUN_ID#j@$JOB_SCHEDULED_AT}.\"; exit 3";
    let (place, _cron) = start(crontab, &["--timing", "economy"]);
    assert_eq!(place.wait_for_line("output", "j: 2"), "j: 2 b j 1 0 .");
    wait_until("the record", || jobs(&place).contains("exit code 3"));
}

#[test]
fn output_is_json_or_raw() {
    let crontab = "SHELL=/bin/echo\n#: name=j\n@every 1s \"hello\"";
    let [(json, _one), (raw, _other)] = ["--log-format=json", "--raw-output"].map(|flag| start(crontab, &[flag]));
    assert_eq!(raw.wait_for_line("output", "-c "), "-c \"hello\"");
    let line: Value = serde_json::from_str(&json.wait_for_line("output", "-c ")).unwrap();
    assert_eq!(
        json!([line["job"], line["stream"], line["attempt"], line["message"]]),
        json!(["j", "stdout", 1, "-c \"hello\""])
    );
}

#[test]
fn reload_ends_no_run_and_a_bad_file_changes_nothing() {
    let (place, cron) = start(&format!("#: name=a\n{WAITS}"), &["--timing", "economy"]);
    place.wait_for_line("log", "begin");
    place.write("crontab", "@every 1s echo $ELECTION_FENCING_TOKEN >> new");
    cron.signal(Signal::HUP);
    place.wait_for_line("output", "crontab reloaded");
    place.write("crontab", "@reboot x");
    cron.signal(Signal::HUP);
    place.wait_for_line("output", "stays in force");
    place.write("new", "");
    assert_eq!(place.wait_for_line("new", ""), "1");
    place.write("go", "");
    place.wait_for_line("log", "end");
}

#[test]
fn run_finishes_in_the_drain_while_other_jobs_go_on() {
    let options = ["--timing", "economy", "--drain", "1h", "--on-lost", "echo lost >> log"];
    let (place, mut cron) = start(&format!("#: name=a\n{WAITS}@every 1s echo >> ticks"), &options);
    place.wait_for_line("log", "begin");
    cron.signal(Signal::TERM);
    place.write("ticks", "");
    wait_until("the other job", || place.lines("ticks").len() > 2);
    place.write("go", "");
    assert_eq!((cron.code(), place.state("e").as_str()), (0, "released"));
    assert_eq!(place.lines("log"), ["begin", "end", "lost"]);
    let job = &serde_json::from_str::<Value>(&jobs(&place)).unwrap()["jobs"][0];
    assert_eq!(json!([job["name"], job["ended"][0]["state"]]), json!(["a", "succeeded"]));
}

#[test]
fn processes_of_a_run_are_dead_before_the_next_term() {
    let (place, leader) = start("@every 1s sh worker", &[]);
    place.wait_for_term(1);
    let _follower = place.cron(&[]);
    leader.signal(Signal::KILL);
    place.assert_takeover();
}
