//! Measures how the time to load a crontab grows with its size, for the shapes of file that need the most work.
//!
//! Run `cargo bench --bench crontab`. The benchmark fails if a file of ten times the size takes more than twenty times as
//! long. The environment variable `PROGRAM` selects another `dynamo-elector` binary.

#![allow(clippy::unwrap_used, reason = "a benchmark may panic")]

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::built_program;

/// Each file is loaded this often, and the fastest time counts.
const REPETITIONS: usize = 3;
const MAX_GROWTH: f64 = 20.0;

struct Shape {
    name: &'static str,
    /// About the largest size that the limits of a crontab allow.
    size: usize,
    text: fn(usize) -> String,
}

const SHAPES: [Shape; 4] = [
    Shape { name: "equal lines", size: 1_000, text: |size| "@every 1h /bin/true\n".repeat(size) },
    Shape { name: "` #` in a command", size: 30_000, text: |size| format!("@every 1h /bin/true{}", " #".repeat(size)) },
    Shape { name: "`=` in a command", size: 30_000, text: |size| format!("@every 1h /bin/true {}", "a=".repeat(size)) },
    Shape {
        name: "`$a` in a command",
        size: 30_000,
        text: |size| format!("@every 1h /bin/true {}", "$a".repeat(size)),
    },
];

fn main() {
    // Skip the benchmark under `cargo test --all-targets`, which does not pass `--bench`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }

    let program = std::env::var_os("PROGRAM").map_or_else(built_program, PathBuf::from);
    let mut too_steep = Vec::new();
    for Shape { name, size, text } in SHAPES {
        let small = load_time(&program, &text(size / 10));
        let large = load_time(&program, &text(size));

        let growth = large.div_duration_f64(small);
        println!("{size} {name}: {large:.0?}, which is {growth:.1} times the {small:.0?} for a tenth");
        if growth > MAX_GROWTH {
            too_steep.push(name);
        }
    }
    assert!(too_steep.is_empty(), "the time grows faster than the size for {too_steep:?}");
}

fn load_time(program: &Path, text: &str) -> Duration {
    let folder = tempfile::tempdir().unwrap();
    let crontab = folder.path().join("crontab");
    std::fs::write(&crontab, text).unwrap();
    let mut dry_run = Command::new(program);
    dry_run.args(["cron", "--dry-run"]).arg(crontab).stdout(Stdio::null());

    let mut fastest = Duration::MAX;
    for _ in 0..REPETITIONS {
        let start = Instant::now();
        let status = dry_run.status().unwrap();
        fastest = fastest.min(start.elapsed());
        assert!(status.success(), "the crontab was refused: {status}");
    }
    fastest
}
