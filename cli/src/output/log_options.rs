//! The command-line options that set the log's level and format.

use std::ffi::OsString;
use std::sync::OnceLock;

use clap::{Args, ValueEnum};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;

/// What this program prints about itself, on stderr.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct LogOptions {
    /// Makes `run`, `lock`, `cron` and `serve` log more, also from the AWS SDK. `lock` needs -vv for all details.
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// Prints errors only.
    #[arg(short, long, global = true, conflicts_with = "verbose")]
    pub(crate) quiet: bool,
    /// The log format.
    #[arg(long, global = true, value_enum, value_name = "FORMAT", default_value_t)]
    pub(crate) log_format: LogFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
pub(crate) enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

static CHOSEN: OnceLock<LogFormat> = OnceLock::new();

impl LogFormat {
    /// Finds `--log-format` in the raw arguments. Messages need the format before the options are parsed, and also when
    /// parsing fails.
    pub(crate) fn in_arguments(arguments: &[OsString]) -> Self {
        let words: Vec<_> = arguments.iter().map(|word| word.to_string_lossy().to_lowercase()).collect();
        let options = words.split(|word| word == "--").next().unwrap_or_default();
        let is_json = options.windows(2).any(|pair| pair[1] == "--log-format=json" || pair == ["--log-format", "json"]);
        if is_json { Self::Json } else { Self::Text }
    }

    /// Sets the log format for the whole process. Only the first call has an effect.
    pub(crate) fn choose(self) {
        _ = CHOSEN.set(self);
    }

    pub(crate) fn chosen() -> Self {
        CHOSEN.get().copied().unwrap_or_default()
    }
}

impl LogOptions {
    /// Without `-v`, other crates log only warnings and errors, because the AWS SDK describes credentials at INFO.
    pub(crate) fn targets(self) -> Targets {
        let other_crates = if self.verbose == 0 { LevelFilter::WARN } else { LevelFilter::TRACE };
        let targets = Targets::new().with_default(other_crates).with_target("dynamo_elector", LevelFilter::TRACE);
        // `cron` logs an error of its own for each failed run.
        targets.with_target("dynamo_elector::failed_runs", LevelFilter::OFF)
    }

    /// The most detailed level to log. `default_verbosity` is the number of `-v` flags that the verb implies.
    pub(crate) fn level(self, default_verbosity: u8) -> LevelFilter {
        if self.quiet {
            return LevelFilter::ERROR;
        }
        match self.verbose + default_verbosity {
            0 => LevelFilter::WARN,
            1 => LevelFilter::INFO,
            _ => LevelFilter::DEBUG,
        }
    }
}

/// Discards the log of a process that reports its errors itself. Without a subscriber, the library would print its
/// errors on stderr, in the middle of JSON or of the screen of `top`.
pub(crate) fn discard_log() {
    _ = tracing::subscriber::set_global_default(tracing_subscriber::registry().with(LevelFilter::OFF));
}
