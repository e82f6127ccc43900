//! Completes a table whose creator was killed.
//!
//! The engine creates a table in two commits: first its description, and then the SQLite table for its items. After a
//! crash between them, the table can be neither used nor created again.

use std::path::Path;

use dynoxide::errors::DynoxideError;
use dynoxide::storage::Storage;

/// The name of the SQLite table that a request has not found, if the body of its error response says so.
pub(super) fn missing_table(error_body: &[u8]) -> Option<String> {
    let error: serde_json::Value = serde_json::from_slice(error_body).ok()?;
    let (_, name) = error["message"].as_str()?.split_once("no such table: ")?;
    Some(name.to_owned())
}

/// Creates the SQLite table of a described table. The caller must hold the write lock, so that no creator is at work.
pub(super) fn complete(database: &Path, table: &str) -> Result<(), DynoxideError> {
    let storage = Storage::new(&database.to_string_lossy())?;
    if storage.table_exists(table)? {
        storage.create_data_table(table)?;
    }
    Ok(())
}
