//! The program accepts the command lines of its documents. The suite `host` runs the recipes.

use std::process::Command;

use dynamo_elector_rig::cli::program;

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

/// The code blocks, with their languages.
fn blocks(text: &str) -> Vec<(&str, &str)> {
    text.split("\n```").skip(1).step_by(2).filter_map(|block| block.split_once('\n')).collect()
}

/// Runs each block as it is written. Each `dynamo-elector` there ends at once, since the folder of its table is missing.
#[test]
fn commands_of_the_documents_are_accepted() {
    let shell = r#"
        program() { DYNAMO_ELECTOR_EMBEDDED=/missing/locks.db "$PROGRAM" "$@" 2>&1 | head -n 1; }
        aws() { :; }; cargo() { :; }; curl() { :; }; sleep() { :; }
    "#;
    let folder = tempfile::TempDir::new().unwrap();
    std::fs::write(folder.path().join("crontab"), "CRON_TZ=UTC\n@daily true\n").unwrap();
    let mut number = 0;
    for document in DOCUMENTS {
        let text = read(document);
        for (_, block) in
            blocks(&text).into_iter().filter(|(language, block)| *language == "sh" && block.contains("dynamo-elector "))
        {
            // Only bash allows a dash in the name of a function. A test listens on no public address.
            let block = block.replace("dynamo-elector ", "program ").replace(" :4040", " 127.0.0.1:0");
            let block = block.replace("/etc/app/crontab", "crontab");
            let mut command = Command::new("sh");
            command.current_dir(folder.path());
            command.env("PROGRAM", program().get_program()).args(["-c", &format!("{shell}{block}\nwait")]);
            let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
            for line in output.lines() {
                number += 1;
                assert!(is_accepted(line), "{document}: {line}\n{block}");
            }
        }
    }
    assert!(number >= 25, "only {number} commands");
}
