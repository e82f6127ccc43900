//! The help, its tips, `completions` and `man`.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::{Place, Server, exit, finish, program, wait_for};
use tempfile::TempDir;

use crate::support::run_without_table;

/// The commands that `--help` lists, except for `help`.
fn visible_commands() -> Vec<String> {
    let help = run_without_table("--help").ok().stdout;
    let lines = help.split("\n\n").filter(|section| section.starts_with("Commands")).flat_map(str::lines);
    // Continuation lines of a description are indented more deeply, so they yield an empty name, which is dropped.
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let commands: Vec<String> = names.filter(|name| !["", "help"].contains(name)).map(str::to_owned).collect();
    assert!(commands.iter().any(|name| name == "is-leader"), "the test can't read the help: {commands:?}");
    commands
}

/// The manual pages that `man --write-to` has written.
struct ManPages(TempDir);

impl ManPages {
    fn write() -> Self {
        let folder = TempDir::new().unwrap();
        let mut command = program();
        command.args(["man", "--write-to"]).arg(folder.path());
        finish(command).ok();
        Self(folder)
    }

    fn page(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.0.path().join(format!("{name}.1"))).ok()
    }
}

/// Checks that the error for an invalid command line of `run`, `lock`, `cron` or `serve` contains `tip`, and does not
/// suggest a similar spelling.
#[track_caller]
fn assert_gets_tip(line: &str, tip: &str) {
    let _case = case!(line);
    let error = run_without_table(line).ends_with(exit::OWN_ERROR).stderr;
    assert_contains(&error, tip);
    assert_lacks(&error, "similar");
}

#[test]
fn completions_have_all_visible_commands() {
    let commands = visible_commands();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let completions = run_without_table(&format!("completions {shell}")).ok().stdout;

        let words: Vec<&str> = completions.split(|letter: char| !letter.is_alphanumeric() && letter != '-').collect();
        for command in &commands {
            assert!(words.contains(&command.as_str()), "the completions for {shell} lack {command}");
        }
        assert!(completions.contains("fence-record"), "the completions for {shell} lack a shared option");
        assert!(!completions.contains("__guard"), "the completions for {shell} have a hidden command");
    }
}

#[test]
fn help_is_printed_once() {
    for line in ["--help", "run --help", "help jobs"] {
        assert_eq!(run_without_table(line).ok().stdout.matches("Usage:").count(), 1, "{line}");
    }
}

#[test]
fn command_without_dashes_gets_a_tip() {
    for line in ["run --name e true", "lock k true"] {
        assert_contains(run_without_table(line).ends_with(exit::OWN_ERROR).stderr, "write `--` before the command");
    }
}

#[test]
fn manual_has_a_page_for_each_top_level_command() {
    assert_contains(run_without_table("man").ok().stdout, ".SH SYNOPSIS");

    let pages = ManPages::write();
    let mut names = vec!["dynamo-elector".to_owned(), "dynamo-elector-jobs-pause".to_owned()];
    names.extend(visible_commands().iter().map(|command| format!("dynamo-elector-{command}")));
    for name in names {
        let page = pages.page(&name).unwrap_or_else(|| panic!("there is no page {name}"));
        assert_contains(page, ".SH SYNOPSIS");
    }
    assert_eq!(pages.page("dynamo-elector-__guard"), None);
}

#[test]
fn options_of_other_lock_commands_get_a_tip() {
    assert_gets_tip("lock k --timeout 30 -- true", "`--wait DURATION`");
    assert_gets_tip("lock k --timeout=30 -- true", "`--wait DURATION`");
    assert_gets_tip("lock -w 30 k -- true", "`--wait DURATION`");
    assert_gets_tip("lock -n k -- true", "`--try`");
    assert_gets_tip("lock k --ttl 60 -- true", "`--lease DURATION`");
    assert_gets_tip("lock k -c true", "sh -c 'LINE'");
    assert_gets_tip("run demo ./worker", "write `--` before");
    assert_gets_tip("run demo", "write `--` before");
}

#[test]
fn help_begins_with_an_example_and_has_the_table_options_once() {
    for line in ["--help", "lock --help", "lock -h", "help run", "jobs e pause --help", "table create -h"] {
        let _case = case!(line);
        let help = run_without_table(line).ok().stdout;

        let introduction = help.split("Usage:").next().unwrap();
        assert_contains(introduction, "Example: dynamo-elector ");
        if line == "--help" {
            assert_contains(&help, "--partition-key");
        } else {
            assert_lacks(&help, "--partition-key");
        }
    }
}

#[test]
fn option_of_another_verb_gets_a_tip_and_no_nearest_spelling() {
    assert_gets_tip("run e --drain 5s -- true", "`--stop-timeout DURATION`");
    assert_gets_tip("lock e --drain 5s -- true", "`--stop-timeout DURATION`");
    assert_gets_tip("serve e --stop-timeout 5s", "`--drain DURATION`");
    assert_gets_tip("cron e crontab --restart never", "have `--restart`: run");
    assert_gets_tip("run e --slots 2 -- true", "have `--slots`: lock");

    // For a misspelled option, the error still suggests the most similar option.
    assert_contains(run_without_table("run e --regoin x -- true").stderr, "--region");
}

#[test]
fn tip_is_right_or_absent() {
    let tips_for = |line: &str| {
        let error = run_without_table(line).ends_with(exit::UNKNOWN).stderr;
        error.lines().filter(|line| line.contains("tip:")).map(str::to_owned).collect::<Vec<_>>()
    };

    for (line, expected) in [
        ("version", "`--version`"),
        ("force-unlock k", "`unlock NAME`"),
        ("stop e", "`pause NAME`"),
        ("status", "`list`"),
        ("hand-off", "`list`"),
        ("status -o json", "`--json`"),
        ("list --format json", "`--json`"),
        ("stauts e", "exists: 'status'"),
        ("histo e", "exists: 'history'"),
        ("status e --verfy", "exists: '--verify'"),
        ("--verify status e", "after the name of the command"),
        ("--portable-guard lock k -- true", "after the name of the command"),
    ] {
        let tips = tips_for(line);
        assert_eq!(tips.len(), 1, "{line}: {tips:?}");
        assert_contains(&tips[0], expected);
    }

    for line in ["remove e", "unpause e", "start e", "status e -x"] {
        let tips = tips_for(line);
        assert!(tips.is_empty(), "{line}: {tips:?}");
    }
}

#[test]
fn help_of_hand_off_says_what_happens_without_a_standby() {
    let help = run_without_table("help hand-off").ok().stdout;

    assert_contains(&help, "standby");
    assert_contains(&help, "`transfer`");
}

#[test]
fn usage_has_the_name_in_help_errors_and_manual() {
    let help = run_without_table("jobs x backfill --help").ok().stdout;
    assert_contains(help, "jobs <NAME> backfill [OPTIONS] <JOB> <FROM> <UNTIL>");

    assert_contains(run_without_table("jobs x backfill").ends_with(exit::UNKNOWN).stderr, "jobs <NAME> backfill");
    assert_contains(
        run_without_table("cron crontab").ends_with(exit::OWN_ERROR).stderr,
        "cron [OPTIONS] <NAME> <FILE>",
    );

    assert_contains(ManPages::write().page("dynamo-elector-jobs-backfill").unwrap(), "jobs <NAME> backfill");
}

#[test]
fn help_and_manual_name_variables_and_exit_codes() {
    let pages = ManPages::write();
    for (verb, parts) in [
        ("run", &["ELECTION_FENCING_TOKEN", "ELECTION_CHECKPOINT_URL", "122", "125"][..]),
        ("lock", &["ELECTION_SLOT", "123", "124"]),
        ("cron", &["JOB_RUN_ID", "JOB_MESSAGE", "125"]),
        ("status", &["Unknown"]),
    ] {
        let page = pages.page(&format!("dynamo-elector-{verb}")).unwrap();
        let help = run_without_table(&format!("{verb} --help")).stdout;

        assert_contains(&help, "Exit codes:");
        assert_contains(&page, "EXIT STATUS");
        for part in parts {
            assert_contains(&help, part);
            assert_contains(&page, part);
        }
    }
}

#[test]
fn name_may_come_first_and_each_server_takes_both_options() {
    let place = Place::new();
    place.write("crontab", "@hourly true\n");
    let server_at = |socket: &str| Server::Unix(place.path().join(socket));

    // Each socket has the name of its election.
    for (name, line) in [
        ("a", "cron a crontab --listen unix:a"),
        ("b", "cron b --http unix:b crontab"),
        ("c", "serve c --http unix:c"),
        ("d", "run d --listen unix:d -- sleep 600"),
    ] {
        let _process = place.logged(place.command(line));
        let get_leader = || server_at(name).send("GET /leader", "").ok().filter(|response| response.status == 200);
        assert_eq!(wait_for(line, get_leader).json()["name"], name);
    }
    let _ui = place.logged(place.command("ui --http unix:ui"));
    wait_for("the pages", || server_at("ui").send("GET /ui/", "").ok());

    assert_contains(place.run("cron e crontab --dry-run").ok().stdout, "true");
    // Naming the election both as a positional argument and with `--name` is an error.
    place.run("cron e crontab --name f").ends_with(exit::OWN_ERROR);
}
