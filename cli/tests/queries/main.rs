//! Tests the commands of the real binary that read or change a table, and their exit statuses. The tables are local
//! files of the embedded engine.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod blindness;
mod blocked_leader;
mod bounds;
mod changes;
mod completions;
mod credentials;
mod dead_records;
mod doctor;
mod endpoint;
mod findings;
mod freshness;
mod history;
mod hostile;
mod instructions;
mod job_costs;
mod job_waits;
mod jobs;
mod later_terms;
mod location;
mod manual;
mod near_misses;
mod overview;
mod pauses;
mod reading;
mod same_name;
mod self_test;
mod session_token;
mod shared_file;
mod short_lived;
mod spelling;
mod stopped;
mod support;
mod table;
mod terminal;
mod trouble;
mod verdicts;
mod view_costs;
mod viewer;
mod watching;
// The tests step the clock with LD_PRELOAD.
#[cfg(target_os = "linux")]
mod wrong_clocks;
