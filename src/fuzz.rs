//! The common part of all fuzz targets. The command line includes this file by path.
//!
//! In `cargo test`, each target runs on every file of its corpus, and then on files with seeded random edits. In
//! `.ci/fuzz`, libFuzzer changes the corpus, guided by coverage. All targets read text, so that a finding is readable.

use std::path::Path;

/// How many edited files a target gets in `cargo test`.
#[cfg(not(fuzzing))]
const CASES: usize = 2_000;

/// Checks `property` on the files in the folder `corpus`, and on edited copies of them. An edit replaces a random part
/// of a file by one of the `fragments`.
pub(crate) fn fuzz(corpus: &str, fragments: &[&str], property: fn(&str)) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(corpus);
    let mut paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    paths.sort();
    let files: Vec<String> = paths.iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
    assert!(files.len() >= 10, "the corpus of {corpus} has {} files", files.len());

    for text in &files {
        property(text);
    }
    search(&files, fragments, property);
}

/// Lets libFuzzer generate the inputs. `bolero` is not in `Cargo.toml`: `.ci/fuzz` builds it and passes it to the
/// compiler.
#[cfg(fuzzing)]
fn search(_: &[String], _: &[&str], property: fn(&str)) {
    bolero::check!().for_each(|bytes| str::from_utf8(bytes).map_or((), property));
}

/// Checks `property` on [`CASES`] randomly edited files. The seed is fixed, so a failure can be repeated.
#[cfg(not(fuzzing))]
fn search(files: &[String], fragments: &[&str], property: fn(&str)) {
    let mut random = fastrand::Rng::with_seed(1);

    for _ in 0..CASES {
        let mut text = files[random.usize(..files.len())].clone();

        // The number of edits varies widely. A few edits keep most of a file's structure, and many edits produce inputs
        // that are unlike the corpus.
        let max_edits = 1 << random.u8(..7);
        let edits = random.usize(1..=max_edits);
        for _ in 0..edits {
            let from = text.floor_char_boundary(random.usize(..=text.len()));
            let to = text.floor_char_boundary(from + random.usize(..12));
            let fragment = fragments[random.usize(..fragments.len())];
            text.replace_range(from..to, fragment);
        }

        let passes = std::panic::catch_unwind(|| property(&text)).is_ok();
        assert!(passes, "the failure above is of this input:\n{text}");
    }
}
