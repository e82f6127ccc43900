//! `cron --dry-run`: what a file would do.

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

const TIMES: usize = 3;

#[derive(Serialize)]
struct DryRunReport<'a> {
    /// `None` if there are errors.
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
    /// In the zone of the job.
    local: String,
    utc: String,
}

pub(super) fn time(text: &str) -> Result<Timestamp, &'static str> {
    let text = text.trim();
    let in_utc = || TimeZone::UTC.to_timestamp(text.parse::<DateTime>().ok().filter(|_| !text.contains('['))?).ok();
    text.parse().ok().or_else(in_utc).ok_or("use a form such as 2027-03-28 or 2027-03-28T01:00:00Z")
}

pub(super) fn run(output: Output, file: &CrontabFile, from: Timestamp) -> anyhow::Result<u8> {
    let crontab = file.load_with_zone_warning(&file.read(), LoadMode::DryRun);
    let jobs = crontab.entries.iter().map(|entry| DryRunJob::new(entry, from)).collect::<anyhow::Result<Vec<_>>>()?;
    let (warnings, errors) = (&crontab.warnings, &crontab.errors);
    if output.json {
        output.document(&DryRunReport {
            digest: errors.is_empty().then_some(&crontab.digest),
            jobs,
            warnings,
            errors,
        })?;
    } else {
        jobs.iter().try_for_each(|job| job.print(output))?;
        for (mark, colour, findings) in [("warning:", Colour::Yellow, warnings), ("error:", Colour::Red, errors)] {
            findings.iter().try_for_each(|finding| output.marked_line(mark, colour, &finding.in_file(&file.path)))?;
        }
    }
    Ok(if errors.is_empty() { 0 } else { exit::FINDINGS })
}

impl<'a> DryRunJob<'a> {
    fn new(entry: &'a CrontabEntry, from: Timestamp) -> anyhow::Result<Self> {
        let times = entry.job().times_after(SystemTime::try_from(from)?)?.take(TIMES);
        let time = |at: SystemTime| {
            let (offset, at) = (Offset::from_seconds(utc_offset(&entry.time_zone, at)?)?, Timestamp::try_from(at)?);
            anyhow::Ok(NextRunTime { local: at.display_with_offset(offset).to_string(), utc: at.to_string() })
        };
        Ok(Self {
            name: &entry.name,
            line: entry.line,
            expression: &entry.expression,
            time_zone: &entry.time_zone,
            user: entry.user.as_deref(),
            command: &entry.command,
            options: entry.options.pairs().into(),
            next: times.map(time).collect::<anyhow::Result<_>>()?,
        })
    }

    fn print(&self, output: Output) -> anyhow::Result<()> {
        let row = |title: &str, text: &str| output.line(&format!("  {title:<8} {text}"));
        output.line(&format!("{} (line {})", self.name, self.line))?;
        row("command", self.command)?;
        self.user.iter().try_for_each(|user| row("user", user))?;
        row(
            "options",
            &self.options.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" "),
        )?;
        row("times", &format!("{} in {}", self.expression, self.time_zone))?;
        self.next.iter().try_for_each(|time| row("next", &format!("{}  {}", time.local, time.utc)))?;
        if self.next.is_empty() {
            row("next", "never")?;
        }
        output.line("")
    }
}
