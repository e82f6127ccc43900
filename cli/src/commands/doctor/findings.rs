//! What the checks have found.

use serde::Serialize;

use crate::connect::StoreOptions;
use crate::exit;
use crate::output::{Colour, ErrorText, Output, shell_quote};

#[derive(Debug, Default, Serialize)]
pub(crate) struct Findings {
    checks: Vec<CheckResult>,
    #[serde(skip)]
    printed: usize,
    /// What a command needs to reach the same table, with a blank before each word.
    #[serde(skip)]
    table_options: String,
}

#[derive(Debug, Serialize)]
struct CheckResult {
    check: &'static str,
    result: CheckStatus,
    what: String,
    why: Option<&'static str>,
    fix: Option<String>,
    error: Option<ErrorText>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum CheckStatus {
    Ok,
    Problem,
    /// The check could not be made.
    Unknown,
}

impl Findings {
    pub(crate) fn about(store: &StoreOptions) -> Self {
        let usual = |value: &str, default| Some(value.to_owned()).filter(|value| value != default);
        let options = [
            ("table", usual(&store.table, "locks")),
            ("embedded", store.embedded.as_ref().map(|file| file.display().to_string())),
            ("region", store.region.clone()),
            ("profile", store.profile.clone()),
            ("endpoint-url", store.endpoint_url.clone()),
            ("partition-key", usual(&store.partition_key, "key")),
            ("sort-key", store.sort_key.clone()),
            ("sort-value", store.sort_value.clone()),
        ];
        let words =
            options.into_iter().filter_map(|(option, value)| Some(format!(" --{option} {}", shell_quote(&value?))));
        let table_options = words.chain(store.fence_record.then(|| " --fence-record".to_owned())).collect();
        Self { table_options, ..Self::default() }
    }

    /// A command line of this program for the table that was checked, which people can paste as it is.
    pub(super) fn command(&self, words: &str) -> String {
        format!("dynamo-elector {words}{}", self.table_options)
    }

    pub(crate) fn ok(&mut self, check: &'static str, what: String) {
        self.checks.push(CheckResult { check, result: CheckStatus::Ok, what, why: None, fix: None, error: None });
    }

    /// `fix` is the command that helps, if there is one.
    pub(crate) fn problem(&mut self, check: &'static str, what: String, why: &'static str, fix: String) {
        let (why, fix) = (Some(why), Some(fix));
        self.checks.push(CheckResult { check, result: CheckStatus::Problem, what, why, fix, error: None });
    }

    pub(crate) fn unknown(&mut self, check: &'static str, error: impl Into<ErrorText>) {
        let error: ErrorText = error.into();
        let (what, error) = (error.message.clone(), Some(error));
        self.checks.push(CheckResult { check, result: CheckStatus::Unknown, what, why: None, fix: None, error });
    }

    /// Prints what was found since the last call, unless one document is to have it all.
    pub(super) fn print_new(&mut self, output: Output) -> anyhow::Result<()> {
        let from = std::mem::replace(&mut self.printed, self.checks.len());
        self.checks[from..].iter().filter(|_| !output.json).try_for_each(|check| check.print(output))
    }

    /// Prints the rest, and returns the exit code.
    pub(crate) fn report(&mut self, output: Output) -> anyhow::Result<u8> {
        self.print_new(output)?;
        if output.json {
            output.document(self)?;
        }
        Ok(self.code())
    }

    pub(super) fn code(&self) -> u8 {
        let has = |result| self.checks.iter().any(|check| check.result == result);
        match () {
            () if has(CheckStatus::Unknown) => exit::UNKNOWN,
            () if has(CheckStatus::Problem) => exit::FINDINGS,
            () => 0,
        }
    }
}

impl CheckResult {
    fn print(&self, output: Output) -> anyhow::Result<()> {
        let (mark, colour) = match self.result {
            CheckStatus::Ok => ("ok     ", Colour::Green),
            CheckStatus::Problem => ("problem", Colour::Red),
            CheckStatus::Unknown => ("unknown", Colour::Yellow),
        };
        output.marked_line(mark, colour, &format!("{:11} {}", self.check, self.what))?;
        let details = [("why", self.why), ("fix", self.fix.as_deref())];
        let details = details.into_iter().filter_map(|(title, text)| Some((title, text?)));
        details.into_iter().try_for_each(|(title, text)| output.line(&format!("{:19} {title}: {text}", "")))
    }
}
