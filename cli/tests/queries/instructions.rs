//! `hand-off`, `resign`, `transfer`, `pause` and `resume`, which work for any election of the table and from any
//! machine.

use dynamo_elector::{Embedded, LockClient, Timing};
use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::{Done, Place, Running, exit, on_terminal, wait_until};
use dynamo_elector_rig::simulated::support::text;
use rustix::process::Signal;

use crate::support::assert_starts_with;

/// Starts two candidates for `billing`. `web-1` leads, and `web-2` has the id `second`.
fn start_two_candidates(table: &Place) -> [Running; 2] {
    let leader = table.lead("billing", "web-1");
    let follower = table.command("--timing aggressive --owner web-2 run --name billing --id second -- sleep 600");
    [leader, Running::start(follower)]
}

/// The owner that leads `billing`.
fn leader(table: &Place) -> Option<String> {
    let status = table.run("status billing --json");
    (status.code == 0).then(|| status.json()["leader"]["owner"].as_str().unwrap().to_owned())
}

/// Checks that a command with `--json` reports a refusal. Returns the message.
#[track_caller]
fn expect_refusal(done: Done) -> String {
    let report = done.ends_with(exit::NO).json();
    assert_eq!(report["outcome"], "refused", "{report}");
    report["message"].as_str().unwrap().to_owned()
}

#[test]
fn leadership_moves_on_request() {
    let table = Place::with_table();
    let _candidates = start_two_candidates(&table);

    let refusal = expect_refusal(table.run("transfer billing --to web-3 --json"));
    assert_contains(refusal, "web-3 did not accept");
    assert_eq!(leader(&table).as_deref(), Some("web-1"));

    let transfer = table.run("transfer billing --to second --reason upgrade --by alice --json").ok().json();
    assert_eq!(transfer["outcome"], "done");
    assert_eq!(transfer["leader"]["owner"], "web-2");
    assert_eq!(transfer["fencing_token"], 2);

    assert_eq!(table.run("hand-off billing").ok().stdout, "billing: web-1 leads, fencing token 3\n");
    assert_starts_with(&table.run("resign billing").ok().stdout, "billing: web-2 leads");

    let without_waiting = table.run("resign billing --wait 0s --json").ends_with(exit::UNKNOWN).json();
    assert_eq!(without_waiting["outcome"], "in_progress");
    assert_eq!(without_waiting["leader"]["owner"], "web-2");
    wait_until("the next leader", || leader(&table).as_deref() == Some("web-1"));
}

#[test]
fn paused_election_has_no_leader() {
    let table = Place::with_table();
    let _candidates = start_two_candidates(&table);

    // A pause needs a confirmation.
    table.run("pause billing").ends_with(exit::UNKNOWN);
    let without_name = table.run(&["pause", "billing", "--yes", "--by", " "]).ends_with(exit::UNKNOWN);
    assert_contains(without_name.stderr, "name is empty");
    assert_contains(on_terminal(&table, "", "pause billing", "n").ends_with(exit::NO).stdout, "Pause it? [y/N]");
    let paused = table.run("pause billing --yes --by alice --reason audit").ok();
    assert_eq!(paused.stdout, "billing: paused by alice; web-1 has stopped its work\n");
    assert_eq!(leader(&table), None);

    // Each command says who has paused the election.
    let status = table.run("status billing").stdout;
    assert_contains(&status, "alice");
    assert_contains(&status, "audit");
    assert_eq!(table.run("status billing --json").json()["pause"]["by"], "alice");
    assert_contains(table.run("list").ok().stdout, "paused by alice: audit");
    let doctor = table.run("doctor --name billing").ends_with(exit::NO).stdout;
    assert_contains(doctor, "fix: dynamo-elector resume billing");
    let hand_off = table.run("hand-off billing").ends_with(exit::NO).stderr;
    assert_contains(hand_off, "alice has paused the election, so resume it first");

    let before_resume = table.run("status billing --json").ends_with(exit::NO).json();
    assert_eq!(before_resume["fencing_token"], 1, "a term has begun during the pause");
    let resumed = table.run("resume billing").ok().stdout;
    assert_starts_with(&resumed, "billing: not paused any more; it was paused by alice");
    wait_until("a leader", || leader(&table).is_some());
}

#[test]
fn crashed_leader_hears_no_request() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");

    let hand_off = table.run("hand-off billing --wait 5s").ends_with(exit::UNKNOWN);

    assert_contains(hand_off.stdout, "web-1 sends no heartbeats");
    table.run("transfer billing --to web-1").ends_with(exit::UNKNOWN);
}

#[test]
fn instructions_without_a_leader_are_refused() {
    let table = Place::with_table();
    expect_refusal(table.run("hand-off billing --json"));

    let candidate = table.lead("billing", "web-1");
    candidate.signal(Signal::TERM);
    wait_until("the release", || leader(&table).is_none());

    assert_contains(table.run("transfer billing --to web-1").ends_with(exit::NO).stderr, "nobody leads billing");
    // A missing `--to` is a usage error, so the exit status differs from that of a refused transfer.
    table.run("transfer billing").ends_with(exit::UNKNOWN);
}

#[test]
fn second_pause_ends_the_term_that_the_first_has_kept() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");
    assert_contains(table.run("pause billing --yes --keep-leader").ok().stdout, "web-1 leads until its term ends");

    let second = table.run("pause billing --yes");

    assert_contains(second.stdout, "web-1 has stopped its work");
    wait_until("the end of the term", || leader(&table).is_none());
}

#[test]
fn handoff_without_another_candidate_is_no_success() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");

    assert_contains(table.run("hand-off billing").ends_with(exit::NO).stdout, "web-1 leads again");
}

/// A plain lock simulates a leader whose software version does not support operator requests. Both renew their lease,
/// and preserve the attributes that they don't know.
#[tokio::test]
async fn leader_that_ignores_requests_is_reported() {
    let table = Place::with_table();
    let engine = Embedded::open(table.file()).unwrap();
    let locks = LockClient::embedded(&engine, "locks").timing(Timing::fast()).build().await.unwrap();
    let _lock = locks.acquire("billing").await.unwrap();
    let refusal = table.run("hand-off billing").ends_with(exit::NO).stderr;
    assert_contains(&refusal, "plain lock");
    assert_lacks(&refusal, "older");

    // The attribute `candidateName` makes the lock's record look like an election's record.
    let update = engine.client().update_item().table_name("locks").key("key", text("billing"));
    update.update_expression("SET candidateName = ownerName").send().await.unwrap();

    for verb in ["hand-off", "pause --yes"] {
        let refusal = expect_refusal(table.run(&format!("{verb} billing --json")));
        assert_contains(refusal, "ignores the request");
    }
}
