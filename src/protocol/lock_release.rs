//! The release of a lock that was handed out, as the other callers of its client see it.
//!
//! If another caller waits, the lock is *passed on*: that caller claims the record as if it were released already, and
//! the release is sent only if the claim is not applied soon. A turn then takes one write instead of two, and other
//! clients see no free lock for which they would race in vain. R7: the work has ended by then, exactly as before a
//! release.

use std::time::Duration;

use super::client::{Client, KnownKey};
use super::end_reason::ReleaseOutcome;
use super::holder::{Holder, Phase};
use super::releases::Offer;

/// What the release of a lock needs to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ReleasePolicy {
    pub(crate) poll_interval: Duration,
    /// Whether the release neither deletes the record nor sets its data. Only such a release can be replaced by a
    /// claim.
    pub(crate) is_plain: bool,
    /// The fencing token in the record, if this lease wrote one.
    pub(crate) fencing_token: Option<u64>,
}

/// One release of a lock, from its beginning to its end.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct LockRelease {
    policy: ReleasePolicy,
    /// Whether this client lets other clients go first after the release.
    yields: bool,
    /// Whether the lock was offered to the next caller of this client.
    is_offered: bool,
}

impl LockRelease {
    /// Decides whether the lock is passed on. Call this when `holder` has begun to release, before it sends the
    /// release. The driver must later call [`end`](Self::end).
    pub(crate) fn begin<E>(holder: &mut Holder, policy: ReleasePolicy, client: &mut Client<'_, E>) -> Self {
        let KnownKey { observation, contention, queue, releases, .. } = &mut *client.key;
        let now = client.now;
        releases.begin();

        // The lock is not passed on if other clients are to get the next turn.
        let has_next_caller = !queue.is_empty();
        let yields = contention.yields(has_next_caller, now, policy.poll_interval);
        let is_open_turn = match policy.fencing_token {
            Some(fencing_token) => contention.holds_back(fencing_token.saturating_add(1), now),
            None => false,
        };
        let is_wanted_here = has_next_caller && !client.is_closing && !yields && !is_open_turn;
        let may_offer = is_wanted_here && policy.is_plain && !releases.has_offer();

        let own_lease = if may_offer { holder.replaceable(now) } else { None };
        let Some(own_lease) = own_lease else { return Self { policy, yields, is_offered: false } };

        // The release waits for as long as the next caller's claim should take.
        observation.pass_on(&own_lease, policy.fencing_token, now);
        contention.passed_on(observation, now);
        let time_for_claim = contention.claim_time().min(holder.timing().late);
        holder.release_at(now.after(time_for_claim));

        releases.open_offer(own_lease.version().clone());
        queue.wake(&mut client.all_keys.tickets);
        Self { policy, yields, is_offered: true }
    }

    /// Whether this release must step again when the key [reports a change](KnownKey::take_release_change).
    pub(crate) fn awaits_release_change(&self) -> bool {
        self.is_offered
    }

    /// Tells `holder` what has become of the offer. Call this whenever the holder has advanced, and when the key
    /// reports a change.
    pub(crate) fn step<E>(&self, holder: &mut Holder, client: &Client<'_, E>) {
        if !self.is_offered {
            return;
        }

        match client.key.releases.offer() {
            Some(Offer::Taken) => holder.replaced(),
            // The release was refused because the next caller's claim arrived first.
            Some(Offer::Claimed) if holder.phase() == Phase::Ended(ReleaseOutcome::AlreadyGone) => holder.replaced(),
            Some(Offer::Declined) => holder.release_at(client.now),
            Some(Offer::Open | Offer::Claimed) | None => {}
        }
    }

    /// Call this when the holder has ended. If it has released the lock, the key's observation must already show that.
    pub(crate) fn end<E>(self, outcome: ReleaseOutcome, client: &mut Client<'_, E>) {
        let KnownKey { observation, contention, releases, .. } = &mut *client.key;
        releases.end();

        let offer = if self.is_offered { releases.close_offer() } else { None };
        let is_claimed = matches!(offer, Some(Offer::Claimed | Offer::Taken));
        if outcome == ReleaseOutcome::Released && !is_claimed {
            contention.released(observation, self.yields, client.now, self.policy.poll_interval);
        }
    }
}
