//! A parsed crontab: its jobs, variables, errors and warnings.

use std::collections::BTreeMap;
use std::path::Path;

use dynamo_elector::schedule::Job;
use serde::Serialize;

use super::options::JobOptions;
use crate::supervisor::User;

#[derive(Debug, Default)]
pub(crate) struct Crontab {
    pub(crate) entries: Vec<CrontabEntry>,
    /// The variable assignments in file order. A name may be assigned more than once.
    pub(super) variables: Vec<(String, String)>,
    /// The users that the user column names, as looked up on this machine.
    pub(crate) users: BTreeMap<String, User>,
    /// The line of the first job whose times depend on the zone, and default to UTC because no `CRON_TZ` precedes it.
    pub(super) first_line_without_zone: Option<usize>,
    /// A hash of the jobs and variables. Comments and layout do not affect the hash.
    pub(crate) digest: String,
    /// If there is any error, the whole file is rejected.
    pub(crate) errors: Vec<Diagnostic>,
    pub(crate) warnings: Vec<Diagnostic>,
}

/// One job of a crontab.
#[derive(Debug)]
pub(crate) struct CrontabEntry {
    pub(crate) line: usize,
    pub(crate) name: String,
    /// The name that is derived from the command. It is set only if the file gives the job an explicit name.
    pub(super) default_name: Option<String>,
    /// The schedule in the syntax of [`Job::cron`]. The schedule of a manual job need not be valid in that syntax.
    pub(crate) expression: String,
    /// Whether the job has no schedule, and runs only when it is triggered.
    pub(super) is_manual: bool,
    pub(crate) time_zone: String,
    pub(crate) user: Option<String>,
    /// The text that is passed to the shell, with each `\%` replaced by `%`.
    pub(crate) command: String,
    pub(crate) options: JobOptions,
    /// The number of variable assignments above the job's line. Only these apply to the job.
    pub(super) variable_count: usize,
}

/// An error or a warning about a crontab.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Diagnostic {
    /// The line number, or `None` if the message is about the whole file.
    pub(super) line: Option<usize>,
    /// Says what is wrong, and how to fix it.
    pub(super) message: String,
}

impl Crontab {
    pub(super) fn refused(message: String) -> Self {
        Self { errors: vec![Diagnostic { line: None, message }], ..Self::default() }
    }

    pub(crate) fn variables(&self, entry: &CrontabEntry) -> &[(String, String)] {
        &self.variables[..entry.variable_count]
    }

    /// The variable's value for this job, or `None` if the variable is unset or empty.
    pub(crate) fn variable(&self, entry: &CrontabEntry, name: &str) -> Option<&str> {
        let (_, value) = self.variables(entry).iter().rfind(|(other, _)| other == name)?;
        if value.is_empty() { None } else { Some(value) }
    }
}

impl CrontabEntry {
    /// Builds the library's job. The timeout is left out, because the library would enforce it by dropping the run,
    /// without waiting until the run's processes are dead.
    pub(crate) fn job(&self) -> Job {
        let JobOptions { delivery, overlap, catch_up, retry: (retries, pause), .. } = self.options;

        let job = if self.is_manual {
            Job::on_trigger(&self.name)
        } else {
            Job::cron(&self.name, &self.expression).time_zone(&self.time_zone)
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

    /// Formats the message as `file:line: message`, like a compiler, so that editors can jump to the line.
    pub(crate) fn in_file(&self, file: &Path) -> String {
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        crate::output::escape(&format!("{}{line}: {}", file.display(), self.message))
    }
}
