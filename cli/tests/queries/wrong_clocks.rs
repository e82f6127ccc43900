//! Leaders and operators whose wall clocks are wrong by minutes.

use std::ops::Range;

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::{Done, Place, Remote, Running, exit, finish, wait_for, wait_until};
use jiff::Timestamp;
use serde_json::Value;

use crate::support::{column, put_past_terms, run_terms};
use crate::viewer::Ui;

const MINUTE_MS: u64 = 60_000;

/// The plausible lengths of a term whose command sleeps for half a second. Each wrong clock would add minutes.
const TERM_MS: Range<u64> = 500..MINUTE_MS;

/// Runs the program with the clock that `Remote::step_clock` has set. Commands of `remote.place` have the true clock.
fn run_with_stepped_clock(remote: &Remote, line: &str) -> Done {
    finish(remote.command(&line.split(' ').collect::<Vec<_>>()))
}

/// The JSON output with its real durations, which `Done::json` would replace by 0.
fn exact_json(done: &Done) -> Value {
    serde_json::from_str(&done.stdout).unwrap()
}

#[test]
fn history_has_true_times_whatever_the_clocks_of_the_leaders() {
    let remote = Remote::start();
    for (owner, clock_offset) in [("a", -300), ("b", 180), ("c", -180), ("d", 0), ("e", 300)] {
        remote.step_clock(clock_offset);
        run_with_stepped_clock(&remote, &format!("--owner {owner} run e --on-success exit -- sleep 0.5")).ok();
    }

    let terms = exact_json(&run_with_stepped_clock(&remote, "history e --json").ok())["terms"].take();
    assert_eq!(column(&terms, "fencing_token"), [5, 4, 3, 2, 1]);
    for term in terms.as_array().unwrap() {
        let _case = case!(term);
        assert_in_range("the length of the term", term["led_ms"].as_u64().unwrap(), TERM_MS);
        assert_in_range("the gap after the term", term["no_leader_ms"].as_u64().unwrap(), ..MINUTE_MS);
    }

    // The stored time of a pause is correct even if the clock of the `pause` command is wrong.
    remote.step_clock(-300);
    run_with_stepped_clock(&remote, "pause e --yes").ok();
    let status = exact_json(&remote.place.run("status e --json"));
    let paused_at: Timestamp = status["pause"]["at"].as_str().unwrap().parse().unwrap();
    assert_in_range("the seconds since the pause", Timestamp::now().duration_since(paused_at).as_secs().abs(), ..120);
}

/// A stored history may have timestamps from uncorrected clocks, so a history's times can be out of order.
#[tokio::test]
async fn history_is_ordered_by_token_and_has_no_times_that_contradict_each_other() {
    let remote = Remote::start();
    for _ in 0..4 {
        run_with_stepped_clock(&remote, "run e --on-success exit -- sleep 0.5").ok();
    }
    let third_term_seems_first = [
        "3 2026-01-01T00:00:00.000Z 2026-01-01T00:00:05.000Z shut_down web-3",
        "1 2026-01-01T00:03:00.000Z 2026-01-01T00:03:05.000Z shut_down web-1",
        "2 2026-01-01T00:06:00.000Z 2026-01-01T00:06:05.000Z shut_down web-2",
    ];
    put_past_terms(&remote.place, &third_term_seems_first).await;

    let terms = exact_json(&run_with_stepped_clock(&remote, "history e --json").ok())["terms"].take();
    assert_eq!(column(&terms, "fencing_token"), [4, 3, 2, 1]);
    for term in terms.as_array().unwrap() {
        let _case = case!(term);
        assert_eq!(term["no_leader_ms"], Value::Null);
        assert_in_range("the length of the term", term["led_ms"].as_u64().unwrap(), TERM_MS);
    }

    let text = run_with_stepped_clock(&remote, "history e").ok();
    assert_lacks(text.stdout, " ago");
    assert_contains(text.stderr, "clocks disagree");

    let ui = Ui::start(&remote.place, remote.command(&["ui", "--listen", "unix:ui.sock"]));
    let page = ui.wait_for("/ui/election?name=e", "class=\"terms\"");
    let fencing_tokens: Vec<_> = page.split("data-title=\"Fencing token\">").skip(1).map(|cell| &cell[..1]).collect();
    assert_eq!(fencing_tokens, ["4", "3", "2", "1"]);
    assert_contains(&page, "clocks disagree");
    assert_lacks(&page, " min<");
}

#[test]
#[ignore = "long: the gate runs it"]
fn ages_of_a_leader_with_a_wrong_clock_are_true() {
    for clock_offset in [-180, 180] {
        let _case = case!(clock_offset);
        let remote = Remote::start();
        let table = &remote.place;
        remote.step_clock(clock_offset);
        let leader = Running::start(remote.command(&["--owner", "web-1", "serve", "e", "--listen", "127.0.0.1:0"]));

        let status = wait_for("the leader", || Some(table.run("status e --json")).filter(|done| done.code == 0));
        let age_ms = exact_json(&status)["leader"]["acquired_ms_ago"].as_u64().unwrap();
        assert_in_range("the age of the term", age_ms, ..MINUTE_MS);
        for line in ["status e", "list", "history e"] {
            assert_lacks(table.run(line).ok().stdout, " min");
        }

        // Once the killed leader's lease has expired, `status` must show that the last heartbeat is seconds old.
        drop(leader);
        wait_until("the end of the lease", || table.run("status e").code == exit::NO);
        let status = table.run("status e").ends_with(exit::NO).stdout;
        assert_contains(&status, "(the last one ");
        assert_lacks(&status, " min");
        assert_lacks(&status, "ms ago");
    }
}

#[test]
fn operator_with_a_wrong_clock_judges_by_the_time_of_the_store() {
    let remote = Remote::start();
    remote.place.write("crontab", "#: name=bill\n@every 1m true\n");
    let _cron = remote.place.logged(remote.place.command("cron e crontab"));
    wait_until("the job", || remote.place.run("jobs e list").code == 0);

    for (clock_offset, finding) in [(180, "3 min ahead of"), (-300, "5 min behind"), (0, "within 5.0 s of")] {
        let _case = case!(clock_offset);
        remote.step_clock(clock_offset);

        let job = exact_json(&run_with_stepped_clock(&remote, "jobs e list --json").ok())["jobs"][0].take();
        assert_eq!(job["overdue_ms"], Value::Null);
        assert_in_range("the time until the next run", job["next_in_ms"].as_u64().unwrap(), ..=MINUTE_MS + 2_000);

        let status = exact_json(&run_with_stepped_clock(&remote, "status e --json").ok());
        assert_in_range("the age of the term", status["leader"]["acquired_ms_ago"].as_u64().unwrap(), ..2 * MINUTE_MS);

        let report = run_with_stepped_clock(&remote, "doctor").stdout;
        let check = report.lines().find(|line| line.contains(finding)).unwrap_or_else(|| panic!("{report}"));
        let is_clock_wrong = clock_offset != 0;
        assert_eq!(check.starts_with("problem"), is_clock_wrong, "{check}");
    }
}

/// The record was deleted after the term with fencing token 7, so the fencing tokens have restarted at 1.
#[tokio::test]
async fn tokens_that_have_started_again_keep_the_order_of_their_times() {
    let table = Place::with_table();
    run_terms(&table, 1);
    put_past_terms(&table, &["7 2026-01-01T00:00:00.000Z 2026-01-01T00:00:05.000Z shut_down web-1"]).await;

    let history = table.run("history e --json").ok().json();

    assert_eq!(column(&history["terms"], "fencing_token"), [1, 7]);
}
