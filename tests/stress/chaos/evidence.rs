//! All that the replicas and the table have recorded in a run.

use std::collections::BTreeMap;
use std::path::Path;

use super::faults::InjectedFault;
use super::journal::{Belief, Event, Process, parse_beliefs, parse_events};
use super::tables::Effect;

#[derive(Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) beliefs: Vec<Belief>,
    pub(crate) events: BTreeMap<Process, Vec<Event>>,
    pub(crate) faults: Vec<InjectedFault>,
    /// The writes of the leaders, in the order in which the table accepted or refused them.
    pub(crate) effects: Vec<Effect>,
}

impl Evidence {
    pub(crate) fn read(folder: &Path, processes: &[Process], faults: Vec<InjectedFault>, effects: Vec<Effect>) -> Self {
        let mut evidence = Self { faults, effects, ..Self::default() };
        for process in processes {
            // The files are missing if the process was killed before it created them.
            let text = |extension| std::fs::read_to_string(process.file(folder, extension)).unwrap_or_default();
            evidence.beliefs.extend(parse_beliefs(&text("beliefs"), *process));
            evidence.events.insert(*process, parse_events(&text("events")));
        }
        evidence
    }
}
