//! Checks that each command in `docs/runbook.md` is run by a test of this suite.

use crate::operator::{anchor_of, code_spans, commands_in, runbook};

#[test]
fn each_section_with_commands_has_a_drill_that_runs_them_all() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/drills")).unwrap();
    let sources: String = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();

    let mut commands = 0;
    for section in runbook().split("\n##").filter(|section| !commands_in(section).is_empty()) {
        let anchor = anchor_of(section);
        assert!(sources.contains(&format!(".assert_ran_all({anchor:?})")), "no drill runs the commands of {anchor}");
        commands += commands_in(section).len();
    }

    println!("the runbook has {commands} commands");
    assert!(commands > 50, "only {commands} commands were found");
}

#[test]
fn commands_are_printed_whole() {
    for span in code_spans(&runbook()).filter(|span| span.contains(" NAME")) {
        assert!(span.starts_with("dynamo-elector "), "`{span}` can't be pasted into a shell");
    }
}
