//! What operators ask of an election, wherever it is led.

use std::time::Duration;

use clap::Args;
use dynamo_elector::{Error, ErrorKind, Handoff, LockClient, LockRecord, Operator};
use serde::Serialize;

use super::confirm::is_confirmed;
use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::output::Output;
use crate::view::default_name;
use crate::view::record::Record;

/// Who asks, and why. The record and the leader's log show both.
#[derive(Debug, Args)]
pub(crate) struct InstructOptions {
    /// The name of the election.
    name: String,
    /// Why, for people.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Your name. By default, it is that of your user and your machine.
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct StepDownOptions {
    #[command(flatten)]
    instruct: InstructOptions,
    /// How long to wait for the next leader.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    wait: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct TransferOptions {
    #[command(flatten)]
    step_down: StepDownOptions,
    /// The candidate: its owner name, its `--id`, or the name of its host.
    #[arg(long, value_name = "CANDIDATE")]
    to: String,
}

#[derive(Debug, Args)]
pub(crate) struct PauseOptions {
    #[command(flatten)]
    instruct: InstructOptions,
    /// The present leader stays until its term ends by itself.
    #[arg(long)]
    keep_leader: bool,
    /// Does not ask. Required without a terminal, and with `--json`.
    #[arg(long, short)]
    yes: bool,
}

/// How an instruction has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Done,
    /// The leader has been asked, and nobody else leads yet.
    InProgress,
    /// Another candidate leads than the one that was named.
    Overtaken,
    Refused,
}

#[derive(Serialize)]
struct Instructed {
    outcome: Outcome,
    /// Why it was refused, or what is awaited.
    message: Option<String>,
    #[serde(flatten)]
    record: Option<Record>,
}

/// Instructs elections, and prints what has become of it.
pub(super) struct Instructor<'a> {
    pub(super) store: &'a StoreOptions,
    pub(super) output: Output,
}

impl Instructor<'_> {
    pub(super) async fn hand_off(&self, options: StepDownOptions) -> anyhow::Result<u8> {
        let (operator, name) = (self.operator(&options).await?, &options.instruct.name);
        self.report_term(name, operator.hand_off(name.as_str()).await)
    }

    pub(super) async fn resign(&self, options: StepDownOptions) -> anyhow::Result<u8> {
        let (operator, name) = (self.operator(&options).await?, &options.instruct.name);
        self.report_term(name, operator.resign(name.as_str()).await)
    }

    pub(super) async fn transfer(&self, options: TransferOptions) -> anyhow::Result<u8> {
        let (operator, name) = (self.operator(&options.step_down).await?, &options.step_down.instruct.name);
        self.report_term(name, operator.transfer(name.as_str(), options.to).await)
    }

    pub(super) async fn pause(&self, options: PauseOptions) -> anyhow::Result<u8> {
        let (locks, name) = (connect(self.store).await?, options.instruct.name.as_str());
        self.output.note(&format!("Nobody leads {name} after that, until somebody runs `resume {name}`."));
        if !options.yes && !is_confirmed(self.output, "Pause it?")? {
            return Ok(exit::UNCHANGED);
        }
        let operator = options.instruct.operator(&locks);
        let paused =
            if options.keep_leader { operator.pause_after_term(name).await } else { operator.pause(name).await };
        let record = match paused {
            Ok(record) => record,
            Err(error) => return self.refused(error),
        };
        let leader = (!record.is_released()).then(|| record.owner());
        let leads = match leader {
            Some(leader) if options.keep_leader => format!("; {leader} leads until its term ends"),
            Some(leader) => format!("; {leader} was asked to hand off"),
            None => String::new(),
        };
        let by = record.pause().map(|pause| format!(" by {}", pause.by)).unwrap_or_default();
        self.report(Outcome::Done, &record, &format!("{name}: paused{by}{leads}"))
    }

    pub(super) async fn resume(&self, options: InstructOptions) -> anyhow::Result<u8> {
        let (locks, name) = (connect(self.store).await?, options.name.as_str());
        match options.operator(&locks).resume(name).await {
            Ok(record) => self.report(Outcome::Done, &record, &format!("{name}: not paused")),
            Err(error) => self.refused(error),
        }
    }

    async fn operator(&self, options: &StepDownOptions) -> anyhow::Result<Operator> {
        Ok(options.instruct.operator(&connect(self.store).await?).wait(options.wait))
    }

    /// What became of a term.
    fn report_term(&self, name: &str, result: Result<Handoff, Error>) -> anyhow::Result<u8> {
        let (outcome, record) = match result {
            Ok(Handoff::Done(record)) => (Outcome::Done, record),
            Ok(Handoff::Overtaken(record)) => (Outcome::Overtaken, record),
            Ok(Handoff::InProgress(record)) => {
                let leader = record.owner();
                let text = match record.ending() {
                    _ if record.is_released() && record.pause().is_some() => {
                        format!(
                            "{name}: {leader} has stepped down, and nobody leads until somebody runs `resume {name}`"
                        )
                    }
                    _ if record.is_released() => format!("{name}: {leader} has stepped down, and nobody leads yet"),
                    _ if record.is_expired() => {
                        format!("{name}: {leader} sends no heartbeats and hears no request, and nobody has taken over")
                    }
                    Some(_) => format!("{name}: {leader} steps down, and its work has not stopped yet"),
                    None => format!("{name}: {leader} has not heard the request yet; it does at its next heartbeat"),
                };
                return self.report(Outcome::InProgress, &record, &text);
            }
            Ok(other) => anyhow::bail!("unknown result: {other:?}"),
            Err(error) => return self.refused(error),
        };
        let token = record.fencing_token().map(|token| format!(", fencing token {token}")).unwrap_or_default();
        let instead =
            if outcome == Outcome::Overtaken { ": it was faster than the candidate that was named" } else { "" };
        self.report(outcome, &record, &format!("{name}: {} leads{token}{instead}", record.owner()))
    }

    fn report(&self, outcome: Outcome, record: &LockRecord, text: &str) -> anyhow::Result<u8> {
        let (record, message) = (Some(Record::new(record, self.store)), Some(text.to_owned()));
        if self.output.json {
            self.output.document(&Instructed { outcome, message, record })?;
        } else {
            self.output.line(text)?;
        }
        Ok(match outcome {
            Outcome::Done => 0,
            Outcome::Refused | Outcome::Overtaken => exit::UNCHANGED,
            Outcome::InProgress => exit::UNKNOWN,
        })
    }

    /// Nothing has changed. Other errors leave that open.
    fn refused(&self, error: Error) -> anyhow::Result<u8> {
        if !matches!(error.kind(), ErrorKind::Refused | ErrorKind::NotHeld | ErrorKind::NoRecord) {
            return Err(error.into());
        }
        let message = error.to_string();
        if self.output.json {
            self.output.document(&Instructed { outcome: Outcome::Refused, message: Some(message), record: None })?;
        } else {
            self.output.note(&message);
        }
        Ok(exit::UNCHANGED)
    }
}

impl InstructOptions {
    fn operator(&self, locks: &LockClient) -> Operator {
        let operator = locks.operator(self.by.clone().unwrap_or_else(default_name));
        match &self.reason {
            Some(reason) => operator.reason(reason.as_str()),
            None => operator,
        }
    }
}
