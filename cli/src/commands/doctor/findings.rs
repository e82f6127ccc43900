//! Collects the results of `doctor` and `table check`, prints them, and derives the exit code.

use std::fmt::Write;

use serde::Serialize;

use crate::connect::StoreOptions;
use crate::exit;
use crate::output::{Colour, ErrorText, Output, shell_quote, without_password};

#[derive(Debug, Default, Serialize)]
pub(crate) struct Findings {
    checks: Vec<CheckResult>,
    /// How many of `checks` were handled by `print_new` already.
    #[serde(skip)]
    printed: usize,
    /// The options that select the checked table, each with a leading space. They are appended to suggested commands.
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
    /// An error prevented the check.
    Unknown,
}

impl Findings {
    pub(crate) fn about(store: &StoreOptions) -> Self {
        let unless_default = |value: &str, default: &str| if value == default { None } else { Some(value.to_owned()) };
        let options = [
            ("table", unless_default(&store.table, "locks")),
            ("embedded", store.embedded.as_ref().map(|file| file.display().to_string())),
            ("region", store.region.clone()),
            ("profile", store.profile.clone()),
            ("endpoint-url", store.endpoint_url.as_deref().map(without_password)),
            ("partition-key", unless_default(&store.partition_key, "key")),
            ("sort-key", store.sort_key.clone()),
            ("sort-value", store.sort_value.clone()),
        ];

        let mut table_options = String::new();
        for (option, value) in options {
            if let Some(value) = value {
                _ = write!(table_options, " --{option} {}", shell_quote(&value));
            }
        }
        if store.fence_record {
            table_options.push_str(" --fence-record");
        }
        Self { table_options, ..Self::default() }
    }

    /// Returns a complete `dynamo-elector` command line for the checked table, which users can paste into a shell.
    pub(super) fn command(&self, words: &str) -> String {
        format!("dynamo-elector {words}{}", self.table_options)
    }

    pub(crate) fn ok(&mut self, check: &'static str, what: String) {
        self.checks.push(CheckResult { check, result: CheckStatus::Ok, what, why: None, fix: None, error: None });
    }

    /// Records a problem. `why` explains why it matters, and `fix` is the advice or the command that solves it.
    pub(crate) fn problem(&mut self, check: &'static str, what: String, why: &'static str, fix: String) {
        let result = CheckStatus::Problem;
        self.checks.push(CheckResult { check, result, what, why: Some(why), fix: Some(fix), error: None });
    }

    pub(crate) fn unknown(&mut self, check: &'static str, error: impl Into<ErrorText>) {
        let error: ErrorText = error.into();
        let what = error.message.clone();
        let result = CheckStatus::Unknown;
        self.checks.push(CheckResult { check, result, what, why: None, fix: None, error: Some(error) });
    }

    /// Prints the results that were added since the last call. With `--json` it prints nothing, because `report` then
    /// prints all results as one document.
    pub(super) fn print_new(&mut self, output: Output) -> anyhow::Result<()> {
        let new_checks = &self.checks[self.printed..];
        self.printed = self.checks.len();
        if !output.json {
            for check in new_checks {
                check.print(output)?;
            }
        }
        Ok(())
    }

    /// Prints all results that are not printed yet, and returns the exit code.
    pub(crate) fn report(&mut self, output: Output) -> anyhow::Result<u8> {
        self.print_new(output)?;
        if output.json {
            output.document(self)?;
        }
        Ok(self.exit_code())
    }

    pub(super) fn exit_code(&self) -> u8 {
        let has = |result| self.checks.iter().any(|check| check.result == result);
        if has(CheckStatus::Unknown) {
            exit::UNKNOWN
        } else if has(CheckStatus::Problem) {
            exit::FINDINGS
        } else {
            0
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

        for (title, text) in [("why", self.why), ("fix", self.fix.as_deref())] {
            if let Some(text) = text {
                output.line(&format!("{:19} {title}: {text}", ""))?;
            }
        }
        Ok(())
    }
}
