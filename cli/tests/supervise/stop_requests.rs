//! Subcommands that stop work, such as `pause`, either wait until the work has stopped, or say that it has not.

use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Running, built_program, exit, wait_until};

/// Work that ignores the stop signal, and writes until it is killed or the file `finish` exists.
const STUBBORN: &str = "trap '' TERM; while [ ! -e finish ]; do echo >> log; sleep 0.05; done";

/// The exit status of a subcommand such as `pause` if the work that it should stop is still running.
const IN_PROGRESS: i32 = 2;

/// The ways to run the script `work`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Service {
    Run,
    /// The work is the job `long`.
    Cron,
    /// The work is the shard `eu`.
    Shards,
}

/// Each service, and a request whose success means that the work has stopped.
const STOPS: [(Service, &str); 6] = [
    (Service::Run, "pause e --yes"),
    (Service::Cron, "pause e --yes"),
    (Service::Cron, "jobs e cancel long"),
    (Service::Shards, "shards e pause eu"),
    (Service::Shards, "shards e remove eu"),
    (Service::Shards, "shards e drain web-1"),
];

/// Starts a service, and waits until its work runs. `drain` is how long the work may take to stop before it is killed.
fn start(service: Service, work: &str, drain: &str) -> (Place, Running) {
    let place = Place::new();
    place.write("work", work);
    place.write("crontab", "#: name=long\n@manually exec sh work\n");

    let options = format!("--owner web-1 --lease 5s --stop-timeout {drain}");
    let line = match service {
        Service::Run => format!("run e {options} -- sh work"),
        Service::Cron => format!("cron e {options} --drain {drain} crontab"),
        Service::Shards => format!("run e {options} --shard-names eu --rebalance-delay 0 -- sh work"),
    };
    let running = place.logged(place.command(&line));
    if service == Service::Cron {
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

/// `requests` has one command line, or several that are joined by `&&`.
fn assert_stops(service: Service, requests: &str) {
    let (place, _service) = start(service, STUBBORN, "1s");

    for request in requests.split(" && ") {
        place.run(request).ok();
    }

    let writes = place.lines("log").len();
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(place.lines("log").len(), writes, "the work of {service:?} wrote after `{requests}`");
}

#[test]
fn no_work_writes_after_a_request_to_stop_has_succeeded() {
    let cases = STOPS.into_iter().chain([(Service::Run, "unlock e --yes --fencing-token 1 && pause e --yes")]);
    concurrently(cases, |(service, requests)| assert_stops(service, requests));
}

#[test]
#[ignore = "long: `just deep` runs it"]
fn no_work_writes_after_a_pause_in_fifty_trials() {
    const THREADS: usize = 5;
    const TRIALS_PER_THREAD: usize = 10;

    concurrently(0..THREADS, |_| {
        for _ in 0..TRIALS_PER_THREAD {
            concurrently([Service::Run, Service::Cron], |service| assert_stops(service, "pause e --yes"));
        }
    });
}

#[test]
fn wait_can_be_bounded_and_the_request_stays_in_force() {
    let cases = STOPS.into_iter().filter(|(_, request)| !request.starts_with("jobs"));
    concurrently(cases, |(service, request)| {
        let _case = case!(service, request);
        let (place, _service) = start(service, STUBBORN, "10m");

        let bounded = place.run(&format!("{request} --wait 1s")).ends_with(IN_PROGRESS);
        assert_contains(bounded.stdout, "has not stopped yet");

        let mut unbounded = place.logged(place.command(request));
        place.wait_for_line("output", "waiting: the work of");
        place.write("finish", "");
        let is_second_pause = request.contains("pause");
        assert_eq!(unbounded.code(), if is_second_pause { exit::ALREADY_PAUSED } else { 0 });
    });
}

#[test]
fn request_that_is_undone_during_the_wait_is_no_success() {
    let cases = [
        (Service::Run, "pause e --yes", "resume e"),
        (Service::Shards, "shards e pause eu", "shards e resume eu"),
        (Service::Shards, "shards e drain web-1", "shards e undrain web-1"),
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
    let program = format!("'{}' --embedded locks.db", built_program().display());
    let cases =
        [(Service::Run, "pause e --yes"), (Service::Cron, "pause e --yes"), (Service::Shards, "shards e pause eu")];
    concurrently(cases, |(service, request)| {
        let _case = case!(service, request);
        let work = format!("trap '' TERM; {program} {request} >> log; echo status $? >> log");

        let (place, _service) = start(service, &work, "10m");

        assert_eq!(place.wait_for_line("log", "status"), format!("status {IN_PROGRESS}"));
        place.wait_for_line("log", "this command is part of that work");
    });
}

#[test]
fn requests_that_leave_work_running_say_so() {
    let cases = [
        (Service::Run, "pause e --yes --keep-leader", "web-1 leads until its term ends"),
        (Service::Run, "unlock e --yes --fencing-token 1", "This has not stopped web-1"),
        (Service::Cron, "jobs e cancel-backfill long", "are not stopped"),
    ];
    concurrently(cases, |(service, request, warning)| {
        let _case = case!(service, request);
        let (place, _service) = start(service, STUBBORN, "10m");

        let report = place.run(&format!("{request} --json")).ok().json();

        assert_contains(report["message"].as_str().unwrap(), warning);
    });
}
