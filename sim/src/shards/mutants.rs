//! The simulator or the model check must notice each broken rule of shards. `mutants/g*.patch` break the others.

use std::fmt::Write;

use super::model::{Bounds, check};
use super::one;
use crate::mutant::{Mutant, run_with};

const SEEDS: u64 = 1_000;

const BROKEN: [(Mutant, &str); 11] = [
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
];

/// A table of what notices each broken rule, and whether all were noticed.
pub(crate) fn table() -> (String, bool) {
    let mut text = "| what is broken | simulator | model check |\n| --- | --- | --- |\n".to_owned();
    let mut holds = true;
    let invariant = |broken: String| Some(broken.split_once(':')?.0.to_owned());
    for (mutant, what) in BROKEN {
        let in_seed = |seed| Some(format!("{} in seed {seed}", invariant(one(seed, false).err()?)?));
        let simulated = run_with(mutant, || (0..SEEDS).find_map(in_seed));
        // The model has no time.
        let mut bounds = Bounds::QUICK.into_iter().filter(|_| mutant != Mutant::StuckShardMovesAtOnce);
        let modelled = bounds.find_map(|bounds| invariant(check(bounds, Some(mutant), 1).err()?));
        holds &= simulated.is_some() || modelled.is_some();
        let [simulated, modelled] = [simulated, modelled].map(|found| found.unwrap_or_else(|| "-".to_owned()));
        let _ = writeln!(text, "| {what} | {simulated} | {modelled} |");
    }
    (text, holds)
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
