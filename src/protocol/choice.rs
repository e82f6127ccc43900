//! One caller that wants any one of several locks.
//!
//! It has a [`Campaign`] for each of them, so all holders are watched at once, and every wait is the usual one. The
//! campaigns only claim one at a time (I13). Otherwise the caller would win several locks and release all but one, and
//! each of those writes would keep another caller from a lock.
//!
//! A claim that has failed, or is late, does not hold the others back, because its key may be the only one that is sick.
//! It goes on all the same, because the whole store may be slow. If two claims succeed, the later one is taken back.

use super::campaign::{Campaign, CampaignStep, ClaimStep, Conditions};
use super::client::Client;
use super::failure::RequestError;
use super::follower::ObserveOutcome;
use super::holder::Holder;

/// The most locks among which one caller can choose. It reads all of them at its start.
pub(crate) const MAX_CHOICES: u8 = 64;

/// When so many of its campaigns have ended with a failed claim, the cause is the store and not one key. A try for many
/// keys would otherwise take an operation timeout for each.
const MOST_FAILURES: u8 = 2;

/// What the campaigns of one caller share. After a change, the driver lets all of them step again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Choice {
    /// The claims that are in progress and have had no trouble.
    promising: u8,
    failures: u8,
    has_won: bool,
}

impl Choice {
    /// In place of [`Campaign::step`].
    pub(crate) fn step<E: RequestError>(
        &mut self,
        campaign: &mut Campaign<E>,
        client: &mut Client<'_, E>,
        conditions: Conditions<E>,
    ) -> CampaignStep<E> {
        if self.has_won || self.failures >= MOST_FAILURES {
            return CampaignStep::Held;
        }
        let is_held_back = self.promising > 0;
        self.counting(campaign, |campaign| campaign.step(client, Conditions { is_held_back, ..conditions }))
    }

    /// In place of [`Campaign::step_claim`], and of the [`Campaign::claim_failed`] before it if there is an `error`.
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
        let step = self.counting(campaign, |campaign| {
            if let Some(error) = error {
                campaign.claim_failed(error, holder, client);
            }
            campaign.step_claim(holder, observed, client)
        });
        match &step {
            ClaimStep::HandOut => self.has_won = true,
            ClaimStep::Fail(failure) if failure.is_transient() => self.failures = self.failures.saturating_add(1),
            // The caller hears at once of what needs an operator.
            ClaimStep::Fail(_) => self.failures = MOST_FAILURES,
            _ => {}
        }
        step
    }

    /// Call it before [`Campaign::leave`].
    pub(crate) fn leave<E: RequestError>(&mut self, campaign: &mut Campaign<E>) {
        if std::mem::take(&mut campaign.is_counted_by_choice) {
            self.promising = self.promising.saturating_sub(1);
        }
        // A caller that has got another lock has not given up, so it is no sign of an overloaded queue.
        if self.has_won {
            campaign.note_served();
        }
    }

    /// Gives the campaign an input, and counts its claim for as long as it is promising.
    fn counting<E: RequestError, T>(
        &mut self,
        campaign: &mut Campaign<E>,
        input: impl FnOnce(&mut Campaign<E>) -> T,
    ) -> T {
        let output = input(campaign);
        let is_promising = campaign.has_promising_claim();
        let was_counted = std::mem::replace(&mut campaign.is_counted_by_choice, is_promising);
        self.promising = (self.promising + u8::from(is_promising)).saturating_sub(was_counted.into());
        output
    }
}
