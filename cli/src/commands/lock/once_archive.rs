//! The record `NAME#once`, which has hashes of the keys of `lock --once` that newer keys have displaced from the lock's
//! own record.
//!
//! The archive counts only while both records have the same random id. So whichever program retires the lock also voids
//! its archive, because retiring deletes the id.

use std::time::Duration;

use anyhow::Context;
use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{AttributeWrite, ErrorKind, LockClient, LockRecord};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::output::escape;
pub(crate) use crate::view::once_record::SUFFIX;
use crate::view::once_record::{OWNER, is_archive};

/// The attribute with the archive's id, in both records.
pub(super) const ID_ATTRIBUTE: &str = "onceArchive";
const HASHES_ATTRIBUTE: &str = "onceHashes";
/// A text that is new in each write. The record's version is not used, because a user's lock may have the same name.
const WRITE_ATTRIBUTE: &str = "onceWrite";
const MAX_HASHES: usize = 10_000;
/// With a full archive, a new key is mistaken for a completed key less than once in 10^15 runs.
const HASH_BYTES: usize = 8;
/// How long a request may delay the command, or the release of the lock.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    /// The IAM policy does not cover the record with this key.
    #[error("dynamodb:GetItem and dynamodb:UpdateItem are needed for the key {0}: see `table policy lock-user`")]
    Denied(String),
    #[error(transparent)]
    Failed(#[from] anyhow::Error),
}

#[derive(Debug, Default)]
pub(super) struct KeyArchive {
    /// The key of the archive's record.
    key: String,
    id: String,
    /// The concatenated hashes, oldest first.
    hashes: Vec<u8>,
    record: Option<LockRecord>,
}

fn hash(key: &str) -> Vec<u8> {
    Sha256::digest(key)[..HASH_BYTES].to_vec()
}

/// Reads a record, and retries for [`REQUEST_TIMEOUT`] after errors that may pass.
async fn read_with_retries(locks: &LockClient, key: &str) -> Result<Option<LockRecord>, dynamo_elector::Error> {
    let may_pass = |kind| matches!(kind, ErrorKind::Unavailable | ErrorKind::Throttled | ErrorKind::Credentials);
    let start = Instant::now();
    loop {
        match locks.get(key).await {
            Err(error) if may_pass(error.kind()) && start.elapsed() < REQUEST_TIMEOUT => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}

impl KeyArchive {
    /// Reads the archive of the lock `name`, whose record has `id`. If the ids differ, the archive is empty.
    pub(super) async fn read(locks: &LockClient, name: &str, id: Option<&str>) -> Result<Self, ArchiveError> {
        let key = format!("{name}{SUFFIX}");
        let record = match read_with_retries(locks, &key).await {
            Err(error) if error.kind() == ErrorKind::AccessDenied => return Err(ArchiveError::Denied(escape(&key))),
            result => result.with_context(|| format!("can't read {}", escape(&key)))?,
        };

        let attribute = |name: &str| record.as_ref()?.attributes().get(name);
        let id = id.map_or_else(|| Uuid::new_v4().to_string(), str::to_owned);
        let is_current = attribute(ID_ATTRIBUTE) == Some(&AttributeValue::S(id.clone()));
        let hashes = match attribute(HASHES_ATTRIBUTE) {
            Some(AttributeValue::B(hashes)) if is_current => hashes.as_ref().to_vec(),
            _ => Vec::new(),
        };
        Ok(Self { key, id, hashes, record })
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        let wanted = hash(key);
        let (hashes, _) = self.hashes.as_chunks::<HASH_BYTES>();
        hashes.iter().any(|stored| wanted == stored)
    }

    /// Adds keys, and forgets the oldest keys beyond [`MAX_HASHES`].
    pub(super) fn add(&mut self, keys: &[String]) {
        for key in keys {
            if !self.contains(key) {
                self.hashes.extend(hash(key));
            }
        }

        let surplus = self.hashes.len().saturating_sub(MAX_HASHES * HASH_BYTES);
        self.hashes.drain(..surplus);
    }

    /// Stores the archive, and returns its id. The write requires that the record is as it was read, or that this write
    /// was applied already. So a delayed write can't overwrite the keys of a later holder.
    pub(super) async fn write(self, locks: &LockClient) -> Result<String, ArchiveError> {
        let attributes = vec![
            (ID_ATTRIBUTE, AttributeValue::S(self.id.clone())),
            (HASHES_ATTRIBUTE, AttributeValue::B(self.hashes.into())),
        ];
        let write = AttributeWrite { seen: self.record, owner: OWNER, marker: WRITE_ATTRIBUTE, attributes };

        let failure = || format!("can't write {}", escape(&self.key));
        match timeout(REQUEST_TIMEOUT, locks.write_attributes(&self.key, write)).await.with_context(failure)? {
            Ok(()) => Ok(self.id),
            Err(error) if error.kind() == ErrorKind::AccessDenied => Err(ArchiveError::Denied(escape(&self.key))),
            Err(error) => Err(anyhow::Error::new(error).context(failure()).into()),
        }
    }
}

/// Deletes the hashes in the archive of the lock `name`, if it has an archive.
pub(crate) async fn empty(locks: &LockClient, name: &str) -> Result<(), dynamo_elector::Error> {
    let key = format!("{name}{SUFFIX}");
    if locks.get(key.as_str()).await?.as_ref().is_some_and(is_archive) {
        locks.retire(key.as_str()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_the_start_of_the_sha_256() {
        assert_eq!(hash("abc"), [0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea]);
    }

    #[test]
    fn full_archive_forgets_only_its_oldest_key() {
        let hashes = (0..MAX_HASHES).flat_map(|number| hash(&number.to_string())).collect();
        let mut archive = KeyArchive { hashes, ..KeyArchive::default() };

        archive.add(&["7".to_owned(), "new".to_owned()]);

        assert_eq!(archive.hashes.len(), 80_000);
        assert_eq!(["0", "1", "9999", "new"].map(|key| archive.contains(key)), [false, true, true, true]);
    }
}
