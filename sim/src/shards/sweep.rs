//! The check of O5. It runs each kind of lasting trouble in groups of each size, once with *blame* and once without.
//! Blame is what G9 and G13 do: they move failing shards, and keep shards away from members that keep crashing.
//!
//! A *loss* is the percentage points of time by which sound shards run less with blame than without. The two runs of a
//! seed get the same faults, but their shards are in different places. So single seeds also differ by chance, in both
//! directions.

use std::fmt::Write;

use super::lasting::{KINDS, MAX_MEMBERS, Scenario, Trouble};
use super::world::World;
use super::world::trouble::Outcome;
use crate::simulator::search_seeds;

/// O5: the limit on the loss of the average shard, averaged over the seeds of one kind of trouble and one size of
/// group.
const MAX_MEAN_LOSS: f64 = 5.0;
/// O5: the limit on the loss of the worst shard, averaged in the same way.
const MAX_WORST_LOSS: f64 = 15.0;

/// One seed, with blame and without.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pair {
    seed: u64,
    members: usize,
    with_blame: Outcome,
    without_blame: Outcome,
}

impl Pair {
    fn mean_loss(&self) -> f64 {
        self.without_blame.mean - self.with_blame.mean
    }

    fn worst_loss(&self) -> f64 {
        self.without_blame.worst - self.with_blame.worst
    }
}

/// Runs one seed of the kind of trouble with this index in [`KINDS`].
pub(crate) fn one(kind: usize, seed: u64, prints: bool) -> Result<Pair, String> {
    if kind >= KINDS.len() {
        return Err(format!("nothing: the kinds are 0 to {}", KINDS.len() - 1));
    }

    let scenario = Scenario::draw(kind, seed);
    if prints {
        println!("{scenario:?}");
    }
    run_pair(&scenario, seed, prints).map_err(|violation| format!("{violation}, in {scenario:?}"))
}

fn run_pair(scenario: &Scenario, seed: u64, prints: bool) -> Result<Pair, String> {
    let with_blame = World::with_trouble(scenario, seed, true, prints).run_trouble()?;
    let without_blame = World::with_trouble(scenario, seed, false, false).run_trouble()?;
    check_single_seed(scenario, with_blame)?;
    Ok(Pair { seed, members: scenario.members, with_blame, without_blame })
}

/// O5: the absolute limits for each seed. Without them, a group that never blames would lose nothing, and pass the
/// sweep.
fn check_single_seed(scenario: &Scenario, outcome: Outcome) -> Result<(), String> {
    let have_others_room = scenario.members > 1 && scenario.max_shards.is_none();
    let restarts_soon = scenario.restart_delay <= 5_000;

    let holds = match scenario.troubles[..] {
        // Shards leave a member that keeps crashing.
        [Trouble::CrashLoop { .. }] if have_others_room => outcome.worst >= 85.0,
        // Work that returns `Ok` beside a shard that saves checkpoints looks like work without traffic, so the group
        // can't detect this broken host.
        [Trouble::BrokenHost { spares_one: true, is_silent: true, .. }] => true,
        // Shards leave a host on which they fail quickly.
        [Trouble::BrokenHost { fails_after: ..=12_000, .. }] if have_others_room => outcome.worst >= 50.0,
        // The group finds the shard that kills its process, and protects the other shards from it.
        [Trouble::Killer { kills_after: ..=20_000, .. }] if have_others_room && restarts_soon => {
            outcome.has_blamed_bad_shard && outcome.worst >= 70.0 && (scenario.members < 4 || outcome.mean >= 88.0)
        }
        // A shard that fails everywhere hardly disturbs the others, and restarts none of them if it fails quickly.
        [Trouble::Poison { fails_after, .. }] => {
            outcome.longest_gap <= 1_000 && (fails_after > 30_000 || outcome.starts == 0)
        }
        // Failures that affect all members alike move no shard, and work restarts soon.
        [Trouble::WorkOutage { .. }] => {
            outcome.max_moves == 0 && (scenario.shards == 1 || outcome.longest_gap <= 5_000)
        }
        [Trouble::RareFailures { every: 5_000.. }] => outcome.max_moves == 0 && outcome.longest_gap <= 2_000,
        // A deploy does not pass shards from one leaving member to the next again and again.
        [Trouble::LargeDeploy { .. }] => outcome.worst >= 75.0 && outcome.max_moves <= 8,
        _ => true,
    };
    if holds { Ok(()) } else { Err(format!("O5: {outcome:?}")) }
}

/// Tries each kind of trouble with this many seeds. Returns the report, as an error if O5 is violated.
pub(crate) fn run(seeds: u64, threads: usize) -> Result<String, String> {
    let sizes: String = (1..=MAX_MEMBERS).map(|members| format!("{members:>12}")).collect();
    let mut losses = format!("loss of the average shard / of the worst, by the number of members\n{:18}{sizes}\n", "");
    let mut summaries = "share of the time with blame (without), and the worst seeds\n".to_owned();
    let mut violations = Vec::new();

    for (kind, name) in KINDS.into_iter().enumerate() {
        let pairs = run_kind(kind, seeds, threads)?;
        let _ = writeln!(summaries, "{kind:>2} {name}: {}", summary(&pairs));

        let _ = write!(losses, "{name:18}");
        for members in 1..=MAX_MEMBERS {
            let of_size = || pairs.iter().filter(|pair| pair.members == members);
            let mean_loss = average(of_size().map(Pair::mean_loss));
            let worst_loss = average(of_size().map(Pair::worst_loss));
            let _ = write!(losses, "{:>12}", format!("{mean_loss:.1}/{worst_loss:.1}"));
            if mean_loss > MAX_MEAN_LOSS || worst_loss > MAX_WORST_LOSS {
                violations.push(format!("{name} with {members} members"));
            }
        }
        losses.push('\n');
    }

    let deploys = seeds.div_ceil(MAX_MEMBERS as u64);
    let mut worst: f64 = 100.0;
    for seed in 0..deploys {
        let outcome = run_large_deploy(seed).map_err(|violation| format!("{violation}, in large deploy {seed}"))?;
        worst = worst.min(outcome.worst);
    }

    let text = format!(
        "{seeds} seeds of each kind:\n\n{losses}\n{summaries}\nin {deploys} large deploys, each shard ran {worst:.1} % of the time"
    );
    if violations.is_empty() { Ok(text) } else { Err(format!("O5 for {}, in {text}", violations.join(", "))) }
}

/// Runs all seeds of one kind of trouble, and returns them in order.
fn run_kind(kind: usize, seeds: u64, threads: usize) -> Result<Vec<Pair>, String> {
    let run_seed = |seed| one(kind, seed, false).map(|pair| vec![pair]);
    let mut pairs = search_seeds(0..seeds, threads, run_seed, |all: &mut Vec<Pair>, more| all.extend(more))
        .map_err(|(seed, violation)| format!("{violation}; replay: shards-trouble-one {kind} {seed}"))?;
    pairs.sort_by_key(|pair| pair.seed);
    Ok(pairs)
}

fn run_large_deploy(seed: u64) -> Result<Outcome, String> {
    let scenario = Scenario::large_deploy(seed);
    let outcome = World::with_trouble(&scenario, seed, true, false).run_trouble()?;
    check_single_seed(&scenario, outcome)?;
    Ok(outcome)
}

/// 0 if there are no values.
fn average(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0, 0_u32), |(sum, count), value| (sum + value, count + 1));
    sum / f64::from(count.max(1))
}

fn summary(pairs: &[Pair]) -> String {
    let mean = |figure: fn(&Pair) -> f64| average(pairs.iter().map(figure));
    let count = |matches: fn(&Pair) -> bool| pairs.iter().filter(|pair| matches(pair)).count();
    let largest = |loss: fn(&Pair) -> f64| {
        let pair = pairs.iter().max_by(|one, other| loss(one).total_cmp(&loss(other)));
        pair.map(|pair| format!("{:.1} in seed {}", loss(pair), pair.seed)).unwrap_or_default()
    };

    format!(
        "average shard {:.1} % ({:.1} %), worst {:.1} % ({:.1} %); largest losses {} / {}; {} seeds above a limit, {} blame a \
         sound shard, {} the one that kills",
        mean(|pair| pair.with_blame.mean),
        mean(|pair| pair.without_blame.mean),
        mean(|pair| pair.with_blame.worst),
        mean(|pair| pair.without_blame.worst),
        largest(Pair::mean_loss),
        largest(Pair::worst_loss),
        count(|pair| pair.mean_loss() > MAX_MEAN_LOSS || pair.worst_loss() > MAX_WORST_LOSS),
        count(|pair| pair.with_blame.has_blamed_sound_shard),
        count(|pair| pair.with_blame.has_blamed_bad_shard),
    )
}
