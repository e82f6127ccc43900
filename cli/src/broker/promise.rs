//! What is promised to the client of one lease, and when that lease may be released (R16). Time is an argument here.
//!
//! The client counts each promise from before its request, and this process counts it from the answer. So the promise
//! ends first on the client's clock, if the clocks run at nearly the same rate.

use std::time::Duration;

/// For the client to notice that its time is over. It is the shortest guard time of the library.
const GUARD: Duration = Duration::from_millis(250);

/// The answer to a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RenewalReply {
    pub(crate) valid_for: Duration,
    /// The client should finish its work and release the lease.
    pub(crate) must_stop: bool,
}

#[derive(Debug)]
pub(super) struct LeasePromise {
    ttl: Duration,
    renewed_at: Duration,
    /// The end of the longest promise.
    promised_until: Duration,
    /// By then that promise is over on the client's clock too, and the client has noticed it.
    safe_at: Duration,
    /// The client was told to stop. No new promise goes beyond this time.
    stop_by: Option<Duration>,
}

/// A time after which `time` has passed on any clock, if each one is off by 1 % at most. Then comes the guard time.
fn outlast(time: Duration) -> Duration {
    time + time / 49 + GUARD
}

impl LeasePromise {
    /// Nothing is promised yet.
    pub(super) fn new(ttl: Duration, now: Duration) -> Self {
        Self { ttl, renewed_at: now, promised_until: now, safe_at: now, stop_by: None }
    }

    /// `remaining`: how long the lease in the table stays valid, as read before `now`. `None` if the client has lost it.
    pub(super) fn renew(&mut self, remaining: Duration, now: Duration) -> Option<RenewalReply> {
        if self.has_expired(now) {
            return None;
        }
        let until_stop = self.stop_by.map_or(Duration::MAX, |by| by.max(self.promised_until).saturating_sub(now));
        let valid_for = self.ttl.min(remaining).min(until_stop);
        if valid_for < Duration::from_millis(1) {
            return None;
        }
        self.renewed_at = now;
        self.promised_until = self.promised_until.max(now + valid_for);
        self.safe_at = self.safe_at.max(now + outlast(valid_for));
        Some(RenewalReply { valid_for, must_stop: self.stop_by.is_some() })
    }

    /// The lease is to end. The client keeps what it was promised, and can renew for the time of `drain`.
    pub(super) fn stop(&mut self, drain: Duration, now: Duration) {
        self.stop_by.get_or_insert(now.saturating_add(drain));
    }

    /// Whether the client has not renewed for its `ttl`.
    pub(super) fn has_expired(&self, now: Duration) -> bool {
        now > self.renewed_at + self.ttl
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stop_by.is_some()
    }

    /// When the lease is released, unless the client renews or releases it before.
    pub(super) fn ends_at(&self) -> Duration {
        if self.is_stopping() { self.safe_at } else { self.safe_at.max(self.renewed_at + outlast(self.ttl)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// The milliseconds that are promised, and whether the client is told to stop.
    fn renew(promise: &mut LeasePromise, remaining: u64, now: u64) -> Option<(u128, bool)> {
        promise.renew(ms(remaining), ms(now)).map(|renewed| (renewed.valid_for.as_millis(), renewed.must_stop))
    }

    #[test]
    fn promise_is_the_shorter_of_ttl_and_lease() {
        let mut promise = LeasePromise::new(ms(5_000), ms(0));
        assert_eq!(renew(&mut promise, 8_000, 0), Some((5_000, false)));
        assert_eq!(renew(&mut promise, 1_000, 4_000), Some((1_000, false)));
        assert_eq!(renew(&mut promise, 0, 4_500), None);
        assert_eq!(renew(&mut promise, 8_000, 9_001), None, "the ttl is over");
    }

    #[test]
    fn client_that_is_told_to_stop_keeps_its_promise_or_the_drain() {
        for (drain, end) in [(2_000, 5_000), (20_000, 21_000)] {
            let mut promise = LeasePromise::new(ms(5_000), ms(0));
            renew(&mut promise, 8_000, 0);
            promise.stop(ms(drain), ms(1_000));
            for now in (1_000..end).step_by(500) {
                assert_eq!(renew(&mut promise, 8_000, now), Some(((end - now).min(5_000).into(), true)));
            }
            assert_eq!(renew(&mut promise, 8_000, end), None);
            assert!((ms(end + 250)..ms(end + 400)).contains(&promise.ends_at()), "{promise:?}");
        }
    }

    /// The client's clock is slow by 1 % and ours is fast, requests take any time, and the table fails at any time.
    #[test]
    fn lease_is_released_after_the_client_has_stopped_and_soon_after_it_is_gone() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let (ttl, drain) = (ms(rng.u64(1_000..60_000)), ms(rng.u64(..30_000)));
            let ours = |real: Duration| real.mul_f64(1.01);
            let (mut promise, mut now, mut acts_until) = (LeasePromise::new(ttl, ms(0)), ms(0), ms(0));
            let (mut asked_at, mut stop_by) = (now, Duration::MAX);
            while ours(now) <= promise.ends_at() {
                if rng.u8(..10) == 0 && !promise.is_stopping() {
                    promise.stop(drain, ours(now));
                    stop_by = ours(now) + drain.max(ttl);
                }
                let remaining = ms(rng.u64(..100_000).saturating_sub(5_000));
                if let Some(renewed) = promise.renew(remaining, ours(now)) {
                    assert!(renewed.valid_for <= remaining.min(ttl));
                    // It has read its clock just before, at the latest.
                    (acts_until, asked_at) = (acts_until.max(now + renewed.valid_for.div_f64(0.99)), ours(now));
                }
                assert!(promise.ends_at() >= ours(acts_until) + ms(249) || acts_until.is_zero(), "{promise:?}");
                assert!(promise.ends_at() <= (asked_at + ttl).min(stop_by) + ttl / 40 + GUARD, "{promise:?}");
                now += ttl.mul_f64(rng.f64() * 1.1);
            }
        }
    }
}
