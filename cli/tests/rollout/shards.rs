//! `run --shards`.

use dynamo_elector_rig::cli::{Place, descendants, outlive, wait_until};
use rustix::process::Signal;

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

/// The released member reads the notes of failures that today's member writes.
#[test]
fn released_member_takes_failing_shards_and_follows_changed_checkpoints() {
    let fleet = Fleet::new();
    let start = |place: &Place, id: &str, count: &str, work: &str| {
        let options = ["--id", id, "--shards", count, "--rebalance-delay", "0", "--http", "127.0.0.1:0"];
        place.supervise(&options, &format!("PROCESS={id}; {work}"))
    };
    let works = |shard: usize| !fleet.today.lines(&format!("journal-{shard}")).is_empty();
    let _broken = start(&fleet.today, "broken", "2", "echo >> failures; exit 1");
    wait_until("a failure", || !fleet.today.lines("failures").is_empty());
    let mut healthy = start(&fleet.released, "healthy", "2", CONSUMER);
    wait_until("its own share", || (0..2).any(works));
    wait_until("the failing shard", || (0..2).all(works));

    fleet.today.run("shards e pause 0 1").ok();
    wait_until("the pause", || fleet.today.run("shards e count 3").code == 0);
    assert_ne!(healthy.code(), 0);
    fleet.today.run("shards e set-checkpoint 1 5000").ok();
    fleet.released.run("shards e resume 0 1 2").ok();
    let _next = start(&fleet.released, "next", "3", CONSUMER);
    fleet.today.wait_for_line("journal-1", " next 5001");
    wait_until("the added shard", || works(2));
    let first = fleet.today.wait_for_line("journal-0", " next ");
    assert!(!first.ends_with(" next 1"), "its checkpoint has stayed: {first}");
}

/// Each build reads what the other notes about a shard that kills, and the sound shards go on from their checkpoints.
#[test]
fn two_builds_find_a_shard_that_kills() {
    let fleet = Fleet::new();
    let work = format!(r#"PROCESS=any; test "$ELECTION_SHARD" != 0 || echo "$MEMBER" >> owners; {CONSUMER}"#);
    let start = |number: usize| {
        let options = ["--shards", "6", "--rebalance-delay", "0", "--http", "127.0.0.1:0"];
        [&fleet.today, &fleet.released, &fleet.today][number].supervise(&options, &format!("MEMBER={number}; {work}"))
    };
    let mut members = [0, 1, 2].map(start);
    let names_it = |place: &Place| {
        let status = place.run("shards e status").stdout;
        status.contains("run shard 0.") || status.contains("run 1 shard (0)")
    };
    // On a busy machine a member may lose its lease and return, which takes the blame back. Then the kills go on.
    let is_blamed = || names_it(&fleet.today) && names_it(&fleet.released);
    let mut seen = 0;
    while !is_blamed() {
        assert!(seen < 30, "no shard is blamed");
        wait_until("a start or the blame", || fleet.today.lines("owners").len() > seen || is_blamed());
        let owners = fleet.today.lines("owners");
        if let Some(owner) = owners[seen..].last().map(|owner| owner.parse::<usize>().unwrap()) {
            outlive(&descendants(members[owner].pid()), || members[owner].signal(Signal::KILL));
            members[owner] = start(owner);
        }
        seen = owners.len();
    }
    for journal in (1..6).map(|shard| format!("journal-{shard}")) {
        let before = fleet.today.lines(&journal).len();
        wait_until("work", || fleet.today.lines(&journal).len() > before);
        fleet.today.assert_no_overlap_in(&journal);
    }
}
