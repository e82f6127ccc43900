//! S7: the [`RunEnd`] of every combination of an attempt's facts.

use crate::plan::{Returned, RunEnd, RunFacts};

/// Each combination of facts matches exactly one row. `y` is true, `n` is false, and `.` is either. The columns are the
/// fields of [`RunFacts`], in the order of [`facts`].
const TABLE: &str = "
    returned  finished own_failure told short too_much saw_short saw_end background survived  end

    ok        n        .           n    n     n        .         .       n          .         succeeded
    ok        n        .           n    n     n        .         .       y          .         left_background_work
    ok        y        .           .    .     .        .         .       n          .         succeeded
    ok        y        .           .    .     .        .         .       y          .         left_background_work
    ok        n        .           y    .     .        .         .       .          .         may_have_finished
    ok        n        .           n    y     .        .         .       .          .         may_have_finished
    ok        n        .           n    n     y        .         .       .          .         needs_longer_lease

    error     .        y           .    .     .        .         .       .          .         failed
    error     n        n           .    y     .        .         .       .          .         ran_short
    error     n        n           .    n     .        y         .       .          .         ran_short
    error     n        n           .    n     .        n         y       .          .         stopped_with_error
    error     n        n           .    n     .        n         n       .          .         ambiguous_error
    error     y        n           .    .     .        .         y       .          .         stopped_with_error
    error     y        n           .    .     .        .         n       .          .         ambiguous_error

    not_held  .        .           .    .     .        .         .       .          n         stopped
    not_held  .        y           .    .     .        .         .       .          y         failed
    not_held  n        n           .    .     n        .         .       .          y         ran_short
    not_held  n        n           y    .     y        .         .       .          y         ran_short
    not_held  n        n           n    y     y        .         .       .          y         ran_short
    not_held  n        n           n    n     y        y         .       .          y         ran_short
    not_held  n        n           n    n     y        n         y       .          y         stopped_with_error
    not_held  n        n           n    n     y        n         n       .          y         ambiguous_error
    not_held  y        n           .    .     .        .         y       .          y         stopped_with_error
    not_held  y        n           .    .     .        .         n       .          y         ambiguous_error

    timed_out .        .           .    .     .        .         .       .          .         failed
";

const FLAGS: usize = 9;

fn facts(returned: Returned, flags: [bool; FLAGS]) -> RunFacts {
    RunFacts {
        returned,
        is_finished: flags[0],
        has_own_failure: flags[1],
        was_told: flags[2],
        has_run_short: flags[3],
        has_asked_too_much: flags[4],
        has_seen_short_lease: flags[5],
        may_have_seen_term_end: flags[6],
        has_background_work: flags[7],
        has_term_survived: flags[8],
    }
}

/// The last column of each row that matches.
fn listed_ends(returned: &str, flags: [bool; FLAGS]) -> Vec<&'static str> {
    let mut ends = Vec::new();
    for row in TABLE.lines() {
        let cells: Vec<&str> = row.split_whitespace().collect();
        let [first, patterns @ .., end] = &cells[..] else { continue };

        let fits = |(pattern, flag): (&&str, bool)| matches!((*pattern, flag), (".", _) | ("y", true) | ("n", false));
        if *first == returned && patterns.iter().zip(flags).all(fits) {
            ends.push(*end);
        }
    }
    ends
}

fn name_of(end: &RunEnd) -> &'static str {
    match end {
        RunEnd::Succeeded => "succeeded",
        RunEnd::LeftBackgroundWork => "left_background_work",
        RunEnd::Stopped(None) => "stopped",
        RunEnd::Stopped(Some(_)) => "stopped_with_error",
        RunEnd::RanShort(_) => "ran_short",
        RunEnd::MayHaveFinished { needs_longer_lease: false } => "may_have_finished",
        RunEnd::MayHaveFinished { needs_longer_lease: true } => "needs_longer_lease",
        RunEnd::AmbiguousError(_) => "ambiguous_error",
        RunEnd::Failed(_) => "failed",
    }
}

#[test]
fn each_combination_of_facts_has_the_end_of_its_row() {
    let error = Returned::Error("no disk".to_owned());
    let results =
        [("ok", Returned::Ok), ("error", error), ("not_held", Returned::NotHeld), ("timed_out", Returned::TimedOut)];

    for (name, returned) in results {
        for bits in 0..1_u32 << FLAGS {
            let flags = std::array::from_fn(|index| bits & (1 << index) != 0);
            let facts = facts(returned.clone(), flags);

            assert_eq!(listed_ends(name, flags), [name_of(&facts.end())], "{facts:?}");
        }
    }
}
