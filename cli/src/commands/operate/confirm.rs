//! Asks a person before something is changed.

use std::io::{BufRead, IsTerminal, Write};

use crate::output::{InvalidInput, Output};

pub(super) fn can_ask(output: Output) -> bool {
    !output.json && std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks on the terminal. Without one, it is an error, so that no script changes anything by mistake.
pub(crate) fn is_confirmed(output: Output, question: &str) -> anyhow::Result<bool> {
    let (stdin, mut stderr) = (std::io::stdin(), std::io::stderr());
    if !can_ask(output) {
        let message = "nothing was changed, since there is no terminal to ask on: add --yes if you are sure";
        return Err(InvalidInput(message.to_owned()).into());
    }
    write!(stderr, "{question} [y/N] ")?;
    let mut answer = String::new();
    stdin.lock().read_line(&mut answer)?;
    let is_yes = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    if !is_yes {
        output.note("Nothing was changed.");
    }
    Ok(is_yes)
}
