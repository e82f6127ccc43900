//! `run`.

use crate::fleet::{Fleet, REPLACEMENTS, Workload};

struct Election;

impl Workload for Election {
    fn arguments(&self) -> Vec<&str> {
        vec!["run", "--", "sh", "worker"]
    }

    fn journals(&self) -> Vec<String> {
        vec!["journal".to_owned()]
    }
}

#[test]
fn two_builds_share_an_election() {
    let fleet = Fleet::new();
    fleet.roll_out_and_back(&Election);
    let [released, today] = [&fleet.released, &fleet.today].map(|place| {
        let history = place.run("history e --json").json();
        let terms = history["terms"].as_array().unwrap().iter();
        terms.map(|term| ["fencing_token", "owner", "end_reason"].map(|field| term[field].clone())).collect::<Vec<_>>()
    });
    assert!(today.len() > REPLACEMENTS, "{today:?}");
    assert_eq!(released, today);
}
