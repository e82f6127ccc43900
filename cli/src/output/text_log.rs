//! The text log format: one short line for each event, worded for a user of the command line.
//!
//! The library's events mention Rust callbacks and carry fields for programs, so this module rewords the common events,
//! which it knows by their names. The JSON log keeps the original messages and fields.

use std::fmt::{self, Write};
use std::time::Duration;

use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::{escape, format_duration, reword_for_cli};

#[derive(Debug)]
pub(crate) struct TextLogFormatter;

impl<S, N> FormatEvent<S, N> for TextLogFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut line: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = EventFields::default();
        event.record(&mut fields);
        let Some(text) = fields.into_line(event.metadata().name()) else { return Ok(()) };
        writeln!(line, "{:.3} {:>5} {}", jiff::Timestamp::now(), event.metadata().level(), escape(&text))
    }
}

#[derive(Debug, Default)]
struct EventFields(Vec<(&'static str, String)>);

impl Visit for EventFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.push((field.name(), value.to_owned()));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.push((field.name(), format!("{value:?}")));
    }
}

impl EventFields {
    fn take(&mut self, name: &str) -> Option<String> {
        let index = self.0.iter().position(|(field, _)| *field == name)?;
        Some(self.0.remove(index).1)
    }

    fn has(&self, name: &str, value: &str) -> bool {
        self.0.iter().any(|field| field.0 == name && field.1 == value)
    }

    fn take_text(&mut self, name: &str) -> String {
        self.take(name).unwrap_or_default()
    }

    /// Removes a field that holds a number of seconds, and formats it as a duration.
    fn take_duration(&mut self, name: &str) -> String {
        let seconds = self.take_text(name).parse().ok();
        let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        format_duration(duration.unwrap_or_default())
    }

    /// Formats the event as "NAME: what happened". Returns `None` for an event that another log line covers already.
    fn into_line(mut self, event_name: &str) -> Option<String> {
        let subject = self.take("name").or_else(|| self.take("key"));
        let message = self.take_text("message");
        let why = self.take("why").map(|why| reword_for_cli(&why));

        let text = match event_name {
            // This event is redundant: a follower logs which leader it waits for, and a leader logs that it leads.
            "leader_changed" => return None,
            "elected" => format!("leading, token {}", self.take_text("token")),
            "term_ended" => {
                format!("the term ends after {}: {}", self.take_duration("term_seconds"), self.end_reason())
            }
            "term_lost" => {
                format!("the lead is lost after {}: {}", self.take_duration("term_seconds"), self.loss_reason(why))
            }
            "term_released_by_force" => format!(
                "the term of {} was released by force, as by `unlock`; if that process is alive, its work overlaps with \
                 the next term until it notices",
                self.take_text("leader")
            ),
            "lock_lost" => {
                format!("the lock is lost after {}: {}", self.take_duration("held_seconds"), self.loss_reason(why))
            }
            "lease_released" if self.has("outcome", "already_gone") => "the lease had already ended".to_owned(),
            "lease_released" => "released".to_owned(),
            "release_unconfirmed" => {
                with_last_error("no release was confirmed, so the lease has expired or will expire", why)
            }
            // This event is redundant, because `cron` logs an error of its own for missed runs.
            "occurrences_missed" if self.has("reason", "late") => return None,
            "run_put_back" => {
                format!(
                    "{}@{} is put back: its command had not started yet",
                    self.take_text("job"),
                    self.take_text("run")
                )
            }
            "interrupted_run_retried" => {
                self.describe_retry("was interrupted, because its leader crashed, stopped or lost the lead")
            }
            "failed_run_retried" => self.describe_retry(&format!("failed: {}", why.unwrap_or_default())),
            "job_request_failed" => {
                format!("jobs are waiting for the table: {}", why.unwrap_or_default())
            }
            "shards_dropped" => {
                format!("the commands of {} shards have not stopped in time", self.take_text("number"))
            }
            "instructed" => self.describe_instruction(why),
            "paused" => "not campaigning".to_owned(),
            "resumed" => "campaigning".to_owned(),
            "callback_failed" | "advice" => why.unwrap_or_default(),
            "store_failed" => {
                format!("requests to the table are failing, retrying: {}", why.unwrap_or_default())
            }
            "store_recovered" => "the table responds again".to_owned(),
            _ => self.with_remaining_fields(message, why),
        };

        match subject {
            Some(subject) => Some(format!("{subject}: {text}")),
            None => Some(text),
        }
    }

    fn describe_instruction(&mut self, reason: Option<String>) -> String {
        let operator = self.take("by").unwrap_or_else(|| "an operator".to_owned());
        let text = match self.take_text("instruction").as_str() {
            "pause" => format!("{operator} has paused the election"),
            "resume" => format!("the election is resumed, so the pause by {} has ended", self.take_text("paused_by")),
            _ => format!("{operator} asks this leader to step down"),
        };
        self.with_remaining_fields(text, reason)
    }

    fn describe_retry(&mut self, cause: &str) -> String {
        let job = self.take_text("job");
        let run = self.take_text("run");
        let retry_at = self.take_text("until");
        format!("{job}@{run} {cause}; it is tried again at {retry_at}")
    }

    fn loss_reason(&mut self, last_error: Option<String>) -> String {
        if self.has("reason", "deadline") && last_error.is_none() {
            return format!("{}, but none has failed: was this process frozen or starved of CPU?", self.end_reason());
        }
        with_last_error(&self.end_reason(), last_error)
    }

    fn end_reason(&mut self) -> String {
        match self.take_text("reason").as_str() {
            "deadline" => "no heartbeat has succeeded in time".to_owned(),
            "work_ended" => "the work has ended".to_owned(),
            "work_failed" => "the work has failed".to_owned(),
            "shut_down" => "this process stops".to_owned(),
            other => other.replace('_', " "),
        }
    }

    fn with_remaining_fields(&self, mut text: String, why: Option<String>) -> String {
        if let Some(why) = why {
            _ = write!(text, ": {why}");
        }
        for (field, value) in &self.0 {
            _ = write!(text, " {field}={value}");
        }
        text
    }
}

fn with_last_error(text: &str, last_error: Option<String>) -> String {
    match last_error {
        Some(error) => format!("{text}; last error: {error}"),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// The text of each string literal in `code`.
    fn literals(code: &str) -> impl Iterator<Item = &str> {
        code.split('"').skip(1).step_by(2)
    }

    #[test]
    fn reworded_events_are_those_that_the_library_names() {
        let (_, arms) = include_str!("text_log.rs").split_once("match event_name {").unwrap();
        let (arms, _) = arms.split_once(" _ => ").unwrap();
        let patterns = arms.lines().filter_map(|line| line.split_once(" => ")).map(|(pattern, _)| pattern);
        let without_guards = patterns.filter_map(|pattern| pattern.split(" if ").next());
        let reworded: BTreeSet<&str> = without_guards.flat_map(literals).collect();

        let events = include_str!("../../../src/telemetry/trace.rs").split("name: \"").skip(1);
        let named: BTreeSet<&str> = events.filter_map(|event| event.split('"').next()).collect();

        assert!(!reworded.is_empty());
        assert_eq!(reworded, named);
    }
}
