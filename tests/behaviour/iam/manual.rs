//! Compares the table of IAM roles in `iam/README.md` with the public API and with the calls in each role's test.

use crate::checks::assert_in_range;

/// The name of each role's IAM policy, and the source code of the test that makes the role's calls.
const SCENARIOS: [(&str, &str); 10] = [
    ("admin", include_str!("admin.rs")),
    ("candidate", include_str!("candidate.rs")),
    ("fenced-writer", include_str!("fenced_writer.rs")),
    ("lock-user", include_str!("lock_user.rs")),
    ("observer", include_str!("observer.rs")),
    ("schedule-operator", include_str!("schedule.rs")),
    ("scheduler", include_str!("schedule.rs")),
    ("shard-member", include_str!("shards.rs")),
    ("shard-operator", include_str!("shards.rs")),
    ("viewer", include_str!("viewer.rs")),
];

/// Types and methods that need no permission of their own: they only wait, delegate to another public method, or write
/// to the user's own table.
const WITHOUT_REQUESTS: [&str; 14] = [
    "ElectorSet",
    "Embedded",
    "FenceCondition",
    "LockClientBuilder",
    "ServiceHandle",
    "StatusWatch",
    "at_risk",
    "cancelled",
    "dismissed",
    "guard",
    "guard_blocking",
    "run_until_signal",
    "stopped",
    "termination",
];

#[derive(Clone, Copy, Debug, PartialEq)]
struct Method {
    type_name: &'static str,
    name: &'static str,
}

/// The public async methods that may send a request to the lock table.
fn public_methods() -> Vec<Method> {
    let mut methods = Vec::new();
    for line in include_str!("../../../docs/public-api.txt").lines() {
        let Some(signature) = line.strip_prefix("pub async fn ") else { continue };
        let path = signature.split(['(', '<']).next().unwrap();
        let mut segments = path.rsplit("::");
        let name = segments.next().unwrap();
        let type_name = segments.next().unwrap();

        let is_exempt = WITHOUT_REQUESTS.contains(&name) || WITHOUT_REQUESTS.contains(&type_name);
        if !is_exempt && !path.contains("::testing::") {
            methods.push(Method { type_name, name });
        }
    }
    methods
}

/// The methods that a cell of the table names in backticks. A type's name alone stands for all of its `public` methods.
fn methods_in_cell(cell: &'static str, public: &[Method]) -> Vec<Method> {
    let mut methods = Vec::new();
    for entry in cell.split('`').skip(1).step_by(2) {
        let named = match entry.split_once("::") {
            Some((type_name, name)) => vec![Method { type_name, name }],
            None => public.iter().copied().filter(|method| method.type_name == entry).collect(),
        };
        assert!(!named.is_empty(), "{entry} has no method that sends requests");
        methods.extend(named);
    }
    methods
}

#[test]
fn each_public_call_has_a_role_whose_scenario_makes_it() {
    let public = public_methods();
    assert_in_range("the number of public methods", public.len(), 61..);

    let mut listed = Vec::new();
    for row in include_str!("../../../iam/README.md").lines().filter(|line| line.starts_with("| [")) {
        // A row's first cell links to one or more policies, and the last link names the role.
        let cells: Vec<&str> = row.split('|').collect();
        let (_, last_link) = cells[1].rsplit_once('[').unwrap();
        let (role, _) = last_link.split_once(']').unwrap();
        let (_, scenario) = SCENARIOS.iter().find(|(name, _)| *name == role).unwrap();

        for method in methods_in_cell(cells[3], &public) {
            let call = format!(".{}(", method.name);
            assert!(scenario.contains(&call), "the scenario of {role} does not call {method:?}");
            listed.push(method);
        }
    }

    let missing: Vec<_> = public.iter().filter(|method| !listed.contains(method)).collect();
    assert!(missing.is_empty(), "iam/README.md lacks {missing:?}");
}
