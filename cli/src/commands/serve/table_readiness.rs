//! A sidecar without an election of its own sends no request until a client asks. It must not be ready on trust.

use std::time::Duration;

use dynamo_elector::LockClient;
use tokio::sync::watch;

use crate::connect::StoreOptions;
use crate::http::BoundServer;

const ASK_EVERY: Duration = Duration::from_secs(1);

/// Keeps the sidecar from being ready until the table has responded once.
pub(super) async fn await_table(
    sidecar: BoundServer,
    store: &StoreOptions,
    locks: &LockClient,
) -> anyhow::Result<BoundServer> {
    if locks.table_was_checked() {
        return Ok(sidecar);
    }
    let table = store.builder(None).await?.table()?;
    let (reason, missing) = watch::channel(Some("the table has not responded yet".to_owned()));
    tokio::spawn(async move {
        // A role need not have `DescribeTable`, and no name is known that it could read instead. Wrong credentials
        // have the same kind of error, but another code.
        let is_response = |error: &dynamo_elector::Error| error.to_string().contains("(AccessDeniedException)");
        while let Some(error) = Box::pin(table.check()).await.err().filter(|error| !is_response(error)) {
            reason.send_replace(Some(error.to_string()));
            tokio::time::sleep(ASK_EVERY).await;
        }
        reason.send_replace(None);
    });
    Ok(sidecar.with_startup_gate(missing))
}
