//! How soon another replica of `run` works, how soon the old processes are dead, and how much memory it takes.
//!
//! `cargo bench --bench takeover`, on an idle machine. The table is a file, so no network is measured.
//!
//! | variable | meaning | default |
//! | --- | --- | --- |
//! | `SAMPLES` | how often each case is measured | 20 |
//! | `PROGRAM` | the absolute path of the program | that of this build |
//! | `TIMING` | its `--timing` | `default` |

#![allow(clippy::unwrap_used, reason = "a benchmark may panic")]

#[cfg(target_os = "linux")]
mod cases;

fn main() {
    // `cargo test --all-targets` runs this program without that argument.
    #[cfg(target_os = "linux")]
    if std::env::args().any(|argument| argument == "--bench") {
        cases::run();
    }
}
