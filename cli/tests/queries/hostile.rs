//! Records whose texts try to control the operator's terminal.

use dynamo_elector_rig::cli::{Done, Place, exit};
use dynamo_elector_rig::simulated::support::{bytes, number, text};

/// A text that clears the screen, forges a row, sets the title and the colour, and reverses the direction of writing.
const HOSTILE: &str = "a\u{1b}[2J\r\nbilling held\u{1b}]0;x\u{7}\u{9b}31m\u{202e}\u{7f}";

const RIGHT_TO_LEFT_OVERRIDE: char = '\u{202e}';

#[track_caller]
fn assert_harmless(done: &Done) {
    let is_harmful =
        |character: char| (character.is_control() && character != '\n') || character == RIGHT_TO_LEFT_OVERRIDE;
    for output in [&done.stdout, &done.stderr] {
        assert!(!output.contains(is_harmful), "the output can control a terminal: {output:?}");
    }
}

#[tokio::test]
async fn text_of_strangers_controls_no_terminal() {
    let table = Place::with_table();
    let valid_record = [
        ("key", text("billing")),
        ("ownerName", text(HOSTILE)),
        ("leaseDuration", text("500")),
        ("recordVersionNumber", text("v")),
        ("stampedVersion", text("1:v")),
        ("fencingToken", number(7)),
        ("acquiredAt", text(HOSTILE)),
        ("data", bytes(HOSTILE)),
    ];
    table.put(&valid_record).await;
    let damaged_record = [("key", text(HOSTILE)), ("ownerName", text(HOSTILE))];
    table.put(&damaged_record).await;

    for line in [
        "status billing",
        "list",
        "unlock billing --fencing-token 7",
        "unlock billing --fencing-token 7 --yes",
        "doctor --name billing",
    ] {
        assert_harmless(&table.run(line));
        assert_harmless(&table.run(&format!("{line} --json")));
    }

    let list = table.run("list").ends_with(exit::NO);
    assert_eq!(list.stdout.lines().count(), 3, "the heading and each record must have one line: {list:?}");
}

#[tokio::test]
async fn json_keeps_the_text_of_strangers() {
    let table = Place::with_table();
    let record = [("key", "billing"), ("ownerName", HOSTILE), ("leaseDuration", "500"), ("recordVersionNumber", "v")];
    table.put_texts(&record).await;

    let status = table.run("status billing --json").ends_with(exit::NO);

    assert_eq!(status.json()["last_leader"]["owner"], HOSTILE);
    assert_harmless(&status);
}
