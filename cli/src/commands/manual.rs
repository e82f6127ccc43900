//! `completions` and `man`: generate shell completions and manual pages from the command-line definition.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Command, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

use super::usage::{HelpEntry, PROGRAM, example, exit_codes, variables, verb_of, with_usages};
use crate::output::print_bytes;

#[derive(Debug, Subcommand)]
pub(crate) enum ManualCommand {
    /// Prints completions for a shell.
    Completions { shell: Shell },
    /// Prints the manual page.
    Man {
        /// Writes the pages of all commands into this directory instead.
        #[arg(long, value_name = "DIRECTORY")]
        write_to: Option<PathBuf>,
    },
}

pub(crate) fn run(manual: ManualCommand, command: Command) -> anyhow::Result<u8> {
    match manual {
        ManualCommand::Completions { shell } => {
            let script = completions(shell, command)?;
            print_bytes(script.as_bytes())?;
        }
        ManualCommand::Man { write_to } => {
            let command = with_usages(command.disable_help_subcommand(true));
            match write_to {
                Some(directory) => write_pages(&command, "", &directory)?,
                None => print_bytes(render_page(&command, "")?.as_bytes())?,
            }
        }
    }
    Ok(0)
}

fn completions(shell: Shell, mut command: Command) -> anyhow::Result<String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, PROGRAM, &mut script);
    // For bash, clap_complete 4.6 escapes the hyphen in the program's name in two different ways, which breaks the
    // completion of every subcommand's options.
    Ok(String::from_utf8(script)?.replace("dynamo__subcmd__elector", "dynamo__elector"))
}

/// Writes the pages of `command` and all its subcommands. `path` names the command, as in `table create`, and is empty
/// for the program itself.
fn write_pages(command: &Command, path: &str, directory: &Path) -> anyhow::Result<()> {
    let file = directory.join(Man::new(command.clone()).get_filename());
    let page = render_page(command, path)?;
    std::fs::write(&file, page).with_context(|| format!("can't write {}", file.display()))?;

    for subcommand in command.get_subcommands() {
        let path = format!("{path} {}", subcommand.get_name());
        write_pages(subcommand, path.trim_start(), directory)?;
    }
    Ok(())
}

fn render_page(command: &Command, path: &str) -> anyhow::Result<String> {
    let mut page = Vec::new();
    Man::new(command.clone()).render(&mut page)?;
    let mut page = String::from_utf8(page)?;

    page += &section("ENVIRONMENT", "Commands and hooks get these variables.", &variables(verb_of(path)));
    page += &section("EXIT STATUS", "dynamo-elector exits with one of these statuses.", &exit_codes(path));
    if let Some(line) = example(path) {
        page += &format!(".SH EXAMPLE\n{}\n", escape_roff(&line));
    }
    Ok(page)
}

fn section(heading: &str, introduction: &str, entries: &[HelpEntry]) -> String {
    if entries.is_empty() {
        return String::new();
    }

    let mut section = format!(".SH \"{heading}\"\n{introduction}\n");
    for (name, meaning) in entries {
        section += &format!(".TP\n\\fB{name}\\fR\n{}\n", escape_roff(meaning));
    }
    section
}

/// Escapes hyphens and apostrophes, which roff would turn into typographic characters that a shell does not accept.
fn escape_roff(text: &str) -> String {
    text.replace('-', r"\-").replace('\'', r"\(aq")
}
