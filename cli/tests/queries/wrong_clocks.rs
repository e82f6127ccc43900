//! Hosts and operators whose wall clocks are minutes off.

use dynamo_elector_rig::cli::{Done, Remote, Running, Server, finish, wait_for, wait_until};
use serde_json::Value;

fn run(remote: &Remote, line: &str) -> Done {
    finish(remote.command(&line.split(' ').collect::<Vec<_>>()))
}

/// With its durations.
fn document(done: &Done) -> Value {
    serde_json::from_str(&done.stdout).unwrap()
}

#[test]
fn history_has_true_times_whatever_the_clocks_of_the_leaders() {
    let remote = Remote::start();
    for (host, seconds) in [("a", -300), ("b", 180), ("c", -180), ("d", 0), ("e", 300)] {
        remote.step_clock(seconds);
        run(&remote, &format!("--owner {host} run e --on-success exit -- sleep 0.5")).ok();
    }
    let history = document(&run(&remote, "history e --json").ok());
    let terms = history["terms"].as_array().unwrap();
    assert_eq!(terms.iter().map(|term| term["fencing_token"].clone()).collect::<Vec<_>>(), [5, 4, 3, 2, 1]);
    for term in terms {
        assert!((500..60_000).contains(&term["led_ms"].as_u64().unwrap()), "{term}");
        assert!(term["no_leader_ms"].as_u64().unwrap() < 60_000, "{term}");
    }
    remote.step_clock(-300);
    run(&remote, "pause e --yes").ok();
    let paused = document(&remote.place.run("status e --json"))["pause"]["at"].as_str().unwrap().parse().unwrap();
    assert!(jiff::Timestamp::now().duration_since(paused).as_secs().abs() < 120, "{paused}");
}

/// Older releases wrote the times of their own clocks.
#[tokio::test]
async fn history_is_ordered_by_token_and_has_no_times_that_contradict_each_other() {
    let remote = Remote::start();
    let term = |token: u64, minute: u32| {
        format!("\n{token} 2026-01-01T00:0{minute}:00.000Z 2026-01-01T00:0{minute}:05.000Z shut_down web-{token}")
    };
    for _ in 0..4 {
        run(&remote, "run e --on-success exit -- sleep 0.5").ok();
    }
    let past = format!("1{}{}{}", term(3, 0), term(1, 3), term(2, 6));
    remote.place.put_texts(&[("key", "e#terms"), ("recordVersionNumber", "v"), ("pastTerms", &past)]).await;
    let history = document(&run(&remote, "history e --json").ok());
    let terms = history["terms"].as_array().unwrap();
    assert_eq!(terms.iter().map(|term| term["fencing_token"].clone()).collect::<Vec<_>>(), [4, 3, 2, 1]);
    for term in terms {
        assert!(term["no_leader_ms"].is_null() && (500..60_000).contains(&term["led_ms"].as_u64().unwrap()), "{term}");
    }
    let shown = run(&remote, "history e").ok();
    assert!(!shown.stdout.contains(" ago") && shown.stderr.contains("clocks disagree"), "{shown:?}");

    let _ui = Running::start(remote.command(&["ui", "--listen", "unix:ui.sock"]));
    let pages = Server::Unix(remote.place.path().join("ui.sock"));
    let page = wait_for("the terms", || {
        pages.send("GET /ui/election?name=e", "").ok().map(|it| it.body).filter(|page| page.contains("class=\"terms\""))
    });
    let tokens: Vec<_> = page.split("data-title=\"Fencing token\">").skip(1).map(|cell| &cell[..1]).collect();
    assert!(tokens == ["4", "3", "2", "1"] && page.contains("clocks disagree") && !page.contains(" min<"), "{page}");
}

#[test]
#[ignore = "long: the gate runs it"]
fn ages_of_a_leader_with_a_wrong_clock_are_true() {
    for seconds in [-180, 180] {
        let remote = Remote::start();
        remote.step_clock(seconds);
        let leader = Running::start(remote.command(&["--owner", "web-1", "serve", "e", "--listen", "127.0.0.1:0"]));
        let status = wait_for("the leader", || Some(remote.place.run("status e --json")).filter(|done| done.code == 0));
        let age = document(&status)["leader"]["acquired_ms_ago"].as_u64().unwrap();
        assert!(age < 60_000, "{seconds}: {age}");
        for line in ["status e", "list", "history e"] {
            assert!(!remote.place.run(line).ok().stdout.contains(" min"), "{seconds}: {line}");
        }
        drop(leader);
        wait_until("the end of the lease", || remote.place.run("status e").code == 1);
        let dead = remote.place.run("status e").ends_with(1).stdout;
        assert!(dead.contains("(the last one ") && !dead.contains(" min") && !dead.contains("ms ago"), "{dead}");
    }
}

#[test]
fn operator_with_a_wrong_clock_judges_by_the_time_of_the_store() {
    let remote = Remote::start();
    remote.place.write("crontab", "#: name=bill\n@every 1m true\n");
    let _cron = remote.place.logged(remote.place.command("cron e crontab"));
    wait_until("the job", || remote.place.run("jobs e list").code == 0);
    for (seconds, offset) in [(180, "3 min ahead of"), (-300, "5 min behind"), (0, "within 5.0 s of")] {
        remote.step_clock(seconds);
        let job = document(&run(&remote, "jobs e list --json").ok())["jobs"][0].clone();
        assert!(job["overdue_ms"].is_null() && job["next_in_ms"].as_u64().unwrap() <= 62_000, "{seconds}: {job}");
        let age = document(&run(&remote, "status e --json").ok())["leader"]["acquired_ms_ago"].as_u64().unwrap();
        assert!(age < 120_000, "{seconds}: {age}");
        let doctor = run(&remote, "doctor").stdout;
        let line = doctor.lines().find(|line| line.contains(offset)).unwrap_or_else(|| panic!("{doctor}"));
        assert_eq!(line.starts_with("problem"), seconds != 0, "{line}");
    }
}

#[tokio::test]
async fn tokens_that_have_started_again_keep_the_order_of_their_times() {
    let table = dynamo_elector_rig::cli::Place::with_table();
    table.run("run e --on-success exit -- true").ok();
    let past = "1\n7 2026-01-01T00:00:00.000Z 2026-01-01T00:00:05.000Z shut_down web-1";
    table.put_texts(&[("key", "e#terms"), ("recordVersionNumber", "v"), ("pastTerms", past)]).await;
    let terms = table.run("history e --json").ok().json()["terms"].clone();
    assert_eq!([terms[0]["fencing_token"].clone(), terms[1]["fencing_token"].clone()], [1, 7]);
}
