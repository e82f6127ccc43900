//! Two pipelines run `pause && migrate && resume` at once, while responses are lost and migrations fail. No work may
//! run during a migration, or after a failed one.

use std::fs::OpenOptions;
use std::io::Write;
use std::time::Duration;

use dynamo_elector_rig::checks::{assert_in_range, case};
use dynamo_elector_rig::cli::{Fate, Place, Remote, Running, exit, finish, wait_until};

const ROUNDS: usize = 50;
const SITES: usize = 5;
/// How often a pipeline tries to get a pause of its own.
const PAUSE_ATTEMPTS: usize = 5;

/// The work, and the commands that stop and restart it.
#[derive(Debug, Clone, Copy)]
struct Service {
    start: &'static str,
    pause: &'static str,
    resume: &'static str,
}

const ELECTION: Service = Service { start: "run e -- sh worker", pause: "pause e --yes", resume: "resume e" };
const JOB: Service =
    Service { start: "cron e crontab", pause: "jobs e pause j --reason migration", resume: "jobs e resume j" };

fn record(place: &Place, event: &str) {
    let mut journal = OpenOptions::new().append(true).create(true).open(place.path().join("journal")).unwrap();
    journal.write_all(format!("{event}\n").as_bytes()).unwrap();
}

fn run_pipeline(remote: &Remote, service: Service, migration_result: &str) {
    let run = |line: &str| finish(remote.command(&line.split(' ').collect::<Vec<_>>())).code;

    let mut statuses = (0..PAUSE_ATTEMPTS).map(|_| run(service.pause));
    if statuses.find(|status| *status != exit::ALREADY_PAUSED) != Some(0) {
        return;
    }

    record(&remote.place, "migrating");
    std::thread::sleep(Duration::from_millis(700));
    record(&remote.place, migration_result);
    if migration_result == "migrated" {
        run(service.resume);
    }
}

/// Runs the rounds of one site, and returns its journal.
fn race(service: Service, rounds: usize) -> Vec<String> {
    let remote = Remote::start();
    let place = &remote.place;
    place.write("worker", "while :; do echo work >> journal; sleep 0.05; done");
    place.write("crontab", "#: name=j\n@every 1s for step in 1 2 3 4 5 6; do echo work >> journal; sleep 0.1; done");
    let _service = Running::start(place.with_timing("aggressive").command(service.start));

    let mut writes = 0;
    remote.rule(move |request| {
        if request.operation() != Some("UpdateItem") {
            return Fate::Delivered;
        }
        writes += 1;
        if writes % 3 == 0 { Fate::ResponseLost } else { Fate::Delivered }
    });

    for round in 0..rounds {
        wait_until("the work", || place.lines("journal").last().is_some_and(|event| event == "work"));
        let results = if round % 3 == 0 { ["migrated", "failed"] } else { ["migrated", "migrated"] };
        std::thread::scope(|scope| {
            for result in results {
                scope.spawn(|| run_pipeline(&remote, service, result));
            }
        });

        // Work that was wrongly resumed gets the time to show itself.
        std::thread::sleep(Duration::from_secs(1));
        record(place, "repaired");
        place.run(service.resume).ok();
    }
    place.lines("journal")
}

fn assert_no_work_in_migrations(service: Service) {
    let journals: Vec<Vec<String>> = std::thread::scope(|scope| {
        let sites: Vec<_> = (0..SITES).map(|_| scope.spawn(|| race(service, ROUNDS / SITES))).collect();
        sites.into_iter().map(|site| site.join().unwrap()).collect()
    });

    for journal in &journals {
        for events in journal.windows(2) {
            let _case = case!(events);
            match events[0].as_str() {
                "migrating" => assert!(["migrated", "failed"].contains(&events[1].as_str())),
                "failed" => assert_eq!(events[1], "repaired"),
                _ => {}
            }
        }
    }

    let count = |wanted: &str| journals.iter().flatten().filter(|event| *event == wanted).count();
    println!("{} migrations have succeeded, and {} have failed", count("migrated"), count("failed"));
    assert_in_range("the successful migrations", count("migrated"), ROUNDS / 2..);
    assert_in_range("the failed migrations", count("failed"), 1..);
}

#[test]
#[ignore = "long: `just deep` runs it"]
fn election_does_no_work_during_a_migration_or_after_a_failed_one_in_fifty_trials() {
    assert_no_work_in_migrations(ELECTION);
}

#[test]
#[ignore = "long: `just deep` runs it"]
fn job_does_no_work_during_a_migration_or_after_a_failed_one_in_fifty_trials() {
    assert_no_work_in_migrations(JOB);
}
