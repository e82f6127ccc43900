//! Acquires locks for clients.
//!
//! If the holder of a lock has crashed, the sidecar takes the lock over once it has seen the record unchanged for a
//! whole lease. So if the holder's last heartbeat looks a lease old, a request keeps watching beyond its `wait`. The
//! lock client remembers how long it has watched, so several short requests can add up to a long lease.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::lease_task::{ClientLeaseEnd, GrantedLease, LeaseOffer};
use super::state::{AcquireError, Broker, LeaseRequest, lease_ended_early};
use crate::acquire;
use crate::input::slot_keys;

/// How long a request may keep watching beyond its `wait`. That is enough for a lease of 10 s, and less than the 15 s
/// after which the Python and Node.js clients give up. With a longer lease, the client is told to ask again.
pub(super) const MAX_EXTRA_WAIT: Duration = Duration::from_secs(13);

impl Broker {
    /// Acquires a lock for a client. Dropping the future cancels the request.
    pub(crate) async fn lock(self: &Arc<Self>, request: LeaseRequest) -> Result<GrantedLease, AcquireError> {
        let keys = slot_keys(&request.name, request.slots);
        let permit = self.admit(&request, &keys)?;

        let acquire_any = || self.locks.acquire_any(keys.iter().map(String::as_str)).take_over_if_stale();
        let acquire = acquire::wait_up_to(request.wait, &self.locks, acquire_any);
        let acquire = tokio::time::timeout(request.wait + MAX_EXTRA_WAIT, acquire);
        let lock = match self.unless_closing(acquire).await? {
            Ok(acquired) => acquired.map_err(|error| self.on_library_error(&error))?,
            Err(_) => return Err(AcquireError::HolderMayBeDead),
        };
        let slot = match request.slots {
            Some(_) => keys.iter().position(|key| key == lock.key().partition()),
            None => None,
        };

        let (reply, offer) = oneshot::channel();
        let broker = Arc::clone(self);
        self.tasks.spawn(async move {
            let end = broker.hold_for_client(&lock, permit, &request, reply).await;
            // `release` returns an error only for invalid options, and none are set here.
            _ = lock.release().await;
            // Answer the client's release only now, so that its next request finds the lock free on any machine.
            drop::<ClientLeaseEnd>(end);
        });

        let granted = offer.await.ok().and_then(LeaseOffer::take).ok_or_else(lease_ended_early)?;
        Ok(GrantedLease { slot, ..granted })
    }
}
