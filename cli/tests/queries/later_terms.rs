//! An operator has seen one term, but a later term has begun by the time that the operator's command takes effect.

use std::fs::File;
use std::io::Write;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::{
    Done, Fate, Place, Remote, Running, exit, finish, finish_on_terminal, on_terminal, start_on_terminal, wait_until,
};
use dynamo_elector_rig::simulated::support::{bytes, record, text};

use crate::support::wait_for_screen;

/// Each `unlock` command that a text quotes. Placeholders are filled in for the first term of `web-1` in `billing`.
fn advised_unlocks(text: &str) -> Vec<String> {
    let quoted = text.split('`').skip(1).step_by(2).map(|command| command.trim_start_matches("dynamo-elector "));
    let fill_in = |command: &str| command.replace("NAME", "billing").replace("TOKEN", "1").replace("OWNER", "web-1");
    quoted.filter(|command| command.starts_with("unlock")).map(fill_in).collect()
}

#[test]
fn no_advice_to_unlock_deposes_a_successor() {
    let table = Place::with_table();
    let first_leader = table.lead("billing", "web-1");
    let runbook = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/runbook.md")).unwrap();
    let mut advice = advised_unlocks(&runbook);
    advice.extend(advised_unlocks(&table.run("retire billing --yes").stderr));
    assert!(advice.len() >= 3, "the test has found too little advice: {advice:?}");

    drop(first_leader);
    let _successor = table.lead("billing", "web-2");

    for line in advice {
        let _case = case!(line);
        let unlock = table.run(&format!("{} --yes", line.trim_end_matches(" --yes")));
        let status = table.run("status billing --json").json();
        assert_eq!(status["leader"]["owner"], "web-2");
        assert_eq!(status["fencing_token"], 2);
        assert_contains(unlock.ends_with(exit::NO).stderr, "web-2 holds billing");
    }
}

#[test]
fn unlock_without_a_prompt_releases_no_term_that_it_does_not_name() {
    let table = Place::with_table();
    let _successor = table.lead("billing", "web-2");

    for options in ["--yes", "--yes --json", ""] {
        let _case = case!(options);
        let refused = table.run(&format!("unlock billing {options}")).ends_with(exit::UNKNOWN);

        let message = refused.stdout + &refused.stderr;
        assert_contains(&message, "--fencing-token or --holder");
        for current_term in ["token 1", "token  1", "web-2"] {
            assert_lacks(&message, current_term);
        }
        assert_eq!(table.state("billing"), "held");
    }
}

#[tokio::test]
async fn bound_unlock_releases_the_term_that_it_names() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    // The Java client's record has no fencing token.
    table.put(&[record("v", "1h"), vec![("key", text("java")), ("ownerName", text("legacy"))]].concat()).await;

    for (name, other_term, held_term) in [
        ("billing", "--fencing-token 1 --holder web-2", "--fencing-token 1 --holder web-1"),
        ("java", "--fencing-token 1", "--holder legacy"),
    ] {
        let _case = case!(name);
        let unlock = |term: &str| table.run(&format!("unlock {name} {term} --yes --json"));

        let refused = unlock(other_term).ends_with(exit::NO).json();
        assert_eq!(refused["is_record_changed"], false);
        assert_eq!(refused["state"], "held");

        let released = unlock(held_term).ok().json();
        assert_eq!(released["is_record_changed"], true);
        assert_eq!(released["state"], "released");

        let repeated = unlock(held_term).ok().json();
        assert_eq!(repeated["is_record_changed"], false);
        assert_eq!(repeated["state"], "released");
    }
}

/// Runs `unlock` against `web-1`, and loses its responses until `web-2` has taken over.
fn unlock_with_lost_response(flags: &[&str]) -> Done {
    let remote = Remote::start();
    let table = &remote.place;
    let serve = "--owner web-1 --lease 1h serve --name job --listen 127.0.0.1:0";
    let holder = Running::start(table.command(serve));
    wait_until("the holder", || table.run("is-leader job --owner web-1").code == 0);
    drop(holder);
    remote.rule(|request| if request.operation() == Some("UpdateItem") { Fate::ResponseLost } else { Fate::Delivered });

    // With a long lease, the command resends its write for as long as the successor needs to start.
    let command = remote.command(&[&["--lease", "1m", "unlock", "job", "--yes", "--holder", "web-1"], flags].concat());
    let unlocking = std::thread::spawn(move || finish(command));
    let _successor = table.lead("job", "web-2");
    remote.rule(|_| Fate::Delivered);
    let unlock = unlocking.join().unwrap();

    assert_eq!(table.run("status job --json").ok().json()["leader"]["owner"], "web-2");
    unlock
}

#[test]
fn unlock_whose_response_is_lost_says_that_the_term_is_over() {
    let unlock = unlock_with_lost_response(&[]).ends_with(exit::NO);

    assert_lacks(&unlock.stderr, "nothing was released");
    assert_contains(&unlock.stderr, "The term of web-1 is over");
    assert_contains(&unlock.stderr, "do not repeat");
}

#[test]
fn json_of_unlock_whose_response_is_lost_shows_the_later_term() {
    let report = unlock_with_lost_response(&["--json"]).ends_with(exit::NO).json();

    assert_eq!(report["is_record_changed"], false);
    assert_eq!(report["fencing_token"], 2);
}

#[test]
fn question_of_unlock_says_whether_the_holder_is_alive() {
    let table = Place::with_table();

    let _leader = table.lead("billing", "web-1");
    let about_live_holder = on_terminal(&table, "", "unlock billing", "n").ends_with(exit::NO).stdout;
    assert_contains(about_live_holder, "web-1 is alive");

    table.lead_and_crash("reports", "web-2");
    let about_dead_holder = on_terminal(&table, "", "unlock reports", "y").ok().stdout;
    assert_contains(&about_dead_holder, "web-2 has sent no heartbeat");
    assert_contains(&about_dead_holder, "reports: released");
}

/// A command that waits for its confirmation on a terminal.
struct Question {
    process: Running,
    terminal: File,
}

impl Question {
    #[track_caller]
    fn ask(table: &Place, line: &str) -> Self {
        let (process, terminal) = start_on_terminal(table.command(line));
        wait_for_screen("the question", &terminal, |screen| screen.contains("[y/N]"));
        Self { process, terminal }
    }

    fn confirm(mut self) -> Done {
        writeln!(self.terminal, "y").unwrap();
        finish_on_terminal(self.process, &self.terminal)
    }
}

#[test]
fn late_yes_to_unlock_spares_the_next_term_of_the_same_owner() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    let question = Question::ask(&table, "unlock billing");

    let _restarted = table.lead("billing", "web-1");
    let unlock = question.confirm();

    assert_ne!(unlock.code, 0, "{unlock:?}");
    assert_eq!(table.run("status billing --json").ok().json()["fencing_token"], 2);
}

#[test]
fn late_yes_to_retire_spares_what_was_stored_meanwhile() {
    for meanwhile in ["lock migrate --once v1 -- true", "pause migrate --yes"] {
        let _case = case!(meanwhile);
        let table = Place::with_table();
        table.run("lock migrate -- true").ok();
        let status = || table.run("status migrate --json").json();
        let question = Question::ask(&table, "retire migrate");

        table.run(meanwhile).ok();
        let status_before = status();
        question.confirm().ends_with(exit::UNKNOWN);

        assert_eq!(status(), status_before);
    }
}

/// `unlock` recognises the lease of a shard group's member by the JSON in the record's `data`. It can't rely on the
/// shard map, because the operator's IAM role may not allow reading the map, or the map may be lost while the members
/// run. A plain lock whose name only resembles a member's key can be unlocked.
#[tokio::test]
async fn lease_of_a_member_is_not_unlocked_even_if_its_map_is_out_of_sight() {
    let table = Place::with_table();
    let note = bytes("{\"name\":\"web-1\",\"failingCount\":0,\"failing\":[]}\n");
    table.put(&[record("v", "10s"), vec![("key", text("g#member#0")), ("data", note)]].concat()).await;
    table.put(&[record("v", "10s"), vec![("key", text("club#member#0"))]].concat()).await;

    let refused = table.run("unlock g#member#0 --yes").ends_with(exit::UNKNOWN);
    assert_contains(refused.stderr, "belongs to a group of shards");
    table.run("unlock club#member#0 --yes --holder third-party").ok();
}
