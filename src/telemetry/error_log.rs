//! Logs errors, which must show even in a program that has not set up any logging.

use std::fmt::{Display, Write as _};
use std::io::Write as _;

use tracing::subscriber::NoSubscriber;

use crate::store::breaks_a_line;

/// Emits an error event, or prints it on stderr if there is no subscriber. Fields after a `;` are not printed.
///
/// A subscriber of our own could not do the printing: once any subscriber has been set, even for one thread, `tracing`
/// stops forwarding events to the crate `log` in the whole process.
macro_rules! log_error {
    (target: $target:expr, $message:literal, $($field:ident = $value:expr),+ $(; $detail:ident)? $(,)?) => {{
        tracing::error!(target: $target, $($field = $value,)+ $($detail,)? $message);
        $crate::telemetry::error_log::print_without_subscriber($message, &[$((stringify!($field), &$value)),+]);
    }};
    (name: $name:literal, $message:literal, $($field:ident = $value:expr),+ $(,)?) => {{
        tracing::error!(name: $name, $($field = $value,)+ $message);
        $crate::telemetry::error_log::print_without_subscriber($message, &[$((stringify!($field), &$value)),+]);
    }};
    ($message:literal, $($fields:tt)+) => {
        log_error!(target: module_path!(), $message, $($fields)+)
    };
}
pub(super) use log_error;

/// Prints one line on stderr, unless this thread has a subscriber. It blocks while nobody reads stderr.
pub(super) fn print_without_subscriber(message: &str, fields: &[(&str, &dyn Display)]) {
    let has_subscriber = tracing::dispatcher::get_default(|dispatcher| !dispatcher.is::<NoSubscriber>());
    if has_subscriber {
        return;
    }

    let mut text = format!("dynamo-elector: {message}:");
    for (name, value) in fields {
        _ = write!(text, " {name}={value}");
    }

    let mut line = String::new();
    for character in text.chars() {
        if breaks_a_line(character) {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line.push('\n');

    // `eprint!` would panic if stderr is a closed pipe.
    _ = std::io::stderr().write_all(line.as_bytes());
}
