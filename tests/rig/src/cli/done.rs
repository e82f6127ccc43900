//! Commands that have run to their end.

use std::process::Command;

use serde_json::Value;

/// What a process has left.
#[derive(Debug)]
pub struct Done {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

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

    /// The document on stdout. Durations are replaced by 0.
    #[track_caller]
    pub fn json(&self) -> Value {
        stable(&self.stdout)
    }

    /// The kind of the error on stderr.
    #[track_caller]
    pub fn error_kind(&self) -> String {
        let error = stable(&self.stderr);
        assert_eq!(error["schema"], 1);
        assert!(error["error"]["message"].as_str().is_some_and(|message| !message.is_empty()), "{error}");
        error["error"]["kind"].as_str().unwrap().to_owned()
    }
}

#[track_caller]
pub fn stable(line: &str) -> Value {
    assert_eq!(line.lines().count(), 1, "{line:?}");
    let mut document = serde_json::from_str(line).unwrap();
    without_ages(&mut document);
    document
}

fn without_ages(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_age = ["_ago", "unix_ms", "since_ms", "next_in_ms"].iter().any(|end| name.ends_with(end));
                if is_age && value.is_number() { *value = 0.into() } else { without_ages(value) }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(without_ages),
        _ => {}
    }
}
