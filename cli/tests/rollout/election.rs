//! An earlier release and the current build compete in one election, with `dynamo-elector run`.

use dynamo_elector_rig::cli::Place;
use serde_json::Value;

use crate::fleet::{Fleet, REPLACEMENTS, Workload};

struct Election;

impl Workload for Election {
    fn arguments(&self) -> Vec<&str> {
        vec!["run", "--", "sh", "worker"]
    }
}

/// The fencing token, the owner and the end reason of each term, as `history` shows them with the binary of `reader`.
fn history(reader: &Place) -> Vec<[Value; 3]> {
    let history = reader.run("history e --json").json();
    let terms = history["terms"].as_array().unwrap();
    terms.iter().map(|term| ["fencing_token", "owner", "end_reason"].map(|field| term[field].clone())).collect()
}

#[test]
fn two_builds_share_an_election() {
    let fleet = Fleet::new();

    fleet.roll_out_and_back(&Election);

    let released_history = history(&fleet.released);
    let current_history = history(&fleet.current);
    assert!(current_history.len() > REPLACEMENTS, "each process must have had a term: {current_history:?}");
    assert_eq!(released_history, current_history);
}
