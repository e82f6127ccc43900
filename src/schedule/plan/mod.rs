//! Decides when jobs run, without I/O: time is an argument, and there is no async, no network and no clock.
//!
//! ```text
//! record of the job ─┐                      ┌─▶ Write   the new state of the record
//! requests ──────────┼─▶ JobTerm::next ─────┼─▶ Start   a run that the record shows as started
//! runs in progress ──┤        │             ├─▶ Cancel  a run
//! wall clock ────────┘        ▼             └─▶ Wait
//!                        Planner::plan
//! ```
//!
//! | question | answered by |
//! | --- | --- |
//! | When are the occurrences of a job? | [`Timetable`] |
//! | Which of them start, and which are left out? | [`Planner::plan`] |
//! | What does the leader do next? | [`JobTerm::next`] |
//! | What do operators ask for? | [`Control`] |
//! | Which job takes the place of which? | [`successions`], [`EditedGroup`] |
//! | Who tells users of a failure? | [`Herald`] |
//!
//! Invariants, which the simulator tests:
//!
//! - S1 a run starts only after the record shows it as started under the fencing token of this leader
//! - S2 an occurrence starts once, unless it is repeated under the policy of its job, and then with a larger attempt
//! - S3 each occurrence is either started or counted as left out, with its reason
//! - S4 runs overlap only as the policy of their job allows
//! - S5 no run starts while its job is paused, except on request
//! - S6 an occurrence runs unless it was due in a pause, has left the timetable, or a policy of its job drops it. The
//!   wait for an orderly drain does not make it late, and a job that replaces another is the same job
//! - S7 a run that fails by itself is recorded as failed, also while the term ends
//! - S8 a run that an operator has cancelled is told to stop, and gets no further attempt
//! - S9 a job runs only for times of its own timetable, and for what operators have asked of this very job. With a
//!   derived name, it does not run for times at which a leader had neither it nor a job that it replaces
//! - S10 users are told of each occurrence that does not succeed, within the limits that the manual lists

mod backfill;
mod control;
mod departures;
mod dialect;
mod edited_group;
mod herald;
mod job_state;
mod job_term;
mod news;
mod occurrence;
mod planner;
mod policy;
mod succession;
mod timetable;
mod timetable_error;
mod zones;

pub(crate) use backfill::Backfill;
pub(crate) use control::{Control, JobControl, Pause, RequestKind};
pub(crate) use departures::Departures;
pub(crate) use dialect::translate;
pub(crate) use edited_group::{EditedGroup, GroupStart};
pub(crate) use herald::{Cause, Herald, Mishap};
pub(crate) use job_state::{BACKGROUND_STOPPED, JobState, LastFailure, Missed, OpenRun, PastRun, RunOutcome};
pub(crate) use job_term::{JobTerm, RunEnd, Step};
pub(crate) use news::News;
pub(crate) use occurrence::Occurrence;
pub(crate) use planner::Planner;
pub use policy::{CatchUp, Delivery, Overlap};
pub(crate) use policy::{Policy, Retries};
pub(crate) use succession::{Evidence, Identity, Succession, Transfer, start_afresh, successions, transfer};
pub(crate) use timetable::{Gap, Timetable};
pub(crate) use timetable_error::TimetableError;
pub(crate) use zones::time_zone;
