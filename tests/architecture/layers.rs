//! Which module may use which: the layers of the library and of the command line, and the ban on cycles between files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::module_graph::{Uses, cycles, uses};
use crate::support::{assert_found_at_least, files_below, module_of, repository_path};

/// The layers of the crate from the bottom up. A module may use only the modules that are listed with it.
const MAY_USE: &[(&str, &[&str])] = &[
    ("protocol", &[]),
    ("panics", &[]),
    ("error", &[]),
    ("timing", &["protocol"]),
    ("wake", &["panics"]),
    ("clock", &["protocol"]),
    ("embedded", &["clock", "error"]),
    ("store", &["clock", "error", "panics", "protocol", "timing"]),
    ("fence", &["clock", "error", "store"]),
    ("work", &["error", "panics", "store"]),
    ("telemetry", &["clock", "error", "panics", "protocol", "store", "wake"]),
    ("lease", &["clock", "error", "panics", "protocol", "store", "telemetry", "timing", "wake"]),
    (
        "lock",
        &["clock", "embedded", "error", "fence", "lease", "panics", "protocol", "store", "telemetry", "timing", "work"],
    ),
    ("status", &["clock", "error", "lease", "protocol", "timing"]),
    (
        "elector",
        &[
            "clock",
            "error",
            "fence",
            "lease",
            "lock",
            "panics",
            "protocol",
            "status",
            "store",
            "telemetry",
            "timing",
            "wake",
            "work",
        ],
    ),
    ("web", &["elector", "status"]),
    ("schedule", &["clock", "elector", "error", "lease", "lock", "panics", "protocol", "store", "telemetry", "work"]),
    (
        "shards",
        &["clock", "elector", "error", "fence", "lease", "lock", "panics", "protocol", "store", "telemetry", "work"],
    ),
    ("testing", &["elector", "embedded", "error", "lock", "schedule", "shards", "store", "timing", "work"]),
];

#[test]
fn modules_use_only_lower_layers() {
    let mut library = uses(&repository_path("src"));
    library.remove("lib.rs");

    let mut checked = 0;
    for (file, used_files) in &library {
        let module = module_of(file);
        let layer = MAY_USE.iter().find(|(name, _)| *name == module);
        let (_, allowed) = layer.unwrap_or_else(|| panic!("{module} has no layer"));

        for used in used_files.iter().filter(|used| module_of(used) != module) {
            assert!(allowed.contains(&module_of(used)), "{file} uses {used}, which is not in a lower layer");
            checked += 1;
        }
    }
    assert_found_at_least(151, "uses of other modules", checked);
}

/// The modules of `protocol` that may use `pacing`, which decides when a client sends its requests. All other modules
/// of `protocol`, including new ones, are treated as safety code: mutual exclusion depends on them.
const MAY_USE_PACING: &[&str] = &["campaign", "candidate", "choice", "client", "lock_release", "mod", "pacing"];

/// `file` is a path within `src`.
fn may_use_pacing(file: &str) -> bool {
    file.strip_prefix("protocol/").is_some_and(|file| MAY_USE_PACING.contains(&module_of(file)))
}

/// Describes each dependency of a `protocol` module outside [`MAY_USE_PACING`] on a module in that list.
fn pacing_in_safety_code(src: &Path) -> Vec<String> {
    let mut violations = Vec::new();
    for (file, used_files) in uses(src) {
        let is_safety_code = file.starts_with("protocol/") && !may_use_pacing(&file);
        if !is_safety_code {
            continue;
        }
        for used in used_files.iter().filter(|used| may_use_pacing(used)) {
            violations.push(format!("{file} uses {used}"));
        }
    }
    violations
}

#[test]
fn safety_code_uses_no_pacing() {
    let violations = pacing_in_safety_code(&repository_path("src"));

    assert!(violations.is_empty(), "{violations:#?}");
}

/// Whether a client may claim a lock follows from the responses that it has observed. The modules in `MAY_USE_PACING`
/// must not supply those observations, because a bug in these modules could then make any claim look safe.
#[test]
fn waiting_code_reports_no_responses() {
    let mut checked = 0;
    for path in files_below("src/protocol") {
        let file = path.strip_prefix(repository_path("src")).unwrap().to_str().unwrap();
        if file == "protocol/mod.rs" || !may_use_pacing(file) {
            continue;
        }

        let text = fs::read_to_string(&path).unwrap();
        for input_of_observation in ["ReceivedAt", ".deleted(", ".restart_wait("] {
            assert!(!text.contains(input_of_observation), "{file} uses {input_of_observation}");
        }
        checked += 1;
    }
    assert_found_at_least(21, "files of waiting code", checked);
}

/// Tests `pacing_in_safety_code` itself. Each case adds one forbidden line to a copy of `src/protocol`.
#[test]
fn pacing_in_safety_code_is_found() {
    struct Case {
        file: &'static str,
        added_line: &'static str,
        used_file: &'static str,
    }
    let cases = [
        Case { file: "holder.rs", added_line: "use super::pacing::Rank;", used_file: "pacing/urgency.rs" },
        Case { file: "follower.rs", added_line: "use super::Sockets;", used_file: "pacing/sockets.rs" },
        Case {
            file: "term.rs",
            added_line: "fn f() { crate::protocol::pacing::MOST_PAUSE; }",
            used_file: "pacing/poll_schedule.rs",
        },
        Case { file: "seal.rs", added_line: "use super::candidate::Candidate;", used_file: "candidate.rs" },
    ];

    let src = tempfile::tempdir().unwrap();
    fs::write(src.path().join("lib.rs"), "mod protocol;\n").unwrap();
    for original in files_below("src/protocol") {
        let copy = src.path().join(original.strip_prefix(repository_path("src")).unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(&original, copy).unwrap();
    }

    for Case { file, added_line, used_file } in cases {
        let path = src.path().join("protocol").join(file);
        let original_text = fs::read_to_string(&path).unwrap();

        fs::write(&path, format!("{original_text}{added_line}")).unwrap();
        let violations = pacing_in_safety_code(src.path());
        fs::write(&path, original_text).unwrap();

        assert_eq!(violations, [format!("protocol/{file} uses protocol/{used_file}")]);
    }
}

fn count_uses(uses: &Uses) -> usize {
    uses.values().map(BTreeSet::len).sum()
}

#[track_caller]
fn assert_no_cycles(uses: &Uses) {
    let cycles = cycles(uses);
    assert!(cycles.is_empty(), "these files use each other, directly or indirectly: {cycles:?}");
}

#[test]
fn no_files_use_each_other() {
    let library = uses(&repository_path("src"));

    assert_found_at_least(401, "uses", count_uses(&library));
    assert_no_cycles(&library);
}

/// The layers of the command-line crate, lowest first. A module may use only the modules of earlier rows.
const CLI_LAYERS: &[&[&str]] = &[
    &["exit"],
    &["output"],
    &["acquire", "input", "metrics"],
    &["connect"],
    &["supervisor"],
    &["crontab", "view"],
    &["broker", "requests"],
    &["http", "top"],
    &["commands"],
    &["main"],
];

fn cli_layer(file: &str) -> usize {
    let layer = CLI_LAYERS.iter().position(|modules| modules.contains(&module_of(file)));
    layer.unwrap_or_else(|| panic!("{file} has no layer"))
}

/// Whether a file of the command line only makes decisions, without input or output.
fn is_pure(file: &str) -> bool {
    file.starts_with("supervisor/decide") || ["exit.rs", "broker/promise.rs", "broker/limits.rs"].contains(&file)
}

fn cli_uses() -> Uses {
    let uses = uses(&repository_path("cli/src"));
    assert!(uses["commands/run.rs"].contains("supervisor/driver.rs"), "the check has missed a known use");
    uses
}

#[test]
fn command_line_uses_only_lower_layers() {
    for (file, used_files) in &cli_uses() {
        for used in used_files {
            if module_of(used) != module_of(file) {
                assert!(cli_layer(used) < cli_layer(file), "{file} uses {used}, which is not in a lower layer");
            }
            if is_pure(file) {
                assert!(is_pure(used), "{file} must be pure, but uses {used}");
            }
        }
    }
}

#[test]
fn no_files_of_command_line_use_each_other() {
    assert_no_cycles(&cli_uses());
}

/// The folders that contain a crate root: the simulator's, and those of the test suites, benchmarks and examples.
fn test_programs() -> Vec<PathBuf> {
    let mut programs = vec![repository_path("sim/src"), repository_path("sim/tables/src")];
    for parent in ["tests", "benches", "examples", "cli/tests", "cli/benches"] {
        for entry in fs::read_dir(repository_path(parent)).unwrap() {
            let path = entry.unwrap().path();
            for folder in [path.join("src"), path] {
                if folder.join("main.rs").exists() || folder.join("lib.rs").exists() {
                    programs.push(folder);
                }
            }
        }
    }
    programs
}

#[test]
fn no_files_of_test_programs_use_each_other() {
    let mut use_count = 0;
    let mut found = Vec::new();
    for program in test_programs() {
        let uses = uses(&program);
        use_count += count_uses(&uses);
        for cycle in cycles(&uses) {
            found.push(format!("{}: {cycle:?}", program.display()));
        }
    }

    assert_found_at_least(201, "uses", use_count);
    assert!(found.is_empty(), "these files use each other, directly or indirectly: {found:#?}");
}

/// Tests the check itself. `a.rs` uses `b.rs` through a name that their parent re-exports.
#[test]
fn a_circle_through_a_re_export_is_found() {
    let src = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(src.path().join(name), text).unwrap();
    write("lib.rs", "mod a;\nmod b;\npub use b::B;\n");
    write("a.rs", "use crate::B;\npub struct A(B);\n");

    write("b.rs", "pub struct B;\nimpl B { fn f() { let _ = crate::a::A; } }\n");
    assert_eq!(cycles(&uses(src.path())).len(), 1);

    write("b.rs", "pub struct B;\n");
    assert_no_cycles(&uses(src.path()));
}
