//! The command line, with a subcommand for each result that the documentation quotes. Tables are printed as Markdown, so
//! that they can be pasted there.

use std::fmt::Display;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::capacity_tables;
use crate::model::{self, Bounds};
#[cfg(feature = "mutants")]
use crate::mutants;
use crate::schedule;
use crate::shards;
use crate::simulator::{self, Found, Judged, Stats, grouped};
use crate::timing::Timing;

/// How many seeds `sim` runs before it checks whether it has simulated enough hours.
const SEEDS_PER_BATCH: u64 = 12_000;
/// How many seeds `tolerance` searches for each drift.
const TOLERANCE_SEEDS: u64 = 12_000;
/// How many elections `outage` simulates together. That many are enough to show the mean load of one election.
const FLEET_SIZE: u64 = 300;

/// The protocol of dynamo-elector under simulated faults.
#[derive(Debug, Parser)]
#[cfg_attr(not(feature = "mutants"), command(after_help = "With `--features mutants` also: mutants."))]
struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Simulates elections of three candidates under random combinations of faults.
    Sim {
        /// Hours at the default timing. Other timings are simulated in addition.
        hours: u64,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        #[arg(long, default_value_t = simulator::threads())]
        threads: usize,
    },
    /// Prints everything that happens in one simulated election.
    One { seed: u64 },
    /// Checks every interleaving within bounds that take some minutes.
    Model {
        #[arg(long, default_value_t = simulator::threads())]
        threads: usize,
    },
    /// Breaks each rule and margin on purpose, and prints which seed notices it.
    #[cfg(feature = "mutants")]
    Mutants,
    /// Simulates clocks that drift as far as the profiles tolerate, and further, until exclusion fails.
    Tolerance,
    /// Prints the requests per second of many followers before, during and after an outage.
    Outage {
        #[arg(default_value_t = 200)]
        followers: usize,
    },
    /// Simulates three replicas with six scheduled jobs under random combinations of faults.
    Schedule {
        days: u64,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        #[arg(long, default_value_t = simulator::threads())]
        threads: usize,
    },
    /// Prints everything that happens to the scheduled jobs of one seed.
    ScheduleOne { seed: u64 },
    /// Simulates groups of shards under random combinations of faults.
    Shards {
        hours: u64,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        #[arg(long, default_value_t = simulator::threads())]
        threads: usize,
    },
    /// Prints everything that happens to the shards of one seed.
    ShardsOne { seed: u64 },
    /// Simulates groups of shards under each kind of lasting trouble, and compares the work that gets done with that of a
    /// group without blame.
    ShardsTrouble {
        seeds: u64,
        #[arg(long, default_value_t = simulator::threads())]
        threads: usize,
    },
    /// Prints everything that happens in one seed of one kind of lasting trouble.
    ShardsTroubleOne { kind: usize, seed: u64 },
    /// Checks every interleaving of a small group of shards.
    ShardsModel {
        #[arg(long, default_value_t = simulator::threads())]
        threads: usize,
    },
    /// Prints what elections cost: the tables of docs/capacity.md.
    Capacity,
}

/// Runs the subcommand that the process's arguments name. The exit status is a failure if a check has failed.
pub fn main() -> ExitCode {
    match Options::parse().command {
        Command::Sim { hours, from, threads } => simulate_elections(hours, from, threads),
        Command::One { seed } => replay_election(seed),
        Command::Model { threads } => check_election_model(threads),
        #[cfg(feature = "mutants")]
        Command::Mutants => check_mutants(),
        Command::Tolerance => check_drift_tolerance(),
        Command::Outage { followers } => {
            print_outage_load(followers);
            ExitCode::SUCCESS
        }
        Command::Schedule { days, from, threads } => simulate_schedules(days, from, threads),
        Command::ScheduleOne { seed } => replay_schedule(seed),
        Command::Shards { hours, from, threads } => {
            let result = shards::search(hours, from, threads);
            print_verdict(result.map_err(|(seed, broken)| format!("{broken}\nreplay: shards-one {seed}")))
        }
        Command::ShardsOne { seed } => print_verdict(shards::one(seed, true)),
        Command::ShardsTrouble { seeds, threads } => print_verdict(shards::sweep::run(seeds, threads)),
        Command::ShardsTroubleOne { kind, seed } => {
            let result = shards::sweep::one(kind, seed, true);
            print_verdict(result.map(|pair| format!("{pair:?}")))
        }
        Command::ShardsModel { threads } => print_verdict(check_shard_model(threads)),
        Command::Capacity => {
            print!("{}", capacity_tables::text());
            ExitCode::SUCCESS
        }
    }
}

fn simulate_elections(hours: u64, first_seed: u64, threads: usize) -> ExitCode {
    let mut total = Stats::default();
    let mut next_seed = first_seed;
    while total.default_seconds < hours * 3_600 {
        match simulator::search(next_seed..next_seed + SEEDS_PER_BATCH, threads, simulator::swarm) {
            Ok(stats) => total.add(&stats),
            Err(found) => {
                eprintln!("{}", simulator::report(&found));
                return ExitCode::FAILURE;
            }
        }
        next_seed += SEEDS_PER_BATCH;
    }

    let default_hours = grouped(total.default_seconds / 3_600);
    let other_hours = grouped((total.seconds - total.default_seconds) / 3_600);
    #[allow(clippy::cast_precision_loss, reason = "the speed is only printed, without decimals")]
    let speed = total.default_seconds as f64 / 3_600.0 / total.default_cost.as_secs_f64();

    println!("No violation found in {default_hours} simulated hours of three candidates with default timing");
    println!(
        "and {other_hours} hours with other timings: seeds {first_seed} to {}, each an election of ten minutes.",
        next_seed - 1
    );
    println!("{speed:.0} simulated hours of default timing per second and core.\n");
    print!("{}", total.text());
    ExitCode::SUCCESS
}

fn replay_election(seed: u64) -> ExitCode {
    let (result, stats, log) = simulator::swarm(seed, true);
    match result {
        Ok(()) => {
            println!("{}\n\n{}", log.join("\n"), stats.text());
            ExitCode::SUCCESS
        }
        Err(broken) => {
            println!("{}", broken.log.join("\n"));
            eprintln!("SEED={seed} breaks {}", broken.what);
            ExitCode::FAILURE
        }
    }
}

fn check_election_model(threads: usize) -> ExitCode {
    println!("| bounds | different states | generated | depth | seconds |\n| --- | ---: | ---: | ---: | ---: |");

    let mut unique_states = 0;
    let mut all_hold = true;
    for bounds in Bounds::thorough() {
        let report = model::check(bounds, threads);
        unique_states += report.unique;
        println!(
            "| {} | {} | {} | {} | {:.0} |",
            report.bounds,
            grouped_count(report.unique),
            grouped_count(report.states),
            report.depth,
            report.took.as_secs_f64()
        );

        for found in &report.broken {
            eprintln!("breaks {}\n{}", found.property, found.path);
            all_hold = false;
        }
    }

    let verdict = if all_hold { "No violation found" } else { "Violations found" };
    println!("\n{verdict} in {} different states.", grouped_count(unique_states));
    exit_code(all_hold)
}

#[cfg(feature = "mutants")]
fn check_mutants() -> ExitCode {
    let in_simulator = mutants::detect_all();
    println!("In the simulator:\n\n{}", mutants::table(&in_simulator));

    println!(
        "In the model check:\n\n| what is broken | different states until it shows | what shows it | within |\n| --- | ---: | --- | --- |"
    );
    let in_model = model::detect_mutants();
    for detection in &in_model {
        let model::Detection { what, bounds, found } = detection;
        match found {
            Some((property, states)) => println!("| {what} | {} | {property} | {bounds} |", grouped_count(*states)),
            None if detection.is_expected() => {
                println!(
                    "| {what} | - | not noticed here, where no such client exists, but in the simulator | {bounds} |"
                );
            }
            None => println!("| {what} | - | **not noticed** | {bounds} |"),
        }
    }

    let (table, schedules_pass) = schedule::mutants::table();
    println!("\nIn the simulator of schedules:\n\n{table}");

    let (table, shards_pass) = shards::mutants::table();
    println!("Of shards:\n\n{table}");

    let simulator_passes = in_simulator.iter().all(mutants::Detection::is_expected);
    let model_passes = in_model.iter().all(model::Detection::is_expected);
    exit_code(simulator_passes && model_passes && schedules_pass && shards_pass)
}

/// Passes if exclusion holds at the tolerated drift and fails beyond it, while all other invariants always hold.
fn check_drift_tolerance() -> ExitCode {
    println!(
        "Random faults, three candidates. The first one's clock is slow, and all others are fast by the same rate.\n"
    );
    println!(
        "| drift, as a share of what the profile tolerates | seeds until exclusion breaks | seeds until anything else breaks, such as the fence |"
    );
    println!("| ---: | ---: | ---: |");

    let mut is_as_expected = true;
    for share in [1.0, 1.02, 1.05, 1.1, 1.5] {
        let exclusion_failure = first_failure_at_drift(share, Judged::Everything);
        let other_failure = first_failure_at_drift(share, Judged::AllButExclusion);
        println!(
            "| {:.0} % | {} | {} |",
            share * 100.0,
            seeds_until(exclusion_failure.as_ref()),
            seeds_until(other_failure.as_ref())
        );

        let is_tolerated = share <= 1.0;
        let exclusion_holds = exclusion_failure.is_none();
        if exclusion_holds != is_tolerated || other_failure.is_some() {
            is_as_expected = false;
        }
    }
    exit_code(is_as_expected)
}

/// The first seed that fails if clocks drift by this share of the drift that their timing profile tolerates.
fn first_failure_at_drift(share: f64, judged: Judged) -> Option<Found> {
    let run = simulator::beyond_tolerance(share, judged);
    simulator::search(0..TOLERANCE_SEEDS, simulator::threads(), run).err()
}

fn seeds_until(failure: Option<&Found>) -> String {
    match failure {
        Some((seed, _)) => (seed + 1).to_string(),
        None => format!("not in {}", grouped(TOLERANCE_SEEDS)),
    }
}

fn print_outage_load(followers: usize) {
    let outage = Duration::from_secs(3_600);
    let candidates = followers + 1;
    let columns = "at the start | before it | in its first 20 s | in the rest of it | in its second half | after it |";

    println!(
        "{candidates} candidates, default timing, an outage of {} s; requests in the busiest second\n",
        outage.as_secs()
    );
    println!("| {columns}\n| ---: | ---: | ---: | ---: | ---: | ---: |");
    let rates = simulator::outage_load(outage, Timing::default(), candidates, 1);
    println!("| {} |", rates.all().map(|rate| rate.to_string()).join(" | "));

    println!(
        "\n{FLEET_SIZE} elections of three candidates, the same outage; requests in the busiest second, for each election"
    );
    println!("| profile | {columns}\n| --- | ---: | ---: | ---: | ---: | ---: | ---: |");
    for (profile, timing) in simulator::profiles() {
        let rates = simulator::outage_load(outage, timing, 3, FLEET_SIZE);
        #[allow(clippy::cast_precision_loss, reason = "the fleet has only some hundred elections")]
        let per_election = rates.all().map(|rate| format!("{:.2}", f64::from(rate) / FLEET_SIZE as f64));
        println!("| `{profile}()` | {} |", per_election.join(" | "));
    }
}

fn simulate_schedules(days: u64, first_seed: u64, threads: usize) -> ExitCode {
    let seeds = first_seed..first_seed + days.div_ceil(schedule::DAYS);
    match schedule::search(seeds, threads) {
        Ok(counts) => {
            println!("No violation found in {}.", counts.text());
            ExitCode::SUCCESS
        }
        Err((seed, broken)) => {
            eprintln!(
                "SEED={seed} breaks {broken}\nreplay: cargo run --release -p dynamo-elector-sim -- schedule-one {seed}"
            );
            ExitCode::FAILURE
        }
    }
}

fn replay_schedule(seed: u64) -> ExitCode {
    let (result, log) = schedule::one(seed, true);
    println!("{}", log.join("\n"));
    match &result {
        Ok(counts) => println!("{}", counts.text()),
        Err(broken) => println!("SEED={seed} breaks {broken}"),
    }
    exit_code(result.is_ok())
}

/// Checks the model of shards within all its bounds. Returns the number of states as text, or the first violation.
fn check_shard_model(threads: usize) -> Result<String, String> {
    let mut total_states = 0;
    for bounds in shards::model::Bounds::QUICK.into_iter().chain(shards::model::Bounds::THOROUGH) {
        let states = shards::model::check(bounds, None, threads)?;
        println!("{bounds:?}: {states}");
        total_states += states;
    }
    Ok(format!("{} states", grouped_count(total_states)))
}

/// Prints the result of a search: how much was searched, or which invariant broke.
fn print_verdict(result: Result<impl Display, String>) -> ExitCode {
    match &result {
        Ok(searched) => println!("No violation found in {searched}."),
        Err(broken) => eprintln!("breaks {broken}"),
    }
    exit_code(result.is_ok())
}

fn exit_code(has_passed: bool) -> ExitCode {
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Formats `count` with separators between the thousands.
fn grouped_count(count: usize) -> String {
    grouped(u64::try_from(count).unwrap_or(u64::MAX))
}
