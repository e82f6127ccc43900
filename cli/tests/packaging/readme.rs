//! Runs the first commands of the README as they are printed.

use std::process::{Command, Stdio};

use dynamo_elector_rig::cli::{Place, Running, built_program};
use rustix::process::Signal;

use crate::read;

/// Runs the commands that follow the build step in the README's section "Try it". The table is in the test's folder.
fn try_it(place: &Place) -> Running {
    let readme = read("README.md");
    let mut lines = readme.lines().skip_while(|line| !line.starts_with("export DYNAMO_ELECTOR_EMBEDDED="));
    let export = lines.next().unwrap().replace("/tmp/", "./");
    let run = lines.next().unwrap();
    let script = format!("PATH=\"$0:$PATH\"\n{export}\nexec {run}");

    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).arg(built_program().parent().unwrap());
    shell.current_dir(place.path()).stdin(Stdio::null());
    place.logged(shell)
}

#[test]
fn try_it_elects_a_leader_and_hands_over() {
    let place = Place::new();
    let mut first = try_it(&place);
    place.wait_for_line("output", "I lead, token 1");

    let _second = try_it(&place);
    place.wait_for_line("output", "demo: waiting: ");

    first.signal(Signal::INT);
    first.ended();
    place.wait_for_line("output", "I lead, token 2");
}
