//! Lets the command that runs for a shard load and save that shard's checkpoint over HTTP.
//!
//! Each execution of a command gets a URL with a random secret. The secret identifies the shard and its fencing token,
//! and is revoked when the command ends. So neither another process nor an earlier execution can read or write the
//! checkpoint through this server.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dynamo_elector::shards::{Checkpoint, MAX_CHECKPOINT_BYTES, Shard};
use dynamo_elector::{Error, ErrorKind};
use parking_lot::Mutex;
use uuid::Uuid;

use super::request::{ApiError, unavailable};

const URL_REVOKED: ApiError =
    ApiError(StatusCode::CONFLICT, "no command that owns a shard has this ELECTION_CHECKPOINT_URL");

#[derive(Clone)]
pub(crate) struct CheckpointApi {
    /// The scheme, host and port by which a process of this machine reaches the server.
    origin: String,
    by_secret: Arc<Mutex<HashMap<String, Arc<CachedCheckpoint>>>>,
}

struct CachedCheckpoint {
    shard: Shard,
    /// The checkpoint as it was last loaded or saved. This is `None` before the first request and after a failed or
    /// cancelled save, so that the next request reads the table.
    cache: tokio::sync::Mutex<Option<Checkpoint>>,
}

/// Keeps a checkpoint URL valid. The shard can't move to another member until this guard is dropped.
pub(crate) struct CheckpointUrlGuard<'a> {
    checkpoints: &'a CheckpointApi,
    secret: String,
}

impl CheckpointApi {
    pub(super) fn new(origin: String) -> Self {
        Self { origin, by_secret: Arc::default() }
    }

    pub(super) fn routes(&self) -> Router {
        let methods = get(load).put(save).post(save).layer(DefaultBodyLimit::max(MAX_CHECKPOINT_BYTES));
        Router::new().route("/v1/checkpoints/{secret}", methods).with_state(self.clone())
    }

    /// Creates a checkpoint URL for one execution of the command for `shard`.
    pub(crate) fn grant(&self, shard: &Shard) -> CheckpointUrlGuard<'_> {
        let secret = Uuid::new_v4().simple().to_string();
        let checkpoint = CachedCheckpoint { shard: shard.clone(), cache: None.into() };
        self.by_secret.lock().insert(secret.clone(), Arc::new(checkpoint));
        CheckpointUrlGuard { checkpoints: self, secret }
    }

    /// Saves `new_value`, if given, in the checkpoint that `secret` identifies. Returns the checkpoint's current value.
    async fn load_or_save(&self, secret: &str, new_value: Option<Bytes>) -> Result<Option<Vec<u8>>, ApiError> {
        let checkpoint = match self.by_secret.lock().get(secret) {
            Some(checkpoint) if checkpoint.shard.is_valid() => Arc::clone(checkpoint),
            _ => return Err(URL_REVOKED),
        };

        checkpoint.load_or_save(new_value).await.map_err(|error| {
            tracing::warn!(shard = checkpoint.shard.name(), "the checkpoint can't be used: {error}");
            match error.kind() {
                ErrorKind::NotHeld => URL_REVOKED,
                _ => unavailable("the checkpoint can't be read or written: the log of dynamo-elector says why"),
            }
        })
    }
}

impl CachedCheckpoint {
    async fn load_or_save(&self, new_value: Option<Bytes>) -> Result<Option<Vec<u8>>, Error> {
        let mut cache = self.cache.lock().await;
        let mut checkpoint = match cache.take() {
            Some(checkpoint) => checkpoint,
            None => self.shard.checkpoint().await?,
        };
        if let Some(value) = new_value {
            checkpoint.save(value).await?;
        }

        let value = checkpoint.value().map(<[u8]>::to_vec);
        *cache = Some(checkpoint);
        Ok(value)
    }
}

impl CheckpointUrlGuard<'_> {
    pub(crate) fn url(&self) -> String {
        format!("{}/v1/checkpoints/{}", self.checkpoints.origin, self.secret)
    }
}

impl Drop for CheckpointUrlGuard<'_> {
    fn drop(&mut self) {
        self.checkpoints.by_secret.lock().remove(&self.secret);
    }
}

async fn load(State(checkpoints): State<CheckpointApi>, Path(secret): Path<String>) -> Result<Response, ApiError> {
    match checkpoints.load_or_save(&secret, None).await? {
        Some(value) => Ok(value.into_response()),
        None => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

async fn save(
    State(checkpoints): State<CheckpointApi>,
    Path(secret): Path<String>,
    value: Bytes,
) -> Result<StatusCode, ApiError> {
    checkpoints.load_or_save(&secret, Some(value)).await?;
    Ok(StatusCode::NO_CONTENT)
}
