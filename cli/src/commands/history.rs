//! `history`: who led an election, for how long, and why it ended.
//!
//! An election keeps its last 50 terms. Of a lock, only the last holder is known.

use std::time::Duration;

use dynamo_elector::{LockRecord, PastTerm, ReleaseOutcome};
use serde_json::{Value, json};

use super::status::{STILL_UNKNOWN, StatusOptions, find};
use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::output::{Output, ago, millis};
use crate::view::Term;
use crate::view::liveness::{Liveness, RecordRead, WatchPolicy};
use crate::view::non_election_names::hint_at_other_kind;
use crate::view::record::RecordView;
use crate::view::terms::{CurrentLeadership, reconcile};

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &StatusOptions) -> anyhow::Result<u8> {
    let (locks, name) = (connect(store).await?, options.name.as_str());
    let look = find(&locks, options, WatchPolicy::IN_DOUBT).await?;
    let (record, liveness) = (look.record.as_deref(), look.liveness());
    let past = locks.past_terms(name).await?;
    // Elections of old releases name no candidate either, but have a history.
    let is_lock = past.len() <= 1 && RecordView::from_read(&look, name).is_lock;
    let terms = all_terms(&look, &past);
    if output.json {
        let terms: Value = terms.iter().map(document).collect();
        output.document(&json!({ "name": name, "is_lock": is_lock, "terms": terms }))?;
    } else if terms.is_empty() {
        output.note(&hint_at_other_kind(&locks, name).await.unwrap_or_else(|| format!("no process has led {name}")));
    } else if is_lock {
        let rows = terms.iter().map(|term| row(term, true));
        let rows = rows.map(|[token, by, at, time, end, _]| [token, by, at, time, end]);
        output.table(["TOKEN", "HOLDER", "ACQUIRED", "HELD FOR", "END"], rows.collect())?;
        output.note("this is a lock: the table keeps only its last holder, and not the result of its work");
    } else {
        let header = ["TOKEN", "LEADER", "ELECTED", "LED FOR", "END", "GAP"];
        output.table(header, terms.iter().map(|term| row(term, false)).collect())?;
        if terms.iter().any(|term| term.is_time_doubtful && term.acquired_at.is_some()) {
            output.note(
                "the leaders' clocks disagree, so some times are unknown: `doctor` on each host shows its offset",
            );
        }
    }
    Ok(match liveness {
        _ if record.is_none() && terms.is_empty() => exit::NO_SUCH_NAME,
        Liveness::Unknown => {
            output.note(STILL_UNKNOWN);
            exit::UNKNOWN
        }
        _ => 0,
    })
}

/// The term in the record, and those before it. The latest one comes first.
fn all_terms(look: &RecordRead, past: &[PastTerm]) -> Vec<Term> {
    let (record, liveness) = (look.record.as_deref(), look.liveness());
    // The next leader will record it, and may have done so just now.
    let second = |time: Option<&str>| time.and_then(|time| time.get(..19).map(str::to_owned));
    let is_past = |record: &LockRecord| {
        let start = (record.fencing_token(), second(record.acquired_at()));
        // Third-party clients have neither tokens nor times, so only their last entry can be this term.
        let recent = past.iter().rev().take(if start.0.is_some() { past.len() } else { 1 });
        recent.map(|term| (term.fencing_token, second(term.acquired_at.as_deref()))).any(|known| known == start)
    };
    let latest = Term::from_read(look).filter(|_| !record.is_some_and(is_past));
    let mut terms: Vec<Term> = latest.into_iter().chain(past.iter().rev().map(Term::recorded)).collect();
    let fencing_token = record.and_then(LockRecord::fencing_token);
    reconcile(&mut terms, CurrentLeadership { liveness, fencing_token, age: Duration::ZERO });
    for term in terms.iter_mut().filter(|term| record.is_some_and(|record| record.owner() == term.owner)) {
        term.candidate_name = record.and_then(LockRecord::candidate_name).map(str::to_owned);
    }
    terms
}

fn document(term: &Term) -> Value {
    let led = if term.is_alive && !term.is_time_doubtful { Some(term.began_ago) } else { term.recorded_length() };
    let (led_ms, no_leader_ms) = (led.map(millis), term.ended_at.as_ref().and(term.gap).map(millis));
    json!({
        "fencing_token": term.fencing_token, "owner": term.owner, "acquired_at": term.acquired_at,
        "ended_at": term.ended_at, "is_leader": term.is_alive,
        "is_released": term.release == Some(ReleaseOutcome::Released), "end_reason": term.end_reason,
        "led_ms": led_ms, "no_leader_ms": no_leader_ms,
    })
}

fn row(term: &Term, is_lock: bool) -> [String; 6] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let elected = if term.is_time_doubtful { "unknown".to_owned() } else { ago(term.began_ago) };
    [
        or_dash(term.fencing_token.map(|token| token.to_string())),
        term.title(),
        or_dash(term.acquired_at.as_ref().map(|_| elected)),
        or_dash(term.acquired_at.as_ref().map(|_| term.length())),
        term.outcome(is_lock),
        term.gap_text(),
    ]
}
