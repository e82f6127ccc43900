//! Prints the help, and explains mistakes in the command line.
//!
//! Examples and tips are added only after parsing has failed or help was requested, so they don't slow down a normal
//! start.

mod env_var_tips;
mod help_pages;
mod help_texts;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command, CommandFactory, Error};

use super::Options;
use crate::output::{LogFormat, report, without_password};
use crate::supervisor::program_name;
use crate::{exit, input};
pub(super) use help_pages::{PROGRAM, example, verb_of, with_usages};
pub(super) use help_texts::{HelpEntry, exit_codes, variables};

/// Tips for options that users may know from other verbs, or from `flock`, `consul lock`, `etcdctl` and `timeout`.
///
/// Each entry has the verbs that it applies to, the unknown options, and the tip that names the equivalent option.
const OPTION_TIPS: &[(&[&str], &[&str], &str)] = &[
    (&["lock"], &["--timeout", "-w", "-t", "--max-wait"], "use `--wait DURATION` to limit the wait for the lock"),
    (&["lock"], &["-n", "--nonblock", "--nb", "--no-wait", "--nowait"], "use `--try` to give up if the lock is held"),
    (&["lock"], &["--limit", "--max", "--semaphore"], "use `--slots NUMBER` to let several commands run at a time"),
    (&["lock", "run", "cron", "serve"], &["--ttl", "--lease-duration"], "use `--lease DURATION`"),
    (&["lock", "run"], &["-c", "--command", "--shell"], "for a line of the shell, write `-- sh -c 'LINE'`"),
    (&["lock", "run"], &["--drain"], "use `--stop-timeout DURATION` for the time that the command may take to stop"),
    (&["pause", "hand-off", "resign", "transfer"], &["--timeout"], "use `--wait DURATION` to limit the wait"),
    (&["jobs"], &["--wait"], "use `--timeout DURATION` to limit a wait, and `trigger JOB --wait` to wait for a run"),
    (&["serve"], &["--stop-timeout"], "use `--drain DURATION` for the time that your programs may take to stop"),
];

/// Tips for verbs that users may know from other tools. Each entry has the unknown verbs, and the tip.
const VERB_TIPS: &[(&[&str], &str)] = &[
    (&["version"], "use `--version`"),
    (&["force-unlock", "force-release", "release", "break"], "`unlock NAME` releases a lock or a term by force"),
    (&["stop"], "`pause NAME` stops the leader's work until you run `resume NAME`; SIGTERM stops a single process"),
];

/// Prints the help or the parse error, and returns the exit code.
///
/// Verbs that run work exit with [`exit::FAILED`], because `run` and `lock` reserve the codes below 122 for their
/// command.
pub(crate) fn explain(mut error: Error) -> u8 {
    // Parse again, ignoring errors, to find the verb. With `--help` this fails too, and the verb stays empty.
    let matches = input::lenient(Options::command()).ignore_errors(true).try_get_matches().ok();
    let verb = matches.as_ref().and_then(ArgMatches::subcommand_name).unwrap_or_default();

    // Parse again with the full help texts, so that the error contains them. An invalid value is not parsed again: its
    // error has no usage line, and its value parser might print a warning a second time.
    let is_help = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand);
    if is_help || error.get(ContextKind::Usage).is_some() {
        let add_texts = if is_help { help_pages::with_full_help } else { with_usages };
        error = add_texts(input::lenient(Options::command())).try_get_matches().err().unwrap_or(error);
    }

    drop_unlikely_suggestions(&mut error);
    let tip = known_mistake_tip(verb, &error).map(str::to_owned).or_else(|| wrong_verb_tip(&error, verb));
    if let Some(tip) = tip {
        // The tip replaces clap's suggestions, which name the most similar spelling regardless of its meaning.
        for kind in [ContextKind::SuggestedArg, ContextKind::SuggestedSubcommand, ContextKind::Usage] {
            error.remove(kind);
        }
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    if let Some(tip) = env_var_tips::tip(&input::lenient(Options::command()), &error) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    hide_secrets(&mut error);
    if error.use_stderr() && LogFormat::chosen() == LogFormat::Json {
        report(error.render().to_string().trim_end());
    } else {
        // A failed write is ignored, because the reader may have closed the pipe.
        _ = error.print();
    }

    match error.exit_code() {
        0 => 0,
        _ if runs_work(verb) => exit::FAILED,
        _ => exit::UNKNOWN,
    }
}

/// Shortens the words that `error` quotes if they may contain a secret, because the error may end up in a service's log.
fn hide_secrets(error: &mut Error) {
    let Some(argument) = error.get(ContextKind::InvalidArg).map(ToString::to_string) else { return };

    if error.kind() == ErrorKind::UnknownArgument {
        // The argument is usually the beginning of a command that lacks its `--`.
        error.insert(ContextKind::InvalidArg, ContextValue::String(program_name(argument.as_ref())));
    } else if argument.ends_with("<URL>")
        && let Some(url) = error.get(ContextKind::InvalidValue).map(ToString::to_string)
    {
        error.insert(ContextKind::InvalidValue, ContextValue::String(without_password(&url)));
    }
}

fn runs_work(verb: &str) -> bool {
    matches!(verb, "run" | "lock" | "cron" | "serve")
}

/// Keeps only those of clap's suggestions that correct a likely typo. By itself, clap also suggests distant spellings,
/// and advises users to pass any unknown option as a value.
fn drop_unlikely_suggestions(error: &mut Error) {
    let typed = error.get(ContextKind::InvalidSubcommand).or_else(|| error.get(ContextKind::InvalidArg));
    let typed = typed.map(ToString::to_string).unwrap_or_default();

    for kind in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Suggested] {
        let Some(mut suggestion) = error.remove(kind) else { continue };
        let is_useful = match &mut suggestion {
            ContextValue::String(guess) => is_typo(&typed, guess),
            ContextValue::Strings(guesses) => {
                guesses.retain(|guess| is_typo(&typed, guess));
                !guesses.is_empty()
            }
            ContextValue::StyledStrs(tips) => {
                tips.retain(|tip| !tip.to_string().starts_with("to pass "));
                !tips.is_empty()
            }
            _ => true,
        };
        if is_useful {
            error.insert(kind, suggestion);
        }
    }
}

/// Whether `typed` is a prefix of `word`, or differs from `word` by one letter or by two swapped letters.
fn is_typo(typed: &str, word: &str) -> bool {
    // Strip the common prefix and the common suffix, so that only the difference remains.
    let mut typed_rest = typed.as_bytes();
    let mut word_rest = word.as_bytes();
    while !typed_rest.is_empty() && typed_rest.first() == word_rest.first() {
        typed_rest = &typed_rest[1..];
        word_rest = &word_rest[1..];
    }
    while !typed_rest.is_empty() && typed_rest.last() == word_rest.last() {
        typed_rest = &typed_rest[..typed_rest.len() - 1];
        word_rest = &word_rest[..word_rest.len() - 1];
    }

    let is_swapped = typed_rest.len() == 2 && typed_rest.iter().rev().eq(word_rest);
    let differs_by_one_letter = typed_rest.len() <= 1 && word_rest.len() <= 1;
    word.starts_with(typed) || is_swapped || differs_by_one_letter
}

fn known_mistake_tip(verb: &str, error: &Error) -> Option<&'static str> {
    const MISSING_DASHES: &str = "write `--` before the command that you want to run";

    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) {
        let known = VERB_TIPS.iter().find(|(words, _)| verb.is_empty() && words.contains(&word.as_str()));
        return known.map(|(_, tip)| *tip);
    }

    let takes_command = matches!(verb, "run" | "lock");
    let asks_for_format = |word: &str| !runs_work(verb) && matches!(word, "-o" | "--output" | "--format");
    match (error.kind(), error.get(ContextKind::InvalidArg)?) {
        (ErrorKind::UnknownArgument, ContextValue::String(word)) if asks_for_format(word) => {
            Some("use `--json` for JSON")
        }
        (ErrorKind::UnknownArgument, ContextValue::String(word)) if word.starts_with('-') => {
            let applies = |verbs: &[&str], options: &[&str]| verbs.contains(&verb) && options.contains(&word.as_str());
            OPTION_TIPS.iter().find(|(verbs, options, _)| applies(verbs, options)).map(|(.., tip)| *tip)
        }
        (ErrorKind::UnknownArgument, ContextValue::String(_)) if takes_command => Some(MISSING_DASHES),
        // Without `--`, clap takes the first word of the user's command for a second NAME.
        (ErrorKind::ArgumentConflict, ContextValue::String(word)) if takes_command && word.contains("NAME") => {
            Some(MISSING_DASHES)
        }
        (ErrorKind::MissingRequiredArgument, ContextValue::Strings(missing)) => {
            if !runs_work(verb) && missing.iter().any(|word| word == "<NAME>") {
                Some("`list` shows the names in the table")
            } else if takes_command && missing.iter().any(|word| word.contains("COMMAND")) {
                Some(MISSING_DASHES)
            } else {
                None
            }
        }
        _ => None,
    }
}

/// If the unknown option stands before its verb, or exists only on other verbs, returns a tip that says so.
fn wrong_verb_tip(error: &Error, verb: &str) -> Option<String> {
    if error.kind() != ErrorKind::UnknownArgument {
        return None;
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else { return None };
    let long = word.strip_prefix("--")?;

    let program = Options::command();
    let has_option =
        |verb: &&Command| verb.get_arguments().any(|option| option.get_long() == Some(long) && !option.is_hide_set());
    let mut verbs = Vec::new();
    for command in program.get_subcommands() {
        let name = command.get_name();
        if has_option(&command) {
            verbs.push(name.to_owned());
        } else {
            let subcommands = command.get_subcommands().filter(has_option);
            verbs.extend(subcommands.map(|subcommand| format!("{name} {}", subcommand.get_name())));
        }
    }

    // An option that stands after a subcommand of its verb is only misplaced. clap explains that.
    if verbs.is_empty() || verbs.iter().any(|other| other == verb) {
        return None;
    }
    if verb.is_empty() {
        return Some(format!("write `{word}` after the name of the command"));
    }
    Some(format!("only these commands have `{word}`: {}", verbs.join(", ")))
}

#[cfg(test)]
mod tests;
