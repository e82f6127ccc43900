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
//! | Which job takes the place of which? | [`find_renames`], [`EditedGroup`] |
//! | Who tells users of a failure? | [`FailureTracker`] |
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
mod control_record;
mod cron_syntax;
mod edited_group;
mod failure_tracker;
mod job_rename;
mod job_state;
mod job_term;
mod occurrence;
mod planner;
mod policy;
mod removed_jobs;
mod state_diff;
mod timetable;
mod timetable_error;
mod zones;

pub(crate) use backfill::Backfill;
pub(crate) use control_record::{Control, JobControl, Pause, RequestKind};
pub(crate) use cron_syntax::parse_expression;
pub(crate) use edited_group::{EditedGroup, GroupStart};
pub(crate) use failure_tracker::{FailureCause, FailureReport, FailureTracker};
pub(crate) use job_rename::{
    JobIdentity, JobRename, RecordMove, RenameSource, find_renames, plan_record_move, reset_restored_job,
};
pub(crate) use job_state::{BACKGROUND_STOPPED, JobState, LastFailure, MissReason, OpenRun, PastRun, RunOutcome};
pub(crate) use job_term::{JobStep, JobTerm, RunEnd};
pub(crate) use occurrence::Occurrence;
pub(crate) use planner::Planner;
pub use policy::{CatchUp, Delivery, Overlap};
pub(crate) use policy::{Policy, Retries};
pub(crate) use removed_jobs::RemovedJobs;
pub(crate) use state_diff::StateDiff;
pub(crate) use timetable::{Gap, Timetable};
pub(crate) use timetable_error::TimetableError;
pub(crate) use zones::time_zone;
