//! How many clients may wait and hold at a time.
//!
//! A name that many clients want must not keep others from theirs. So only those who queue behind another waiter share a
//! small limit, and the first waiter of each name is admitted while there is room for its lease.

use std::collections::HashMap;

/// Leases, and requests that wait for one. One lock client renews about twice as many on schedule.
pub(crate) const MAX_LEASES: u32 = 4_096;
/// Requests that wait behind another one for the same name.
const MAX_QUEUED: u32 = 1_024;
/// Elections of clients. Each has its own series of metrics.
pub(super) const MAX_ELECTIONS: usize = 256;

/// The limit that a request would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitExceeded {
    #[error("this process holds or waits for {MAX_LEASES} leases, which is the limit: ask again later")]
    Leases,
    #[error("{MAX_QUEUED} requests wait behind others for the same name, which is the limit: ask again later")]
    Queued,
    #[error("clients use {MAX_ELECTIONS} elections, which is the limit: use locks for short-lived names")]
    Elections,
}

#[derive(Debug, Default)]
pub(super) struct AdmissionLimits {
    leases: u32,
    waiters: u32,
    /// Of the waiters, those behind another one.
    queued: u32,
    /// The waiters of each name that has any.
    names: HashMap<String, u32>,
}

impl AdmissionLimits {
    pub(super) fn leases(&self) -> u32 {
        self.leases
    }

    pub(super) fn waiters(&self) -> u32 {
        self.waiters
    }

    pub(super) fn has_waiter(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    pub(super) fn admit(&mut self, name: &str) -> Result<(), LimitExceeded> {
        let is_queued = self.has_waiter(name);
        if self.leases + self.waiters >= MAX_LEASES {
            return Err(LimitExceeded::Leases);
        }
        if is_queued && self.queued >= MAX_QUEUED {
            return Err(LimitExceeded::Queued);
        }
        *self.names.entry(name.to_owned()).or_default() += 1;
        (self.waiters, self.queued) = (self.waiters + 1, self.queued + u32::from(is_queued));
        Ok(())
    }

    /// A waiter has gone.
    pub(super) fn leave(&mut self, name: &str) {
        match self.names.get_mut(name) {
            None => return,
            Some(1) => _ = self.names.remove(name),
            Some(waiters) => (*waiters, self.queued) = (*waiters - 1, self.queued - 1),
        }
        self.waiters -= 1;
    }

    /// A waiter has got its lease.
    pub(super) fn grant(&mut self, name: &str) {
        self.leave(name);
        self.leases += 1;
    }

    pub(super) fn end_lease(&mut self) {
        self.leases = self.leases.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crowd_for_one_name_keeps_nobody_from_another() {
        let mut limits = AdmissionLimits::default();
        let admitted = std::iter::repeat_with(|| limits.admit("hot")).take_while(Result::is_ok).count();
        assert_eq!((admitted, limits.admit("hot")), (1_025, Err(LimitExceeded::Queued)));
        assert_eq!(limits.admit("other"), Ok(()));
        limits.grant("hot");
        assert_eq!((limits.admit("hot"), limits.admit("hot")), (Ok(()), Err(LimitExceeded::Queued)));
        (0..admitted).for_each(|_| limits.leave("hot"));
        assert_eq!((limits.leases, limits.waiters, limits.queued, limits.names.len()), (1, 1, 0, 1));
    }

    #[test]
    fn each_admitted_waiter_has_room_for_its_lease() {
        let mut limits = AdmissionLimits::default();
        let names: Vec<String> = (0..MAX_LEASES).map(|number| number.to_string()).collect();
        names.iter().for_each(|name| limits.admit(name).unwrap());
        names[1..].iter().for_each(|name| limits.grant(name));
        assert_eq!(limits.admit("next"), Err(LimitExceeded::Leases));
        limits.end_lease();
        assert_eq!(limits.admit("next"), Ok(()));
    }
}
