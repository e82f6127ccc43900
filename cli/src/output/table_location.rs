//! The Region, endpoint or file that holds the table.
//!
//! Messages name this location, because two tables with the same name in different locations would allow two leaders.

use std::fmt;
use std::path::PathBuf;
use std::sync::OnceLock;

use super::escape::without_password;

/// Displayed as the words that follow a table's name, such as "in eu-west-1".
#[derive(Debug, Clone)]
pub(crate) enum TableLocation {
    Region(String),
    /// A custom endpoint. The Region is shown too, because emulators keep separate tables for each Region.
    Endpoint {
        url: String,
        region: String,
    },
    File(PathBuf),
}

static IN_USE: OnceLock<TableLocation> = OnceLock::new();

impl TableLocation {
    /// Stores this location for the error messages of the whole process, which uses only one table.
    pub(crate) fn set_in_use(self) {
        _ = IN_USE.set(self);
    }

    /// The error message for a missing table, with its location. Returns `None` until `set_in_use` has been called.
    pub(super) fn missing_table_advice() -> Option<String> {
        let location = IN_USE.get()?;
        let settings = match location {
            Self::Region(_) => "the Region, the account",
            Self::Endpoint { .. } => "the endpoint, the Region",
            Self::File(_) => "the file",
        };
        Some(format!(
            "no such table {location}; check {settings} and --table first, because a second table allows a second \
             leader; if they are right, restore a deleted table from its backup, or create a first table by running \
             `table create` with the same options"
        ))
    }
}

impl fmt::Display for TableLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region(region) => write!(f, "in {region}"),
            Self::Endpoint { url, region } => write!(f, "at {} ({region})", without_password(url)),
            Self::File(path) => write!(f, "in the file {}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_shown_without_its_password() {
        let location =
            TableLocation::Endpoint { url: "https://me:secret@host:8000".into(), region: "eu-west-1".into() };
        assert_eq!(location.to_string(), "at https://host:8000 (eu-west-1)");
    }
}
