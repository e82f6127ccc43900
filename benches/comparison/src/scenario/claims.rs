//! The times for which a client claimed to hold a lock, and whether the lock's lease was valid during those times.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::Duration;

use dynamo_elector_rig::server::Call;

use crate::peer::{Event, LeaseSettings};

/// The extra delay that is tolerated in the report of a lost lock, because a busy host wakes threads late.
const SLACK: Duration = Duration::from_millis(100);

/// An interval in which a client believed that it held the lock `key`, clipped to the time of the measurement.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Claim {
    pub(crate) key: String,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

/// The intervals in which one client believed that it held its locks, during one measurement.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    pub(crate) all: Vec<Claim>,
    /// How often the client reported a lost lock during the measurement.
    pub(crate) lost: usize,
}

/// Measures a client's belief that it held locks whose leases had expired at the store, when another client could have
/// acquired those locks.
#[derive(Debug, PartialEq)]
pub(crate) struct Expired {
    /// How many locks the client believed it held after their leases had expired.
    pub(crate) locks: usize,
    /// How long the client believed that it held expired locks, summed over all locks.
    pub(crate) seconds: f64,
}

impl Claims {
    pub(crate) fn within(window: Range<u64>, events: &[Event]) -> Self {
        let mut claims = Self::default();
        let mut held_since: HashMap<&str, u64> = HashMap::new();

        for event in events {
            match event {
                Event::Acquired { at, key } => {
                    held_since.insert(key, *at);
                }
                Event::Lost { at, key, .. } => {
                    let Some(from) = held_since.remove(key.as_str()) else { continue };
                    claims.add_clipped(key, from..*at, &window);
                    if window.contains(at) {
                        claims.lost += 1;
                    }
                }
                _ => {}
            }
        }

        for (key, from) in held_since {
            claims.add_clipped(key, from..window.end, &window);
        }
        claims
    }

    fn add_clipped(&mut self, key: &str, held: Range<u64>, window: &Range<u64>) {
        let from = held.start.clamp(window.start, window.end);
        let until = held.end.clamp(window.start, window.end);
        if from < until {
            self.all.push(Claim { key: key.into(), from, until });
        }
    }
}

impl Expired {
    /// Finds the parts of `claims` in which the lease had expired, judging by the writes that the store applied. Each
    /// lease is extended by two check intervals and `SLACK`, because polling may notice a lost lock that late.
    pub(crate) fn among(claims: &[Claim], calls: &[Call], settings: LeaseSettings) -> Self {
        let allowed = settings.lease + settings.check_interval * 2 + SLACK;
        let allowed_nanos = u64::try_from(allowed.as_nanos()).unwrap_or(u64::MAX);
        let write_times = sorted_write_times(calls);

        let mut expired_nanos: BTreeMap<&str, u64> = BTreeMap::new();
        for claim in claims {
            let Some(writes) = write_times.get(claim.key.as_str()) else { continue };
            for (index, written_at) in writes.iter().enumerate() {
                let expired_at = written_at.saturating_add(allowed_nanos);
                let renewed_at = writes.get(index + 1).copied().unwrap_or(u64::MAX);
                let claimed_while_expired = renewed_at.min(claim.until).saturating_sub(expired_at.max(claim.from));
                *expired_nanos.entry(&claim.key).or_default() += claimed_while_expired;
            }
        }

        Self {
            locks: expired_nanos.values().filter(|nanos| **nanos > 0).count(),
            seconds: expired_nanos.values().sum::<u64>() as f64 / 1e9,
        }
    }
}

/// For each key, the times at which the store applied a write.
fn sorted_write_times(calls: &[Call]) -> BTreeMap<&str, Vec<u64>> {
    let mut write_times: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for call in calls.iter().filter(|call| call.applied) {
        write_times.entry(&call.key).or_default().extend(call.served);
    }

    for times in write_times.values_mut() {
        times.sort_unstable();
    }
    write_times
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const WINDOW: Range<u64> = 10 * SECOND..30 * SECOND;
    /// With these settings, `Expired::among` treats a lock as expired 10 s after a write: the sum of the lease, two
    /// check intervals and `SLACK`.
    const SETTINGS: LeaseSettings = LeaseSettings {
        lease: Duration::from_secs(9),
        heartbeat: Duration::from_secs(3),
        check_interval: Duration::from_millis(450),
    };

    fn acquired(at: u64, key: &str) -> Event {
        Event::Acquired { at: at * SECOND, key: key.into() }
    }

    fn lost(at: u64, key: &str) -> Event {
        Event::Lost { at: at * SECOND, key: key.into(), valid_until: None }
    }

    fn claim(key: &str, seconds: Range<u64>) -> Claim {
        Claim { key: key.into(), from: seconds.start * SECOND, until: seconds.end * SECOND }
    }

    fn write(key: &str, at: u64) -> Call {
        Call {
            client: 1,
            operation: "UpdateItem".into(),
            key: key.into(),
            arrived: at * SECOND,
            served: Some(at * SECOND),
            answered: None,
            applied: true,
            units: 1.0,
        }
    }

    #[test]
    fn claims_and_losses_are_clipped_to_window() {
        let events = [
            acquired(1, "a"),
            acquired(2, "b"),
            lost(3, "b"), // before the window
            lost(14, "a"),
            acquired(17, "a"),
            lost(31, "a"), // after the window
        ];

        let claims = Claims::within(WINDOW, &events);

        assert_eq!(claims.lost, 1);
        assert_eq!(claims.all, [claim("a", 10..14), claim("a", 17..30)]);
    }

    #[test]
    fn claim_without_loss_lasts_until_window_end() {
        let claims = Claims::within(WINDOW, &[acquired(15, "a")]);

        assert_eq!(claims.lost, 0);
        assert_eq!(claims.all, [claim("a", 15..30)]);
    }

    #[test]
    fn claims_beyond_record_expiry_are_counted() {
        // The lease of `a` is expired from 11 to 14, and again from 24 on. The lease of `b` is expired from 15 on.
        let calls = [write("a", 14), write("a", 1), write("b", 5)];
        let expired = |claims: &[Claim]| Expired::among(claims, &calls, SETTINGS);

        assert_eq!(expired(&[claim("a", 2..20)]), Expired { locks: 1, seconds: 3.0 });
        assert_eq!(expired(&[claim("a", 2..12), claim("a", 15..30)]), Expired { locks: 1, seconds: 7.0 });
        assert_eq!(expired(&[claim("a", 2..11), claim("b", 6..15)]), Expired { locks: 0, seconds: 0.0 });
        assert_eq!(expired(&[claim("a", 2..20), claim("b", 6..16)]), Expired { locks: 2, seconds: 4.0 });
    }

    #[test]
    fn refused_write_does_not_extend_record() {
        let refused = Call { applied: false, ..write("a", 9) };

        let expired = Expired::among(&[claim("a", 2..20)], &[write("a", 1), refused], SETTINGS);

        assert_eq!(expired, Expired { locks: 1, seconds: 9.0 });
    }
}
