//! Metrics and trace events.

pub(crate) mod documented;
mod error_level;
mod first_contact;
mod lock_waits;
mod metrics_and_traces;
mod no_leader_time;
mod paused_job;
mod standstill;
