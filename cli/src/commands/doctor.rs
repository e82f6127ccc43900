//! `doctor`: checks that this machine, the table and an election are set up correctly.
//!
//! The command shows the credentials, Region, endpoint and replication. It probes write permissions with conditional
//! writes whose condition is always false, so that no item changes.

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
use roles::ProbePlan;

/// The key that the probes use if the user names no election. No record has this key.
const PLACEHOLDER_NAME: &str = "dynamo-elector-doctor";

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
    let clock_at_start = clock_rate::ClockSample::take();

    let mut findings = Findings::about(store);
    match check_store(store, options, output, &mut findings).await {
        Err(error) if error.is::<NoCredentials>() => findings.unknown("credentials", &error),
        checked => checked?,
    }

    #[cfg(target_os = "linux")]
    clock_rate::check(&clock_at_start, &store.timing()?, &mut findings).await;
    guard_process::check(&mut findings);
    check_time_of_day(&mut findings);
    cpu_quota::check(&mut findings);

    findings.report(output)
}

/// Compares this machine's wall clock with DynamoDB's clock. Does nothing if no response has reported a time.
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

/// Runs the checks that send requests: settings, table, permissions, latency, and the named election or group.
async fn check_store(
    store: &StoreOptions,
    options: &DoctorOptions,
    output: Output,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let builder = builder(store).await?;
    let has_transactions = access::report_settings(store, findings).await?;
    let is_usable = match check_table(&builder.table()?, store, findings).await {
        Ok(is_usable) => is_usable,
        Err(error) => {
            findings.unknown("table", &error);
            // Clients can work without DescribeTable, so continue. But stop if DynamoDB is unreachable, because each
            // further check would only wait for its timeout.
            access::is_reachable(store, PLACEHOLDER_NAME, &error).await
        }
    };
    if !is_usable {
        return Ok(());
    }
    findings.print_new(output)?;

    let locks = builder.build().await?;
    store_time::sync_with(&locks);
    let name = options.name.as_deref().or(options.election.as_deref());
    let key = name.unwrap_or(PLACEHOLDER_NAME);

    let plan = ProbePlan {
        named_roles: &options.roles,
        self_test: options.self_test,
        fence_record: store.fence_record,
        is_group: name.is_some() && is_group(&locks, key).await.unwrap_or_default(),
    };
    let mut prober = PermissionProber::new(store, key, has_transactions);
    let roles = match check_roles(&mut prober, &plan, output, findings).await {
        Ok(roles) => roles,
        Err(error) => {
            findings.unknown("permissions", &error);
            Vec::new()
        }
    };

    // A member of a group may be allowed to read only the keys of members.
    let readable_suffix = ["", "#member#0"].into_iter().find(|suffix| prober.results.may_read(suffix));
    if let Some(suffix) = readable_suffix
        && let Err(error) = election::check_latency(&locks, &format!("{key}{suffix}"), findings).await
    {
        findings.unknown("latency", &error);
    }
    findings.print_new(output)?;

    let Some(name) = name else { return Ok(()) };
    // If the record can't be read, `check_roles` has reported the missing permission already.
    let is_read_denied = prober.results.is_denied(&IamGrant::new(IamAction::GetItem, ""));
    if plan.is_group || roles == [IamRole::ShardMember] {
        election::check_group(&locks, name, plan.is_group, options.self_test, findings).await;
        if plan.is_group && !is_read_denied {
            election::check_same_name(&locks, name, findings).await;
        }
    } else if !is_read_denied {
        let may_be_free = options.self_test || roles == [IamRole::LockUser];
        election::check_record(&locks, store, name, may_be_free, findings).await;
        election::check_jobs(&locks, name, findings).await;
    }
    Ok(())
}

/// Probes and reports the permissions. Returns the roles that the user has named, or that the permissions indicate.
async fn check_roles(
    prober: &mut PermissionProber<'_>,
    plan: &ProbePlan<'_>,
    output: Output,
    findings: &mut Findings,
) -> anyhow::Result<Vec<IamRole>> {
    let read = IamGrant::new(IamAction::GetItem, "");
    prober.probe_all([read.clone()].into(), findings).await?;
    if prober.name == PLACEHOLDER_NAME && prober.results.is_denied(&read) {
        let what = format!("dynamodb:GetItem is denied for {PLACEHOLDER_NAME}");
        let why = "A policy usually allows the keys of one election, so name yours.";
        let fix = findings.command("doctor --name NAME");
        findings.problem("permissions", what, why, fix);
        return Ok(Vec::new());
    }

    // The self-test runs before the write probes, because a store that ignores conditions would apply those probes to
    // the real keys.
    if plan.self_test {
        run_self_test(prober, plan, output, findings).await?;
    }
    prober.probe_all(plan.grants_to_probe(), findings).await?;

    let roles = plan.roles_to_report(&prober.results);
    for role in &roles {
        prober.report(*role, &plan.needed_grants(*role), findings);
    }
    let is_conclusive = !prober.is_store_broken && prober.results.are_conclusive();
    if is_conclusive && let Some(note) = plan.missing_roles_note(&roles) {
        findings.ok("roles", note);
    }
    Ok(roles)
}

/// Runs the self-test on the first scratch key that the credentials may read and write.
async fn run_self_test(
    prober: &mut PermissionProber<'_>,
    plan: &ProbePlan<'_>,
    output: Output,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let mut refused = Vec::new();
    for (suffix, needed) in plan.scratch_keys() {
        let key = format!("{}{suffix}", prober.name);
        prober.probe_all(needed.clone(), findings).await?;
        if prober.is_store_broken {
            return Ok(());
        }
        if needed.iter().all(|grant| prober.results.is_granted(grant)) {
            prober.is_store_broken = self_test::finds_store_broken(prober.store, &key, output, findings).await;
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

/// Checks the table's state, key schema and TTL setting. Returns whether the table can be used, or an error if DynamoDB
/// did not describe the table.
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
            let why = if error.kind() == ErrorKind::TableMissing {
                "No process can lead without its table. The fix is only for a first table: restore a deleted one, or \
                 its fencing tokens start over."
            } else {
                "No process can lead without its table."
            };
            findings.problem("table", what, why, fix);
            return Ok(false);
        }
    };
    findings.ok("table", format!("{} is active, and its keys fit", store.describe_table()));

    match report.ttl_attribute {
        None => match access::confirm_ttl_is_readable(store).await {
            Ok(()) => findings.ok("expiry", "TTL is off, so DynamoDB does not expire items".to_owned()),
            Err(error) => findings.unknown("expiry", &error),
        },
        Some(attribute) => findings.problem(
            "expiry",
            format!("DynamoDB deletes items by their attribute {attribute}"),
            "If it deletes the record of an election, fencing tokens start again at the beginning.",
            disable_ttl_advice(name, &attribute),
        ),
    }
    Ok(true)
}

fn disable_ttl_advice(table: &str, attribute: &str) -> String {
    // Users paste the command into a shell, so offer no command if the attribute's name has special characters.
    let is_shell_safe = attribute.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.'));
    if !is_shell_safe {
        return format!("switch off TTL for {table}");
    }

    let setting = format!("Enabled=false,AttributeName={attribute}");
    format!("aws dynamodb update-time-to-live --table-name {table} --time-to-live-specification {setting}")
}
