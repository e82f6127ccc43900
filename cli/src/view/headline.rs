//! Summarises all elections, locks and shard groups in one sentence, for the top of a page or a screen.

use super::groups::{GroupReadResult, problem};
use super::snapshot::{ElectionSnapshot, ElectionState};

pub(crate) fn headline(all: &[ElectionSnapshot], groups: &[(String, GroupReadResult)]) -> String {
    let (damaged, others): (Vec<_>, Vec<_>) = all.iter().partition(|snapshot| snapshot.is_of_unknown_kind());
    let (locks, elections): (Vec<_>, Vec<_>) = others.into_iter().partition(|snapshot| snapshot.is_lock);
    if let Some(headline) = trouble_headline(&elections, &locks, &damaged, groups) {
        return headline;
    }

    match (&elections[..], &locks[..]) {
        ([], _) if !groups.is_empty() => "No shard needs attention".to_owned(),
        ([], []) => "No election, lock or group was found".to_owned(),
        ([], locks) => locks_headline(locks),
        // If there are elections, the locks are left out, because a free lock is normal.
        (elections, _) => elections_headline(elections),
    }
}

/// `None` if nothing needs attention.
fn trouble_headline(
    elections: &[&ElectionSnapshot],
    locks: &[&ElectionSnapshot],
    damaged: &[&ElectionSnapshot],
    groups: &[(String, GroupReadResult)],
) -> Option<String> {
    let bad_elections = names(elections, ElectionSnapshot::needs_attention);
    let bad_locks = names(locks, ElectionSnapshot::needs_attention);
    let bad_schedules = names(elections, |election| election.job_trouble.is_some() && !election.state.is_trouble());
    let bad_groups: Vec<_> =
        groups.iter().filter(|(_, group)| problem(group).is_some()).map(|(name, _)| name).collect();

    let headline = match (&bad_elections[..], &bad_locks[..], &bad_schedules[..], &bad_groups[..], damaged) {
        ([], [], [], [], []) => return None,
        ([name], [], [], [], []) if elections.len() == 1 => format!("{name} needs attention"),
        ([], [], [], [], [record]) => format!("The record {} is damaged", record.name),
        (names, [], [], [], []) => {
            let verb = if names.len() == 1 { "needs" } else { "need" };
            format!("{} of {} elections {verb} attention", names.len(), elections.len())
        }
        ([], [name], [], [], []) => format!("The lock {name} needs attention"),
        ([], [], [name], [], []) => format!("Jobs of {name} need attention"),
        ([], [], [], [name], []) => format!("The shards of {name} need attention"),
        _ => {
            let counts = [
                (bad_elections.len(), "election"),
                (bad_locks.len(), "lock"),
                (bad_schedules.len(), "crontab"),
                (bad_groups.len(), "shard group"),
                (damaged.len(), "damaged record"),
            ];
            let mut parts: Vec<_> =
                counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun)).collect();
            let last = parts.pop()?;
            let and = if parts.is_empty() { "" } else { " and " };
            format!("{}{and}{last} need attention", parts.join(", "))
        }
    };
    Some(headline)
}

fn elections_headline(all: &[&ElectionSnapshot]) -> String {
    match (all, count_in_state(all, ElectionState::Led)) {
        ([only], _) if only.state == ElectionState::Paused => format!("{} is paused", only.name),
        ([only], 1) => format!("{} has a leader", only.name),
        ([only], _) if only.state == ElectionState::Free => format!("{} has no leader", only.name),
        (_, led) if led == all.len() => format!("All {led} elections have a leader"),
        (_, led) => {
            let verb = if led == 1 { "has" } else { "have" };
            format!("{led} of {} elections {verb} a leader{}", all.len(), other_states(all, "not in use"))
        }
    }
}

fn locks_headline(all: &[&ElectionSnapshot]) -> String {
    match (all, count_in_state(all, ElectionState::Led)) {
        ([only], _) if only.state == ElectionState::Paused => format!("{} is paused", only.name),
        ([only], _) if only.state == ElectionState::Free => format!("{} is free", only.name),
        ([only], 1) => format!("{} is held", only.name),
        (_, held) => format!("{} held{}", counted(held, "lock"), other_states(all, "free")),
    }
}

/// Counts the records that have no holder, such as `, 1 paused, 2 free`.
fn other_states(all: &[&ElectionSnapshot], word_for_free: &str) -> String {
    let states = [
        (ElectionState::Paused, "paused"),
        (ElectionState::Free, word_for_free),
        (ElectionState::Starting, "not known yet"),
        (ElectionState::Unknown, "unknown"),
    ];

    let mut parts = Vec::new();
    for (state, word) in states {
        let count = count_in_state(all, state);
        if count > 0 {
            parts.push(format!(", {count} {word}"));
        }
    }
    parts.concat()
}

fn names<'a>(all: &[&'a ElectionSnapshot], is_wanted: fn(&ElectionSnapshot) -> bool) -> Vec<&'a str> {
    all.iter().filter(|snapshot| is_wanted(snapshot)).map(|snapshot| snapshot.name.as_str()).collect()
}

fn count_in_state(all: &[&ElectionSnapshot], state: ElectionState) -> usize {
    all.iter().filter(|snapshot| snapshot.state == state).count()
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
