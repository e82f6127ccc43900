//! `serve --for-process PID`: the sidecar that the Python and the Node client start for their own process.
//!
//! It prints the name of its socket as one line of JSON, when it has checked the table. No signal but SIGKILL stops it:
//! systemd sends SIGTERM to all processes of a service, and the application needs its locks while it shuts down. It ends
//! with that process, or when its standard input is closed. Only the first proves that the work has stopped.

use std::io::Write;
use std::sync::Arc;

use anyhow::bail;
use dynamo_elector::LockClient;
use rustix::process::Pid;

use crate::broker::{Broker, process_ended};
use crate::connect::StoreOptions;
use crate::http::BoundServer;
use crate::metrics::Metrics;
use crate::supervisor::StopSignals;

pub(super) async fn run(
    store: &StoreOptions,
    process: Pid,
    new_broker: impl FnOnce(&LockClient) -> Arc<Broker>,
) -> anyhow::Result<u8> {
    // With these handlers the signals have no effect.
    let _ignored = StopSignals::listen(None)?;
    let mut unneeded = std::pin::pin!(unneeded(process));
    let locks = tokio::select! {
        locks = store.connect(None) => locks?,
        () = &mut unneeded => return Ok(0),
    };
    let (sidecar, socket) = BoundServer::bind_private().await?;
    let broker = new_broker(&locks);
    let _server = sidecar.with_broker(Some(Arc::clone(&broker))).serve(&locks, Vec::new(), Arc::new(Metrics::Unused));
    writeln!(std::io::stdout(), "{}", serde_json::json!({ "socket": socket }))?;
    tokio::select! {
        () = unneeded => {}
        () = broker.failed() => bail!("the keeper has failed"),
    }
    broker.close().await;
    Ok(0)
}

async fn unneeded(process: Pid) {
    let (mut input, mut nowhere) = (tokio::io::stdin(), tokio::io::sink());
    tokio::select! {
        () = process_ended(process) => {}
        // A connection whose other end had unread lines ends with an error.
        _ = tokio::io::copy(&mut input, &mut nowhere) => {}
    }
}
