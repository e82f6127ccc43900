//! Runs a model check, and reports the result.

use std::fmt::{self, Write as _};
use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model, Path};

use super::bounds::Bounds;
use super::election::{Action, Election};
use super::state::{Activity, Request, State};
use crate::mutant::Mutant;

/// A counterexample to an invariant, or an example of a case that the check should reach.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) property: &'static str,
    /// The actions that lead there from the initial state, one per line.
    pub(crate) path: String,
}

/// The result of a check.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) bounds: String,
    /// How many states were generated, including repeated ones.
    pub(crate) states: usize,
    /// How many different states were generated.
    pub(crate) unique: usize,
    /// The length of the longest path that the search has followed.
    pub(crate) depth: usize,
    pub(crate) took: Duration,
    /// The invariants that do not hold.
    pub(crate) broken: Vec<Found>,
    /// The interesting cases that the check has reached. A check that reaches none of them shows nothing.
    pub(crate) seen: Vec<Found>,
    /// The interesting cases that do not occur within these bounds.
    pub(crate) unseen: Vec<&'static str>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { bounds, states, unique, depth, took, .. } = self;
        writeln!(f, "{bounds}")?;
        writeln!(f, "{unique} different states of {states} generated, depth {depth}, {:.1} s", took.as_secs_f64())?;

        for found in &self.broken {
            writeln!(f, "BROKEN {}\n{}", found.property, found.path)?;
        }
        for found in &self.seen {
            writeln!(f, "seen: {}", found.property)?;
        }
        for property in &self.unseen {
            writeln!(f, "not seen: {property}")?;
        }
        Ok(())
    }
}

/// Explores every state within the bounds.
pub(crate) fn check(bounds: Bounds, threads: usize) -> Report {
    run(bounds, None, threads)
}

/// Explores the states within the bounds, optionally with a mutant, and stops at the first invariant that fails.
#[allow(clippy::disallowed_methods, reason = "the real clock only measures the duration for the report")]
pub(super) fn run(bounds: Bounds, mutant: Option<Mutant>, threads: usize) -> Report {
    let started = Instant::now();
    let model = Election::new(bounds, mutant);
    let search = model.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures);
    // A breadth-first search finds the shortest path to a mutant's failure. Without a mutant all of the millions of
    // states are visited, and a depth-first search needs less memory for that.
    let checker: Box<dyn Checker<Election>> =
        if mutant.is_some() { Box::new(search.spawn_bfs().join()) } else { Box::new(search.spawn_dfs().join()) };
    let took = started.elapsed();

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

    let mut discoveries = checker.discoveries();
    for property in checker.model().properties() {
        let path = discoveries.remove(property.name);
        let found = path.map(|path| Found { property: property.name, path: describe_path(checker.model(), path) });
        match (property.expectation, found) {
            (Expectation::Always | Expectation::Eventually, found) => report.broken.extend(found),
            (Expectation::Sometimes, Some(found)) => report.seen.push(found),
            (Expectation::Sometimes, None) => report.unseen.push(property.name),
        }
    }
    report
}

fn describe_path(model: &Election, path: Path<State, Action>) -> String {
    let mut text = String::new();
    for (state, action) in path.into_vec() {
        let Some(action) = action else { break };
        let next = model.next_state(&state, action).expect("every action leads to a state");
        let details = describe_action(&state, &next, action);
        let seconds = Duration::from_nanos(state.now).as_secs_f64();
        // Writing to a string can't fail.
        let _ = writeln!(text, "{seconds:>14.9} s  {action:?}{details}");
    }
    text
}

/// The message that `action` concerns, and the phase in which it leaves its node.
fn describe_action(before: &State, after: &State, action: Action) -> String {
    match action {
        Action::Wake(index) | Action::Shorten(index) => match after.nodes[index].in_flight.last() {
            Some(flight) => format!(": last sent {:?}{}", flight.request, describe_phase(after, index)),
            None => describe_phase(after, index),
        },
        Action::Deliver(index, position)
        | Action::DeliverOneOfTwo(index, position)
        | Action::DeliverStale(index, position, _)
        | Action::Retry(index, position) => {
            let flight = &after.nodes[index].in_flight[position];
            format!(": {} is answered {:?}", describe_request(&flight.request), flight.response)
        }
        Action::Receive(index, position) | Action::GiveUp(index, position) => {
            let flight = &before.nodes[index].in_flight[position];
            format!(": {} {:?}{}", describe_request(&flight.request), flight.response, describe_phase(after, index))
        }
        Action::WorkEnds(index) | Action::PassOn(index) | Action::Resign(index) | Action::ResignBesideThread(index) => {
            describe_phase(after, index)
        }
        Action::ArriveLate(position) => format!(": {:?}", before.late_writes[position]),
        Action::DeliverEffect(position) => format!(": {:?}", before.effects[position]),
        Action::Advance | Action::Crash(_) | Action::SendEffect(_) | Action::Instruct(_) => String::new(),
    }
}

fn describe_request(request: &Request) -> String {
    match request {
        Request::Read(consistency) => format!("{consistency:?} read"),
        Request::Write(write) => format!("{:?} {:?}", write.kind, write.version),
    }
}

fn describe_phase(state: &State, index: usize) -> String {
    match &state.nodes[index].activity {
        Activity::Leasing(leasing) => format!(" -> {:?}", leasing.holder.phase()),
        Activity::Following(_) => " -> follows".into(),
    }
}
