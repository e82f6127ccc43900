//! The common part of all fuzz targets. The simulator's package includes this file by path.
//!
//! In `cargo test`, each target runs on every file of its corpus, and then on files with seeded random edits. In
//! `.ci/fuzz`, libFuzzer changes the corpus, guided by coverage. All targets read text, so that a finding is readable.

use std::path::Path;

/// How many edited files a target gets in `cargo test`.
#[cfg(not(fuzzing))]
const CASES: usize = 2_000;

/// Checks `property` on the files in the folder `corpus`, and on random edits of them with `tokens`.
pub(crate) fn fuzz(corpus: &str, tokens: &[&str], property: fn(&str)) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(corpus);
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    let files: Vec<String> = files.iter().map(|file| std::fs::read_to_string(file).unwrap()).collect();
    assert!(files.len() >= 10, "the corpus of {corpus} has {} files", files.len());
    files.iter().for_each(|text| property(text));
    search(&files, tokens, property);
}

/// `.ci/fuzz` builds bolero and hands it to the compiler.
#[cfg(fuzzing)]
fn search(_: &[String], _: &[&str], property: fn(&str)) {
    bolero::check!().for_each(|bytes| str::from_utf8(bytes).map_or((), property));
}

#[cfg(not(fuzzing))]
fn search(files: &[String], tokens: &[&str], property: fn(&str)) {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..CASES {
        let mut text = files[random.usize(..files.len())].clone();
        // Few edits keep most of a file's structure, and many find what the corpus does not have.
        let most_edits = 1 << random.u8(..7);
        for _ in 0..random.usize(1..=most_edits) {
            let from = text.floor_char_boundary(random.usize(..=text.len()));
            let to = text.floor_char_boundary(from + random.usize(..12));
            text.replace_range(from..to, tokens[random.usize(..tokens.len())]);
        }
        let passes = std::panic::catch_unwind(|| property(&text)).is_ok();
        assert!(passes, "the failure above is of this input:\n{text}");
    }
}
