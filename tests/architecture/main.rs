//! Rules that the compiler does not check: which module may use which, and where some APIs may appear.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod futures;
mod layers;
mod observability;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dynamo_elector::Timing;

/// All files below a folder of the package.
fn files(folder: &str) -> Vec<PathBuf> {
    fn walk(folder: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { walk(&path, found) } else { found.push(path) }
        }
    }
    let mut found = Vec::new();
    walk(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder), &mut found);
    found
}

/// All sources below `src`, without their unit tests and fuzz targets.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default().to_owned();
        (path.strip_prefix(&root).unwrap().display().to_string(), code)
    };
    let is_test = |path: &PathBuf| path.iter().any(|part| part == "fuzz" || part == "fuzz.rs");
    files("src").into_iter().filter(|path| !is_test(path)).map(read).collect()
}

/// The module of a file: `lock` for both `lock/handle.rs` and `lock.rs`.
fn module_of(file: &str) -> &str {
    file.split(['/', '.']).next().unwrap_or(file)
}

/// The protocol is pure: no clock, no randomness, no async, no network, no logging, no I/O.
#[test]
fn protocol_module_is_pure() {
    let mut files = 0;
    for (file, code) in sources().into_iter().filter(|(file, _)| module_of(file) == "protocol") {
        files += 1;
        for word in [
            "tokio",
            "async ",
            "aws_",
            "Instant",
            "SystemTime",
            "getrandom",
            "tracing",
            "metrics::",
            "std::io",
            "std::net",
        ] {
            let used = code.lines().find(|line| !line.trim_start().starts_with("//") && line.contains(word));
            assert!(used.is_none(), "{file}: {used:?}");
        }
    }
    assert!(files >= 5, "{files} files");
}

/// R6: a fencing token is SET, never ADDed. R10: recorders and subscribers are user code. Only the telemetry thread may
/// call them, and builders and `run`, which run on the user's runtime.
#[test]
fn restricted_apis_are_used_only_where_allowed() {
    for (file, code) in sources() {
        let has = |word: &str| code.lines().any(|line| !line.trim_start().starts_with("//") && line.contains(word));
        assert!(!has("\"ADD "), "{file} uses ADD");
        let exceptions = ["lock/builder.rs", "lease/keeper.rs"];
        if module_of(&file) != "telemetry" && !exceptions.contains(&file.as_str()) {
            assert!(!has("tracing::"), "{file} traces on the keeper");
            assert!(!has("metrics::"), "{file} records metrics on the keeper");
        }
        if module_of(&file) != "clock" {
            // Schedules, checkpoints and records have times of people in their API.
            let wall_clock = if module_of(&file) == "schedule"
                || ["shards/admin.rs", "store/format/record.rs"].contains(&file.as_str())
            {
                "SystemTime::now"
            } else {
                "SystemTime"
            };
            assert!(!has(wall_clock) && !has("std::time::Instant"), "{file} reads a clock without the module `clock`");
        }
    }
    // R9: on Linux only this clock counts suspended time. Only a real suspend would show the difference, so the source
    // is checked.
    let clock = &sources().into_iter().find(|(file, _)| file == "clock.rs").unwrap().1;
    assert!(clock.contains("clock_gettime(rustix::time::ClockId::Boottime)"), "the clock is not CLOCK_BOOTTIME");
    let keeper = &sources().into_iter().find(|(file, _)| file == "lease/keeper.rs").unwrap().1;
    let used: Vec<&str> = keeper.lines().filter(|line| line.contains("tracing::")).collect();
    assert!(used.iter().all(|line| line.contains("NoSubscriber")), "{used:?}");
}

/// The rows of all tables of a document, as cells.
fn rows(document: &str) -> Vec<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(document);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let is_row = |line: &&str| line.starts_with('|') && !line.contains("| ---");
    let cells = |line: &str| line.trim_matches('|').split(" | ").map(|cell| cell.trim().to_owned()).collect();
    text.lines().filter(is_row).map(cells).collect()
}

/// The parts of a text between backticks.
fn quoted(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

/// A reader who moves between README, guide and API reference meets one first program.
#[test]
fn front_pages_open_with_the_same_program() {
    let first_program = |page: &str| {
        let (_, block) = page.split_once("```rust").unwrap();
        block.split_once("\n```").unwrap().0.to_owned()
    };
    let reference = include_str!("../../src/lib.rs").replace("\n//! ", "\n").replace("\n//!", "\n");
    let readme = first_program(include_str!("../../README.md"));
    assert_eq!(first_program(&reference), readme, "src/lib.rs");
}

/// Without `run_until`, an early return ends the process before the lease is released. So a program that starts a service
/// goes straight on to wait for its end.
#[test]
fn programs_of_the_guide_release_on_every_path() {
    let guide = include_str!("../../docs/guide.md");
    let programs: Vec<&str> = guide.split("```").filter(|block| block.contains("Elector::builder(")).collect();
    assert!(programs.len() >= 2, "{programs:?}");
    for program in programs {
        if program.contains(".start()") {
            let (_, after_start) = program.split_once(".shutdown_on_signal()?;\n").expect(program);
            assert!(after_start.trim_start().starts_with("service.join().await"), "{program}");
        } else {
            assert!(program.contains(".run_until"), "{program}");
        }
    }
}

/// The migration guide mentions every name that the other clients export. The lists come from the sources of these
/// versions.
#[test]
fn migration_guide_covers_all_exported_symbols() {
    let code = quoted(include_str!("../../docs/migrating.md"));
    let words: Vec<&str> = code.iter().flat_map(|code| code.split(|c: char| !c.is_alphanumeric())).collect();
    let go = include_str!("../interop/symbols/dynamolock-v5.0.0.txt").lines();
    let symbols = go.chain(include_str!("../interop/symbols/dynamodb-lock-client-1.4.0.txt").lines());
    let missing: Vec<&str> = symbols.filter(|symbol| !words.contains(&symbol.rsplit('.').next().unwrap())).collect();
    assert!(missing.is_empty(), "docs/migrating.md does not mention {missing:?}");
}

/// Rust items are the paths in the guide's text, and all names in its columns "Rust".
#[test]
fn migration_guide_names_only_public_items() {
    let guide = include_str!("../../docs/migrating.md");
    let tables = guide.split("\n\n").filter(|block| block.contains("| Rust |\n"));
    let cells = tables.flat_map(str::lines).map(|row| row.rsplit('|').nth(1).unwrap());
    let paths = guide.split("```").step_by(2).flat_map(quoted).filter(|code| code.contains("::"));
    let named: Vec<&str> = cells.flat_map(quoted).chain(paths).collect();
    assert!(named.contains(&"LockClientBuilder"), "the columns were not found");

    // The first path of a line is the item that it declares.
    let declared = include_str!("../../docs/public-api.txt").lines().filter_map(|line| {
        let (_, path) = line.split_once("pub ")?.1.split_once("dynamo_elector::")?;
        let path = path.trim_start_matches("schedule::").replace("<'_>", "").replace("<'a>", "");
        path.split(['(', '<', ' ']).next().map(|path| path.trim_end_matches(':').to_owned())
    });
    let public: Vec<String> = declared.collect();
    let unknown: Vec<_> = named.iter().filter(|name| !public.iter().any(|item| item == *name)).collect();
    assert!(unknown.is_empty(), "docs/migrating.md names {unknown:?}, which docs/public-api.txt does not list");
}

/// `tests/behaviour/elector/end_reasons.rs` has a test for each reason, named after it, which checks who is notified and when.
#[test]
fn every_end_reason_has_test() {
    let reasons = sources().into_iter().find(|(file, _)| file == "protocol/end_reason.rs").unwrap().1;
    let texts = reasons.split("impl EndReason {").nth(1).unwrap().split("pub fn as_str(self)").nth(1).unwrap();
    let texts: Vec<&str> = texts.split("\n    }\n").next().unwrap().split('"').skip(1).step_by(2).collect();
    assert!(texts.len() >= 16, "{texts:?}");
    let tests = include_str!("../behaviour/elector/end_reasons.rs");
    for reason in texts {
        assert!(tests.contains(&format!("\nasync fn {reason}() {{")), "no test provokes {reason}");
    }
}

/// Users may share handles between threads.
#[test]
fn handles_are_send_and_sync() {
    fn both<T: Send + Sync>() {}
    both::<dynamo_elector::LockClient>();
    both::<dynamo_elector::Lock>();
    both::<dynamo_elector::Elector>();
    both::<dynamo_elector::Leadership>();
    both::<dynamo_elector::LeadershipView>();
    both::<dynamo_elector::Fence>();
    both::<dynamo_elector::FenceCondition>();
    both::<dynamo_elector::Status>();
    both::<dynamo_elector::Error>();
}

/// The profiles, by their names in the documentation's tables.
fn profiles() -> [(&'static str, Timing); 4] {
    [
        ("`economy()`", Timing::economy()),
        ("`default()`", Timing::default()),
        ("`fast()`", Timing::fast()),
        ("`aggressive()`", Timing::aggressive()),
    ]
}

/// The table of grace periods shows the numbers of the code.
#[test]
fn documented_grace_periods_match_code() {
    let builder = sources().into_iter().find(|(file, _)| file == "elector/builder.rs").unwrap().1;
    let drain = builder.split("const DRAIN_TIMEOUT: Duration = Duration::from_secs(").nth(1).unwrap();
    let drain = Duration::from_secs(drain.split(')').next().unwrap().parse().unwrap());
    let seconds = |time: Duration| format!("{} s", time.as_secs_f64());
    let rows = rows("rust-services.md");
    for (profile, timing) in profiles() {
        let row = rows.iter().find(|row| row[0] == profile).unwrap_or_else(|| panic!("no row of {profile}"));
        // The notice lasts until shortly after the next heartbeat or poll, and at most as long as the default limit.
        let default_limit = (timing.heartbeat() * 2).min(Duration::from_secs(5));
        let notice = timing.heartbeat().max(timing.poll()) + Duration::from_millis(250);
        // Rounded up to tenths of a second.
        let tenths = u64::try_from(notice.min(default_limit).as_millis().div_ceil(100)).unwrap();
        let notice = Duration::from_millis(tenths * 100);
        let grace = notice + drain + timing.operation_timeout();
        let expected =
            [profile.to_owned(), seconds(notice), seconds(drain), seconds(timing.operation_timeout()), seconds(grace)];
        assert_eq!(row.as_slice(), expected);
    }
}

/// The documentation lists exactly the attributes that the code writes.
#[test]
fn documented_attributes_match_code() {
    let record = sources().into_iter().find(|(file, _)| file == "store/format/attribute.rs").unwrap().1;
    let constants = record.split("ALL:").next().unwrap();
    let constants = constants.lines().filter(|line| line.contains(" const "));
    let written: Vec<&str> = constants.filter_map(|line| line.split('"').nth(1)).collect();
    let rows = rows("internals/wire.md");
    // Tables with two columns describe the JSON in an attribute.
    let attributes = rows.iter().filter(|row| row.len() > 2);
    let documented: Vec<&str> = attributes.filter_map(|row| row[0].strip_prefix('`')?.strip_suffix('`')).collect();
    assert_eq!(documented, written);
}
