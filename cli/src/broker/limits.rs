//! Limits the number of leases and of waiting requests.
//!
//! One contended name must not block requests for other names. So a small limit applies only to requests that queue
//! behind another waiter. The first waiter for a name is admitted as long as there is room for its lease.

use std::collections::HashMap;

/// The limit on leases plus waiting requests. One lock client can renew about twice as many leases on time.
pub(crate) const MAX_LEASES: u32 = 4_096;
/// The limit on requests that wait behind another request for the same name.
const MAX_QUEUED: u32 = 1_024;
/// The limit on elections that clients use. It is low because each election has its own series of metrics.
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
    /// The number of waiters that are queued behind another waiter for the same name.
    queued: u32,
    /// The number of waiters for each name. Names without waiters have no entry.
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
        self.waiters += 1;
        if is_queued {
            self.queued += 1;
        }
        Ok(())
    }

    /// Removes one waiter for `name`.
    pub(super) fn leave(&mut self, name: &str) {
        match self.names.get_mut(name) {
            None => return,
            Some(1) => _ = self.names.remove(name),
            Some(waiters) => {
                *waiters -= 1;
                self.queued -= 1;
            }
        }
        self.waiters -= 1;
    }

    /// Counts one waiter for `name` as a lease from now on.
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
    fn full_queue_for_one_name_does_not_block_other_names() {
        let mut limits = AdmissionLimits::default();
        let admitted = std::iter::repeat_with(|| limits.admit("hot")).take_while(Result::is_ok).count();
        assert_eq!(admitted, 1_025);
        assert_eq!(limits.admit("hot"), Err(LimitExceeded::Queued));
        assert_eq!(limits.admit("other"), Ok(()));

        limits.grant("hot");
        assert_eq!(limits.admit("hot"), Ok(()));
        assert_eq!(limits.admit("hot"), Err(LimitExceeded::Queued));

        for _ in 0..admitted {
            limits.leave("hot");
        }
        assert_eq!(limits.leases, 1);
        assert_eq!(limits.waiters, 1);
        assert_eq!(limits.queued, 0);
        assert_eq!(limits.names.len(), 1);
    }

    #[test]
    fn each_admitted_waiter_has_room_for_its_lease() {
        let mut limits = AdmissionLimits::default();
        let names: Vec<String> = (0..MAX_LEASES).map(|number| number.to_string()).collect();
        for name in &names {
            limits.admit(name).unwrap();
        }
        for name in &names[1..] {
            limits.grant(name);
        }
        assert_eq!(limits.admit("next"), Err(LimitExceeded::Leases));

        limits.end_lease();
        assert_eq!(limits.admit("next"), Ok(()));
    }
}
