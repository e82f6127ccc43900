//! The supervisor's decisions, as pure state machines. Time is an argument, and no code here touches a process, a clock
//! or the table.

mod execution;
mod handoff_timer;
mod hangup;
mod health_state;
mod idle_watch;
mod kill_rounds;
mod leftovers;
mod prespawn;
mod repeat_delay;
mod restart_policy;
mod stop_requests;
#[cfg(test)]
mod tests;

pub(crate) use execution::{
    CommandAction, CommandEvent, CommandExecution, CommandOutcome, LeaseSnapshot, LeftoverPolicy, RunningCommand,
    StopPolicy,
};
pub(crate) use handoff_timer::HandoffTimer;
pub(crate) use hangup::SighupMeaning;
pub(crate) use health_state::HealthState;
pub(crate) use kill_rounds::SurvivorState;
#[cfg(target_os = "linux")]
pub(crate) use kill_rounds::{KillRounds, ProcessSource};
pub(crate) use leftovers::Leftover;
pub(crate) use prespawn::{PrespawnPlanner, PrespawnStep};
pub(crate) use repeat_delay::delay_after_guard_kill;
pub(crate) use restart_policy::{AfterTerm, OnSuccess, Restart, RestartLimit, RestartPolicy, TermEnd, exit_of_lock};
pub(crate) use stop_requests::{CTRL_Z_WINDOW, CtrlCTarget, SignalSender, StopRequests, SuspendAnswer};
