//! `run --shards` with several members, under chaos, crashes and outages.

use std::fs::File;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Running, WORKER, children, exit, wait_until};
use dynamo_elector_rig::exclusion::{Hold, overlaps, terms};
use fastrand::Rng;
use rustix::process::{Signal, kill_process};

use crate::chaos::{chaos_duration, chaos_seed, inject_fault};
use crate::recipes::{arguments, block_of};

/// Waits until each member runs as many shards as its entry in `shares` says. A member has one child per shard.
#[track_caller]
fn wait_for_shares(members: &[&Running], shares: &[usize]) {
    wait_until(&format!("the shares {shares:?}"), || {
        let actual: Vec<usize> = members.iter().map(|member| children(member.pid()).len()).collect();
        actual == shares
    });
}

/// Waits until each of these files has grown.
#[track_caller]
fn wait_for_work(place: &Place, files: &[String]) {
    let size = |file: &String| place.path().join(file).metadata().map_or(0, |metadata| metadata.len());
    let sizes_before: Vec<u64> = files.iter().map(size).collect();
    for (file, before) in files.iter().zip(sizes_before) {
        wait_until(file, || size(file) > before);
    }
}

/// Whether the command `shards e` exits with status 1, which indicates a problem, and prints `text`.
fn reports_trouble(place: &Place, text: &str) -> bool {
    let status = place.run("shards e");
    status.code == 1 && status.stdout.contains(text)
}

/// Members are killed and frozen at random. No two executions of a shard's command may overlap, and in the end all
/// shards must run, evenly spread.
#[test]
fn effects_of_two_owners_never_mix() {
    const SHARDS: usize = 6;
    const MEMBERS: usize = 3;

    let seed = chaos_seed();
    let mut rng = Rng::with_seed(seed);
    let place = Place::new();
    // A command that restarts in place keeps its fencing token. So each execution writes its start time into its
    // journal lines, which lets the test tell the executions apart.
    let worker = WORKER.replace("$WHO", "$START").replace("journal", "journal-$ELECTION_SHARD").replace("0.02", "0.05");
    let worker = format!("export START=$(date +%s%N); {worker}");
    let options = ["--shards", &SHARDS.to_string(), "--rebalance-delay", "500ms", "--stop-timeout", "300ms"];
    let start_member = || place.supervise(&options, &worker);
    let journals: Vec<String> = (0..SHARDS).map(|shard| format!("journal-{shard}")).collect();
    let mut members: [Running; MEMBERS] = std::array::from_fn(|_| start_member());
    wait_for_work(&place, &journals);

    let end = Instant::now() + chaos_duration(10);
    let mut faults = 0;
    while Instant::now() < end {
        std::thread::sleep(Duration::from_millis(rng.u64(100..3_000)));
        inject_fault(&place, &members[rng.usize(..MEMBERS)], &mut rng);
        faults += 1;

        for member in &mut members {
            if let Some(status) = member.0.try_wait().unwrap() {
                assert_ne!(status.code(), Some(exit::OWN_ERROR), "a member has given up");
                *member = start_member();
            }
        }
    }

    // All members are killed and replaced, so that each shard changes its owner at least once.
    let latest_token = |journal: &String| place.effects_in(journal).last().unwrap().token;
    let old_tokens: Vec<u64> = journals.iter().map(latest_token).collect();
    members = std::array::from_fn(|_| start_member());
    for (journal, old_token) in journals.iter().zip(old_tokens) {
        wait_until("the next owner", || latest_token(journal) > old_token);
    }
    wait_for_shares(&members.each_ref(), &[SHARDS / MEMBERS; MEMBERS]);
    wait_for_work(&place, &journals);

    println!("seed {seed}: {faults} faults");
    for journal in &journals {
        assert_no_executions_overlap(&place, journal);
    }
}

/// Checks that neither two owners of a shard nor two executions of its command overlap in the shard's journal.
#[track_caller]
fn assert_no_executions_overlap(place: &Place, journal: &str) {
    let effects = place.effects_in(journal);
    place.assert_no_overlap_in(journal);
    let executions = terms(effects.iter().map(|effect| Hold::at(&effect.who, effect.token, effect.at)));
    assert_eq!(overlaps(&executions), [], "{journal}: two executions of the command");

    let owners = effects.chunk_by(|one, next| one.token == next.token).count();
    let longest_gap = Duration::from_nanos(effects.windows(2).map(|pair| pair[1].at - pair[0].at).max().unwrap());
    println!("{journal}: {owners} owners, {} effects, longest gap {longest_gap:.1?}", effects.len());
}

/// Runs the example consumer of `docs/shards.md`. All members of the group print to the file `items`.
struct Recipe {
    place: Place,
}

impl Recipe {
    const PAGE: &str = include_str!("../../../docs/shards.md");
    const SHARDS: usize = 4;

    fn new() -> Self {
        let place = Place::new();
        place.write("consume.py", block_of(Self::PAGE, "# consume.py"));
        Self { place }
    }

    fn start_member(&self, id: &str) -> Running {
        let line = block_of(Self::PAGE, "python3 consume.py");
        let line = line.replace("web-1", id).replace(":4040", ":0 --rebalance-delay 0");
        let mut command = self.place.command(&arguments(&line));
        command.stdout(File::options().create(true).append(true).open(self.place.path().join("items")).unwrap());
        command.env("no_proxy", "*").env_remove("PYTHONUNBUFFERED");
        Running::start(command)
    }

    /// The items that a shard has processed so far.
    fn items(&self, shard: usize) -> Vec<usize> {
        let prefix = format!("shard {shard}: item ");
        self.place.lines("items").iter().filter_map(|line| line.strip_prefix(&prefix)?.parse().ok()).collect()
    }

    /// Waits until each member runs as many shards as `shares` says, and each shard has then processed two more items.
    #[track_caller]
    fn wait_for_progress(&self, members: &[&Running], shares: &[usize]) {
        wait_for_shares(members, shares);
        let before: Vec<usize> = (0..Self::SHARDS).map(|shard| self.items(shard).len()).collect();
        wait_until("more items", || (0..Self::SHARDS).all(|shard| self.items(shard).len() >= before[shard] + 2));
    }
}

#[test]
fn recipe_loses_no_item() {
    let recipe = Recipe::new();
    let place = &recipe.place;
    let mut first = recipe.start_member("a");
    let second = recipe.start_member("b");
    recipe.wait_for_progress(&[&first, &second], &[2, 2]);

    place.run("shards orders drain b").ok();
    recipe.wait_for_progress(&[&first, &second], &[4, 0]);

    // A deploy stops the first member.
    place.run("shards orders undrain b").ok();
    first.signal(Signal::TERM);
    assert_eq!(first.code(), 0);
    recipe.wait_for_progress(&[&second], &[4]);

    // The command of one shard crashes.
    let guard = children(second.pid())[0];
    let command = children(guard)[0];
    kill_process(command, Signal::KILL).unwrap();
    recipe.wait_for_progress(&[&second], &[4]);

    // The only member is killed, and its replacement is stopped.
    drop(second);
    let mut third = recipe.start_member("c");
    recipe.wait_for_progress(&[&third], &[4]);
    third.signal(Signal::TERM);
    assert_eq!(third.code(), 0);

    for shard in 0..Recipe::SHARDS {
        // A crash before the checkpoint is saved repeats one item.
        let mut items = recipe.items(shard);
        items.dedup();
        assert_eq!(items, Vec::from_iter(0..items.len()), "the items of shard {shard}");

        let checkpoint = place.run(&format!("shards orders checkpoint {shard}")).stdout;
        assert_eq!(checkpoint, items.len().to_string(), "the checkpoint of shard {shard}");
    }
}

#[test]
fn failed_check_restarts_only_its_shard() {
    let place = Place::new();
    let mut options = vec!["--shards", "2", "--rebalance-delay", "0"];
    options.extend(["--check", "test $ELECTION_SHARD = 0", "--check-every", "100ms"]);
    let _member = place.supervise(&options, "echo >> starts-$ELECTION_SHARD; exec sleep 1000");

    wait_until("the restart of shard 1", || place.lines("starts-1").len() > 1);
    wait_until("the report", || reports_trouble(&place, "shard 1."));
    assert_eq!(place.lines("starts-0").len(), 1);
}

#[test]
fn healthy_member_runs_the_shards_of_one_in_a_crash_loop() {
    let place = Place::new();
    let start_member = || place.supervise(&["--shards", "2", "--rebalance-delay", "500ms"], "exec sleep 1000");
    let healthy = start_member();
    let mut crashing = start_member();
    wait_for_shares(&[&healthy, &crashing], &[1, 1]);
    let mut crash_and_restart = || {
        // The assignment drops the old process, which kills it.
        crashing = start_member();
        std::thread::sleep(Duration::from_secs(1));
    };

    wait_until("the report", || {
        crash_and_restart();
        reports_trouble(&place, "keep crashing")
    });
    wait_until("both shards on the healthy member", || {
        crash_and_restart();
        children(healthy.pid()).len() == 2
    });

    let guards = children(healthy.pid());
    for _ in 0..4 {
        crash_and_restart();
    }
    assert_eq!(children(healthy.pid()), guards, "further crashes must not disturb the shards");
}

/// The work of all shards fails while the file `down` exists, as in the outage of a database that all members use.
#[test]
fn work_resumes_in_place_after_a_shared_outage() {
    let place = Place::new();
    let start_member = |name: &str| {
        let script = format!(
            "echo {name} >> starts-$ELECTION_SHARD
            while test ! -e down; do echo >> work-$ELECTION_SHARD; sleep 0.1; done; exit 1"
        );
        place.supervise(&["--shards", "4", "--rebalance-delay", "0"], &script)
    };
    let members = ["a", "b"].map(start_member);
    wait_for_shares(&members.each_ref(), &[2, 2]);
    let work_files = [0, 1, 2, 3].map(|shard| format!("work-{shard}"));
    wait_for_work(&place, &work_files);
    let starts_per_shard = || [0, 1, 2, 3].map(|shard| place.lines(&format!("starts-{shard}")));
    let starts_before = starts_per_shard();

    place.write("down", "");
    std::thread::sleep(Duration::from_secs(4));
    std::fs::remove_file(place.path().join("down")).unwrap();
    let recovered_at = Instant::now();
    wait_for_work(&place, &work_files);
    println!("work resumed after {:.1?}", recovered_at.elapsed());

    for (before, after) in starts_before.iter().zip(starts_per_shard()) {
        let owner = before.last().unwrap();
        let restarts = &after[before.len()..];
        assert!(!restarts.is_empty(), "a shard of {owner} has not restarted");
        assert!(restarts.iter().all(|member| member == owner), "a shard of {owner} has moved: {restarts:?}");
    }
}
