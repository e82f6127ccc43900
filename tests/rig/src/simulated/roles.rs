//! The roles of `iam/`, and the check that their policies grant what a client has sent.

mod policy;
mod recorder;

use std::collections::BTreeSet;

use dynamo_elector::testing::Faults;

use super::caller::Caller;
use policy::{Grant, Policy, Request};
use recorder::{iam_requests, sent};

pub struct Role {
    /// The JSON texts of the policies. A request is allowed if any of them grants it.
    policies: &'static [&'static str],
    /// A key that the policies grant. The role's scenario in `tests/behaviour/iam` uses this key. Other tests may use
    /// any key, which `check` replaces with this one.
    key: &'static str,
}

pub const CANDIDATE: Role =
    Role { policies: &[include_str!("../../../../iam/candidate.json")], key: "nightly-billing" };
pub const FENCED_WRITER: Role =
    Role { policies: &[include_str!("../../../../iam/fenced-writer.json")], key: "nightly-billing" };
pub const OBSERVER: Role = Role { policies: &[include_str!("../../../../iam/observer.json")], key: "nightly-billing" };
pub const LOCK_USER: Role = Role { policies: &[include_str!("../../../../iam/lock-user.json")], key: "reports/daily" };
pub const VIEWER: Role = Role { policies: &[include_str!("../../../../iam/viewer.json")], key: "nightly-billing" };
pub const ADMIN: Role = Role { policies: &[include_str!("../../../../iam/admin.json")], key: "nightly-billing" };

/// The role of a candidate that also runs scheduled jobs.
pub const SCHEDULER: Role = Role {
    policies: &[include_str!("../../../../iam/candidate.json"), include_str!("../../../../iam/scheduler.json")],
    key: "nightly-billing",
};
pub const SCHEDULE_OPERATOR: Role =
    Role { policies: &[include_str!("../../../../iam/schedule-operator.json")], key: "nightly-billing" };
pub const SHARD_MEMBER: Role =
    Role { policies: &[include_str!("../../../../iam/shard-member.json")], key: "nightly-billing" };
pub const SHARD_OPERATOR: Role =
    Role { policies: &[include_str!("../../../../iam/shard-operator.json")], key: "nightly-billing" };

/// Formats each item on its own indented line.
fn lines<T: ToString>(things: impl IntoIterator<Item = T>) -> String {
    things.into_iter().map(|thing| format!("\n  {}", thing.to_string())).collect()
}

fn assert_granted(policy: &Policy, requests: &BTreeSet<Request>, caller: Caller) {
    let denied: Vec<&Request> = requests.iter().filter(|request| policy.granted(request).is_empty()).collect();
    if !denied.is_empty() {
        caller.fail(format_args!("the IAM policy of the client's role denies these requests:{}", lines(denied)));
    }
}

impl Role {
    /// Fails the test if the role's policies deny a request in the log of `client`.
    #[track_caller]
    pub fn check(&self, client: &Faults) {
        self.check_for(Caller::capture(), client);
    }

    pub(super) fn check_for(&self, caller: Caller, client: &Faults) {
        let mut sent = sent(client);
        // Test setup creates the table through `client`. In production an administrator does that, with another role.
        sent.retain(|request| request.action != "CreateTable");

        // The suffix of a key, such as `#fence`, is kept, because policies grant each suffix separately.
        let with_own_key = |request: Request| {
            let suffix = |key: &str| key.find('#').map_or(String::new(), |at| key[at..].to_owned());
            let key = request.key.map(|key| format!("{}{}", self.key, suffix(&key)));
            Request { key, ..request }
        };
        let sent: BTreeSet<Request> = sent.into_iter().map(with_own_key).collect();

        assert_granted(&Policy::all(self.policies), &sent, caller);
    }

    /// Checks that the role's policies allow all requests that `clients` have sent, and grant nothing else.
    #[track_caller]
    pub fn check_scenario(&self, clients: &[Faults]) {
        // The pattern `reports/*` is narrowed to one lock's key, because the wildcard would also match that lock's
        // suffixed keys, such as `#fence`, and so make their own grants look redundant.
        let exact: Vec<String> = self.policies.iter().map(|policy| policy.replace("reports/*", self.key)).collect();
        let policy = Policy::all(&exact);
        let sent: BTreeSet<Request> = clients.iter().flat_map(sent).collect();
        assert_granted(&policy, &sent, Caller::capture());

        let used: BTreeSet<Grant> = sent.iter().flat_map(|request| policy.granted(request)).collect();
        let unused = policy.grants().into_iter().filter(|grant| !used.contains(grant));
        let unused: Vec<String> = unused.map(|grant| format!("{grant:?}")).collect();
        assert!(unused.is_empty(), "the scenario never uses these grants:{}", lines(unused));

        for grant in policy.grants() {
            let reduced = policy.without(&grant);
            let is_needed = sent.iter().any(|request| reduced.granted(request).is_empty());
            assert!(is_needed, "nothing is denied without {grant:?}: it is granted twice");
        }
    }
}

/// IAM policies as `dynamo-elector table policy` prints them, for a DynamoDB mock to enforce.
#[derive(Debug, Clone)]
pub struct Iam(Policy);

impl Iam {
    pub fn new(policies: &[String]) -> Self {
        Self(Policy::all(policies))
    }

    /// Describes the first part of this request that the policies deny. `None` if they allow the request.
    pub fn denies(&self, operation: &str, body: &str) -> Option<String> {
        let mut requests = iam_requests(operation, body).into_iter();
        requests.find(|request| self.0.granted(request).is_empty()).map(|request| request.to_string())
    }

    /// For each grant, returns its action, its key or key pattern, and the policies without that grant.
    pub fn without_each_grant(&self) -> Vec<(String, Option<String>, Self)> {
        let reduce = |grant: Grant| (grant.action.clone(), grant.pattern.clone(), Self(self.0.without(&grant)));
        self.0.grants().into_iter().map(reduce).collect()
    }
}
