//! A record that is read and replaced as a whole, such as the state of a job or the map of a group of shards.

use std::marker::PhantomData;
use std::sync::Arc;

use serde::Deserialize;

use super::client::LockClient;
use crate::error::{Error, ErrorKind};
use crate::lease::{Context, no_randomness};
use crate::protocol::{Consistency, Urgency, Version};
use crate::store::{Content, Key, TextRecord, TextWrite, Versioned};

/// The record under one key, whose text is an encoded `T`.
///
/// The keeper only sends the requests. The caller encodes and decodes, so that a large text delays no heartbeat (R10).
#[derive(Debug, Clone)]
pub(crate) struct Document<T> {
    pub(crate) locks: LockClient,
    pub(crate) key: Key,
    content: PhantomData<fn() -> T>,
}

impl<T: Content + Send> Document<T> {
    pub(crate) fn new(locks: &LockClient, key: Key) -> Self {
        Self { locks: locks.clone(), key, content: PhantomData }
    }

    /// Reads and decodes the record. Returns `None` if there is no record.
    pub(crate) async fn read(&self, consistency: Consistency) -> Result<Option<Versioned<T>>, Error> {
        let record = self.read_text(consistency).await?;
        self.decode(record)
    }

    /// Reads the record without decoding it, so that a damaged one can be replaced.
    pub(crate) async fn read_text(&self, consistency: Consistency) -> Result<Option<TextRecord>, Error> {
        let key = self.key.clone();
        let read = |context: Arc<Context>| async move { context.store.read_text(&key, T::KIND, consistency).await };
        self.locks.call(read).await
    }

    /// Writes `content` if the record still has the version `known`, which is `None` for a record that did not exist.
    ///
    /// The inner `Err` means that the write was refused. It holds the record that another writer has stored, if any.
    pub(crate) async fn replace(
        &self,
        known: Option<Version>,
        mut content: T,
    ) -> Result<Result<Versioned<T>, Option<Versioned<T>>>, Error> {
        let key = self.key.clone();
        let text = content.text(&self.key)?;
        content.set_size(text.len());

        let write = |context: Arc<Context>| async move {
            let version = context.background_random.version().ok_or_else(no_randomness)?;
            let owner = &context.settings.owner;
            let write = TextWrite { version: &version, replaces: known.as_ref(), owner, content: &text };
            let written = context.store.write_text(&key, T::KIND, &write, Urgency::Normal).await?;
            Ok(written.map(|()| version))
        };

        match self.locks.call(write).await? {
            Ok(version) => Ok(Ok(Versioned { version, content })),
            Err(current) => self.decode(current).map(Err),
        }
    }

    /// Checks that this process may read and write the record, and knows its format. Changes nothing.
    #[cfg(feature = "schedule")]
    pub(crate) async fn check_access(&self) -> Result<(), Error> {
        let key = self.key.clone();
        let write = self.locks.call(|context: Arc<Context>| async move { context.store.probe_write(&key).await });
        let (read, written) = futures::future::join(self.read(Consistency::Eventual), write).await;
        written.and(read.map(drop))
    }

    /// The error for a caller that has run out of time, because another writer changed the record before each of its writes.
    pub(crate) fn lost_race(&self) -> Error {
        Error::new(ErrorKind::Unavailable, format!("the record {} changed before each write: retry", self.key))
    }

    fn decode(&self, record: Option<TextRecord>) -> Result<Option<Versioned<T>>, Error> {
        record.map(|record| record.decode(&self.key)).transpose()
    }
}

/// Reads only the field `format` of a JSON text. Every format has that field, so this also works for unknown formats.
pub(crate) fn json_format(text: &str) -> Result<u64, String> {
    #[derive(Deserialize)]
    struct Header {
        format: u64,
    }
    serde_json::from_str(text).map(|Header { format }| format).map_err(|error| error.to_string())
}
