//! What the callers of one client know about its releases of one key.

use super::types::Version;

/// The releases of one key by one client, including those of claims that are taken back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Releases {
    pub(super) running: u32,
    /// Counts those that are over.
    pub(super) over: u32,
    /// The version of a lock that waits for the claim of the next caller instead of being released.
    offer: Option<(Version, Offer)>,
    has_news: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Offer {
    Open,
    /// A claim is on its way, or has been sent without a clear result.
    Claimed,
    Taken,
    /// No claim will replace the version, so it is released.
    Declined,
}

impl Releases {
    pub(super) fn begin(&mut self) {
        self.running = self.running.saturating_add(1);
    }

    pub(super) fn end(&mut self) {
        self.running = self.running.saturating_sub(1);
        self.over = self.over.wrapping_add(1);
        self.has_news = true;
    }

    pub(super) fn offer(&self) -> Option<Offer> {
        self.offer.as_ref().map(|(_, offer)| *offer)
    }

    /// A claim on this version has got so far.
    pub(super) fn claim_is(&mut self, expected: Option<&Version>, state: Offer) {
        if let Some((version, offer)) = &mut self.offer
            && Some(&*version) == expected
            && *offer != Offer::Taken
        {
            *offer = state;
            self.has_news = true;
        }
    }

    /// Whether the release of another lease is offered already. Only one can be.
    pub(super) fn has_offer(&self) -> bool {
        self.offer.is_some()
    }

    /// The next caller may replace this version by its claim.
    pub(super) fn open_offer(&mut self, version: Version) {
        self.offer = Some((version, Offer::Open));
    }

    /// Ends the offer, and returns how far it has got.
    pub(super) fn close_offer(&mut self) -> Option<Offer> {
        self.offer.take().map(|(_, offer)| offer)
    }

    pub(super) fn take_release_change(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// The caller that was to claim does something else, or has gone.
    pub(super) fn decline(&mut self) {
        if let Some((_, offer @ Offer::Open)) = &mut self.offer {
            *offer = Offer::Declined;
            self.has_news = true;
        }
    }
}
