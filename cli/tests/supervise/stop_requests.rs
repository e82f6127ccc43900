//! The verbs that stop work either wait until it has stopped, or say that it has not.

use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Running, built_program, wait_until};

/// Ignores the stop signal, and writes until it is killed or the file `finish` exists.
const STUBBORN: &str = "trap '' TERM; while [ ! -e finish ]; do echo >> log; sleep 0.05; done";

const RUN: &str = "run e -- sh work";
const CRON: &str = "cron e crontab";
const SHARDS: &str = "run e --shard-names eu --rebalance-delay 0 -- sh work";

/// Each service, and a request whose success means that the work has stopped.
const STOPS: [(&str, &str); 6] = [
    (RUN, "pause e --yes"),
    (CRON, "pause e --yes"),
    (CRON, "jobs e cancel long"),
    (SHARDS, "shards e pause eu"),
    (SHARDS, "shards e remove eu"),
    (SHARDS, "shards e drain web-1"),
];

/// Starts a service whose work may take `drain` to stop, and waits for that work.
fn start(service: &str, work: &str, drain: &str) -> (Place, Running) {
    let place = Place::new();
    place.write("work", work);
    place.write("crontab", "#: name=long\n@manually exec sh work\n");

    let mut options = format!(" e --owner web-1 --lease 5s --stop-timeout {drain} ");
    if service == CRON {
        options += &format!("--drain {drain} ");
    }
    let running = place.logged(place.command(&service.replacen(" e ", &options, 1)));
    if service == CRON {
        wait_until("the job", || place.run("jobs e trigger long").code == 0);
    }
    place.wait_for_line("log", "");
    (place, running)
}

fn concurrently<T: Send>(cases: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| test(case));
        }
    });
}

fn assert_stops((service, request): (&str, &str)) {
    let (place, _service) = start(service, STUBBORN, "1s");
    for command in request.split(" && ") {
        place.run(command).ok();
    }
    let writes = place.lines("log").len();
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(place.lines("log").len(), writes, "`{service}` wrote after `{request}`");
}

#[test]
fn no_work_writes_after_a_request_to_stop_has_succeeded() {
    concurrently(STOPS.into_iter().chain([(RUN, "unlock e --yes && pause e --yes")]), assert_stops);
}

#[test]
#[ignore = "long: `just deep` runs it"]
fn no_work_writes_after_a_pause_in_fifty_trials() {
    concurrently(0..5, |_| {
        for _ in 0..10 {
            concurrently([(RUN, "pause e --yes"), (CRON, "pause e --yes")], assert_stops);
        }
    });
}

#[test]
fn wait_can_be_bounded_and_the_request_stays_in_force() {
    concurrently(STOPS.into_iter().filter(|(_, request)| !request.starts_with("jobs")), |(service, request)| {
        let (place, _service) = start(service, STUBBORN, "10m");
        let asked = place.run(&format!("{request} --wait 1s")).ends_with(2);
        assert!(asked.stdout.contains("has not stopped yet"), "{request}: {asked:?}");

        let mut operator = place.logged(place.command(request));
        place.wait_for_line("output", "waiting: the work of");
        place.write("finish", "");
        assert_eq!(operator.code(), 0, "{request}");
    });
}

#[test]
fn request_that_is_undone_during_the_wait_is_no_success() {
    let cases = [
        (RUN, "pause e --yes", "resume e"),
        (SHARDS, "shards e pause eu", "shards e resume eu"),
        (SHARDS, "shards e drain web-1", "shards e undrain web-1"),
    ];
    concurrently(cases, |(service, request, undo)| {
        let (place, _service) = start(service, STUBBORN, "10m");
        let mut operator = place.logged(place.command(request));
        place.wait_for_line("output", "waiting: the work of");
        place.run(undo).ok();
        assert_eq!(operator.code(), 1, "{request}");
    });
}

#[test]
fn work_that_pauses_itself_does_not_wait_for_itself() {
    let cases = [(RUN, "pause e --yes"), (CRON, "pause e --yes"), (SHARDS, "shards e pause eu")];
    concurrently(cases, |(service, request)| {
        let program = built_program();
        let work = format!(
            "trap '' TERM; '{}' --embedded locks.db {request} >> log; echo status $? >> log",
            program.display()
        );
        let (place, _service) = start(service, &work, "10m");
        assert_eq!(place.wait_for_line("log", "status"), "status 2");
        place.wait_for_line("log", "this command is part of that work");
    });
}

#[test]
fn requests_that_leave_work_running_say_so() {
    let cases = [
        (RUN, "pause e --yes --keep-leader", "web-1 leads until its term ends"),
        (RUN, "unlock e --yes", "This has not stopped web-1"),
        (CRON, "jobs e pause long --reason test", "a run in progress has not stopped"),
        (CRON, "jobs e cancel-backfill long", "are not stopped"),
    ];
    concurrently(cases, |(service, request, warning)| {
        let (place, _service) = start(service, STUBBORN, "10m");
        let done = place.run(&format!("{request} --json")).ok();
        assert!(done.json()["message"].as_str().is_some_and(|text| text.contains(warning)), "{request}: {done:?}");
    });
}
