//! Distinguishes a live leader from a crashed one.

use std::time::Duration;

use dynamo_elector::{Error, LockClient, LockRecord};

const PAUSE: Duration = Duration::from_millis(250);

/// Reads a record until its holder has renewed it, or until its lease has expired.
pub(crate) async fn latest(locks: &LockClient, name: &str) -> Result<Option<LockRecord>, Error> {
    let first = locks.get(name).await?;
    let Some(version) = first.as_ref().map(LockRecord::version) else { return Ok(None) };
    let mut latest = first.clone();
    while latest.as_ref().is_some_and(|record| record.version() == version && !record.is_expired()) {
        tokio::time::sleep(PAUSE).await;
        latest = locks.get(name).await?;
    }
    Ok(latest)
}
