//! Replicas are real processes on one host, which the tests kill, stop, disconnect, slow down and starve in real time.
//! Each process records when it believed that it led, by a clock that all processes share. So the tests measure
//! whether leaders overlap.
//!
//! `just chaos 60` runs random faults for an hour. `CHAOS_SEED` repeats the faults of a run.
//!
//! A run fails if two leaders overlap, a stale write passes the fence, or an occurrence of a job starts twice. It also
//! fails if a job's record does not account for an occurrence, or shows a success for work that never began.

mod checker;
mod evidence;
mod faults;
mod job_records;
mod jobs;
mod journal;
mod replica;
mod run;
mod summary;
mod tables;

use std::path::Path;
use std::time::Duration;

use checker::Verdict;
use dynamo_elector::Timing;
use dynamo_elector_rig::checks::{assert_contains, assert_in_range};
use dynamo_elector_rig::clock::now;
use evidence::Evidence;
use faults::{Kind, Plan};
use job_records::Outcome;
use journal::{Event, nanos, parse_events};
use run::Run;

use crate::support::reserve_machine;

/// The number of replicas in the run with random faults.
const REPLICAS: usize = 4;
/// A run with fewer faults per minute proves nothing, and so fails.
const MIN_FAULTS_PER_MINUTE: f64 = 3.4;
const ONE_SECOND: Duration = Duration::from_secs(1);

/// The entry point of child processes, not a test itself.
#[test]
#[ignore = "started by the other tests"]
fn subprocess_entry_point() {
    let Ok(role) = std::env::var(run::ROLE_VARIABLE) else { return };
    replica::die_with_parent();

    match role.as_str() {
        "replica" => replica::run(),
        "busy" => keep_processor_busy(),
        other => panic!("no such role: {other}"),
    }
}

fn keep_processor_busy() -> ! {
    let millis = std::env::var(run::BUSY_MILLIS_VARIABLE).unwrap().parse().unwrap();
    let end = now() + nanos(Duration::from_millis(millis));
    while now() < end {
        std::hint::spin_loop();
    }
    std::process::exit(0);
}

/// Starts the replicas, which write their journals into `folder`, and waits for the first leader.
#[track_caller]
fn start_with_leader(folder: &Path, replicas: usize) -> Run {
    let mut run = Run::start(folder, replicas);
    let has_leader = run.wait_for_leader(Duration::from_secs(60));
    assert!(has_leader, "no replica became the leader");
    run
}

/// Checks everything that the run has recorded, in its journals and in the table.
fn judge(run: &Run, folder: &Path) -> Verdict {
    let effects = run.effects.lock().unwrap().clone();
    let job_records = run.job_records.lock().unwrap().clone();
    let evidence = Evidence::read(folder, &run.processes(), run.faults.clone(), effects);

    let mut verdict = checker::judge(&evidence);
    verdict.jobs = jobs::judge(evidence.events.values().flatten(), &run.jobs, &job_records, &mut verdict.failures);
    verdict.failures.extend(run.failures.iter().cloned());
    verdict
}

/// Injects the planned faults in order, and returns the verdict. Fails if the verdict lists a failure.
#[track_caller]
fn run_plans(replicas: usize, plans: &[Plan]) -> Verdict {
    let _machine = reserve_machine();
    let journals = tempfile::tempdir().unwrap();
    let mut run = start_with_leader(journals.path(), replicas);

    for plan in plans {
        run.run_for(plan.after);
        run.inject(*plan);
    }
    run.finish();

    let verdict = judge(&run, journals.path());
    if !verdict.failures.is_empty() {
        let kept = journals.keep();
        panic!("{:#?}\njournals: {}", verdict.failures, kept.display());
    }
    assert_eq!(run.faults.len(), plans.len(), "each fault must happen: {:?}", run.faults);
    verdict
}

/// The leader is frozen for two leases. Afterwards its very first validity check shows that it no longer leads, and its
/// cancellation token fires within `Timing::guard` (R9, I4).
#[test]
fn frozen_leader_notices_loss_at_first_check() {
    let lease = Timing::aggressive().lease();
    let stop = Plan { after: ONE_SECOND, duration: lease * 2, ..Plan::at_leader(Kind::StopTwoLeases) };

    let verdict = run_plans(2, &[stop]);

    assert_eq!(verdict.thaws.len(), 1, "{:?}", verdict.thaws);
    assert!(verdict.terms >= 2, "the other replica must take over: {verdict:?}");
    assert_in_range("the accepted fenced writes", verdict.fenced.accepted, 1..);
}

/// Two processes with the same owner name must still exclude each other. While the leader is frozen, a successor starts
/// with the leader's owner name. Then both processes campaign.
#[test]
fn woken_leader_yields_to_successor_with_same_name() {
    let lease = Timing::aggressive().lease();
    let replace = Plan { after: ONE_SECOND, duration: lease.mul_f64(1.5), ..Plan::at_leader(Kind::StopAndReplace) };

    let verdict = run_plans(1, &[replace]);

    assert_eq!(verdict.thaws.len(), 1, "{:?}", verdict.thaws);
    assert!(verdict.terms >= 2, "the successor must take over: {verdict:?}");
    assert_in_range("the accepted fenced writes", verdict.fenced.accepted, 1..);
}

/// Checks mutual exclusion (I1) between real processes, under a fixed sequence of four faults.
#[test]
fn killed_stopped_or_disconnected_leaders_never_overlap() {
    let timing = Timing::aggressive();
    let longer_than_lease = timing.lease().mul_f64(1.2);
    let pause = Duration::from_secs(5);
    let plans = [
        Plan { after: ONE_SECOND, duration: ONE_SECOND, ..Plan::at_leader(Kind::Kill) },
        Plan { after: pause, duration: longer_than_lease, ..Plan::at_leader(Kind::Stop) },
        Plan { after: pause, duration: longer_than_lease, ..Plan::at_leader(Kind::Disconnect) },
        Plan { after: pause, duration: ONE_SECOND, ..Plan::at_leader(Kind::Terminate) },
    ];

    let verdict = run_plans(3, &plans);

    assert!(verdict.terms >= 4, "the faults must cause failovers: {verdict:?}");
    assert_in_range("the accepted fenced writes", verdict.fenced.accepted, 1..);
    let graceful = verdict.failovers.iter().find(|failover| failover.kind == Kind::Terminate).unwrap();
    assert!(
        graceful.took < nanos(timing.lease() + timing.poll()),
        "after a release the takeover must not wait for the lease: {graceful:?}"
    );
}

/// The job and the scheduled time of the first run that the table shows as succeeded.
fn first_success(run: &Run) -> Option<(String, u64)> {
    run.job_records.lock().unwrap().iter().find_map(|record| {
        let (due, _) = record.runs.iter().find(|(_, run)| run.outcome == Outcome::Succeeded)?;
        Some((record.job.clone(), *due))
    })
}

/// Tests the checks themselves, by changing the evidence of a run without faults.
#[test]
fn planted_differences_between_records_and_journals_are_noticed() {
    let _machine = reserve_machine();
    let journals = tempfile::tempdir().unwrap();
    let mut run = start_with_leader(journals.path(), 1);
    run.run_for(ONE_SECOND);
    run.run_until(Duration::from_secs(60), |run| first_success(run).is_some());
    run.finish();
    let (job, due) = first_success(&run).expect("a run must succeed");
    let failures = || judge(&run, journals.path()).failures.join("\n");
    assert_eq!(failures(), "");

    // The journal loses the start of the run.
    let path = run.processes()[0].file(journals.path(), "events");
    let journal = std::fs::read_to_string(&path).unwrap();
    let mut events = parse_events(&journal);
    events.retain(|event| !matches!(event, Event::Run(start) if start.job == job && start.due == due));
    let lines: Vec<_> = events.iter().map(Event::to_string).collect();
    std::fs::write(&path, lines.join("\n")).unwrap();
    assert_contains(failures(), &format!("{job}@{due} is recorded as succeeded, but never began"));

    // The journal is whole again, and the records lose the run.
    std::fs::write(&path, journal).unwrap();
    for record in run.job_records.lock().unwrap().iter_mut() {
        record.runs.remove(&due);
    }
    assert_contains(failures(), &format!("{job}@{due} began, but is not recorded"));
    assert_contains(failures(), "occurrences are accounted for");
}

/// The value of an environment variable. An empty variable counts as unset.
fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// `CHAOS_MINUTES` sets the duration of the run, and `CHAOS_SEED` chooses its random faults.
#[test]
fn replicas_never_overlap_under_random_faults() {
    let _machine = reserve_machine();
    let minutes: f64 = setting("CHAOS_MINUTES").map_or(3.0, |text| text.parse().unwrap());
    let seed: u64 = setting("CHAOS_SEED").map_or_else(now, |text| text.parse().unwrap());
    println!("SEED={seed}, {minutes} minutes");
    let journals = tempfile::tempdir().unwrap();
    let mut run = start_with_leader(journals.path(), REPLICAS);

    let mut rng = fastrand::Rng::with_seed(seed);
    let start = now();
    let end = start + nanos(Duration::from_secs_f64(minutes * 60.0));
    loop {
        let plan = Plan::draw(&mut rng, REPLICAS);
        if now() + nanos(plan.after) > end {
            break;
        }
        run.run_for(plan.after);
        run.inject(plan);
    }
    run.run_for(Duration::from_nanos(end.saturating_sub(now())));
    run.finish();

    let mut verdict = judge(&run, journals.path());
    if (run.faults.len() as f64) < minutes * MIN_FAULTS_PER_MINUTE {
        verdict.failures.push(format!("only {} faults in {minutes} minutes", run.faults.len()));
    }
    if verdict.jobs.iter().any(|job| job.started == 0) {
        verdict.failures.push("a scheduled job has never run, so nothing was checked".to_owned());
    }
    summary::print(now() - start, &run.faults, &verdict);
    if !verdict.failures.is_empty() {
        let kept = journals.keep();
        panic!("SEED={seed}: {:#?}\njournals: {}", verdict.failures, kept.display());
    }
}
