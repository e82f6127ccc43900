//! A contest: another client and two of this crate's clients compete for one lock. Each runs in its own process, and
//! some are killed.

use std::time::Duration;

use dynamo_elector_rig::clock::instant;
use dynamo_elector_rig::exclusion::{Violation, violations};

use super::journal::Journal;
use super::peer::{Kind, Peer};
use super::scenarios::World;

/// Contender 0 is the other client, and 1 and 2 are this crate's.
const OTHER_CLIENT: usize = 0;
const CONTENDERS: usize = 3;
const LEASE: Duration = Duration::from_secs(2);
const OUR_LEASE: Duration = Duration::from_secs(3);
/// A client without a margin may report the end of its lock this much later than it has checked its clock.
const REPORTING_DELAY: Duration = Duration::from_millis(50);
/// If a contender has had fewer terms, the contest proves too little about it.
const MIN_TERMS: usize = 3;
/// How long the contest may go on for a contender that has had too few terms.
const MAX_OVERTIME: Duration = Duration::from_secs(120);

fn start_peer(world: &World, kind: &Kind, contender: usize) -> Peer {
    let text = if kind.writes_millis() { "java" } else { "go" };
    let mut peer = if contender == OTHER_CLIENT {
        Peer::start(kind, &world.settings("theirs", LEASE, LEASE / 4), &[])
    } else {
        let settings = world.settings(&format!("ours-{contender}"), OUR_LEASE, OUR_LEASE / 4);
        Peer::start(&Kind::Ours, &settings, &[("PEER_TEXT", text), ("PEER_FENCING", "record")])
    };
    peer.send("contend job 400 50");
    peer
}

pub(super) fn contest(kind: &Kind, time: Duration) {
    let seed = std::env::var("CONTEST_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    let mut rng = fastrand::Rng::with_seed(seed);
    let world = World::new(kind);
    let mut peers: Vec<Peer> = (0..CONTENDERS).map(|contender| start_peer(&world, kind, contender)).collect();
    let names: Vec<String> = peers.iter().map(|peer| peer.name.clone()).collect();
    let (mut journal, mut kills) = (Journal::default(), 0);
    let start = instant();
    let mut next_kill = Duration::from_secs(3);
    while start.elapsed() < time {
        read_output(&mut journal, &peers);
        if start.elapsed() >= next_kill {
            next_kill = start.elapsed() + Duration::from_millis(rng.u64(2_000..6_000));
            let contender = rng.usize(0..CONTENDERS);
            stop_peer(&mut journal, &mut peers[contender], contender);
            kills += 1;
            peers[contender] = start_peer(&world, kind, contender);
        }
    }

    // The lock is not fair, and a JVM that has just started loses most races. So the contest goes on without kills.
    while !has_each_held_the_lock(&journal) && start.elapsed() < time + MAX_OVERTIME {
        read_output(&mut journal, &peers);
    }

    for (contender, peer) in peers.iter_mut().enumerate() {
        stop_peer(&mut journal, peer, contender);
    }
    judge(&journal, &names, kills, seed);
}

fn read_output(journal: &mut Journal, peers: &[Peer]) {
    for (contender, peer) in peers.iter().enumerate() {
        while let Some(line) = peer.line(Duration::from_millis(1)) {
            journal.line(contender, &line);
        }
    }
}

fn count_terms(journal: &Journal, contender: usize) -> usize {
    journal.beliefs.iter().filter(|belief| belief.holder == contender).count()
}

fn has_each_held_the_lock(journal: &Journal) -> bool {
    (0..CONTENDERS).all(|contender| count_terms(journal, contender) >= MIN_TERMS)
}

fn stop_peer(journal: &mut Journal, peer: &mut Peer, contender: usize) {
    peer.kill();
    for line in peer.rest() {
        journal.line(contender, &line);
    }
    journal.close(contender);
}

fn judge(journal: &Journal, names: &[String], kills: u32, seed: u64) {
    let violations = violations(&journal.beliefs);
    let tokens = || journal.beliefs.iter().filter_map(|belief| belief.token);
    println!(
        "contest of {names:?}, seed {seed}: terms {:?}, {kills} kills, {} violations, tokens {:?}..{:?}, {} accepted, {} refused by the fence, errors {:?}",
        (0..CONTENDERS).map(|contender| count_terms(journal, contender)).collect::<Vec<_>>(),
        violations.len(),
        tokens().min(),
        tokens().max(),
        journal.accepted.len(),
        journal.refused.len(),
        journal.errors
    );
    assert!(has_each_held_the_lock(journal), "each contender must have held the lock");
    for violation in &violations {
        // A client without a margin reports its end slightly late. No other overlap is allowed.
        let is_late_report = matches!(violation, Violation::Overlap(overlap)
            if overlap.first.holder == OTHER_CLIENT && Duration::from_nanos(overlap.length()) <= REPORTING_DELAY);
        assert!(is_late_report, "{violation}");
    }
    assert!(journal.refused.is_empty(), "a current holder was refused by the fence: {:?}", journal.refused);
    assert!(journal.accepted.len() > 4, "the fenced record was written");
    let unexpected = journal.errors.iter().filter(|error| !error.contains("error refused") && !error.contains("lost"));
    assert_eq!(unexpected.count(), 0, "{:?}", journal.errors);
}
