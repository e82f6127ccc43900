//! `watch`, which prints each change of a leader.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::cli::{Place, Running, stable};
use rustix::process::Signal;
use serde_json::json;

use crate::support::assert_ends_with;

/// A running `watch`, and the lines that it prints.
struct Watch {
    process: Running,
    lines: Receiver<String>,
}

impl Watch {
    fn start(table: &Place, arguments: &str) -> Self {
        let mut command = table.command(&format!("--timing aggressive watch {arguments}"));
        command.stdout(Stdio::piped());
        let mut process = Running::start(command);

        let (sender, lines) = channel();
        let output = BufReader::new(process.0.stdout.take().unwrap());
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                // The test may have ended.
                _ = sender.send(line);
            }
        });
        Self { process, lines }
    }

    #[track_caller]
    fn next_line(&self) -> String {
        self.lines.recv_timeout(Duration::from_secs(20)).expect("`watch` has printed no further line")
    }

    /// Checks that the next JSON line announces this owner as the leader of `billing`, or no leader.
    #[track_caller]
    fn assert_next_leader(&self, owner: Option<&str>) {
        let event = stable(&self.next_line());
        assert_eq!(event["schema"], 1, "{event}");
        assert_eq!(event["event"], "leader_changed", "{event}");
        assert_eq!(event["name"], "billing", "{event}");
        assert_eq!(event["leader"]["owner"], json!(owner), "{event}");
    }

    /// Sends SIGINT, as Ctrl-C does. Returns the exit status.
    fn interrupt(mut self) -> i32 {
        self.process.signal(Signal::INT);
        self.process.code()
    }
}

#[test]
fn watch_prints_each_change_until_ctrl_c() {
    let table = Place::with_table();
    let watch = Watch::start(&table, "billing --json");
    watch.assert_next_leader(None);

    let leader = table.lead("billing", "web-1");
    watch.assert_next_leader(Some("web-1"));

    leader.signal(Signal::TERM);
    watch.assert_next_leader(None);

    assert_eq!(watch.interrupt(), 0);
}

#[test]
fn watch_says_why_a_term_has_ended() {
    let table = Place::with_table();
    let first_leader = table.lead("billing", "web-1");
    let text_watch = Watch::start(&table, "billing");
    let json_watch = Watch::start(&table, "billing --json");
    assert_contains(text_watch.next_line(), "web-1 leads");
    json_watch.assert_next_leader(Some("web-1"));

    first_leader.signal(Signal::TERM);
    assert_ends_with(&text_watch.next_line(), "no process leads (web-1: shut down)");
    let ended_term = json!({ "owner": "web-1", "fencing_token": 1, "end_reason": "shut_down", "is_released": true });
    assert_eq!(stable(&json_watch.next_line())["previous"], ended_term);

    let second_leader = table.lead("billing", "web-2");
    assert_ends_with(&text_watch.next_line(), "web-2 leads, fencing token 2");
    drop(second_leader);
    assert_ends_with(&text_watch.next_line(), "no process leads (web-2: died or could not write)");
}

#[tokio::test]
async fn watch_finds_new_elections_by_their_pattern() {
    let table = Place::with_table();
    // This key matches the pattern, but is no valid name of an election.
    let invalid = [("key", "b\u{1b}"), ("ownerName", "x"), ("leaseDuration", "1"), ("recordVersionNumber", "v")];
    table.put_texts(&invalid).await;
    let watch = Watch::start(&table, "b* --scan-every 200ms");

    let _other_leader = table.lead("other", "web-0");
    let _matching_leader = table.lead("billing", "web-1");

    assert_ends_with(&watch.next_line(), " billing: web-1 leads, fencing token 1");
    assert_eq!(watch.interrupt(), 0);
}
