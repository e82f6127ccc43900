//! `dynamo-elector` accepts the arguments of the examples in its documentation. The tests in `cli/tests/host` run
//! examples to completion.

use std::path::Path;
use std::process::Command;

use dynamo_elector_rig::cli::{finish, program};

use crate::{is_accepted, read};

const DOCUMENTS: [&str; 9] = [
    "README.md",
    "cli/README.md",
    "cli/HTTP.md",
    "docs/aws.md",
    "docs/locks.md",
    "docs/migrating.md",
    "docs/observability.md",
    "docs/run.md",
    "docs/shards.md",
];

/// The documents call `dynamo-elector` at least this often. If the test finds fewer calls, it has missed code blocks.
const MIN_COMMANDS: usize = 25;

/// Shell functions that replace the programs which the documents call. `program` prints the first line of the output of
/// `dynamo-elector`, which exits immediately because the folder of its table is missing.
const SHELL_FUNCTIONS: &str = r#"
    program() { DYNAMO_ELECTOR_EMBEDDED=/missing/locks.db "$PROGRAM" "$@" 2>&1 | head -n 1; }
    aws() { :; }; cargo() { :; }; curl() { :; }; sleep() { :; }
"#;

/// The `sh` code blocks of a document that call `dynamo-elector`.
fn blocks_with_commands(document: &str) -> impl Iterator<Item = &str> {
    let blocks = document.split("\n```").skip(1).step_by(2);
    let shell_blocks = blocks.filter_map(|block| block.strip_prefix("sh\n"));
    shell_blocks.filter(|block| block.contains("dynamo-elector "))
}

/// Runs a code block in `folder`. Returns its output, which has one line per call of `dynamo-elector`.
fn run_block(block: &str, folder: &Path) -> String {
    // The shell function is called `program`, because `sh`, unlike Bash, allows no dash in a function name.
    let block = block.replace("dynamo-elector ", "program ");
    // A test must not listen on a public address.
    let block = block.replace(" :4040", " 127.0.0.1:0");
    let block = block.replace("/etc/app/crontab", "crontab");

    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{SHELL_FUNCTIONS}{block}\nwait"));
    shell.current_dir(folder).env("PROGRAM", program().get_program());
    finish(shell).stdout
}

#[test]
fn commands_of_the_documents_are_accepted() {
    let folder = tempfile::TempDir::new().unwrap();
    std::fs::write(folder.path().join("crontab"), "CRON_TZ=UTC\n@daily true\n").unwrap();

    let mut commands = 0;
    for document in DOCUMENTS {
        let text = read(document);
        for block in blocks_with_commands(&text) {
            for line in run_block(block, folder.path()).lines() {
                assert!(is_accepted(line), "{document}: {line}\n{block}");
                commands += 1;
            }
        }
    }

    assert!(commands >= MIN_COMMANDS, "only {commands} commands");
}
