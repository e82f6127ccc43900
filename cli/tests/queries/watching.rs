//! `watch`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Running, stable};
use rustix::process::Signal;
use serde_json::{Value, json};

/// A running `watch`, and the lines that it prints.
struct Watch {
    process: Running,
    lines: Receiver<String>,
}

impl Watch {
    fn start(table: &Place, arguments: &str) -> Self {
        let mut command = table.command(&format!("--timing aggressive watch {arguments}"));
        let mut process = Running::start({
            command.stdout(Stdio::piped());
            command
        });
        let (sender, lines) = channel();
        let output = BufReader::new(process.0.stdout.take().unwrap());
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { process, lines }
    }

    fn line(&self) -> String {
        self.lines.recv_timeout(Duration::from_secs(20)).unwrap()
    }

    /// The name and the leader's owner of the next change.
    fn change(&self) -> (Value, Value) {
        let event = stable(&self.line());
        assert_eq!((&event["schema"], &event["event"]), (&json!(1), &json!("leader_changed")), "{event}");
        (event["name"].clone(), event["leader"]["owner"].clone())
    }

    fn stop(mut self) -> Option<i32> {
        self.process.signal(Signal::INT);
        Some(self.process.code())
    }
}

#[test]
fn watch_prints_each_change_until_ctrl_c() {
    let table = Place::with_table();
    let watch = Watch::start(&table, "billing --json");
    assert_eq!(watch.change(), (json!("billing"), json!(null)));
    let leader = table.lead("billing", "web-1");
    assert_eq!(watch.change(), (json!("billing"), json!("web-1")));
    leader.signal(Signal::TERM);
    assert_eq!(watch.change(), (json!("billing"), json!(null)));
    assert_eq!(watch.stop(), Some(0));
}

#[test]
fn watch_says_why_a_term_has_ended() {
    let table = Place::with_table();
    let first = table.lead("billing", "web-1");
    let (watch, json) = (Watch::start(&table, "billing"), Watch::start(&table, "billing --json"));
    let line = watch.line();
    assert!(line.contains("web-1 leads"), "{line}");
    assert_eq!(json.change().1, "web-1");
    first.signal(Signal::TERM);
    assert!(watch.line().ends_with("no process leads (web-1: shut down)"));
    let previous = json!({ "owner": "web-1", "fencing_token": 1, "end_reason": "shut_down", "is_released": true });
    assert_eq!(stable(&json.line())["previous"], previous);
    let second = table.lead("billing", "web-2");
    assert!(watch.line().ends_with("web-2 leads, fencing token 2"));
    drop(second);
    let line = watch.line();
    assert!(line.ends_with("no process leads (web-2: died or could not write)"), "{line}");
}

#[tokio::test]
async fn watch_finds_new_elections_by_their_pattern() {
    let table = Place::with_table();
    // No election can have this name.
    table
        .put_texts(&[("key", "b\u{1b}"), ("ownerName", "x"), ("leaseDuration", "1"), ("recordVersionNumber", "v")])
        .await;
    let watch = Watch::start(&table, "b* --scan-every 200ms");
    let (_other, _leader) = (table.lead("other", "web-0"), table.lead("billing", "web-1"));
    let line = watch.line();
    assert!(line.ends_with(" billing: web-1 leads, fencing token 1"), "{line}");
    assert_eq!(watch.stop(), Some(0));
}
