//! The results of commands that have exited.

use std::process::Command;

use serde_json::Value;

/// A JSON field whose name has one of these suffixes holds a value that depends on when the command runs.
const TIME_SUFFIXES: [&str; 4] = ["_ago", "unix_ms", "since_ms", "next_in_ms"];

/// The exit code and the output of a process.
#[derive(Debug)]
pub struct Done {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a command until it exits.
pub fn finish(mut command: Command) -> Done {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Done { code: output.status.code().unwrap(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

impl Done {
    #[track_caller]
    pub fn ok(self) -> Self {
        self.ends_with(0)
    }

    #[track_caller]
    pub fn ends_with(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    /// Parses stdout as JSON, with all timestamps and ages set to 0 by [`stable`].
    #[track_caller]
    pub fn json(&self) -> Value {
        stable(&self.stdout)
    }

    /// The kind of the JSON error on stderr. Fails the test if the error has another schema or no message.
    #[track_caller]
    pub fn error_kind(&self) -> String {
        let document = stable(&self.stderr);
        assert_eq!(document["schema"], 1, "{document}");

        let error = &document["error"];
        let message = error["message"].as_str().unwrap_or_default();
        assert!(!message.is_empty(), "the error has no message: {document}");

        error["kind"].as_str().unwrap().to_owned()
    }
}

/// Parses one line of JSON, and replaces each timestamp and age with 0, so that a test can compare the whole document.
#[track_caller]
pub fn stable(line: &str) -> Value {
    assert_eq!(line.lines().count(), 1, "expected one line of JSON: {line:?}");

    let mut document = serde_json::from_str(line).unwrap();
    set_times_to_zero(&mut document);
    document
}

fn set_times_to_zero(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                let is_time = TIME_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
                if is_time && field.is_number() {
                    *field = 0.into();
                } else {
                    set_times_to_zero(field);
                }
            }
        }
        Value::Array(elements) => {
            for element in elements {
                set_times_to_zero(element);
            }
        }
        _ => {}
    }
}
