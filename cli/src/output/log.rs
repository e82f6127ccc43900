//! The settings of the log.

use clap::{Args, ValueEnum};
use tracing_subscriber::filter::LevelFilter;

/// What this program prints about itself, on stderr.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct LogOptions {
    /// Prints more: once for what happens, twice for each request.
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// Prints errors only.
    #[arg(short, long, global = true, conflicts_with = "verbose")]
    pub(crate) quiet: bool,
    /// The form of the log.
    #[arg(long, global = true, value_enum, value_name = "FORMAT", default_value_t)]
    pub(crate) log_format: LogFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

impl LogOptions {
    pub(crate) fn level(self, usual: u8) -> LevelFilter {
        match self.verbose + usual {
            _ if self.quiet => LevelFilter::ERROR,
            0 => LevelFilter::WARN,
            1 => LevelFilter::INFO,
            _ => LevelFilter::DEBUG,
        }
    }
}
