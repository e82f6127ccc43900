//! The keys for which the command of `lock --once` has succeeded.
//!
//! The lock's record has them twice. Older versions know only its data, but their leaders erase that, and so may any
//! program that takes the lock. They all keep an additional attribute. A key counts if either place has it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Lock, LockRecord, ReleaseOutcome};
use serde::{Deserialize, Serialize};

use crate::connect::StoreOptions;
use crate::output::{InvalidInput, escape};

const COPY: &str = "onceKeys";
/// Where the library keeps the data of a lock while an election uses the record.
const LOCK_DATA: &str = "dataOfLock";
/// How long the copy may delay the release.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough that an old release which restarts finds its key. Each heartbeat pays for the size of the record.
const MAX_KEYS: usize = 100;
const MAX_KEY_BYTES: usize = 200;
const FORMAT: u32 = 1;

/// The text in either place.
#[derive(Debug, Serialize, Deserialize)]
struct StoredOnceKeys {
    #[serde(rename = "once")]
    format: u32,
    /// The oldest first.
    keys: Vec<String>,
}

#[derive(Debug)]
pub(super) struct CompletedKeys {
    /// The oldest first.
    keys: Vec<String>,
    /// Another program keeps data in this lock, so the keys are in the copy alone.
    has_foreign_data: bool,
}

/// An unset variable must not become a key, for which the command would run only once ever.
pub(super) fn key(text: &str) -> Result<String, String> {
    let key = crate::input::word(text)?;
    if key.len() > MAX_KEY_BYTES { Err(format!("a key has {MAX_KEY_BYTES} bytes at most")) } else { Ok(key) }
}

/// `None` for a text of another program.
fn parse(text: &[u8]) -> Result<Option<Vec<String>>, InvalidInput> {
    match serde_json::from_slice::<StoredOnceKeys>(text) {
        Ok(stored) if stored.format == FORMAT => Ok(Some(stored.keys)),
        Ok(_) => Err(InvalidInput("a newer version has written the keys of --once in this lock: upgrade".to_owned())),
        Err(_) => Ok(None),
    }
}

impl CompletedKeys {
    pub(super) fn of_record(record: &LockRecord) -> Result<Self, InvalidInput> {
        let aside = record.attributes().get(LOCK_DATA).and_then(|data| data.as_b().ok());
        let aside = aside.filter(|_| record.candidate_name().is_some());
        Self::read(aside.map(AsRef::as_ref).or(record.data()), record.attributes())
    }

    pub(super) fn of_lock(lock: &Lock) -> Result<Self, InvalidInput> {
        Self::read(lock.data().as_deref(), &lock.attributes())
    }

    /// Refuses the data of another program unless there is a copy, since that data may have replaced keys.
    fn read(data: Option<&[u8]>, attributes: &BTreeMap<String, AttributeValue>) -> Result<Self, InvalidInput> {
        let foreign = || {
            let why = "another program keeps data in this lock, which --once would overwrite: choose another name";
            InvalidInput(why.to_owned())
        };
        let copy =
            attributes.get(COPY).map(|copy| parse(copy.as_s().map_err(|_| foreign())?.as_bytes())?.ok_or_else(foreign));
        let copy = copy.transpose()?;
        let in_data = data.filter(|data| !data.is_empty()).map_or(Ok(Some(Vec::new())), parse)?;
        let has_foreign_data = in_data.is_none();
        if has_foreign_data && copy.is_none() {
            return Err(foreign());
        }
        let mut keys = copy.unwrap_or_default();
        let further: Vec<String> = in_data.into_iter().flatten().filter(|key| !keys.contains(key)).collect();
        keys.extend(further);
        Ok(Self { keys, has_foreign_data })
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.keys.iter().any(|done| done == key)
    }

    /// The text that has this key too.
    fn with(&self, key: &str) -> serde_json::Result<String> {
        let kept = &self.keys[self.keys.len().saturating_sub(MAX_KEYS - 1)..];
        serde_json::to_string(&StoredOnceKeys { format: FORMAT, keys: [kept, &[key.to_owned()]].concat() })
    }
}

/// Stores the key before the lock is free, so the next holder can't miss it.
pub(super) async fn release_as_done(store: &StoreOptions, lock: Lock, key: &str) -> anyhow::Result<()> {
    let done = CompletedKeys::of_lock(&lock)?;
    let text = done.with(key)?;
    let copied = tokio::time::timeout(COPY_TIMEOUT, write_copy(store, &lock, &text)).await;
    let copied = copied.context("the table does not respond").and_then(|written| written);
    let release = if done.has_foreign_data { lock.release() } else { lock.release().data(text) };
    let is_in_data = release.await? == ReleaseOutcome::Released && !done.has_foreign_data;
    let Err(error) = copied else { return Ok(()) };
    let (key, why) = (escape(key), format!("{error:#}"));
    if is_in_data {
        tracing::warn!(
            "the key {key} is stored, but not its copy, so another use of this name may erase it: {}",
            escape(&why)
        );
    } else {
        tracing::error!(
            "the command succeeded, but the table may not have recorded that: the command may run again for {key}"
        );
    }
    Ok(())
}

/// Replaces the copy that this holder has found, so a late write can't undo that of a later holder.
async fn write_copy(store: &StoreOptions, lock: &Lock, text: &str) -> anyhow::Result<()> {
    let text = AttributeValue::S(text.to_owned());
    let found = lock.attributes().get(COPY).cloned().unwrap_or_else(|| text.clone());
    let is_unchanged = format!("attribute_not_exists({COPY}) OR {COPY} = :found OR {COPY} = :keys");
    let update = store.update(lock.key().partition()).await?.update_expression(format!("SET {COPY} = :keys"));
    let update = update.expression_attribute_values(":keys", text).expression_attribute_values(":found", found);
    update.condition_expression(format!("attribute_exists(recordVersionNumber) AND ({is_unchanged})")).send().await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(data: &str, copy: Option<&str>) -> Result<CompletedKeys, InvalidInput> {
        let attributes = copy.map(|copy| (COPY.to_owned(), AttributeValue::S(copy.to_owned())));
        CompletedKeys::read(Some(data.as_bytes()), &attributes.into_iter().collect())
    }

    #[test]
    fn last_hundred_keys_are_kept_in_the_first_format() {
        let first = read("", None).unwrap().with("v\"1").unwrap();
        assert_eq!(first, r#"{"once":1,"keys":["v\"1"]}"#);
        let add = |text: String, key: u32| read(&text, Some(&text)).unwrap().with(&key.to_string()).unwrap();
        let full = (1..100).fold(first, add);
        assert!(read(&full, None).unwrap().contains("v\"1"));
        let done = read(&add(full, 100), None).unwrap();
        assert!(!done.contains("v\"1") && done.contains("1") && done.contains("100"));
    }

    #[test]
    fn keys_of_both_places_count() {
        let done = read(r#"{"once":1,"keys":["b","c"]}"#, Some(r#"{"once":1,"keys":["a","b"]}"#)).unwrap();
        assert_eq!(done.keys, ["a", "b", "c"]);
    }

    #[test]
    fn foreign_and_newer_data_is_refused() {
        for (text, why) in [("cursor 7", "another program"), ("{}", "another"), (r#"{"once":2,"keys":[]}"#, "upgrade")]
        {
            assert!(read(text, None).unwrap_err().0.contains(why), "{text}");
            assert!(read("", Some(text)).unwrap_err().0.contains(why), "{text}");
        }
    }
}
