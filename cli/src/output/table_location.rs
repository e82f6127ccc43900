//! Where the table is. Tables with the same name in two places have two leaders, so reports name the place.

use std::fmt;
use std::path::PathBuf;
use std::sync::OnceLock;

/// Displayed as the words that follow a table's name, such as "in eu-west-1".
#[derive(Debug, Clone)]
pub(crate) enum TableLocation {
    Region(String),
    /// Emulators also keep their tables by Region.
    Endpoint {
        url: String,
        region: String,
    },
    File(PathBuf),
}

static IN_USE: OnceLock<TableLocation> = OnceLock::new();

impl TableLocation {
    /// Lets all error messages of this process name this location. A process uses only one table.
    pub(crate) fn set_in_use(self) {
        _ = IN_USE.set(self);
    }

    /// Says that the table is missing, and what to do. `None` until this process has loaded its settings.
    pub(super) fn missing_table_advice() -> Option<String> {
        let location = IN_USE.get()?;
        let settings = match location {
            Self::Region(_) => "the Region, the account",
            Self::Endpoint { .. } => "the endpoint, the Region",
            Self::File(_) => "the file",
        };
        Some(format!(
            "no such table {location}; check {settings} and --table first, because a second table allows a second \
             leader; if they are right, run `table create` with the same options"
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

fn without_password(url: &str) -> String {
    match (url.split_once("://"), url.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, host))) => format!("{scheme}://{host}"),
        _ => url.to_owned(),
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
