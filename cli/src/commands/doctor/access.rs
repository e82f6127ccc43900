//! Reports the credentials, Region, endpoint and replication of the table, and probes IAM permissions.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use dynamo_elector::aws_sdk_dynamodb::Client;
use dynamo_elector::aws_sdk_dynamodb::config::retry::RetryConfig;
use dynamo_elector::aws_sdk_dynamodb::error::{ProvideErrorMetadata, SdkError};
use dynamo_elector::aws_sdk_dynamodb::types::{AttributeValue, ConditionCheck, TransactWriteItem};
use dynamo_elector::{Error, ErrorKind};

use super::findings::Findings;
use super::roles::{ProbeResult, ProbeResults};
use crate::commands::lock::once_archive;
use crate::commands::table::policy::{IamAction, IamGrant, IamRole};
use crate::connect::{Backend, StoreOptions};
use crate::output::{shell_quote, without_password};
use crate::view::scan::SELF_TEST_SUFFIX;

/// A condition that no item satisfies. DynamoDB checks permissions before conditions, so a write that fails on this
/// condition proves the permission without changing the item.
const ALWAYS_FALSE: &str = "attribute_exists(doctorProbe) AND attribute_not_exists(doctorProbe)";

/// Reports the credentials, Region, endpoint and replication. Returns whether the table supports transactions, which a
/// global table with strong consistency does not.
pub(super) async fn report_settings(store: &StoreOptions, findings: &mut Findings) -> anyhow::Result<bool> {
    let backend = store.backend().await?;
    let Backend::Aws(aws) = backend else {
        findings.ok("endpoint", "the embedded engine: one machine, without credentials, Region or replicas".to_owned());
        return Ok(true);
    };

    match &aws.key_id {
        Some(id) => findings.ok("credentials", format!("key {id}, from {}", aws.source)),
        None => findings.unknown("credentials", &anyhow::anyhow!("none could be loaded from {}", aws.source)),
    }
    findings.ok("region", aws.region.to_string());

    // Many settings can change the endpoint, so take the URL from a real request.
    let url = Arc::new(OnceLock::new());
    let captured_url = Arc::clone(&url);
    let request = backend.client().describe_table().table_name(&store.table).customize();
    let described = request.mutate_request(move |request| _ = captured_url.set(request.uri().to_owned())).send().await;
    if let Some(url) = url.get() {
        findings.ok("endpoint", format!("{}, with {}", without_password(url), aws.trust.source));
    }

    // An error is ignored here, because `check_table` describes the table again and reports the error.
    let Some(table) = described.ok().and_then(|output| output.table) else { return Ok(true) };
    let regions: Vec<_> = table.replicas().iter().filter_map(|replica| replica.region_name()).collect();
    let consistency = table.multi_region_consistency().map_or("EVENTUAL", |consistency| consistency.as_str());
    let is_strong = consistency == "STRONG";
    let what = format!("to {}, with {} consistency", regions.join(", "), consistency.to_lowercase());
    if regions.is_empty() {
        findings.ok("replication", "none: the table is in one Region".to_owned());
    } else if is_strong {
        findings.ok("replication", what);
    } else {
        findings.problem("replication", what, "Each Region may have a leader.", "use another --table".into());
    }
    Ok(!is_strong)
}

/// Whether DynamoDB still responds to requests, after DescribeTable has failed with `error`.
pub(super) async fn is_reachable(store: &StoreOptions, name: &str, error: &Error) -> bool {
    match error.kind() {
        ErrorKind::AccessDenied | ErrorKind::Throttled => true,
        ErrorKind::Unavailable => responds_to_read(store, name).await,
        _ => false,
    }
}

async fn responds_to_read(store: &StoreOptions, name: &str) -> bool {
    let Ok(update) = store.update(name).await else { return false };
    let Ok(backend) = store.backend().await else { return false };
    let read = backend.client().get_item().table_name(&store.table).set_key(update.get_key().clone());
    match read.send().await {
        Ok(_) => true,
        // A denied request also shows that DynamoDB is reachable.
        Err(error) => error.code() == Some("AccessDeniedException"),
    }
}

/// Fails if DescribeTimeToLive fails. The library's table check reports "no TTL attribute" in that case too, so its
/// report alone does not prove that TTL is off.
pub(super) async fn confirm_ttl_is_readable(store: &StoreOptions) -> anyhow::Result<()> {
    let described = store.backend().await?.client().describe_time_to_live().table_name(&store.table).send().await;
    if let Err(error) = described {
        let code = error.code().unwrap_or("no response");
        anyhow::bail!("items may expire: dynamodb:DescribeTimeToLive has failed ({code})");
    }
    Ok(())
}

/// Probes the permissions for the keys of one election, lock or group, with requests that change nothing.
pub(super) struct PermissionProber<'a> {
    pub(super) store: &'a StoreOptions,
    pub(super) name: &'a str,
    has_transactions: bool,
    pub(super) results: ProbeResults,
    /// Whether the store has ignored a condition or failed the self-test. No more writes are probed then, because the
    /// store might apply them.
    pub(super) is_store_broken: bool,
}

impl<'a> PermissionProber<'a> {
    pub(super) fn new(store: &'a StoreOptions, name: &'a str, has_transactions: bool) -> Self {
        Self { store, name, has_transactions, results: ProbeResults::default(), is_store_broken: false }
    }

    /// Probes each grant that has no result yet. The requests are sequential, so that no further write is in flight if
    /// the store turns out to ignore conditions.
    pub(super) async fn probe_all(
        &mut self,
        grants: BTreeSet<IamGrant>,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        for grant in grants {
            let is_read = matches!(grant.action, IamAction::GetItem | IamAction::Scan | IamAction::Query);
            let is_probed = self.results.0.contains_key(&grant);
            let is_supported = self.has_transactions || grant.action != IamAction::ConditionCheckItem;
            let is_safe = is_read || !self.is_store_broken;
            if is_probed || !is_supported || !is_safe {
                continue;
            }

            let result = match self.send(&grant).await? {
                Ok(()) if is_read => ProbeResult::Granted,
                Ok(()) => {
                    self.is_store_broken = true;
                    let what = format!("the store has applied a {:?} whose condition was false", grant.action);
                    let fix = "don't run elections on this endpoint".to_owned();
                    findings.problem("conditions", what, "Two claims can win.", fix);
                    continue;
                }
                Err(Some(code)) => match code.as_str() {
                    "ConditionalCheckFailedException" | "TransactionCanceledException" => ProbeResult::Granted,
                    "AccessDeniedException" => ProbeResult::Denied,
                    "ProvisionedThroughputExceededException" | "RequestLimitExceeded" | "ThrottlingException" => {
                        self.report_first_throttling(&grant, &code, findings);
                        ProbeResult::Throttled
                    }
                    _ => ProbeResult::Unknown(code),
                },
                // Stop probing, because each further request would wait for its timeout too.
                Err(None) => anyhow::bail!("{} got no response", self.describe(&grant, "on")),
            };
            self.results.0.insert(grant, result);
        }
        Ok(())
    }

    fn report_first_throttling(&self, grant: &IamGrant, code: &str, findings: &mut Findings) {
        if !self.results.has_throttled() {
            let what = format!("{} was throttled ({code})", self.describe(grant, "on"));
            let fix = "raise the table's capacity, or give the locks an on-demand table of their own";
            findings.problem("capacity", what, "Leaders lose their leases, and nobody can take over.", fix.to_owned());
        }
    }

    /// Sends a request that needs `grant`. The outer error means that the request could not be built. The inner error
    /// has DynamoDB's error code, or `None` if there was no response.
    async fn send(&self, grant: &IamGrant) -> anyhow::Result<Result<(), Option<String>>> {
        let store = self.store;
        let table = &store.table;
        let key = format!("{}{}", self.name, grant.suffix);
        let mut client = store.backend().await?.client();
        if self.results.has_throttled() {
            // On a throttled table, retries would add a second to each probe, and would add to the table's load.
            client = Client::from_conf(client.config().to_builder().retry_config(RetryConfig::disabled()).build());
        }
        let item = store.update(&key).await?.get_key().clone();

        Ok(match grant.action {
            IamAction::GetItem => error_code(client.get_item().table_name(table).set_key(item).send().await),
            IamAction::UpdateItem => {
                let update = client.update_item().table_name(table).set_key(item);
                let update = update.update_expression("REMOVE doctorProbe").condition_expression(ALWAYS_FALSE);
                error_code(update.send().await)
            }
            IamAction::DeleteItem => {
                let delete = client.delete_item().table_name(table).set_key(item).condition_expression(ALWAYS_FALSE);
                error_code(delete.send().await)
            }
            IamAction::ConditionCheckItem => {
                let check =
                    ConditionCheck::builder().table_name(table).set_key(item).condition_expression(ALWAYS_FALSE);
                let transact_item = TransactWriteItem::builder().condition_check(check.build()?).build();
                error_code(client.transact_write_items().transact_items(transact_item).send().await)
            }
            IamAction::Scan => error_code(client.scan().table_name(table).limit(1).send().await),
            IamAction::Query => {
                let query = client
                    .query()
                    .table_name(table)
                    .key_condition_expression("#key = :key")
                    .expression_attribute_names("#key", &store.partition_key)
                    .expression_attribute_values(":key", AttributeValue::S(key))
                    .limit(1);
                error_code(query.send().await)
            }
        })
    }

    /// Names the action and its key, with `connector` between them: "dynamodb:GetItem on billing".
    fn describe(&self, grant: &IamGrant, connector: &str) -> String {
        let key = if grant.action == IamAction::Scan {
            self.store.table.clone()
        } else {
            format!("{}{}", self.name, grant.suffix)
        };
        format!("dynamodb:{:?} {connector} {key}", grant.action)
    }

    /// Reports that `role` is granted, or else reports each of its `needed` grants whose probe was denied or failed.
    pub(super) fn report(&self, role: IamRole, needed: &[IamGrant], findings: &mut Findings) {
        let results: Vec<_> = needed.iter().filter_map(|grant| self.results.0.get_key_value(grant)).collect();
        let are_all_granted = !results.is_empty() && results.iter().all(|(_, result)| **result == ProbeResult::Granted);
        if are_all_granted && !self.is_store_broken {
            return findings.ok("permissions", format!("{} is granted for {}", role.name(), self.name));
        }

        let policy =
            format!("table policy {} --table {} --name {}", role.name(), self.store.table, shell_quote(self.name));
        for (grant, result) in results {
            match result {
                ProbeResult::Granted | ProbeResult::Throttled => {}
                ProbeResult::Denied => findings.problem(
                    "permissions",
                    self.describe(grant, "is denied for"),
                    consequence_of_denial(role, grant),
                    format!("grant the policy of `dynamo-elector {policy}`"),
                ),
                ProbeResult::Unknown(code) => {
                    let error = anyhow::anyhow!("{} has failed ({code})", self.describe(grant, "on"));
                    findings.unknown("permissions", &error);
                }
            }
        }
    }
}

fn error_code<T, E: ProvideErrorMetadata, R>(result: Result<T, SdkError<E, R>>) -> Result<(), Option<String>> {
    result.map(drop).map_err(|error| error.code().map(str::to_owned))
}

fn consequence_of_denial(role: IamRole, grant: &IamGrant) -> &'static str {
    match (role, grant.action, grant.suffix.as_str()) {
        (_, IamAction::ConditionCheckItem, _) => "Fenced transactions fail.",
        (_, IamAction::DeleteItem, _) => "A lock can't be deleted on release.",
        (_, _, suffix) if suffix.contains(SELF_TEST_SUFFIX) => "The self-test needs this scratch key.",
        (_, _, "#terms") => "Elections go on, without a history of their terms.",
        (_, _, once_archive::SUFFIX) => "`lock --once` remembers only its last 100 keys.",
        (IamRole::Candidate, ..) => "A process with this role can't lead.",
        (IamRole::Scheduler, ..) => "A process with this role can't run jobs.",
        (IamRole::ShardMember, ..) => "A process with this role can't run shards.",
        (IamRole::LockUser, ..) => "A process with this role can't take the lock.",
        _ => "Commands that need this policy fail.",
    }
}
