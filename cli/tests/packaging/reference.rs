//! `docs/commands.md` is generated from the help of each command. The test fails if the page is out of date.

use dynamo_elector_rig::cli::{finish, program};

use crate::{read, repository};

const PAGE: &str = "docs/commands.md";
const UPDATE: &str = "UPDATE_REFERENCE=1 cargo test --test packaging reference";

/// The help of nearly every command has these lines, so the page says them once, in its introduction.
const HELP_OPTION: &str = "  -h, --help\n          Print help (see a summary with '-h')\n";
const SHARED_OPTIONS_HINT: &str =
    "\n`dynamo-elector --help` lists the shared options, such as --table, --embedded and --lease.\n";

fn help(path: &[&str]) -> String {
    let mut command = program();
    // The environment is cleared, because the help shows the values of environment variables and wraps at `COLUMNS`.
    command.env_clear().arg("help").args(path);
    finish(command).ok().stdout
}

/// Returns the commands that a help page lists. Continuation lines of descriptions are recognised by their deeper
/// indentation, and skipped.
pub(crate) fn commands_in(help: &str) -> Vec<&str> {
    let lines = help.split("\n\n").filter(|section| section.starts_with("Commands")).flat_map(str::lines);
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).collect()
}

/// Formats a page of the help as a code block. Leaves out the blank lines within and between options, and the
/// paragraphs that the help of the parent command has too.
fn code_block(help: &str, parent_help: &str) -> String {
    let is_repeated = |paragraph: &str| parent_help.split("\n\n").any(|other| other.trim_end() == paragraph.trim_end());

    let mut text = String::new();
    for paragraph in help.split("\n\n") {
        // An indented paragraph continues a list of options.
        if !paragraph.starts_with(' ') {
            if is_repeated(paragraph) {
                continue;
            }
            if !text.is_empty() {
                text.push('\n');
            }
        }
        for line in paragraph.lines().map(str::trim_end).filter(|line| !line.is_empty()) {
            text.push_str(line);
            text.push('\n');
        }
    }
    format!("```text\n{text}```\n")
}

fn without_common_lines(block: &str) -> String {
    let block = block.replace(HELP_OPTION, "").replace(SHARED_OPTIONS_HINT, "");
    // `--help` may have been the only option.
    block.replace("\nOptions:\n\n", "\n")
}

/// Appends the section of a command, and then the sections of its subcommands.
fn add_sections(path: &[&str], parent_help: &str, sections: &mut Vec<String>) {
    let page = help(path);
    let text = without_common_lines(&code_block(&page, parent_help));
    sections.push(format!("{} {}\n\n{text}", "#".repeat(path.len() + 1), path.join(" ")));

    for subcommand in commands_in(&page) {
        add_sections(&[path, &[subcommand]].concat(), &page, sections);
    }
}

/// Generates the expected text of `docs/commands.md`.
fn reference() -> String {
    let first_page = help(&[]);
    let verbs = commands_in(&first_page);
    let links: Vec<_> = verbs.iter().map(|verb| format!("[{verb}](#{verb})")).collect();

    let mut sections = vec![format!(
        "# Command reference\n\n<!-- Generated from the help by: {UPDATE} -->\n\n\
         This page has the output of `dynamo-elector help` for each command. A subcommand that lists no exit codes has those of its command.\n\
         All commands also take `--help` and the [shared options](#overview-and-shared-options).\n\n\
         {}\n\n## Overview and shared options\n\n{}",
        links.join(",\n"),
        code_block(&first_page, "")
    )];
    for verb in verbs {
        add_sections(&[verb], "", &mut sections);
    }

    assert!(sections.len() > 45, "only {} commands were found", sections.len());
    sections.join("\n")
}

#[test]
fn command_reference_matches_the_help() {
    let expected = reference();
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(repository().join(PAGE), &expected).unwrap();
    }

    let page = read(PAGE);
    let difference = page.lines().zip(expected.lines()).find(|(stored, printed)| stored != printed);
    assert!(page == expected, "{PAGE} differs from the help, first at {difference:?}. Run: {UPDATE}");
}
