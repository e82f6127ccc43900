//! `run --shards` with several members.
//!
//! In the test that kills and freezes members, no two executions of a shard may overlap. In the end all shards must
//! run, evenly spread.

use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Done, Place, Running, WORKER, children, wait_until};
use dynamo_elector_rig::exclusion::{Hold, overlaps, terms};
use fastrand::Rng;
use rustix::process::{Signal, kill_process};

use crate::chaos::{inject_fault, setting};
use crate::recipes::{arguments, block_of};

const SHARDS: usize = 6;

fn wait_for_commands(members: &[&Running], shares: &[usize]) {
    wait_until("the shares", || members.iter().map(|member| children(member.pid()).len()).eq(shares.iter().copied()));
}

/// Each of these files gets new lines.
#[track_caller]
fn wait_for_work(place: &Place, files: &[String]) {
    let size = |file: &String| place.path().join(file).metadata().map_or(0, |file| file.len());
    for (file, before) in files.iter().zip(files.iter().map(size).collect::<Vec<_>>()) {
        wait_until(file, || size(file) > before);
    }
}

/// `CHAOS_SECONDS` sets the duration, and `CHAOS_SEED` what happens.
#[test]
fn effects_of_two_owners_never_mix() {
    let (seed, time) = (setting("CHAOS_SEED", 1), Duration::from_secs(setting("CHAOS_SECONDS", 10)));
    let (mut rng, place, count) = (Rng::with_seed(seed), Place::new(), SHARDS.to_string());
    // A command that restarts in place keeps its fencing token, so each execution signs with its start.
    let worker = WORKER.replace("$WHO", "$START").replace("journal", "journal-$ELECTION_SHARD").replace("0.02", "0.05");
    let worker = format!("export START=$(date +%s%N); {worker}");
    let member =
        || place.supervise(&["--shards", &count, "--rebalance-delay", "500ms", "--stop-timeout", "300ms"], &worker);
    let journals: Vec<_> = (0..SHARDS).map(|shard| format!("journal-{shard}")).collect();
    let mut members = [(); 3].map(|()| member());
    wait_for_work(&place, &journals);
    let (start, mut faults) = (Instant::now(), 0);
    while start.elapsed() < time {
        std::thread::sleep(Duration::from_millis(rng.u64(100..3_000)));
        inject_fault(&place, &members[rng.usize(..3)], &mut rng);
        faults += 1;
        for other in &mut members {
            if let Some(status) = other.0.try_wait().unwrap() {
                assert_ne!(status.code(), Some(125), "a member has given up");
                *other = member();
            }
        }
    }
    // So each shard changes its owner at least once, whatever the faults were.
    let last = |journal: &String| place.effects_in(journal).last().unwrap().token;
    let tokens: Vec<_> = journals.iter().map(last).collect();
    members = [(); 3].map(|()| member());
    for (journal, token) in journals.iter().zip(tokens) {
        wait_until("the next owner", || last(journal) > token);
    }
    wait_for_commands(&members.each_ref(), &[SHARDS / 3; 3]);
    wait_for_work(&place, &journals);
    println!("seed {seed}: {faults} faults");
    for journal in &journals {
        let effects = place.effects_in(journal);
        place.assert_no_overlap_in(journal);
        let executions = terms(effects.iter().map(|effect| Hold::at(&effect.who, effect.token, effect.at)));
        assert_eq!(overlaps(&executions), [], "{journal}: two executions of the command");
        let owners = effects.chunk_by(|one, next| one.token == next.token).count();
        let gap = Duration::from_nanos(effects.windows(2).map(|pair| pair[1].at - pair[0].at).max().unwrap());
        println!("{journal}: {owners} owners, {} effects, longest gap {gap:.1?}", effects.len());
    }
}

/// A join, a drain, a deploy, the crash of a command and of its member, and a stop.
#[test]
fn recipe_loses_no_item() {
    let (place, block) = (Place::new(), |text| block_of(include_str!("../../../docs/shards.md"), text));
    place.write("consume.py", block("# consume.py"));
    let start = |id: &str| {
        let line = block("python3 consume.py").replace("web-1", id).replace(":4040", ":0 --rebalance-delay 0");
        let mut command = place.command(&arguments(&line));
        command.stdout(std::fs::File::options().create(true).append(true).open(place.path().join("items")).unwrap());
        command.env("no_proxy", "*").env_remove("PYTHONUNBUFFERED");
        Running::start(command)
    };
    let items = |shard: usize| -> Vec<usize> {
        let prefix = format!("shard {shard}: item ");
        place.lines("items").iter().filter_map(|line| line.strip_prefix(&prefix)?.parse().ok()).collect()
    };
    let settle = |members: &[&Running], shares: &[usize]| {
        wait_for_commands(members, shares);
        let before = [0, 1, 2, 3].map(|shard| items(shard).len());
        wait_until("more items", || (0..4).all(|shard| items(shard).len() > before[shard] + 1));
    };
    let (mut first, second) = (start("a"), start("b"));
    settle(&[&first, &second], &[2, 2]);
    assert_eq!(place.run(&["shards", "orders", "drain", "b"]).code, 0);
    settle(&[&first, &second], &[4, 0]);
    assert_eq!(place.run(&["shards", "orders", "undrain", "b"]).code, 0);
    first.signal(Signal::TERM);
    assert_eq!(first.code(), 0);
    settle(&[&second], &[4]);
    kill_process(children(children(second.pid())[0])[0], Signal::KILL).unwrap();
    settle(&[&second], &[4]);
    drop(second);
    let mut third = start("c");
    settle(&[&third], &[4]);
    third.signal(Signal::TERM);
    assert_eq!(third.code(), 0);
    for shard in 0..4 {
        // A crash before the save repeats one item.
        let mut items = items(shard);
        items.dedup();
        assert!(items.iter().copied().eq(0..items.len()), "{items:?}");
        assert_eq!(place.run(&["shards", "orders", "checkpoint", &shard.to_string()]).stdout, items.len().to_string());
    }
}

#[test]
fn failed_check_restarts_only_its_shard() {
    let place = Place::new();
    let check = ["--check", "test $ELECTION_SHARD = 0", "--check-every", "100ms"];
    let options = [&["--shards", "2", "--rebalance-delay", "0"][..], &check].concat();
    let _member = place.supervise(&options, "echo >> starts-$ELECTION_SHARD; exec sleep 1000");
    wait_until("the restart", || place.lines("starts-1").len() > 1);
    wait_until(
        "the report",
        || matches!(place.run(&["shards", "e"]), Done { code: 1, stdout, .. } if stdout.contains("shard 1.")),
    );
    assert_eq!(place.lines("starts-0").len(), 1);
}

#[test]
fn healthy_member_runs_the_shards_of_one_in_a_crash_loop() {
    let place = Place::new();
    let member = || place.supervise(&["--shards", "2", "--rebalance-delay", "500ms"], "exec sleep 1000");
    let (healthy, mut looping) = (member(), member());
    wait_for_commands(&[&healthy, &looping], &[1, 1]);
    let mut crash = || {
        looping = member();
        std::thread::sleep(Duration::from_secs(1));
    };
    wait_until("the report", || {
        crash();
        matches!(place.run(&["shards", "e"]), Done { code: 1, stdout, .. } if stdout.contains("keep crashing"))
    });
    wait_until("all shards", || {
        crash();
        children(healthy.pid()).len() == 2
    });
    let commands = children(healthy.pid());
    (0..4).for_each(|_| crash());
    assert_eq!(children(healthy.pid()), commands);
}

#[test]
fn work_resumes_in_place_after_a_shared_outage() {
    let place = Place::new();
    let script = r#"echo "$WHO" >> starts-$ELECTION_SHARD; while test ! -e down; do echo >> work-$ELECTION_SHARD; sleep 0.1; done; exit 1"#;
    let member =
        |who: &str| place.supervise(&["--shards", "4", "--rebalance-delay", "0"], &script.replace("$WHO", who));
    let members = ["a", "b"].map(member);
    wait_for_commands(&members.each_ref(), &[2, 2]);
    let files = [0, 1, 2, 3].map(|shard| format!("work-{shard}"));
    wait_for_work(&place, &files);
    let starts = || [0, 1, 2, 3].map(|shard| place.lines(&format!("starts-{shard}")));
    let before = starts();
    place.write("down", "");
    std::thread::sleep(Duration::from_secs(4));
    std::fs::remove_file(place.path().join("down")).unwrap();
    let back = Instant::now();
    wait_for_work(&place, &files);
    println!("work resumed after {:.1?}", back.elapsed());
    for (before, after) in before.iter().zip(starts()) {
        assert!(after.len() > before.len(), "{before:?}, then {after:?}");
        assert!(after[before.len()..].iter().all(|who| Some(who) == before.last()), "{before:?}, then {after:?}");
    }
}
