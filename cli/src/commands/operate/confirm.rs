//! The confirmation prompt that precedes a risky change.

use std::io::{BufRead, IsTerminal, Write};

use crate::output::{InvalidInput, Output};

pub(super) fn can_ask(output: Output) -> bool {
    !output.json && std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks a yes-or-no question on the terminal. Fails if there is no terminal, so that a script can't make the change by
/// mistake.
pub(crate) fn is_confirmed(output: Output, question: &str) -> anyhow::Result<bool> {
    if !can_ask(output) {
        let message = "nothing was changed, since there is no terminal to ask on: add --yes if you are sure";
        return Err(InvalidInput(message.to_owned()).into());
    }

    write!(std::io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;

    let is_yes = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    if !is_yes {
        output.note("Nothing was changed.");
    }
    Ok(is_yes)
}
