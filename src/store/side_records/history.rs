//! The history of an election: its ended terms, as text in a record beside its own.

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
/// In place of a value that nobody knows.
const UNKNOWN: &str = "-";
const EXPIRED: &str = "expired";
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
    /// The term that a record shows, as if it was over. `None` if the record shows a claim that was taken back.
    pub(crate) fn of(record: &LockRecord) -> Option<Self> {
        (!record.is_withdrawn).then(|| Self {
            fencing_token: record.fencing_token(),
            owner: truncated(record.owner(), MAX_OWNER),
            acquired_at: record.acquired_at().and_then(in_millis),
            ended_at: record.ended_at().and_then(in_millis),
            is_released: record.is_released() && !record.is_crashed,
            end_reason: record.end_reason(),
        })
    }

    /// The term of a holder that has released its lease. `None` if its claim was taken back.
    pub(crate) fn of_holder(fields: &RecordFields, token: u64) -> Option<Self> {
        let end = fields.end.as_ref()?;
        Some(Self {
            fencing_token: (fields.token_change == TokenChange::Set).then_some(token),
            owner: truncated(&fields.owner, MAX_OWNER),
            acquired_at: in_millis(&fields.acquired_at),
            ended_at: in_millis(&end.at),
            is_released: true,
            end_reason: Some(end.reason?),
        })
    }

    /// Ends the term at its leader's last sign of life, unless that leader has recorded the end itself.
    pub(crate) fn was_alive_at(&mut self, time: &str) {
        if self.ended_at.is_none() {
            self.ended_at = in_millis(time);
        }
    }

    /// Tokens may begin anew after a record was deleted. Third-party clients have neither tokens nor times.
    fn is_same(&self, other: &Self) -> bool {
        (self.fencing_token, &self.acquired_at, &self.owner) == (other.fencing_token, &other.acquired_at, &other.owner)
            && (self.acquired_at.is_some() || self.ended_at == other.ended_at)
    }

    /// Begins with the end of the line before.
    fn line(&self) -> String {
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| UNKNOWN.to_owned());
        let token = self.fencing_token.map_or_else(|| UNKNOWN.to_owned(), |token| token.to_string());
        let end = match self.end_reason {
            _ if !self.is_released => EXPIRED,
            None => RELEASED,
            Some(reason) => reason.as_str(),
        };
        format!("\n{token} {} {} {end} {}", text(&self.acquired_at), text(&self.ended_at), self.owner)
    }

    /// `None` if the line is damaged.
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.splitn(5, ' ');
        let mut known = || words.next().map(|word| Some(word).filter(|word| *word != UNKNOWN));
        let (token, acquired_at, ended_at, end) = (known()?, known()?, known()?, known()??);
        let token = token.map(|token| token.parse().ok());
        Some(Self {
            fencing_token: if token == Some(None) { return None } else { token.flatten() },
            owner: truncated(words.next()?, MAX_OWNER),
            acquired_at: acquired_at.map(str::to_owned),
            ended_at: ended_at.map(str::to_owned),
            is_released: end != EXPIRED,
            end_reason: end_reason(end),
        })
    }
}

/// A time in UTC without its microseconds, on which no two clocks agree. `None` if it is none.
fn in_millis(time: &str) -> Option<String> {
    let is_time = |time: &&str| {
        let is_part = |byte: u8| byte.is_ascii_digit() || b"-:.T".contains(&byte);
        (19..=30).contains(&time.len()) && time.bytes().all(is_part)
    };
    let time = time.strip_suffix('Z').filter(is_time)?;
    let (second, fraction) = time.split_once('.').unwrap_or((time, ""));
    Some(format!("{second}.{fraction:0<3.3}Z"))
}

/// How many terms are kept.
const MAX_TERMS: usize = 50;
/// The size of the text and the key together. With its other attributes, the item then stays below 4 KB: more would
/// cost another write unit each time.
const MAX_BYTES: usize = 3_600;

/// The ended terms of one election, the newest one last: first the number of the format, then one term in each line.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// What the next write replaces. `None`: there is no record yet.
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
        let term =
            |line| PastTerm::parse(line).ok_or_else(|| format!("the line {:?} is not a term", truncated(line, 100)));
        Ok(Self { version: None, terms: text.split('\n').skip(1).map(term).collect::<Result<_, _>>()? })
    }

    /// With as many of the latest terms as the record may have.
    fn encode(&self, key: &Key) -> Result<String, String> {
        let mut left = MAX_BYTES.saturating_sub(key.partition().len() + key.sort_value().map_or(0, str::len));
        let fits = |line: &String| {
            let fits = line.len() <= left;
            left = left.saturating_sub(line.len());
            fits
        };
        let mut kept: Vec<String> =
            self.terms.iter().rev().take(MAX_TERMS).map(PastTerm::line).take_while(fits).collect();
        kept.push(Self::FORMAT.to_string());
        kept.reverse();
        Ok(kept.concat())
    }
}

impl History {
    /// The history in the record under `key`, which is empty if there is no record.
    fn of(record: Option<TextRecord>, key: &Key) -> Result<Self, Error> {
        let Some(record) = record else { return Ok(Self::default()) };
        let Versioned { version, content } = record.decode::<Self>(key)?;
        Ok(Self { version: Some(version), ..content })
    }

    /// Adds a term where it belongs, since that of an earlier leader may come later. `false` if it is known.
    pub(crate) fn add(&mut self, term: PastTerm) -> bool {
        if self.terms.iter().any(|known| known.is_same(&term)) {
            return false;
        }
        let is_earlier = |known: &PastTerm| term.acquired_at.is_none() || known.acquired_at <= term.acquired_at;
        let place = self.terms.iter().rposition(is_earlier).map_or(0, |last| last + 1);
        self.terms.insert(place, term);
        true
    }

    /// The newest one last.
    pub(crate) fn into_terms(self) -> Vec<PastTerm> {
        self.terms
    }
}

impl Store {
    /// Reads the history of the election under `key`.
    pub(crate) async fn read_history(&self, key: &Key, consistency: Consistency) -> Result<History, Error> {
        let key = key.terms();
        History::of(self.read_text(&key, History::KIND, consistency).await?, &key)
    }

    /// Replaces the history that was read. `Err` inside has the one that another write has left.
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
            Err(other) => History::of(other, &key).map(Err),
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
