//! Locks of clients.
//!
//! After the crash of another sidecar, this one takes a lock over when it has seen the record unchanged for a whole
//! lease. If the holder's last heartbeat looks a lease old, a request stays for that, beyond its `wait`. The
//! lock client remembers how long it has watched, so a client bridges a long lease with several requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::lease_task::{ClientLeaseEnd, GrantedLease, LeaseOffer};
use super::state::{AcquireError, Broker, LeaseRequest, too_late};
use crate::acquire;
use crate::input::slot_keys;

/// For how long a request may stay beyond its `wait`. That is enough for a lease of 10 s, and less than the 15 s after
/// which released clients give up. With a longer lease the client is told to ask again.
const LONGEST_WATCH: Duration = Duration::from_secs(13);

impl Broker {
    /// Acquires a lock for a client. Dropping the future gives up.
    pub(crate) async fn lock(self: &Arc<Self>, wish: LeaseRequest) -> Result<GrantedLease, AcquireError> {
        let keys = slot_keys(&wish.name, wish.slots);
        let place = self.admit(&wish.name, &keys)?;
        let request = || self.locks.acquire_any(keys.iter().map(String::as_str)).take_over_if_stale();
        let acquire =
            tokio::time::timeout(wish.wait + LONGEST_WATCH, acquire::wait_up_to(wish.wait, &self.locks, request));
        let lock = match self.unless_closing(acquire).await? {
            Ok(acquired) => acquired.map_err(|error| self.refusal(&error))?,
            Err(_) => return Err(AcquireError::HolderMayBeDead),
        };
        let slot = wish.slots.and(keys.iter().position(|key| key == lock.key().partition()));
        let (answer, granted) = oneshot::channel();
        let broker = Arc::clone(self);
        self.tasks.spawn(async move {
            let end = broker.keep(&lock, place, &wish, answer).await;
            // It has no settings that could be wrong.
            _ = lock.release().await;
            // Only now is a client's release answered, so that its next request finds the lock free on any machine.
            drop::<ClientLeaseEnd>(end);
        });
        Ok(GrantedLease { slot, ..granted.await.ok().and_then(LeaseOffer::take).ok_or_else(too_late)? })
    }
}
