//! Decides whether this program campaigns again or exits after a command has ended, and with which exit code.
//!
//! If the command runs only once, this program exits with 0 only if the command has exited with 0 by itself. Scripts
//! rely on code 0 to mean that the work is done.

use std::time::Duration;

use clap::ValueEnum;
use dynamo_elector::EndReason;
use signal_hook::consts::SIGTERM;

use super::execution::CommandOutcome;
use crate::exit;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Restart {
    /// Releases leadership so that another process can try, and then campaigns again.
    #[default]
    Resign,
    /// Restarts the command immediately, in a new term.
    InPlace,
    /// Exits with the command's status.
    Never,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnSuccess {
    /// Campaigns again.
    #[default]
    Campaign,
    /// Exits with status 0, or with 123 if the term ends before the command finishes.
    Exit,
}

/// This program gives up when the command has failed `number` times `within` the given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RestartLimit {
    pub(crate) number: usize,
    pub(crate) within: Duration,
}

/// The state of the command, the lease and this program when the work of a term ended.
#[derive(Debug, Clone)]
pub(crate) struct TermEnd {
    /// An error message if the command has no outcome, for example because a hook has failed.
    pub(crate) outcome: Result<CommandOutcome, String>,
    /// Why the term ended, or `None` if the work ended before the term did.
    pub(crate) reason: Option<EndReason>,
    /// The signal that has asked this program to stop.
    pub(crate) signal: Option<i32>,
}

impl TermEnd {
    /// Describes why the work has ended. The text assumes that the term itself had not ended yet.
    pub(crate) fn cause(&self) -> String {
        match &self.outcome {
            // Only a failed health check stops a command while its term continues.
            Ok(CommandOutcome::Stopped(_)) => "the command was stopped, because --check has failed".to_owned(),
            Ok(outcome) => format!("the command has ended with {}", outcome.describe()),
            Err(why) => why.clone(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProgramExit {
    pub(crate) code: u8,
    /// An explanation for the user, if `code` is not the command's own exit code.
    pub(crate) why: Option<String>,
}

impl From<u8> for ProgramExit {
    fn from(code: u8) -> Self {
        Self { code, why: None }
    }
}

/// What `run` does after a term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AfterTerm {
    Campaign,
    Exit(ProgramExit),
    /// Exit, and report the term's error as an error of this program.
    Fail,
}

/// Applies `--restart`, `--on-success` and `--restart-limit` to the terms of `run`.
#[derive(Debug)]
pub(crate) struct RestartPolicy {
    restart: Restart,
    on_success: OnSuccess,
    limit: RestartLimit,
    /// The times of the failures within the limit's window.
    failures: Vec<Duration>,
    next: AfterTerm,
}

impl RestartPolicy {
    pub(crate) fn new(restart: Restart, on_success: OnSuccess, limit: RestartLimit) -> Self {
        Self { restart, on_success, limit, failures: Vec::new(), next: AfterTerm::Campaign }
    }

    /// The current decision. Any decision other than [`AfterTerm::Campaign`] is final.
    pub(crate) fn next(&self) -> &AfterTerm {
        &self.next
    }

    /// Updates the decision after a term. Returns an error with the cause if the term counts as failed.
    pub(crate) fn handle(&mut self, end: TermEnd, now: Duration) -> Result<(), String> {
        use CommandOutcome::{Exited, KilledByGuard, Stopped, Unfinished};

        if self.next != AfterTerm::Campaign {
            return Ok(());
        }

        let runs_once = self.on_success == OnSuccess::Exit;
        let why = end.cause();
        self.next = match (end.outcome, end.signal, end.reason) {
            (Ok(outcome), Some(_), _) if runs_once => AfterTerm::Exit(exit_of_one_shot(outcome, end.signal)),
            // A service that shuts down gracefully after a stop signal has not failed, so it keeps its exit code.
            (Ok(outcome), Some(_), _) => AfterTerm::Exit(outcome.code().into()),
            (Err(_), Some(signal), _) => AfterTerm::Exit(exit::of_signal(signal).into()),

            (Ok(Exited(0)), None, _) if runs_once => AfterTerm::Exit(0.into()),
            (Ok(Exited(0)), None, _) => AfterTerm::Campaign,
            (Ok(outcome @ (Exited(_) | KilledByGuard)), None, _) => {
                return self.record_failure(Some(outcome.code()), why, now);
            }
            // A restart would repeat the finished part of the work, and leave the same processes again.
            (Ok(Unfinished), None, _) => {
                self.next = AfterTerm::Exit(Unfinished.code().into());
                return Err(why);
            }

            (Ok(Stopped(_)) | Err(_), None, Some(reason)) if runs_once => {
                let why = format!("the term has ended ({reason}), so the command was stopped before it had finished");
                AfterTerm::Exit(ProgramExit { code: exit::LOST, why: Some(why) })
            }
            (Ok(Stopped(_)) | Err(_), None, Some(_)) => AfterTerm::Campaign,

            (Ok(outcome @ Stopped(_)), None, None) => {
                let code = exit_of_one_shot(outcome, None).code;
                return self.record_failure(Some(code), why, now);
            }
            (Err(_), None, None) => return self.record_failure(None, why, now),
        };
        Ok(())
    }

    fn record_failure(&mut self, code: Option<u8>, why: String, now: Duration) -> Result<(), String> {
        let RestartLimit { number, within } = self.limit;
        self.failures.push(now);
        self.failures.retain(|at| now.saturating_sub(*at) < within);

        if self.restart == Restart::Never {
            self.next = code.map_or(AfterTerm::Fail, |code| AfterTerm::Exit(code.into()));
        } else if self.failures.len() >= number {
            self.give_up(format!("giving up, since --restart-limit {number}/{within:?} is reached: {why}"));
        }
        Err(why)
    }

    /// Decides to exit with a failure, unless an earlier decision to exit stands.
    pub(crate) fn give_up(&mut self, why: String) {
        if self.next == AfterTerm::Campaign {
            self.next = AfterTerm::Exit(ProgramExit { code: exit::TOO_MANY_RESTARTS, why: Some(why) });
        }
    }
}

/// Chooses the exit code of `lock`. Returns an error if the command could not be started.
pub(crate) fn exit_of_lock(end: TermEnd) -> Result<ProgramExit, String> {
    if let Some(reason) = end.reason
        && reason.is_forced()
    {
        let command = match end.outcome {
            Ok(CommandOutcome::Stopped(_)) | Err(_) => "was stopped".to_owned(),
            Ok(outcome) => format!("had ended with {}", outcome.describe()),
        };
        let why = format!("the lock was lost ({reason}); the command {command}");
        return Ok(ProgramExit { code: exit::LOST, why: Some(why) });
    }
    Ok(exit_of_one_shot(end.outcome?, end.signal))
}

/// Chooses the exit code for a command that runs once. A stopped command never yields 0, because its work may be
/// incomplete.
fn exit_of_one_shot(outcome: CommandOutcome, signal: Option<i32>) -> ProgramExit {
    match outcome {
        CommandOutcome::Stopped(0) => ProgramExit {
            code: exit::of_signal(signal.unwrap_or(SIGTERM)),
            why: Some("the command was stopped, and may not have finished".to_owned()),
        },
        CommandOutcome::KilledByGuard => ProgramExit {
            code: outcome.code(),
            why: Some(format!("the command has ended with {}", outcome.describe())),
        },
        CommandOutcome::Exited(_) | CommandOutcome::Stopped(_) | CommandOutcome::Unfinished => outcome.code().into(),
    }
}
