//! Records the exit codes of failed terms for `run`, and decides when failed terms need an operator's attention.

use std::time::Duration;

use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{EndReason, LockClient, LockRecord, PastTerm};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::problem::Problem;
use super::process_title::title_of;
use crate::connect::StoreOptions;
use crate::output::{ago, format_duration, millis, ms_since, shell_quote};

/// An additional attribute of the record. It holds the fencing token and the exit code of the last term whose command
/// failed.
const ATTRIBUTE: &str = "lastFailure";
/// This many failed terms within [`FAILURE_WINDOW`] need attention, even if a process leads at the moment.
const FAILURE_THRESHOLD: usize = 3;
const FAILURE_WINDOW: Duration = Duration::from_secs(600);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a sender for the fencing tokens and exit codes of failed terms, and a future that writes them to the record
/// until the sender is dropped. The channel keeps these writes from delaying the release of a lease.
pub(crate) fn recorder(store: &StoreOptions, name: &str) -> (UnboundedSender<(u64, u8)>, impl Future<Output = ()>) {
    let (sender, mut failures) = unbounded_channel();
    let writer = async move {
        while let Some((token, code)) = failures.recv().await {
            write_exit_code(store, name, token, code).await;
        }
    };
    (sender, writer)
}

/// Errors are ignored, because the exit code is only displayed, and is no part of the lease.
async fn write_exit_code(store: &StoreOptions, name: &str, token: u64, code: u8) {
    let Ok(update) = store.update(name).await else { return };
    let update = update
        .update_expression(format!("SET {ATTRIBUTE} = :failure"))
        .expression_attribute_values(":failure", AttributeValue::S(format!("{token} {code}")))
        .condition_expression("attribute_exists(recordVersionNumber)");
    _ = tokio::time::timeout(WRITE_TIMEOUT, update.send()).await;
}

/// Describes the failed terms of an election, if they need attention. `past` is used only if the record is held.
pub(crate) fn find_problem(record: &LockRecord, past: &[PastTerm]) -> Option<Problem> {
    // An operator has retired or paused the election, so no leader is expected.
    if record.acquired_at().is_none() || record.pause().is_some() {
        return None;
    }
    if record.is_released() { last_term_failure(record) } else { repeated_failures(record, past) }
}

fn last_term_failure(record: &LockRecord) -> Option<Problem> {
    let token = record.fencing_token();
    // The version has this suffix if another process has released the record on behalf of a dead leader.
    let has_crashed = record.version().ends_with("-released") && record.candidate_name().is_some();
    let has_failed = has_crashed || exit_code(record, token).is_some() || is_failure(record.end_reason());
    if !has_failed {
        return None;
    }

    let code = exit_code_text(record, token);
    let what = format!("The last term failed{code}{}, and no process leads", when_ended(record));
    let advice = format!("Read the log of {}. {}", title_of(record), advice_without_leader(record));
    Some(Problem::with_advice(what, advice))
}

fn repeated_failures(record: &LockRecord, past: &[PastTerm]) -> Option<Problem> {
    let has_failed = |term: &&PastTerm| !term.is_released || is_failure(term.end_reason);
    let is_recent = |term: &&PastTerm| {
        let time = term.ended_at.as_deref().or(term.acquired_at.as_deref());
        time.is_some_and(|time| ms_since(time).is_none_or(|age| age < millis(FAILURE_WINDOW)))
    };
    let failures: Vec<_> = past.iter().filter(has_failed).filter(is_recent).collect();
    if failures.len() < FAILURE_THRESHOLD {
        return None;
    }

    let last = failures.last()?;
    let owner = if last.owner == record.owner() { title_of(record) } else { last.owner.clone() };
    let code = exit_code_text(record, last.fencing_token);
    let what =
        format!("{} terms failed in {}, the last on {owner}{code}", failures.len(), format_duration(FAILURE_WINDOW));
    Some(Problem::with_advice(what, "Read its log."))
}

fn is_failure(reason: Option<EndReason>) -> bool {
    matches!(reason, Some(EndReason::WorkFailed | EndReason::Unresponsive))
}

/// Like [`find_problem`], but reads the history of terms from the table if it is needed. A failed read counts as an
/// empty history, because the IAM role may have no access to the history. Returns `None` for plain locks.
pub(crate) async fn read_problem(locks: &LockClient, record: &LockRecord) -> Option<String> {
    record.candidate_name()?;

    // The history can't contain enough recent failures if the current term has outlasted the window, or if too few
    // terms came before it.
    let is_old_term = record.acquired_at().and_then(ms_since).is_some_and(|age| age >= millis(FAILURE_WINDOW));
    let is_early_term = record.fencing_token().is_some_and(|token| token <= FAILURE_THRESHOLD as u64);
    let past = if record.is_released() || is_old_term || is_early_term {
        Vec::new()
    } else {
        locks.past_terms(record.key()).await.unwrap_or_default()
    };
    find_problem(record, &past).map(|problem| problem.to_string())
}

/// The age of the record's release, such as ` (4 min ago)`. Empty if the record has no such timestamp.
pub(super) fn when_ended(record: &LockRecord) -> String {
    let Some(ms) = record.ended_at().and_then(ms_since) else { return String::new() };
    format!(" ({})", ago(Duration::from_millis(ms)))
}

/// The advice for an election whose record is released. After a recent failure the candidates are probably backing off,
/// so another candidate would not help, and `retire` would hide the failure.
pub(crate) fn advice_without_leader(record: &LockRecord) -> String {
    let has_failed = is_failure(record.end_reason()) || exit_code(record, record.fencing_token()).is_some();
    let is_recent = record.ended_at().and_then(ms_since).is_some_and(|age| age < millis(FAILURE_WINDOW));
    if has_failed && is_recent {
        return "The work fails, and each candidate that still runs tries again after a backoff.".to_owned();
    }
    restart_or_retire(record.key().partition())
}

/// The advice for an election or a crontab that has no leader.
pub(crate) fn restart_or_retire(name: &str) -> String {
    format!("Start a candidate, or run `retire {}` if it is no longer used.", shell_quote(name))
}

/// The exit code in the record, if that code belongs to the term with this fencing token.
fn exit_code(record: &LockRecord, fencing_token: Option<u64>) -> Option<u8> {
    let (token, code) = record.attributes().get(ATTRIBUTE)?.as_s().ok()?.split_once(' ')?;
    if token.parse().ok() != fencing_token {
        return None;
    }
    code.parse().ok()
}

fn exit_code_text(record: &LockRecord, fencing_token: Option<u64>) -> String {
    exit_code(record, fencing_token).map(|code| format!(" with exit code {code}")).unwrap_or_default()
}
