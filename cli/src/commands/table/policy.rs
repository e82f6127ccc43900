//! `table policy`: prints one of the repository's IAM policy templates, with the user's table and name filled in.

use clap::{Args, ValueEnum};
use serde::Deserialize;
use serde_json::Value;

use crate::connect::{StoreOptions, configured_region};
use crate::output::{inform, print_bytes};

/// The placeholder for the table's ARN in all policy templates.
const PLACEHOLDER_ARN: &str = "arn:aws:dynamodb:REGION:ACCOUNT:table/locks";
/// Maps the prefix of a Region's name to its AWS partition. All other Regions are in the partition `aws`.
const PARTITIONS: [(&str, &str); 7] = [
    ("cn-", "aws-cn"),
    ("eu-isoe-", "aws-iso-e"),
    ("eusc-", "aws-eusc"),
    ("us-gov-", "aws-us-gov"),
    ("us-iso-", "aws-iso"),
    ("us-isob-", "aws-iso-b"),
    ("us-isof-", "aws-iso-f"),
];

#[derive(Debug, Args)]
pub(crate) struct PolicyOptions {
    #[arg(value_enum)]
    role: IamRole,
    /// The AWS account of the table.
    #[arg(long)]
    account: Option<String>,
    /// The name of the election, lock or group of shards. For `lock-user`, also a pattern such as 'reports/*'.
    #[arg(long)]
    name: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum IamRole {
    /// Takes part in one election.
    Candidate,
    /// Takes locks.
    LockUser,
    /// Reads one election.
    Observer,
    /// Lists and reads all elections, as `ui` and `top` do.
    Viewer,
    /// Creates the table, and lists and repairs records.
    Admin,
    /// Runs scheduled jobs. Needs `candidate` too.
    Scheduler,
    /// Pauses, triggers and backfills scheduled jobs.
    ScheduleOperator,
    /// Runs the shards of a group.
    ShardMember,
    /// Adds and pauses shards, changes checkpoints, and drains members.
    ShardOperator,
    /// Sends transactions that check the fence record. Needs `candidate` too.
    FencedWriter,
}

/// The IAM actions on items that a policy can allow.
///
/// `doctor` probes the actions in this order. `UpdateItem` must precede `DeleteItem`, so that a store that ignores
/// conditions is detected before a probe could delete a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum IamAction {
    GetItem,
    UpdateItem,
    ConditionCheckItem,
    DeleteItem,
    Scan,
    Query,
}

/// An action that a policy allows on one key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IamGrant {
    pub(crate) action: IamAction,
    /// The part of the key after the election's name, with `0` in place of each wildcard of the policy.
    pub(crate) suffix: String,
}

impl IamGrant {
    pub(crate) fn new(action: IamAction, suffix: &str) -> Self {
        Self { action, suffix: suffix.to_owned() }
    }
}

impl IamRole {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Parses the grants from the role's policy template, so that `doctor` checks exactly what `table policy` prints.
    pub(crate) fn grants(self) -> Vec<IamGrant> {
        let strings = |list: &Value| -> Vec<String> { Vec::deserialize(list).unwrap_or_default() };
        let policy: Value = serde_json::from_str(self.template()).unwrap_or_default();

        let mut grants = Vec::new();
        for statement in policy["Statement"].as_array().into_iter().flatten() {
            let conditions = statement["Condition"].as_object().into_iter().flat_map(|conditions| conditions.values());
            let mut keys: Vec<_> =
                conditions.flat_map(|condition| strings(&condition["dynamodb:LeadingKeys"])).collect();
            if keys.is_empty() {
                keys.push(self.placeholder_name().to_owned());
            }

            for action in strings(&statement["Action"]) {
                // Skip actions on the table itself, such as DescribeTable, which `IamAction` does not list.
                let Ok(action) = IamAction::deserialize(Value::from(action.trim_start_matches("dynamodb:"))) else {
                    continue;
                };
                for key in &keys {
                    let suffix = key.trim_start_matches(self.placeholder_name()).replace(['*', '?'], "0");
                    grants.push(IamGrant { action, suffix });
                }
            }
        }
        grants
    }

    fn template(self) -> &'static str {
        // `build.rs` sets `IAM_POLICIES` to the folder of the templates.
        match self {
            Self::Candidate => include_str!(concat!(env!("IAM_POLICIES"), "/candidate.json")),
            Self::LockUser => include_str!(concat!(env!("IAM_POLICIES"), "/lock-user.json")),
            Self::Observer => include_str!(concat!(env!("IAM_POLICIES"), "/observer.json")),
            Self::Viewer => include_str!(concat!(env!("IAM_POLICIES"), "/viewer.json")),
            Self::Admin => include_str!(concat!(env!("IAM_POLICIES"), "/admin.json")),
            Self::Scheduler => include_str!(concat!(env!("IAM_POLICIES"), "/scheduler.json")),
            Self::ScheduleOperator => include_str!(concat!(env!("IAM_POLICIES"), "/schedule-operator.json")),
            Self::ShardMember => include_str!(concat!(env!("IAM_POLICIES"), "/shard-member.json")),
            Self::ShardOperator => include_str!(concat!(env!("IAM_POLICIES"), "/shard-operator.json")),
            Self::FencedWriter => include_str!(concat!(env!("IAM_POLICIES"), "/fenced-writer.json")),
        }
    }

    /// The example name in the role's template, which `--name` replaces.
    fn placeholder_name(self) -> &'static str {
        if self == Self::LockUser { "reports/*" } else { "nightly-billing" }
    }
}

/// Prints the bare policy document, even with `--json`, so that it can be passed to AWS tools unchanged.
pub(super) async fn print(store: &StoreOptions, options: &PolicyOptions) -> anyhow::Result<u8> {
    let region = match &store.region {
        Some(region) => Some(region.clone()),
        None => configured_region(store.profile.as_deref()).await,
    };
    let policy = fill_in(options, &store.table, region.as_deref())?;
    print_bytes(policy.as_bytes())?;

    let placeholders = [
        (region.is_none(), "REGION", "--region"),
        (options.account.is_none(), "ACCOUNT", "--account"),
        (options.name.is_none(), options.role.placeholder_name(), "--name"),
    ];
    let mut remaining = Vec::new();
    for (is_unset, placeholder, option) in placeholders {
        if is_unset && policy.contains(placeholder) {
            remaining.push(format!("{placeholder} ({option})"));
        }
    }
    if !remaining.is_empty() {
        inform(format_args!("replace these placeholders before you use the policy: {}", remaining.join(", ")));
    }
    Ok(0)
}

fn fill_in(options: &PolicyOptions, table: &str, region: Option<&str>) -> anyhow::Result<String> {
    let region = region.unwrap_or("REGION");
    let partition = PARTITIONS.iter().find(|(prefix, _)| region.starts_with(prefix)).map_or("aws", |(_, name)| name);
    let account = options.account.as_deref().unwrap_or("ACCOUNT");
    // The AWS console shows an account ID in groups of four digits, so remove the separators.
    let account = if account.chars().any(char::is_alphabetic) { account } else { &account.replace(['-', ' '], "") };
    let table_arn = if table.starts_with("arn:") {
        table.to_owned()
    } else {
        format!("arn:{partition}:dynamodb:{region}:{account}:table/{table}")
    };

    // Escape the characters that IAM reads as wildcards or variables. For `lock-user`, the name is meant as a pattern.
    let placeholder_name = options.role.placeholder_name();
    let name = options.name.as_deref().unwrap_or(placeholder_name);
    let needs_escape = |c| options.role != IamRole::LockUser && matches!(c, '*' | '?' | '$');
    let name: String = name.chars().map(|c| if needs_escape(c) { format!("${{{c}}}") } else { c.into() }).collect();
    let name = json_escape(&name)?;

    // Replace both placeholders in one pass, because the user's table or name may itself contain a placeholder.
    let parts = options.role.template().split(PLACEHOLDER_ARN);
    let parts: Vec<_> = parts.map(|part| part.replace(placeholder_name, &name)).collect();
    Ok(parts.join(&json_escape(&table_arn)?))
}

/// Escapes `text` for use inside a JSON string. The result has no enclosing quotation marks.
fn json_escape(text: &str) -> anyhow::Result<String> {
    let quoted = serde_json::to_string(text)?;
    Ok(quoted[1..quoted.len() - 1].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_has_no_placeholder_when_all_options_are_given() {
        for role in IamRole::value_variants() {
            let options = PolicyOptions { role: *role, account: Some("123456789012".into()), name: Some("a".into()) };
            let policy = fill_in(&options, "elections", Some("cn-north-1")).unwrap();
            serde_json::from_str::<serde_json::Value>(&policy).unwrap();
            assert!(policy.contains("\"arn:aws-cn:dynamodb:cn-north-1:123456789012:table/elections\""), "{policy}");
            for text in ["REGION", "ACCOUNT", "locks\"", "nightly-billing", "reports"] {
                assert!(!policy.contains(text), "{text} in {policy}");
            }
        }
    }
}
