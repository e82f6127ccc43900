//! Runs each subcommand and flag under exactly the IAM policies that the table in `iam/README.md` names for it.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Running, Server, finish, program, start_on_controlling_terminal, wait_for, wait_until};
use rustix::process::Signal;

use crate::read;
use crate::reference::commands_in;

/// Commands that run until they are stopped. Each command has a table of its own.
const SERVICES: [&str; 5] = [
    "run --name billing --fence-record --lease-format java --max-term 1h -- sh work",
    "serve --name billing --listen unix:http --on-elected ./work",
    "cron --name billing --fence-record --http unix:http crontab",
    "run --name billing --shards 2 --fence-record --http unix:http -- sh work",
    "run --name billing --shard-names eu,us -- sh work",
];

/// Commands that show a leader until they are stopped.
const VIEWS: [&str; 4] = ["watch billing", "watch", "ui --listen unix:http", "top"];

/// Commands for an election with two candidates. The commands in this list and in the next three lists run
/// sequentially, in the listed order.
const OF_ELECTIONS: [&str; 14] = [
    "status billing --verify",
    "is-leader billing --owner one",
    "hand-off billing --wait 20s",
    "transfer billing --to one",
    "resign billing",
    "history billing",
    "list --all",
    "doctor billing --fence-record",
    "pause billing --yes --keep-leader",
    "resume billing",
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

const OF_SHARDS: [&str; 16] = [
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
    "shards billing add us --keep-checkpoint",
    "shards billing drain web",
    "shards billing undrain web",
    "shards billing repair --yes",
    "shards counted count 3",
];

const FOR_CLIENTS: &str = "serve --for-clients billing --fence-record --listen unix:http";

/// Commands that must send no request.
const WITHOUT_TABLE: [&str; 4] = ["table policy admin", "cron --dry-run crontab", "completions bash", "man"];

/// Flags that need no test here: they change neither the action nor the key of any request, or they belong to `doctor`,
/// which has its own tests.
const OTHER_FLAGS: &str = "
    --portable-guard
    --account --advertise --allow-new-privileges --api-token-file --background --by --catch-up --check --check-every
    --check-failures --check-timeout --conflict-exit-code --crash-file --delivery --drain --embedded --endpoint-url
    --fencing-token --followers-poll --from --grace --help --holder --hook-timeout --id --json --leader-file --log-format
    --max-shards --metrics
    --on-failure --on-lost --on-success --overlap --partition-key --pass-env --profile --quiet --raw-output
    --rebalance-delay --region --restart --restart-limit --retry --role --scan-every --self-test --settle --sort-key --sort-value
    --stall-timeout --stop-signal --stop-timeout --table --timeout --timing --token-file --trial --user-column --verbose
    --version --watch --weight --write-to";

/// The policies that the table in `iam/README.md` names for a command line. If several commands in the table fit the
/// line, the longest command counts.
fn policies_for(line: &str) -> Vec<String> {
    let words: Vec<&str> = line.split(' ').collect();
    let fits = |command: &str| {
        let has_same_verb = command.split(' ').next() == Some(words[0]);
        has_same_verb && command.replace("NAME", "billing").split(' ').all(|word| words.contains(&word))
    };

    // A row has links to its policies in the first cell, and commands between backticks in the second cell.
    let manual = read("iam/README.md");
    let mut fitting = Vec::new();
    for row in manual.lines() {
        let [_, policies, commands, _, _] = row.split('|').collect::<Vec<_>>()[..] else { continue };
        for command in commands.split('`').skip(1).step_by(2).filter(|command| fits(command)) {
            fitting.push((command, policies));
        }
    }

    let best = fitting.into_iter().max_by_key(|(command, _)| command.len());
    let (_, policies) = best.unwrap_or_else(|| panic!("iam/README.md has no row for {line}"));
    policies.split(['[', ']']).skip(1).step_by(2).map(str::to_owned).collect()
}

/// A mock of AWS whose folder has the script `work` and a `crontab`. Both add a line to the file `worked`.
fn account() -> Aws {
    let aws = Aws::start();
    aws.write("work", "#!/bin/sh\necho >> worked; exec sleep ${1:-600}");
    std::fs::set_permissions(aws.home().join("work"), Permissions::from_mode(0o755)).unwrap();
    aws.write("crontab", "#: name=work\n* * * * * * * sh work 0\n");
    aws
}

/// The HTTP server of a command that listens on `unix:http`.
fn http_server(aws: &Aws) -> Server {
    Server::Unix(aws.home().join("http"))
}

/// Makes the AWS mock enforce the IAM policies that `iam/README.md` names for `line`, and returns `line` as a command.
fn under_its_policies(aws: &Aws, line: &str) -> Command {
    let name = if line.contains("counted") { "counted" } else { "billing" };
    let policies = policies_for(line);
    if policies.is_empty() {
        aws.rule(|_| false);
    } else {
        aws.enforce(aws.policies(&policies.join(" "), name));
    }
    aws.command(&format!("--timing fast {line}"))
}

#[track_caller]
fn assert_nothing_denied(aws: &Aws) {
    let denied = aws.denied();
    assert!(denied.is_empty(), "the policies have denied {denied:?}");
}

/// Whether `request` is the optional read with which a command checks for a name clash. A command for an election looks
/// for a group of shards with the same name, and vice versa.
fn looks_for_same_name(line: &str, request: &str) -> bool {
    let key = match line.split(' ').collect::<Vec<_>>()[..] {
        ["pause" | "resume", name, ..] => format!("{name}#shards"),
        ["shards", name, "pause" | "remove", ..] => name.to_owned(),
        ["run", "--name", name, ..] if line.contains("--shard") => name.to_owned(),
        ["run", "--name", name, ..] => format!("{name}#shards"),
        _ => return false,
    };
    request.contains("GetItem") && request.ends_with(&format!("{key:?}"))
}

/// Runs each command line to its end, and checks that its policies are sufficient.
#[track_caller]
fn assert_all_allowed(aws: &Aws, lines: &[&str]) {
    for line in lines {
        let done = finish(under_its_policies(aws, line));
        let mut denied = aws.denied();
        denied.retain(|request| !looks_for_same_name(line, request));

        let _case = case!(line, done);
        // Exit status 1 is not an error but a negative answer, for example that there is nothing to cancel.
        assert_in_range("the exit status", done.code, 0..=1);
        assert_lacks(&done.stdout, "denied");
        // `doctor` probes the keys of other roles too.
        if !line.starts_with("doctor") {
            assert!(denied.is_empty(), "the policies have denied {denied:?}");
        }
    }
}

/// Starts a process with all permissions, and waits until its script has written to the file `worked`.
fn start_work(aws: &Aws, line: &str) -> Running {
    let running = aws.table.logged(aws.table.with_timing("fast").command(line));
    aws.table.wait_for_line("worked", "");
    running
}

#[test]
fn services_work_under_their_policies() {
    for line in SERVICES {
        let _case = case!(line);
        let aws = account();

        let mut service = aws.table.logged(under_its_policies(&aws, line));
        aws.table.wait_for_line("worked", "");
        if line.contains("--shards") {
            assert_eq!(http_server(&aws).get("/v1/shards/map").status, 200);
        }
        service.signal(Signal::TERM);
        service.ended();

        let mut denied = aws.denied();
        denied.retain(|request| !looks_for_same_name(line, request));
        assert!(denied.is_empty(), "the policies have denied {denied:?}");
    }
}

#[test]
fn sidecar_serves_clients_under_its_policies() {
    let aws = account();
    let _sidecar = aws.table.logged(under_its_policies(&aws, FOR_CLIENTS));
    let server = http_server(&aws);
    wait_for("the sidecar", || server.send("GET /livez", "").ok());

    for path in ["locks?name=billing", "locks?name=billing&slots=12", "terms?name=billing"] {
        let granted = server.post(&format!("/v1/{path}&wait=15s"));
        assert_eq!(granted.status, 201, "{path}: {granted:?}");

        let release = format!("DELETE /v1/leases/{}", granted.json()["id"].as_str().unwrap());
        assert_eq!(server.send(&release, "").unwrap().status, 204, "{path}");
    }

    assert_nothing_denied(&aws);
}

#[test]
fn views_work_under_their_policies() {
    let aws = account();
    let _leader = start_work(&aws, "--owner web-7 cron --name billing crontab");

    for line in VIEWS {
        let _case = case!(line);
        let (_view, mut terminal) = start_on_controlling_terminal(under_its_policies(&aws, line));

        // `ui` shows the leader on a page, and the other views show the leader on the terminal.
        let mut shown = Vec::new();
        wait_until("the leader's name", || {
            _ = terminal.read_to_end(&mut shown);
            if let Ok(page) = http_server(&aws).send("GET /ui/election?name=billing", "") {
                shown.extend(page.body.bytes());
            }
            String::from_utf8_lossy(&shown).contains("web-7")
        });

        assert_nothing_denied(&aws);
    }
}

#[test]
fn verbs_for_elections_and_locks_work_under_their_policies() {
    let for_locks = account();
    assert_all_allowed(&for_locks, &WITHOUT_TABLE);
    let requests = for_locks.calls();
    assert!(requests.is_empty(), "these commands need no table, but have sent {requests:?}");
    assert_all_allowed(&for_locks, &OF_LOCKS);

    let for_elections = account();
    let _first = start_work(&for_elections, "--owner one run --name billing --id one -- sh work");
    let _second = start_work(&for_elections, "--owner two run --name billing --id two -- sh work");
    assert_all_allowed(&for_elections, &OF_ELECTIONS);
}

#[test]
fn verbs_for_jobs_work_under_their_policy() {
    let aws = account();
    let _leader = start_work(&aws, "cron --name billing crontab");

    assert_all_allowed(&aws, &OF_JOBS);
}

#[test]
fn verbs_for_shards_work_under_their_policies() {
    // `shards … count` needs a group of numbered shards that no member runs.
    let aws = account();
    let mut counted = start_work(&aws, "run --name counted --shards 2 -- sh work");
    counted.signal(Signal::TERM);
    counted.ended();
    std::fs::remove_file(aws.home().join("worked")).unwrap();
    let _member = start_work(&aws, "run --name billing --shard-names eu --id web -- sh work");

    assert_all_allowed(&aws, &OF_SHARDS);
}

/// All subcommands and flags that the program's help lists.
#[derive(Debug, Default)]
struct Help {
    /// The words of each command that has no subcommands, such as `["jobs", "pause"]`.
    verbs: Vec<Vec<String>>,
    flags: BTreeSet<String>,
}

impl Help {
    /// Reads the help of a command, and of all its subcommands.
    fn read(&mut self, path: &[String]) {
        let mut command = program();
        command.arg("help").args(path);
        let page = finish(command).ok().stdout;

        // The long flag is the first or second word of an option's line, as in `-v, --verbose...`.
        for line in page.lines().map(str::trim_start).filter(|line| line.starts_with('-')) {
            let flag = line.split([' ', '.']).take(2).find(|word| word.len() > 2 && word.starts_with("--"));
            self.flags.extend(flag.map(str::to_owned));
        }

        let subcommands = commands_in(&page);
        if subcommands.is_empty() {
            self.verbs.push(path.to_vec());
        }
        for subcommand in subcommands {
            self.read(&[path, &[subcommand.to_owned()]].concat());
        }
    }
}

#[test]
fn each_verb_and_flag_is_tried() {
    let mut help = Help::default();
    help.read(&[]);
    assert!(help.verbs.len() > 40, "the test has found too few verbs in the help: {:?}", help.verbs);
    assert!(help.flags.len() > 60, "the test has found too few flags in the help: {:?}", help.flags);

    let lists = [&SERVICES[..], &VIEWS, &OF_ELECTIONS, &OF_LOCKS, &OF_JOBS, &OF_SHARDS, &WITHOUT_TABLE, &[FOR_CLIENTS]];
    let lines: Vec<Vec<&str>> = lists.concat().iter().map(|line| line.split(' ').collect()).collect();
    for verb in &help.verbs {
        let has_verb = |line: &Vec<&str>| line[0] == verb[0] && verb.iter().all(|word| line.contains(&word.as_str()));
        assert!(lines.iter().any(has_verb), "no line of this file tries {verb:?}");
    }

    let known_words: BTreeSet<&str> = lines.concat().into_iter().chain(OTHER_FLAGS.split_whitespace()).collect();
    let new_flags: Vec<_> = help.flags.iter().filter(|flag| !known_words.contains(flag.as_str())).collect();
    assert!(new_flags.is_empty(), "try {new_flags:?} in a line of this file, or add them to OTHER_FLAGS");
}

#[test]
fn cron_without_its_policy_is_unready_and_leaves_the_lead_to_another() {
    let aws = account();
    aws.assume("candidate");
    let _without_policy = aws.table.logged(aws.command("cron --name billing --http unix:http crontab"));
    let server = http_server(&aws);

    // The readiness probe and the log name the missing policy and the denied key.
    let readiness = wait_for("the missing policy", || {
        server.send("GET /readyz", "").ok().filter(|response| response.body.contains("scheduler"))
    });
    assert_eq!(readiness.status, 503, "{readiness:?}");
    assert_contains(readiness.body, "billing#schedule");
    assert_contains(aws.table.wait_for_line("output", "policy `scheduler`"), "billing#schedule");

    // The process stays alive, but does not lead. So a process with the policy can run the jobs.
    assert_eq!(server.get("/livez").status, 200);
    aws.run("status billing").ends_with(1);
    let _with_policy = start_work(&aws, "cron --name billing crontab");
}

#[test]
fn member_that_loses_its_policy_is_unready() {
    let aws = account();
    aws.assume("shard-member");
    let _member = aws.table.logged(aws.command("run --name billing --shards 1 --http unix:http -- sh work"));
    aws.table.wait_for_line("worked", "");
    let readiness = || http_server(&aws).get("/readyz").status;
    aws.rule(|_| true);
    wait_until("a ready member", || readiness() == 200);

    aws.rule(|call| call.key() != Some("billing#shards"));
    wait_until("an unready member", || readiness() == 503);

    aws.rule(|_| true);
    wait_until("the member's recovery", || readiness() == 200);
}
