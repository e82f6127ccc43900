//! Checks the settings of a lock client and starts its keeper.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;

use super::{LockClientBuilder, Transport};
use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::lease::{ClientSettings, FencingTokens, Keeper, KeeperRuntime, Random};
use crate::lock::client::LockClient;
use crate::lock::owner::{check_owner, default_owner};
use crate::lock::start::{Start, prepare, sdk_panicked};
use crate::store::Schema;
use crate::telemetry::{MetricSource, Telemetry};

impl LockClientBuilder {
    /// Checks the settings, starts the keeper, and checks the table if that is permitted. Waits for the first
    /// credentials, for a minute at most.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::InvalidInput`] for invalid settings. That includes a configuration without a Region, or with an
    ///   endpoint that is no URL.
    /// - [`ErrorKind::TableMissing`], [`ErrorKind::TableIncompatible`], [`ErrorKind::TableNotReady`].
    /// - [`ErrorKind::KeeperFailed`].
    ///
    /// If DynamoDB does not respond, or `DescribeTable` is not permitted, the client starts all the same: see
    /// [`LockClient::table_was_checked`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the keeper that was being started. A table that was being created may exist.
    pub async fn build(self) -> Result<LockClient, Error> {
        let (clock, random) = self.sources();
        let schema = self.schema()?;
        let fencing = self.effective_fencing()?;
        let has_http_client = self.config.http_client().is_some() && self.roots.is_none();
        if self.transport == Transport::Own && self.factory.is_none() && has_http_client {
            return Err(Error::new(
                ErrorKind::InvalidInput,
                "the SDK configuration sets an http_client: its connections would hang when your runtime is blocked. \
                 Use sdk_factory to make one on the keeper's thread, or share_http_client to accept that",
            ));
        }
        if self.transport == Transport::Shared {
            tracing::warn!(
                "the keeper shares your http_client: if the runtime that drives its connections is blocked, \
                 renewals stall"
            );
        }
        let owner = match self.owner {
            Some(owner) => owner,
            None => default_owner(&random)?,
        };
        check_owner(&owner)?;
        let settings = ClientSettings {
            owner,
            timing: self.timing,
            lease_format: self.lease_format,
            fencing,
            delete_on_release: self.delete_on_release,
            renewal: self.renewal,
            cached_records: self.cached_records,
        };
        let start = Start {
            create_table: self.create_table,
            allow_mrec: self.allow_mrec,
            own_connections: true,
            roots: self.roots,
            share_identity_cache: self.share_identity_cache,
        };
        let (config, factory, transport) = (self.config, self.factory, self.transport);
        let telemetry = Telemetry::start(
            matches!(self.keeper_runtime, KeeperRuntime::Thread),
            MetricSource { table: self.table.into(), former_names: self.deprecated_metrics },
            self.election_labels,
            clock,
        )?;
        let prepare = move || {
            let ready = async move {
                let config = match factory {
                    Some(factory) => factory().await,
                    None => config,
                };
                let own = transport == Transport::Own && (config.http_client().is_none() || start.roots.is_some());
                let start = Start { own_connections: own, ..start };
                prepare(config, schema, settings, start, clock, random, telemetry).await
            };
            // A factory is user code, and the SDK panics if a configuration is incomplete.
            AssertUnwindSafe(ready)
                .catch_unwind()
                .map(|ready| ready.unwrap_or_else(|panic| Err(sdk_panicked(panic))))
                .boxed()
        };
        Ok(LockClient { keeper: Arc::new(Keeper::start(self.keeper_runtime, prepare).await?) })
    }

    pub(crate) fn schema(&self) -> Result<Schema, Error> {
        Schema::new(self.table.clone(), self.partition_key.clone(), self.sort_key.clone(), self.sort_value.clone())
    }

    fn effective_fencing(&self) -> Result<FencingTokens, Error> {
        match self.fencing {
            Some(FencingTokens::LockRecord | FencingTokens::FenceRecord) if self.delete_on_release => Err(Error::new(
                ErrorKind::InvalidInput,
                "delete_on_release and fencing tokens exclude each other: a deleted record forgets its number. \
                 Choose one",
            )),
            Some(fencing) => Ok(fencing),
            None if self.delete_on_release => Ok(FencingTokens::Disabled),
            None => Ok(FencingTokens::LockRecord),
        }
    }

    #[cfg(feature = "test-util")]
    fn sources(&self) -> (Clock, Random) {
        match self.seed {
            Some(seed) => (Clock::simulated(), Random::Seeded(seed.into())),
            None => (Clock::System, Random::System),
        }
    }

    #[cfg(not(feature = "test-util"))]
    fn sources(&self) -> (Clock, Random) {
        (Clock::System, Random::System)
    }
}
