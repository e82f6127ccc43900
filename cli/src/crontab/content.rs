//! What a crontab says, and what is wrong with it.

use std::collections::BTreeMap;
use std::path::Path;

use dynamo_elector::schedule::Job;
use serde::Serialize;

use super::options::JobOptions;
use crate::supervisor::User;

#[derive(Debug, Default)]
pub(crate) struct Crontab {
    pub(crate) entries: Vec<Entry>,
    /// In the order of the file. A name may recur.
    pub(super) variables: Vec<(String, String)>,
    /// Those of the user column, as this machine knows them.
    pub(crate) users: BTreeMap<String, User>,
    /// Of jobs and variables. Comments and layout do not count.
    pub(crate) digest: String,
    /// Any of them refuses the whole file.
    pub(crate) errors: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
}

/// The line of one job.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) line: usize,
    pub(crate) name: String,
    /// As [`Job::cron`] reads it.
    pub(crate) expression: String,
    pub(crate) time_zone: String,
    pub(crate) user: Option<String>,
    /// As the shell gets it.
    pub(crate) command: String,
    pub(crate) options: JobOptions,
    /// How many variables stand above it.
    pub(super) variables: usize,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    /// `None` for the whole file.
    pub(super) line: Option<usize>,
    /// The cause, and the remedy.
    pub(super) message: String,
}

impl Crontab {
    pub(super) fn refused(message: String) -> Self {
        Self { errors: vec![Finding { line: None, message }], ..Self::default() }
    }

    pub(crate) fn variables(&self, entry: &Entry) -> &[(String, String)] {
        &self.variables[..entry.variables]
    }

    /// `None` if it is empty.
    pub(crate) fn variable(&self, entry: &Entry, name: &str) -> Option<&str> {
        let (_, value) = self.variables(entry).iter().rfind(|(other, _)| other == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }
}

impl Entry {
    /// Without the timeout: the library would drop the run, and not wait until its processes are dead.
    pub(crate) fn job(&self) -> Job {
        let JobOptions { delivery, overlap, catch_up, retry: (retries, pause), .. } = self.options;
        let job = Job::cron(&self.name, &self.expression).time_zone(&self.time_zone);
        job.delivery(delivery).overlap(overlap).catch_up(catch_up).retry(retries, pause)
    }
}

impl Finding {
    pub(super) fn at(line: usize, message: impl Into<String>) -> Self {
        Self { line: Some(line), message: message.into() }
    }

    /// As compilers print it, so that editors find the line.
    pub(crate) fn in_file(&self, file: &Path) -> String {
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        crate::output::escape(&format!("{}{line}: {}", file.display(), self.message))
    }
}
