//! Keeps a sidecar unready until the table is reachable.
//!
//! A sidecar without elections of its own sends no request until a client asks for a lock or a term. Without this check
//! it would report ready even with wrong credentials.

use std::time::Duration;

use dynamo_elector::LockClient;
use tokio::sync::watch;

use crate::connect::StoreOptions;
use crate::http::BoundServer;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the sidecar's readiness probe fail until the table has responded once. A background task checks the table.
pub(super) async fn gate_on_table(
    sidecar: BoundServer,
    store: &StoreOptions,
    locks: &LockClient,
) -> anyhow::Result<BoundServer> {
    if locks.table_was_checked() {
        return Ok(sidecar);
    }

    let table = store.builder(None).await?.table()?;
    let (reason_sender, not_ready_reason) = watch::channel(Some("the table has not responded yet".to_owned()));
    tokio::spawn(async move {
        while let Err(error) = Box::pin(table.check()).await
            && !is_access_denied(&error)
        {
            reason_sender.send_replace(Some(error.to_string()));
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        reason_sender.send_replace(None);
    });
    Ok(sidecar.with_startup_gate(not_ready_reason))
}

/// Whether IAM has denied the check. That counts as a response, because a role need not allow `DescribeTable`, and the
/// sidecar knows no key that it could read instead.
///
/// The AWS error code is matched, because wrong credentials have the same `ErrorKind`.
fn is_access_denied(error: &dynamo_elector::Error) -> bool {
    error.to_string().contains("(AccessDeniedException)")
}
