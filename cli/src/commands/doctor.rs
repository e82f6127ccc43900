//! `doctor`: whether this machine, the table and an election are fit for each other.
//!
//! It shows the credentials, Region, endpoint and replication, and checks permissions with writes that can't succeed.

mod access;
#[cfg(target_os = "linux")]
mod clock_rate;
mod cpu_quota;
mod election;
mod fault_injector;
mod findings;
mod guard_process;
mod roles;
mod self_test;
mod store_conformance;

use clap::Args;
use dynamo_elector::{Error, ErrorKind, LockTable};

use super::table::policy::{IamAction, IamGrant, IamRole};
use crate::connect::{StoreOptions, builder};
use crate::output::{ErrorText, NoCredentials, Output, format_duration, store_time};
use crate::supervisor::GuardOptions;
use crate::view::groups::records::is_group;
use access::PermissionProber;
pub(crate) use findings::Findings;
use roles::{ProbePlan, ProbeResult, ProbeResults};

/// Stands for an election if none is named. No record has this key.
const NO_NAME: &str = "dynamo-elector-doctor";

#[derive(Debug, Args)]
pub(crate) struct DoctorOptions {
    /// Also checks this election, group or lock, and the permissions for its keys.
    #[arg(long)]
    name: Option<String>,
    /// The same as `--name`.
    #[arg(value_name = "NAME", conflicts_with = "name")]
    election: Option<String>,
    /// Checks that every permission of this policy is granted. Without this option, the roles are inferred from what is
    /// granted, so a policy that is missing entirely goes unnoticed.
    #[arg(long = "role", value_name = "ROLE", value_enum)]
    roles: Vec<IamRole>,
    /// Also proves claims, heartbeats, takeover, fencing, handoff and pause on this table, with this role. It changes only
    /// the item NAME#self-test (for a member of a group, NAME#member#self-test), and with `--fence-record` its fence record.
    #[arg(long)]
    self_test: bool,
    #[command(flatten)]
    guard: GuardOptions,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &DoctorOptions) -> anyhow::Result<u8> {
    options.guard.choose();
    #[cfg(target_os = "linux")]
    let clock = clock_rate::ClockSample::take();
    let mut findings = Findings::about(store);
    match check_store(store, options, output, &mut findings).await {
        Err(error) if error.is::<NoCredentials>() => findings.unknown("credentials", &error),
        checked => checked?,
    }
    #[cfg(target_os = "linux")]
    clock_rate::check(&clock, &store.timing()?, &mut findings).await;
    guard_process::check(&mut findings);
    check_time_of_day(&mut findings);
    cpu_quota::check(&mut findings);
    findings.report(output)
}

/// Compares the wall clock with the store's, if the store reports its time.
fn check_time_of_day(findings: &mut Findings) {
    let Some(ahead) = store_time::ahead() else { return };
    if ahead.unsigned_abs() <= store_time::TOLERANCE {
        return findings
            .ok("clock", format!("its time is within {} of DynamoDB's", format_duration(store_time::TOLERANCE)));
    }
    let direction = if ahead.is_positive() { "ahead of" } else { "behind" };
    let what = format!("its time is {} {direction} DynamoDB's", format_duration(ahead.unsigned_abs()));
    let why =
        "Leases stay safe, but this machine writes wrong times, and AWS refuses requests that are 15 minutes off.";
    findings.problem("clock", what, why, "synchronize the clock, for example with chrony".to_owned());
}

async fn check_store(
    store: &StoreOptions,
    options: &DoctorOptions,
    output: Output,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let builder = builder(store).await?;
    let has_transactions = access::show_settings(store, findings).await?;
    let is_usable = match check_table(&builder.table()?, store, findings).await {
        Ok(is_usable) => is_usable,
        Err(error) => {
            findings.unknown("table", &error);
            // Clients work without a description of the table. If no request gets through, each check would only wait.
            access::is_reachable(store, NO_NAME, &error).await
        }
    };
    if !is_usable {
        return Ok(());
    }
    findings.print_new(output)?;
    let locks = builder.build().await.inspect(store_time::sync_with)?;
    let name = options.name.as_deref().or(options.election.as_deref());
    let key = name.unwrap_or(NO_NAME);
    let question = ProbePlan {
        named: &options.roles,
        self_test: options.self_test,
        fence_record: store.fence_record,
        is_group: name.is_some() && is_group(&locks, key).await.unwrap_or_default(),
    };
    let mut prober =
        PermissionProber { store, name: key, has_transactions, answers: ProbeResults::default(), is_broken: false };
    let roles = check_roles(&mut prober, &question, output, findings).await.unwrap_or_else(|error| {
        findings.unknown("permissions", &error);
        Vec::new()
    });
    let answers = &prober.answers;
    if let Some(suffix) = ["", "#member#0"].into_iter().find(|suffix| answers.may_read(suffix))
        && let Err(error) = election::check_latency(&locks, &format!("{key}{suffix}"), findings).await
    {
        findings.unknown("latency", &error);
    }
    findings.print_new(output)?;
    match name {
        Some(name) if question.is_group || roles == [IamRole::ShardMember] => {
            election::check_group(&locks, name, question.is_group, options.self_test, findings).await;
        }
        // A denied read was reported above.
        Some(name) if answers.0.get(&IamGrant::new(IamAction::GetItem, "")) != Some(&ProbeResult::Denied) => {
            election::check_record(&locks, store, name, options.self_test || roles == [IamRole::LockUser], findings)
                .await;
            election::check_jobs(&locks, name, findings).await;
        }
        _ => {}
    }
    Ok(())
}

/// Checks permissions, and returns the roles that they belong to.
async fn check_roles(
    prober: &mut PermissionProber<'_>,
    question: &ProbePlan<'_>,
    output: Output,
    findings: &mut Findings,
) -> anyhow::Result<Vec<IamRole>> {
    let read = IamGrant::new(IamAction::GetItem, "");
    prober.try_all([read.clone()].into(), findings).await?;
    if prober.name == NO_NAME && prober.answers.0.get(&read) == Some(&ProbeResult::Denied) {
        let (what, why) = (
            format!("dynamodb:GetItem is denied for {NO_NAME}"),
            "A policy usually allows the keys of one election, so name yours.",
        );
        let fix = findings.command("doctor --name NAME");
        findings.problem("permissions", what, why, fix);
        return Ok(Vec::new());
    }
    // The self-test comes first: a store that ignores conditions would apply the writes to the real keys.
    if question.self_test {
        test_on_scratch(prober, question, output, findings).await?;
    }
    prober.try_all(question.grants_to_try(), findings).await?;
    let roles = question.roles(&prober.answers);
    for role in &roles {
        prober.report(*role, &question.needs(*role), findings);
    }
    if let Some(limits) = question.limits(&roles).filter(|_| !prober.is_broken && prober.answers.are_certain()) {
        findings.ok("roles", limits);
    }
    Ok(roles)
}

/// Runs the self-test on the first scratch key that this role may use.
async fn test_on_scratch(
    prober: &mut PermissionProber<'_>,
    question: &ProbePlan<'_>,
    output: Output,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let mut refused = Vec::new();
    for (suffix, needs) in question.scratches() {
        let key = format!("{}{suffix}", prober.name);
        prober.try_all(needs.clone(), findings).await?;
        if prober.is_broken {
            return Ok(());
        }
        if needs.iter().all(|grant| prober.answers.allow(grant)) {
            prober.is_broken = self_test::finds_store_broken(prober.store, &key, output, findings).await;
            return Ok(());
        }
        refused.push(key);
    }
    if refused.is_empty() {
        findings.ok("self-test", "not needed, because this role holds no lease".to_owned());
    } else {
        let what = format!("not run, because this role can't use {}", refused.join(" or "));
        let fix = "grant the policy of its role, which `dynamo-elector table policy` prints".to_owned();
        findings.problem("self-test", what, "Nothing is known about claims and fencing on this table.", fix);
    }
    Ok(())
}

/// Whether the table can be used. An error means that this is unknown.
pub(crate) async fn check_table(
    table: &LockTable,
    store: &StoreOptions,
    findings: &mut Findings,
) -> Result<bool, Error> {
    let name = &store.table;
    let report = match table.check().await {
        Ok(report) => report,
        Err(error) => {
            let fix = match error.kind() {
                ErrorKind::TableMissing => findings.command("table create"),
                ErrorKind::TableIncompatible => "set --partition-key and --sort-key, or use another --table".to_owned(),
                ErrorKind::TableNotReady => format!("aws dynamodb wait table-exists --table-name {name}"),
                _ => return Err(error),
            };
            let mut what = ErrorText::from(&error).message;
            // The message about a missing table names its location already.
            if error.kind() != ErrorKind::TableMissing {
                what = format!("{}: {what}", store.describe_table());
            }
            findings.problem("table", what, "No process can lead without its table.", fix);
            return Ok(false);
        }
    };
    findings.ok("table", format!("{} is active, and its keys fit", store.describe_table()));
    match report.ttl_attribute {
        None => match access::describe_expiry(store).await {
            Ok(()) => findings.ok("expiry", "TTL is off, so DynamoDB does not expire items".to_owned()),
            Err(error) => findings.unknown("expiry", &error),
        },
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
