//! Names the variable behind an option that the parser complains about, although the user has not typed it.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};

/// A tip for the options in this error whose values come from variables.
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
    // The parser writes an option as `--region <REGION>`.
    options.into_iter().filter_map(|option| option.split(' ').next()).collect()
}

fn is_typed(flag: &str) -> bool {
    let mut words = std::env::args_os().take_while(|word| word != "--");
    words.any(|word| word.to_string_lossy().split('=').next() == Some(flag))
}

/// The flag's variable in this command or one below it, if that variable is set.
fn variable_of(command: &Command, flag: &str) -> Option<String> {
    let long = flag.strip_prefix("--")?;
    let option = command.get_arguments().find(|option| option.get_long() == Some(long));
    match option.and_then(Arg::get_env) {
        Some(name) if std::env::var_os(name).is_some() => Some(name.display().to_string()),
        _ => command.get_subcommands().find_map(|verb| variable_of(verb, flag)),
    }
}
