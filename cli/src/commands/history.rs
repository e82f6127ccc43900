//! `history`: prints who led an election, for how long, and why each term ended.
//!
//! The table keeps the last 50 terms of an election, but only the last holder of a lock.

use std::time::Duration;

use dynamo_elector::{LockRecord, PastTerm, ReleaseOutcome};
use serde_json::{Value, json};

use super::status::{STILL_UNKNOWN, StatusOptions, read_record};
use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::output::{Output, ago, millis};
use crate::view::Term;
use crate::view::liveness::{Liveness, RecordRead, WatchPolicy};
use crate::view::non_election_names::hint_at_other_kind;
use crate::view::record::RecordView;
use crate::view::same_name::hint_at_working_group;
use crate::view::terms::{CurrentLeadership, reconcile};

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &StatusOptions) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    let name = options.name.as_str();
    let read = read_record(&locks, options, WatchPolicy::IN_DOUBT).await?;
    let liveness = read.liveness();
    let past_terms = locks.past_terms(name).await?;

    // An election's record may lack the candidate name, and then looks like a lock's. But an election has a history.
    let is_lock = past_terms.len() <= 1 && RecordView::from_read(&read, name).is_lock;
    let terms = all_terms(&read, &past_terms);

    if output.json {
        let terms: Value = terms.iter().map(term_json).collect();
        output.document(&json!({ "name": name, "is_lock": is_lock, "terms": terms }))?;
    } else if terms.is_empty() {
        let hint = hint_at_other_kind(&locks, name).await;
        let finding = match read.record {
            Some(_) => format!("no term of {name} is recorded"),
            None => format!("no process has led {name}"),
        };
        output.note(&hint.unwrap_or(finding));
    } else if is_lock {
        print_lock_table(output, &terms)?;
    } else {
        print_election_table(output, &terms)?;
    }

    if read.record.is_none() && terms.is_empty() {
        return Ok(exit::NO_SUCH_NAME);
    }
    if !is_lock
        && liveness.is_vacant()
        && let Some(hint) = hint_at_working_group(&locks, name).await
    {
        output.note(&hint);
        return Ok(exit::FINDINGS);
    }
    if liveness == Liveness::Unknown {
        output.note(STILL_UNKNOWN);
        return Ok(exit::UNKNOWN);
    }
    Ok(0)
}

/// Returns the term in the election's record followed by the past terms, newest first.
fn all_terms(read: &RecordRead, past_terms: &[PastTerm]) -> Vec<Term> {
    let record = read.record.as_deref();
    let liveness = read.liveness();

    // The next leader adds the record's term to the history, and may have done so since the record was read.
    let mut terms = Vec::new();
    if !record.is_some_and(|record| is_in_history(record, past_terms)) {
        terms.extend(Term::from_read(read));
    }
    terms.extend(past_terms.iter().rev().map(Term::recorded));

    let fencing_token = record.and_then(LockRecord::fencing_token);
    reconcile(&mut terms, CurrentLeadership { liveness, fencing_token, age: Duration::ZERO });

    // The history has no candidate names, but the record has that of its own holder.
    if let Some(record) = record {
        for term in terms.iter_mut().filter(|term| term.owner == record.owner()) {
            term.candidate_name = record.candidate_name().map(str::to_owned);
        }
    }
    terms
}

/// Whether `past_terms` has an entry with the record's fencing token and start time.
fn is_in_history(record: &LockRecord, past_terms: &[PastTerm]) -> bool {
    let is_same_term = |term: &PastTerm| {
        term.fencing_token == record.fencing_token()
            && whole_seconds(term.acquired_at.as_deref()) == whole_seconds(record.acquired_at())
    };

    if record.fencing_token().is_some() {
        past_terms.iter().any(is_same_term)
    } else {
        // Third-party clients write neither fencing tokens nor times, so all their terms match. Only the latest entry
        // can be the record's term.
        past_terms.last().is_some_and(is_same_term)
    }
}

/// Cuts an RFC 3339 timestamp off after its seconds.
fn whole_seconds(timestamp: Option<&str>) -> Option<&str> {
    timestamp?.get(.."2026-12-01T00:00:00".len())
}

fn term_json(term: &Term) -> Value {
    let led = if term.is_alive && !term.is_time_doubtful { Some(term.began_ago) } else { term.recorded_length() };
    let gap = if term.ended_at.is_some() { term.gap } else { None };
    json!({
        "fencing_token": term.fencing_token,
        "owner": term.owner,
        "acquired_at": term.acquired_at,
        "ended_at": term.ended_at,
        "is_leader": term.is_alive,
        "is_released": term.release == Some(ReleaseOutcome::Released),
        "end_reason": term.end_reason,
        "led_ms": led.map(millis),
        "no_leader_ms": gap.map(millis),
    })
}

fn print_lock_table(output: Output, terms: &[Term]) -> anyhow::Result<()> {
    let row_without_gap = |term| {
        let [token, holder, acquired, length, end, _gap] = row(term, true);
        [token, holder, acquired, length, end]
    };
    output.table(["TOKEN", "HOLDER", "ACQUIRED", "HELD FOR", "END"], terms.iter().map(row_without_gap).collect())?;

    output.note("this is a lock: the table keeps only its last holder, and not the result of its work");
    Ok(())
}

fn print_election_table(output: Output, terms: &[Term]) -> anyhow::Result<()> {
    let header = ["TOKEN", "LEADER", "ELECTED", "LED FOR", "END", "GAP"];
    output.table(header, terms.iter().map(|term| row(term, false)).collect())?;

    if terms.iter().any(|term| term.is_time_doubtful && term.acquired_at.is_some()) {
        output.note("the leaders' clocks disagree, so some times are unknown: `doctor` on each host shows its offset");
    }
    Ok(())
}

fn row(term: &Term, is_lock: bool) -> [String; 6] {
    let dash = || "-".to_owned();
    let token = term.fencing_token.map_or_else(dash, |token| token.to_string());
    let elected = match term.acquired_at {
        None => dash(),
        Some(_) if term.is_time_doubtful => "unknown".to_owned(),
        Some(_) => ago(term.began_ago),
    };
    let length = if term.acquired_at.is_some() { term.length() } else { dash() };
    [token, term.title(), elected, length, term.outcome(is_lock), term.gap_text()]
}
