//! The times for which a client claimed to hold a lock, and whether its lease was valid then.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use dynamo_elector_rig::server::Call;

use crate::peer::{Event, LeaseSettings};

/// The time from an acquisition until the client reported the loss, clipped to the window of the measurement.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Claim {
    pub(crate) key: String,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

/// Returns all claims between `start` and `end`, and how many of them ended with a loss in this window.
pub(crate) fn claims(events: &[Event], start: u64, end: u64) -> (Vec<Claim>, usize) {
    let mut acquired: HashMap<&str, u64> = HashMap::new();
    let (mut claims, mut lost) = (Vec::new(), 0);
    let mut add = |key: &str, from: u64, until: u64| {
        let (from, until) = (from.clamp(start, end), until.clamp(start, end));
        if from < until {
            claims.push(Claim { key: key.into(), from, until });
        }
    };
    for event in events {
        match event {
            Event::Acquired { at, key } => drop(acquired.insert(key, *at)),
            Event::Lost { at, key, .. } => {
                if let Some(from) = acquired.remove(key.as_str()) {
                    add(key, from, *at);
                    lost += usize::from((start..end).contains(at));
                }
            }
            _ => {}
        }
    }
    for (key, from) in acquired {
        add(key, from, end);
    }
    (claims, lost)
}

/// Allowed delay of the driver, because a busy host wakes threads late.
const SLACK: Duration = Duration::from_millis(100);

/// Finds claims that continued after the lease had expired at the store, so that another client could have acquired the
/// lock. Returns the number of such locks, and the seconds for which that was so, summed over all locks.
///
/// The driver may notice a loss up to two checks late. This delay does not count.
pub(crate) fn expired_claims(claims: &[Claim], calls: &[Call], settings: LeaseSettings) -> (usize, f64) {
    let mut writes: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for call in calls.iter().filter(|call| call.applied) {
        writes.entry(&call.key).or_default().extend(call.served);
    }
    let allowed = settings.lease + settings.check_interval * 2 + SLACK;
    let allowed = u64::try_from(allowed.as_nanos()).unwrap_or(u64::MAX);
    let mut expired_nanos: BTreeMap<&str, u64> = BTreeMap::new();
    for claim in claims {
        let times = writes.get_mut(claim.key.as_str()).map(|times| {
            times.sort_unstable();
            &*times
        });
        let times = times.map_or(&[][..], Vec::as_slice);
        for (index, at) in times.iter().enumerate() {
            let expired = at.saturating_add(allowed);
            let renewed = times.get(index + 1).copied().unwrap_or(u64::MAX);
            *expired_nanos.entry(&claim.key).or_default() +=
                renewed.min(claim.until).saturating_sub(expired.max(claim.from));
        }
    }
    let expired_nanos: Vec<u64> = expired_nanos.into_values().filter(|nanos| *nanos > 0).collect();
    (expired_nanos.len(), expired_nanos.iter().sum::<u64>() as f64 / 1e9)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    /// With the allowed delay of the driver, claims may last ten seconds after a write.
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

    fn claim(key: &str, from: u64, until: u64) -> Claim {
        Claim { key: key.into(), from: from * SECOND, until: until * SECOND }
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
            lost(31, "a"), // after it
        ];
        let (found, lost) = claims(&events, 10 * SECOND, 30 * SECOND);
        assert_eq!(lost, 1);
        assert_eq!(found, [claim("a", 10, 14), claim("a", 17, 30)]);
    }

    #[test]
    fn claim_without_loss_lasts_until_window_end() {
        let (found, lost) = claims(&[acquired(15, "a")], 10 * SECOND, 30 * SECOND);
        assert_eq!((found, lost), (vec![claim("a", 15, 30)], 0));
    }

    #[test]
    fn claims_beyond_record_expiry_are_counted() {
        // Expired from 11 to 14, and again from 24 on.
        let calls = [write("a", 14), write("a", 1), write("b", 5)];
        assert_eq!(expired_claims(&[claim("a", 2, 20)], &calls, SETTINGS), (1, 3.0));
        assert_eq!(expired_claims(&[claim("a", 2, 12), claim("a", 15, 30)], &calls, SETTINGS), (1, 7.0));
        assert_eq!(expired_claims(&[claim("a", 2, 11), claim("b", 6, 15)], &calls, SETTINGS), (0, 0.0));
        assert_eq!(expired_claims(&[claim("a", 2, 20), claim("b", 6, 16)], &calls, SETTINGS), (2, 4.0));
    }

    #[test]
    fn refused_write_does_not_extend_record() {
        let refused = Call { applied: false, ..write("a", 9) };
        assert_eq!(expired_claims(&[claim("a", 2, 20)], &[write("a", 1), refused], SETTINGS), (1, 9.0));
    }
}
