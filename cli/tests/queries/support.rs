//! Set-up that several files of this suite share.

use std::fs::File;
use std::io::Read;

use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Done, Place, Running, finish, program, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::Value;

/// Whether the lease of a killed `run` is released by its surviving child, the guard process. Only the guard's Linux
/// implementation does that. The portable implementation lets the lease expire.
pub(crate) fn guard_releases_lease() -> bool {
    cfg!(target_os = "linux") && std::env::var_os("DYNAMO_ELECTOR_PORTABLE_GUARD").is_none()
}

/// Runs the program with the words of this line, and with no option that names a table.
pub(crate) fn run_without_table(line: &str) -> Done {
    let mut command = program();
    command.args(line.split(' '));
    finish(command)
}

/// The mock's URL for HTTPS. No connection succeeds unless the program is told to trust `ca.pem`.
pub(crate) fn untrusted_url(aws: &Aws) -> String {
    format!("https://127.0.0.1:{}", aws.port)
}

/// Sends SIGTERM, and waits until the process has ended.
pub(crate) fn shut_down(mut process: Running) {
    process.signal(Signal::TERM);
    process.ended();
}

/// Waits until `status` shows a leader or a holder.
#[track_caller]
pub(crate) fn wait_until_held(table: &Place, name: &str) {
    wait_until(&format!("a holder of {name}"), || table.run(&["status", name]).code == 0);
}

/// Starts the only member of the group `e`, and waits until the member runs both shards.
#[track_caller]
pub(crate) fn start_two_shards(table: &Place) -> Running {
    let options = ["--shards", "2", "--rebalance-delay", "0"];
    let member = table.with_timing("aggressive").supervise(&options, "echo runs >> shards; sleep 600");
    wait_until("both shards", || table.lines("shards").len() == 2);
    member
}

/// Reads a terminal until the output satisfies `is_wanted`. Returns the output up to then.
#[track_caller]
pub(crate) fn wait_for_screen(what: &str, mut terminal: &File, is_wanted: impl Fn(&str) -> bool) -> String {
    let mut output = Vec::new();
    wait_for(what, || {
        // A terminal without further output returns an error.
        _ = terminal.read_to_end(&mut output);
        let screen = String::from_utf8_lossy(&output);
        is_wanted(&screen).then(|| screen.into_owned())
    })
}

/// One field of each object in a JSON list.
#[track_caller]
pub(crate) fn column(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().unwrap().iter().map(|object| object[field].clone()).collect()
}

/// Runs `terms` short terms of the election `e`, one after another.
#[track_caller]
pub(crate) fn run_terms(table: &Place, terms: usize) {
    for _ in 0..terms {
        table.run("run --name e --on-success exit -- true").ok();
    }
}

/// Replaces the history of the election `e`. A term has a fencing token, a start, an end, an end reason and an owner.
pub(crate) async fn put_past_terms(table: &Place, terms: &[&str]) {
    let format_version = "1";
    let text = format!("{format_version}\n{}", terms.join("\n"));
    table.put_texts(&[("key", "e#terms"), ("recordVersionNumber", "v"), ("pastTerms", &text)]).await;
}

/// Writes a record as a heartbeat of the Java client does. The owner is `java`, and the record version has no
/// timestamp.
pub(crate) async fn put_java_heartbeat(table: &Place, key: &str, lease_ms: u64, version: u32) {
    let lease = lease_ms.to_string();
    let version = version.to_string();
    let item = [("key", key), ("ownerName", "java"), ("leaseDuration", &lease), ("recordVersionNumber", &version)];
    table.put_texts(&item).await;
}

#[track_caller]
pub(crate) fn assert_starts_with(text: &str, start: &str) {
    assert!(text.starts_with(start), "{text:?} should start with {start:?}");
}

#[track_caller]
pub(crate) fn assert_ends_with(text: &str, end: &str) {
    assert!(text.ends_with(end), "{text:?} should end with {end:?}");
}

/// The text between the first `start` and the next `end`.
#[track_caller]
pub(crate) fn text_between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap();
    let (between, _) = rest.split_once(end).unwrap();
    between
}
