//! Help, and what is wrong with the words of a command line.
//!
//! Examples and tips are added only here, after the parser has given up, so a correct start does not pay for them.

mod env_var_tips;
mod help_pages;
mod help_texts;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command, CommandFactory, Error};

use super::Options;
use crate::output::{LogFormat, report};
use crate::{exit, input};
pub(super) use help_pages::{PROGRAM, example, verb_of, with_usages};
pub(super) use help_texts::{HelpEntry, exit_codes, variables};

/// Options of other verbs, and of `flock`, `consul lock`, `etcdctl` and `timeout`, that people try on a verb, and what does
/// the same here.
const TIPS: &[(&[&str], &[&str], &str)] = &[
    (&["lock"], &["--timeout", "-w", "-t", "--max-wait"], "use `--wait DURATION` to limit the wait for the lock"),
    (&["lock"], &["-n", "--nonblock", "--nb", "--no-wait", "--nowait"], "use `--try` to give up if the lock is held"),
    (&["lock"], &["--limit", "--max", "--semaphore"], "use `--slots NUMBER` to let several commands run at a time"),
    (&["lock", "run", "cron", "serve"], &["--ttl", "--lease-duration"], "use `--lease DURATION`"),
    (&["lock", "run"], &["-c", "--command", "--shell"], "for a line of the shell, write `-- sh -c 'LINE'`"),
    (&["lock", "run"], &["--drain"], "use `--stop-timeout DURATION` for the time that the command may take to stop"),
    (&["pause", "hand-off", "resign", "transfer"], &["--timeout"], "use `--wait DURATION` to limit the wait"),
    (&["serve"], &["--stop-timeout"], "use `--drain DURATION` for the time that your programs may take to stop"),
];

/// Commands of other tools, and what does the same here.
const VERB_TIPS: &[(&[&str], &str)] = &[
    (&["version"], "use `--version`"),
    (&["force-unlock", "force-release", "release", "break"], "`unlock NAME` releases a lock or a term by force"),
    (&["stop"], "`pause NAME` stops the leader's work until you run `resume NAME`; SIGTERM stops a single process"),
];

/// Prints help or the mistake, and returns the exit code. Codes below 122 are those of the command of `run` and `lock`.
pub(crate) fn explain(mut error: Error) -> u8 {
    // Fails for `--help`.
    let words = input::lenient(Options::command()).ignore_errors(true).try_get_matches().ok();
    let verb = words.as_ref().and_then(ArgMatches::subcommand_name).unwrap_or_default();
    let is_help = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand);
    // A wrong value has no usage line, and its parser may have printed a warning that must not come twice.
    if is_help || error.get(ContextKind::Usage).is_some() {
        let explained = if is_help { help_pages::for_help } else { with_usages };
        error = explained(input::lenient(Options::command())).try_get_matches().err().unwrap_or(error);
    }
    drop_far_guesses(&mut error);
    if let Some(tip) = tip(verb, &error).map(str::to_owned).or_else(|| option_of_other_verbs(&error, verb)) {
        // They name the option whose spelling is nearest, whatever it means.
        _ = [ContextKind::SuggestedArg, ContextKind::SuggestedSubcommand, ContextKind::Usage]
            .map(|kind| error.remove(kind));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    if let Some(tip) = env_var_tips::tip(&input::lenient(Options::command()), &error) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    if error.use_stderr() && LogFormat::chosen() == LogFormat::Json {
        report(error.render().to_string().trim_end());
    } else {
        // Nobody may read it.
        _ = error.print();
    }
    match error.exit_code() {
        0 => 0,
        _ if runs_work(verb) => exit::FAILED,
        _ => exit::UNKNOWN,
    }
}

fn runs_work(verb: &str) -> bool {
    matches!(verb, "run" | "lock" | "cron" | "serve")
}

/// The parser suggests the nearest spelling, however far it is, and to pass any unknown option as a value.
fn drop_far_guesses(error: &mut Error) {
    let typed = error.get(ContextKind::InvalidSubcommand).or_else(|| error.get(ContextKind::InvalidArg));
    let typed = typed.map(ToString::to_string).unwrap_or_default();
    for kind in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Suggested] {
        let kept = match error.remove(kind) {
            Some(ContextValue::String(guess)) => is_typo(&typed, &guess).then_some(ContextValue::String(guess)),
            Some(ContextValue::Strings(mut guesses)) => {
                guesses.retain(|guess| is_typo(&typed, guess));
                (!guesses.is_empty()).then_some(ContextValue::Strings(guesses))
            }
            Some(ContextValue::StyledStrs(mut tips)) => {
                tips.retain(|tip| !tip.to_string().starts_with("to pass "));
                (!tips.is_empty()).then_some(ContextValue::StyledStrs(tips))
            }
            other => other,
        };
        if let Some(kept) = kept {
            error.insert(kind, kept);
        }
    }
}

/// Whether `typed` is the beginning of `word`, or differs from it by one letter or by two swapped ones.
fn is_typo(typed: &str, word: &str) -> bool {
    let (mut one, mut other) = (typed.as_bytes(), word.as_bytes());
    while !one.is_empty() && one.first() == other.first() {
        (one, other) = (&one[1..], &other[1..]);
    }
    while !one.is_empty() && one.last() == other.last() {
        (one, other) = (&one[..one.len() - 1], &other[..other.len() - 1]);
    }
    let is_swapped = one.len() == 2 && one.iter().rev().eq(other);
    word.starts_with(typed) || is_swapped || one.len().max(other.len()) <= 1
}

fn tip(verb: &str, error: &Error) -> Option<&'static str> {
    const DASHES: &str = "write `--` before the command that you want to run";
    let runs = matches!(verb, "run" | "lock");
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) {
        let known = VERB_TIPS.iter().find(|(words, _)| verb.is_empty() && words.contains(&word.as_str()));
        return known.map(|(_, tip)| *tip);
    }
    let asks_for_format = |word: &str| !runs_work(verb) && matches!(word, "-o" | "--output" | "--format");
    match (error.kind(), error.get(ContextKind::InvalidArg)?) {
        (ErrorKind::UnknownArgument, ContextValue::String(word)) if asks_for_format(word) => {
            Some("use `--json` for JSON")
        }
        (ErrorKind::MissingRequiredArgument, ContextValue::Strings(missing)) if !runs_work(verb) => {
            missing.iter().any(|word| word == "<NAME>").then_some("`list` shows the names in the table")
        }
        (ErrorKind::UnknownArgument, ContextValue::String(word)) if !word.starts_with('-') => runs.then_some(DASHES),
        (ErrorKind::UnknownArgument, ContextValue::String(word)) => {
            let fits = |verbs: &[&str], options: &[&str]| verbs.contains(&verb) && options.contains(&word.as_str());
            TIPS.iter().find(|(verbs, options, _)| fits(verbs, options)).map(|(.., tip)| *tip)
        }
        // The first word of the command was taken for a second name.
        (ErrorKind::ArgumentConflict, ContextValue::String(word)) if word.contains("NAME") => runs.then_some(DASHES),
        (ErrorKind::MissingRequiredArgument, ContextValue::Strings(missing)) => {
            (runs && missing.iter().any(|word| word.contains("COMMAND"))).then_some(DASHES)
        }
        _ => None,
    }
}

/// For an option that only other verbs have. The parser would suggest the nearest spelling, whatever it means.
fn option_of_other_verbs(error: &Error, verb: &str) -> Option<String> {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };
    let (long, program) = (word.strip_prefix("--")?, Options::command());
    let has_it = |verb: &&Command| verb.get_arguments().any(|it| it.get_long() == Some(long) && !it.is_hide_set());
    let verbs: Vec<_> = program.get_subcommands().filter(has_it).map(Command::get_name).collect();
    // Before its verb, or behind a subcommand, the option is only in the wrong place. The parser says so.
    let is_foreign = !verbs.is_empty() && !verb.is_empty() && !verbs.contains(&verb);
    is_foreign.then(|| format!("only these commands have `{word}`: {}", verbs.join(", ")))
}

#[cfg(test)]
mod tests;
