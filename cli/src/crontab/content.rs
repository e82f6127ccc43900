//! What a crontab says, and what is wrong with it.

use std::collections::BTreeMap;
use std::path::Path;

use dynamo_elector::schedule::Job;
use serde::Serialize;

use super::options::JobOptions;
use super::time_zones;
use crate::supervisor::User;

#[derive(Debug, Default)]
pub(crate) struct Crontab {
    pub(crate) entries: Vec<CrontabEntry>,
    /// In the order of the file. A name may recur.
    pub(super) variables: Vec<(String, String)>,
    /// Those of the user column, as this machine knows them.
    pub(crate) users: BTreeMap<String, User>,
    /// The first line whose times are UTC because the file names no zone for it.
    pub(super) without_zone: Option<usize>,
    /// Of jobs and variables. Comments and layout do not count.
    pub(crate) digest: String,
    /// Any of them refuses the whole file.
    pub(crate) errors: Vec<Diagnostic>,
    pub(crate) warnings: Vec<Diagnostic>,
}

/// The line of one job.
#[derive(Debug)]
pub(crate) struct CrontabEntry {
    pub(crate) line: usize,
    pub(crate) name: String,
    /// If the file gives it a name: the one that it would have without.
    pub(super) default_name: Option<String>,
    /// As [`Job::cron`] reads it, unless the job is manual.
    pub(crate) expression: String,
    /// It runs only when it is triggered.
    pub(super) is_manual: bool,
    pub(crate) time_zone: String,
    pub(crate) user: Option<String>,
    /// As the shell gets it.
    pub(crate) command: String,
    pub(crate) options: JobOptions,
    /// How many variables stand above it.
    pub(super) variables: usize,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Diagnostic {
    /// `None` for the whole file.
    pub(super) line: Option<usize>,
    /// The cause, and the remedy.
    pub(super) message: String,
}

impl Crontab {
    pub(super) fn refused(message: String) -> Self {
        Self { errors: vec![Diagnostic { line: None, message }], ..Self::default() }
    }

    /// Other crons follow the zone of their machine, which `source` sets to `zone`.
    pub(super) fn warn_of_zone(&mut self, source: &str, zone: &str) {
        if let Some(line) = self.without_zone.filter(|_| !time_zones::is_utc(zone)) {
            let zone = time_zones::without_path(zone);
            let known = time_zones::iana_name(zone).unwrap_or_else(|| "Area/City".to_owned());
            let why = format!(
                "the times are UTC, although {source} is {zone:.80}: write CRON_TZ={known} above this line for a local \
                 time, or CRON_TZ=UTC"
            );
            self.warnings.push(Diagnostic::at(line, why));
        }
    }

    pub(crate) fn variables(&self, entry: &CrontabEntry) -> &[(String, String)] {
        &self.variables[..entry.variables]
    }

    /// `None` if it is empty.
    pub(crate) fn variable(&self, entry: &CrontabEntry, name: &str) -> Option<&str> {
        let (_, value) = self.variables(entry).iter().rfind(|(other, _)| other == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }
}

impl CrontabEntry {
    /// Without the timeout: the library would drop the run, and not wait until its processes are dead.
    pub(crate) fn job(&self) -> Job {
        let JobOptions { delivery, overlap, catch_up, retry: (retries, pause), .. } = self.options;
        let job = match self.is_manual {
            true => Job::on_trigger(&self.name),
            false => Job::cron(&self.name, &self.expression).time_zone(&self.time_zone),
        };
        let job = match &self.default_name {
            Some(former) => job.replaces(former),
            None => job.derived_name(),
        };
        job.delivery(delivery).overlap(overlap).catch_up(catch_up).retry(retries, pause)
    }
}

impl Diagnostic {
    pub(super) fn at(line: usize, message: impl Into<String>) -> Self {
        Self { line: Some(line), message: message.into() }
    }

    /// As compilers print it, so that editors find the line.
    pub(crate) fn in_file(&self, file: &Path) -> String {
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        crate::output::escape(&format!("{}{line}: {}", file.display(), self.message))
    }
}
