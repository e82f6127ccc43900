//! Completions for shells, and manual pages.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Command, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

use super::usage::{HelpEntry, PROGRAM, example, exit_codes, variables, verb_of, with_usages};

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
    let for_pages = |command: Command| with_usages(command.disable_help_subcommand(true));
    let print = |text: String| std::io::stdout().write_all(text.as_bytes());
    match manual {
        ManualCommand::Completions { shell } => print(completions(shell, command)?)?,
        ManualCommand::Man { write_to: Some(directory) } => write_pages(&for_pages(command), "", &directory)?,
        ManualCommand::Man { write_to: None } => print(page(&for_pages(command), "")?)?,
    }
    Ok(0)
}

fn completions(shell: Shell, mut command: Command) -> anyhow::Result<String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, PROGRAM, &mut script);
    // For bash, clap_complete 4.6 writes the hyphen of the program's name in two ways, and so finds no verb's options.
    Ok(String::from_utf8(script)?.replace("dynamo__subcmd__elector", "dynamo__elector"))
}

fn write_pages(command: &Command, path: &str, directory: &Path) -> anyhow::Result<()> {
    let file = directory.join(Man::new(command.clone()).get_filename());
    std::fs::write(&file, page(command, path)?).with_context(|| format!("can't write {}", file.display()))?;
    command.get_subcommands().try_for_each(|below| {
        let path = format!("{path} {}", below.get_name());
        write_pages(below, path.trim_start(), directory)
    })
}

fn page(command: &Command, path: &str) -> anyhow::Result<String> {
    let mut page = Vec::new();
    Man::new(command.clone()).render(&mut page)?;
    let mut page = String::from_utf8(page)?;
    page += &section("ENVIRONMENT", "Commands and hooks get these variables.", &variables(verb_of(path)));
    page += &section("EXIT STATUS", "dynamo-elector exits with one of these statuses.", &exit_codes(path));
    page.extend(example(path).map(|line| format!(".SH EXAMPLE\n{}\n", roff(&line))));
    Ok(page)
}

/// Without entries it is empty.
fn section(heading: &str, introduction: &str, entries: &[HelpEntry]) -> String {
    let head = (!entries.is_empty()).then(|| format!(".SH \"{heading}\"\n{introduction}\n"));
    let entries = entries.iter().map(|(name, meaning)| format!(".TP\n\\fB{name}\\fR\n{}\n", roff(meaning)));
    head.into_iter().chain(entries).collect()
}

/// Keeps hyphens and quotes as a shell needs them.
fn roff(text: &str) -> String {
    text.replace('-', r"\-").replace('\'', r"\(aq")
}
