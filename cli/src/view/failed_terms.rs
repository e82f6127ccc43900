//! Terms that fail: what `run` records of them, and when an election needs attention.

use std::time::Duration;

use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{EndReason, LockClient, LockRecord, PastTerm};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::problem::Problem;
use super::process_title::title_of;
use crate::connect::StoreOptions;
use crate::output::{ago, format_duration, millis, ms_since, shell_quote};

/// An additional attribute of the record: the fencing token of the last term whose command failed, and its exit code.
const ATTRIBUTE: &str = "lastFailure";
/// This many failed terms in this time need attention, even while the next one lasts.
const MANY: usize = 3;
const RECENT: Duration = Duration::from_secs(600);
/// How long the write of an exit code may take.
const WRITE: Duration = Duration::from_secs(2);

/// Records each fencing token and exit code that is sent, until the sender is dropped. No release waits for it.
pub(crate) fn recorder(store: &StoreOptions, name: &str) -> (UnboundedSender<(u64, u8)>, impl Future<Output = ()>) {
    let (sender, mut failures) = unbounded_channel();
    (sender, async move {
        while let Some((token, code)) = failures.recv().await {
            record(store, name, token, code).await;
        }
    })
}

/// The write is for views alone. It changes no part of the lease, and may be lost.
async fn record(store: &StoreOptions, name: &str, token: u64, code: u8) {
    let Ok(update) = store.update(name).await else { return };
    let update = update.update_expression(format!("SET {ATTRIBUTE} = :failure"));
    let update = update.expression_attribute_values(":failure", AttributeValue::S(format!("{token} {code}")));
    _ = tokio::time::timeout(WRITE, update.condition_expression("attribute_exists(recordVersionNumber)").send()).await;
}

/// Why an election needs attention although no lease is overdue. Only a held record needs the `past` terms.
pub(crate) fn find(record: &LockRecord, past: &[PastTerm]) -> Option<Problem> {
    // It was retired, or an operator knows.
    if record.acquired_at().is_none() || record.pause().is_some() {
        return None;
    }
    let is_failure = |reason| matches!(reason, Some(EndReason::WorkFailed | EndReason::Unresponsive));
    let failed = past.iter().filter(|term| !term.is_released || is_failure(term.end_reason));
    let with_code = |token| exit_code(record, token).map(|code| format!(" with exit code {code}")).unwrap_or_default();
    let is_recent = |term: &&PastTerm| {
        let time = term.ended_at.as_deref().or(term.acquired_at.as_deref());
        time.is_some_and(|time| ms_since(time).is_none_or(|age| age < millis(RECENT)))
    };
    if record.is_released() {
        let token = record.fencing_token();
        // The record format gives this version to the release that another process writes for a dead leader.
        let has_crashed = record.version().ends_with("-released") && record.candidate_name().is_some();
        let has_failed = has_crashed || exit_code(record, token).is_some() || is_failure(record.end_reason());
        if !has_failed {
            return None;
        }
        let what = format!("The last term failed{}{}, and no process leads", with_code(token), when_ended(record));
        let advice = format!("Read the log of {}. {}", title_of(record), restart_or_retire(record.key().partition()));
        return Some(Problem::with_advice(what, advice));
    }
    let recent: Vec<_> = failed.filter(is_recent).collect();
    let last = recent.last().filter(|_| recent.len() >= MANY)?;
    let owner = if last.owner == record.owner() { title_of(record) } else { last.owner.clone() };
    let (number, time, code) = (recent.len(), format_duration(RECENT), with_code(last.fencing_token));
    Some(Problem::with_advice(format!("{number} terms failed in {time}, the last on {owner}{code}"), "Read its log."))
}

/// Such as ` (4 min ago)`, if a released record has the time of its release.
pub(super) fn when_ended(record: &LockRecord) -> String {
    let Some(ms) = record.ended_at().and_then(ms_since) else { return String::new() };
    format!(" ({})", ago(Duration::from_millis(ms)))
}

/// The advice for an election or a crontab that has no leader.
pub(crate) fn restart_or_retire(name: &str) -> String {
    format!("Start a candidate, or run `retire {}` if it is no longer used.", shell_quote(name))
}

/// The same with the history in the table. Locks have none, and a role need not have access to it.
pub(crate) async fn read_problem(locks: &LockClient, record: &LockRecord) -> Option<String> {
    record.candidate_name()?;
    // Recent failures came before the present term. So a leader that is old enough, or one of the first, needs no read.
    let is_old = record.acquired_at().and_then(ms_since).is_some_and(|age| age >= millis(RECENT));
    let is_early = record.fencing_token().is_some_and(|token| token <= MANY as u64);
    if record.is_released() || is_old || is_early {
        return find(record, &[]).map(|problem| problem.to_string());
    }
    find(record, &locks.past_terms(record.key()).await.unwrap_or_default()).map(|problem| problem.to_string())
}

fn exit_code(record: &LockRecord, term: Option<u64>) -> Option<u8> {
    let (token, code) = record.attributes().get(ATTRIBUTE)?.as_s().ok()?.split_once(' ')?;
    code.parse().ok().filter(|_| token.parse().ok() == term)
}
