//! `history`: who led an election, for how long, and why it ended.
//!
//! An election keeps its last 50 terms. Of a lock, only the last holder is known.

use std::time::Duration;

use dynamo_elector::{LockRecord, ReleaseOutcome};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::status::{RecordOptions, find};
use crate::connect::{StoreOptions, connect};
use crate::output::{Output, ago, ms_between, ms_since, span};
use crate::view::Term;
use crate::view::record::Record;

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &RecordOptions) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    let (record, past) = (find(&locks, options).await?, locks.past_terms(options.name.as_str()).await?);
    // Elections of old releases name no candidate either, but have a history.
    let is_lock = past.len() <= 1 && record.as_ref().is_some_and(|record| Record::new(record, store).is_lock);
    // The next leader will record it, and may have done so just now.
    let second = |time: Option<&str>| time.and_then(|time| time.get(..19).map(str::to_owned));
    let is_past = |record: &LockRecord| {
        let latest = past.last().map(|term| (term.fencing_token, second(term.acquired_at.as_deref())));
        latest == Some((record.fencing_token(), second(record.acquired_at())))
    };
    let latest = record.filter(|record| !record.is_released() && !is_past(record)).map(|record| Term {
        ended: record.is_expired().then(|| record.unchanged_for()),
        release: record.is_expired().then_some(ReleaseOutcome::Expired),
        ..Term::new(record.owner(), record.fencing_token(), record.acquired_at().map(str::to_owned))
    });
    let terms: Vec<Term> = latest.into_iter().chain(past.iter().rev().map(Term::recorded)).collect();
    if output.json {
        let terms: Value = measured(&terms).map(document).collect();
        output.document(&json!({ "name": options.name.as_str(), "is_lock": is_lock, "terms": terms }))?;
    } else if terms.is_empty() {
        output.note(&format!("no process has led {}", options.name.as_str()));
    } else if is_lock {
        let rows = measured(&terms)
            .map(|term| row(term, true))
            .map(|[token, by, at, time, end, _]| [token, by, at, time, end]);
        output.table(["TOKEN", "HOLDER", "ACQUIRED", "HELD FOR", "END"], rows.collect())?;
        output.note("this is a lock: the table keeps only its last holder, and not the result of its work");
    } else {
        let header = ["TOKEN", "LEADER", "ELECTED", "LED FOR", "END", "THEN NO LEADER FOR"];
        output.table(header, measured(&terms).map(|term| row(term, false)).collect())?;
    }
    Ok(0)
}

/// A term, for how many milliseconds it lasted, and for how many no process led after it.
type Measured<'a> = (&'a Term, Option<u64>, Option<u64>);

fn measured(terms: &[Term]) -> impl Iterator<Item = Measured<'_>> {
    let time = |text: &Option<String>| text.as_deref().and_then(|text| text.parse::<Timestamp>().ok());
    let between = |from: Option<Timestamp>, until: Option<Timestamp>| Some(ms_between(from?, until?));
    let mut next = Some(Timestamp::now());
    terms.iter().map(move |term| {
        let (began, ended) = (time(&term.acquired_at), time(&term.ended_at));
        let next = std::mem::replace(&mut next, began);
        (term, between(began, if term.ended.is_some() { ended } else { next }), between(ended, next))
    })
}

fn document((term, led_ms, no_leader_ms): Measured<'_>) -> Value {
    json!({
        "fencing_token": term.fencing_token, "owner": term.owner, "acquired_at": term.acquired_at,
        "ended_at": term.ended_at, "is_leader": term.ended.is_none(),
        "is_released": term.release == Some(ReleaseOutcome::Released), "end_reason": term.end_reason,
        "led_ms": led_ms, "no_leader_ms": no_leader_ms,
    })
}

fn row((term, led_ms, no_leader_ms): Measured<'_>, is_lock: bool) -> [String; 6] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let time = |ms: Option<u64>| or_dash(ms.map(|ms| span(Duration::from_millis(ms))));
    let elected = term.acquired_at.as_deref().and_then(ms_since);
    let end = term.end().map_or_else(|| if is_lock { "holds it" } else { "leads" }.to_owned(), |end| end.text(is_lock));
    [
        or_dash(term.fencing_token.map(|token| token.to_string())),
        term.owner.clone(),
        or_dash(elected.map(|ms| ago(Duration::from_millis(ms)))),
        time(led_ms),
        end,
        time(no_leader_ms),
    ]
}
