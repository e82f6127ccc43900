//! One caller that wants any one of several locks.
//!
//! It has a [`Campaign`] for each of them, so all holders are watched at once, and every wait is the usual one. The
//! campaigns only claim one at a time (I13). Otherwise the caller would win several locks and release all but one, and
//! each of those writes would keep another caller from a lock.

use super::campaign::{Campaign, CampaignStep, ClaimStep, Conditions};
use super::client::Client;
use super::failure::RequestError;

/// The most locks among which one caller can choose. It reads all of them at its start.
pub(crate) const MAX_CHOICES: u8 = 64;

/// What the campaigns of one caller share. After a change, the driver lets all of them step again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) enum Choice {
    /// The first campaign that finds its lock free may claim it.
    #[default]
    Open,
    /// One campaign has a claim that is neither handed out, nor refused, nor taken back.
    Claiming,
    /// A claim has ended the wait, with a lease or with an error.
    Decided,
}

impl Choice {
    /// In place of [`Campaign::step`].
    pub(crate) fn step<E: RequestError>(
        &mut self,
        campaign: &mut Campaign<E>,
        client: &mut Client<'_, E>,
        conditions: Conditions<E>,
    ) -> CampaignStep<E> {
        if *self == Self::Decided {
            return CampaignStep::Held;
        }
        let step = campaign.step(client, Conditions { is_held_back: *self == Self::Claiming, ..conditions });
        if matches!(step, CampaignStep::Claim { .. }) {
            *self = Self::Claiming;
        }
        step
    }

    /// The campaign with the claim has returned this from [`Campaign::step_claim`].
    pub(crate) fn claim_stepped<E>(&mut self, step: &ClaimStep<E>) {
        match step {
            ClaimStep::HandOut | ClaimStep::Fail(_) | ClaimStep::Over => *self = Self::Decided,
            ClaimStep::Refused | ClaimStep::TryAgain => *self = Self::Open,
            ClaimStep::Drive | ClaimStep::Finish | ClaimStep::Seal { .. } | ClaimStep::TakeBack(_) => {}
        }
    }

    /// Call it before [`Campaign::leave`].
    pub(crate) fn leave<E: RequestError>(&mut self, campaign: &mut Campaign<E>) {
        if campaign.has_claim() {
            *self = Self::Decided;
        }
        // A caller that has got another lock has not given up, so it is no sign of an overloaded queue.
        if *self == Self::Decided {
            campaign.note_served();
        }
    }
}
