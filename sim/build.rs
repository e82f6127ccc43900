//! With the feature `mutants`, copies the core to `OUT_DIR` and applies all patches of `mutants/` to that copy. A switch
//! at run time then turns on one mutant at a time, so one build serves all of them, and the core needs no hooks.
//!
//! Without the feature, the simulator includes the real files, and this script does nothing.
//!
//! A patch is a diff without line numbers, named after its variant of `Mutant`. `--- FILE` begins a hunk. The lines of
//! a hunk that begin with a space or `-` must occur exactly once in that file, one after the other; indentation is
//! ignored. In added lines, `MUTANT` stands for an expression that is true while this mutant is on.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The modules that are copied: the name under which the simulator includes each, and its root file.
const MODULES: [(&str, &str); 4] = [
    ("protocol", "src/protocol/mod.rs"),
    ("plan", "src/schedule/plan/mod.rs"),
    ("shard_plan", "src/shards/plan/mod.rs"),
    ("shared", "src/lease/deadline.rs"),
];

/// Turns lints off in the copy, because the real files are linted already.
const ALLOW_LINTS: &str =
    "#[allow(dead_code, unused_imports, unreachable_pub, missing_docs, clippy::all, clippy::pedantic)]";

/// One hunk of a mutant, located in its file.
struct Change {
    mutant: String,
    /// The indices of the lines that are replaced.
    replaced: Range<usize>,
    replacement: Vec<String>,
}

type ChangesByFile = BTreeMap<String, Vec<Change>>;

fn main() {
    println!("cargo::rerun-if-changed=mutants");
    println!("cargo::rerun-if-changed=../src/protocol");
    println!("cargo::rerun-if-changed=../src/schedule/plan");
    println!("cargo::rerun-if-changed=../src/shards/plan");
    println!("cargo::rerun-if-changed=../src/lease/deadline.rs");
    if env::var_os("CARGO_FEATURE_MUTANTS").is_none() {
        return;
    }

    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let mut changes = read_changes();
    for (module, file) in MODULES {
        let body = patched_module(file, &mut changes);
        let text = format!("{ALLOW_LINTS}\nmod {module} {{\n{body}\n}}\n");
        fs::write(out.join(format!("{module}.rs")), text).expect("OUT_DIR can be written");
    }

    assert!(changes.is_empty(), "sim/mutants: no module includes {:?}", changes.keys());
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The lines of `file`, whose path is relative to the root of the repository.
fn source_lines(file: &str) -> Vec<String> {
    read(&Path::new("..").join(file)).lines().map(str::to_owned).collect()
}

/// Reads the patches of all mutants.
fn read_changes() -> ChangesByFile {
    let entries = fs::read_dir("mutants").expect("sim/mutants");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a file").path()).collect();
    paths.sort();

    let mut changes = ChangesByFile::new();
    for path in paths {
        let mutant = path.file_stem().expect("a name").to_string_lossy().into_owned();
        let text = read(&path);
        let mut lines = text.lines().peekable();

        while let Some(header) = lines.next() {
            let Some(file) = header.strip_prefix("--- ") else {
                panic!("sim/mutants/{mutant}.diff: which file is {header:?} in?");
            };
            let mut hunk = Vec::new();
            while let Some(line) = lines.next_if(|line| !line.starts_with("--- ")) {
                hunk.push(line.split_at(1));
            }

            let change = locate_hunk(&mutant, file, &hunk);
            changes.entry(file.to_owned()).or_default().push(change);
        }
    }
    changes
}

/// Finds the lines of `file` that a hunk replaces. Each line of the hunk is given as its sign and its text.
fn locate_hunk(mutant: &str, file: &str, hunk: &[(&str, &str)]) -> Change {
    let old_lines: Vec<&str> = hunk.iter().filter(|(sign, _)| *sign != "+").map(|(_, line)| line.trim()).collect();
    let source = source_lines(file);
    let matches_at = |start: &usize| old_lines.iter().zip(&source[*start..]).all(|(old, line)| *old == line.trim());
    let last_start = source.len().saturating_sub(old_lines.len());
    let starts: Vec<usize> = (0..=last_start).filter(matches_at).collect();

    let [start] = starts[..] else {
        panic!(
            "sim/mutants/{mutant}.diff no longer fits: {file} has these lines {} times instead of once. Adapt the diff to the new code.\n{}",
            starts.len(),
            old_lines.join("\n")
        );
    };

    let is_on = format!("crate::mutant::on(crate::mutant::Mutant::{mutant})");
    let new_lines = hunk.iter().filter(|(sign, _)| *sign != "-");
    let replacement = new_lines.map(|(_, line)| line.replace("MUTANT", &is_on)).collect();
    Change { mutant: mutant.to_owned(), replaced: start..start + old_lines.len(), replacement }
}

/// The patched text of `file`, with its submodules inlined. Removes the changes that it applies from `changes`.
fn patched_module(file: &str, changes: &mut ChangesByFile) -> String {
    let own_changes = changes.remove(file).unwrap_or_default();
    let mut lines = patched_lines(file, own_changes);

    let folder = file.strip_suffix("/mod.rs").or_else(|| file.strip_suffix(".rs")).expect("a Rust file");
    for line in &mut lines {
        let Some(name) = line.strip_prefix("mod ").and_then(|rest| rest.strip_suffix(';')) else { continue };
        let body = patched_module(&format!("{folder}/{name}.rs"), changes);
        *line = format!("mod {name} {{\n{body}\n}}");
    }
    lines.join("\n")
}

fn patched_lines(file: &str, mut changes: Vec<Change>) -> Vec<String> {
    changes.sort_by_key(|change| change.replaced.start);
    for pair in changes.windows(2) {
        let [first, second] = pair else { continue };
        assert!(
            first.replaced.end <= second.replaced.start,
            "sim/mutants: {} and {} change the same lines of {file}",
            first.mutant,
            second.mutant
        );
    }

    // The last change is applied first, so that the line indices of the earlier changes stay valid.
    let mut lines = source_lines(file);
    for change in changes.into_iter().rev() {
        lines.splice(change.replaced, change.replacement);
    }
    lines
}
