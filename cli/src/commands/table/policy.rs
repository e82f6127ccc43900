//! `table policy`: the IAM policies of the repository, filled in.

use clap::{Args, ValueEnum};
use serde::Deserialize;
use serde_json::Value;

use crate::connect::{StoreOptions, configured_region};
use crate::output::inform;

/// What all policies of the repository name.
const RESOURCE: &str = "arn:aws:dynamodb:REGION:ACCOUNT:table/locks";
/// How the Regions of each partition but `aws` begin.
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

/// What a policy can allow, except actions on the table itself. Deletions come after updates: see `doctor`.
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
    /// What follows the name in the key. A `0` stands for each wildcard.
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

    /// Read from the policy, so that `doctor` checks what `table policy` prints.
    pub(crate) fn grants(self) -> Vec<IamGrant> {
        let texts = |list: &Value| -> Vec<String> { Vec::deserialize(list).unwrap_or_default() };
        let policy: Value = serde_json::from_str(self.policy()).unwrap_or_default();
        let mut grants = Vec::new();
        for statement in policy["Statement"].as_array().into_iter().flatten() {
            let conditions = statement["Condition"].as_object().into_iter().flat_map(|conditions| conditions.values());
            let mut keys: Vec<_> = conditions.flat_map(|condition| texts(&condition["dynamodb:LeadingKeys"])).collect();
            if keys.is_empty() {
                keys.push(self.example().to_owned());
            }
            for action in texts(&statement["Action"]) {
                let Ok(action) = IamAction::deserialize(Value::from(action.trim_start_matches("dynamodb:"))) else {
                    continue;
                };
                let suffix = |key: &String| key.trim_start_matches(self.example()).replace(['*', '?'], "0");
                grants.extend(keys.iter().map(|key| IamGrant { action, suffix: suffix(key) }));
            }
        }
        grants
    }

    fn policy(self) -> &'static str {
        // `build.rs` finds the folder.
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

    /// The key in the policy, which stands for those of the user.
    fn example(self) -> &'static str {
        if self == Self::LockUser { "reports/*" } else { "nightly-billing" }
    }
}

/// Prints the policy as it is, with or without `--json`, since other programs read it.
pub(super) async fn print(store: &StoreOptions, options: &PolicyOptions) -> anyhow::Result<u8> {
    let region = match &store.region {
        Some(region) => Some(region.clone()),
        None => configured_region(store.profile.as_deref()).await,
    };
    let policy = fill_in(options, &store.table, region.as_deref())?;
    std::io::Write::write_all(&mut std::io::stdout(), policy.as_bytes())?;

    let example = options.role.example();
    let missing = [
        (region.is_none(), "REGION", "--region"),
        (options.account.is_none(), "ACCOUNT", "--account"),
        (options.name.is_none(), example, "--name"),
    ];
    let missing: Vec<_> = missing.into_iter().filter(|(left, text, _)| *left && policy.contains(text)).collect();
    if !missing.is_empty() {
        let texts = missing.iter().map(|(_, text, option)| format!("{text} ({option})")).collect::<Vec<_>>().join(", ");
        inform(format_args!("replace these placeholders before you use the policy: {texts}"));
    }
    Ok(0)
}

fn fill_in(options: &PolicyOptions, table: &str, region: Option<&str>) -> anyhow::Result<String> {
    let region = region.unwrap_or("REGION");
    let partition = PARTITIONS.iter().find(|(start, _)| region.starts_with(start)).map_or("aws", |(_, name)| name);
    let account = options.account.as_deref().unwrap_or("ACCOUNT");
    // The console shows it in groups of four digits.
    let account = if account.chars().any(char::is_alphabetic) { account } else { &account.replace(['-', ' '], "") };
    let resource = if table.starts_with("arn:") {
        table.to_owned()
    } else {
        format!("arn:{partition}:dynamodb:{region}:{account}:table/{table}")
    };
    let example = options.role.example();
    let name = options.name.as_deref().unwrap_or(example);
    // IAM would read these characters as wildcards or variables. The keys of locks are meant as a pattern.
    let is_special = |c| options.role != IamRole::LockUser && matches!(c, '*' | '?' | '$');
    let name: String = name.chars().map(|c| if is_special(c) { format!("${{{c}}}") } else { c.into() }).collect();
    let name = in_json(&name)?;
    // No text is searched after it was inserted: it may contain the example.
    let parts: Vec<_> = options.role.policy().split(RESOURCE).map(|part| part.replace(example, &name)).collect();
    Ok(parts.join(&in_json(&resource)?))
}

/// As it stands between quotation marks.
fn in_json(text: &str) -> anyhow::Result<String> {
    let text = serde_json::to_string(text)?;
    Ok(text[1..text.len() - 1].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_has_no_placeholder_if_all_is_given() {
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
