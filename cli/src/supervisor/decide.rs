//! The decisions of the supervisor. Time is an argument here, and nothing touches a process, a clock or the table.

mod bursts;
mod campaign;
mod checks;
mod execution;
mod hunt;
mod stop_requests;
#[cfg(test)]
mod tests;
mod trial;

pub(crate) use bursts::{BurstStep, Bursts};
pub(crate) use campaign::{Campaign, Next, OnSuccess, Restart, RestartLimit, TermEnd, exit_of_lock};
pub(crate) use checks::Checks;
pub(crate) use execution::{Action, Event, Execution, Facts, LeftoverPolicy, Outcome, RunningCommand, StopPolicy};
pub(crate) use hunt::{Hunt, Source, Verdict};
pub(crate) use stop_requests::{KeysFor, Sender, StopRequests};
pub(crate) use trial::Turns;
