//! The subcommand `shards`, and the environment variables and HTTP routes of `run --shards`.

use std::time::Duration;

use dynamo_elector_rig::cli::{Place, wait_until};

use super::{Facts, command, json_output, start_living_holders, start_server, stored_table};

/// Runs `commands`, and meanwhile fakes heartbeats for the members of shard groups in a stored table.
/// Those members no longer run, and a dead member would own no shard.
fn with_living_members(place: &Place, commands: impl FnOnce() + Send) {
    // `stampedVersion` repeats `recordVersionNumber`, so the SQL replaces the version everywhere in the item.
    let heartbeat = "UPDATE locks SET item_json = replace(item_json, item_json ->> '$.recordVersionNumber.S', \
        lower(hex(randomblob(16)))) WHERE pk LIKE '%#member#%'; COMMIT";

    std::thread::scope(|scope| {
        let commands = scope.spawn(commands);
        while !commands.is_finished() {
            place.block_table().execute_batch(heartbeat).unwrap();
            std::thread::sleep(Duration::from_millis(200));
        }
    });
}

#[test]
#[ignore = "long: the gate runs it"]
fn released_verbs_work_on_stored_groups() {
    let place = stored_table("894a76c");
    let folder = place.path();
    let _holders = start_living_holders(&place);
    let mut facts = Facts::default();

    with_living_members(&place, || {
        for line in [
            "shards numbered",
            "shards numbered status",
            "shards failing status",
            "shards numbered list",
            "shards numbered owner order-8",
            "shards named owner absent",
        ] {
            facts.add_command(folder, line);
        }
        // Programs that route requests calculate a key's shard on their own, so the shard must not change between
        // releases.
        let owner = json_output(folder, "shards numbered owner order-8");
        facts.add(format!("the shard of order-8: {}", owner["shard"]));
    });

    for line in [
        "list",
        "list --all",
        "doctor numbered",
        "shards numbered",
        "shards numbered status",
        "shards absent status",
        "shards numbered checkpoint 0",
        "shards numbered resume 2",
        "shards numbered pause 3",
        "shards numbered drain small",
        "shards named undrain drained",
        "shards named add new",
        "shards named checkpoint new",
        "shards named remove new",
        "shards named repair --yes",
    ] {
        facts.add_command(folder, line);
    }

    facts.assert_has_baseline("shards.txt");
}

#[test]
fn released_verbs_work_on_groups_in_trouble() {
    let place = stored_table("c69a586");
    let folder = place.path();
    let mut facts = Facts::default();

    with_living_members(&place, || {
        facts.add_command(folder, "shards crashing list --saved");
        facts.add_command(folder, "shards limited list");
    });
    for line in [
        "shards numbered set-checkpoint 2 17",
        "shards numbered checkpoint 2",
        "shards numbered delete-checkpoint 2",
        "shards numbered set-checkpoint 7 17",
        "shards numbered count 6",
    ] {
        facts.add_command(folder, line);
    }

    facts.assert_has_baseline("trouble.txt");
}

#[test]
fn member_has_released_variables_and_routes() {
    let place = stored_table("894a76c");
    let folder = place.path();
    let options = "--shards 1 --rebalance-delay 0 --max-shards 1 --advertise here --check-every 100ms";
    let mut member = command(folder, &format!("run --name g --http unix:socket {options}"));
    member.args(["--check", "sh variables check", "--", "sh", "-c", "sh variables command; sleep 1000"]);
    let (_member, server) = start_server(folder, member);
    let mut facts = Facts::default();

    let command_variables = facts.add_variables(folder, "command");
    facts.add_variables(folder, "check");

    let checkpoint_url = &command_variables["ELECTION_CHECKPOINT_URL"];
    let checkpoint_path = &checkpoint_url[checkpoint_url.find("/v1/checkpoints/").unwrap()..];
    for (step, (method, body)) in (1..).zip([("GET", ""), ("PUT", "17"), ("GET", ""), ("POST", "18"), ("GET", "")]) {
        let header_and_body = format!("Content-Length: {}\r\n\r\n{body}", body.len());
        let response = server.send(&format!("{method} {checkpoint_path}"), &header_and_body).unwrap();
        facts.add(format!("checkpoint, step {step}, {method} {body:?}: {} {:?}", response.status, response.body));
    }
    facts.add_command(folder, "shards g checkpoint 0");

    wait_until("the status", || server.get("/v1/shards").json()["running"][0] == "0");
    wait_until("the map", || server.get("/v1/shards/map").json()["shards"][0]["state"] == "owned");
    let paths = "/v1/shards /v1/shards/map /v1/shards/owner?key=k /v1/shards/owner /v1/checkpoints/ended /livez /healthz \
        /readyz /startupz /metrics /ui/ /ui/shards?name=g /ui/shard?name=g&shard=0 \
        /ui/operate-shards?name=g&do=pause";
    facts.add_get_requests(&server, paths);
    facts.add_metrics(&server);

    facts.assert_has_baseline("member.txt");
}
