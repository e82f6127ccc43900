//! Builds the help pages. It adds examples, exit codes and usage lines that users can copy to clap's lists of options.

use std::fmt::Write;

use clap::Command;

use super::help_texts::{EXAMPLES, GROUPS, HelpEntry, USAGES, exit_codes, variables};

pub(crate) const PROGRAM: &str = "dynamo-elector";

/// Corrects the usage line of each verb and subcommand. The returned parser accepts the same arguments as `command`.
pub(crate) fn with_usages(command: Command) -> Command {
    let mut command = command.bin_name(PROGRAM);
    // Building copies the global options into each verb, so that the derived usage lines account for them.
    command.build();
    command.mut_subcommands(|verb| with_usage(verb, None))
}

/// `parent_with_name` is the parent verb, if that verb takes a NAME before this subcommand, as in `jobs NAME list`.
fn with_usage(mut command: Command, parent_with_name: Option<&str>) -> Command {
    let verb = command.get_name().to_owned();
    // clap shows NAME as optional, because `--name` can take its place. The usage line shows it as required.
    let needs_name = command.get_arguments().any(|option| option.get_id() == "named");
    let derived = command.render_usage().to_string();
    let derived = derived.trim_start_matches("Usage: ");

    let usage = if let Some(parent) = parent_with_name {
        derived.replacen(&format!(" {parent} "), &format!(" {parent} <NAME> "), 1)
    } else if let Some((_, lines)) = USAGES.iter().find(|(name, _)| *name == verb) {
        let lines: Vec<_> = lines.iter().map(|line| format!("{PROGRAM} {verb} {line}")).collect();
        lines.join("\n       ")
    } else if needs_name {
        derived.replacen("[NAME]", "<NAME>", 1)
    } else {
        derived.to_owned()
    };

    let verb_with_name = if needs_name { Some(verb.as_str()) } else { None };
    command.override_usage(usage).mut_subcommands(|subcommand| with_usage(subcommand, verb_with_name))
}

/// The complete example command line for `path`, which is a verb, or a verb and its subcommand.
pub(crate) fn example(path: &str) -> Option<String> {
    let (_, arguments) = EXAMPLES.iter().find(|(name, _)| *name == path)?;
    let words: Vec<_> = [PROGRAM, verb_of(path), arguments].into_iter().filter(|word| !word.is_empty()).collect();
    Some(words.join(" "))
}

pub(crate) fn verb_of(path: &str) -> &str {
    path.split(' ').next().unwrap_or_default()
}

/// Adds examples, usage lines, environment variables and exit codes to all help pages.
pub(super) fn with_full_help(command: Command) -> Command {
    let command = with_usages(command);

    let mut body = String::new();
    for (heading, verbs) in GROUPS {
        _ = write!(body, "{heading}:\n{}\n\n", verb_list(&command, verbs));
    }
    body.push_str("Options:\n{options}");
    let footer = section("Exit codes", &exit_codes(""));

    with_template(command, "", &body).after_help(footer.trim_end().to_owned()).mut_subcommands(|verb| {
        let name = verb.get_name().to_owned();
        with_verb_help(verb, &name)
    })
}

/// Renders a list of `verbs` in the given order, each with its short description.
fn verb_list(program: &Command, verbs: &[&str]) -> String {
    let mut filtered = program.clone().help_template("{subcommands}").mut_subcommands(|verb| {
        match verbs.iter().position(|name| *name == verb.get_name()) {
            Some(position) => verb.display_order(position),
            None => verb.hide(true),
        }
    });
    filtered.render_help().to_string().trim_end().to_owned()
}

fn with_verb_help(command: Command, path: &str) -> Command {
    // All verbs share the options that select the table, so only the top-level help page lists them.
    let command = command.mut_args(|option| {
        let is_table_option = option.is_global_set() && option.get_help_heading() == Some("Table");
        if is_table_option { option.hide(true) } else { option }
    });

    let footer = format!(
        "{}{}`{PROGRAM} --help` lists the shared options, such as --table, --embedded and --lease.",
        section("Environment of commands and hooks", &variables(verb_of(path))),
        section("Exit codes", &exit_codes(path)),
    );

    with_template(command, path, "{all-args}").after_help(footer).mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        with_verb_help(subcommand, &path)
    })
}

fn with_template(command: Command, path: &str, body: &str) -> Command {
    let example = example(path).map(|line| format!("Example: {line}\n\n")).unwrap_or_default();
    let template = format!("{{about-with-newline}}\n{example}{{usage-heading}} {{usage}}\n\n{body}{{after-help}}");
    command.help_template(template)
}

/// Renders a heading, the entries in two columns, and a blank line. Returns an empty string if there are no entries.
fn section(heading: &str, entries: &[HelpEntry]) -> String {
    let Some(width) = entries.iter().map(|(name, _)| name.len()).max() else { return String::new() };
    let mut text = format!("{heading}:\n");
    for (name, meaning) in entries {
        _ = writeln!(text, "  {name:width$}  {meaning}");
    }
    text + "\n"
}
