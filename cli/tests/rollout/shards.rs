//! `run --shards`.

use dynamo_elector_rig::cli::{Place, wait_until};

use crate::fleet::{Fleet, Workload};

const SHARDS: usize = 4;

/// Counts on from its checkpoint. It writes each item to the journal of its shard, and then saves it.
const CONSUMER: &str = r#"
    checkpoint() { curl --fail --silent --noproxy '*' "$@" "$ELECTION_CHECKPOINT_URL"; }
    item=$(checkpoint) || exit
    while true; do
        item=$((item + 1))
        echo "$(date +%s%N) $ELECTION_FENCING_TOKEN $PROCESS $item" >> "journal-$ELECTION_SHARD"
        checkpoint --data "$item" || exit
        sleep 0.2
    done
"#;

struct Group {
    count: String,
}

impl Workload for Group {
    fn arguments(&self) -> Vec<&str> {
        vec![
            "run",
            "--shards",
            &self.count,
            "--rebalance-delay",
            "0",
            "--http",
            "127.0.0.1:0",
            "--",
            "sh",
            "-c",
            CONSUMER,
        ]
    }

    fn journals(&self) -> Vec<String> {
        (0..SHARDS).map(|shard| format!("journal-{shard}")).collect()
    }

    fn wait_until_joined(&self, place: &Place, last: &str, next: &str) {
        wait_until("even shares", || {
            let owners: Vec<_> =
                self.journals().iter().map(|journal| place.effects_in(journal).pop().unwrap().who).collect();
            [last, next].iter().all(|member| owners.iter().filter(|owner| owner == member).count() == SHARDS / 2)
        });
    }

    fn request(&self, last: &str, _next: &str) -> String {
        format!("shards e drain {last}")
    }
}

#[test]
fn two_builds_share_a_group_of_shards() {
    let (fleet, group) = (Fleet::new(), Group { count: SHARDS.to_string() });
    fleet.roll_out_and_back(&group);
    for (shard, journal) in group.journals().iter().enumerate() {
        let lines = fleet.today.lines(journal);
        let mut items: Vec<usize> =
            lines.iter().map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
        // A command that is stopped before its save leaves that item to the next one.
        items.dedup();
        assert!(items.iter().copied().eq(1..=items.len()), "{journal}: {items:?}");
        for place in [&fleet.released, &fleet.today] {
            let saved: usize = place.run(&format!("shards e checkpoint {shard}")).ok().stdout.parse().unwrap();
            assert!(saved == items.len() || saved + 1 == items.len(), "{saved} of {} items", items.len());
        }
    }
}
