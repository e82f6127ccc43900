//! Runs commands while a lease is held, and stops them before another process can acquire the lease.
//!
//! | question | answered by |
//! | --- | --- |
//! | When is a command signalled or killed? Does this program campaign again or exit after a term? | [`decide`] |
//! | What carries out those decisions? | [`driver`] |
//! | What kills a command if this program can't? | [`process`] |
//! | Under which leases does a command run, and on which clock? | [`lease`], [`ancestor_leases`], [`clock`] |
//! | Which program is run as which user, and can it start? | [`command_line`], [`user`] |
//! | Which hooks, files and health checks accompany a term? | [`hooks`], [`files`], [`health`] |
//! | Does the command of a new release work? | [`readiness_gate`] |
//! | How is the output of concurrent commands merged? | [`labeled_output`] |
//! | Which processes are started ahead of a burst of jobs? | [`spare`] |
//! | What happens if the machine lacks the resources for a start? | [`start_queue`] |
//! | Which signals stop this program? | [`signals`] |

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only the guard for Linux uses some of it"))]

mod ancestor_leases;
mod clock;
mod command_line;
mod controlling_terminal;
mod decide;
mod driver;
mod files;
mod health;
mod hooks;
mod labeled_output;
mod lease;
mod options;
mod process;
mod readiness_gate;
mod signals;
mod spare;
mod start_queue;
mod user;
mod waiting;

pub(crate) use ancestor_leases::AncestorLeases;
pub(crate) use clock::boot_time;
pub(crate) use command_line::{CannotRun, Shell, is_program, program_name};
pub(crate) use decide::{
    AfterTerm, CommandOutcome, LeftoverPolicy, OnSuccess, PrespawnPlanner, PrespawnStep, Restart, RestartLimit,
    RestartPolicy, RunningCommand, TermEnd, delay_after_guard_kill, exit_of_lock,
};
pub(crate) use driver::{BackgroundProcesses, LiveCommands, Supervisor};
pub(crate) use files::LeaderFiles;
pub(crate) use health::CheckOptions;
pub(crate) use hooks::{Hook, HookOptions, TermRunner};
pub(crate) use labeled_output::{OutputLabel, OutputTail};
pub(crate) use lease::{InterruptibleLease, Lease, either};
pub(crate) use options::StopOptions;
pub(crate) use process::{
    GuardKind, GuardOptions, ReleaseOnCrash, TemporaryStartError, check_right_to_kill, check_system, raise_file_limit,
    reap_orphans, run_helper_process, unkillable_processes,
};
pub(crate) use readiness_gate::ReadinessGate;
pub(crate) use signals::{StopSignals, die_if_interrupted, hold_signals, release_signals};
pub(crate) use spare::{SpareProcesses, room_for_spares};
pub(crate) use user::User;
pub(crate) use waiting::log_waiting;
