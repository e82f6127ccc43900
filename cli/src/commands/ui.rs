//! `ui`: serves a web UI that shows all elections of a table.

use std::path::PathBuf;

use clap::Args;

use crate::connect::StoreOptions;
use crate::http::{BoundServer, ListenAddress};
use crate::output::LogWriter;
use crate::output::warn;
use crate::view::{TableOptions, TableView};

#[derive(Debug, Args)]
pub(crate) struct UiOptions {
    /// The address to listen on. The default is reachable only from this host.
    #[arg(long, visible_alias = "http", value_name = "ADDRESS", default_value = "127.0.0.1:4041")]
    listen: ListenAddress,
    /// A file with the API token that users enter to hand off, pause and resume elections. Without it, the web UI is
    /// read-only.
    #[arg(long, value_name = "FILE")]
    api_token_file: Option<PathBuf>,
    #[command(flatten)]
    table: TableOptions,
}

pub(crate) async fn run(store: &StoreOptions, options: UiOptions) -> anyhow::Result<u8> {
    // With the log's queue, a message can't block the server while nobody reads stderr.
    LogWriter::start()?;
    let listener = BoundServer::bind(&options.listen, options.api_token_file).await?;
    let table = TableView::new(store, &options.table).await?;
    if let Some(error) = table.view().error() {
        warn(format_args!("the table can't be read yet: {error}"));
    }
    let server = listener.serve_pages(&table.view());

    tokio::select! {
        stopped = dynamo_elector::termination() => stopped?,
        () = table.follow() => {}
    }
    server.close().await;
    Ok(0)
}
