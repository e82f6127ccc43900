//! What the callers of one client know about its releases of one key.

use super::types::Version;

/// The releases of one key by one client, including those of claims that are taken back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Releases {
    /// How many releases are in progress.
    pub(super) running: u32,
    /// How many releases are over. The count wraps around, because callers only check whether it has changed.
    pub(super) over: u32,
    /// The version of a lock that is being passed on: it waits for the next caller's claim instead of being released.
    offer: Option<(Version, Offer)>,
    /// Whether a release has ended, or the offer has advanced, since the last [`take_change`](Self::take_change).
    has_changed: bool,
}

/// How far the passing on of a lock to the client's next caller has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Offer {
    /// No caller has begun to claim the lock yet.
    Open,
    /// A claim is in flight, or its outcome is unknown.
    Claimed,
    /// The next caller has replaced the version, so no release is needed.
    Taken,
    /// No claim will replace the version, so the release must be sent.
    Declined,
}

impl Releases {
    pub(super) fn begin(&mut self) {
        self.running = self.running.saturating_add(1);
    }

    pub(super) fn end(&mut self) {
        self.running = self.running.saturating_sub(1);
        self.over = self.over.wrapping_add(1);
        self.has_changed = true;
    }

    pub(super) fn offer(&self) -> Option<Offer> {
        self.offer.as_ref().map(|(_, offer)| *offer)
    }

    /// Reports the `state` of a claim that replaces the version `expected`. Nothing changes if that is not the offered
    /// version, or if the offer has already been taken.
    pub(super) fn update_offer(&mut self, expected: Option<&Version>, state: Offer) {
        if let Some((version, offer)) = &mut self.offer
            && Some(&*version) == expected
            && *offer != Offer::Taken
        {
            *offer = state;
            self.has_changed = true;
        }
    }

    /// Whether a lease is being passed on. A key has at most one offer at a time.
    pub(super) fn has_offer(&self) -> bool {
        self.offer.is_some()
    }

    /// Lets the next caller replace `version` by its claim.
    pub(super) fn open_offer(&mut self, version: Version) {
        self.offer = Some((version, Offer::Open));
    }

    /// Ends the offer, and returns how far it has got.
    pub(super) fn close_offer(&mut self) -> Option<Offer> {
        self.offer.take().map(|(_, offer)| offer)
    }

    /// Whether a release has ended, or the offer has advanced, since the last call.
    pub(super) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Declines an open offer, because the next caller does not claim now or has gone.
    pub(super) fn decline(&mut self) {
        if let Some((_, offer @ Offer::Open)) = &mut self.offer {
            *offer = Offer::Declined;
            self.has_changed = true;
        }
    }
}
