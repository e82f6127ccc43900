//! Elections that need attention, as `ui`, `status`, `list` and `doctor` show them to a viewer.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use dynamo_elector_rig::cli::{Running, wait_for, wait_until};

use crate::aws::{Aws, Call};

fn ui(aws: &Aws) -> Running {
    Running::start(aws.command("ui --listen unix:ui.sock"))
}

#[track_caller]
fn page_with(aws: &Aws, path: &str, text: &str) -> String {
    wait_for(text, || {
        let (mut stream, mut page) = (UnixStream::connect(aws.home().join("ui.sock")).ok()?, String::new());
        write!(stream, "GET /ui/{path} HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut page).unwrap();
        page.contains(text).then_some(page)
    })
}

#[test]
fn failed_last_term_needs_attention_until_it_is_retired() {
    let aws = Aws::start();
    aws.write("job", "exit 7");
    aws.assume("candidate");
    aws.run("run --name billing --restart-limit 1/60s -- sh job").ends_with(122);
    let text = "The last term failed with exit code 7";
    assert!(aws.run("doctor --name billing").ends_with(1).stdout.contains(text));
    aws.assume("viewer");
    for line in ["status billing", "list"] {
        assert!(aws.run(line).stdout.contains(text), "{line}");
    }
    let _ui = ui(&aws);
    assert!(page_with(&aws, "", text).contains("billing needs attention"));
    aws.table.run("retire billing --yes").ok();
    page_with(&aws, "election?name=billing", "<strong>none (retired)</strong>");
}

#[test]
fn repeated_failures_need_attention_while_a_process_leads() {
    let aws = Aws::start();
    aws.write("job", "[ $ELECTION_FENCING_TOKEN -lt 5 ] && sleep 1 && exit 7; touch stays; sleep 600");
    let leader = aws.table.command("--owner web-1 run --name billing --restart in-place -- sh job");
    let _leader = Running::start(leader);
    wait_until("the fifth term", || aws.home().join("stays").exists());
    let _ui = ui(&aws);
    let text = "4 terms failed in 10 min, the last on web-1 with exit code 7";
    assert!(page_with(&aws, "", text).contains("billing needs attention"));
    assert!(aws.run("doctor --name billing").ends_with(1).stdout.contains(text));
    assert!(aws.run("status billing").ok().stdout.contains(text));
}

#[test]
fn killed_last_candidate_needs_attention_even_if_its_lease_is_released() {
    let aws = Aws::start();
    aws.write("job", "touch runs; sleep 600");
    // Where the lease must expire, it is short.
    let (timing, problem) = if crate::guard_releases_lease() {
        ("", "The last term failed")
    } else {
        ("--timing aggressive", "sends no more heartbeats")
    };
    let leader = Running::start(aws.command(&format!("{timing} run --name billing -- sh job")));
    wait_until("the command", || aws.home().join("runs").exists());
    drop(leader);
    wait_until("the end of the lease", || aws.table.run("status billing").code == 1);
    let list = aws.table.run("list").ok().stdout;
    assert!(list.contains(problem), "{list}");
    let _ui = ui(&aws);
    page_with(&aws, "", problem);
}

#[test]
#[ignore = "long: the gate runs it"]
fn dead_holder_costs_no_more_reads_than_a_live_one() {
    let aws = Aws::start();
    aws.table.lead_and_crash("dead", "web-1");
    let _leader = aws.table.lead_without_command("live", "web-2");
    let _ui = ui(&aws);
    page_with(&aws, "", "web-1 sends no more heartbeats");
    let dead_reads_beside = |live| {
        let mut calls = Vec::new();
        let count = |calls: &[Call], key| calls.iter().filter(|call| call.key() == Some(key)).count();
        wait_until("some heartbeats", || {
            calls.extend(aws.calls());
            count(&calls, "live") >= live
        });
        count(&calls, "dead")
    };
    aws.calls();
    // Just after the end of a lease, a takeover is expected.
    dead_reads_beside(3);
    assert!(dead_reads_beside(5) <= 5);
    assert!(page_with(&aws, "election?name=dead", "No leader: ").contains("died or could not write"));
    let _next = aws.table.lead("dead", "web-3");
    page_with(&aws, "", "All 2 elections have a leader");
}
