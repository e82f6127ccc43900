//! Locks of clients.
//!
//! After the crash of another sidecar, this one takes a lock over when it has seen the record unchanged for a whole
//! lease. So the first request with a short `wait` is refused, and a request one lease later succeeds.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::keep::{End, Granted, Offer};
use super::shared::{Broker, Refused, Wish, too_late};
use crate::input::slot_keys;

impl Broker {
    /// Acquires a lock for a client. Dropping the future gives up.
    pub(crate) async fn lock(self: &Arc<Self>, wish: Wish) -> Result<Granted, Refused> {
        let keys = slot_keys(&wish.name, wish.slots);
        let place = self.admit(&wish.name, &keys)?;
        let acquire = self.locks.acquire_any(keys.iter().map(String::as_str)).wait_up_to(wish.wait);
        let lock = self.unless_closing(acquire.into_future()).await?.map_err(|error| self.refusal(&error))?;
        let slot = wish.slots.and(keys.iter().position(|key| key == lock.key().partition()));
        let (answer, granted) = oneshot::channel();
        let broker = Arc::clone(self);
        self.tasks.spawn(async move {
            let end = broker.keep(&lock, place, &wish, answer).await;
            // It has no settings that could be wrong.
            _ = lock.release().await;
            // Only now is a client's release answered, so that its next request finds the lock free on any machine.
            drop::<End>(end);
        });
        Ok(Granted { slot, ..granted.await.ok().and_then(Offer::take).ok_or_else(too_late)? })
    }
}
