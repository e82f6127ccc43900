//! A small evaluator of IAM policies. It supports the part of the language that the policies in `iam/` use, and rejects
//! anything else.

use std::fmt;

use serde_json::{Map, Value};

/// A request to DynamoDB, as IAM sees it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Request {
    /// The action's name, without the prefix `dynamodb:`.
    pub(super) action: String,
    pub(super) table: String,
    /// The partition key's value. `None` if the request has no key, so that `dynamodb:LeadingKeys` is absent.
    pub(super) key: Option<String>,
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => write!(f, "{} on {} under {key:?}", self.action, self.table),
            None => write!(f, "{} on {}", self.action, self.table),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Policy {
    statements: Vec<Statement>,
}

/// A statement that allows something. Denials are not supported.
#[derive(Debug, Clone)]
struct Statement {
    sid: String,
    actions: Vec<String>,
    table: String,
    condition: Condition,
}

#[derive(Debug, Clone, Default)]
struct Condition {
    /// The keys that `ForAllValues:StringEquals` allows.
    equals: Option<Vec<String>>,
    /// The key patterns that `ForAllValues:StringLike` allows.
    like: Option<Vec<String>>,
    /// Whether a key must be present (`true`) or absent (`false`).
    present: Option<bool>,
}

/// One grant of a policy: an action, and the key pattern if there is one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grant {
    pub(super) sid: String,
    pub(super) action: String,
    pub(super) pattern: Option<String>,
}

impl Policy {
    pub(super) fn parse(json: &str) -> Self {
        let policy: Value = serde_json::from_str(json).expect("JSON");
        let policy = fields(&policy, &["Version", "Statement"]);
        assert_eq!(policy["Version"], "2012-10-17", "the language's current version");
        let statements = policy["Statement"].as_array().expect("a list of statements").iter();
        Self { statements: statements.map(Statement::parse).collect() }
    }

    /// Combines the statements of several policies.
    pub(super) fn all(policies: &[impl AsRef<str>]) -> Self {
        Self { statements: policies.iter().flat_map(|policy| Self::parse(policy.as_ref()).statements).collect() }
    }

    /// The grants that allow `request`. If there are none, it is denied.
    pub(super) fn granted(&self, request: &Request) -> Vec<Grant> {
        self.statements.iter().filter_map(|statement| statement.grants(request)).flatten().collect()
    }

    /// All grants of the policy.
    pub(super) fn grants(&self) -> Vec<Grant> {
        let mut grants = Vec::new();
        for statement in &self.statements {
            for action in &statement.actions {
                grants.extend(statement.grants_of(action, statement.condition.patterns()));
            }
        }
        grants
    }

    /// The policy without this grant, to test whether the grant is needed.
    pub(super) fn without(&self, grant: &Grant) -> Self {
        let mut reduced = self.clone();
        let mut rest = Vec::new();
        for statement in reduced.statements.iter_mut().filter(|statement| statement.sid == grant.sid) {
            if let Some(pattern) = &grant.pattern
                && statement.actions.contains(&grant.action)
            {
                // A separate statement keeps granting the action for the other key patterns.
                let mut others = Statement { actions: vec![grant.action.clone()], ..statement.clone() };
                others.condition.drop_pattern(pattern);
                rest.push(others);
            }
            statement.actions.retain(|action| *action != grant.action);
        }
        reduced.statements.extend(rest);
        reduced
    }
}

/// Returns the fields of a JSON object. Panics at a field that is not in `known`, because an unknown field might change
/// the meaning of the others.
fn fields<'a>(value: &'a Value, known: &[&str]) -> &'a Map<String, Value> {
    let fields = value.as_object().expect("an object");
    let unknown: Vec<_> = fields.keys().filter(|name| !known.contains(&name.as_str())).collect();
    assert!(unknown.is_empty(), "not understood: {unknown:?}");
    fields
}

fn texts(value: &Value) -> Vec<String> {
    let texts = value.as_array().expect("a list of texts").iter();
    texts.map(|text| text.as_str().expect("text").to_owned()).collect()
}

impl Statement {
    fn parse(statement: &Value) -> Self {
        let statement = fields(statement, &["Sid", "Effect", "Action", "Resource", "Condition"]);
        assert_eq!(statement["Effect"], "Allow", "denials are not supported");

        let text = |name: &str| statement[name].as_str().expect("text").to_owned();
        let action_name = |action: String| {
            assert!(!action.contains(['*', '?']), "{action}: name each action");
            action.strip_prefix("dynamodb:").expect("an action of DynamoDB").to_owned()
        };
        let table = text("Resource");
        let arn = table.strip_prefix("arn:aws:dynamodb:").expect("an ARN of DynamoDB");
        let (_region, table) = arn.split_once(":ACCOUNT:table/").expect("a table's ARN");

        Self {
            sid: text("Sid"),
            actions: texts(&statement["Action"]).into_iter().map(action_name).collect(),
            table: table.to_owned(),
            condition: statement.get("Condition").map(Condition::parse).unwrap_or_default(),
        }
    }

    /// The statement's grants that allow `request`. `None` if the statement does not apply to it.
    fn grants(&self, request: &Request) -> Option<Vec<Grant>> {
        let action = self.actions.iter().find(|action| **action == request.action)?;
        if self.table != request.table {
            return None;
        }
        let patterns = self.condition.matching_patterns(request.key.as_deref())?;
        Some(self.grants_of(action, patterns))
    }

    /// One grant of `action` for each key pattern, or a single grant if there are no patterns.
    fn grants_of(&self, action: &str, patterns: Vec<String>) -> Vec<Grant> {
        let grant = |pattern| Grant { sid: self.sid.clone(), action: action.to_owned(), pattern };
        if patterns.is_empty() {
            return vec![grant(None)];
        }
        patterns.into_iter().map(Some).map(grant).collect()
    }
}

impl Condition {
    fn parse(condition: &Value) -> Self {
        let condition = fields(condition, &["ForAllValues:StringEquals", "ForAllValues:StringLike", "Null"]);
        let keys = |operator: &str| {
            let keys = condition.get(operator)?;
            Some(&fields(keys, &["dynamodb:LeadingKeys"])["dynamodb:LeadingKeys"])
        };
        Self {
            equals: keys("ForAllValues:StringEquals").map(texts),
            like: keys("ForAllValues:StringLike").map(texts),
            present: keys("Null").map(|null| match null.as_str() {
                Some("false") => true,
                Some("true") => false,
                _ => panic!("the condition Null must be \"true\" or \"false\", not {null}"),
            }),
        }
    }

    fn patterns(&self) -> Vec<String> {
        [&self.equals, &self.like].into_iter().flatten().flatten().cloned().collect()
    }

    fn drop_pattern(&mut self, pattern: &str) {
        for keys in [&mut self.equals, &mut self.like].into_iter().flatten() {
            keys.retain(|other| other != pattern);
        }
    }

    /// The patterns that match `key`. `None` if the condition does not hold.
    fn matching_patterns(&self, key: Option<&str>) -> Option<Vec<String>> {
        if self.present.is_some_and(|present| present != key.is_some()) {
            return None;
        }

        let mut matching = Vec::new();
        for (keys, matches) in [(&self.equals, equal as fn(&str, &str) -> bool), (&self.like, like)] {
            let (Some(keys), Some(key)) = (keys, key) else {
                // `ForAllValues` holds for an absent key, because it has no values.
                continue;
            };
            let fitting: Vec<String> = keys.iter().filter(|pattern| matches(pattern, key)).cloned().collect();
            if fitting.is_empty() {
                return None;
            }
            matching.extend(fitting);
        }
        Some(matching)
    }
}

fn equal(pattern: &str, key: &str) -> bool {
    pattern == key
}

/// Whether `key` matches a pattern of IAM, in which `*` matches any text, and `?` matches one character.
fn like(pattern: &str, key: &str) -> bool {
    let mut rest = pattern.chars();
    match rest.next() {
        None => key.is_empty(),
        Some('*') => (0..=key.len()).filter(|at| key.is_char_boundary(*at)).any(|at| like(rest.as_str(), &key[at..])),
        Some(expected) => {
            let mut chars = key.chars();
            chars.next().is_some_and(|first| expected == '?' || expected == first)
                && like(rest.as_str(), chars.as_str())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(action: &str, key: Option<&str>) -> Request {
        Request { action: action.into(), table: "locks".into(), key: key.map(str::to_owned) }
    }

    fn allows(policy: &str, request: &Request) -> bool {
        !Policy::parse(policy).granted(request).is_empty()
    }

    #[test]
    fn policy_allows_only_its_actions_keys_and_table() {
        let policy = include_str!("../../../../../iam/candidate.json");
        for (action, key, allowed) in [
            ("GetItem", Some("nightly-billing"), true),
            ("UpdateItem", Some("nightly-billing#fence"), true),
            ("UpdateItem", Some("nightly"), false),
            ("DeleteItem", Some("nightly-billing"), false),
            ("GetItem", None, false),
            ("Scan", None, false),
            ("DescribeTable", None, true),
        ] {
            assert_eq!(allows(policy, &request(action, key)), allowed, "{action} {key:?}");
        }

        let elsewhere = Request { table: "locks2".into(), ..request("GetItem", Some("nightly-billing")) };
        assert!(!allows(policy, &elsewhere), "the policy allows another table");
    }

    /// The condition `Null` denies requests without a key.
    #[test]
    fn null_guard_denies_requests_without_a_key() {
        let policy = include_str!("../../../../../iam/lock-user.json");
        assert!(!allows(policy, &request("GetItem", None)), "the policy allows a request without a key");

        let unguarded = policy.replace(",\n        \"Null\": { \"dynamodb:LeadingKeys\": \"false\" }", "");
        assert!(allows(&unguarded, &request("GetItem", None)), "something other than `Null` denies the request");
    }

    #[test]
    fn key_patterns_match_like_iam() {
        for (pattern, key, fits) in [
            ("job*", "job", true),
            ("job*", "job#fence", true),
            ("job*", "my-job", false),
            ("*", "", true),
            ("a?c", "abc", true),
            ("a?c", "ac", false),
            ("a*c*e", "abcde", true),
            ("Job", "job", false),
        ] {
            assert_eq!(like(pattern, key), fits, "{pattern} {key}");
        }
    }

    #[test]
    #[should_panic(expected = "not understood")]
    fn unsupported_policy_elements_are_rejected() {
        Policy::parse(r#"{"Version": "2012-10-17", "Statement": [{"Sid": "A", "Effect": "Allow", "NotAction": []}]}"#);
    }
}
