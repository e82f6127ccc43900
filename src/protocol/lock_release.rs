//! The release of a lock that was handed out, as the other callers of its client see it.
//!
//! If one of them waits, the lock is *passed on*: that caller claims the record as if it were released already, and the
//! release is sent only if the claim is not applied soon. A turn then takes one write instead of two, and rivals see no
//! free lock for which they would race in vain. R7: the work has ended by then, exactly as before a release.

use std::time::Duration;

use super::client::{Client, KnownKey};
use super::end_reason::ReleaseOutcome;
use super::holder::{Holder, Phase};
use super::releases::Offer;

/// What the release of a lock needs to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ReleasePolicy {
    pub(crate) poll_interval: Duration,
    /// The release changes nothing that a claim does not overwrite: it neither deletes the record nor sets its data.
    pub(crate) is_plain: bool,
    /// The fencing token in the record, if it is one of this lease.
    pub(crate) fencing_token: Option<u64>,
}

/// One release of a lock, from its begin to its end.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct LockRelease {
    policy: ReleasePolicy,
    /// Other clients get a chance after it.
    yields: bool,
    is_offered: bool,
}

impl LockRelease {
    /// `holder` has begun to release, and has sent nothing for that yet. The driver must call [`end`](Self::end).
    pub(crate) fn begin<E>(holder: &mut Holder, policy: ReleasePolicy, client: &mut Client<'_, E>) -> Self {
        let KnownKey { observation, contention, queue, releases, .. } = &mut *client.key;
        let now = client.now;
        releases.begin();
        let yields = contention.yields(!queue.is_empty(), now, policy.poll_interval);
        let is_open_turn = policy
            .fencing_token
            .is_some_and(|fencing_token| contention.holds_back(fencing_token.saturating_add(1), now));
        let is_wanted = !queue.is_empty() && !client.is_closing && !yields && !is_open_turn;
        let replaceable = holder.replaceable(now).filter(|_| is_wanted && policy.is_plain && !releases.has_offer());
        let Some(own) = replaceable else { return Self { policy, yields, is_offered: false } };
        observation.pass_on(&own, policy.fencing_token, now);
        contention.passed_on(observation, now);
        holder.release_at(now.after(contention.claim_time().min(holder.timing().late)));
        releases.open_offer(own.version().clone());
        queue.wake(&mut client.all_keys.tickets);
        Self { policy, yields, is_offered: true }
    }

    /// Whether the key's [news](KnownKey::take_release_change) concern this release.
    pub(crate) fn awaits_release_change(&self) -> bool {
        self.is_offered
    }

    /// Call it whenever the holder has advanced, and when the key has news.
    pub(crate) fn step<E>(&self, holder: &mut Holder, client: &Client<'_, E>) {
        match client.key.releases.offer().filter(|_| self.is_offered) {
            Some(Offer::Taken) => holder.replaced(),
            // The claim has come first.
            Some(Offer::Claimed) if holder.phase() == Phase::Ended(ReleaseOutcome::AlreadyGone) => holder.replaced(),
            Some(Offer::Declined) => holder.release_at(client.now),
            Some(Offer::Open | Offer::Claimed) | None => {}
        }
    }

    /// The holder has nothing left to do. If it has released the lock, the client has observed that.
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
