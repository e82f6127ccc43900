//! `cron --dry-run`: prints the jobs of a crontab with their next run times, and the file's warnings and errors.

use std::collections::BTreeMap;
use std::time::SystemTime;

use dynamo_elector::schedule::utc_offset;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use serde::Serialize;

use crate::crontab::{CrontabEntry, CrontabFile, Diagnostic, LoadMode};
use crate::exit;
use crate::output::{Colour, Output};

/// How many upcoming run times are printed per job.
const TIMES_PER_JOB: usize = 3;

#[derive(Serialize)]
struct DryRunReport<'a> {
    /// The digest of the crontab, or `None` if the crontab has errors.
    digest: Option<&'a str>,
    jobs: Vec<DryRunJob<'a>>,
    warnings: &'a [Diagnostic],
    errors: &'a [Diagnostic],
}

#[derive(Serialize)]
struct DryRunJob<'a> {
    name: &'a str,
    line: usize,
    expression: &'a str,
    time_zone: &'a str,
    user: Option<&'a str>,
    command: &'a str,
    options: BTreeMap<&'static str, String>,
    next: Vec<NextRunTime>,
}

#[derive(Serialize)]
struct NextRunTime {
    /// The time in the job's time zone.
    local: String,
    utc: String,
}

/// Parses the value of `--from`. A time without an offset is in UTC.
pub(super) fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    const ADVICE: &str = "use a form such as 2027-03-28 or 2027-03-28T01:00:00Z";

    let text = text.trim();
    if let Ok(time) = text.parse() {
        return Ok(time);
    }

    // Refuse a time zone in brackets, because parsing a `DateTime` would ignore the zone.
    if text.contains('[') {
        return Err(ADVICE);
    }
    let time: DateTime = text.parse().map_err(|_| ADVICE)?;
    TimeZone::UTC.to_timestamp(time).map_err(|_| ADVICE)
}

pub(super) fn run(output: Output, file: &CrontabFile, from: Timestamp) -> anyhow::Result<u8> {
    let crontab = file.load(&file.read(), LoadMode::DryRun);
    let jobs = crontab.entries.iter().map(|entry| DryRunJob::new(entry, from)).collect::<anyhow::Result<Vec<_>>>()?;
    let is_valid = crontab.errors.is_empty();

    if output.json {
        let digest = if is_valid { Some(crontab.digest.as_str()) } else { None };
        output.document(&DryRunReport { digest, jobs, warnings: &crontab.warnings, errors: &crontab.errors })?;
    } else {
        for job in &jobs {
            job.print(output)?;
        }
        for warning in &crontab.warnings {
            output.marked_line("warning:", Colour::Yellow, &warning.in_file(&file.path))?;
        }
        for error in &crontab.errors {
            output.marked_line("error:", Colour::Red, &error.in_file(&file.path))?;
        }
    }

    Ok(if is_valid { 0 } else { exit::FINDINGS })
}

impl<'a> DryRunJob<'a> {
    fn new(entry: &'a CrontabEntry, from: Timestamp) -> anyhow::Result<Self> {
        let times = entry.job().times_after(SystemTime::try_from(from)?)?.take(TIMES_PER_JOB);
        Ok(Self {
            name: &entry.name,
            line: entry.line,
            expression: &entry.expression,
            time_zone: &entry.time_zone,
            user: entry.user.as_deref(),
            command: &entry.command,
            options: entry.options.pairs().into(),
            next: times.map(|time| NextRunTime::new(time, &entry.time_zone)).collect::<anyhow::Result<_>>()?,
        })
    }

    fn print(&self, output: Output) -> anyhow::Result<()> {
        let print_row = |title: &str, text: &str| output.line(&format!("  {title:<8} {text}"));

        output.line(&format!("{} (line {})", self.name, self.line))?;
        print_row("command", self.command)?;
        if let Some(user) = self.user {
            print_row("user", user)?;
        }
        let options: Vec<_> = self.options.iter().map(|(key, value)| format!("{key}={value}")).collect();
        print_row("options", &options.join(" "))?;

        print_row("times", &format!("{} in {}", self.expression, self.time_zone))?;
        for time in &self.next {
            print_row("next", &format!("{}  {}", time.local, time.utc))?;
        }
        if self.next.is_empty() {
            print_row("next", "never")?;
        }
        output.line("")
    }
}

impl NextRunTime {
    fn new(time: SystemTime, time_zone: &str) -> anyhow::Result<Self> {
        let offset = Offset::from_seconds(utc_offset(time_zone, time)?)?;
        let time = Timestamp::try_from(time)?;
        Ok(Self { local: time.display_with_offset(offset).to_string(), utc: time.to_string() })
    }
}
