//! `history`: who led an election, for how long, and why it ended.

use std::time::Duration;

use dynamo_elector::{EndReason, LockRecord, PastTerm};
use jiff::Timestamp;
use serde::Serialize;

use super::status::{RecordOptions, find};
use crate::connect::{StoreOptions, connect};
use crate::output::{Output, ago, span};
use crate::view::record::{Record, ms_between, ms_since};

#[derive(Serialize)]
struct History<'a> {
    name: &'a str,
    /// The newest one first. That of the present leader has no end.
    terms: Vec<Term>,
}

#[derive(Serialize)]
struct Term {
    fencing_token: Option<u64>,
    owner: String,
    acquired_at: Option<String>,
    ended_at: Option<String>,
    is_leader: bool,
    is_released: bool,
    end_reason: Option<EndReason>,
    /// Until now for the present leader.
    led_ms: Option<u64>,
    /// How long nobody led after this term: until the next one, or until now.
    no_leader_ms: Option<u64>,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &RecordOptions) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    let (record, past) = (find(&locks, options).await?, locks.past_terms(&options.name).await?);
    // The next leader will record it, and may have done so just now.
    let second = |time: Option<&str>| time.and_then(|time| time.get(..19).map(str::to_owned));
    let is_past = |record: &LockRecord| {
        let latest = past.last().map(|term| (term.fencing_token, second(term.acquired_at.as_deref())));
        latest == Some((record.fencing_token(), second(record.acquired_at())))
    };
    let latest = record.filter(|record| !record.is_released() && !is_past(record)).map(|record| {
        let is_leader = Record::new(&record, store).leader.is_some();
        Term::latest(&record, is_leader)
    });
    let mut terms: Vec<Term> = latest.into_iter().chain(past.into_iter().rev().map(Term::past)).collect();
    measure(&mut terms);
    if output.json {
        output.document(&History { name: &options.name, terms })?;
    } else if terms.is_empty() {
        output.note(&format!("no process has led {}", options.name));
    } else {
        let header = ["TOKEN", "LEADER", "ELECTED", "LED FOR", "END", "THEN NO LEADER FOR"];
        output.table(header, terms.iter().map(Term::row).collect())?;
    }
    Ok(0)
}

/// Adds what depends on the next term.
fn measure(terms: &mut [Term]) {
    let time = |text: &Option<String>| text.as_deref().and_then(|text| text.parse::<Timestamp>().ok());
    let between = |from: Option<Timestamp>, until: Option<Timestamp>| Some(ms_between(from?, until?));
    let now = Some(Timestamp::now());
    let mut next = now;
    for term in terms {
        let began = time(&term.acquired_at);
        let ended = if term.is_leader { now } else { time(&term.ended_at) };
        term.led_ms = between(began, ended);
        term.no_leader_ms = between(ended, next).filter(|_| !term.is_leader);
        next = began;
    }
}

impl Term {
    fn past(term: PastTerm) -> Self {
        Self {
            fencing_token: term.fencing_token,
            owner: term.owner,
            acquired_at: term.acquired_at,
            ended_at: term.ended_at,
            is_leader: false,
            is_released: term.is_released,
            end_reason: term.end_reason,
            led_ms: None,
            no_leader_ms: None,
        }
    }

    fn latest(record: &LockRecord, is_leader: bool) -> Self {
        Self {
            fencing_token: record.fencing_token(),
            owner: record.owner().to_owned(),
            acquired_at: record.acquired_at().map(str::to_owned),
            ended_at: None,
            is_leader,
            is_released: false,
            end_reason: None,
            led_ms: None,
            no_leader_ms: None,
        }
    }

    fn row(&self) -> [String; 6] {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let time = |ms: Option<u64>| or_dash(ms.map(|ms| span(Duration::from_millis(ms))));
        let elected = self.acquired_at.as_deref().and_then(ms_since);
        let end = match self.end_reason {
            _ if self.is_leader => "leads".to_owned(),
            Some(reason) => reason.as_str().replace('_', " "),
            None if self.is_released => "released by another".to_owned(),
            None => "crashed or cut off".to_owned(),
        };
        [
            or_dash(self.fencing_token.map(|token| token.to_string())),
            self.owner.clone(),
            or_dash(elected.map(|ms| ago(Duration::from_millis(ms)))),
            time(self.led_ms),
            end,
            time(self.no_leader_ms),
        ]
    }
}
