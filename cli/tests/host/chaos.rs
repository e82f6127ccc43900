//! Kills and suspends the processes of replicas at random. The journal writes of two terms must never interleave.
//!
//! In all chaos tests of this suite, `CHAOS_SECONDS` sets the duration and `CHAOS_SEED` chooses the faults.

use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Running, WORKER, children, wait_until};
use fastrand::Rng;
use rustix::process::{Pid, Signal, kill_process};

/// A hook that starts a daemon in a session of its own, as [`WORKER`] does, and then ends.
const HOOK: &str = r#"
    setsid sh -c 'while true; do echo "$(date +%s%N) $ELECTION_FENCING_TOKEN hook" >> journal; sleep 0.02; done' &
    sleep 0.05"#;
/// The `--leader-file` of each replica.
const LEADER_FILES: [&str; 3] = ["first-leads", "second-leads", "third-leads"];

/// What a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    Supervisor,
    Guard,
    Command,
    /// The file of the table is locked, so that no write succeeds.
    Table,
}

pub(crate) fn chaos_seed() -> u64 {
    std::env::var("CHAOS_SEED").map_or(1, |text| text.parse().unwrap())
}

pub(crate) fn chaos_duration(default_seconds: u64) -> Duration {
    Duration::from_secs(std::env::var("CHAOS_SECONDS").map_or(default_seconds, |text| text.parse().unwrap()))
}

/// Returns the replica's process that `target` names, if that process exists at the moment.
fn process_of(replica: &Running, target: Target) -> Option<Pid> {
    let first_child = |parent: Pid| children(parent).first().copied();
    match target {
        Target::Supervisor => Some(replica.pid()),
        Target::Guard => first_child(replica.pid()),
        Target::Command => first_child(replica.pid()).and_then(first_child),
        Target::Table => None,
    }
}

/// Signals one process of the replica, or blocks the table. Returns once nothing is suspended or blocked any more.
pub(crate) fn inject_fault(place: &Place, replica: &Running, rng: &mut Rng) {
    let target = [Target::Supervisor, Target::Guard, Target::Command, Target::Table][rng.usize(..4)];
    let signal = [Signal::KILL, Signal::STOP, Signal::TERM][rng.usize(..3)];
    println!("{target:?} of {}: {signal:?}", replica.pid());

    if target == Target::Table {
        let outage = Duration::from_millis(rng.u64(100..4_000));
        if let Ok(_blocked) = place.try_block_table(Duration::from_secs(5)) {
            std::thread::sleep(outage);
        }
        return;
    }

    let Some(pid) = process_of(replica, target) else { return };
    let is_delivered = kill_process(pid, signal).is_ok();
    if is_delivered && signal == Signal::STOP {
        std::thread::sleep(Duration::from_millis(rng.u64(100..5_000)));
        // The process may have been killed meanwhile.
        _ = kill_process(pid, Signal::CONT);
    }
}

/// The index of the replica that leads, which is recognised by having a child process.
fn find_leader(replicas: &[Running]) -> Option<usize> {
    replicas.iter().position(|replica| !children(replica.pid()).is_empty())
}

/// Waits until a worker writes to the journal again after the last fault, and returns the number of terms so far.
#[track_caller]
fn wait_for_recovery(place: &Place) -> u64 {
    let before = place.effects().len();
    wait_until("work after the last fault", || place.effects().len() > before);
    place.effects().last().unwrap().token
}

#[test]
fn effects_of_two_terms_never_mix() {
    let seed = chaos_seed();
    let mut rng = Rng::with_seed(seed);
    let place = Place::new();
    let end = Instant::now() + chaos_duration(12);

    // A new leader appends the names of all existing leader files to `stale`. Its own leader file does not exist yet.
    let on_elected = format!("ls | grep leads >> stale; {HOOK}");
    let start_replica = |index: usize| {
        let restart = ["resign", "in-place"][index % 2];
        let mut options = vec!["--restart-limit", "1000/1s", "--stop-timeout", "200ms", "--check-every", "100ms"];
        options.extend(["--on-elected", &on_elected, "--check", HOOK, "--on-lost", "sleep 0.1"]);
        options.extend(["--restart", restart, "--leader-file", LEADER_FILES[index]]);
        place.supervise(&options, WORKER)
    };
    let mut replicas = [0, 1, 2].map(start_replica);

    let mut faults = 0_u32;
    while Instant::now() < end {
        std::thread::sleep(Duration::from_millis(rng.u64(100..3_000)));
        // Four of five faults go to the leader, and the rest to any replica.
        let victim = match find_leader(&replicas) {
            Some(leader) if rng.u8(..5) > 0 => leader,
            _ => rng.usize(..replicas.len()),
        };
        inject_fault(&place, &replicas[victim], &mut rng);
        faults += 1;

        for (index, replica) in replicas.iter_mut().enumerate() {
            if replica.0.try_wait().unwrap().is_some() {
                *replica = start_replica(index);
            }
        }
    }

    let terms = wait_for_recovery(&place);
    println!("seed {seed}: {faults} faults, {terms} terms, {} effects", place.effects().len());
    place.assert_no_overlap();
    let stale_files = place.lines("stale");
    assert!(stale_files.is_empty(), "leader files have outlived their terms: {stale_files:?}");
    assert!(terms > 1, "nobody has taken over");
}

/// Each term lasts only 0.2 s, so a kill also comes while the leader acquires the lease, starts processes or releases.
#[test]
fn leader_killed_at_any_moment_never_overlaps() {
    let place = Place::new();
    let mut rng = Rng::with_seed(chaos_seed());
    let mut options = vec!["--restart-limit", "1000/1s", "--check", "sleep 0.05", "--check-every", "50ms"];
    options.extend(["--on-elected", "sleep 0.02", "--stop-timeout", "50ms", "--on-lost", "sleep 0.05"]);
    let start_replica = || place.supervise(&options, &format!("({WORKER}) & sleep 0.2"));
    let mut replicas = [start_replica(), start_replica()];

    let kills = chaos_duration(12).as_secs();
    for _ in 0..kills {
        std::thread::sleep(Duration::from_millis(rng.u64(..1_500)));
        let leader = find_leader(&replicas).unwrap_or_default();
        // The assignment drops the old process, which kills it.
        replicas[leader] = start_replica();
    }

    let terms = wait_for_recovery(&place);
    println!("{terms} terms, {} effects", place.effects().len());
    place.assert_no_overlap();
    assert!(terms > 2, "there were only {terms} terms");
}
