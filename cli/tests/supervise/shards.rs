//! `run --shards` and the verb `shards`.

use std::process::Command;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::{
    Arguments, Place, Running, Server, descendants, exit, finish, outlive, wait_for, wait_until,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::assert_fails;

const WORKER: &str = r#"
    trap 'echo "stop $ELECTION_SHARD" >> log; exit' TERM
    echo "start $ELECTION_SHARD" >> log
    sleep 1000 & wait"#;

/// Starts a member of the group `e` that takes its shards without a delay.
fn start_member(place: &Place, options: &[&str], script: &str) -> Running {
    place.supervise(&[options, &["--rebalance-delay", "0"]].concat(), script)
}

/// Kills a member, and waits until its commands are dead.
fn kill_member(member: &Running) {
    outlive(&descendants(member.pid()), || member.signal(Signal::KILL));
}

/// The JSON output of a query, or `null` if the query prints none.
fn query(place: &Place, arguments: &(impl Arguments + ?Sized)) -> Value {
    let mut command = place.command(arguments);
    command.arg("--json");
    serde_json::from_str(&finish(command).stdout).unwrap_or_default()
}

#[test]
fn operators_add_pause_resume_and_remove_shards() {
    let place = Place::new();
    let mut member = start_member(&place, &["--shard-names", "eu/1, us", "--id", "web-1"], WORKER);
    place.wait_for_line("log", "start eu/1");
    place.wait_for_line("log", "start us");

    place.run(&["shards", "e", "add", "São Paulo"]).ok();
    place.run("shards e pause us").ok();
    place.run("shards e remove eu/1").ok();
    for line in ["start São Paulo", "stop us", "stop eu/1"] {
        place.wait_for_line("log", line);
    }
    assert_contains(place.run("shards e").stdout, "paused shard us");
    wait_until("the owner", || query(&place, &["shards", "e", "owner", "São Paulo"])["member"]["name"] == "web-1");

    place.run("shards e resume us").ok();
    wait_until("the second start", || place.lines("log").iter().filter(|line| *line == "start us").count() > 1);

    // The group keeps its changed list of shards when the last member has left.
    member.signal(Signal::TERM);
    assert_eq!(member.code(), 0);
    assert_contains(place.run("shards e status").ends_with(1).stdout, "2 shards on 0 members, 2 shards unowned");
    assert_contains(place.run("doctor e").stdout, "Without an owner: shards ");
}

/// Starts a member with these names, and stops it once it has started the shard `eu`.
#[track_caller]
fn run_member_once(place: &Place, names: &str) {
    place.write("log", "");
    let mut member = start_member(place, &["--shard-names", names], WORKER);
    place.wait_for_line("log", "start eu");
    member.signal(Signal::TERM);
    assert_eq!(member.code(), 0);
}

#[test]
fn member_refuses_a_listed_name_that_was_never_added() {
    let place = Place::new();
    run_member_once(&place, "eu");

    let mut member = place.logged(place.command("run e --shard-names eu,us -- sleep 600"));

    assert_eq!(member.code(), exit::OWN_ERROR);
    place.wait_for_line("output", "`dynamo-elector shards e add -- us`");
}

#[test]
fn member_restarts_with_its_list_after_a_name_was_added_or_removed() {
    let place = Place::new();
    run_member_once(&place, "eu,us");

    place.run("shards e remove us").ok();
    place.run("shards e set-checkpoint apac 3").ok();
    place.run("shards e add apac").ok();
    place.run("shards e add apac").ok();

    run_member_once(&place, "eu,us,apac");
    assert_eq!(place.run("shards e checkpoint apac").ok().stdout, "3");
}

#[test]
fn removed_shard_is_not_added_with_its_old_checkpoint_unless_asked() {
    let place = Place::new();
    run_member_once(&place, "eu,us");
    for line in ["pause eu us", "set-checkpoint eu 17", "set-checkpoint us 17", "remove eu us"] {
        place.run(&format!("shards e {line}")).ok();
    }

    let refused = place.run("shards e add apac eu us").ends_with(exit::NO);
    assert_contains(&refused.stdout, "checkpoints: eu us.");
    assert_eq!(query(&place, "shards e list")["shards"], json!([]), "nothing may be added");

    place.run("shards e delete-checkpoint eu").ok();
    place.run("shards e add eu").ok();
    place.run("shards e add us --keep-checkpoint").ok();
    place.run("shards e add us").ok();
    assert_eq!(place.run("shards e checkpoint us").ok().stdout, "17");
}

#[test]
fn records_of_a_group_are_no_elections() {
    let place = Place::new();
    let _member = start_member(&place, &["--shards", "1"], WORKER);
    place.wait_for_line("log", "start 0");

    // The verbs for elections refuse the group's records, and point to the verb `shards`.
    for line in ["pause e#member#0 -y", "unlock e#member#1 -y", "retire e#shards -y", "retire e#shard#0 -y"] {
        let _case = case!(line);
        assert_fails(place.run(line), 2, "`shards e");
    }
    assert_fails(place.run("status e"), 1, "`shards e status`");
    assert_fails(place.run("history e"), 1, "`shards e status`");
    assert_fails(place.run("run --name e --shards 2 -- true"), exit::OWN_ERROR, "shards");

    // There is no group `x`, so these names belong to ordinary locks.
    for lock in ["x#shards", "x#member#0"] {
        place.run(&["lock", lock, "--", "true"]).ok();
        place.run(&["retire", lock, "--yes"]).ok();
    }

    let list = query(&place, "list");
    let names: Vec<&Value> = list["records"].as_array().unwrap().iter().map(|record| &record["name"]).collect();
    assert_eq!(names, ["x#member#0", "x#shards"]);
    assert_eq!(list["groups"], json!(["e"]));
    assert_contains(place.run("list --all").stdout, "e#member#");
}

#[test]
fn bad_options_create_no_group() {
    let place = Place::new();

    for (line, status, cause) in [
        ("run --name e --shards 0 -- true", exit::OWN_ERROR, "shards"),
        ("run --name e --shards 2 --on-lost true -- true", exit::OWN_ERROR, "--on-lost"),
        ("run --name e --shards 2 --shard-names a -- true", exit::OWN_ERROR, "--shard-names"),
        ("run --name e --weight 2 -- true", exit::OWN_ERROR, "--shards"),
        ("run --name e --shards 2 -- ./missing", exit::NOT_FOUND, "./missing"),
    ] {
        let _case = case!(line);
        assert_fails(place.run(line), status, cause);
    }

    assert_eq!(query(&place, "list --all")["records"], json!([]));
}

#[test]
fn checkpoint_outlives_its_command_and_the_url_does_not() {
    const MAX_CHECKPOINT_BYTES: usize = 4_096;
    let place = Place::new();
    let script = r#"echo "$ELECTION_CHECKPOINT_URL" >> urls; until rm fail 2> /dev/null; do sleep 0.05; done; exit 3"#;
    let _member = start_member(&place, &["--shards", "1", "--http", "localhost:0", "--advertise", "here"], script);
    // Splits the checkpoint URL that the command got at a given start (0 is the first) into a server and a path.
    let checkpoint_url = |start: usize| {
        let url = wait_for("the command", || place.lines("urls").get(start).cloned());
        let (address, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
        (Server::Tcp(address.to_owned()), format!("/{path}"))
    };

    let (server, first_path) = checkpoint_url(0);
    assert_eq!(server.get(&first_path).status, 204);
    assert_eq!(server.post_form(&first_path, "", &"x".repeat(MAX_CHECKPOINT_BYTES)).status, 204);
    assert_eq!(server.post_form(&first_path, "", "17").status, 204);
    let too_long = format!("Content-Length: {}\r\n", MAX_CHECKPOINT_BYTES + 1);
    assert_eq!(server.send(&format!("PUT {first_path}"), &too_long).unwrap().status, 413);

    // The server for checkpoints also serves the member's other HTTP paths.
    wait_until("the status", || server.get("/v1/shards").json()["running"] == json!(["0"]));
    assert_eq!(server.get("/v1/shards/owner?key=order-7").json()["member"]["advertised"], "here");
    assert_eq!(server.get("/v1/shards/map").json()["shards"][0]["state"], "owned");
    for path in ["/livez", "/readyz", "/metrics", "/ui/shards?name=e"] {
        assert_eq!(server.get(path).status, 200, "{path}");
    }

    place.write("fail", "");
    let (_, second_path) = checkpoint_url(1);
    assert_eq!(server.get(&second_path).body, "17");
    assert_eq!(server.post(&first_path).status, 409);
    assert_eq!(place.run("shards e checkpoint 0").stdout, "17");
}

#[test]
#[ignore = "long: the gate runs it"]
fn slot_of_killed_member_runs_out() {
    let place = Place::new();
    let member = start_member(&place, &["--shards", "2"], WORKER);
    wait_until("both commands", || place.lines("log").len() >= 2);
    place.run("shards e status").ok();

    kill_member(&member);

    assert_contains(place.run("shards e status").ends_with(1).stdout, "Start a member.");
    let group = query(&place, "shards e status --verify");
    assert_eq!(group["members"][0]["state"], "lost", "{group}");
    assert_eq!(group["shards"][1]["state"], "unowned", "{group}");
    let slot_record = format!("e#member#{}", group["members"][0]["slot"]);
    assert_eq!(place.state(&slot_record), "held", "the slot must expire without a release");
    for line in ["shards e list", "shards e owner key"] {
        let _case = case!(line);
        assert_contains(place.run(line).ends_with(1).stdout, "unowned");
    }
}

#[test]
fn operators_set_and_delete_checkpoints_and_change_the_count() {
    let place = Place::new();
    let _member = start_member(&place, &["--shards", "1"], WORKER);
    place.wait_for_line("log", "start 0");
    assert_fails(place.run("shards e set-checkpoint 0 17"), 2, "pause it first");
    assert_fails(place.run("shards e count 2"), 2, "pause all");

    place.run("shards e pause 0").ok();
    wait_until("the stop of the shard", || place.run("shards e set-checkpoint 0 -1").code == 0);
    place.run("shards e count 2").ok();

    assert_eq!(place.run("shards e checkpoint 0").stdout, "-1");
    let shards = &query(&place, "shards e list --saved")["shards"];
    assert!(shards[0]["saved_ms_ago"].is_u64(), "{shards}");
    assert_eq!(shards[1]["state"], "paused", "{shards}");

    place.run("shards e delete-checkpoint 0").ok();
    place.run("shards e checkpoint 0").ends_with(1);
}

#[test]
fn checkpoint_of_a_group_that_does_not_exist_is_changed_with_a_warning() {
    let place = Place::new();
    let _member = start_member(&place, &["--shard-names", "eu"], WORKER);
    place.wait_for_line("log", "start eu");

    for change in ["set-checkpoint us 17", "delete-checkpoint us"] {
        let _case = case!(change);
        assert_lacks(place.run(&format!("shards e {change}")).ok().stderr, "has no group");
        assert_contains(place.run(&format!("shards typo {change}")).ok().stderr, "has no group");
    }
}

/// Runs the first `sh` code block after `heading` in `docs/shards.md`, on the group `e`.
#[track_caller]
fn follow_recipe(place: &Place, heading: &str) {
    let (_, section) = include_str!("../../../docs/shards.md").split_once(heading).unwrap();
    let (_, from_recipe) = section.split_once("```sh\n").unwrap();
    let (recipe, _) = from_recipe.split_once("```").unwrap();

    let script = recipe.replace("dynamo-elector shards orders", "./program --embedded locks.db shards e");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).current_dir(place.path());
    finish(shell).ok();
}

#[test]
#[ignore = "long: the gate runs it"]
fn recipes_of_the_manual_work_after_all_members_were_killed() {
    let place = Place::new();
    place.install();
    let run_and_kill_member = |shards: usize| {
        let script = r#"echo "$ELECTION_SHARD" >> "of-$ELECTION_SHARD_COUNT"; exec sleep 1000"#;
        let member = start_member(&place, &["--shards", &shards.to_string()], script);
        wait_until("all commands", || place.lines(&format!("of-{shards}")).len() >= shards);
        kill_member(&member);
        place.run("shards e status --verify").ends_with(1);
    };
    place.run("table create").ok();
    place.run(&["shards", "e", "set-checkpoint", "1", "-a b"]).ok();

    // The script from `docs/shards.md` doubles the number of shards, and copies the checkpoint of each shard N to the
    // new shard N + 4.
    run_and_kill_member(4);
    follow_recipe(&place, "### Changing the count");
    assert_eq!(place.run("shards e checkpoint 1").stdout, "-a b");
    assert_eq!(place.run("shards e checkpoint 5").stdout, "-a b");
    place.run("shards e checkpoint 4").ends_with(1);

    place.run("shards e resume 0 1 2 3 4 5 6 7").ok();
    run_and_kill_member(8);
    follow_recipe(&place, "### Changing a checkpoint");
    assert_eq!(place.run("shards e checkpoint 3").stdout, "1042");
}

#[test]
fn status_says_when_and_why_a_shard_fails() {
    let place = Place::new();
    let script = r#"[ "$ELECTION_SHARD" != 1 ] || exit 3; sleep 1000"#;
    let _member = start_member(&place, &["--shards", "2", "--id", "web-1"], script);

    let report = wait_for("the reason", || {
        Some(place.run("shards e status").stdout).filter(|report| report.contains("Shard 1 last failed at 2"))
    });

    assert_contains(report, " UTC on web-1: the command has ended with exit code 3");
}
