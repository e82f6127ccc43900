//! Rules that the compiler does not check: which module may use which, where some APIs may appear, and that the manual
//! agrees with the code.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod futures;
mod layers;
mod module_graph;
mod observability;
mod support;

use std::collections::BTreeSet;
use std::time::Duration;

use dynamo_elector::Timing;
use support::{after, assert_found_at_least, before, code_spans, library_sources, module_of, read, table_rows};

/// Checks that `forbidden` appears in the file's code only in comments. `rule` explains a failure.
#[track_caller]
fn assert_unused(file: &str, code: &str, forbidden: &str, rule: &str) {
    for line in code.lines().map(str::trim_start) {
        let is_use = !line.starts_with("//") && line.contains(forbidden);
        assert!(!is_use, "{rule}, but {file} has `{forbidden}` in: {line}");
    }
}

/// The protocol is pure: no clock, no randomness, no async, no network, no logging, no I/O.
#[test]
fn protocol_module_is_pure() {
    const IMPURE: [&str; 10] = [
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
    ];
    let mut sources = library_sources();
    sources.retain(|file, _| module_of(file) == "protocol");
    assert_found_at_least(5, "files of the protocol", sources.len());

    for (file, code) in &sources {
        for word in IMPURE {
            assert_unused(file, code, word, "the protocol must be pure");
        }
    }
}

#[test]
fn restricted_apis_are_used_only_where_allowed() {
    let sources = library_sources();

    for (file, code) in &sources {
        let file = file.as_str();
        let module = module_of(file);

        // A retried `ADD` could be applied twice, and raise the fencing token twice (R6 in `docs/internals/rules.md`).
        assert_unused(file, code, "\"ADD ", "a fencing token must be written with SET");

        // Metrics recorders and tracing subscribers are user code, which must not run on the keeper thread, where it
        // could delay heartbeats (R10 in `docs/internals/rules.md`). The builder runs on the user's runtime.
        if module != "telemetry" && file != "lock/builder.rs" {
            assert_unused(file, code, "tracing::", "only the telemetry thread may trace");
            assert_unused(file, code, "metrics::", "only the telemetry thread may record metrics");
        }

        if module != "clock" {
            // Schedules, checkpoints, shards' failures and records have wall-clock times in their API, so their files
            // may name `SystemTime`.
            let files_with_times = ["shards/admin.rs", "shards/status.rs", "store/format/record.rs"];
            let may_name_type = module == "schedule" || files_with_times.contains(&file);
            let wall_clock = if may_name_type { "SystemTime::now" } else { "SystemTime" };
            assert_unused(file, code, wall_clock, "only the module `clock` may read a clock");
            assert_unused(file, code, "std::time::Instant", "only the module `clock` may read a clock");
        }
    }

    // A lease must expire during a suspend too (R9 in `docs/internals/rules.md`), and on Linux that needs
    // `CLOCK_BOOTTIME`. Only a real suspend would reveal a wrong clock, so the test checks the source.
    let reads_boottime = sources["clock.rs"].contains("clock_gettime(rustix::time::ClockId::Boottime)");
    assert!(reads_boottime, "the clock is not CLOCK_BOOTTIME");
}

/// The README and the API reference must begin with the same example, because readers move between the two.
#[test]
fn front_pages_open_with_the_same_program() {
    let readme = read("README.md");
    let reference = read("src/lib.rs").replace("\n//! ", "\n").replace("\n//!", "\n");

    let program_of_readme = before(after(&readme, "```rust"), "\n```");
    let program_of_reference = before(after(&reference, "```rust"), "\n```");

    assert_eq!(program_of_reference, program_of_readme, "src/lib.rs differs from README.md");
}

/// Without `run_until`, an early return ends the process before the lease is released. So a program that starts a
/// service must immediately wait for the service's end.
#[test]
fn programs_of_the_guide_release_on_every_path() {
    let guide = read("docs/guide.md");
    let programs: Vec<&str> = guide.split("```").filter(|block| block.contains("Elector::builder(")).collect();
    assert_found_at_least(2, "programs", programs.len());

    for program in programs {
        if program.contains(".start()") {
            let after_start = after(program, ".shutdown_on_signal()?;\n").trim_start();
            assert!(after_start.starts_with("service.join().await"), "{program}");
        } else {
            assert!(program.contains(".run_until"), "{program}");
        }
    }
}

/// The migration guide mentions every name that the Go client and the Java client export. The lists of names were
/// extracted from the sources of the versions in their file names.
#[test]
fn migration_guide_covers_all_exported_symbols() {
    let guide = read("docs/migrating.md");
    let spans = code_spans(&guide);
    let mentioned: BTreeSet<&str> = spans.iter().flat_map(|span| span.split(|c: char| !c.is_alphanumeric())).collect();
    let go_symbols = include_str!("../interop/symbols/dynamolock-v5.0.0.txt");
    let java_symbols = include_str!("../interop/symbols/dynamodb-lock-client-1.5.0.txt");

    // A symbol is `Name` or `Type.member`.
    let is_mentioned = |symbol: &str| mentioned.contains(symbol.rsplit('.').next().unwrap());
    let missing: Vec<&str> =
        go_symbols.lines().chain(java_symbols.lines()).filter(|symbol| !is_mentioned(symbol)).collect();

    assert!(missing.is_empty(), "docs/migrating.md does not mention {missing:?}");
}

/// The item that a line of `docs/public-api.txt` declares, such as `LockClient::builder`. It is the line's first path.
fn declared_item(line: &str) -> Option<String> {
    let (_, declaration) = line.split_once("pub ")?;
    let (_, rest) = declaration.split_once("dynamo_elector::")?;
    let rest = rest.trim_start_matches("schedule::").replace("<'_>", "").replace("<'a>", "");
    let path = rest.split(['(', '<', ' ']).next()?;
    Some(path.trim_end_matches(':').to_owned())
}

/// The guide names Rust items in the last column of its tables, and as paths with `::` in its prose.
#[test]
fn migration_guide_names_only_public_items() {
    let guide = read("docs/migrating.md");
    let mut named = Vec::new();
    for table in guide.split("\n\n").filter(|block| block.contains("| Rust |\n")) {
        for row in table.lines() {
            let last_cell = row.rsplit('|').nth(1).unwrap();
            named.extend(code_spans(last_cell));
        }
    }
    for prose in guide.split("```").step_by(2) {
        named.extend(code_spans(prose).into_iter().filter(|span| span.contains("::")));
    }
    assert!(named.contains(&"LockClientBuilder"), "the check did not find the columns named Rust");

    let public: BTreeSet<String> = read("docs/public-api.txt").lines().filter_map(declared_item).collect();
    let unknown: Vec<&str> = named.into_iter().filter(|name| !public.contains(*name)).collect();

    assert!(unknown.is_empty(), "docs/migrating.md names {unknown:?}, which docs/public-api.txt does not list");
}

/// `tests/behaviour/elector/end_reasons.rs` must have one test per `EndReason`, with the same name as the reason.
#[test]
fn every_end_reason_has_test() {
    let code = read("src/protocol/end_reason.rs");
    let as_str = before(after(after(&code, "impl EndReason {"), "pub fn as_str(self)"), "\n    }\n");
    let reasons: Vec<&str> = as_str.split('"').skip(1).step_by(2).collect();
    assert_found_at_least(16, "end reasons", reasons.len());

    let tests = read("tests/behaviour/elector/end_reasons.rs");
    for reason in reasons {
        assert!(tests.contains(&format!("\nasync fn {reason}() {{")), "no test provokes {reason}");
    }
}

/// Users may share handles between threads.
#[test]
fn handles_are_send_and_sync() {
    fn assert_send_and_sync<T: Send + Sync>() {}

    assert_send_and_sync::<dynamo_elector::LockClient>();
    assert_send_and_sync::<dynamo_elector::Lock>();
    assert_send_and_sync::<dynamo_elector::Elector>();
    assert_send_and_sync::<dynamo_elector::Leadership>();
    assert_send_and_sync::<dynamo_elector::LeadershipView>();
    assert_send_and_sync::<dynamo_elector::Fence>();
    assert_send_and_sync::<dynamo_elector::FenceCondition>();
    assert_send_and_sync::<dynamo_elector::Status>();
    assert_send_and_sync::<dynamo_elector::Error>();
}

/// How long a leader announces a handoff in advance: until shortly after the next heartbeat or poll, but no longer than
/// the default limit. The result is rounded up to tenths of a second, as in the manual.
fn documented_notice(timing: Timing) -> Duration {
    let default_limit = (timing.heartbeat() * 2).min(Duration::from_secs(5));
    let notice = timing.heartbeat().max(timing.poll()) + Duration::from_millis(250);
    let millis = u64::try_from(notice.min(default_limit).as_millis()).unwrap();
    Duration::from_millis(millis.next_multiple_of(100))
}

/// The table of grace periods in `docs/rust-services.md` must match the code for each preset of `Timing`.
#[test]
fn documented_grace_periods_match_code() {
    let builder = read("src/elector/builder.rs");
    let drain_seconds = before(after(&builder, "const DRAIN_TIMEOUT: Duration = Duration::from_secs("), ")");
    let drain = Duration::from_secs(drain_seconds.parse().unwrap());
    let rows = table_rows("docs/rust-services.md");
    let profiles = [
        ("`economy()`", Timing::economy()),
        ("`default()`", Timing::default()),
        ("`fast()`", Timing::fast()),
        ("`aggressive()`", Timing::aggressive()),
    ];

    for (profile, timing) in profiles {
        let notice = documented_notice(timing);
        let release = timing.operation_timeout();
        let grace_period = notice + drain + release;
        let expected = [notice, drain, release, grace_period].map(|time| format!("{} s", time.as_secs_f64()));

        let row = rows.iter().find(|row| row[0] == profile).unwrap_or_else(|| panic!("{profile} has no row"));
        assert_eq!(row[1..], expected, "the row of {profile}");
    }
}

/// `docs/internals/wire.md` must list exactly the attributes that the code writes, in the same order.
#[test]
fn documented_attributes_match_code() {
    let code = read("src/store/format/attribute.rs");
    let constants = before(&code, "ALL:").lines().filter(|line| line.contains(" const "));
    let written: Vec<&str> = constants.filter_map(|line| line.split('"').nth(1)).collect();

    // Tables with two columns are skipped, because they describe the JSON within an attribute.
    let rows = table_rows("docs/internals/wire.md");
    let attribute_rows = rows.iter().filter(|row| row.len() > 2);
    let documented: Vec<&str> = attribute_rows.filter_map(|row| row[0].strip_prefix('`')?.strip_suffix('`')).collect();

    assert_eq!(documented, written);
}
