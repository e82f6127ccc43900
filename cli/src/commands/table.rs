//! `table`: creates and checks the lock table, and prints IAM policies for it.

pub(super) mod policy;

use clap::{Args, Subcommand};
use dynamo_elector::{ErrorKind, TableOptions};

use super::doctor::{Findings, check_table};
use crate::connect::{StoreOptions, builder};
use crate::output::Output;

#[derive(Debug, Subcommand)]
pub(crate) enum TableCommand {
    /// Creates the table with on-demand billing. An existing table is not changed.
    Create(CreateOptions),
    /// Checks that the table is suitable for elections and locks. Exits with status 1 if it is not.
    Check,
    /// Prints the IAM policy of a role.
    Policy(policy::PolicyOptions),
}

#[derive(Debug, Args)]
pub(crate) struct CreateOptions {
    /// Enables DynamoDB's deletion protection for the table.
    #[arg(long)]
    deletion_protection: bool,
}

#[derive(serde::Serialize)]
struct CreateTableReport<'a> {
    table: &'a str,
    /// `false` if the table existed already.
    is_created: bool,
    /// The result as text, which names the table's Region, endpoint or file.
    message: &'a str,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, command: TableCommand) -> anyhow::Result<u8> {
    match command {
        TableCommand::Create(options) => create(store, output, &options).await,
        TableCommand::Check => {
            let mut findings = Findings::about(store);
            check_table(&builder(store).await?.table()?, store, &mut findings).await?;
            findings.report(output)
        }
        TableCommand::Policy(options) => policy::print(store, &options).await,
    }
}

async fn create(store: &StoreOptions, output: Output, options: &CreateOptions) -> anyhow::Result<u8> {
    // Unlike the shared `builder` function, this call lets the embedded engine create its file if the file is missing.
    let table = store.builder(None).await?.table()?;
    let mut settings = TableOptions::on_demand();
    if options.deletion_protection {
        settings = settings.deletion_protection();
    }

    let is_created = table.check().await.is_err_and(|error| error.kind() == ErrorKind::TableMissing);
    table.ensure(&settings).await?;

    let name = store.describe_table();
    let message = if is_created {
        format!("{name} is created and active")
    } else {
        format!("{name} was there already, and is not changed")
    };
    if output.json {
        output.document(&CreateTableReport { table: &store.table, is_created, message: &message })?;
    } else {
        output.line(&message)?;
    }
    Ok(0)
}
