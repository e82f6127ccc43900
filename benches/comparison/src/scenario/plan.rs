//! The network, the counts and the durations of a run.

use std::time::Duration;

use crate::network::Network;
use crate::peer::kind::{LEASES, LOCKS};

/// Settings for all scenarios.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) round_trip: Duration,
    pub(crate) quick: bool,
    /// Multiplies counts and durations.
    pub(crate) scale: f64,
}

impl Plan {
    pub(crate) async fn network(&self) -> anyhow::Result<Network> {
        Network::start(self.round_trip, &[(LOCKS, None), (LEASES, Some("lease_expiry"))]).await
    }

    pub(crate) fn count(&self, quick: usize, full: usize) -> usize {
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a scaled count")]
        let scaled = (full as f64 * self.scale).ceil() as usize;
        if self.quick { quick } else { scaled.max(1) }
    }

    pub(crate) fn seconds(&self, quick: u64, full: u64) -> Duration {
        if self.quick { Duration::from_secs(quick) } else { Duration::from_secs(full).mul_f64(self.scale) }
    }
}
