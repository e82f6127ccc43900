//! One caller that wants any one of several locks.
//!
//! The caller has a [`Campaign`] for each lock, so all holders are watched at once, each in the usual way. But the
//! campaigns claim only one at a time (I13). Otherwise the caller would win several locks and release all but one, and
//! each of those claims would keep another caller from a lock.
//!
//! A claim that has failed, or is late, does not hold the other campaigns back, because the fault may affect only its
//! key. That claim still continues, because the whole store may be slow. If two claims succeed, the later one is taken
//! back.

use super::campaign::{Campaign, CampaignStep, ClaimStep, Conditions};
use super::client::Client;
use super::failure::RequestError;
use super::follower::ObserveOutcome;
use super::holder::Holder;

/// The most locks among which one caller can choose. The caller reads all of them at its start.
pub(crate) const MAX_CHOICES: u8 = 64;

/// The caller gives up when this many of its campaigns have ended with a failed claim, because the cause is then the
/// store and not one key. A try for many keys would otherwise take an operation timeout for each key.
const MAX_FAILURES: u8 = 2;

/// What the campaigns of one caller share. After a change, the driver lets all of them step again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Choice {
    /// How many claims are in progress without a failed or late write.
    promising_claims: u8,
    /// How many campaigns have ended with a failed claim.
    failures: u8,
    has_won: bool,
}

impl Choice {
    /// Call this instead of [`Campaign::step`].
    pub(crate) fn step<E: RequestError>(
        &mut self,
        campaign: &mut Campaign<E>,
        client: &mut Client<'_, E>,
        conditions: Conditions<E>,
    ) -> CampaignStep<E> {
        if self.has_won || self.failures >= MAX_FAILURES {
            return CampaignStep::Held;
        }

        let is_held_back = self.promising_claims > 0;
        let step = campaign.step(client, Conditions { is_held_back, ..conditions });
        self.recount_claim(campaign);
        step
    }

    /// Call this instead of [`Campaign::step_claim`]. If there is an `error`, this calls [`Campaign::claim_failed`]
    /// first.
    pub(crate) fn step_claim<E: RequestError>(
        &mut self,
        campaign: &mut Campaign<E>,
        holder: &mut Holder,
        error: Option<E>,
        observed: ObserveOutcome,
        client: &mut Client<'_, E>,
    ) -> ClaimStep<E> {
        if self.has_won {
            campaign.withdraw();
        }
        if let Some(error) = error {
            campaign.claim_failed(error, holder, client);
        }

        let step = campaign.step_claim(holder, observed, client);
        self.recount_claim(campaign);

        match &step {
            ClaimStep::HandOut => self.has_won = true,
            ClaimStep::Fail(failure) if failure.is_transient() => self.failures = self.failures.saturating_add(1),
            // A failure that needs an operator ends all campaigns, so that the caller gets it at once.
            ClaimStep::Fail(_) => self.failures = MAX_FAILURES,
            _ => {}
        }
        step
    }

    /// Call this before [`Campaign::leave`].
    pub(crate) fn leave<E: RequestError>(&mut self, campaign: &mut Campaign<E>) {
        if campaign.is_counted_by_choice {
            campaign.is_counted_by_choice = false;
            self.promising_claims = self.promising_claims.saturating_sub(1);
        }

        // A caller that has got another lock has not given up, so its leaving is no sign of an overloaded queue.
        if self.has_won {
            campaign.note_served();
        }
    }

    /// Updates the count of promising claims after a step of `campaign`.
    fn recount_claim<E: RequestError>(&mut self, campaign: &mut Campaign<E>) {
        let is_promising = campaign.has_promising_claim();
        if is_promising == campaign.is_counted_by_choice {
            return;
        }

        campaign.is_counted_by_choice = is_promising;
        if is_promising {
            self.promising_claims += 1;
        } else {
            self.promising_claims = self.promising_claims.saturating_sub(1);
        }
    }
}
