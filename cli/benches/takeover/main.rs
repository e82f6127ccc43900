//! Measures the memory of `dynamo-elector run`, and two delays after a leader fails: until its command has started
//! again on a replica, and until the old command's processes are dead.
//!
//! Run `cargo bench --bench takeover` on an idle machine. The table is a file, so no network is measured.
//!
//! | variable | meaning | default |
//! | --- | --- | --- |
//! | `SAMPLES` | how often each case is measured | 20 |
//! | `PROGRAM` | the absolute path of `dynamo-elector` | this build's binary |
//! | `TIMING` | the value of `--timing` | `default` |

#![allow(clippy::unwrap_used, reason = "a benchmark may panic")]

#[cfg(target_os = "linux")]
mod cases;

fn main() {
    // Skip the benchmark under `cargo test --all-targets`, which does not pass `--bench`.
    #[cfg(target_os = "linux")]
    if std::env::args().any(|argument| argument == "--bench") {
        cases::run();
    }
}
