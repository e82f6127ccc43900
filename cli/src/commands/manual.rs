//! Completions for shells, and manual pages.

use std::path::PathBuf;

use clap::{Command, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

#[derive(Debug, Subcommand)]
pub(crate) enum Manual {
    /// Prints completions for a shell.
    Completions { shell: Shell },
    /// Prints the manual page.
    Man {
        /// Writes the pages of all commands into this directory instead.
        #[arg(long, value_name = "DIRECTORY")]
        write_to: Option<PathBuf>,
    },
}

pub(crate) fn run(manual: Manual, mut command: Command) -> anyhow::Result<u8> {
    let mut text = Vec::new();
    match manual {
        Manual::Completions { shell } => {
            clap_complete::generate(shell, &mut command, "dynamo-elector", &mut text);
        }
        Manual::Man { write_to: Some(directory) } => clap_mangen::generate_to(command, directory)?,
        Manual::Man { write_to: None } => Man::new(command).render(&mut text)?,
    }
    std::io::Write::write_all(&mut std::io::stdout(), &text)?;
    Ok(0)
}
