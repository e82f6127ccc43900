//! The simulator or the model check must catch each of these mutants of the rules of shards.
//!
//! The simulator does not run the code that does I/O. The mutants of that code are `tests/data/mutants/g*.diff`, and
//! each names the test that must catch it.

use std::fmt::Write;

use super::model::{Bounds, check};
use super::one;
use crate::mutant::{Mutant, run_with};

/// How many seeds are tried for each mutant.
const SEEDS: u64 = 1_000;

/// Each mutant, with the rule that it breaks.
const MUTANTS: [(Mutant, &str); 12] = [
    (Mutant::UnconditionalMapWrite, "G1: a write replaces whatever map it finds"),
    (Mutant::AcceptsOlderMap, "G1: a member acts on an older map"),
    (Mutant::InheritsSlotEntry, "G2: a member takes any entry in its slot for its own"),
    (Mutant::TokenFromSlot, "G2: shards have the fencing token of the slot"),
    (Mutant::GivesBeforeDrain, "G3: a shard is given away while it drains"),
    (Mutant::RestartsAfterUnconfirmedGive, "G4: a stopped shard starts again from the same revision"),
    (Mutant::GiveNotRepeated, "G4: no write follows a drain if the plan has changed"),
    (Mutant::EvictsNewerTerm, "G5: a takeover evicts a later term of the slot"),
    (Mutant::LeavesBeforeDrain, "G6: a member removes its entry while work drains"),
    (Mutant::RemovesOwnedName, "G7: a name is forgotten while it has an owner"),
    (Mutant::StuckShardMovesAtOnce, "G10: a shard moves as soon as a surviving handle is invalid"),
    (Mutant::ShardMovesBesideThread, "G10: a shard moves while its blocking thread runs"),
];

/// Returns a table of the invariants that catch each mutant, and whether each mutant was caught.
pub(crate) fn table() -> (String, bool) {
    let mut text = "| what is broken | simulator | model check |\n| --- | --- | --- |\n".to_owned();
    let mut are_all_caught = true;

    for (mutant, description) in MUTANTS {
        let by_simulator = run_with(mutant, catch_by_simulator);
        let by_model = catch_by_model(mutant);
        if by_simulator.is_none() && by_model.is_none() {
            are_all_caught = false;
        }

        let by_simulator = by_simulator.as_deref().unwrap_or("-");
        let by_model = by_model.as_deref().unwrap_or("-");
        let _ = writeln!(text, "| {description} | {by_simulator} | {by_model} |");
    }
    (text, are_all_caught)
}

/// Names the first seed that violates an invariant, and that invariant.
fn catch_by_simulator() -> Option<String> {
    (0..SEEDS).find_map(|seed| {
        let violation = one(seed, false).err()?;
        Some(format!("{} in seed {seed}", invariant(&violation)?))
    })
}

/// Names the invariant that the model violates with `mutant`.
fn catch_by_model(mutant: Mutant) -> Option<String> {
    // These mutants only shorten a wait, and the model has no time.
    if matches!(mutant, Mutant::StuckShardMovesAtOnce | Mutant::ShardMovesBesideThread) {
        return None;
    }

    Bounds::QUICK.into_iter().find_map(|bounds| {
        let violation = check(bounds, Some(mutant), 1).err()?;
        invariant(&violation).map(str::to_owned)
    })
}

/// The name of the invariant with which the message of a violation begins.
fn invariant(violation: &str) -> Option<&str> {
    let (invariant, _) = violation.split_once(':')?;
    Some(invariant)
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_broken_rule_of_shards_is_noticed() {
        let (text, holds) = super::table();
        println!("{text}");
        assert!(holds, "{text}");
    }
}
