//! A term that has ended: from the record that it has left, and as a line of its election's history.

use super::error_text::truncated;
use super::fields::{RecordFields, TokenChange};
use super::record::LockRecord;
use super::recorded_end::end_reason;
use crate::protocol::EndReason;

/// How many characters of an owner name are kept.
const MAX_OWNER: usize = 100;
/// In place of a value that nobody knows.
const UNKNOWN: &str = "-";
const EXPIRED: &str = "expired";
const RELEASED: &str = "released";

/// A term that has ended, from the [history](crate::LockClient::past_terms) of an election.
///
/// Its times are those of the wall clocks of leaders, in UTC: for people, not for decisions.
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
    /// When its work was told to stop. If it crashed, when the next leader has last seen a heartbeat. `None` if the next
    /// leader has seen none, because it started later.
    pub ended_at: Option<String>,
    /// Whether the leader has released the lease. `false`: it crashed or was cut off, or its work did not stop in time. The
    /// lease expired then, or was [released for a dead process](crate::LockClient::release_from_file).
    pub is_released: bool,
    /// Why the leader has released it. `None` if it has not, if an operator or a third-party client did it, or if this
    /// version does not know the reason.
    pub end_reason: Option<EndReason>,
}

impl PastTerm {
    /// The term that a record shows, as if it was over. `None` if the record shows a claim that was taken back.
    pub(crate) fn of(record: &LockRecord) -> Option<Self> {
        (!record.is_withdrawn).then(|| Self {
            fencing_token: record.fencing_token(),
            owner: truncated(&record.owner, MAX_OWNER),
            acquired_at: record.acquired_at().and_then(in_millis),
            ended_at: record.ended_at().and_then(in_millis),
            is_released: record.released && !record.is_crashed,
            end_reason: record.end_reason,
        })
    }

    /// The term of a holder that has released its lease. `None` if its claim was taken back.
    pub(crate) fn of_holder(fields: &RecordFields, token: u64) -> Option<Self> {
        let end = fields.end.as_ref()?;
        Some(Self {
            fencing_token: (fields.token == TokenChange::Set).then_some(token),
            owner: truncated(&fields.owner, MAX_OWNER),
            acquired_at: in_millis(&fields.acquired_at),
            ended_at: in_millis(&end.at),
            is_released: true,
            end_reason: Some(end.reason?),
        })
    }

    /// The next leader has seen a sign of life at this time.
    pub(crate) fn seen_at(&mut self, time: &str) {
        if self.ended_at.is_none() {
            self.ended_at = in_millis(time);
        }
    }

    /// Tokens may begin anew after a record was deleted. Third-party clients have neither tokens nor times.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        (self.fencing_token, &self.acquired_at, &self.owner) == (other.fencing_token, &other.acquired_at, &other.owner)
            && (self.acquired_at.is_some() || self.ended_at == other.ended_at)
    }

    /// Begins with the end of the line before.
    pub(super) fn line(&self) -> String {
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
    pub(super) fn parse(line: &str) -> Option<Self> {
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
