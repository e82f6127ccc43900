//! Types command lines with the tab key into real shells, and checks the arguments that the program then gets.

use std::io::{Read, Write};
use std::process::Command;

use dynamo_elector_rig::cli::{Place, start_on_controlling_terminal, wait_for};

use crate::support::run_without_table;

/// The typed arguments, and the arguments after completion.
const LINES: [(&str, &str); 11] = [
    ("hist\t", "history"),
    ("run --restart-l\t", "run --restart-limit"),
    ("run billing --restart nev\t", "run billing --restart never"),
    ("--table t hand-off billing --rea\t", "--table t hand-off billing --reason"),
    ("status --timing eco\t", "status --timing economy"),
    ("table pol\t", "table policy"),
    ("jobs billing backf\t", "jobs billing backfill"),
    ("jobs billing trigger invoices --wa\t", "jobs billing trigger invoices --wait"),
    ("shards orders set-c\t", "shards orders set-checkpoint"),
    ("shards orders list --sa\t", "shards orders list --saved"),
    ("cron billing my-cront\t", "cron billing my-crontab"),
];

/// `options` make the shell ignore this machine's settings. The command `load` reads the completions from `./script`.
#[track_caller]
fn assert_completes(shell: &str, options: &[&str], load: &str) {
    let place = Place::new();
    place.write("script", &run_without_table(&format!("completions {shell}")).ok().stdout);
    place.write("my-crontab", "");
    // A stand-in for the program appends its arguments to the file `arguments`.
    place.write("bin/dynamo-elector", "#!/bin/sh\necho \"$*\" >> arguments\n");

    let mut command = Command::new("sh");
    command.args(["-c", r#"chmod +x bin/* && PATH="$PWD/bin:$PATH" exec "$@""#, "sh", shell]);
    command.args(options).current_dir(place.path()).env("HOME", place.path());
    let (_shell, mut terminal) = start_on_controlling_terminal(command);
    let mut enter = |line: &str| {
        let earlier_calls = place.lines("arguments").len();
        writeln!(terminal, "{line}").unwrap();
        wait_for(&format!("{shell} runs {line:?}"), || {
            // The shell would block if nothing read its output.
            _ = terminal.read_to_end(&mut Vec::new());
            place.lines("arguments").get(earlier_calls).cloned()
        })
    };
    enter(&format!("{load}; dynamo-elector ready"));

    for (typed, expected) in LINES {
        assert_eq!(enter(&format!("dynamo-elector {typed}")), expected, "{shell} after {typed:?}");
    }
}

#[test]
#[ignore = "needs bash"]
fn bash_completes_verbs_options_values_and_files() {
    assert_completes("bash", &["--norc", "-i"], "source ./script");
}

#[test]
#[ignore = "needs zsh"]
fn zsh_completes_verbs_options_values_and_files() {
    assert_completes("zsh", &["-f", "-i"], "autoload -U compinit; compinit -u -D; source ./script");
}

#[test]
#[ignore = "needs fish"]
fn fish_completes_verbs_options_values_and_files() {
    assert_completes("fish", &["--no-config", "-i"], "source ./script");
}
