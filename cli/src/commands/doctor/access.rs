//! Who signs requests, where they go, and what they may do.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use dynamo_elector::aws_sdk_dynamodb::Client;
use dynamo_elector::aws_sdk_dynamodb::config::retry::RetryConfig;
use dynamo_elector::aws_sdk_dynamodb::error::{ProvideErrorMetadata, SdkError};
use dynamo_elector::aws_sdk_dynamodb::types::{AttributeValue, ConditionCheck, TransactWriteItem};
use dynamo_elector::{Error, ErrorKind};

use super::findings::Findings;
use super::roles::{ProbeResult, ProbeResults};
use crate::commands::table::policy::{IamAction, IamGrant, IamRole};
use crate::connect::{Backend, StoreOptions};
use crate::output::shell_quote;
use crate::view::scan::SELF_TEST_SUFFIX;

/// No item satisfies this condition. IAM is checked before it, so a refusal proves the permission.
const NEVER: &str = "attribute_exists(doctorProbe) AND attribute_not_exists(doctorProbe)";

/// Returns whether the table takes transactions, which a global table with strong consistency does not.
pub(super) async fn show_settings(store: &StoreOptions, findings: &mut Findings) -> anyhow::Result<bool> {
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
        return Ok(consistency != "STRONG");
    }
    Ok(true)
}

/// Whether DynamoDB answers a read, although the description of the table has failed with this error.
pub(super) async fn is_reachable(store: &StoreOptions, name: &str, error: &Error) -> bool {
    let read = async || {
        let key = store.update(name).await.ok()?.get_key().clone();
        let read = store.backend().await.ok()?.client().get_item().table_name(&store.table).set_key(key);
        // A denial is an answer too.
        Some(read.send().await.map_or_else(|error| error.code() == Some("AccessDeniedException"), |_| true))
    };
    match error.kind() {
        ErrorKind::AccessDenied | ErrorKind::Throttled => true,
        ErrorKind::Unavailable => read().await.unwrap_or_default(),
        _ => false,
    }
}

/// The library reports no expiry also where its request has failed.
pub(super) async fn describe_expiry(store: &StoreOptions) -> anyhow::Result<()> {
    let described = store.backend().await?.client().describe_time_to_live().table_name(&store.table).send().await;
    described.map(drop).map_err(|error| {
        anyhow::anyhow!(
            "items may expire: dynamodb:DescribeTimeToLive has failed ({})",
            error.code().unwrap_or("no response")
        )
    })
}

/// Tries permissions on the keys of one name, with requests that change nothing.
pub(super) struct PermissionProber<'a> {
    pub(super) store: &'a StoreOptions,
    pub(super) name: &'a str,
    pub(super) has_transactions: bool,
    pub(super) answers: ProbeResults,
    /// The store has ignored a condition, so it might apply the next write too.
    pub(super) is_broken: bool,
}

impl PermissionProber<'_> {
    /// Sends one request after the other, so that the first ignored condition is the last.
    pub(super) async fn try_all(&mut self, grants: BTreeSet<IamGrant>, findings: &mut Findings) -> anyhow::Result<()> {
        for grant in grants {
            let is_read = matches!(grant.action, IamAction::GetItem | IamAction::Scan | IamAction::Query);
            let is_possible = self.has_transactions || grant.action != IamAction::ConditionCheckItem;
            if self.answers.0.contains_key(&grant) || !is_possible || (self.is_broken && !is_read) {
                continue;
            }
            let answer = match self.send(&grant).await? {
                Ok(()) if is_read => ProbeResult::Granted,
                Ok(()) => {
                    self.is_broken = true;
                    let what = format!("the store has applied a {:?} whose condition was false", grant.action);
                    findings.problem(
                        "conditions",
                        what,
                        "Two claims can win.",
                        "don't run elections on this endpoint".into(),
                    );
                    continue;
                }
                Err(Some(code)) => match code.as_str() {
                    "ConditionalCheckFailedException" | "TransactionCanceledException" => ProbeResult::Granted,
                    "AccessDeniedException" => ProbeResult::Denied,
                    "ProvisionedThroughputExceededException" | "RequestLimitExceeded" | "ThrottlingException" => {
                        self.report_throttling(&grant, &code, findings);
                        ProbeResult::Throttled
                    }
                    _ => ProbeResult::Unknown(code),
                },
                // Each further request would wait for its timeout too.
                Err(None) => anyhow::bail!("{} got no response", self.describe(&grant, "on")),
            };
            self.answers.0.insert(grant, answer);
        }
        Ok(())
    }

    /// Only the first throttled request is reported.
    fn report_throttling(&self, grant: &IamGrant, code: &str, findings: &mut Findings) {
        if !self.answers.has_throttled() {
            let what = format!("{} was throttled ({code})", self.describe(grant, "on"));
            let fix = "raise the table's capacity, or give the locks an on-demand table of their own";
            findings.problem("capacity", what, "Leaders lose their leases, and nobody can take over.", fix.to_owned());
        }
    }

    /// `Err` inside has the code of the error, if there was a response.
    async fn send(&self, grant: &IamGrant) -> anyhow::Result<Result<(), Option<String>>> {
        fn code<T, E: ProvideErrorMetadata, R>(result: Result<T, SdkError<E, R>>) -> Result<(), Option<String>> {
            result.map(drop).map_err(|error| error.code().map(str::to_owned))
        }
        let (store, key) = (self.store, format!("{}{}", self.name, grant.suffix));
        let (mut client, table) = (store.backend().await?.client(), &store.table);
        if self.answers.has_throttled() {
            // Each further request would take a second with its retries, and add to the load.
            client = Client::from_conf(client.config().to_builder().retry_config(RetryConfig::disabled()).build());
        }
        let item = store.update(&key).await?.get_key().clone();
        Ok(match grant.action {
            IamAction::GetItem => code(client.get_item().table_name(table).set_key(item).send().await),
            IamAction::UpdateItem => {
                let update = client.update_item().table_name(table).set_key(item);
                code(update.update_expression("REMOVE doctorProbe").condition_expression(NEVER).send().await)
            }
            IamAction::DeleteItem => {
                code(client.delete_item().table_name(table).set_key(item).condition_expression(NEVER).send().await)
            }
            IamAction::ConditionCheckItem => {
                let check =
                    ConditionCheck::builder().table_name(table).set_key(item).condition_expression(NEVER).build()?;
                let check = TransactWriteItem::builder().condition_check(check).build();
                code(client.transact_write_items().transact_items(check).send().await)
            }
            IamAction::Scan => code(client.scan().table_name(table).limit(1).send().await),
            IamAction::Query => {
                let query = client.query().table_name(table).key_condition_expression("#key = :key");
                let query = query.expression_attribute_names("#key", &store.partition_key);
                code(query.expression_attribute_values(":key", AttributeValue::S(key)).limit(1).send().await)
            }
        })
    }

    fn describe(&self, grant: &IamGrant, verb: &str) -> String {
        let key = if grant.action == IamAction::Scan {
            self.store.table.clone()
        } else {
            format!("{}{}", self.name, grant.suffix)
        };
        format!("dynamodb:{:?} {verb} {key}", grant.action)
    }

    /// Reports each of the needs of a role that is not granted.
    pub(super) fn report(&self, role: IamRole, needs: &[IamGrant], findings: &mut Findings) {
        let answers: Vec<_> = needs.iter().filter_map(|grant| Some((grant, self.answers.0.get(grant)?))).collect();
        if !self.is_broken && !answers.is_empty() && answers.iter().all(|(_, answer)| **answer == ProbeResult::Granted)
        {
            return findings.ok("permissions", format!("{} is granted for {}", role.name(), self.name));
        }
        let policy =
            format!("table policy {} --table {} --name {}", role.name(), self.store.table, shell_quote(self.name));
        for (grant, answer) in answers {
            match answer {
                ProbeResult::Granted | ProbeResult::Throttled => {}
                ProbeResult::Denied => findings.problem(
                    "permissions",
                    self.describe(grant, "is denied for"),
                    consequence(role, grant),
                    format!("grant the policy of `dynamo-elector {policy}`"),
                ),
                ProbeResult::Unknown(code) => {
                    findings
                        .unknown("permissions", &anyhow::anyhow!("{} has failed ({code})", self.describe(grant, "on")));
                }
            }
        }
    }
}

fn consequence(role: IamRole, grant: &IamGrant) -> &'static str {
    match (role, grant.action, grant.suffix.as_str()) {
        (_, IamAction::ConditionCheckItem, _) => "Fenced transactions fail.",
        (_, IamAction::DeleteItem, _) => "A lock can't be deleted on release.",
        (_, _, suffix) if suffix.contains(SELF_TEST_SUFFIX) => "The self-test needs this scratch key.",
        (_, _, "#terms") => "Elections go on, without a history of their terms.",
        (IamRole::Candidate, ..) => "A process with this role can't lead.",
        (IamRole::Scheduler, ..) => "A process with this role can't run jobs.",
        (IamRole::ShardMember, ..) => "A process with this role can't run shards.",
        (IamRole::LockUser, ..) => "A process with this role can't take the lock.",
        _ => "Commands that need this policy fail.",
    }
}
