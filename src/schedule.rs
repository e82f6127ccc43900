//! Cron jobs for a fleet: the leader runs them, and records each run in the table, so that jobs survive a failover.
//!
//! Start with [`Schedule`]. [`ScheduleAdmin`] is for operators.

// Maintainers: the header of `schedule/driver.rs` has a map of these files.

mod admin;
mod attempt;
mod builder;
mod control_limits;
mod dispatcher;
mod drain_scheduling;
mod driver;
mod failure;
mod failure_futures;
mod job;
mod job_clock;
mod job_record;
mod job_registry;
mod job_set_changes;
mod job_status;
mod job_telemetry;
mod plan;
mod post_term_writes;
mod record_format;
mod run;
mod run_progress;
mod scheduler;
mod term_context;
mod time;
#[cfg(feature = "test-util")]
pub(crate) mod wall_clock;

pub use admin::{Cancellation, JobPause, ScheduleAdmin};
pub use builder::{Schedule, ScheduleBuilder};
pub use failure::{FailureKind, JobFailure};
pub use job::Job;
pub use job_registry::JobSet;
pub use job_status::{
    BackgroundStatus, FailureStatus, JobStatus, MissedStatus, PauseStatus, RunState, RunStatus, ScheduleSummary,
};
pub use plan::{CatchUp, Delivery, Overlap};
pub use run::{Lingering, Run, RunCause};
pub use time::utc_offset;
