//! The log for people: one short line for each event, in the words of somebody who runs a command.
//!
//! The library's events speak of callbacks and have fields for machines. The log in JSON keeps both.

use std::fmt::{self, Write};
use std::time::Duration;

use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::{escape, format_duration, in_options};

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
        let Some(text) = fields.line() else { return Ok(()) };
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

    fn text(&mut self, name: &str) -> String {
        self.take(name).unwrap_or_default()
    }

    fn seconds(&mut self, name: &str) -> String {
        format_duration(
            self.text(name).parse().ok().and_then(|time| Duration::try_from_secs_f64(time).ok()).unwrap_or_default(),
        )
    }

    /// The name of the election or lock, and what has happened. `None` for an event that another line covers.
    fn line(mut self) -> Option<String> {
        let subject = self.take("name").or_else(|| self.take("key"));
        let (message, why) = (self.text("message"), self.take("why").map(|why| in_options(&why)));
        let text = match message.as_str() {
            // A follower says for whom it waits, and a leader that it leads.
            "leader changed" => return None,
            "elected" => format!("leading, token {}", self.text("token")),
            "leadership ends" => format!("the term ends after {}: {}", self.seconds("term_seconds"), self.reason()),
            "leadership lost" => format!("the lead is lost after {}: {}", self.seconds("term_seconds"), self.loss(why)),
            "lock lost" => format!("the lock is lost after {}: {}", self.seconds("held_seconds"), self.loss(why)),
            "lease released" if self.has("outcome", "already_gone") => "the lease had already ended".to_owned(),
            "lease released" => "released".to_owned(),
            "lease not released: it ends by expiry" | "lock not released: its lease ends by expiry" => {
                with_last_error("no release was confirmed, so the lease has expired or will expire", why)
            }
            // `cron` logs each of these failures as an error.
            "run ended without success" => return None,
            "occurrences left out" if self.has("reason", "late") => return None,
            "run interrupted; it is tried again" => {
                self.retry("was interrupted, because its leader crashed, stopped or lost the lead")
            }
            "run failed; it is tried again" => self.retry(&format!("failed: {}", why.unwrap_or_default())),
            "the record of a job can't be used; retrying"
                if self.has("kind", "unavailable") || self.has("kind", "throttled") =>
            {
                format!("jobs are waiting for the table: {}", why.unwrap_or_default())
            }
            "shards did not stop in time: return and drop each handle when cancelled" => {
                format!("the commands of {} shards have not stopped in time", self.text("number"))
            }
            "an operator has instructed the election" => self.instruction(why),
            "paused" => "not campaigning".to_owned(),
            "resumed" => "campaigning".to_owned(),
            "a callback failed" | "this is probably not intended" => why.unwrap_or_default(),
            "the store fails; retrying" => {
                format!("requests to the table are failing, retrying: {}", why.unwrap_or_default())
            }
            "the store answers again" => "the table responds again".to_owned(),
            _ => self.with_rest(message, why),
        };
        Some(subject.map_or_else(|| text.clone(), |subject| format!("{subject}: {text}")))
    }

    fn instruction(&mut self, reason: Option<String>) -> String {
        let operator = self.take("by").unwrap_or_else(|| "an operator".to_owned());
        let request = match self.text("instruction").as_str() {
            "pause" => "has paused the election",
            "resume" => "has resumed the election",
            _ => "asks this leader to step down",
        };
        self.with_rest(format!("{operator} {request}"), reason)
    }

    fn retry(&mut self, cause: &str) -> String {
        format!("{}@{} {cause}; it is tried again at {}", self.text("job"), self.text("run"), self.text("until"))
    }

    fn loss(&mut self, last_error: Option<String>) -> String {
        if self.has("reason", "deadline") && last_error.is_none() {
            return format!("{}, but none has failed: was this process frozen or starved of CPU?", self.reason());
        }
        with_last_error(&self.reason(), last_error)
    }

    fn reason(&mut self) -> String {
        match self.text("reason").as_str() {
            "deadline" => "no heartbeat has succeeded in time".to_owned(),
            "work_ended" => "the work has ended".to_owned(),
            "work_failed" => "the work has failed".to_owned(),
            "shut_down" => "this process stops".to_owned(),
            other => other.replace('_', " "),
        }
    }

    fn with_rest(&self, mut text: String, why: Option<String>) -> String {
        text.extend(why.map(|why| format!(": {why}")));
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
