//! With the feature `mutants`: copies the core to `OUT_DIR` and weaves the mutants of `mutants/` into the copy.
//!
//! Without the feature the simulator includes the real files, and this does nothing. The core itself knows nothing of
//! mutants.
//!
//! A mutant is a diff without line numbers, named after its variant of `Mutant`. `--- FILE` begins the changes to a
//! file. Lines that begin with a space or `-` must be found there, once and in this order; indentation does not count.
//! In added lines `MUTANT` says whether this mutant is on.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// What replaces these lines of a file.
struct Change {
    mutant: String,
    from: usize,
    to: usize,
    lines: Vec<String>,
}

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
    let mut changes = changes();
    let modules = [
        ("protocol", "src/protocol/mod.rs"),
        ("plan", "src/schedule/plan/mod.rs"),
        ("shard_plan", "src/shards/plan/mod.rs"),
        ("shared", "src/lease/deadline.rs"),
    ];
    for (module, file) in modules {
        let text = format!("{ALLOWED}\nmod {module} {{\n{}\n}}\n", woven(file, &mut changes));
        fs::write(out.join(format!("{module}.rs")), text).expect("OUT_DIR can be written");
    }
    assert!(changes.is_empty(), "sim/mutants: no module includes {:?}", changes.keys());
}

/// The copy is neither published nor read: the real files are linted.
const ALLOWED: &str =
    "#[allow(dead_code, unused_imports, unreachable_pub, missing_docs, clippy::all, clippy::pedantic)]";

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Lines of a file of the crate.
fn source(file: &str) -> Vec<String> {
    read(&Path::new("..").join(file)).lines().map(str::to_owned).collect()
}

/// The changes of all mutants, by file.
fn changes() -> BTreeMap<String, Vec<Change>> {
    let mut all: BTreeMap<String, Vec<Change>> = BTreeMap::new();
    let mut paths: Vec<PathBuf> =
        fs::read_dir("mutants").expect("sim/mutants").map(|entry| entry.expect("a file").path()).collect();
    paths.sort();
    for path in paths {
        let mutant = path.file_stem().expect("a name").to_string_lossy().into_owned();
        let text = read(&path);
        let mut lines = text.lines().peekable();
        while let Some(line) = lines.next() {
            let file = line
                .strip_prefix("--- ")
                .unwrap_or_else(|| panic!("sim/mutants/{mutant}.diff: which file is {line:?} in?"));
            let mut hunk = Vec::new();
            while let Some(line) = lines.next_if(|line| !line.starts_with("--- ")) {
                hunk.push(line.split_at(1));
            }
            all.entry(file.to_owned()).or_default().push(change(&mutant, file, &hunk));
        }
    }
    all
}

/// Finds the lines that a hunk replaces.
fn change(mutant: &str, file: &str, hunk: &[(&str, &str)]) -> Change {
    let old: Vec<&str> = hunk.iter().filter(|(sign, _)| *sign != "+").map(|(_, line)| line.trim()).collect();
    let source = source(file);
    let is_here = |from: &usize| old.iter().zip(&source[*from..]).all(|(old, line)| *old == line.trim());
    let places: Vec<usize> = (0..=source.len().saturating_sub(old.len())).filter(is_here).collect();
    let [from] = places[..] else {
        panic!(
            "sim/mutants/{mutant}.diff no longer fits: {file} has these lines {} times instead of once. Adapt the diff to the new code.\n{}",
            places.len(),
            old.join("\n")
        );
    };
    let on = format!("crate::mutant::on(crate::mutant::Mutant::{mutant})");
    let lines = hunk.iter().filter(|(sign, _)| *sign != "-").map(|(_, line)| line.replace("MUTANT", &on)).collect();
    Change { mutant: mutant.to_owned(), from, to: from + old.len(), lines }
}

/// A file with its changes, and with the files of its modules in place.
fn woven(file: &str, changes: &mut BTreeMap<String, Vec<Change>>) -> String {
    let mut lines = source(file);
    let mut here = changes.remove(file).unwrap_or_default();
    here.sort_by_key(|change| change.from);
    for pair in here.windows(2) {
        let [one, other] = pair else { continue };
        assert!(
            one.to <= other.from,
            "sim/mutants: {} and {} change the same lines of {file}",
            one.mutant,
            other.mutant
        );
    }
    // From the end, so that the places of the others stay.
    for change in here.into_iter().rev() {
        lines.splice(change.from..change.to, change.lines);
    }
    let folder = file.strip_suffix("/mod.rs").or_else(|| file.strip_suffix(".rs")).expect("a Rust file");
    let module = |line: String| match line.strip_prefix("mod ").and_then(|rest| rest.strip_suffix(';')) {
        Some(name) => format!("mod {name} {{\n{}\n}}", woven(&format!("{folder}/{name}.rs"), changes)),
        None => line,
    };
    lines.into_iter().map(module).collect::<Vec<_>>().join("\n")
}
