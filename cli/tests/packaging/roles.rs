//! Each verb and flag runs under exactly the policies that the table in `iam/README.md` names for it.

use std::collections::BTreeSet;

use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Running, Server, finish, program, start_on_terminal, wait_for, wait_until};
use rustix::process::Signal;

use crate::read;

/// Lines that go on until they are stopped, each beside no other process.
const SERVICES: [&str; 5] = [
    "run --name billing --fence-record --lease-format java --max-term 1h -- sh work",
    "serve --name billing --listen unix:http --on-elected ./work",
    "cron --name billing --fence-record --http unix:http crontab",
    "run --name billing --shards 2 --fence-record --http unix:http -- sh work",
    "run --name billing --shard-names eu,us -- sh work",
];
/// Lines that go on until they are stopped, beside a leader.
const VIEWS: [&str; 4] = ["watch billing", "watch", "ui --listen unix:http", "top"];
/// Lines that end by themselves, beside two candidates.
const OF_ELECTIONS: [&str; 13] = [
    "status billing --verify",
    "is-leader billing --owner one",
    "hand-off billing --wait 20s",
    "transfer billing --to one",
    "resign billing",
    "history billing",
    "list --all",
    "doctor billing --fence-record",
    "pause billing --yes --keep-leader",
    "pause billing --yes",
    "unlock billing --yes",
    "resume billing",
    "table check",
];
const OF_LOCKS: [&str; 7] = [
    "table create --deletion-protection",
    "lock billing --try -- true",
    "lock billing --wait 1s --fence-record -- true",
    "lock billing --slots 64 --fence-record --lease 5m -- true",
    "lock billing --once v42 -- true",
    "repair billing --above 7 --newer-format --fence-record --yes",
    "retire billing --yes",
];
const OF_JOBS: [&str; 7] = [
    "jobs billing pause work --reason test",
    "jobs billing trigger work --wait",
    "jobs billing backfill work 2020-01-01T00:00:00Z 2020-01-01T00:00:00Z",
    "jobs billing cancel-backfill work",
    "jobs billing cancel work",
    "jobs billing resume work",
    "jobs billing list",
];
const OF_SHARDS: [&str; 15] = [
    "shards billing status --verify",
    "shards billing status",
    "shards billing owner eu",
    "shards billing set-checkpoint us 17",
    "shards billing checkpoint us",
    "shards billing delete-checkpoint us",
    "shards billing list --saved",
    "shards billing add us",
    "shards billing pause us",
    "shards billing resume us",
    "shards billing remove us",
    "shards billing drain web",
    "shards billing undrain web",
    "shards billing repair --yes",
    "shards counted count 3",
];
const FOR_CLIENTS: &str = "serve --for-clients billing --fence-record --listen unix:http";
const WITHOUT_TABLE: [&str; 4] = ["table policy admin", "cron --dry-run crontab", "completions bash", "man"];
/// Flags that change neither the action nor the key of any request, and those of `doctor`, which has its own tests.
const OTHER_FLAGS: &str = "
    --portable-guard
    --account --advertise --allow-new-privileges --api-token-file --background --by --catch-up --check --check-every
    --check-failures --check-timeout --conflict-exit-code --crash-file --delivery --drain --embedded --endpoint-url
    --fencing-token --followers-poll --from --grace --help --holder --hook-timeout --id --json --leader-file --log-format
    --max-shards --metrics
    --on-failure --on-lost --on-success --overlap --partition-key --profile --quiet --raw-output --rebalance-delay
    --region --restart --restart-limit --retry --role --scan-every --self-test --settle --sort-key --sort-value
    --stall-timeout --stop-signal --stop-timeout --table --timeout --timing --token-file --trial --user-column --verbose
    --version --watch --weight --write-to";

/// The policies of the row whose entry fits this line best.
fn policies_for(line: &str) -> Vec<String> {
    let (manual, words) = (read("iam/README.md"), line.split(' ').collect::<Vec<_>>());
    let rows = manual.lines().map(|row| row.split('|').collect::<Vec<_>>()).filter(|cells| cells.len() == 5);
    let entries = rows.flat_map(|cells| {
        cells[2].split('`').skip(1).step_by(2).map(move |entry| (entry, cells[1])).collect::<Vec<_>>()
    });
    let fits = |entry: &str| {
        entry.split(' ').next() == Some(words[0])
            && entry.replace("NAME", "billing").split(' ').all(|word| words.contains(&word))
    };
    let best = entries.filter(|(entry, _)| fits(entry)).max_by_key(|(entry, _)| entry.len());
    let (_, policies) = best.unwrap_or_else(|| panic!("iam/README.md has no row for {line}"));
    policies.split(['[', ']']).skip(1).step_by(2).map(str::to_owned).collect()
}

fn account() -> Aws {
    let aws = Aws::start();
    aws.write("work", "#!/bin/sh\necho >> worked; exec sleep ${1:-600}");
    std::fs::set_permissions(aws.home().join("work"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    aws.write("crontab", "#: name=work\n* * * * * * * sh work 0\n");
    aws
}

/// The program with this line, after the table has begun to enforce its policies.
fn under_its_policies(aws: &Aws, line: &str) -> std::process::Command {
    let name = if line.contains("counted") { "counted" } else { "billing" };
    match &policies_for(line)[..] {
        [] => aws.rule(|_| false),
        policies => aws.enforce(aws.policies(&policies.join(" "), name)),
    }
    aws.command(&format!("--timing fast {line}"))
}

/// Whether a request is the optional read by which a verb looks for a group with the name of its election, or the reverse.
fn looks_for_same_name(line: &str, request: &str) -> bool {
    let key = match line.split(' ').collect::<Vec<_>>()[..] {
        ["pause" | "resume", name, ..] => format!("{name}#shards"),
        ["shards", name, "pause" | "remove", ..] => name.to_owned(),
        _ => return false,
    };
    request.contains("GetItem") && request.ends_with(&format!("{key:?}"))
}

fn run_all(aws: &Aws, lines: &[&str]) {
    for line in lines {
        let done = finish(under_its_policies(aws, line));
        // `doctor` tries the keys of other roles too. The code 1 is a finding, such as that there is nothing to cancel.
        let mut denied = Some(aws.denied()).filter(|_| !line.starts_with("doctor")).unwrap_or_default();
        denied.retain(|request| !looks_for_same_name(line, request));
        assert!(done.code <= 1 && denied.is_empty() && !done.stdout.contains("denied"), "{line}: {denied:?} {done:?}");
    }
}

/// Starts a process with all permissions, and waits for its work.
fn start_work(aws: &Aws, line: &str) -> Running {
    let running = aws.table.logged(aws.table.with_timing("fast").command(line));
    aws.table.wait_for_line("worked", "");
    running
}

#[test]
fn services_work_under_their_policies() {
    for line in SERVICES {
        let aws = account();
        let mut service = aws.table.logged(under_its_policies(&aws, line));
        aws.table.wait_for_line("worked", "");
        if line.contains("--shards") {
            assert_eq!(Server::Unix(aws.home().join("http")).get("/v1/shards/map").status, 200);
        }
        service.signal(Signal::TERM);
        service.ended();
        assert_eq!(aws.denied(), [""; 0], "{line}");
    }
}

#[test]
fn sidecar_serves_clients_under_its_policies() {
    let aws = account();
    let _sidecar = aws.table.logged(under_its_policies(&aws, FOR_CLIENTS));
    let server = Server::Unix(aws.home().join("http"));
    wait_for("the sidecar", || server.send("GET /livez", "").ok());
    for path in ["locks?name=billing", "locks?name=billing&slots=12", "terms?name=billing"] {
        let granted = server.post(&format!("/v1/{path}&wait=15s"));
        assert_eq!(granted.status, 201, "{path}: {granted:?}");
        let release = format!("DELETE /v1/leases/{}", granted.json()["id"].as_str().unwrap());
        assert_eq!(server.send(&release, "").unwrap().status, 204);
    }
    assert_eq!(aws.denied(), [""; 0]);
}

#[test]
fn views_work_under_their_policies() {
    let aws = account();
    let _leader = start_work(&aws, "--owner web-7 cron --name billing crontab");
    for line in VIEWS {
        let (_view, mut terminal) = start_on_terminal(under_its_policies(&aws, line));
        let mut screen = Vec::new();
        wait_until(line, || {
            _ = std::io::Read::read_to_end(&mut terminal, &mut screen);
            let page = Server::Unix(aws.home().join("http")).send("GET /ui/election?name=billing", "");
            screen.extend(page.map(|page| page.body).unwrap_or_default().bytes());
            String::from_utf8_lossy(&screen).contains("web-7")
        });
        assert_eq!(aws.denied(), [""; 0], "{line}");
    }
}

#[test]
fn verbs_for_elections_and_locks_work_under_their_policies() {
    let aws = account();
    run_all(&aws, &WITHOUT_TABLE);
    assert!(aws.calls().is_empty());
    run_all(&aws, &OF_LOCKS);
    let aws = account();
    let _candidates =
        ["one", "two"].map(|id| start_work(&aws, &format!("--owner {id} run --name billing --id {id} -- sh work")));
    run_all(&aws, &OF_ELECTIONS);
}

#[test]
fn verbs_for_jobs_work_under_their_policy() {
    let aws = account();
    let _leader = start_work(&aws, "cron --name billing crontab");
    run_all(&aws, &OF_JOBS);
}

#[test]
fn verbs_for_shards_work_under_their_policies() {
    let aws = account();
    let mut counted = start_work(&aws, "run --name counted --shards 2 -- sh work");
    counted.signal(Signal::TERM);
    counted.ended();
    std::fs::remove_file(aws.home().join("worked")).unwrap();
    let _member = start_work(&aws, "run --name billing --shard-names eu --id web -- sh work");
    run_all(&aws, &OF_SHARDS);
}

/// Adds the verbs below `path` that have none below them, and their flags, as the help lists them.
fn read_help(path: &[String], verbs: &mut Vec<Vec<String>>, flags: &mut BTreeSet<String>) {
    let mut command = program();
    command.arg("help").args(path);
    let help = finish(command).ok().stdout;
    let options = help.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
    flags.extend(
        options
            .filter_map(|line| line.split([' ', '.']).take(2).find(|word| word.len() > 2 && word.starts_with("--")))
            .map(str::to_owned),
    );
    let listed = help.split("\n\n").filter(|section| section.starts_with("Commands")).flat_map(str::lines);
    let below: Vec<_> = listed
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|verb| !["", "help"].contains(verb))
        .collect();
    if below.is_empty() {
        verbs.push(path.to_vec());
    }
    for verb in below {
        read_help(&[path, &[verb.to_owned()]].concat(), verbs, flags);
    }
}

#[test]
fn each_verb_and_flag_is_tried() {
    let (mut verbs, mut flags) = (Vec::new(), BTreeSet::new());
    read_help(&[], &mut verbs, &mut flags);
    assert!(verbs.len() > 40 && flags.len() > 60, "is the help still read? {verbs:?} {flags:?}");
    let lines = [&SERVICES[..], &VIEWS, &OF_ELECTIONS, &OF_LOCKS, &OF_JOBS, &OF_SHARDS, &WITHOUT_TABLE, &[FOR_CLIENTS]]
        .concat();
    let lines: Vec<Vec<&str>> = lines.iter().map(|line| line.split(' ').collect()).collect();
    for verb in verbs {
        let tries_it = |line: &Vec<&str>| line[0] == verb[0] && verb.iter().all(|word| line.contains(&word.as_str()));
        assert!(lines.iter().any(tries_it), "no line of this file tries {verb:?}");
    }
    let known: BTreeSet<&str> = lines.concat().into_iter().chain(OTHER_FLAGS.split_whitespace()).collect();
    let new: Vec<_> = flags.iter().filter(|flag| !known.contains(flag.as_str())).collect();
    assert!(new.is_empty(), "try {new:?} in a line of this file, or add them to OTHER_FLAGS");
}

#[test]
fn cron_without_its_policy_is_unready_and_leaves_the_lead_to_another() {
    let aws = account();
    aws.assume("candidate");
    let _unfit = aws.table.logged(aws.command("cron --name billing --http unix:http crontab"));
    let server = Server::Unix(aws.home().join("http"));
    let unready =
        wait_for("the reason", || server.send("GET /readyz", "").ok().filter(|ready| ready.body.contains("scheduler")));
    assert!(unready.status == 503 && unready.body.contains("billing#schedule"), "{unready:?}");
    assert!(aws.table.wait_for_line("output", "policy `scheduler`").contains("billing#schedule"));
    assert_eq!((server.get("/livez").status, aws.run("status billing").code), (200, 1));
    let _fit = start_work(&aws, "cron --name billing crontab");
}

#[test]
fn member_that_loses_its_policy_is_unready() {
    let aws = account();
    aws.assume("shard-member");
    let _member = aws.table.logged(aws.command("run --name billing --shards 1 --http unix:http -- sh work"));
    aws.table.wait_for_line("worked", "");
    let server = Server::Unix(aws.home().join("http"));
    for (is_denied, status) in [(false, 200), (true, 503), (false, 200)] {
        aws.rule(move |call| !is_denied || call.key() != Some("billing#shards"));
        wait_until(&format!("status {status}"), || server.get("/readyz").status == status);
    }
}
