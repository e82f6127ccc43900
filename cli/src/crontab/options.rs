//! The options of a job. Command-line flags set the defaults for all jobs, and a `#:` line overrides them for one job.
//!
//! The default `catch-up` of one hour covers a failover, but starts no nightly job at noon.

use std::time::Duration;

use clap::Args;
use dynamo_elector::schedule::{CatchUp, Delivery, Overlap};
use humantime::format_duration;

/// The library's limit on the number of missed runs that a job catches up on.
const MAX_CATCH_UP: usize = 10_000;
/// The limit on concurrent runs of one job. A limit is needed because the job's record lists each run.
const MAX_OVERLAP: usize = 100;
/// The keys of a `#:` line.
const KEYS: [&str; 7] = ["name", "delivery", "overlap", "catch-up", "timeout", "retry", "background"];

#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "Defaults of jobs, which a line such as `#: timeout=5m` overrides")]
pub(crate) struct JobOptions {
    /// Whether an interrupted run is repeated: at-most-once or at-least-once.
    #[arg(long, value_name = "CHOICE", default_value = "at-most-once", value_parser = delivery)]
    pub(crate) delivery: Delivery,
    /// If a job is due while it still runs: skip, queue, cancel, allow or allow:NUMBER.
    #[arg(long, value_name = "CHOICE", default_value = "skip", value_parser = overlap)]
    pub(super) overlap: Overlap,
    /// What runs late: skip, latest or all. The last two take a limit, as in all:6h.
    #[arg(long, value_name = "CHOICE", default_value = "latest:1h", value_parser = catch_up)]
    pub(super) catch_up: CatchUp,
    /// How long a run may take. Then it is stopped, and has failed.
    #[arg(long, value_name = "DURATION", default_value = "none", value_parser = timeout)]
    pub(crate) timeout: Duration,
    /// How often a failed run is tried again, and the first pause, as in 3:10s. The pause doubles.
    #[arg(long, value_name = "NUMBER[:PAUSE]", default_value = "none", value_parser = retry)]
    pub(super) retry: (u32, Duration),
    /// What happens to processes that a command leaves in the background: keep or kill. Kept processes delay no later run,
    /// but are stopped at the run's timeout and after the drain, and the run then counts as interrupted. So a daemon makes
    /// each deploy take the whole drain, unless it is an idle program such as `gpg-agent`. Their exit statuses are ignored,
    /// and `jobs cancel` does not stop them. Beyond 32 such runs of a job, or 128 in all, the processes of the oldest are
    /// killed.
    #[arg(long, value_name = "CHOICE", default_value = "keep", value_parser = background)]
    pub(crate) background: BackgroundPolicy,
}

/// What happens to the processes that a job leaves in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackgroundPolicy {
    Keep,
    Kill,
}

impl JobOptions {
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "delivery" => self.delivery = delivery(value)?,
            "overlap" => self.overlap = overlap(value)?,
            "catch-up" => self.catch_up = catch_up(value)?,
            "timeout" => self.timeout = timeout(value)?,
            "retry" => self.retry = retry(value)?,
            "background" => self.background = background(value)?,
            _ => {
                return Err(format!("a key is unknown; use one of {}", KEYS.join(", ")));
            }
        }
        Ok(())
    }

    /// Returns each option's key and value, in the syntax of a `#:` line.
    pub(crate) fn pairs(&self) -> [(&'static str, String); 6] {
        let delivery = if self.delivery == Delivery::AtMostOnce { "at-most-once" } else { "at-least-once" };
        let overlap = match self.overlap {
            Overlap::Queue => "queue".to_owned(),
            Overlap::Cancel => "cancel".to_owned(),
            Overlap::Allow { at_most } => format!("allow:{at_most}"),
            _ => "skip".to_owned(),
        };
        let catch_up = match self.catch_up {
            CatchUp::Latest { within } => with_duration("latest", within),
            CatchUp::All { within, .. } => with_duration("all", within),
            _ => "skip".to_owned(),
        };
        let timeout = format_limit(self.timeout).unwrap_or_else(|| "none".to_owned());
        let (retries, pause) = self.retry;
        let retry = if retries == 0 { "none".to_owned() } else { with_duration(&retries.to_string(), pause) };
        let background = if self.background == BackgroundPolicy::Keep { "keep" } else { "kill" };

        [
            ("delivery", delivery.to_owned()),
            ("overlap", overlap),
            ("catch-up", catch_up),
            ("timeout", timeout),
            ("retry", retry),
            ("background", background.to_owned()),
        ]
    }
}

/// Formats a duration without spaces. Returns `None` for `Duration::MAX`, which stands for no limit.
fn format_limit(limit: Duration) -> Option<String> {
    if limit == Duration::MAX { None } else { Some(format_duration(limit).to_string().replace(' ', "")) }
}

fn with_duration(choice: &str, duration: Duration) -> String {
    match format_limit(duration) {
        Some(duration) => format!("{choice}:{duration}"),
        None => choice.to_owned(),
    }
}

/// Normalizes the spelling of a key or choice, so that `Catch_Up` becomes `catch-up`.
pub(super) fn normalize(word: &str) -> String {
    word.trim().to_ascii_lowercase().replace('_', "-")
}

/// Whether `word` has the form `key=value`, with a known key.
pub(super) fn is_option(word: &str) -> bool {
    word.split_once('=').is_some_and(|(key, _)| KEYS.contains(&normalize(key).as_str()))
}

/// Parses a duration case-insensitively, so that `30M` means minutes and not months.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    crate::input::duration(&text.to_ascii_lowercase())
}

fn split_at_colon(text: &str) -> (&str, Option<&str>) {
    text.split_once(':').map_or((text, None), |(choice, detail)| (choice, Some(detail)))
}

fn delivery(text: &str) -> Result<Delivery, String> {
    match normalize(text).as_str() {
        "at-most-once" => Ok(Delivery::AtMostOnce),
        "at-least-once" => Ok(Delivery::AtLeastOnce),
        _ => Err("use at-most-once or at-least-once".to_owned()),
    }
}

fn background(text: &str) -> Result<BackgroundPolicy, String> {
    match normalize(text).as_str() {
        "keep" => Ok(BackgroundPolicy::Keep),
        "kill" => Ok(BackgroundPolicy::Kill),
        _ => Err("use keep or kill".to_owned()),
    }
}

fn overlap(text: &str) -> Result<Overlap, String> {
    match split_at_colon(&normalize(text)) {
        ("skip", None) => Ok(Overlap::Skip),
        ("queue", None) => Ok(Overlap::Queue),
        ("cancel", None) => Ok(Overlap::Cancel),
        ("allow", number) => match number.map_or(Ok(MAX_OVERLAP), str::parse) {
            Ok(at_most @ 1..=MAX_OVERLAP) => Ok(Overlap::Allow { at_most }),
            _ => Err(format!("use allow:1 to allow:{MAX_OVERLAP}")),
        },
        _ => Err("use skip, queue, cancel, allow or a form such as allow:3".to_owned()),
    }
}

fn catch_up(text: &str) -> Result<CatchUp, String> {
    let within = |limit: Option<&str>| limit.map_or(Ok(Duration::MAX), duration);
    match split_at_colon(&normalize(text)) {
        ("skip" | "none", None) => Ok(CatchUp::Skip),
        ("latest", limit) => Ok(CatchUp::Latest { within: within(limit)? }),
        ("all", limit) => Ok(CatchUp::All { within: within(limit)?, at_most: MAX_CATCH_UP }),
        _ => Err("use skip, latest, all or a form such as latest:1h".to_owned()),
    }
}

/// Parses a timeout. Zero means no timeout, as for the `timeout` program of coreutils.
fn timeout(text: &str) -> Result<Duration, String> {
    let time = if normalize(text) == "none" { Duration::ZERO } else { duration(text)? };
    Ok(if time.is_zero() { Duration::MAX } else { time })
}

fn retry(text: &str) -> Result<(u32, Duration), String> {
    let text = normalize(text);
    let (number, pause) = split_at_colon(if text == "none" { "0" } else { &text });
    let number = number.parse().map_err(|_| "use none, or a form such as 3 or 3:10s")?;
    let pause = duration(pause.unwrap_or("10s"))?;
    Ok((number, pause))
}
