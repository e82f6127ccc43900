//! Checks the leaders that were frozen (SIGSTOP) for longer than a lease. After the thaw (SIGCONT), a leader's first
//! call of `is_valid()` must return `false`, and its cancellation token must fire promptly.

use dynamo_elector::Timing;

use super::super::evidence::Evidence;
use super::super::faults::{InjectedFault, Kind};
use super::super::journal::{Check, Event, MILLISECOND, nanos, seconds};

/// A term's cancellation token must fire within this time after the leader's lease is no longer valid. For a frozen
/// process, the time counts from SIGCONT.
const CANCELLED_WITHIN: u64 = 250 * MILLISECOND;

/// What a frozen leader did when it could run again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Thaw {
    pub(crate) stopped_for: u64,
    /// The time from SIGCONT until `is_valid()` first returned `false`.
    pub(crate) checked_after: u64,
    /// The time from SIGCONT until both a tokio task and a plain thread had seen the cancellation token fire.
    pub(crate) cancelled_after: u64,
    /// The part of `cancelled_after` in which the thread that polls `is_valid()` got no CPU time.
    pub(crate) starved_for: u64,
}

#[derive(Default)]
pub(super) struct FrozenLeaders {
    pub(super) count: usize,
    /// One entry for each frozen leader whose first call of `is_valid()` after SIGCONT returned `false`.
    pub(super) thaws: Vec<Thaw>,
}

pub(super) fn judge(evidence: &Evidence, failures: &mut Vec<String>) -> FrozenLeaders {
    let lease = nanos(Timing::aggressive().lease());
    let mut frozen = FrozenLeaders::default();

    for fault in &evidence.faults {
        let Some(term) = fault.term else { continue };
        let Some(thawed_at) = fault.until else { continue };
        let is_stop = matches!(fault.kind, Kind::Stop | Kind::StopTwoLeases | Kind::StopAndReplace);
        if !is_stop || thawed_at - fault.at < lease {
            continue;
        }

        match find_thaw(evidence, fault, term, thawed_at) {
            Ok(Some(thaw)) => {
                if thaw.cancelled_after.saturating_sub(thaw.starved_for) > CANCELLED_WITHIN {
                    let delay = seconds(thaw.cancelled_after);
                    failures.push(format!("the cancellation token fired {delay} s after the resume: {thaw:?}"));
                }
                frozen.thaws.push(thaw);
            }
            Ok(None) => continue,
            Err(failure) => failures.push(failure),
        }
        frozen.count += 1;
    }
    frozen
}

/// Finds out how a frozen leader behaved after it resumed. Returns `None` if the term had ended before the process was
/// stopped, and an error if the leader did not notice that it had lost the term.
fn find_thaw(evidence: &Evidence, fault: &InjectedFault, term: u64, thawed_at: u64) -> Result<Option<Thaw>, String> {
    let process = fault.process.ok_or("a stop without a target")?;
    let events = evidence.events.get(&process).map(Vec::as_slice).unwrap_or_default();
    let seen_by_task = cancellation_time(events, term, "task");
    let seen_by_thread = cancellation_time(events, term, "thread");

    // A call of `is_valid()` that began before SIGSTOP may also have got its result before SIGSTOP. If the result was
    // `true`, the next call is judged instead. If it was `false`, the term expired just before SIGSTOP, and the
    // cancellation token must still fire.
    let mut checks_of_term = checks(events).filter(|check| check.fencing_token == term);
    let first_check = checks_of_term.find(|check| check.from >= thawed_at || !check.is_valid);
    let is_checked_after_thaw = first_check.is_some_and(|check| check.until >= thawed_at);
    let has_fired_before_thaw = seen_by_thread.is_some_and(|at| at < thawed_at);
    if has_fired_before_thaw && !is_checked_after_thaw {
        return Ok(None);
    }

    let Some(first_check) = first_check else {
        return Err(format!("{process} has no check of term {term} after {fault:?}"));
    };
    if first_check.is_valid {
        return Err(format!("{process} believed in term {term} at its first check after {fault:?}"));
    }
    let (Some(seen_by_task), Some(seen_by_thread)) = (seen_by_task, seen_by_thread) else {
        return Err(format!("the cancellation token of term {term} never fired in {process} after {fault:?}"));
    };

    let cancelled_at = seen_by_task.max(seen_by_thread);
    Ok(Some(Thaw {
        stopped_for: thawed_at - fault.at,
        checked_after: first_check.until.saturating_sub(thawed_at),
        cancelled_after: cancelled_at.saturating_sub(thawed_at),
        starved_for: starved_time(events, thawed_at, cancelled_at),
    }))
}

/// When `wanted_waiter`, which is `task` or `thread`, saw the term's cancellation token fire.
fn cancellation_time(events: &[Event], term: u64, wanted_waiter: &str) -> Option<u64> {
    events.iter().find_map(|event| match event {
        Event::Cancelled { fencing_token, at, waiter } if *fencing_token == term && waiter == wanted_waiter => {
            Some(*at)
        }
        _ => None,
    })
}

fn checks(events: &[Event]) -> impl Iterator<Item = &Check> {
    events.iter().filter_map(|event| match event {
        Event::Check(check) => Some(check),
        _ => None,
    })
}

/// For how long the thread that polls `is_valid()` did not run between `from` and `until`.
fn starved_time(events: &[Event], from: u64, until: u64) -> u64 {
    let time_within_bounds = |start: u64, end: u64| end.min(until).saturating_sub(start.max(from));

    let mut starved = 0;
    for check in checks(events) {
        starved += time_within_bounds(check.previous_until, check.from);
        starved += time_within_bounds(check.from, check.until);
    }
    starved
}
