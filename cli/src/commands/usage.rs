//! Help, and what is wrong with the words of a command line.
//!
//! Examples and tips are added only here, after the parser has given up, so a correct start does not pay for them.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command, CommandFactory, Error};

use super::Options;
use crate::output::{LogFormat, report};
use crate::{exit, input};

/// The arguments of an example for each verb. The verbs below one have its example.
const EXAMPLES: &[(&str, &str)] = &[
    ("", "run nightly-billing -- ./worker"),
    ("run", "run nightly-billing -- ./worker"),
    ("lock", "lock deploy --wait 10m -- ./deploy.sh"),
    ("cron", "cron --name nightly-billing /etc/app/crontab"),
    ("serve", "serve --for-clients billing --listen unix:/run/elector.sock"),
    ("status", "status nightly-billing"),
    ("history", "history nightly-billing"),
    ("list", "list 'customer/*'"),
    ("watch", "watch nightly-billing"),
    ("is-leader", "is-leader nightly-billing --owner web-1"),
    ("ui", "ui --listen 127.0.0.1:4041"),
    ("top", "top 'orders/*'"),
    ("hand-off", "hand-off nightly-billing --reason upgrade"),
    ("resign", "resign nightly-billing"),
    ("transfer", "transfer nightly-billing --to web-3"),
    ("pause", "pause nightly-billing --reason maintenance"),
    ("resume", "resume nightly-billing"),
    ("unlock", "unlock deploy --fencing-token 7"),
    ("repair", "repair deploy"),
    ("retire", "retire old-billing"),
    ("jobs", "jobs nightly-billing trigger invoices"),
    ("shards", "shards orders status"),
    ("table", "table create --table locks"),
    ("doctor", "doctor nightly-billing --self-test"),
    ("completions", "completions bash"),
    ("man", "man --write-to /usr/local/share/man/man1"),
];

/// Options of `flock`, `consul lock`, `etcdctl` and `timeout` that people try on a verb, and what does the same here.
const TIPS: &[(&[&str], &[&str], &str)] = &[
    (&["lock"], &["--timeout", "-w", "-t", "--max-wait"], "use `--wait DURATION` to limit the wait for the lock"),
    (&["lock"], &["-n", "--nonblock", "--nb", "--no-wait", "--nowait"], "use `--try` to give up if the lock is held"),
    (&["lock"], &["--limit", "--max", "--semaphore"], "use `--slots NUMBER` to let several commands run at a time"),
    (&["lock", "run", "cron", "serve"], &["--ttl", "--lease-duration"], "use `--lease DURATION`"),
    (&["lock", "run"], &["-c", "--command", "--shell"], "for a line of the shell, write `-- sh -c 'LINE'`"),
];

/// Prints help or the mistake, and returns the exit code. Codes below 122 are those of the command of `run` and `lock`.
pub(crate) fn explain(mut error: Error) -> u8 {
    // Fails for `--help`.
    let words = input::lenient(Options::command()).ignore_errors(true).try_get_matches().ok();
    let verb = words.as_ref().and_then(ArgMatches::subcommand_name).unwrap_or_default();
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand) {
        error = for_help(input::lenient(Options::command())).try_get_matches().err().unwrap_or(error);
    } else if let Some(tip) = tip(verb, &error) {
        // They name the option whose spelling is nearest, whatever it means.
        _ = [ContextKind::SuggestedArg, ContextKind::Usage].map(|kind| error.remove(kind));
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
        _ if matches!(verb, "run" | "lock" | "cron" | "serve") => exit::FAILED,
        _ => exit::UNKNOWN,
    }
}

fn tip(verb: &str, error: &Error) -> Option<&'static str> {
    const DASHES: &str = "write `--` before the command that you want to run";
    let runs = matches!(verb, "run" | "lock");
    match (error.kind(), error.get(ContextKind::InvalidArg)?) {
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

/// Each page begins with an example. Only the first page lists the options of the table, which all verbs have.
fn for_help(mut command: Command) -> Command {
    // This copies global options into the verbs.
    command.build();
    with_example(command, "").mut_subcommands(|verb| {
        let name = verb.get_name().to_owned();
        page_of_verb(verb, &name)
    })
}

fn page_of_verb(command: Command, verb: &str) -> Command {
    let command = command.mut_args(|option| {
        let is_of_table = option.is_global_set() && option.get_help_heading() == Some("Table");
        if is_of_table { option.hide(true) } else { option }
    });
    with_example(command, verb)
        .after_help("`dynamo-elector --help` has the options of the table, such as --table, --embedded and --lease.")
        .mut_subcommands(|below| page_of_verb(below, verb))
}

fn with_example(command: Command, verb: &str) -> Command {
    let Some((_, example)) = EXAMPLES.iter().find(|(name, _)| *name == verb) else { return command };
    let template = "{usage-heading} {usage}\n\n{all-args}{after-help}";
    command.help_template(format!("{{about-with-newline}}\nExample: dynamo-elector {example}\n\n{template}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_verb_has_an_example_that_parses() {
        for verb in Options::command().get_subcommands().map(Command::get_name) {
            let (_, example) = EXAMPLES.iter().find(|(name, _)| *name == verb).expect(verb);
            let words = example.split(' ').map(|word| word.trim_matches('\''));
            let parsed = Options::command().try_get_matches_from(std::iter::once("dynamo-elector").chain(words));
            assert_eq!(parsed.unwrap().subcommand_name(), Some(verb));
        }
    }
}
