//! Runs a check, and reports the result.

use std::fmt::{self, Write as _};
use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model, Path};

use super::bounds::Bounds;
#[cfg(feature = "mutants")]
use super::bounds::{Faults, Start, Validity};
use super::election::{Action, Election};
use super::state::{Activity, Request, State};
use crate::mutant::Mutant;

/// A property, and a shortest path to the state that decided it.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) property: &'static str,
    /// One step per line.
    pub(crate) path: String,
}

/// The result of a check.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) bounds: String,
    /// States generated, and how many different ones.
    pub(crate) states: usize,
    pub(crate) unique: usize,
    /// The length of the longest of all shortest paths to a state, in steps.
    pub(crate) depth: usize,
    pub(crate) took: Duration,
    /// Properties that must hold, and do not.
    pub(crate) broken: Vec<Found>,
    /// What may happen, and did. Without these a check would prove nothing.
    pub(crate) seen: Vec<Found>,
    /// What may happen, and does not within these bounds.
    pub(crate) unseen: Vec<&'static str>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.bounds)?;
        let Self { states, unique, depth, took, .. } = self;
        writeln!(f, "{unique} different states of {states} generated, depth {depth}, {:.1} s", took.as_secs_f64())?;
        for found in &self.broken {
            writeln!(f, "BROKEN {}\n{}", found.property, found.path)?;
        }
        self.seen.iter().try_for_each(|found| writeln!(f, "seen: {}", found.property))?;
        self.unseen.iter().try_for_each(|name| writeln!(f, "not seen: {name}"))
    }
}

/// Explores every state within the bounds.
pub(crate) fn check(bounds: Bounds, threads: usize) -> Report {
    run(bounds, None, threads)
}

/// The same with one rule broken. It ends at the first property that fails.
#[allow(clippy::disallowed_methods, reason = "how long it took, for people")]
pub(super) fn run(bounds: Bounds, mutant: Option<Mutant>, threads: usize) -> Report {
    let started = Instant::now();
    let model = Election::new(bounds, mutant);
    let search = model.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures);
    // Breadth first finds the shortest path to a failure. Where none is expected, depth first needs less memory for
    // millions of states.
    let checker: Box<dyn Checker<Election>> =
        if mutant.is_some() { Box::new(search.spawn_bfs().join()) } else { Box::new(search.spawn_dfs().join()) };
    let took = started.elapsed();
    let mut discoveries = checker.discoveries();
    let mut report = Report {
        bounds: bounds.to_string(),
        states: checker.state_count(),
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        took,
        broken: Vec::new(),
        seen: Vec::new(),
        unseen: Vec::new(),
    };
    for property in checker.model().properties() {
        let found = discoveries.remove(property.name).map(|path| {
            let path = describe(checker.model(), path);
            Found { property: property.name, path }
        });
        match (property.expectation, found) {
            (Expectation::Always | Expectation::Eventually, found) => report.broken.extend(found),
            (Expectation::Sometimes, Some(found)) => report.seen.push(found),
            (Expectation::Sometimes, None) => report.unseen.push(property.name),
        }
    }
    report
}

fn describe(model: &Election, path: Path<State, Action>) -> String {
    let mut text = String::new();
    for (state, action) in path.into_vec() {
        let Some(action) = action else { break };
        let next = model.next_state(&state, action);
        let subject = subject(&state, next.as_ref(), action);
        // Writing to a string can't fail.
        let _ = writeln!(text, "{:>14.9} s  {action:?}{subject}", Duration::from_nanos(state.now).as_secs_f64());
    }
    text
}

/// Details of an action.
fn subject(state: &State, next: Option<&State>, action: Action) -> String {
    let flight = |state: Option<&State>, index: usize, place: usize| {
        state.and_then(|state| state.nodes[index].in_flight.get(place).cloned())
    };
    let latest = |index: usize| next.and_then(|state| state.nodes[index].in_flight.last().cloned());
    match action {
        Action::Wake(index) | Action::Shorten(index) => match latest(index).map(|flight| flight.request) {
            Some(request) => format!(": last sent {request:?}{}", phase(next, index)),
            None => phase(next, index),
        },
        Action::Deliver(index, place)
        | Action::DeliverOneOfTwo(index, place)
        | Action::DeliverStale(index, place, _)
        | Action::Retry(index, place) => match flight(next, index, place) {
            Some(flight) => format!(": {} is answered {:?}", name(&flight.request), flight.answer),
            None => String::new(),
        },
        Action::Receive(index, place) | Action::GiveUp(index, place) => match flight(Some(state), index, place) {
            Some(flight) => format!(": {} {:?}{}", name(&flight.request), flight.answer, phase(next, index)),
            None => String::new(),
        },
        Action::WorkEnds(index) | Action::PassOn(index) | Action::Resign(index) => phase(next, index),
        Action::ArriveLate(position) => format!(": {:?}", state.late[position]),
        Action::Land(position) => format!(": {:?}", state.effects[position]),
        Action::Advance | Action::Crash(_) | Action::Act(_) | Action::Instruct(_) => String::new(),
    }
}

fn name(request: &Request) -> String {
    match request {
        Request::Read(consistency) => format!("{consistency:?} read"),
        Request::Write(write) => format!("{:?} {:?}", write.kind, write.version),
    }
}

fn phase(state: Option<&State>, index: usize) -> String {
    match state.map(|state| &state.nodes[index].activity) {
        Some(Activity::Leasing(leasing)) => format!(" -> {:?}", leasing.holder.phase()),
        Some(Activity::Following(_)) => " -> follows".into(),
        None => String::new(),
    }
}

/// What it took to notice a broken rule.
#[cfg(feature = "mutants")]
#[derive(Debug)]
pub(crate) struct Detection {
    pub(crate) what: String,
    pub(crate) bounds: Bounds,
    /// The property that failed first, and how many different states had been generated by then.
    pub(crate) found: Option<(&'static str, usize)>,
}

/// Rules for third-party clients. This model has no such client, but the simulator has.
#[cfg(feature = "mutants")]
const THIRD_PARTY: [&str; 2] = ["ThirdPartyTokenForgotten", "ThirdPartyWithoutMargin"];

#[cfg(feature = "mutants")]
impl Detection {
    pub(crate) fn is_expected(&self) -> bool {
        self.found.is_some() != THIRD_PARTY.contains(&self.what.as_str())
    }
}

/// The rules that are broken here, each with small bounds in which that shows.
#[cfg(feature = "mutants")]
pub(super) fn suspects() -> [(Mutant, Bounds); 22] {
    let base = Bounds { nodes: 2, claims: 2, faults: Faults::default(), ..Bounds::default() };
    let with = |faults: Faults| Bounds { faults, ..base };
    let (none, long) = (Faults::default(), Bounds { start: Start::HeldLong, ..base });
    [
        (Mutant::DeadlineFromResponse, Bounds { start: Start::Cold, ..base }),
        (Mutant::LeaseNotLowered, Bounds { faults: Faults { losses: 1, shortenings: 1, ..none }, ..long }),
        (Mutant::FirstSeenFromSend, base),
        (Mutant::TimerNotReset, base),
        (Mutant::OwnLease, long),
        (Mutant::StrictCondition, with(Faults { losses: 1, ..none })),
        (Mutant::OwnerOnlyRenew, with(Faults { duplicates: 1, ..none })),
        (Mutant::FailedConditionIsLoss, with(Faults { losses: 3, ..none })),
        (Mutant::TimeoutIsSuccess, with(Faults { losses: 1, ..none })),
        (Mutant::TokenNotRaised, base),
        (Mutant::FirstTokenKept, with(Faults { effects: 2, ..none })),
        (Mutant::ThirdPartyTokenForgotten, base),
        (Mutant::ReleaseBeforeWorkEnds, with(Faults { resigns: 1, ..none })),
        (Mutant::DrainWithoutBound, with(Faults { resigns: 1, ..none })),
        (Mutant::AbsentIsReleased, Bounds::withdrawals()),
        (Mutant::ReviveAfterDeadline, Bounds { validity: Validity::Usual, ..base }),
        (Mutant::ExpiredLeaseResigns, with(Faults { resigns: 1, ..none })),
        (Mutant::ThirdPartyWithoutMargin, base),
        (Mutant::RequestsKept, with(Faults { instructions: 1, ..none })),
        (Mutant::SuccessorTakesHeldLease, with(Faults { instructions: 1, ..none })),
        (Mutant::PausedClaimed, with(Faults { instructions: 1, ..none })),
        (Mutant::ClaimOutlastsPause, with(Faults { instructions: 1, duplicates: 1, ..none })),
    ]
}

/// Every broken rule: what notices it, and after how many states.
#[cfg(feature = "mutants")]
pub(crate) fn mutants() -> Vec<Detection> {
    let broken = suspects().into_iter().map(|(mutant, bounds)| detect(format!("{mutant:?}"), bounds, Some(mutant)));
    // No rule of the core, but a timing without a margin for clocks: 4 ms in ten seconds.
    broken.chain([detect("NoDriftMargin".into(), Bounds::quartz(0), None)]).collect()
}

#[cfg(feature = "mutants")]
fn detect(what: String, bounds: Bounds, mutant: Option<Mutant>) -> Detection {
    let report = run(bounds, mutant, 1);
    let found = report.broken.first().map(|found| (found.property, report.unique));
    Detection { what, bounds, found }
}
