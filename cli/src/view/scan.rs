//! Finds the records of a table by their names.

use dynamo_elector::{Key, LockClient};
use futures::StreamExt;
use globset::{Glob, GlobMatcher};

use super::record::Record;
use crate::connect::StoreOptions;

/// The end of the scratch key of `doctor --self-test`.
pub(crate) const SCRATCH: &str = "#self-test";

pub(crate) fn glob(text: &str) -> Result<GlobMatcher, String> {
    Glob::new(text).map(|glob| glob.compile_matcher()).map_err(|error| error.to_string())
}

/// Whether a record has this name, or one that fits. Names may have brackets, too.
pub(crate) fn fits(glob: &GlobMatcher, name: &str) -> bool {
    glob.glob().glob() == name || glob.is_match(name)
}

/// The records with these names, sorted by name, and their keys as far as they are known.
pub(crate) async fn scan(
    locks: &LockClient,
    store: &StoreOptions,
    all: bool,
    is_wanted: impl Fn(&str) -> bool,
) -> anyhow::Result<Vec<(Option<Key>, Record)>> {
    let (mut found, mut items) = (Vec::new(), locks.list());
    while let Some(item) = items.next().await {
        let (key, record) = match item {
            Ok(record) if !all && record.is_released() && record.is_of_schedule() => continue,
            Ok(record) if !all && record.key().partition().ends_with(SCRATCH) => continue,
            Ok(record) => (Some(as_given(record.key(), store)), Record::new(&record, store)),
            Err(error) => {
                let record = Record::damaged(&error).ok_or(error)?;
                // The name is a text for people. It is the key unless there is a sort key or a replaced character.
                let key = record.name.as_ref().filter(|name| store.sort_key.is_none() && !name.contains('\u{fffd}'));
                (key.map(Key::from), record)
            }
        };
        // A damaged record without a name could be any of them.
        if record.name.as_deref().is_none_or(&is_wanted) {
            found.push((key, record));
        }
    }
    found.sort_by(|(_, one), (_, other)| one.name.cmp(&other.name));
    Ok(found)
}

/// As on the command line: the client adds the usual sort key by itself.
fn as_given(key: &Key, store: &StoreOptions) -> Key {
    if key.sort_value() == store.sort_value.as_deref() { Key::new(key.partition()) } else { key.clone() }
}
