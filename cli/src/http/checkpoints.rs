//! The checkpoints of the shards that run here.
//!
//! Each execution of a command gets a URL with a secret. The secret stands for the shard and its fencing token, and ends
//! with the command. So no other process, and no earlier execution, can read or write through this server.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dynamo_elector::shards::{Checkpoint, MAX_CHECKPOINT_BYTES, Shard};
use dynamo_elector::{Error, ErrorKind};
use uuid::Uuid;

use super::request::{ApiError, unavailable};

const ENDED: ApiError = ApiError(StatusCode::CONFLICT, "no command that owns a shard has this ELECTION_CHECKPOINT_URL");

#[derive(Clone)]
pub(crate) struct CheckpointApi {
    /// How a process of this machine reaches the server.
    origin: String,
    open: Arc<Mutex<HashMap<String, Arc<CachedCheckpoint>>>>,
}

struct CachedCheckpoint {
    shard: Shard,
    /// `None` before the first request, and after a save whose result is unknown.
    loaded: tokio::sync::Mutex<Option<Checkpoint>>,
}

/// The URL works until this is dropped. The shard can't move before.
pub(crate) struct CheckpointUrlGuard<'a> {
    checkpoints: &'a CheckpointApi,
    secret: String,
}

impl CheckpointApi {
    pub(super) fn new(origin: String) -> Self {
        Self { origin, open: Arc::default() }
    }

    pub(super) fn routes(&self) -> Router {
        let methods = get(load).put(save).post(save).layer(DefaultBodyLimit::max(MAX_CHECKPOINT_BYTES));
        Router::new().route("/v1/checkpoints/{secret}", methods).with_state(self.clone())
    }

    pub(crate) fn grant(&self, shard: &Shard) -> CheckpointUrlGuard<'_> {
        let secret = Uuid::new_v4().simple().to_string();
        self.lock().insert(secret.clone(), Arc::new(CachedCheckpoint { shard: shard.clone(), loaded: None.into() }));
        CheckpointUrlGuard { checkpoints: self, secret }
    }

    /// Saves a value, if there is one. Returns the stored value.
    async fn exchange(&self, secret: &str, value: Option<Bytes>) -> Result<Option<Vec<u8>>, ApiError> {
        let entry = self.lock().get(secret).filter(|entry| entry.shard.is_valid()).cloned().ok_or(ENDED)?;
        entry.exchange(value).await.map_err(|error| {
            tracing::warn!(shard = entry.shard.name(), "the checkpoint can't be used: {error}");
            match error.kind() {
                ErrorKind::NotHeld => ENDED,
                _ => unavailable("the checkpoint can't be read or written: the log of dynamo-elector says why"),
            }
        })
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<CachedCheckpoint>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CachedCheckpoint {
    async fn exchange(&self, value: Option<Bytes>) -> Result<Option<Vec<u8>>, Error> {
        let mut loaded = self.loaded.lock().await;
        let mut checkpoint = match loaded.take() {
            Some(checkpoint) => checkpoint,
            None => self.shard.checkpoint().await?,
        };
        if let Some(value) = value {
            checkpoint.save(value).await?;
        }
        Ok(loaded.insert(checkpoint).value().map(<[u8]>::to_vec))
    }
}

impl CheckpointUrlGuard<'_> {
    pub(crate) fn url(&self) -> String {
        format!("{}/v1/checkpoints/{}", self.checkpoints.origin, self.secret)
    }
}

impl Drop for CheckpointUrlGuard<'_> {
    fn drop(&mut self) {
        self.checkpoints.lock().remove(&self.secret);
    }
}

async fn load(State(checkpoints): State<CheckpointApi>, Path(secret): Path<String>) -> Result<Response, ApiError> {
    let value = checkpoints.exchange(&secret, None).await?;
    Ok(value.map_or_else(|| StatusCode::NO_CONTENT.into_response(), IntoResponse::into_response))
}

async fn save(
    State(checkpoints): State<CheckpointApi>,
    Path(secret): Path<String>,
    value: Bytes,
) -> Result<StatusCode, ApiError> {
    checkpoints.exchange(&secret, Some(value)).await.map(|_| StatusCode::NO_CONTENT)
}
