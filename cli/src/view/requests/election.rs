//! Requests that move, pause and resume the leadership of an election.

use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use dynamo_elector::{Error, ErrorKind, Handoff, Key, LockClient, LockRecord, Operator};
use futures::FutureExt;
use serde::Serialize;
use tokio::time::{Instant, timeout};

use super::outcome::{OutcomeKind, RequestOutcome};
use super::step_down::{LeaderReaction, StepDownTracker, why_ignored};
use super::wait::RequestWait;
use crate::output::shell_quote;
use crate::supervisor::AncestorLeases;
use crate::view::liveness::{Liveness, RecordRead, WatchPolicy};
use crate::view::non_election_names::hint_at_other_kind;
use crate::view::record::title_of;

/// How long the wait for a drain retries a failing read. The library retries the writes of operators for as long.
const RETRY_READS_FOR: Duration = Duration::from_secs(15);

/// A change of a whole election, whichever process leads it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub(crate) enum ElectionChange {
    HandOff,
    Resign,
    Transfer { to: String },
    Pause,
    PauseAfterTerm,
    Resume,
}

impl ElectionChange {
    /// As it is named in addresses. `to` is for `transfer` alone.
    pub(crate) fn named(action: &str, to: Option<&str>) -> Option<Self> {
        Some(match action {
            "hand-off" => Self::HandOff,
            "transfer" => Self::Transfer { to: to.unwrap_or_default().trim().to_owned() },
            "pause" => Self::Pause,
            "resume" => Self::Resume,
            _ => return None,
        })
    }

    /// Whether it concerns the present leader.
    pub(crate) fn needs_leader(&self) -> bool {
        matches!(self, Self::HandOff | Self::Resign | Self::Transfer { .. })
    }
}

/// What an operator asks of an election.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct ElectionRequest {
    #[serde(flatten)]
    pub(crate) change: ElectionChange,
    /// Who asks. The record and the leader's log show it.
    pub(crate) by: String,
    pub(crate) reason: Option<String>,
    /// The fencing token of the term that the operator has seen. A later leader is not asked to hand off.
    #[serde(skip)]
    pub(crate) term: Option<u64>,
}

/// An outcome, and the state of the election that it was decided on.
#[derive(Debug, Clone)]
pub(crate) struct OutcomeWithRecord {
    pub(crate) outcome: RequestOutcome,
    /// `None` if the request has left no trace, or does not concern an election.
    pub(crate) record: Option<(LockRecord, Liveness)>,
}

impl OutcomeWithRecord {
    /// For a record whose holder was not watched.
    fn as_read(outcome: RequestOutcome, record: LockRecord) -> Self {
        let liveness = Liveness::after_change(&record);
        Self { outcome, record: Some((record, liveness)) }
    }

    /// The owner name of the process that led at the end of the request.
    pub(crate) fn leader(&self) -> Option<&str> {
        let (record, liveness) = self.record.as_ref()?;
        if liveness.is_vacant() { None } else { Some(record.owner()) }
    }
}

impl From<RequestOutcome> for OutcomeWithRecord {
    fn from(outcome: RequestOutcome) -> Self {
        Self { outcome, record: None }
    }
}

impl ElectionRequest {
    pub(super) fn title(&self) -> String {
        let by = &self.by;
        match &self.change {
            ElectionChange::HandOff | ElectionChange::Resign => format!("{by} asked for a handoff"),
            ElectionChange::Transfer { to } => format!("{by} asked {to} to lead"),
            ElectionChange::Pause | ElectionChange::PauseAfterTerm => format!("{by} asked for a pause"),
            ElectionChange::Resume => format!("{by} asked to resume"),
        }
    }

    /// Writes the request, and waits for its effect. Invalid texts fail in the first poll of the future.
    pub(crate) async fn carry_out(
        self,
        locks: LockClient,
        key: Key,
        wait: RequestWait,
    ) -> anyhow::Result<OutcomeWithRecord> {
        let mut operator = locks.operator(self.by).wait(wait.limit);
        if let Some(reason) = self.reason {
            operator = operator.reason(reason);
        }
        if let Some(term) = self.term {
            operator = operator.only_term(term);
        }

        let mut request = ElectionRequestRunner { locks, key, change: self.change, wait };
        match request.send(&operator).await {
            Ok(answer) => Ok(answer),
            Err(error) => request.refusal(error).await,
        }
    }
}

struct ElectionRequestRunner {
    locks: LockClient,
    key: Key,
    change: ElectionChange,
    wait: RequestWait,
}

impl ElectionRequestRunner {
    async fn send(&mut self, operator: &Operator) -> anyhow::Result<OutcomeWithRecord> {
        let key = self.key.clone();
        match self.change.clone() {
            ElectionChange::HandOff => self.move_leadership(operator.hand_off(key)).await,
            ElectionChange::Resign => self.move_leadership(operator.resign(key)).await,
            ElectionChange::Transfer { to } => self.move_leadership(operator.transfer(key, to)).await,
            ElectionChange::Pause => {
                let record = operator.pause(key).await?;
                self.wait_until_stopped(record).await.context("the pause is stored, but the work may not have stopped")
            }
            ElectionChange::PauseAfterTerm => Ok(paused_after_term(operator.pause_after_term(key).await?)),
            ElectionChange::Resume => {
                Ok(OutcomeWithRecord::as_read(RequestOutcome::done("not paused"), operator.resume(key).await?))
            }
        }
    }

    /// Turns the errors that have changed nothing into a refusal. Other errors leave that open, and stay errors.
    async fn refusal(&self, error: anyhow::Error) -> anyhow::Result<OutcomeWithRecord> {
        let kind = match error.downcast_ref::<Error>().map(Error::kind) {
            Some(kind @ (ErrorKind::Refused | ErrorKind::NotHeld | ErrorKind::NoRecord)) => kind,
            _ => return Err(error),
        };

        let mut message = error.to_string();
        if kind == ErrorKind::NoRecord
            && let Some(hint) = hint_at_other_kind(&self.locks, self.key.partition()).await
        {
            message = hint;
        }
        Ok(RequestOutcome::refused(kind, message).into())
    }

    /// Waits until the term in a paused record is over. A leader releases its lease only after its work has stopped, and
    /// stops its work before the lease expires.
    async fn wait_until_stopped(&mut self, mut record: LockRecord) -> anyhow::Result<OutcomeWithRecord> {
        let paused = paused_text(&record);
        let leader = title_of(&record);
        let is_own_work = AncestorLeases::inherited().owners(self.key.partition()).any(|owner| owner == record.owner());
        let mut term = StepDownTracker::new(&record);

        let outcome = loop {
            let reaction = term.observe(&record);
            if record.pause().is_none() || reaction == LeaderReaction::Replaced {
                break RequestOutcome::new(OutcomeKind::Overtaken, "somebody has ended the pause, so the work goes on");
            }
            let running = match reaction {
                LeaderReaction::Released if record.step_down_request().is_none() => break RequestOutcome::done(paused),
                LeaderReaction::Released => {
                    break RequestOutcome::done(format!("{paused}; {leader} has stopped its work"));
                }
                LeaderReaction::Expired => {
                    break RequestOutcome::done(format!("{paused}; the lease of {leader} has expired"));
                }
                LeaderReaction::Ignores => {
                    break RequestOutcome::refused(
                        ErrorKind::Refused,
                        format!("{paused}, but {}", why_ignored(&record)),
                    );
                }
                LeaderReaction::Pending | LeaderReaction::Replaced => {
                    format!("the work of {leader} has not stopped yet")
                }
                LeaderReaction::Unlocked => {
                    format!("{leader} did not release its lease itself, and may work until it expires")
                }
            };

            // The leader waits for this process, so this process must not wait for the leader.
            if is_own_work {
                break RequestOutcome::in_progress(format!(
                    "{paused}, but {running}: this command is part of that work"
                ));
            }
            if self.wait.is_over() {
                break RequestOutcome::in_progress(format!("{paused}, but {running}"));
            }

            self.wait.report(&running);
            record = self.read_again().await?.context("the record was deleted")?;
        };
        Ok(OutcomeWithRecord::as_read(outcome, record))
    }

    async fn read_again(&self) -> Result<Option<LockRecord>, Error> {
        let began = Instant::now();
        loop {
            self.wait.until_next_poll().await;
            let result = self.locks.get(&self.key).await;
            let is_transient = result.as_ref().is_err_and(|error| error.kind().is_transient());
            if !is_transient || began.elapsed() >= RETRY_READS_FOR || self.wait.is_over() {
                return result;
            }
        }
    }

    async fn move_leadership(
        &mut self,
        handoff: impl Future<Output = Result<Handoff, Error>> + Send,
    ) -> anyhow::Result<OutcomeWithRecord> {
        // The first poll checks the texts, and writes nothing.
        let mut handoff = pin!(handoff);
        if let Some(result) = handoff.as_mut().now_or_never() {
            return self.answer(result?, None).await;
        }

        let before = self.locks.get(&self.key).await?;
        let result = tokio::select! { biased;
            result = handoff => result?,
            why = self.until_ignored() => return Ok(RequestOutcome::refused(ErrorKind::Refused, why).into()),
        };
        self.answer(result, before.as_ref().map(LockRecord::owner)).await
    }

    /// Reports the progress of a handoff. Returns only if the leader ignores the request, and then says why.
    async fn until_ignored(&mut self) -> String {
        let mut term = None;
        loop {
            self.wait.until_next_poll().await;
            // The handoff reads the same record, and reports the errors.
            let Ok(Some(record)) = self.locks.get(&self.key).await else { continue };
            if record.step_down_request().is_none() {
                continue;
            }

            let reaction = term.get_or_insert_with(|| StepDownTracker::new(&record)).observe(&record);
            if reaction == LeaderReaction::Ignores {
                return why_ignored(&record);
            }
            self.wait.report(&handoff_progress(&record));
        }
    }

    async fn answer(&self, result: Handoff, former_leader: Option<&str>) -> anyhow::Result<OutcomeWithRecord> {
        let (outcome, record) = match result {
            Handoff::InProgress(record) => {
                return Ok(OutcomeWithRecord::as_read(RequestOutcome::in_progress(handoff_progress(&record)), record));
            }
            Handoff::Overtaken(record) => {
                let leads = leads_text(&title_of(&record), &record);
                let message = format!("{leads}: it was faster than the candidate that was named");
                (RequestOutcome::new(OutcomeKind::Overtaken, message), record)
            }
            Handoff::Done(record) => {
                let is_same_leader = former_leader == Some(record.owner());
                if is_same_leader && matches!(self.change, ElectionChange::Transfer { .. }) {
                    return self.confirm_leader(record).await;
                }
                (self.outcome_of_term(&record, is_same_leader), record)
            }
            other => anyhow::bail!("unknown result: {other:?}"),
        };
        // The leader's claim was seen just now.
        Ok(OutcomeWithRecord { outcome, record: Some((record, Liveness::Alive)) })
    }

    /// Answers a transfer to the candidate that the record already names. That candidate may have crashed.
    async fn confirm_leader(&self, record: LockRecord) -> anyhow::Result<OutcomeWithRecord> {
        let watch = RecordRead::watch(&self.locks, &self.key, WatchPolicy::TO_BE_CERTAIN);
        if let Ok(look) = timeout(self.wait.limit, watch).await
            && let Some(latest) = look?.record
            && latest.is_expired()
        {
            return Ok(OutcomeWithRecord::as_read(
                RequestOutcome::in_progress(handoff_progress(&latest)),
                LockRecord::clone(&latest),
            ));
        }
        Ok(OutcomeWithRecord { outcome: self.outcome_of_term(&record, true), record: Some((record, Liveness::Alive)) })
    }

    fn outcome_of_term(&self, record: &LockRecord, is_same_leader: bool) -> RequestOutcome {
        let leader = title_of(record);
        match &self.change {
            ElectionChange::HandOff if is_same_leader => RequestOutcome::new(
                OutcomeKind::Overtaken,
                format!("{leader} leads again, since no other candidate took over"),
            ),
            ElectionChange::Transfer { to } if to != record.owner() => {
                RequestOutcome::done(leads_text(&format!("{to} ({})", record.owner()), record))
            }
            _ => RequestOutcome::done(leads_text(&leader, record)),
        }
    }
}

fn paused_after_term(record: LockRecord) -> OutcomeWithRecord {
    let paused = paused_text(&record);
    let leader = title_of(&record);
    let message = if record.is_released() {
        paused
    } else if record.step_down_request().is_some() {
        format!("{paused}; {leader} was already asked to hand off, and its work may not have stopped yet")
    } else if Liveness::after_change(&record) == Liveness::Alive {
        format!("{paused}; {leader} leads until its term ends")
    } else {
        format!("{paused}; {leader} keeps its term, if it is still running")
    };
    OutcomeWithRecord::as_read(RequestOutcome::done(message), record)
}

fn paused_text(record: &LockRecord) -> String {
    match record.pause() {
        Some(pause) => format!("paused by {}", pause.by),
        None => "paused".to_owned(),
    }
}

fn leads_text(leader: &str, record: &LockRecord) -> String {
    match record.fencing_token() {
        Some(token) => format!("{leader} leads, fencing token {token}"),
        None => format!("{leader} leads"),
    }
}

/// Says how far a handoff has come, while no other term has begun.
fn handoff_progress(record: &LockRecord) -> String {
    let leader = title_of(record);
    if record.is_released() && record.pause().is_some() {
        let name = shell_quote(record.key().partition());
        format!("{leader} has stepped down, and nobody leads until somebody runs `resume {name}`")
    } else if record.is_released() {
        format!("{leader} has stepped down, and nobody leads yet")
    } else if record.is_expired() {
        format!("{leader} sends no heartbeats, so it can't receive the request, and nobody has taken over")
    } else if record.ending().is_some() {
        format!("{leader} steps down, and its work has not stopped yet")
    } else {
        format!("{leader} has not received the request yet; it will at its next heartbeat")
    }
}
