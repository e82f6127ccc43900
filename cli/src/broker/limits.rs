//! Limits the number of leases and of waiting requests.
//!
//! One contended name must not block requests for other names. So a small limit applies only to requests that queue
//! behind another waiter. The first waiter for a name is admitted as long as there is room for its lease.
//!
//! A sidecar without free file descriptors can't accept renewals, and so would lose the leases that it already holds.
//! Each request therefore reserves the files that its lease needs.

use std::collections::HashMap;

/// The limit on leases plus waiting requests. One lock client can renew about twice as many leases on time.
pub(crate) const MAX_LEASES: u32 = 4_096;
/// The limit on requests that wait behind another request for the same name.
const MAX_QUEUED: u32 = 1_024;
/// The limit on elections that clients use. It is low because each election has its own series of metrics.
pub(super) const MAX_ELECTIONS: usize = 256;
/// The files that the sidecar opens for itself, whatever the number of leases.
const OWN_FILES: u64 = 24;

/// The limit that a request would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitExceeded {
    #[error("this process holds or waits for {MAX_LEASES} leases, which is the limit: ask again later")]
    Leases,
    #[error("{MAX_QUEUED} requests wait behind others for the same name, which is the limit: ask again later")]
    Queued,
    #[error("clients use {MAX_ELECTIONS} elections, which is the limit: use locks for short-lived names")]
    Elections,
    #[error("the sidecar's limit of {0} open files allows no further request: raise `ulimit -Hn`, or ask again later")]
    OpenFiles(u64),
}

/// The files that a request keeps open: a connection, and a pidfd if its lease is bound to the client's process.
pub(super) fn files_of_request(is_bound: bool) -> u64 {
    if is_bound { 2 } else { 1 }
}

/// The files that all requests together may reserve. The library keeps up to a quarter of the limit for its connections
/// to DynamoDB.
fn files_for_requests(file_limit: u64) -> u64 {
    (file_limit - file_limit / 4).saturating_sub(OWN_FILES)
}

#[derive(Debug, Default)]
pub(super) struct AdmissionLimits {
    leases: u32,
    waiters: u32,
    /// The number of waiters that are queued behind another waiter for the same name.
    queued: u32,
    /// The files that the leases and the waiters have reserved.
    files: u64,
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

    /// Counts a waiter that needs `files` of the `file_limit` files that this process may have open.
    pub(super) fn admit(&mut self, name: &str, files: u64, file_limit: u64) -> Result<(), LimitExceeded> {
        let is_queued = self.has_waiter(name);
        if self.leases + self.waiters >= MAX_LEASES {
            return Err(LimitExceeded::Leases);
        }
        if is_queued && self.queued >= MAX_QUEUED {
            return Err(LimitExceeded::Queued);
        }

        // Queued requests get only half of the files, which leaves room for other names.
        let available = files_for_requests(file_limit);
        let is_queue_full = is_queued && u64::from(self.queued + 1) * files > available / 2;
        if is_queue_full || self.files + files > available {
            return Err(LimitExceeded::OpenFiles(file_limit));
        }

        *self.names.entry(name.to_owned()).or_default() += 1;
        self.files += files;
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

    /// Frees the files of a request that neither waits nor holds a lease any longer.
    pub(super) fn free_files(&mut self, files: u64) {
        self.files -= files;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_LIMIT: u64 = u64::MAX;

    #[test]
    fn full_queue_for_one_name_does_not_block_other_names() {
        let mut limits = AdmissionLimits::default();
        let admitted = std::iter::repeat_with(|| limits.admit("hot", 1, NO_LIMIT)).take_while(Result::is_ok).count();
        assert_eq!(admitted, 1_025);
        assert_eq!(limits.admit("hot", 1, NO_LIMIT), Err(LimitExceeded::Queued));
        assert_eq!(limits.admit("other", 1, NO_LIMIT), Ok(()));

        limits.grant("hot");
        assert_eq!(limits.admit("hot", 1, NO_LIMIT), Ok(()));
        assert_eq!(limits.admit("hot", 1, NO_LIMIT), Err(LimitExceeded::Queued));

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
            limits.admit(name, 1, NO_LIMIT).unwrap();
        }
        for name in &names[1..] {
            limits.grant(name);
        }
        assert_eq!(limits.admit("next", 1, NO_LIMIT), Err(LimitExceeded::Leases));

        limits.end_lease();
        assert_eq!(limits.admit("next", 1, NO_LIMIT), Ok(()));
    }

    #[test]
    fn requests_are_admitted_as_far_as_the_open_files_allow() {
        for (file_limit, is_bound, expected) in
            [(16, false, 0), (128, true, 36), (1_024, true, 372), (1_024, false, 744), (16_384, true, 4_096)]
        {
            let mut limits = AdmissionLimits::default();
            let files = files_of_request(is_bound);

            let results = (0..=MAX_LEASES).map(|number| limits.admit(&number.to_string(), files, file_limit));
            let admitted = results.take_while(Result::is_ok).count();

            assert_eq!(admitted, expected, "limit {file_limit}, bound: {is_bound}");
        }
    }

    #[test]
    fn queue_for_one_name_leaves_open_files_for_other_names() {
        let mut limits = AdmissionLimits::default();

        let refusal = std::iter::repeat_with(|| limits.admit("hot", 2, 128)).find_map(Result::err);

        assert_eq!(refusal, Some(LimitExceeded::OpenFiles(128)));
        assert_eq!(limits.admit("other", 2, 128), Ok(()));
    }
}
