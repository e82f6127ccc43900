//! Cron jobs for a fleet: the leader runs them, and records in the table remember what has run.
//!
//! Start with [`Schedule`]. [`ScheduleAdmin`] is for operators.

mod admin;
mod builder;
mod definitions;
mod driver;
mod job;
mod job_clock;
mod job_status;
mod ledger;
mod overtime;
mod plan;
mod reporter;
mod run;
mod term;
mod time;
#[cfg(feature = "test-util")]
pub(crate) mod wall_clock;

pub use admin::ScheduleAdmin;
pub use builder::{Schedule, ScheduleBuilder};
pub use definitions::JobSet;
pub use job::Job;
pub use job_status::{JobStatus, PauseStatus, RunState, RunStatus, ScheduleSummary};
pub use plan::{CatchUp, Delivery, Overlap};
pub use run::{Run, RunCause};
