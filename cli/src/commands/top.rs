//! `top`: shows a live view of all elections of a table in the terminal.

use std::io::IsTerminal;

use clap::Args;

use crate::connect::StoreOptions;
use crate::output::{InvalidInput, Output};
use crate::view::{TableOptions, TableView};

#[derive(Debug, Args)]
pub(crate) struct TopOptions {
    #[command(flatten)]
    table: TableOptions,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: TopOptions) -> anyhow::Result<u8> {
    if output.json || !std::io::stdout().is_terminal() {
        return Err(InvalidInput("`top` needs a terminal: use `list` or `watch` instead".to_owned()).into());
    }

    // Connect before switching to the full-screen view, so that an error is printed on the normal screen.
    let table = TableView::new(store, &options.table).await?;
    crate::top::show(table).await
}
