//! The current build and the last release as members of one group of shards, with `run --shards`.

use dynamo_elector_rig::checks::{assert_in_range, case};
use dynamo_elector_rig::cli::{Place, descendants, outlive, wait_until};
use rustix::process::Signal;

use crate::fleet::{Build, Fleet, Workload};

const SHARDS: usize = 4;

/// Members rebalance immediately, and serve checkpoints to their commands.
const MEMBER_OPTIONS: [&str; 4] = ["--rebalance-delay", "0", "--http", "127.0.0.1:0"];

/// A command that counts upwards from its checkpoint. It writes each number to the journal of its shard, and then saves
/// the number as the checkpoint.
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

fn journal_of(shard: usize) -> String {
    format!("journal-{shard}")
}

struct Group {
    shard_count: String,
}

impl Workload for Group {
    fn arguments(&self) -> Vec<&str> {
        [&["run", "--shards", &self.shard_count], &MEMBER_OPTIONS[..], &["--", "sh", "-c", CONSUMER]].concat()
    }

    fn journals(&self) -> Vec<String> {
        (0..SHARDS).map(journal_of).collect()
    }

    fn wait_until_joined(&self, place: &Place, old: &str, new: &str) {
        wait_until("even shares", || {
            let last_writer = |shard| place.effects_in(&journal_of(shard)).pop().unwrap().who;
            let owners: Vec<String> = (0..SHARDS).map(last_writer).collect();
            let share_of = |member: &str| owners.iter().filter(|owner| *owner == member).count();
            share_of(old) == SHARDS / 2 && share_of(new) == SHARDS / 2
        });
    }

    fn move_command(&self, old: &str, _new: &str) -> String {
        format!("shards e drain {old}")
    }
}

#[test]
fn two_builds_share_a_group_of_shards() {
    let fleet = Fleet::new();

    fleet.roll_out_and_back(&Group { shard_count: SHARDS.to_string() });

    for shard in 0..SHARDS {
        let _case = case!(shard);
        let lines = fleet.current.lines(&journal_of(shard));
        let mut items: Vec<usize> =
            lines.iter().map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
        // If a command is stopped before it has saved an item, the next command repeats that item.
        items.dedup();
        let last_item = items.len();
        assert_eq!(items, Vec::from_iter(1..=last_item));

        for build in Build::BOTH {
            let checkpoint = fleet.place(build).run(&format!("shards e checkpoint {shard}")).ok().stdout;
            assert_in_range("the checkpoint", checkpoint.parse().unwrap(), last_item - 1..=last_item);
        }
    }
}

/// A member that runs the last release must understand the shard failures that a member of the current build records.
#[test]
fn released_member_takes_failing_shards_and_follows_changed_checkpoints() {
    let fleet = Fleet::new();
    let start = |build: Build, id: &str, shard_count: usize, script: &str| {
        let shard_count = shard_count.to_string();
        let options = [["--id", id, "--shards", &shard_count], MEMBER_OPTIONS].concat();
        fleet.place(build).supervise(&options, &format!("PROCESS={id}; {script}"))
    };
    let has_worked = |shard: usize| !fleet.current.lines(&journal_of(shard)).is_empty();

    // The member that runs the current build fails on every shard, so the member that runs the last release takes both
    // shards.
    let _broken = start(Build::Current, "broken", 2, "echo >> failures; exit 1");
    wait_until("a failure", || !fleet.current.lines("failures").is_empty());
    let mut healthy = start(Build::Released, "healthy", 2, CONSUMER);
    wait_until("the released member's own share", || has_worked(0) || has_worked(1));
    wait_until("the failing shard", || has_worked(0) && has_worked(1));

    // The shard count can change once all shards are paused. A member with the old count then exits with an error.
    fleet.current.run("shards e pause 0 1").ok();
    wait_until("the pause", || fleet.current.run("shards e count 3").code == 0);
    assert_ne!(healthy.code(), 0);

    // The next member finds a changed checkpoint, an added shard and an unchanged checkpoint.
    fleet.current.run("shards e set-checkpoint 1 5000").ok();
    fleet.released.run("shards e resume 0 1 2").ok();
    let _next = start(Build::Released, "next", 3, CONSUMER);
    fleet.current.wait_for_line(&journal_of(1), " next 5001");
    wait_until("the added shard", || has_worked(2));
    let first_line = fleet.current.wait_for_line(&journal_of(0), " next ");
    assert!(!first_line.ends_with(" next 1"), "shard 0 has lost its checkpoint: {first_line}");
}

/// The test kills each member that runs shard 0. The current build and the last release must both identify that shard
/// as the cause of the crashes, whichever build has recorded them. The other shards must keep running, and never on two
/// members at once.
#[test]
fn two_builds_find_a_shard_that_kills() {
    const BUILDS: [Build; 3] = [Build::Current, Build::Released, Build::Current];
    const MAX_STARTS: usize = 30;
    let fleet = Fleet::new();
    // Each start of shard 0 adds the number of its member to the file `owners`.
    let script = format!(r#"PROCESS=any; test "$ELECTION_SHARD" != 0 || echo "$MEMBER" >> owners; {CONSUMER}"#);
    let start = |member: usize| {
        let options = [&["--shards", "6"], &MEMBER_OPTIONS[..]].concat();
        fleet.place(BUILDS[member]).supervise(&options, &format!("MEMBER={member}; {script}"))
    };
    let blames_shard_0 = |reader: &Place| {
        let status = reader.run("shards e status").stdout;
        status.contains("run shard 0.") || status.contains("run 1 shard (0)")
    };
    let is_blamed = || blames_shard_0(&fleet.current) && blames_shard_0(&fleet.released);
    let mut members = [0, 1, 2].map(start);

    // On a busy machine a member may lose its lease and rejoin, after which `status` no longer blames shard 0. So the
    // test keeps killing the shard's owners until both builds blame the shard.
    let mut seen_starts = 0;
    while !is_blamed() {
        assert!(seen_starts < MAX_STARTS, "shard 0 is not blamed after {seen_starts} starts");
        wait_until("a start or the blame", || fleet.current.lines("owners").len() > seen_starts || is_blamed());

        let owners = fleet.current.lines("owners");
        if let Some(owner) = owners[seen_starts..].last() {
            let owner: usize = owner.parse().unwrap();
            outlive(&descendants(members[owner].pid()), || members[owner].signal(Signal::KILL));
            members[owner] = start(owner);
        }
        seen_starts = owners.len();
    }

    for journal in (1..6).map(journal_of) {
        let lines_before = fleet.current.lines(&journal).len();
        wait_until(&format!("work in {journal}"), || fleet.current.lines(&journal).len() > lines_before);
        fleet.current.assert_no_overlap_in(&journal);
    }
}
