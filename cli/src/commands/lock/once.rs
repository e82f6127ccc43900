//! Stores the keys for which the command of `lock --once` has succeeded.
//!
//! The lock's record has the keys in two places: in the lock's data, and as a *copy* in an additional attribute. Any
//! program that takes the lock may overwrite the data, whereas an additional attribute survives that. A stored record may
//! lack either place, so a key counts as completed if it is in one of them, or in the
//! [archive](super::once_archive) of the keys that newer keys have displaced.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Lock, LockClient, LockRecord, ReleaseOutcome};
use serde::{Deserialize, Serialize};

use super::once_archive::{ArchiveError, ID_ATTRIBUTE, KeyArchive};
use crate::connect::StoreOptions;
use crate::output::{InvalidInput, escape, without_session_token};

const COPY_ATTRIBUTE: &str = "onceKeys";
/// The attribute to which the library moves a lock's data while an election uses the record.
const MOVED_DATA_ATTRIBUTE: &str = "dataOfLock";
/// How long writing the copy may delay the release of the lock.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);
/// The list is limited because the cost of each heartbeat grows with the size of the record.
const MAX_KEYS: usize = 100;
/// The limit of the list while writes to the archive fail. A later success moves the surplus to the archive.
const MAX_UNARCHIVED_KEYS: usize = 200;
const MAX_KEY_BYTES: usize = 200;
const FORMAT_VERSION: u32 = 1;

/// The JSON that is stored both in the lock's data and in the copy.
#[derive(Debug, Serialize, Deserialize)]
struct StoredOnceKeys {
    #[serde(rename = "once")]
    format: u32,
    /// The completed keys, oldest first.
    keys: Vec<String>,
}

#[derive(Debug)]
pub(super) struct CompletedKeys {
    /// The keys from the lock's data and from the copy, oldest first.
    keys: Vec<String>,
    /// Whether another program uses the lock's data. If so, the keys are stored only in the copy.
    has_foreign_data: bool,
    /// The id of the archive, if keys were displaced.
    archive_id: Option<String>,
}

/// Parses the value of `--once`. An empty key is refused, because it usually comes from an unset shell variable, and
/// the command would then never run a second time.
pub(super) fn parse_key(text: &str) -> Result<String, String> {
    let key = crate::input::word(text)?;
    if key.len() > MAX_KEY_BYTES {
        return Err(format!("a key has {MAX_KEY_BYTES} bytes at most"));
    }
    Ok(key)
}

/// Parses a stored list of keys. Returns `None` if the bytes are another program's data.
fn parse_stored(bytes: &[u8]) -> Result<Option<Vec<String>>, InvalidInput> {
    match serde_json::from_slice::<StoredOnceKeys>(bytes) {
        Ok(stored) if stored.format == FORMAT_VERSION => Ok(Some(stored.keys)),
        Ok(_) => Err(InvalidInput("a newer version has written the keys of --once in this lock: upgrade".to_owned())),
        Err(_) => Ok(None),
    }
}

fn foreign_data_error() -> InvalidInput {
    let message = "another program keeps data in this lock, which --once would overwrite: choose another name";
    InvalidInput(message.to_owned())
}

impl CompletedKeys {
    pub(super) fn of_record(record: &LockRecord) -> Result<Self, InvalidInput> {
        let is_election = record.candidate_name().is_some();
        let moved_data = record.attributes().get(MOVED_DATA_ATTRIBUTE).and_then(|data| data.as_b().ok());
        let data = match moved_data {
            Some(moved_data) if is_election => Some(moved_data.as_ref()),
            _ => record.data(),
        };
        Self::read(data, record.attributes())
    }

    fn of_lock(lock: &Lock) -> Result<Self, InvalidInput> {
        Self::read(lock.data().as_deref(), &lock.attributes())
    }

    /// Merges the keys from the lock's data and from the copy. Another program's data is an error unless there is a
    /// copy, because that data may have overwritten keys.
    fn read(data: Option<&[u8]>, attributes: &BTreeMap<String, AttributeValue>) -> Result<Self, InvalidInput> {
        let mut keys_in_copy = None;
        if let Some(copy) = attributes.get(COPY_ATTRIBUTE) {
            let text = copy.as_s().map_err(|_| foreign_data_error())?;
            keys_in_copy = Some(parse_stored(text.as_bytes())?.ok_or_else(foreign_data_error)?);
        }

        let keys_in_data = match data {
            Some(data) if !data.is_empty() => parse_stored(data)?,
            _ => Some(Vec::new()),
        };
        let has_foreign_data = keys_in_data.is_none();
        if has_foreign_data && keys_in_copy.is_none() {
            return Err(foreign_data_error());
        }

        let mut keys = keys_in_copy.unwrap_or_default();
        let mut only_in_data = keys_in_data.unwrap_or_default();
        only_in_data.retain(|key| !keys.contains(key));
        keys.extend(only_in_data);

        let archive_id = attributes.get(ID_ATTRIBUTE).and_then(|id| id.as_s().ok()).cloned();
        Ok(Self { keys, has_foreign_data, archive_id })
    }

    fn is_listed(&self, key: &str) -> bool {
        self.keys.iter().any(|completed| completed == key)
    }

    /// Whether `key` has completed under the lock `name`. This reads the archive only if the key may be there.
    pub(super) async fn contains(&self, locks: &LockClient, name: &str, key: &str) -> Result<bool, ArchiveError> {
        if self.is_listed(key) {
            return Ok(true);
        }
        let Some(id) = &self.archive_id else { return Ok(false) };
        Ok(KeyArchive::read(locks, name, Some(id)).await?.contains(key))
    }

    /// The oldest keys, which a list of `limit` keys loses when it gets a new key.
    fn displaced(&self, limit: usize) -> &[String] {
        &self.keys[..self.keys.len().saturating_sub(limit - 1)]
    }

    /// Adds the keys that a new key displaces to the archive. Returns the archive's id, unless no key is displaced.
    async fn archive(&self, locks: &LockClient, name: &str) -> Result<Option<String>, ArchiveError> {
        let displaced = self.displaced(MAX_KEYS);
        if displaced.is_empty() {
            return Ok(None);
        }

        let mut archive = KeyArchive::read(locks, name, self.archive_id.as_deref()).await?;
        archive.add(displaced);
        archive.write(locks).await.map(Some)
    }

    /// Returns the JSON to store after `new_key` has completed. The oldest keys beyond `limit` are left out.
    fn to_json_with(&self, new_key: &str, limit: usize) -> serde_json::Result<String> {
        let mut keys = self.keys[self.displaced(limit).len()..].to_vec();
        keys.push(new_key.to_owned());
        serde_json::to_string(&StoredOnceKeys { format: FORMAT_VERSION, keys })
    }
}

/// Whether the command has succeeded for `key` under an earlier holder of the lock.
pub(super) async fn has_succeeded(locks: &LockClient, lock: &Lock, key: &str) -> anyhow::Result<bool> {
    match CompletedKeys::of_lock(lock)?.contains(locks, lock.key().partition(), key).await {
        Ok(has_succeeded) => Ok(has_succeeded),
        Err(denied @ ArchiveError::Denied(_)) => {
            tracing::error!("the command runs, although it may have succeeded for {} long ago: {denied}", escape(key));
            Ok(false)
        }
        Err(ArchiveError::Failed(error)) => {
            Err(error.context(format!("can't tell whether the command has succeeded for {}", escape(key))))
        }
    }
}

/// Marks `key` as completed and releases the lock. The key is stored no later than the release, so that the next holder
/// sees the key.
pub(super) async fn store_key_and_release(
    store: &StoreOptions,
    locks: &LockClient,
    lock: Lock,
    key: &str,
) -> anyhow::Result<()> {
    let completed = CompletedKeys::of_lock(&lock)?;

    // The archive is written first, so that a displaced key is in one of the two records at any time.
    let (archive_id, limit) = match completed.archive(locks, lock.key().partition()).await {
        Ok(archive_id) => (archive_id, MAX_KEYS),
        Err(error) => {
            let error = anyhow::Error::new(error);
            let why = escape(&without_session_token(&format!("{error:#}")));
            tracing::error!(
                "until this is cured, only the last {MAX_UNARCHIVED_KEYS} new keys of --once are kept: {why}"
            );
            (None, MAX_UNARCHIVED_KEYS)
        }
    };
    let mut json = completed.to_json_with(key, limit)?;

    let copied = tokio::time::timeout(COPY_TIMEOUT, write_copy(store, &lock, &json, archive_id.as_deref())).await;
    let copied = copied.context("the table does not respond").and_then(|written| written);
    if copied.is_err() && archive_id.is_some() {
        // The lock's record may lack the id of the archive, so the displaced keys stay in the list.
        json = completed.to_json_with(key, MAX_UNARCHIVED_KEYS)?;
    }

    let release = if completed.has_foreign_data { lock.release() } else { lock.release().data(json) };
    let is_released = release.await? == ReleaseOutcome::Released;
    let is_stored_in_data = is_released && !completed.has_foreign_data;

    if let Err(error) = copied {
        let key = escape(key);
        if is_stored_in_data {
            let why = without_session_token(&format!("{error:#}"));
            tracing::warn!(
                "{key} is recorded as done, but writing the backup of that record has failed. The command runs again \
                 for {key} only if an election or another program overwrites the data of this lock. The error: {}",
                escape(&why)
            );
        } else {
            tracing::error!(
                "the command succeeded, but the table may not have recorded that: the command may run again for {key}"
            );
        }
    }
    Ok(())
}

/// Writes the copy, on the condition that no other holder has changed it since this lock was acquired. So a delayed
/// write can't overwrite the keys of a later holder.
async fn write_copy(store: &StoreOptions, lock: &Lock, json: &str, archive_id: Option<&str>) -> anyhow::Result<()> {
    let new_copy = AttributeValue::S(json.to_owned());
    let old_copy = lock.attributes().get(COPY_ATTRIBUTE).cloned().unwrap_or_else(|| new_copy.clone());
    let is_unchanged =
        format!("attribute_not_exists({COPY_ATTRIBUTE}) OR {COPY_ATTRIBUTE} = :found OR {COPY_ATTRIBUTE} = :keys");

    let mut update = store.update(lock.key().partition()).await?;
    let mut changes = format!("SET {COPY_ATTRIBUTE} = :keys");
    if let Some(id) = archive_id {
        changes += &format!(", {ID_ATTRIBUTE} = :archive");
        update = update.expression_attribute_values(":archive", AttributeValue::S(id.to_owned()));
    }

    update
        .update_expression(changes)
        .expression_attribute_values(":keys", new_copy)
        .expression_attribute_values(":found", old_copy)
        .condition_expression(format!("attribute_exists(recordVersionNumber) AND ({is_unchanged})"))
        .send()
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(data: &str, copy: Option<&str>) -> Result<CompletedKeys, InvalidInput> {
        let attributes = copy.map(|copy| (COPY_ATTRIBUTE.to_owned(), AttributeValue::S(copy.to_owned())));
        CompletedKeys::read(Some(data.as_bytes()), &attributes.into_iter().collect())
    }

    fn add_key(json: &str, key: u32) -> String {
        read(json, Some(json)).unwrap().to_json_with(&key.to_string(), MAX_KEYS).unwrap()
    }

    #[test]
    fn last_hundred_keys_are_stored_in_format_version_1() {
        let mut json = read("", None).unwrap().to_json_with("v\"1", MAX_KEYS).unwrap();
        assert_eq!(json, r#"{"once":1,"keys":["v\"1"]}"#);

        for key in 1..100 {
            json = add_key(&json, key);
        }
        assert!(read(&json, None).unwrap().is_listed("v\"1"));

        let completed = read(&add_key(&json, 100), None).unwrap();
        assert!(!completed.is_listed("v\"1"));
        assert!(completed.is_listed("1"));
        assert!(completed.is_listed("100"));
    }

    #[test]
    fn keys_in_data_and_copy_are_merged() {
        let completed = read(r#"{"once":1,"keys":["b","c"]}"#, Some(r#"{"once":1,"keys":["a","b"]}"#)).unwrap();
        assert_eq!(completed.keys, ["a", "b", "c"]);
    }

    #[test]
    fn foreign_and_newer_data_is_refused() {
        let cases = [("cursor 7", "another program"), ("{}", "another"), (r#"{"once":2,"keys":[]}"#, "upgrade")];
        for (text, message) in cases {
            assert!(read(text, None).unwrap_err().0.contains(message), "{text}");
            assert!(read("", Some(text)).unwrap_err().0.contains(message), "{text}");
        }
    }
}
