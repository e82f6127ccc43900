//! Tests `run`, `lock` and `cron` as real processes, with a table that the embedded engine stores in a file.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod crash_file;
mod crash_file_handles;
mod cron;
mod cron_bursts;
mod cron_care;
mod cron_catch_up;
mod cron_cut_runs;
mod cron_edits;
mod cron_growth;
mod cron_hosts;
mod cron_outages;
mod cron_refusals;
mod cron_support;
mod ctrl_c;
mod ends;
mod exit_codes;
mod hooks;
mod init;
mod job_pauses;
mod leftovers;
mod lock;
mod log;
mod once;
mod once_archive;
mod racing_pipelines;
mod run;
mod secrets;
mod settle;
mod shards;
mod slow_readers;
mod stop_requests;
mod stop_signals;
mod support;
mod trial;
mod unfinished_work;
