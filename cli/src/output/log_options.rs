//! The settings of the log.

use std::ffi::OsString;
use std::sync::OnceLock;

use clap::{Args, ValueEnum};
use tracing_subscriber::filter::{LevelFilter, Targets};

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
    /// For lines that are printed before the options are parsed, or because they can't be.
    pub(crate) fn in_arguments(arguments: &[OsString]) -> Self {
        let words: Vec<_> = arguments.iter().map(|word| word.to_string_lossy().to_lowercase()).collect();
        let words = words.split(|word| word == "--").next().unwrap_or_default();
        let is_json = words.windows(2).any(|pair| pair[1] == "--log-format=json" || pair == ["--log-format", "json"]);
        if is_json { Self::Json } else { Self::Text }
    }

    /// Sets the format of all lines of this process. The first call counts.
    pub(crate) fn choose(self) {
        _ = CHOSEN.set(self);
    }

    pub(crate) fn chosen() -> Self {
        CHOSEN.get().copied().unwrap_or_default()
    }
}

impl LogOptions {
    /// Unless the user asks for more, other crates log only warnings: the SDK describes credentials at the level INFO.
    pub(crate) fn targets(self) -> Targets {
        let other_crates = if self.verbose == 0 { LevelFilter::WARN } else { LevelFilter::TRACE };
        Targets::new().with_default(other_crates).with_target("dynamo_elector", LevelFilter::TRACE)
    }

    pub(crate) fn level(self, usual: u8) -> LevelFilter {
        match self.verbose + usual {
            _ if self.quiet => LevelFilter::ERROR,
            0 => LevelFilter::WARN,
            1 => LevelFilter::INFO,
            _ => LevelFilter::DEBUG,
        }
    }
}
