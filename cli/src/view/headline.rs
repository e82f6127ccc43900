//! What matters most about everything on a page or a screen, in one sentence.

use super::groups::{GroupReadResult, problem};
use super::snapshot::{ElectionSnapshot, ElectionState};

pub(crate) fn headline(all: &[ElectionSnapshot], groups: &[(String, GroupReadResult)]) -> String {
    let (locks, elections): (Vec<_>, Vec<_>) = all.iter().partition(|snapshot| snapshot.is_lock);
    trouble(&elections, &locks, groups).unwrap_or_else(|| match (&elections[..], &locks[..]) {
        ([], _) if !groups.is_empty() => "No shard needs attention".to_owned(),
        ([], []) => "No election, lock or group was found".to_owned(),
        ([], locks) => of_locks(locks),
        // Locks are free most of the time, and that is no news.
        (elections, _) => of_elections(elections),
    })
}

fn trouble(
    elections: &[&ElectionSnapshot],
    locks: &[&ElectionSnapshot],
    groups: &[(String, GroupReadResult)],
) -> Option<String> {
    let names = |all: &[&ElectionSnapshot], is_named: fn(&ElectionSnapshot) -> bool| -> Vec<String> {
        all.iter().filter(|it| is_named(it)).map(|it| it.name.clone()).collect()
    };
    let (troubled, stuck) = (names(elections, |it| it.state.is_trouble()), names(locks, |it| it.state.is_trouble()));
    let schedules = names(elections, |it| it.job_trouble.is_some() && !it.state.is_trouble());
    let groups: Vec<_> =
        groups.iter().filter(|(_, reading)| problem(reading).is_some()).map(|(name, _)| name).collect();
    let verb = |number: usize| if number == 1 { "needs" } else { "need" };
    Some(match (&troubled[..], &stuck[..], &schedules[..], &groups[..]) {
        ([], [], [], []) => return None,
        ([name], [], [], []) if elections.len() == 1 => format!("{name} needs attention"),
        (some, [], [], []) => format!("{} of {} elections {} attention", some.len(), elections.len(), verb(some.len())),
        ([], [name], [], []) => format!("The lock {name} needs attention"),
        ([], [], [name], []) => format!("Jobs of {name} need attention"),
        ([], [], [], [name]) => format!("The shards of {name} need attention"),
        _ => {
            let kinds = [
                (troubled.len(), "election", "elections"),
                (stuck.len(), "lock", "locks"),
                (schedules.len(), "crontab", "crontabs"),
                (groups.len(), "shard group", "shard groups"),
            ];
            let counted = |(number, one, many): (usize, &str, &str)| {
                (number > 0).then(|| format!("{number} {}", if number == 1 { one } else { many }))
            };
            let mut parts: Vec<_> = kinds.into_iter().filter_map(counted).collect();
            let last = parts.pop()?;
            let and = if parts.is_empty() { "" } else { " and " };
            format!("{}{and}{last} need attention", parts.join(", "))
        }
    })
}

fn count(all: &[&ElectionSnapshot], state: ElectionState) -> usize {
    all.iter().filter(|snapshot| snapshot.state == state).count()
}

fn of_elections(all: &[&ElectionSnapshot]) -> String {
    match (all, count(all, ElectionState::Led)) {
        ([only], _) if only.state == ElectionState::Paused => format!("{} is paused", only.name),
        ([only], 1) => format!("{} has a leader", only.name),
        ([only], _) if only.state == ElectionState::Free => format!("{} has no leader", only.name),
        (_, led) if led == all.len() => format!("All {led} elections have a leader"),
        (_, led) => format!(
            "{led} of {} elections {} a leader{}",
            all.len(),
            if led == 1 { "has" } else { "have" },
            others(all, "not in use")
        ),
    }
}

fn of_locks(all: &[&ElectionSnapshot]) -> String {
    match (all, count(all, ElectionState::Led)) {
        ([only], _) if only.state == ElectionState::Paused => format!("{} is paused", only.name),
        ([only], _) if only.state == ElectionState::Free => format!("{} is free", only.name),
        ([only], 1) => format!("{} is held", only.name),
        (_, held) => format!("{held} lock{} held{}", if held == 1 { "" } else { "s" }, others(all, "free")),
    }
}

/// Such as `, 1 paused, 2 free`.
fn others(all: &[&ElectionSnapshot], free: &str) -> String {
    let counts =
        [(ElectionState::Paused, "paused"), (ElectionState::Free, free), (ElectionState::Starting, "not known yet")]
            .map(|(state, what)| (count(all, state), what));
    counts
        .iter()
        .filter(|(number, _)| *number > 0)
        .map(|(number, what)| format!(", {number} {what}"))
        .collect::<Vec<_>>()
        .concat()
}
