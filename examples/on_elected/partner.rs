//! Stands in for the client of another service, and records its calls for the drill.

use dynamo_elector::WorkResult;
use tokio::sync::mpsc;

/// A call to the partner, with the caller's fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Subscribe(u64),
    Poll(u64),
    Unsubscribe(u64),
}

#[derive(Clone)]
pub(crate) struct Partner {
    pub(crate) calls: mpsc::Sender<Call>,
}

impl Partner {
    pub(crate) async fn subscribe(&self, fencing_token: u64) -> WorkResult {
        Ok(self.calls.send(Call::Subscribe(fencing_token)).await?)
    }

    pub(crate) async fn poll(&self, fencing_token: u64) -> WorkResult {
        Ok(self.calls.send(Call::Poll(fencing_token)).await?)
    }

    pub(crate) async fn unsubscribe(&self, fencing_token: u64) {
        // This fails only if the drill has already ended.
        let _ = self.calls.send(Call::Unsubscribe(fencing_token)).await;
    }
}
