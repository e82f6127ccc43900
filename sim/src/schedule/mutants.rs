//! The simulator must notice each broken rule of schedules.

use std::fmt::Write;

use super::one;
use crate::mutant::{Mutant, run_with};

/// How many seeds are tried for each mutant. Each mutant is caught within a fraction of this number.
const SEEDS: u64 = 500;

/// Each mutant, its description, and the invariants of which one must be the first to fail.
const EXPECTED: [(Mutant, &str, &[&str]); 42] = [
    (Mutant::DeposedLeaderActs, "a deposed leader acts on the record of the next one", &["S1", "S2", "S3", "S4"]),
    (Mutant::UnconditionalJobWrite, "a write replaces whatever it finds", &["S1", "S2", "S3", "S4"]),
    (Mutant::InterruptedRepeated, "an at-most-once run is repeated after a crash", &["S2"]),
    (Mutant::OtherVersionIgnored, "an at-most-once run is repeated by a version that repeats", &["S2"]),
    (Mutant::ClockDecidesWhatHasRun, "the clock decides what has run", &["S2", "S3"]),
    (Mutant::TriggerServedAgain, "a request is served again and again", &["S2"]),
    (Mutant::MissedNotCounted, "occurrences are left out without being counted", &["S3"]),
    (Mutant::OpenRunsForgotten, "a new leader forgets the runs of earlier ones", &["S3"]),
    (Mutant::BacklogForgotten, "what nobody could start counts as overlapping", &["S3", "S6", "S10"]),
    (Mutant::BackfillPushesOut, "occurrences are left out because of a backfilled run", &["S3"]),
    (Mutant::DeletedRecordIgnored, "a run starts beside one whose record was deleted", &["S4"]),
    (Mutant::OverlapIgnored, "a run starts whatever else is in progress", &["S4"]),
    (Mutant::RetriesWhilePaused, "failed runs are tried again during a pause", &["S5"]),
    (Mutant::UnnoticedPauseForgotten, "what was due in a pause runs if nobody led then", &["S5"]),
    (Mutant::StartsWhileEnding, "runs start after the end of the term was noticed", &["S4", "S5"]),
    (Mutant::ResumeDropsAll, "the end of a pause drops all that is due", &["S6", "S10"]),
    (Mutant::RescheduleDropsAll, "a new timetable drops all that is due", &["S6"]),
    (Mutant::BacklogCutShort, "only the latest of a backlog runs, although the job wants all", &["S6"]),
    (Mutant::RetiresWhileRunning, "a removed job forgets its runs", &["S2", "S7"]),
    (Mutant::FailureInDrainInterrupts, "a failure during a drain counts as an interruption", &["S7"]),
    (Mutant::DrainMakesLate, "the wait for a drain makes an occurrence late", &["S6"]),
    (Mutant::EditedJobIsNew, "an edited job begins anew under its new name", &["S2", "S4", "S5", "S6"]),
    (Mutant::AbortIgnored, "runs that an operator has cancelled go on", &["S8"]),
    (Mutant::AbortHitsLaterRuns, "a cancellation also stops later runs", &["S6", "S8"]),
    (Mutant::StartedTriggerWithdrawn, "a trigger that has run is shown as withdrawn", &["S8"]),
    (Mutant::OtherTimesInherit, "a new line inherits from one with other times", &["S9", "S10"]),
    (Mutant::GuessMovesTriggers, "a guess passes a trigger on", &["S9"]),
    (Mutant::NewLineDoesNotWait, "an edited line runs beside itself", &["S4"]),
    (Mutant::GroupStartsAnew, "lines that are edited together lose what was due", &["S10"]),
    (Mutant::GroupRepeatsRuns, "edited lines get what one of them has started", &["S2"]),
    (Mutant::GrownGroupCatchesUp, "a line that joins edited ones runs for an earlier time", &["S2", "S9"]),
    (Mutant::GroupWaitsForOthers, "edited lines wait for runs with other times", &["S6"]),
    (Mutant::RestoredLineCatchesUp, "a restored line catches up on its absence", &["S2", "S9"]),
    (Mutant::ClockStepTrusted, "a step of the clock counts at once", &["S6", "S9"]),
    (Mutant::BackgroundForgotten, "background work that is stopped stays a success", &["S10"]),
    (Mutant::UnconfirmedUntold, "a failure whose write has no response is never told", &["S10"]),
    (Mutant::LateRunHasNoLimit, "a run that started late may hang for ever", &["S11"]),
    (Mutant::BacklogHidesMisses, "nothing is reported while a backlog waits", &["S11"]),
    (Mutant::ReplacedRunReturns, "a drain undoes the cancellation by a newer occurrence", &["S12"]),
    (Mutant::ShortOutageFailsRun, "an at-least-once run fails in an outage that its term survives", &["S1"]),
    (Mutant::MaybeFinishedRetried, "an at-most-once run that may have finished counts as failed", &["S1", "S2"]),
    (Mutant::StoppedRunSucceeds, "a run that stops for an outage and returns `Ok` succeeds", &["S1"]),
];

/// Returns a table of how many seeds it takes to catch each mutant, and whether an expected invariant caught each.
pub(crate) fn table() -> (String, bool) {
    let mut text = "| what is broken | seeds until it shows | invariant |\n| --- | ---: | --- |\n".to_owned();
    let mut are_all_caught = true;

    for (mutant, description, expected_invariants) in EXPECTED {
        let (seeds, violation) = match run_with(mutant, first_violation) {
            Some((seed, violation)) => ((seed + 1).to_string(), violation),
            None => ("-".to_owned(), "**not noticed**".to_owned()),
        };

        let invariant = violation.split(':').next().unwrap_or_default();
        if !expected_invariants.contains(&invariant) {
            are_all_caught = false;
        }
        let _ = writeln!(text, "| {description} | {seeds} | {invariant} |");
    }
    (text, are_all_caught)
}

/// The first seed that violates an invariant, with the violation.
fn first_violation() -> Option<(u64, String)> {
    (0..SEEDS).find_map(|seed| {
        let (result, _log) = one(seed, false);
        Some((seed, result.err()?))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn simulator_detects_every_broken_rule_of_schedules() {
        let (text, holds) = super::table();
        println!("{text}");
        assert!(holds, "{text}");
    }
}
