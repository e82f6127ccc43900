//! `run --shards` and the verb `shards`.

use dynamo_elector_rig::cli::{Done, Place, Server, descendants, finish, outlive, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

const WORKER: &str = r#"
    trap 'echo "stop $ELECTION_SHARD" >> log; exit' TERM
    echo "start $ELECTION_SHARD" >> log
    sleep 1000 & wait"#;

fn ask(place: &Place, words: &[&str]) -> Value {
    serde_json::from_str(&place.run(&[words, &["--json"]].concat()).stdout).unwrap_or_default()
}

#[track_caller]
fn change(place: &Place, words: &[&str]) {
    let Done { code, stderr: error, .. } = place.run(&[&["shards", "e"], words].concat());
    assert_eq!(code, 0, "{error}");
}

#[track_caller]
fn assert_refused(place: &Place, line: &str, code: i32, cause: &str) {
    let Done { code: found, stderr: error, .. } = place.run(&line.split(' ').collect::<Vec<_>>());
    assert!(found == code && error.contains(cause), "{line}: {found}, {error}");
}

#[test]
fn operators_add_pause_resume_and_remove_shards() {
    let place = Place::new();
    let mut member = place.supervise(&["--shard-names", "eu/1, us", "--id", "web-1", "--rebalance-delay", "0"], WORKER);
    place.wait_for_line("log", "start eu/1");
    place.wait_for_line("log", "start us");
    change(&place, &["add", "São Paulo"]);
    change(&place, &["pause", "us"]);
    change(&place, &["remove", "eu/1"]);
    for line in ["start São Paulo", "stop us", "stop eu/1"] {
        place.wait_for_line("log", line);
    }
    assert!(place.run(&["shards", "e"]).stdout.contains("paused shard us"));
    wait_until("the owner", || ask(&place, &["shards", "e", "owner", "São Paulo"])["member"]["name"] == "web-1");
    change(&place, &["resume", "us"]);
    wait_until("the second start", || place.lines("log").iter().filter(|line| *line == "start us").count() > 1);
    member.signal(Signal::TERM);
    assert_eq!(member.code(), 0);
    let Done { code, stdout: text, .. } = place.run(&["shards", "e", "status"]);
    assert!(code == 1 && text.contains("2 shards on 0 members, 2 shards unowned"), "{text}");
    assert!(place.run(&["doctor", "e"]).stdout.contains("Without an owner: shards "));
}

#[test]
fn records_of_a_group_are_no_elections() {
    let place = Place::new();
    let _member = place.supervise(&["--shards", "1", "--rebalance-delay", "0"], WORKER);
    place.wait_for_line("log", "start 0");
    for line in ["pause e#member#0 -y", "unlock e#member#1 -y", "retire e#shards -y", "retire e#shard#0 -y"] {
        assert_refused(&place, line, 2, "`shards e");
    }
    assert_refused(&place, "status e", 1, "`shards e status`");
    assert_refused(&place, "history e", 1, "`shards e status`");
    assert_refused(&place, "run --name e --shards 2 -- true", 125, "shards");
    for lock in ["x#shards", "x#member#0"] {
        assert_eq!(place.run(&["lock", lock, "--", "true"]).code, 0);
        assert_eq!(place.run(&["retire", lock, "--yes"]).code, 0);
    }
    let listed = ask(&place, &["list"]);
    let names: Vec<_> = listed["records"].as_array().unwrap().iter().map(|record| &record["name"]).collect();
    assert_eq!(json!([names, listed["groups"]]), json!([["x#member#0", "x#shards"], ["e"]]));
    assert!(place.run(&["list", "--all"]).stdout.contains("e#member#"));
}

#[test]
fn bad_options_create_no_group() {
    let place = Place::new();
    assert_refused(&place, "run --name e --shards 0 -- true", 125, "shards");
    assert_refused(&place, "run --name e --shards 2 --on-lost true -- true", 125, "--on-lost");
    assert_refused(&place, "run --name e --shards 2 --shard-names a -- true", 125, "--shard-names");
    assert_refused(&place, "run --name e --weight 2 -- true", 125, "--shards");
    assert_refused(&place, "run --name e --shards 2 -- ./missing", 127, "./missing");
    assert_eq!(ask(&place, &["list", "--all"])["records"], json!([]));
}

#[test]
fn checkpoint_outlives_its_command_and_the_url_does_not() {
    let place = Place::new();
    let script = r#"echo "$ELECTION_CHECKPOINT_URL" >> urls; until rm fail 2> /dev/null; do sleep 0.05; done; exit 3"#;
    let _member = place.supervise(
        &["--shards", "1", "--rebalance-delay", "0", "--http", "localhost:0", "--advertise", "here"],
        script,
    );
    let url = |index: usize| {
        let url = wait_for("the command", || place.lines("urls").get(index).cloned());
        let (address, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
        (Server::Tcp(address.to_owned()), format!("/{path}"))
    };
    let (server, first) = url(0);
    let save = |path: &str, value: &str| server.post_form(path, "", value).status;
    assert_eq!(server.get(&first).status, 204);
    assert_eq!([save(&first, &"x".repeat(4_096)), save(&first, "17")], [204, 204]);
    assert_eq!(server.send(&format!("PUT {first}"), "Content-Length: 4097\r\n").unwrap().status, 413);
    wait_until("the status", || server.get("/v1/shards").json()["running"] == json!(["0"]));
    assert_eq!(server.get("/v1/shards/owner?key=order-7").json()["member"]["advertised"], "here");
    assert_eq!(server.get("/v1/shards/map").json()["shards"][0]["state"], "owned");
    assert_eq!(["/livez", "/readyz", "/metrics", "/ui/shards?name=e"].map(|path| server.get(path).status), [200; 4]);

    place.write("fail", "");
    assert_eq!(server.get(&url(1).1).body, "17");
    assert_eq!(server.post(&first).status, 409);
    assert_eq!(place.run(&["shards", "e", "checkpoint", "0"]).stdout, "17");
}

#[test]
#[ignore = "long: the gate runs it"]
fn slot_of_killed_member_runs_out() {
    let place = Place::new();
    let member = place.supervise(&["--shards", "2", "--rebalance-delay", "0"], WORKER);
    wait_until("both commands", || place.lines("log").len() >= 2);
    place.run("shards e status").ok();
    outlive(&descendants(member.pid()), || member.signal(Signal::KILL));
    let Done { code, stdout, .. } = place.run("shards e status");
    assert!(code == 1 && stdout.contains("Start a member."), "{code}: {stdout}");
    let group = ask(&place, &["shards", "e", "status", "--verify"]);
    assert_eq!([&group["members"][0]["state"], &group["shards"][1]["state"]], ["lost", "unowned"]);
    assert_eq!(place.state(&format!("e#member#{}", group["members"][0]["slot"])), "held");
    for query in ["shards e list", "shards e owner key"] {
        assert!(place.run(query).ends_with(1).stdout.contains("unowned"), "{query}");
    }
}

#[test]
fn operators_set_and_delete_checkpoints_and_change_the_count() {
    let place = Place::new();
    let _member = place.supervise(&["--shards", "1", "--rebalance-delay", "0"], WORKER);
    place.wait_for_line("log", "start 0");
    assert_refused(&place, "shards e set-checkpoint 0 17", 2, "pause it first");
    assert_refused(&place, "shards e count 2", 2, "pause all");
    change(&place, &["pause", "0"]);
    wait_until("the stop", || place.run(&["shards", "e", "set-checkpoint", "0", "-1"]).code == 0);
    change(&place, &["count", "2"]);
    assert_eq!(place.run(&["shards", "e", "checkpoint", "0"]).stdout, "-1");
    let shards = &ask(&place, &["shards", "e", "list", "--saved"])["shards"];
    assert!(shards[0]["saved_ms_ago"].is_u64() && shards[1]["state"] == "paused", "{shards}");
    change(&place, &["delete-checkpoint", "0"]);
    assert_eq!(place.run(&["shards", "e", "checkpoint", "0"]).code, 1);
}

#[test]
fn checkpoint_of_a_group_that_does_not_exist_is_changed_with_a_warning() {
    let place = Place::new();
    let _member = place.supervise(&["--shard-names", "eu", "--rebalance-delay", "0"], WORKER);
    place.wait_for_line("log", "start eu");
    for verb in ["set-checkpoint us 17", "delete-checkpoint us"] {
        for (group, is_warned) in [("e", false), ("typo", true)] {
            let Done { code, stderr, .. } = place.run(format!("shards {group} {verb}").as_str());
            assert_eq!((code, stderr.contains("has no group")), (0, is_warned), "{group} {verb}: {stderr}");
        }
    }
}

/// The lines of the block in this section of the manual.
fn recipe(section: &str) -> &'static str {
    let text = include_str!("../../../docs/shards.md").split_once(section).unwrap().1;
    text.split_once("```sh\n").unwrap().1.split_once("```").unwrap().0
}

#[test]
#[ignore = "long: the gate runs it"]
fn recipes_of_the_manual_work_after_all_members_were_killed() {
    let place = Place::new();
    place.install();
    let follow = |section: &str| {
        let script = recipe(section).replace("dynamo-elector shards orders", "./program --embedded locks.db shards e");
        let mut shell = std::process::Command::new("sh");
        shell.args(["-ec", &script]).current_dir(place.path());
        finish(shell).ok();
    };
    let run_and_kill = |count: usize| {
        let script = r#"echo "$ELECTION_SHARD" >> "of-$ELECTION_SHARD_COUNT"; exec sleep 1000"#;
        let member = place.supervise(&["--shards", &count.to_string(), "--rebalance-delay", "0"], script);
        wait_until("all commands", || place.lines(&format!("of-{count}")).len() >= count);
        outlive(&descendants(member.pid()), || member.signal(Signal::KILL));
        place.run("shards e status --verify").ends_with(1);
    };
    let checkpoint = |shard: &str| place.run(&["shards", "e", "checkpoint", shard]);

    place.run("table create").ok();
    change(&place, &["set-checkpoint", "1", "-a b"]);
    run_and_kill(4);
    follow("### Changing the count");
    assert_eq!([checkpoint("1").stdout, checkpoint("5").stdout], ["-a b"; 2]);
    assert_eq!(checkpoint("4").code, 1);

    change(&place, &["resume", "0", "1", "2", "3", "4", "5", "6", "7"]);
    run_and_kill(8);
    follow("### Changing a checkpoint");
    assert_eq!(checkpoint("3").stdout, "1042");
}
