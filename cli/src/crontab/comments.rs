//! Tells a job that is commented out from a remark.

use super::time_fields::{self, after_schedule};

/// Words that people write before a job that they comment out.
const MARKERS: [&str; 16] = [
    "broken",
    "deprecated",
    "disable",
    "disabled",
    "fixme",
    "inactive",
    "obsolete",
    "off",
    "old",
    "paused",
    "removed",
    "suspended",
    "temp",
    "tmp",
    "todo",
    "xxx",
];
/// A schedule is looked for only in this many bytes at the start of a comment, which limits the time for a long line.
const MAX_PREFIX_LEN: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommentKind {
    Remark,
    /// A remark that quotes a schedule looks the same.
    PossibleJob,
    Job,
}

impl CommentKind {
    /// `text` is a comment without its leading `#`.
    pub(super) fn of(text: &str, has_user: bool) -> Self {
        if after_schedule(text, has_user).is_some_and(|command| !command.is_empty()) {
            return Self::Job;
        }
        if time_fields::split(text, has_user).is_ok() {
            return Self::PossibleJob;
        }

        let separators = text.match_indices([' ', '\t', '#', ':']).take_while(|(at, _)| *at < MAX_PREFIX_LEN);
        for (at, _) in separators {
            let Some(command) = after_schedule(text[at + 1..].trim_start(), has_user) else { continue };
            if command.is_empty() {
                return Self::Remark;
            }

            let starts_with_path = command.starts_with('/') || command.starts_with("./");
            return if starts_with_path || marks_a_job(&text[..at]) { Self::Job } else { Self::PossibleJob };
        }
        Self::Remark
    }
}

/// Whether the words before a schedule say that a job follows, as in "TODO:" or "disabled by Bob in May".
fn marks_a_job(prefix: &str) -> bool {
    let prefix = prefix.to_lowercase();
    let words: Vec<&str> = prefix.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty()).collect();

    let has_only_markers = !words.is_empty() && words.iter().all(|word| MARKERS.contains(word));
    has_only_markers || words.iter().take(2).any(|word| *word == "disabled")
}
