//! What follows the end of a command: another term, or an exit code.
//!
//! For a command that runs once, code 0 means that it has ended by itself with 0. Scripts take it for "done".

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RestartLimit {
    pub(crate) number: usize,
    pub(crate) within: Duration,
}

/// How the work of a term has ended.
#[derive(Debug, Clone)]
pub(crate) struct TermEnd {
    /// `Err` with the reason if the command has no outcome, as after a failed hook.
    pub(crate) outcome: Result<CommandOutcome, String>,
    /// `None` if the term has lasted until now.
    pub(crate) reason: Option<EndReason>,
    /// The signal that has asked this program to stop.
    pub(crate) signal: Option<i32>,
}

impl TermEnd {
    /// Why the work has ended, if the term has not.
    pub(crate) fn cause(&self) -> String {
        match &self.outcome {
            Ok(CommandOutcome::Exited(code)) => format!("the command has ended with {}", exit::describe(*code)),
            // Nothing else stops a command within its term.
            Ok(CommandOutcome::Stopped(_)) => "the command was stopped, because --check has failed".to_owned(),
            Err(why) => why.clone(),
        }
    }
}

/// How this program ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProgramExit {
    pub(crate) code: u8,
    /// The reason, if the code is not that of the command.
    pub(crate) why: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AfterTerm {
    Campaign,
    Exit(ProgramExit),
    /// This program ends with the failure of the term as its own error.
    Fail,
}

/// The terms of `run`.
#[derive(Debug)]
pub(crate) struct RestartPolicy {
    restart: Restart,
    on_success: OnSuccess,
    limit: RestartLimit,
    /// The times of those that count for the limit.
    failures: Vec<Duration>,
    next: AfterTerm,
}

impl RestartPolicy {
    pub(crate) fn new(restart: Restart, on_success: OnSuccess, limit: RestartLimit) -> Self {
        Self { restart, on_success, limit, failures: Vec::new(), next: AfterTerm::Campaign }
    }

    /// Anything but [`AfterTerm::Campaign`] is final.
    pub(crate) fn next(&self) -> &AfterTerm {
        &self.next
    }

    /// `Err` with the reason if the term counts as failed.
    pub(crate) fn handle(&mut self, end: TermEnd, now: Duration) -> Result<(), String> {
        if self.next != AfterTerm::Campaign {
            return Ok(());
        }
        let runs_once = self.on_success == OnSuccess::Exit;
        let why = end.cause();
        self.next = match (end.outcome, end.signal, end.reason) {
            (Ok(outcome), Some(_), _) if runs_once => AfterTerm::Exit(exit_of_job(outcome, end.signal)),
            // A service that stops well on request has not failed.
            (Ok(outcome), Some(_), _) => AfterTerm::Exit(outcome.code().into()),
            (Err(_), Some(signal), _) => AfterTerm::Exit(exit::of_signal(signal).into()),
            (Ok(CommandOutcome::Exited(0)), None, _) if runs_once => AfterTerm::Exit(0.into()),
            (Ok(CommandOutcome::Exited(0)), None, _) => AfterTerm::Campaign,
            (Ok(CommandOutcome::Exited(code)), None, _) => return self.fail(Some(code), why, now),
            (Ok(CommandOutcome::Stopped(_)) | Err(_), None, Some(reason)) if runs_once => {
                let why = format!("the term has ended ({reason}), so the command was stopped before it had finished");
                AfterTerm::Exit(ProgramExit { code: exit::LOST, why: Some(why) })
            }
            (Ok(CommandOutcome::Stopped(_)) | Err(_), None, Some(_)) => AfterTerm::Campaign,
            (Ok(outcome @ CommandOutcome::Stopped(_)), None, None) => {
                return self.fail(Some(exit_of_job(outcome, None).code), why, now);
            }
            (Err(_), None, None) => return self.fail(None, why, now),
        };
        Ok(())
    }

    fn fail(&mut self, code: Option<u8>, why: String, now: Duration) -> Result<(), String> {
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

    /// Ends the campaign with a failure, unless it already has an exit code.
    pub(crate) fn give_up(&mut self, why: String) {
        if self.next == AfterTerm::Campaign {
            self.next = AfterTerm::Exit(ProgramExit { code: exit::TOO_MANY_RESTARTS, why: Some(why) });
        }
    }
}

/// How `lock` ends. `Err` if the command could not be started.
pub(crate) fn exit_of_lock(end: TermEnd) -> Result<ProgramExit, String> {
    if let Some(reason) = end.reason.filter(|reason| reason.is_forced()) {
        let command = match end.outcome {
            Ok(CommandOutcome::Exited(code)) => format!("had ended with {}", exit::describe(code)),
            Ok(CommandOutcome::Stopped(_)) | Err(_) => "was stopped".to_owned(),
        };
        return Ok(ProgramExit {
            code: exit::LOST,
            why: Some(format!("the lock was lost ({reason}); the command {command}")),
        });
    }
    Ok(exit_of_job(end.outcome?, end.signal))
}

fn exit_of_job(outcome: CommandOutcome, signal: Option<i32>) -> ProgramExit {
    match outcome {
        CommandOutcome::Stopped(0) => ProgramExit {
            code: exit::of_signal(signal.unwrap_or(SIGTERM)),
            why: Some("the command was stopped, and may not have finished".to_owned()),
        },
        CommandOutcome::Exited(code) | CommandOutcome::Stopped(code) => code.into(),
    }
}

impl From<u8> for ProgramExit {
    fn from(code: u8) -> Self {
        Self { code, why: None }
    }
}
