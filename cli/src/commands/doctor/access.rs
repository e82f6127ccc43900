//! Who signs requests, where they go, and whether they may write.

use std::sync::{Arc, OnceLock};

use dynamo_elector::aws_sdk_dynamodb::error::ProvideErrorMetadata;

use super::findings::Findings;
use crate::connect::{Backend, StoreOptions};
use crate::output::quoted;
use crate::view::scan::SCRATCH;

pub(super) async fn show_settings(store: &StoreOptions, findings: &mut Findings) -> anyhow::Result<()> {
    let backend = store.backend().await?;
    let Backend::Aws(aws) = backend else {
        findings.ok("endpoint", "the embedded engine: one machine, without credentials, Region or replicas".to_owned());
        return Ok(());
    };
    match &aws.key_id {
        Some(id) => findings.ok("credentials", format!("key {id}, from {}", aws.source)),
        None => findings.unknown("credentials", &anyhow::anyhow!("none could be loaded from {}", aws.source)),
    }
    findings.ok("region", aws.region.to_string());
    // Many settings change the endpoint, so it is read from a request.
    let url = Arc::new(OnceLock::new());
    let seen = Arc::clone(&url);
    let request = backend.client().describe_table().table_name(&store.table).customize();
    let described = request.mutate_request(move |request| _ = seen.set(request.uri().to_owned())).send().await;
    if let Some(url) = url.get() {
        findings.ok("endpoint", format!("{url}, with {}", aws.trust.source));
    }
    // The check of the table reports an error, and judges the consistency.
    if let Some(table) = described.ok().and_then(|output| output.table) {
        let regions: Vec<_> = table.replicas().iter().filter_map(|replica| replica.region_name()).collect();
        let consistency = table.multi_region_consistency().map_or("EVENTUAL", |consistency| consistency.as_str());
        let what = format!("to {}, with {} consistency", regions.join(", "), consistency.to_lowercase());
        match consistency {
            _ if regions.is_empty() => findings.ok("replication", "none: the table is in one Region".to_owned()),
            "STRONG" => findings.ok("replication", what),
            _ => findings.problem("replication", what, "Each Region may have a leader.", "use another --table".into()),
        }
    }
    Ok(())
}

/// The library reports no expiry also where it may not ask.
pub(super) async fn describe_expiry(store: &StoreOptions) -> anyhow::Result<()> {
    let described = store.backend().await?.client().describe_time_to_live().table_name(&store.table).send().await;
    described.map(drop).map_err(|error| {
        anyhow::anyhow!(
            "items may expire: dynamodb:DescribeTimeToLive has failed ({})",
            error.code().unwrap_or("no response")
        )
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Permission {
    Granted,
    Denied,
    Unknown,
}

/// Proves the permission to write `key`, by a write whose condition no item satisfies. IAM is checked before it.
pub(super) async fn check_write(
    store: &StoreOptions,
    name: Option<&str>,
    key: &str,
    findings: &mut Findings,
) -> anyhow::Result<Permission> {
    let write = store.update(key).await?.update_expression("REMOVE doctorProbe");
    let written = write.condition_expression("attribute_exists(doctorProbe) AND attribute_not_exists(doctorProbe)");
    match written.send().await {
        Err(error) if error.code() == Some("ConditionalCheckFailedException") => {
            findings.ok("permissions", format!("this role may write {key}"));
            return Ok(Permission::Granted);
        }
        Err(error) if error.code() == Some("AccessDeniedException") => {
            denied(store, name, "UpdateItem", key, findings);
            return Ok(Permission::Denied);
        }
        Err(error) => findings.unknown("permissions", &anyhow::Error::new(error).context(format!("can't write {key}"))),
        Ok(_) => {
            let what = "the store has applied a write whose condition was false".to_owned();
            findings.problem(
                "conditions",
                what,
                "Two claims can win.",
                "hold no elections on this endpoint".to_owned(),
            );
        }
    }
    Ok(Permission::Unknown)
}

pub(super) fn denied(store: &StoreOptions, name: Option<&str>, action: &str, key: &str, findings: &mut Findings) {
    let what = format!("dynamodb:{action} is denied for {key}");
    let Some(name) = name else {
        let why = "A policy usually allows the keys of one election, so name yours.";
        return findings.problem("permissions", what, why, "dynamo-elector doctor --name NAME".to_owned());
    };
    let why = match key.strip_prefix(name) {
        Some("#terms") => "Elections go on, without a history of their terms.",
        Some(SCRATCH) => "The self-test needs this scratch key, and was not run.",
        _ => "A process with this role can't lead.",
    };
    let policy = format!("dynamo-elector table policy candidate --table {} --name {}", store.table, quoted(name));
    findings.problem("permissions", what, why, format!("grant the policy of `{policy}`"));
}
