//! The tables and files in `tests/data/stored`, which must all open whole. Each is named after the commit that wrote it.

use std::path::{Path, PathBuf};

/// The commits that have left a table, the oldest first. A commit is added whenever a stored format changes.
pub const COMMITS: &[&str] = &[
    "9c778bd", "1c65297", "894a76c", "c69a586", "98569609", "c46856da", "09ba20ff", "e08993ad", "db7533ab", "e46e884f",
    "1bb7a936", "e74772ea", "272a4cc6", "eb56db77", "890a6e59", "eafc5898", "1cd9ad4b", "124c7cb1", "d37e208e",
];

/// The commit `first` and all later ones.
pub fn commits_since(first: &str) -> &'static [&'static str] {
    let position = COMMITS.iter().position(|commit| *commit == first).unwrap();
    &COMMITS[position..]
}

/// The path of a file, such as `9c778bd.db`.
pub fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/stored").join(name)
}
