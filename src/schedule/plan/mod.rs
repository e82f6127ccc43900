//! Decides when jobs run. This module does no I/O and reads no clock: the current time is always an argument.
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
//! | Which occurrences start, and which are skipped? | [`Planner::plan`] |
//! | What does the leader do next? | [`JobTerm::next`] |
//! | How has an attempt ended? | [`RunFacts::end`] |
//! | What has run so far? | [`JobState`] |
//! | What have operators requested? | [`Control`] |
//! | Which added job is a removed job under a new name? | [`find_renames`], [`EditedGroup`] |
//! | Which new jobs wait for the runs of removed jobs? | [`RemovedJobs`] |
//! | Which leader reports a failure to the user? | [`FailureTracker`] |
//!
//! The simulator tests these invariants, which `docs/internals/rules.md` states in full:
//!
//! - S1: A run starts only after the record shows it as started under this leader's fencing token.
//! - S2: An occurrence starts once, unless the job's policy allows a repetition, which has a larger attempt number.
//! - S3: Each occurrence is either started, or counted as missed with a reason.
//! - S4: Runs of a job overlap only as its policy allows.
//! - S5: No run starts while its job is paused, unless an operator triggers it.
//! - S6: An occurrence runs unless it was due in a pause, is no longer in the timetable, or is dropped by the job's
//!   policy. Waiting for an orderly drain does not make it late, and a renamed job counts as the same job.
//! - S7: A run that fails by itself is recorded as failed, even while the term is ending. An at-least-once run that
//!   stops for an outage is repeated.
//! - S8: A run that an operator has cancelled is told to stop, and gets no further attempt. A trigger that the record
//!   shows as withdrawn has never run.
//! - S9: A job runs only for the times of its own timetable, and for requests that operators have made for this very
//!   job. A job whose name is derived from its command does not catch up on times when the leader had neither that job
//!   nor a job that it replaces.
//! - S10: Users are told of each occurrence that does not succeed, within the limits that the manual lists.
//! - S11: Each due occurrence starts or is counted as missed within a bound, unless the job's policy waits on purpose.
//! - S12: A run that a newer occurrence has cancelled is not repeated, even if the term ends before the run stops.

mod backfill;
mod control_record;
mod cron_ambiguity;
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
mod run_end;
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
pub(crate) use job_state::{
    BACKGROUND_STOPPED, Background, JobState, LastFailure, MissReason, OpenRun, PastRun, RunOutcome,
};
pub(crate) use job_term::{JobStep, JobTerm};
pub(crate) use occurrence::Occurrence;
pub(crate) use planner::Planner;
pub use policy::{CatchUp, Delivery, Overlap};
pub(crate) use policy::{Policy, Retries};
pub(crate) use removed_jobs::RemovedJobs;
pub(crate) use run_end::{MAY_HAVE_FINISHED, Returned, RunEnd, RunFacts, TIMED_OUT};
pub(crate) use state_diff::StateDiff;
pub(crate) use timetable::{Gap, Timetable};
pub(crate) use timetable_error::TimetableError;
pub(crate) use zones::time_zone;
