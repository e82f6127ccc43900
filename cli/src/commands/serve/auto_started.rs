//! `serve --for-process PID`: the sidecar that the Python and Node clients start for their own process.
//!
//! After checking the table, the sidecar prints the name of its socket as one line of JSON. It ignores stop signals,
//! because systemd sends SIGTERM to all processes of a service, and the application needs its locks while it shuts
//! down. The sidecar ends when the application's process exits, or when its own standard input is closed. Only the exit
//! of the process proves that the application's work has stopped.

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
    // Install signal handlers and never read them, so that stop signals are ignored.
    let _ignored_signals = StopSignals::listen(None)?;
    let mut client_gone = std::pin::pin!(wait_until_client_is_gone(process));
    let locks = tokio::select! {
        locks = store.connect(None) => locks?,
        () = &mut client_gone => return Ok(0),
    };

    let (sidecar, socket) = BoundServer::bind_private().await?;
    let broker = new_broker(&locks);
    let _server = sidecar.with_broker(Some(Arc::clone(&broker))).serve(&locks, Vec::new(), Arc::new(Metrics::Unused));
    writeln!(std::io::stdout(), "{}", serde_json::json!({ "socket": socket }))?;

    tokio::select! {
        () = client_gone => {}
        () = broker.failed() => bail!("the keeper has failed"),
    }
    broker.close().await;
    Ok(0)
}

/// Waits until the client's process exits, or the sidecar's standard input is closed.
async fn wait_until_client_is_gone(process: Pid) {
    let mut stdin = tokio::io::stdin();
    let mut sink = tokio::io::sink();
    tokio::select! {
        () = process_ended(process) => {}
        // An error also counts as closed: if stdin is a socket, a peer that closes it with unread data causes a reset.
        _ = tokio::io::copy(&mut stdin, &mut sink) => {}
    }
}
