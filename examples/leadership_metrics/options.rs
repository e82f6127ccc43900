//! The command line of a replica, and the store that it names.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::ensure;
use clap::Parser;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Embedded, LockClient, LockClientBuilder, Timing};

#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Serves on this address, like 127.0.0.1:8080; with port 0 the system chooses one. Default: the drill.
    #[arg(long)]
    pub(crate) serve: Option<String>,
    /// The URL at which clients reach this replica, like `http://10.0.0.7:8080`. Default: the address of `--serve`.
    #[arg(long, requires = "serve")]
    pub(crate) advertise: Option<String>,
    /// Stops after this many seconds. Default: at SIGTERM or Ctrl-C.
    #[arg(long, requires = "serve")]
    pub(crate) seconds: Option<u64>,
    /// The database file that all replicas share. Default: an engine in memory, for a single replica.
    #[arg(long, requires = "serve")]
    pub(crate) path: Option<PathBuf>,
    /// Drops some responses of the store, so that the metrics of failures have values.
    #[arg(long, requires = "serve")]
    pub(crate) faulty: bool,
}

impl Options {
    /// The URL to which followers redirect clients while this replica leads.
    pub(crate) fn own_url(&self, bound: SocketAddr) -> anyhow::Result<String> {
        if let Some(url) = &self.advertise {
            return Ok(url.clone());
        }
        ensure!(!bound.ip().is_unspecified(), "clients can't be redirected to {bound}: add --advertise URL");
        Ok(format!("http://{bound}"))
    }

    /// On AWS this is `LockClient::builder(&sdk_client, "locks")`.
    pub(crate) fn locks(&self) -> anyhow::Result<LockClientBuilder> {
        let engine = match &self.path {
            Some(path) => Embedded::open(path)?,
            None => Embedded::in_memory()?,
        };
        let faults = Faults::none();
        if self.faulty {
            // Several failures in a row, because the SDK's retry hides a single one.
            faults.set(|call| match call.number % 60 {
                14..=17 => Fault::LoseResponse,
                30..=45 => Fault::ConnectError,
                _ => Fault::Deliver,
            });
        }
        let builder = LockClient::builder(&engine.client_with_faults(&faults), "locks").share_http_client(true);
        Ok(builder.create_table().timing(Timing::aggressive()))
    }
}
