//! The simulated network of a benchmark run, and how often and how long its scenarios measure.

use std::time::Duration;

use crate::network::Network;
use crate::peer::kind::{LEASES, LOCKS};

/// Settings for all scenarios.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) round_trip: Duration,
    pub(crate) quick: bool,
    /// Multiplies each scenario's counts and durations, unless `quick` is set.
    pub(crate) scale: f64,
}

/// A count or a number of seconds, for a run with `--quick` and for a full run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Amount {
    pub(crate) quick: u32,
    pub(crate) full: u32,
}

impl Plan {
    /// Starts a new simulated DynamoDB with the tables of all clients.
    pub(crate) async fn network(&self) -> anyhow::Result<Network> {
        Network::start(self.round_trip, &[LOCKS, LEASES]).await
    }

    pub(crate) fn count(&self, count: Amount) -> usize {
        if self.quick {
            return count.quick as usize;
        }

        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a scaled count")]
        let scaled = (f64::from(count.full) * self.scale).ceil() as usize;
        scaled.max(1)
    }

    pub(crate) fn duration(&self, seconds: Amount) -> Duration {
        if self.quick {
            return Duration::from_secs(seconds.quick.into());
        }
        Duration::from_secs(seconds.full.into()).mul_f64(self.scale)
    }
}
