//! Leaders that were frozen for longer than a lease: their first check, and when their token fired.

use std::time::Duration;

use dynamo_elector::Timing;

use super::super::evidence::Evidence;
use super::super::faults::{InjectedFault, Kind};
use super::super::journal::{Event, nanos, seconds};

/// The token must fire within this time after the deadline. Here it counts from the moment at which the process could
/// run again.
const CANCELLED_WITHIN: Duration = Duration::from_millis(250);

/// What a frozen leader did when it could run again. All times count from just before it was continued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Thaw {
    /// How long it was stopped.
    pub(crate) stopped: u64,
    /// When the first check reported that it no longer leads.
    pub(crate) checked: u64,
    /// When both a task and a thread had seen the token fire.
    pub(crate) cancelled: u64,
    /// The part of that time in which its other threads did not run, either.
    pub(crate) starved: u64,
}

/// Returns how many leaders were frozen, and the thaws of those that noticed it.
pub(super) fn judge(evidence: &Evidence, failures: &mut Vec<String>) -> (usize, Vec<Thaw>) {
    let (mut frozen, mut thaws) = (0, Vec::new());
    let lease = nanos(Timing::aggressive().lease());
    for fault in &evidence.faults {
        let stop = matches!(fault.kind, Kind::Stop | Kind::StopTwoLeases | Kind::Double);
        let (Some(token), Some(until), true) = (fault.led, fault.until, stop) else { continue };
        if until - fault.at < lease {
            continue;
        }
        let judged = one(evidence, fault, token, until);
        frozen += usize::from(judged != Ok(None));
        match judged {
            Ok(Some(thaw)) => {
                if thaw.cancelled.saturating_sub(thaw.starved) > nanos(CANCELLED_WITHIN) {
                    let late = format!("the token fired {} s after the resume: {thaw:?}", seconds(thaw.cancelled));
                    failures.push(late);
                }
                thaws.push(thaw);
            }
            // The term had ended before the process was stopped.
            Ok(None) => {}
            Err(failure) => failures.push(failure),
        }
    }
    (frozen, thaws)
}

fn one(evidence: &Evidence, fault: &InjectedFault, term: u64, thawed: u64) -> Result<Option<Thaw>, String> {
    let process = fault.process.ok_or("a stop without a target")?;
    let events = evidence.events.get(&process).map_or(&[][..], Vec::as_slice);
    let cancelled = |who: &str| {
        events.iter().find_map(|event| match event {
            Event::Cancelled { token, at, by } if *token == term && by == who => Some(*at),
            _ => None,
        })
    };
    let checks = events.iter().filter_map(|event| match event {
        Event::Check { token, from, until, valid, .. } if *token == term => Some((*from, *until, *valid)),
        _ => None,
    });
    // A check that began before the stop may have been answered before it. If it returned `true`, the next one counts.
    // If it returned `false`, the term expired just before the stop, and its token must still fire.
    let first = checks.into_iter().find(|(from, _, valid)| *from >= thawed || !valid);
    let is_checked_after_thaw = first.is_some_and(|(_, until, _)| until >= thawed);
    let has_fired_before_thaw = cancelled("thread").is_some_and(|at| at < thawed);
    if has_fired_before_thaw && !is_checked_after_thaw {
        return Ok(None);
    }

    let Some((_, checked, valid)) = first else {
        return Err(format!("{process} has no check of term {term} after {fault:?}"));
    };
    if valid {
        return Err(format!("{process} believed in term {term} at its first check after {fault:?}"));
    }
    let (Some(task), Some(thread)) = (cancelled("task"), cancelled("thread")) else {
        return Err(format!("the token of term {term} never fired in {process} after {fault:?}"));
    };
    let cancelled = task.max(thread);
    let starved = starved(events, thawed, cancelled);
    let since = |at: u64| at.saturating_sub(thawed);
    Ok(Some(Thaw { stopped: thawed - fault.at, checked: since(checked), cancelled: since(cancelled), starved }))
}

/// Within these bounds, the time in which the checking thread did not run.
fn starved(events: &[Event], from: u64, until: u64) -> u64 {
    let within = |start: u64, end: u64| end.min(until).saturating_sub(start.max(from));
    let pause = |event: &Event| match event {
        Event::Check { last, from, until, .. } => within(*last, *from) + within(*from, *until),
        _ => 0,
    };
    events.iter().map(pause).sum()
}
