//! `lock --once`: a command that succeeds once for each key.

use std::process::{Command, Stdio};

use dynamo_elector::{Embedded, LockClient};
use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Bash, Caller, Place, Running, exit, wait_until};
use rustix::process::Signal;

use crate::cron_support::UNTIL_GO;
use crate::support::{assert_fails, with_script, wrapped};

fn start_once(place: &Place, key: &str, script: &str) -> Running {
    Running::start(place.command(&["-q", "lock", "migrate", "--once", key, "--", "sh", "-c", script]))
}

/// Starts ten processes together with the same key. Returns their exit statuses in rising order.
fn run_ten_concurrently(place: &Place, script: &str) -> Vec<i32> {
    let mut processes: Vec<Running> = (0..10).map(|_| start_once(place, "v42", script)).collect();
    let mut statuses: Vec<i32> = processes.iter_mut().map(Running::code).collect();
    statuses.sort_unstable();
    statuses
}

#[test]
fn one_of_ten_processes_runs_the_command() {
    let place = Place::with_table();

    let statuses = run_ten_concurrently(&place, "sleep 0.5; echo >> runs");

    assert_eq!(statuses, [0; 10]);
    assert_eq!(place.lines("runs").len(), 1);
}

#[test]
fn next_process_runs_the_command_after_a_failure() {
    let place = Place::with_table();
    let fails_twice = "echo >> runs; test $(wc -l < runs) -ge 3";

    let statuses = run_ten_concurrently(&place, fails_twice);

    assert_eq!(statuses, [0, 0, 0, 0, 0, 0, 0, 0, 1, 1]);
    assert_eq!(place.lines("runs").len(), 3);
}

#[test]
fn command_that_was_stopped_or_killed_has_not_succeeded() {
    let place = Place::new();
    for (signal, key) in [(Signal::TERM, "stopped"), (Signal::KILL, "killed")] {
        let mut first = start_once(&place, key, &format!("trap 'exit 0' TERM; echo {key} >> log; sleep 100 & wait"));
        place.wait_for_line("log", key);

        first.signal(signal);
        first.ended();

        assert_eq!(start_once(&place, key, "exit 7").code(), 7, "the command must run again after it was {key}");
    }
}

#[test]
fn command_that_succeeds_after_its_terminal_has_closed_does_not_run_again() {
    const LOCK: &str = "$E lock migrate --once v1 -- sh job > output 2>&1";

    // After `read`, the shell either logs out, or gets the SIGHUP of a closed window and forwards it to its jobs.
    for line in [
        format!("{LOCK} & read"),
        format!("{LOCK} & disown; read; kill -HUP $$"),
        format!("nohup {LOCK} & read; kill -HUP $$"),
    ] {
        let _case = case!(line);
        let place = Place::new();
        // The job also ends if the test has failed and its folder is gone.
        place.write("job", "echo >> runs; while test -e job && ! test -e go; do sleep 0.05; done");
        let mut shell = Bash::start(&place, Caller::Prompt, &line);
        place.wait_for_line("runs", "");

        shell.type_keys("\n");
        shell.finish();
        drop(shell);
        place.write("go", "");
        wait_until("the release", || place.state("migrate") == "released");

        assert_eq!(start_once(&place, "v1", "echo >> runs").code(), 0);
        assert_eq!(place.lines("runs").len(), 1);
    }
}

#[test]
fn command_that_exits_with_zero_after_a_sighup_runs_again() {
    let place = Place::new();
    let lock =
        with_script(&place, "lock migrate --once v1", "trap 'exit 0' HUP; echo >> runs; while :; do sleep 0.05; done");
    let mut lock = Running::start(wrapped(&place, &["env", "--default-signal=HUP"], &lock));
    place.wait_for_line("runs", "");

    lock.signal(Signal::HUP);
    assert_eq!(lock.code(), 0);

    assert_eq!(start_once(&place, "v1", "echo >> runs").code(), 0);
    assert_eq!(place.lines("runs").len(), 2);
}

#[test]
fn sighup_under_nohup_does_not_keep_the_key_from_being_stored() {
    let place = Place::new();
    let lock = with_script(&place, "lock migrate --once v1", &format!("echo >> runs; {UNTIL_GO}"));
    let mut lock = place.logged(wrapped(&place, &["nohup"], &lock));
    place.wait_for_line("runs", "");

    lock.signal(Signal::HUP);
    place.write("go", "");
    assert_eq!(lock.code(), 0);

    assert_eq!(start_once(&place, "v1", "false").code(), 0);
}

/// The shell ignores SIGHUP and stays alive, so no process gets that signal. The command only sees its input end.
#[test]
fn command_that_exits_with_zero_when_its_terminal_closes_runs_again() {
    let place = Place::new();
    place.write("job", "echo >> runs; cat; true");
    let lock = place.command("lock migrate --once v1 -- sh job");
    place.write("start", r#"trap '' HUP; env --default-signal=HUP "$@" 2> output; echo $? > status"#);
    // `script` holds the terminal, which no process of another test can then inherit.
    let mut terminal = Command::new("script");
    let words: Vec<_> = lock.get_args().map(|word| word.to_str().unwrap()).collect();
    terminal.args(["-qfc", &format!(r#"exec sh start "$PROGRAM" {}"#, words.join(" ")), "/dev/null"]);
    terminal.env("PROGRAM", lock.get_program()).current_dir(place.path()).stdin(Stdio::piped()).stdout(Stdio::null());
    let terminal = Running::start(terminal);
    place.wait_for_line("runs", "");

    drop(terminal);

    assert_eq!(place.wait_for_line("status", ""), "0");
    assert_eq!(place.run("lock migrate --once v1 -- echo again").stdout, "again\n");
}

#[test]
fn older_key_neither_runs_again_nor_waits_for_a_newer_one() {
    let place = Place::new();
    // `--once` ignores white space around its key.
    for key in ["v41", "v42", "v41", " v42\r"] {
        assert_eq!(start_once(&place, key, "echo >> runs").code(), 0);
        // A `lock` without `--once` must keep the stored keys.
        place.run("lock migrate -- true").ok();
    }
    assert_eq!(place.lines("runs").len(), 2);

    let _newer = start_once(&place, "v43", "echo >> began; sleep 100");
    place.wait_for_line("began", "");
    assert_contains(place.run("lock migrate --once v41 -- false").ok().stderr, "has already succeeded for v41");
    place.run("lock migrate --once v43 --try -- true").ends_with(exit::BUSY);

    let token = &place.run("status migrate --json").json()["fencing_token"];
    place.run(&format!("unlock migrate --yes --fencing-token {token}")).ok();
    assert_eq!(start_once(&place, "v42", "false").code(), 0, "an operator's release must keep the keys");
}

#[tokio::test]
async fn empty_key_and_data_of_others_are_refused() {
    let place = Place::new();
    let locks = LockClient::embedded(&Embedded::open(place.file()).unwrap(), "locks").build().await.unwrap();
    locks.acquire("migrate").data("cursor 7").await.unwrap().release().await.unwrap();

    for (key, cause) in [("", "it is empty"), (&"k".repeat(201), "200 bytes"), ("v1", "another program keeps data")] {
        assert_fails(place.run(&["lock", "migrate", "--once", key, "--", "true"]), exit::OWN_ERROR, cause);
    }

    assert_eq!(locks.get("migrate").await.unwrap().unwrap().data(), Some(&b"cursor 7"[..]));
}
