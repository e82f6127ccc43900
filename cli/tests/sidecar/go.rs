//! The Go example of the manual, with real sidecars. `.ci/http-clients` installs Go and runs these tests.

use std::fs::File;
use std::process::Command;

use dynamo_elector_rig::cli::{Place, Running, finish, wait_until};
use rustix::process::Signal;

use crate::clients::{Lease, metric, sidecar};

const EXAMPLE: &str = include_str!("../../../clients/go/main.go");

/// A folder with a table, and with the program `example`, which is built from `source`.
fn place_with_example(source: &str) -> Place {
    let place = Place::with_table();
    place.write("main.go", source);

    let mut compiler = Command::new("go");
    compiler.args(["build", "-o", "example", "main.go"]).current_dir(place.path());
    finish(compiler).ok();
    place
}

/// Starts the example as a client of the sidecar `sidecar_owner`. The example's log goes to the file `log`.
fn start_example(place: &Place, sidecar_owner: &str, verb: &str, log: &str) -> Running {
    // If a script has started the tests in the background, they ignore SIGINT, and so would the example while it drains.
    // Only GNU's `env` can reset signals.
    let mut command = Command::new("env");
    if cfg!(target_os = "linux") {
        command.arg("--default-signal");
    }

    command.arg("./example").arg(format!("{sidecar_owner}.sock")).arg(verb).current_dir(place.path());
    command.stderr(File::create(place.path().join(log)).unwrap());
    Running::start(command)
}

#[test]
#[ignore = "needs Go"]
fn lock_waits_for_a_holder_and_takes_over_from_a_dead_one() {
    let place = place_with_example(EXAMPLE);
    let one = sidecar(&place, "one");

    // The example waits for a holder that is alive.
    let held = Lease::take(&one.server, "/v1/locks?name=customer/7&ttl=1m");
    let mut waiter = start_example(&place, "one", "lock", "waiter");
    wait_until("the waiter", || metric(&one.server, "sidecar_client_waiters") == 1.0);
    held.release("");

    assert_eq!(waiter.code(), 0);
    assert_eq!(place.state("customer/7"), "released");
    place.wait_for_line("waiter", "charging with fencing token 2");

    // The dead holder's lease is longer than the time limit of one request, so the example must retry.
    let record = [("key", "customer/7"), ("ownerName", "dead"), ("leaseDuration", "20s"), ("recordVersionNumber", "v")];
    tokio::runtime::Runtime::new().unwrap().block_on(place.put_texts(&record));
    let mut successor = start_example(&place, "one", "lock", "successor");

    assert_eq!(successor.code(), 0);
}

/// Waits until `new_log` shows the term with `new_token`, and asserts that `old_log` shows the end of the term before.
#[track_caller]
fn assert_stops_before_next_term(place: &Place, old_log: &str, new_log: &str, new_token: u64) {
    place.wait_for_line(new_log, &format!("leading with fencing token {new_token}"));

    let old_lines = place.lines(old_log);
    let end_of_old_term = format!("term {} is over", new_token - 1);
    assert!(old_lines.iter().any(|line| line.contains(&end_of_old_term)), "{old_lines:?}");
}

#[test]
#[ignore = "needs Go"]
fn leader_stops_at_a_handoff_a_signal_and_the_loss_of_its_sidecar() {
    let place = place_with_example(EXAMPLE);
    let one = sidecar(&place, "one");
    let _two = sidecar(&place, "two");
    let _first = start_example(&place, "one", "lead", "first");
    place.wait_for_line("first", "leading with fencing token 1");

    let mut second = start_example(&place, "two", "lead", "second");
    place.run("hand-off billing").ok();
    assert_stops_before_next_term(&place, "first", "second", 2);

    second.signal(Signal::TERM);
    assert_eq!(second.code(), 0);
    assert_stops_before_next_term(&place, "second", "first", 3);

    let _third = start_example(&place, "two", "lead", "third");
    one.signal(Signal::KILL);
    assert_stops_before_next_term(&place, "first", "third", 4);
}

/// A folder with the example, whose work ends with the Go statements of `step`.
fn place_with_step(step: &str) -> Place {
    let pause = "sleep(ctx, time.Second)\n\t}\n\treturn nil";
    assert!(EXAMPLE.contains(pause), "the work of the example has changed");
    place_with_example(&EXAMPLE.replace(pause, &format!("{step}\n}}\nreturn nil")))
}

#[test]
#[ignore = "needs Go"]
fn first_ctrl_c_drains_and_a_further_one_ends_a_long_step() {
    let place = place_with_step(r#"<-ctx.Done(); log.Print("draining"); time.Sleep(time.Hour)"#);
    let _one = sidecar(&place, "one");
    let mut leader = start_example(&place, "one", "lead", "log");
    place.wait_for_line("log", "leading with fencing token 1");

    leader.signal(Signal::INT);
    place.wait_for_line("log", "draining");

    // On a busy host, the second signal may arrive before the example has removed its handler.
    wait_until("the end of the example", || {
        leader.signal(Signal::INT);
        leader.0.try_wait().unwrap().is_some()
    });
}

#[test]
#[ignore = "needs Go"]
fn handoff_waits_for_a_step_that_outlasts_the_promise_and_the_ttl() {
    let place = place_with_step("<-ctx.Done(); time.Sleep(16 * time.Second)");
    let _one = sidecar(&place, "one");
    let _two = sidecar(&place, "two");
    let _first = start_example(&place, "one", "lead", "first");
    place.wait_for_line("first", "leading with fencing token 1");
    let _second = start_example(&place, "two", "lead", "second");

    let _operator = Running::start(place.command("hand-off billing"));

    assert_stops_before_next_term(&place, "first", "second", 2);
}

/// Runs a leader whose work ends with the Go statements of `step`, and stops that leader with SIGTERM. Returns the
/// errors that the leader has logged.
fn errors_logged_with_step(step: &str) -> Vec<String> {
    let place = place_with_step(step);
    let _one = sidecar(&place, "one");

    let mut leader = start_example(&place, "one", "lead", "log");
    place.wait_for_line("log", "leading with fencing token 1");
    leader.signal(Signal::TERM);
    assert_eq!(leader.code(), 0);

    let log = place.lines("log");
    let errors = log.iter().filter_map(|line| line.split_once("billing: "));
    errors.map(|(_time, error)| error.to_owned()).collect()
}

#[test]
#[ignore = "needs Go"]
fn error_of_the_last_step_is_logged() {
    let errors = errors_logged_with_step(r#"<-ctx.Done(); return errors.New("the upload failed")"#);

    assert_eq!(errors, ["the upload failed"]);
}

#[test]
#[ignore = "needs Go"]
fn busy_lock_of_the_work_is_logged() {
    let errors = errors_logged_with_step("return ErrBusy");

    assert_eq!(errors.first().map(String::as_str), Some("busy"));
}

#[test]
#[ignore = "needs Go"]
fn cancellation_of_the_last_step_is_no_error() {
    let errors = errors_logged_with_step(r#"<-ctx.Done(); return fmt.Errorf("the upload: %w", ctx.Err())"#);

    assert_eq!(errors, [""; 0]);
}
