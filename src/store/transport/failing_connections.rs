//! Closes a connection after it has delivered a server's error, so that the SDK's retry uses another one (R11).
//!
//! Depending on its behaviour version, the SDK itself closes every such connection or none. Neither will do: the first
//! causes a storm of handshakes in an outage, and the second keeps a leader on a failing connection until its term ends.

use std::time::Duration;

use aws_sdk_dynamodb::config::ConfigBag;
use aws_smithy_runtime_api::client::connection::CaptureSmithyConnection;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::protocol::{Moment, ReconnectBudget};

/// How many connections may be closed at once. If more of them fail, `attempts.rs` replaces the whole pool.
const BURST: u32 = 16;

/// The HTTP statuses that blame the request or the rate of requests, so that another connection would not help.
const CLIENT_ERRORS: [u16; 3] = [400, 413, 429];

#[derive(Debug)]
pub(super) struct FailingConnections {
    /// The zero of the budget's moments.
    origin: Instant,
    budget: Mutex<ReconnectBudget>,
}

impl FailingConnections {
    /// In a lasting outage, one connection is closed per `spacing`.
    pub(super) fn new(spacing: Duration) -> Self {
        Self { origin: Instant::now(), budget: Mutex::new(ReconnectBudget::new(BURST, spacing)) }
    }

    /// Handles a response with this HTTP `status` that is an error, or that does not come from DynamoDB.
    pub(super) fn on_failure(&self, status: u16, state: &ConfigBag) {
        if CLIENT_ERRORS.contains(&status) {
            return;
        }
        // The embedded engine has no connections, and a user's HTTP client may not reveal them.
        let Some(connection) = state.load::<CaptureSmithyConnection>().and_then(CaptureSmithyConnection::get) else {
            return;
        };

        let now = Moment::default().after(self.origin.elapsed());
        let may_reconnect = self.budget.lock().try_spend(now);
        if may_reconnect {
            connection.poison();
        }
    }
}
