//! Requests that move, pause and resume the leadership of an election.

use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use dynamo_elector::{Error, ErrorKind, Handoff, Instruction, Key, LockClient, LockRecord, Operator};
use futures::FutureExt;
use serde::Serialize;
use tokio::time::timeout;
use uuid::Uuid;

use super::outcome::{OutcomeKind, RequestOutcome, change_error};
use super::step_down::{LeaderReaction, StepDownTracker, why_ignored};
use super::wait::RequestWait;
use crate::output::{ago, ms_since, shell_quote};
use crate::supervisor::AncestorLeases;
use crate::view::liveness::{Liveness, RecordRead, WatchPolicy};
use crate::view::non_election_names::hint_at_other_kind;
use crate::view::record::{author, is_lock, title_of};
use crate::view::same_name::{SameNameGroup, hint_at_working_group, working_group_text};
use crate::view::slow_stop;

/// A change that applies to a whole election, regardless of which process leads.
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
    /// Parses the name that an action has in URLs. `to` is used only for `transfer`.
    pub(crate) fn named(action: &str, to: Option<&str>) -> Option<Self> {
        Some(match action {
            "hand-off" => Self::HandOff,
            "transfer" => Self::Transfer { to: to.unwrap_or_default().trim().to_owned() },
            "pause" => Self::Pause,
            "resume" => Self::Resume,
            _ => return None,
        })
    }

    /// Whether the change is addressed to the current leader, and so requires that a process leads.
    pub(crate) fn needs_leader(&self) -> bool {
        matches!(self, Self::HandOff | Self::Resign | Self::Transfer { .. })
    }
}

/// An operator's request to change an election.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct ElectionRequest {
    #[serde(flatten)]
    pub(crate) change: ElectionChange,
    /// The operator's name, which appears in the record and in the leader's log.
    pub(crate) by: String,
    pub(crate) reason: Option<String>,
    /// The fencing token of the term that the operator has seen. A later leader is not asked to hand off.
    #[serde(skip)]
    pub(crate) term: Option<u64>,
    /// The count of pauses that the operator has seen. A later pause is not ended, and its resume is not undone.
    #[serde(skip)]
    pub(crate) pause_count: Option<u64>,
}

/// The outcome of a request, with the state of the election's record from which the outcome was determined.
#[derive(Debug, Clone)]
pub(crate) struct OutcomeWithRecord {
    pub(crate) outcome: RequestOutcome,
    /// `None` if the request is still running, has ended without returning a record, or does not concern an election.
    pub(crate) record: Option<(LockRecord, Liveness)>,
}

impl OutcomeWithRecord {
    /// Decides the holder's liveness from this single copy of the record, without watching for a heartbeat.
    fn unwatched(outcome: RequestOutcome, record: LockRecord) -> Self {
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

    /// Writes the request, and waits for its effect. An invalid name or reason fails in the first poll of the future.
    pub(crate) async fn carry_out(
        self,
        locks: LockClient,
        key: Key,
        wait: RequestWait,
    ) -> anyhow::Result<OutcomeWithRecord> {
        let pause_id = Uuid::new_v4().simple().to_string();
        let mut operator = locks.operator(self.by.trim()).wait(wait.limit).pause_id(&pause_id);
        if let Some(reason) = &self.reason {
            operator = operator.reason(reason);
        }
        if let Some(term) = self.term {
            operator = operator.only_term(term);
        }
        if let Some(count) = self.pause_count {
            operator = operator.only_pause_count(count);
        }

        let mut runner = ElectionRequestRunner { locks, key, request: self, pause_id, wait };
        match runner.send(&operator).await {
            Ok(answer) => Ok(answer),
            Err(error) => runner.refusal(error).await,
        }
    }
}

struct ElectionRequestRunner {
    locks: LockClient,
    key: Key,
    request: ElectionRequest,
    /// The id of the pause that this request makes, if it makes one.
    pause_id: String,
    wait: RequestWait,
}

impl ElectionRequestRunner {
    async fn send(&mut self, operator: &Operator) -> anyhow::Result<OutcomeWithRecord> {
        let key = self.key.clone();
        match self.request.change.clone() {
            ElectionChange::HandOff => self.move_leadership(operator.hand_off(key)).await,
            ElectionChange::Resign => self.move_leadership(operator.resign(key)).await,
            ElectionChange::Transfer { to } => self.move_leadership(operator.transfer(key, to)).await,
            ElectionChange::Pause => {
                let record = operator.pause(key).await.map_err(change_error)?;
                let had_leader = !Liveness::of(&record).is_vacant();
                let stopped = self.wait_until_stopped(record).await;
                let answer = stopped.context("the pause is stored, but the work may not have stopped")?;
                self.check_group_after_pause(answer, had_leader).await
            }
            ElectionChange::PauseAfterTerm => {
                let record = operator.pause_after_term(key).await.map_err(change_error)?;
                let had_leader = !Liveness::of(&record).is_vacant();
                self.check_group_after_pause(paused_after_term(self.pause_in_force(&record), record), had_leader).await
            }
            ElectionChange::Resume => self.resume(operator).await,
        }
    }

    /// Says whose pause `record` has, as the outcome that this request has once the work has stopped.
    fn pause_in_force(&self, record: &LockRecord) -> RequestOutcome {
        match record.pause() {
            Some(pause) if pause.id == self.pause_id => RequestOutcome::done(format!("paused by {}", pause.by)),
            Some(pause) => {
                RequestOutcome::new(OutcomeKind::AlreadyPaused, format!("already {}", describe_pause(pause)))
            }
            None => RequestOutcome::pause_ended(),
        }
    }

    /// Turns a successful pause into a refusal if a group of shards does work under the same name.
    async fn check_group_after_pause(
        &self,
        mut answer: OutcomeWithRecord,
        had_leader: bool,
    ) -> anyhow::Result<OutcomeWithRecord> {
        if !answer.outcome.is_in_effect() {
            return Ok(answer);
        }

        let group = SameNameGroup::read(&self.locks, &self.key).await;
        let group = group.context("the election is paused, but a group of shards with its name may be working")?;
        answer.outcome = self.with_group(answer.outcome, group);
        // Without a leader, the record may be left over from before a move to shards.
        if group == SameNameGroup::Unreadable && !had_leader {
            answer.outcome.message +=
                "; no process was leading, and this command can't read whether the name is now a group of shards";
        }
        Ok(answer)
    }

    async fn resume(&self, operator: &Operator) -> anyhow::Result<OutcomeWithRecord> {
        // This read only serves the message. Unlike the operator's requests it is not retried, so it may fail.
        let before = self.locks.get(&self.key).await.ok().flatten();
        let record = operator.resume(self.key.clone()).await.map_err(change_error)?;
        let mut outcome = match (before.as_ref().and_then(LockRecord::pause), record.pause()) {
            (_, Some(later)) => RequestOutcome::done(format!("resumed, but since then {}", describe_pause(later))),
            (Some(pause), None) => {
                RequestOutcome::done(format!("not paused any more; it was {}", describe_pause(pause)))
            }
            (None, None) => RequestOutcome::done("not paused"),
        };

        // The election is resumed in any case, so a group that can't be read is no failure.
        if Liveness::of(&record) != Liveness::Alive
            && let Ok(group) = SameNameGroup::read(&self.locks, &self.key).await
        {
            outcome = self.with_group(outcome, group);
        }
        Ok(OutcomeWithRecord::unwatched(outcome, record))
    }

    /// Adds to the outcome of a pause or a resume that it does not apply to the group with the same name.
    fn with_group(&self, outcome: RequestOutcome, group: SameNameGroup) -> RequestOutcome {
        let message = &outcome.message;
        match group {
            SameNameGroup::Absent | SameNameGroup::Unreadable => outcome,
            SameNameGroup::Idle => RequestOutcome::new(
                outcome.status,
                format!("{message}; this does not apply to the group of shards with the same name, which is idle now"),
            ),
            SameNameGroup::Working => {
                let group = working_group_text(self.key.partition());
                RequestOutcome::incomplete(OutcomeKind::PartlyDone, format!("{message}, but {group}"))
            }
        }
    }

    /// Turns an error into a refusal if the error proves that the request has changed nothing. Any other error is
    /// returned, because the request may still take effect.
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
        if kind == ErrorKind::NotHeld
            && let Some(hint) = hint_at_working_group(&self.locks, self.key.partition()).await
        {
            message = format!("{message}; {hint}");
        }
        Ok(RequestOutcome::refused(kind, message).into())
    }

    /// Waits until the term in a paused record is over. That proves that the work has stopped, because a leader stops
    /// its work before it releases the lease, and before the lease expires.
    async fn wait_until_stopped(&mut self, mut record: LockRecord) -> anyhow::Result<OutcomeWithRecord> {
        let leader = title_of(&record);
        let is_own_work = AncestorLeases::inherited().owners(self.key.partition()).any(|owner| owner == record.owner());
        let mut tracker = StepDownTracker::new(&record);

        let outcome = loop {
            let reaction = tracker.observe(&record);
            if record.pause().is_none() || reaction == LeaderReaction::Replaced {
                break RequestOutcome::pause_ended();
            }

            let RequestOutcome { status, message: paused, .. } = self.pause_in_force(&record);
            let running = match reaction {
                LeaderReaction::Released if record.step_down_request().is_none() => {
                    break RequestOutcome::new(status, paused);
                }
                LeaderReaction::Released => {
                    break RequestOutcome::new(status, format!("{paused}; {leader} has stopped its work"));
                }
                LeaderReaction::Expired => {
                    break RequestOutcome::new(status, format!("{paused}; the lease of {leader} has expired"));
                }
                // A third-party client writes no fencing token, and ignores the pause even after it has released the lock.
                LeaderReaction::Ignores if is_lock(&record) && record.fencing_token().is_some() => {
                    let paused = if status == OutcomeKind::Done { "paused" } else { &paused };
                    break RequestOutcome::incomplete(
                        OutcomeKind::HolderGoesOn,
                        format!("{paused}; the holder goes on: {}", why_ignored(&record)),
                    );
                }
                LeaderReaction::Ignores => {
                    break RequestOutcome::incomplete(
                        OutcomeKind::PartlyDone,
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

            // This process is part of the work that the leader waits for, so waiting for the leader would deadlock.
            if is_own_work {
                break RequestOutcome::in_progress(format!(
                    "{paused}, but {running}: this command is part of that work"
                ));
            }
            if self.wait.is_over() {
                let running = with_ways_out(running, &record);
                break RequestOutcome::in_progress(format!("{paused}, but {running}"));
            }

            self.report(running, &record);
            record = self.wait.read_again(&self.locks, &self.key).await?.context("the record was deleted")?;
        };
        Ok(OutcomeWithRecord::unwatched(outcome, record))
    }

    fn report(&mut self, progress: String, record: &LockRecord) {
        let progress = if slow_stop::is_overdue(record) { with_ways_out(progress, record) } else { progress };
        self.wait.report(&progress);
    }

    async fn move_leadership(
        &mut self,
        handoff: impl Future<Output = Result<Handoff, Error>> + Send,
    ) -> anyhow::Result<OutcomeWithRecord> {
        // The first poll only validates the names and the reason. Invalid input must fail before the read below.
        let mut handoff = pin!(handoff);
        if let Some(result) = handoff.as_mut().now_or_never() {
            return self.answer(result?, None).await;
        }

        let before = self.locks.get(&self.key).await?;
        let result = tokio::select! { biased;
            result = handoff => result.map_err(change_error)?,
            why = self.until_ignored() => return Ok(RequestOutcome::refused(ErrorKind::Refused, why).into()),
        };
        self.answer(result, before.as_ref().map(LockRecord::owner)).await
    }

    /// Reports the progress of a handoff. Returns only if the leader ignores the request, and then says why.
    async fn until_ignored(&mut self) -> String {
        let mut tracker = None;
        loop {
            self.wait.until_next_poll().await;
            // Errors are ignored here, because the concurrent handoff reads the same record and reports them.
            let Ok(Some(record)) = self.locks.get(&self.key).await else { continue };
            if record.step_down_request().is_none() {
                continue;
            }

            let reaction = tracker.get_or_insert_with(|| StepDownTracker::new(&record)).observe(&record);
            if reaction == LeaderReaction::Ignores {
                return why_ignored(&record);
            }
            self.report(handoff_progress(&record), &record);
        }
    }

    async fn answer(&self, result: Handoff, former_leader: Option<&str>) -> anyhow::Result<OutcomeWithRecord> {
        let (outcome, record) = match result {
            Handoff::InProgress(record) => {
                return Ok(OutcomeWithRecord::unwatched(
                    RequestOutcome::in_progress(with_ways_out(handoff_progress(&record), &record)),
                    record,
                ));
            }
            Handoff::Overtaken(record) => {
                let leads = leads_text(&title_of(&record), &record);
                let message = format!("{leads}: it was faster than the candidate that was named");
                (RequestOutcome::new(OutcomeKind::Overtaken, message), record)
            }
            Handoff::Done(record) => {
                let is_same_leader = former_leader == Some(record.owner());
                if is_same_leader && matches!(self.request.change, ElectionChange::Transfer { .. }) {
                    return self.confirm_leader(record).await;
                }
                (self.outcome_of_term(&record, is_same_leader), record)
            }
            other => anyhow::bail!("unknown result: {other:?}"),
        };
        // The leader is alive, because its claim has just been observed.
        Ok(OutcomeWithRecord { outcome, record: Some((record, Liveness::Alive)) })
    }

    /// Handles a transfer to the candidate that already holds the record. That candidate may have crashed, so this
    /// waits for a heartbeat before it reports success.
    async fn confirm_leader(&self, record: LockRecord) -> anyhow::Result<OutcomeWithRecord> {
        let watching = RecordRead::watch(&self.locks, &self.key, WatchPolicy::TO_BE_CERTAIN);
        if let Ok(read) = timeout(self.wait.limit, watching).await
            && let Some(latest) = read?.record
            && latest.is_expired()
        {
            return Ok(OutcomeWithRecord::unwatched(
                RequestOutcome::in_progress(handoff_progress(&latest)),
                LockRecord::clone(&latest),
            ));
        }
        Ok(OutcomeWithRecord { outcome: self.outcome_of_term(&record, true), record: Some((record, Liveness::Alive)) })
    }

    fn outcome_of_term(&self, record: &LockRecord, is_same_leader: bool) -> RequestOutcome {
        let leader = title_of(record);
        match &self.request.change {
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

fn paused_after_term(pause_in_force: RequestOutcome, record: LockRecord) -> OutcomeWithRecord {
    let RequestOutcome { status, message: paused, .. } = pause_in_force;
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
    OutcomeWithRecord::unwatched(RequestOutcome::new(status, message), record)
}

/// Says who has paused an election, when and why, such as `paused by alice 3 min ago (new kernel)`.
fn describe_pause(pause: &Instruction) -> String {
    let time = ms_since(&pause.at).map(|ms| format!(" {}", ago(Duration::from_millis(ms)))).unwrap_or_default();
    let reason = pause.reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
    format!("paused by {}{time}{reason}", author(pause))
}

fn leads_text(leader: &str, record: &LockRecord) -> String {
    match record.fencing_token() {
        Some(token) => format!("{leader} leads, fencing token {token}"),
        None => format!("{leader} leads"),
    }
}

/// Adds what the operator can do, if the leader has begun to stop and still holds its lease.
fn with_ways_out(progress: String, record: &LockRecord) -> String {
    if record.ending().is_none() || record.is_expired() {
        return progress;
    }
    format!("{progress}. {}", slow_stop::ways_out(record))
}

/// Describes the progress of a handoff whose successor has not begun its term yet.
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
