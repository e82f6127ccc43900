//! A contest: the peer and two of this crate's clients compete for one lock. Each contender runs in its own process,
//! and every few seconds a random contender is killed and restarted.

use std::time::Duration;

use dynamo_elector::FencingTokens;
use dynamo_elector_rig::checks::assert_in_range;
use dynamo_elector_rig::clock::instant;
use dynamo_elector_rig::exclusion::{Violation, violations};

use super::journal::Journal;
use super::peer::Peer;
use super::world::{PEER_HEARTBEAT, PEER_LEASE, World};

const CONTENDERS: usize = 3;
/// The index of the peer. The other contenders are this crate's clients.
const PEER: usize = 0;
const CONTEST_TIME: Duration = Duration::from_secs(60);
/// A contender holds the lock for this long, and then pauses before its next acquisition.
const HOLD_MS: u64 = 400;
const PAUSE_MS: u64 = 50;
/// How long the third-party client may appear to hold the lock together with its successor. That client uses its lease
/// to the very end, and some time passes between its check of the lease and its report that the term has ended.
const REPORTING_DELAY: Duration = Duration::from_millis(50);
/// Each contender must hold the lock at least this often, because otherwise the contest proves too little.
const MIN_TERMS: usize = 3;
/// How long the contest may continue for a contender that has had too few terms.
const MAX_OVERTIME: Duration = Duration::from_secs(120);

/// To reproduce a run's sequence of kills, set `CONTEST_SEED` to the seed that the run printed.
#[test]
fn contest_with_peer_for_one_minute() {
    let seed = std::env::var("CONTEST_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    let mut rng = fastrand::Rng::with_seed(seed);
    let world = World::new();
    let mut contenders: Vec<Peer> = (0..CONTENDERS).map(|index| start_contender(&world, index)).collect();
    let mut journal = Journal::default();

    let start = instant();
    let mut next_kill = Duration::from_secs(3);
    let mut kills = 0;
    while start.elapsed() < CONTEST_TIME {
        read_output(&mut journal, &contenders);
        if start.elapsed() >= next_kill {
            next_kill = start.elapsed() + Duration::from_millis(rng.u64(2_000..6_000));
            let index = rng.usize(0..CONTENDERS);
            kill_contender(&mut journal, &mut contenders[index], index);
            kills += 1;
            contenders[index] = start_contender(&world, index);
        }
    }

    // The lock is not fair, and a JVM that has just started loses most races. So the contest continues without kills
    // until each contender has had enough terms.
    while !has_each_had_enough_terms(&journal) && start.elapsed() < CONTEST_TIME + MAX_OVERTIME {
        read_output(&mut journal, &contenders);
    }
    for (index, contender) in contenders.iter_mut().enumerate() {
        kill_contender(&mut journal, contender, index);
    }

    let names: Vec<&str> = contenders.iter().map(|contender| contender.name.as_str()).collect();
    println!("contest of {names:?}, seed {seed}: {kills} kills, {}", summary(&journal));
    check(&journal);
}

fn start_contender(world: &World, index: usize) -> Peer {
    let mut contender = if index == PEER {
        world.cold_peer(PEER_LEASE, PEER_HEARTBEAT)
    } else {
        world.our_process(&format!("ours-{index}"), FencingTokens::FenceRecord)
    };
    contender.send(&format!("contend job {HOLD_MS} {PAUSE_MS}"));
    contender
}

/// Kills a contender, and adds the rest of its output to the journal.
fn kill_contender(journal: &mut Journal, contender: &mut Peer, index: usize) {
    contender.kill();
    while let Some(line) = contender.line_within(Duration::from_millis(200)) {
        journal.add_line(index, &line);
    }
    journal.end_belief(index);
}

fn read_output(journal: &mut Journal, contenders: &[Peer]) {
    for (index, contender) in contenders.iter().enumerate() {
        while let Some(line) = contender.line_within(Duration::from_millis(1)) {
            journal.add_line(index, &line);
        }
    }
}

fn terms_per_contender(journal: &Journal) -> Vec<usize> {
    let terms_of = |index| journal.beliefs.iter().filter(|belief| belief.holder == index).count();
    (0..CONTENDERS).map(terms_of).collect()
}

fn has_each_had_enough_terms(journal: &Journal) -> bool {
    terms_per_contender(journal).iter().all(|&terms| terms >= MIN_TERMS)
}

fn summary(journal: &Journal) -> String {
    let fencing_tokens = || journal.beliefs.iter().filter_map(|belief| belief.token);
    format!(
        "terms {:?}, {} violations, fencing tokens {:?}..{:?}, {} accepted, {} refused by the fence, errors {:?}",
        terms_per_contender(journal),
        violations(&journal.beliefs).len(),
        fencing_tokens().min(),
        fencing_tokens().max(),
        journal.accepted.len(),
        journal.refused.len(),
        journal.errors
    )
}

/// Whether the violation only shows that the third-party client reported the end of its term late. That client uses its
/// lease to the very end.
fn is_late_report(violation: &Violation<usize>) -> bool {
    let Violation::Overlap(overlap) = violation else { return false };
    overlap.first.holder == PEER && Duration::from_nanos(overlap.length()) <= REPORTING_DELAY
}

fn check(journal: &Journal) {
    assert!(has_each_had_enough_terms(journal), "a contender had too few terms: {:?}", terms_per_contender(journal));
    for violation in violations(&journal.beliefs) {
        assert!(is_late_report(&violation), "{violation}");
    }

    assert!(journal.refused.is_empty(), "a current holder was refused by the fence: {:?}", journal.refused);
    assert_in_range("the accepted fenced writes", journal.accepted.len(), 5..);

    for error in &journal.errors {
        let is_expected = error.contains("error refused") || error.contains("lost");
        assert!(is_expected, "a contender reported an unexpected error: {error}");
    }
}
