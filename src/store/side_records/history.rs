//! The history of an election: its ended terms, stored as text in a side record.

use super::text_record::{Content, TextKind, TextRecord, TextWrite, Versioned};
use crate::error::Error;
use crate::protocol::{Consistency, EndReason, Urgency, Version};
use crate::store::client::Store;
use crate::store::error_text::truncated;
use crate::store::format::fields::{RecordFields, TokenChange};
use crate::store::format::key::Key;
use crate::store::format::record::LockRecord;
use crate::store::format::recorded_end::end_reason;

/// How many characters of an owner name are kept.
const MAX_OWNER: usize = 100;
/// Stands for an unknown value in a line of the history.
const UNKNOWN: &str = "-";
/// Stands for the end reason of a term whose leader did not release the lease.
const EXPIRED: &str = "expired";
/// Stands for the end reason of a term whose lease was released for an unknown reason.
const RELEASED: &str = "released";

/// A term that has ended, from the [history](crate::LockClient::past_terms) of an election.
///
/// Its times are in UTC, and come from the leaders' wall clocks. Show them to people, but don't base decisions on them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct PastTerm {
    /// `None` if a third-party client held the record.
    pub fencing_token: Option<u64>,
    /// The first 100 characters of the leader's owner name.
    pub owner: String,
    /// When the leader was elected, such as `2026-12-01T01:30:00.123Z`.
    pub acquired_at: Option<String>,
    /// When the leader's work stopped, or when the leader was forced to stop. If the leader did not release the lease
    /// itself, this is when it sent its last heartbeat, and its work may have gone on for up to a lease. `None` if the
    /// next leader started too late to see a heartbeat.
    pub ended_at: Option<String>,
    /// Whether the leader released the lease. It is `false` if the leader crashed or lost its network, or if its work
    /// did not stop in time. In those cases the lease expired, or was
    /// [released on behalf of the dead process](crate::LockClient::release_from_file).
    pub is_released: bool,
    /// Why the leader released the lease. `None` if the lease was not released, if an operator or a third-party client
    /// released it, or if this version of the crate does not know the reason.
    pub end_reason: Option<EndReason>,
}

impl PastTerm {
    /// The history entry for the latest term in `record`, assuming that this term is over. `None` if the record shows a
    /// claim that was taken back.
    pub(crate) fn of(record: &LockRecord) -> Option<Self> {
        if record.is_withdrawn {
            return None;
        }

        Some(Self {
            fencing_token: record.fencing_token(),
            owner: truncated(record.owner(), MAX_OWNER),
            acquired_at: record.acquired_at().and_then(in_millis),
            ended_at: record.ended_at().and_then(in_millis),
            is_released: record.is_released() && !record.is_crashed,
            end_reason: record.end_reason(),
        })
    }

    /// The history entry of a holder that has released its lease with these `fields`. `None` if the fields have no end,
    /// or if the holder's claim was taken back.
    pub(crate) fn of_holder(fields: &RecordFields, fencing_token: u64) -> Option<Self> {
        let end = fields.end.as_ref()?;
        let end_reason = end.reason?;
        let fencing_token = match fields.token_change {
            TokenChange::Set => Some(fencing_token),
            TokenChange::Keep | TokenChange::Forget => None,
        };

        Some(Self {
            fencing_token,
            owner: truncated(&fields.owner, MAX_OWNER),
            acquired_at: in_millis(&fields.acquired_at),
            ended_at: in_millis(&end.at),
            is_released: true,
            end_reason: Some(end_reason),
        })
    }

    /// Uses `time`, at which the leader was last known to be alive, as the end of the term, unless the leader has
    /// recorded an end itself.
    pub(crate) fn was_alive_at(&mut self, time: &str) {
        if self.ended_at.is_none() {
            self.ended_at = in_millis(time);
        }
    }

    /// Whether both entries describe the same term.
    fn is_same(&self, other: &Self) -> bool {
        // The fencing token alone is not enough, because fencing tokens may start again after a record was deleted.
        let has_same_start = self.fencing_token == other.fencing_token
            && self.acquired_at == other.acquired_at
            && self.owner == other.owner;

        // Third-party clients store neither a fencing token nor a time of acquisition, so only the end tells their
        // terms apart.
        has_same_start && (self.acquired_at.is_some() || self.ended_at == other.ended_at)
    }

    /// Formats the term as a line of the history, including the line break before it.
    fn line(&self) -> String {
        let fencing_token = self.fencing_token.map_or_else(|| UNKNOWN.to_owned(), |number| number.to_string());
        let acquired_at = self.acquired_at.as_deref().unwrap_or(UNKNOWN);
        let ended_at = self.ended_at.as_deref().unwrap_or(UNKNOWN);
        let end = if self.is_released { self.end_reason.map_or(RELEASED, EndReason::as_str) } else { EXPIRED };

        format!("\n{fencing_token} {acquired_at} {ended_at} {end} {}", self.owner)
    }

    /// Parses a line of the history. `None` if the line is damaged.
    fn parse(line: &str) -> Option<Self> {
        // The owner name comes last, because it may contain spaces.
        let mut words = line.splitn(5, ' ');
        let fencing_token = match unless_unknown(words.next()?) {
            Some(digits) => Some(digits.parse().ok()?),
            None => None,
        };
        let acquired_at = unless_unknown(words.next()?);
        let ended_at = unless_unknown(words.next()?);
        let end = unless_unknown(words.next()?)?;
        let owner = words.next()?;

        Some(Self {
            fencing_token,
            owner: truncated(owner, MAX_OWNER),
            acquired_at: acquired_at.map(str::to_owned),
            ended_at: ended_at.map(str::to_owned),
            is_released: end != EXPIRED,
            end_reason: end_reason(end),
        })
    }
}

fn unless_unknown(word: &str) -> Option<&str> {
    if word == UNKNOWN { None } else { Some(word) }
}

/// Rewrites a UTC timestamp with exactly three decimals, because the clocks of different machines do not agree more
/// closely. `None` if `time` is not such a timestamp.
fn in_millis(time: &str) -> Option<String> {
    let time = time.strip_suffix('Z')?;
    let is_time_byte = |byte: u8| byte.is_ascii_digit() || b"-:.T".contains(&byte);
    let is_time = (19..=30).contains(&time.len()) && time.bytes().all(is_time_byte);
    if !is_time {
        return None;
    }

    let (up_to_seconds, fraction) = time.split_once('.').unwrap_or((time, ""));
    Some(format!("{up_to_seconds}.{fraction:0<3.3}Z"))
}

/// How many terms are kept.
const MAX_TERMS: usize = 50;
/// The limit for the text and the key together. With its other attributes, the item then stays below 4 KB. A larger
/// item would cost another write unit in every write.
const MAX_BYTES: usize = 3_600;

/// The ended terms of one election, the newest term last. The stored text has the number of the format in its first
/// line, and one term in each further line.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The version of the record, which the next write replaces. `None` if there is no record yet.
    version: Option<Version>,
    terms: Vec<PastTerm>,
}

impl Content for History {
    const KIND: TextKind = TextKind::History;
    const FORMAT: u64 = 1;

    fn format_of(text: &str) -> Result<u64, String> {
        let first = text.split('\n').next().unwrap_or_default();
        first.parse().map_err(|_| format!("the line {:?} is not a number", truncated(first, 100)))
    }

    fn decode(text: &str) -> Result<Self, String> {
        let parse_term =
            |line| PastTerm::parse(line).ok_or_else(|| format!("the line {:?} is not a term", truncated(line, 100)));
        let terms = text.split('\n').skip(1).map(parse_term).collect::<Result<_, _>>()?;
        Ok(Self { version: None, terms })
    }

    /// Encodes as many of the latest terms as [`MAX_TERMS`] and [`MAX_BYTES`] allow.
    fn encode(&self, key: &Key) -> Result<String, String> {
        let key_bytes = key.partition().len() + key.sort_value().map_or(0, str::len);
        let mut bytes_left = MAX_BYTES.saturating_sub(key_bytes);

        // The lines are collected backwards, so that the oldest terms are left out.
        let mut lines = Vec::new();
        for term in self.terms.iter().rev().take(MAX_TERMS) {
            let line = term.line();
            if line.len() > bytes_left {
                break;
            }
            bytes_left -= line.len();
            lines.push(line);
        }
        lines.push(Self::FORMAT.to_string());

        lines.reverse();
        Ok(lines.concat())
    }
}

impl History {
    /// The history in the record under `key`, which is empty if there is no record.
    fn of(record: Option<TextRecord>, key: &Key) -> Result<Self, Error> {
        let Some(record) = record else { return Ok(Self::default()) };
        let Versioned { version, content } = record.decode::<Self>(key)?;
        Ok(Self { version: Some(version), ..content })
    }

    /// Inserts a term by its time of acquisition, because an earlier term may be reported after a later term. Returns
    /// `false` if the history already has the term.
    pub(crate) fn add(&mut self, term: PastTerm) -> bool {
        if self.terms.iter().any(|known| known.is_same(&term)) {
            return false;
        }

        let is_earlier = |known: &PastTerm| term.acquired_at.is_none() || known.acquired_at <= term.acquired_at;
        let place = self.terms.iter().rposition(is_earlier).map_or(0, |last| last + 1);
        self.terms.insert(place, term);
        true
    }

    /// The terms, the newest term last.
    pub(crate) fn into_terms(self) -> Vec<PastTerm> {
        self.terms
    }
}

impl Store {
    /// Reads the history of the election under `key`.
    pub(crate) async fn read_history(&self, key: &Key, consistency: Consistency) -> Result<History, Error> {
        let key = key.terms();
        let record = self.read_text(&key, History::KIND, consistency).await?;
        History::of(record, &key)
    }

    /// Replaces the history that was read. If another write came first, the inner `Err` has the stored history.
    pub(crate) async fn write_history(
        &self,
        key: &Key,
        history: &History,
        version: &Version,
        owner: &str,
    ) -> Result<Result<(), History>, Error> {
        let key = key.terms();
        let content = history.text(&key)?;
        let write = TextWrite { version, replaces: history.version.as_ref(), owner, content: &content };

        match self.write_text(&key, History::KIND, &write, Urgency::Low).await? {
            Ok(()) => Ok(Ok(())),
            Err(stored) => History::of(stored, &key).map(Err),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn times_are_in_milliseconds() {
        for (time, expected) in [
            ("2026-12-01T01:30:00.123456789Z", Some("2026-12-01T01:30:00.123Z")),
            ("2026-12-01T01:30:00.1Z", Some("2026-12-01T01:30:00.100Z")),
            ("2026-12-01T01:30:00Z", Some("2026-12-01T01:30:00.000Z")),
            ("2026-12-01 01:30:00Z", None),
            ("yesterday", None),
            ("", None),
        ] {
            assert_eq!(in_millis(time).as_deref(), expected, "{time}");
        }
    }

    fn key() -> Key {
        Key::new("job#terms")
    }

    fn term(number: u64) -> PastTerm {
        let time = |second| Some(format!("2026-12-01T01:{:02}:{second:02}.000Z", number % 60));
        PastTerm {
            fencing_token: Some(number),
            owner: format!("web-{number}"),
            acquired_at: time(0),
            ended_at: time(30),
            is_released: true,
            end_reason: Some(EndReason::HandedOff),
        }
    }

    fn history(numbers: impl IntoIterator<Item = u64>) -> History {
        let mut history = History::default();
        numbers.into_iter().for_each(|number| _ = history.add(term(number)));
        history
    }

    fn parse(text: &str) -> Result<History, Error> {
        History::of(Some(TextRecord { version: Version::new("v"), content: text.to_owned() }), &key())
    }

    #[test]
    fn terms_are_kept_once_and_in_order() {
        let history = history([1, 3, 2, 3, 1]);
        assert_eq!(history.into_terms(), [term(1), term(2), term(3)]);
    }

    #[test]
    fn text_has_latest_terms_that_fit() {
        let terms = |history: &History, key: &Key| parse(&history.text(key).unwrap()).unwrap().into_terms();
        let all = history(0..60);
        let kept = terms(&all, &key());
        assert!(kept.len() >= 40 && kept.last() == Some(&term(59)), "{} terms", kept.len());
        assert!(all.text(&key()).unwrap().len() + key().partition().len() <= MAX_BYTES);
        let long = Key::new("x".repeat(2_000));
        assert!((10..30).contains(&terms(&all, &long).len()));
        assert!(terms(&all, &Key::new("x".repeat(2_048)).sort("y".repeat(1_024))).len() < 10);
    }

    #[test]
    fn damaged_and_newer_texts_have_typed_errors() {
        let kind = |text: &str| parse(text).unwrap_err().kind();
        for text in ["", "x", "1\n", "1\n7", "1\nx - - released web", "1\n7 - - -"] {
            assert_eq!(kind(text), ErrorKind::MalformedRecord, "{text:?}");
        }
        assert_eq!(kind("2\nwhatever"), ErrorKind::NewerFormat);
        let unknown = parse("1\n7 - - promoted web 1").unwrap().into_terms().remove(0);
        assert_eq!((unknown.owner.as_str(), unknown.is_released, unknown.end_reason), ("web 1", true, None));
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "(1|2|\\PC{0,3})(\n[0-9-]{0,3} - \\PC{0,9} [a-z_]{0,9} \\PC{0,20}){0,3}") {
            if let Ok(history) = parse(&text) {
                let again = parse(&history.text(&key()).unwrap()).unwrap();
                prop_assert_eq!(again.into_terms(), history.into_terms());
            }
        }
    }
}
