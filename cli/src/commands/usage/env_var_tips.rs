//! If a parse error is about an option that the user has not typed, names the environment variable that has set it.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};

/// Returns a tip that names the environment variable of each option in `error` that is not on the command line.
pub(super) fn tip(program: &Command, error: &Error) -> Option<String> {
    if !matches!(error.kind(), ErrorKind::ArgumentConflict | ErrorKind::InvalidValue | ErrorKind::ValueValidation) {
        return None;
    }

    let mut sources = Vec::new();
    for flag in flags_in(error) {
        if !is_typed(flag)
            && let Some(variable) = variable_of(program, flag)
        {
            sources.push(format!("{flag} comes from the environment variable {variable}"));
        }
    }
    if sources.is_empty() { None } else { Some(sources.join(", and ")) }
}

fn flags_in(error: &Error) -> Vec<&str> {
    let mut options = Vec::new();
    for kind in [ContextKind::InvalidArg, ContextKind::PriorArg] {
        match error.get(kind) {
            Some(ContextValue::String(option)) => options.push(option),
            Some(ContextValue::Strings(several)) => options.extend(several),
            _ => {}
        }
    }
    // clap formats an option as `--region <REGION>`, so keep only the first word.
    options.into_iter().filter_map(|option| option.split(' ').next()).collect()
}

fn is_typed(flag: &str) -> bool {
    let mut words = std::env::args_os().take_while(|word| word != "--");
    words.any(|word| word.to_string_lossy().split('=').next() == Some(flag))
}

/// Finds the environment variable for `flag` in `command` or its subcommands. Returns it only if it is set.
fn variable_of(command: &Command, flag: &str) -> Option<String> {
    let long = flag.strip_prefix("--")?;
    let option = command.get_arguments().find(|option| option.get_long() == Some(long));
    match option.and_then(Arg::get_env) {
        Some(name) if std::env::var_os(name).is_some() => Some(name.display().to_string()),
        _ => command.get_subcommands().find_map(|verb| variable_of(verb, flag)),
    }
}
