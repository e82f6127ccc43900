//! The pages of the help: the options of the parser, with usage lines that can be copied, examples and exit codes.

use std::fmt::Write;

use clap::Command;

use super::help_texts::{EXAMPLES, GROUPS, HelpEntry, USAGES, exit_codes, variables};

pub(crate) const PROGRAM: &str = "dynamo-elector";

/// The same parser with the right usage on each page, and no other change.
pub(crate) fn with_usages(command: Command) -> Command {
    let mut command = command.bin_name(PROGRAM);
    // This copies global options into the verbs.
    command.build();
    command.mut_subcommands(|verb| with_usage(verb, None))
}

/// `named_verb`: the verb above this command, if a name stands between the two.
fn with_usage(mut command: Command, named_verb: Option<&str>) -> Command {
    let verb = command.get_name().to_owned();
    // To the parser NAME is optional, because `--name` can take its place.
    let needs_name = command.get_arguments().any(|option| option.get_id() == "named");
    let derived = command.render_usage().to_string();
    let derived = derived.trim_start_matches("Usage: ");
    let usage = match (named_verb, USAGES.iter().find(|(name, _)| *name == verb)) {
        (Some(above), _) => derived.replacen(&format!(" {above} "), &format!(" {above} <NAME> "), 1),
        (None, Some((_, lines))) => {
            lines.iter().map(|line| format!("{PROGRAM} {verb} {line}")).collect::<Vec<_>>().join("\n       ")
        }
        (None, None) if needs_name => derived.replacen("[NAME]", "<NAME>", 1),
        (None, None) => derived.to_owned(),
    };
    command.override_usage(usage).mut_subcommands(|below| with_usage(below, needs_name.then_some(&verb)))
}

/// The whole command line of the example for a path.
pub(crate) fn example(path: &str) -> Option<String> {
    let (_, rest) = EXAMPLES.iter().find(|(name, _)| *name == path)?;
    Some([PROGRAM, verb_of(path), rest].iter().filter(|word| !word.is_empty()).copied().collect::<Vec<_>>().join(" "))
}

pub(crate) fn verb_of(path: &str) -> &str {
    path.split(' ').next().unwrap_or_default()
}

/// Each page begins with an example. Only the first page lists the options of the table, which all verbs have.
pub(super) fn for_help(command: Command) -> Command {
    let command = with_usages(command);
    let mut body = String::new();
    for (heading, verbs) in GROUPS {
        _ = write!(body, "{heading}:\n{}\n\n", list_of(&command, verbs));
    }
    body.push_str("Options:\n{options}");
    let footer = section("Exit codes", &exit_codes(""));
    with_template(command, "", &body).after_help(footer.trim_end().to_owned()).mut_subcommands(|verb| {
        let name = verb.get_name().to_owned();
        page_of(verb, &name)
    })
}

/// These verbs in this order, each with its first sentences.
fn list_of(program: &Command, verbs: &[&str]) -> String {
    let mut only_these = program.clone().help_template("{subcommands}").mut_subcommands(|verb| {
        match verbs.iter().position(|name| *name == verb.get_name()) {
            Some(place) => verb.display_order(place),
            None => verb.hide(true),
        }
    });
    only_these.render_help().to_string().trim_end().to_owned()
}

fn page_of(command: Command, path: &str) -> Command {
    let command = command.mut_args(|option| {
        let is_of_table = option.is_global_set() && option.get_help_heading() == Some("Table");
        if is_of_table { option.hide(true) } else { option }
    });
    let verb = verb_of(path);
    let footer = format!(
        "{}{}`{PROGRAM} --help` lists the shared options, such as --table, --embedded and --lease.",
        section("Environment of commands and hooks", &variables(verb)),
        section("Exit codes", &exit_codes(path)),
    );
    with_template(command, path, "{all-args}").after_help(footer).mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        page_of(below, &path)
    })
}

fn with_template(command: Command, path: &str, body: &str) -> Command {
    let example = example(path).map(|line| format!("Example: {line}\n\n")).unwrap_or_default();
    command
        .help_template(format!("{{about-with-newline}}\n{example}{{usage-heading}} {{usage}}\n\n{body}{{after-help}}"))
}

/// With an empty line behind it. Without entries it is empty.
fn section(heading: &str, entries: &[HelpEntry]) -> String {
    let Some(width) = entries.iter().map(|(name, _)| name.len()).max() else { return String::new() };
    let mut text = format!("{heading}:\n");
    for (name, meaning) in entries {
        _ = writeln!(text, "  {name:width$}  {meaning}");
    }
    text + "\n"
}
