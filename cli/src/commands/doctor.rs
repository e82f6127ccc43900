//! `doctor`: whether this machine, the table and an election are fit for each other.

mod clock;
mod cpu;
mod election;
mod findings;
mod process;

use clap::Args;
use dynamo_elector::{Error, ErrorKind, LockTable};

use crate::connect::{StoreOptions, builder};
use crate::output::Output;
pub(crate) use findings::Findings;

#[derive(Debug, Args)]
pub(crate) struct DoctorOptions {
    /// Also checks the record of this election.
    #[arg(long)]
    name: Option<String>,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &DoctorOptions) -> anyhow::Result<u8> {
    let timing = store.timing.timing();
    let clock = clock::Sample::take();
    let builder = builder(store).await?;
    let mut findings = Findings::default();
    let is_usable = match check_table(&builder.table()?, &store.table, &mut findings).await {
        Ok(is_usable) => is_usable,
        Err(error) => {
            findings.unknown("table", &error);
            // Without this permission, the client works too.
            error.kind() == ErrorKind::AccessDenied
        }
    };
    if is_usable {
        let locks = builder.build().await?;
        election::check_latency(&locks, options.name.as_deref(), &mut findings).await;
        if let Some(name) = &options.name {
            election::check_record(&locks, store, name, &mut findings).await;
        }
    }
    clock::check(&clock, &timing, &mut findings).await;
    cpu::check(&mut findings);
    process::check(&mut findings);
    findings.report(output)
}

/// Whether the table can be used. An error means that this is unknown.
pub(crate) async fn check_table(table: &LockTable, name: &str, findings: &mut Findings) -> Result<bool, Error> {
    let report = match table.check().await {
        Ok(report) => report,
        Err(error) => {
            let fix = match error.kind() {
                ErrorKind::TableMissing => format!("dynamo-elector table create --table {name}"),
                ErrorKind::TableIncompatible => "set --partition-key and --sort-key, or use another --table".to_owned(),
                ErrorKind::TableNotReady => format!("aws dynamodb wait table-exists --table-name {name}"),
                _ => return Err(error),
            };
            findings.problem("table", error.to_string(), "No process can lead without its table.", fix);
            return Ok(false);
        }
    };
    findings.ok("table", format!("{name} is active, and its keys fit"));
    match report.ttl_attribute {
        None => findings.ok("expiry", "DynamoDB deletes no items of the table by itself".to_owned()),
        Some(attribute) => findings.problem(
            "expiry",
            format!("DynamoDB deletes items by their attribute {attribute}"),
            "If it deletes the record of an election, fencing tokens start again at the beginning.",
            switch_off_expiry(name, &attribute),
        ),
    }
    Ok(true)
}

fn switch_off_expiry(table: &str, attribute: &str) -> String {
    // People paste this into a shell, and an attribute may have any name.
    if !attribute.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.')) {
        return format!("switch off TTL for {table}");
    }
    let setting = format!("Enabled=false,AttributeName={attribute}");
    format!("aws dynamodb update-time-to-live --table-name {table} --time-to-live-specification {setting}")
}
