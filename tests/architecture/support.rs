//! Reads the sources and the pages of the repository. All paths start at the repository's root.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) fn repository_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

#[track_caller]
pub(crate) fn read(path: &str) -> String {
    match fs::read_to_string(repository_path(path)) {
        Ok(text) => text,
        Err(error) => panic!("{path}: {error}"),
    }
}

/// The absolute paths of all files in a folder and its subfolders.
pub(crate) fn files_below(folder: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![repository_path(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else {
                files.push(path);
            }
        }
    }
    files
}

/// The code of each file of the library, by its path within `src`. Unit tests and fuzz targets are left out.
pub(crate) fn library_sources() -> BTreeMap<String, String> {
    let mut sources = BTreeMap::new();
    for path in files_below("src") {
        let file = path.strip_prefix(repository_path("src")).unwrap();
        if file.iter().any(|part| part == "fuzz" || part == "fuzz.rs") {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        sources.insert(file.display().to_string(), before(&text, "#[cfg(test)]\nmod tests").to_owned());
    }
    sources
}

/// The top-level module of a file: `lock` for both `lock/handle.rs` and `lock.rs`.
pub(crate) fn module_of(file: &str) -> &str {
    file.split(['/', '.']).next().unwrap_or(file)
}

/// The text after the first occurrence of `marker`, which must exist.
#[track_caller]
pub(crate) fn after<'a>(text: &'a str, marker: &str) -> &'a str {
    let Some((_, rest)) = text.split_once(marker) else { panic!("the text does not contain {marker:?}") };
    rest
}

/// The text before the first occurrence of `marker`, or the whole text if there is none.
pub(crate) fn before<'a>(text: &'a str, marker: &str) -> &'a str {
    text.split(marker).next().unwrap_or(text)
}

/// The parts of a text that stand between backticks.
pub(crate) fn code_spans(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

/// The cells of each row of all Markdown tables on a page.
#[track_caller]
pub(crate) fn table_rows(page: &str) -> Vec<Vec<String>> {
    let is_row = |line: &&str| line.starts_with('|') && !line.contains("| ---");
    let cells = |line: &str| line.trim_matches('|').split(" | ").map(|cell| cell.trim().to_owned()).collect();
    read(page).lines().filter(is_row).map(cells).collect()
}

/// Fails if a check that parses text has found too few matches. Otherwise a change of the text's format could make the
/// check pass because it finds nothing.
#[track_caller]
pub(crate) fn assert_found_at_least(minimum: usize, what: &str, found: usize) {
    assert!(found >= minimum, "the check found only {found} {what}, not {minimum} or more: has their format changed?");
}
