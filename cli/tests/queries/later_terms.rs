//! An operator has seen one term, and another one has begun by the time of the command.

use std::io::{Read, Write};

use dynamo_elector_rig::cli::{Place, finish_on_terminal, on_terminal, start_on_terminal, wait_until};
use dynamo_elector_rig::simulated::support::{bytes, record, text};

/// The arguments of each `unlock` that a text advises, for the term of `web-1`.
fn advice(text: &str) -> Vec<String> {
    let spans = text.split('`').skip(1).step_by(2).map(|span| span.trim_start_matches("dynamo-elector "));
    let filled = |span: &str| span.replace("NAME", "billing").replace("TOKEN", "1").replace("OWNER", "web-1");
    spans.filter(|span| span.starts_with("unlock")).map(filled).collect()
}

#[test]
fn no_advice_to_unlock_deposes_a_successor() {
    let table = Place::with_table();
    let hung = table.lead("billing", "web-1");
    let mut lines =
        advice(&std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/runbook.md")).unwrap());
    lines.extend(advice(&table.run("retire billing --yes").stderr));
    lines.extend(advice(&table.run("unlock billing").stderr));
    drop(hung);
    let _successor = table.lead("billing", "web-2");
    assert!(lines.len() >= 3, "{lines:?}");
    for line in lines {
        let done = table.run(&format!("{} --yes", line.trim_end_matches(" --yes")));
        let status = table.run("status billing --json").json();
        assert!(status["leader"]["owner"] == "web-2" && status["fencing_token"] == 2, "after `{line}`: {status}");
        assert!(done.code == 1 && done.stderr.contains("web-2 holds billing"), "{line}: {done:?}");
    }
}

#[tokio::test]
async fn bound_unlock_releases_the_term_that_it_names() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    table.put(&[record("v", "1h"), vec![("key", text("java")), ("ownerName", text("legacy"))]].concat()).await;
    for (name, wrong, right) in [
        ("billing", "--fencing-token 1 --holder web-2", "--fencing-token 1 --holder web-1"),
        ("java", "--fencing-token 1", "--holder legacy"),
    ] {
        let kept = table.run(&format!("unlock {name} {wrong} --yes --json")).ends_with(1).json();
        assert!(kept["is_record_changed"] == false && kept["state"] == "held", "{kept}");
        for is_changed in [true, false] {
            let done = table.run(&format!("unlock {name} {right} --yes --json")).ok().json();
            assert!(done["is_record_changed"] == is_changed && done["state"] == "released", "{done}");
        }
    }
}

#[test]
fn question_of_unlock_says_whether_the_holder_is_alive() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");
    let asked = on_terminal(&table, "", "unlock billing", "n").ends_with(1).stdout;
    assert!(asked.contains("web-1 is alive"), "{asked}");
    table.lead_and_crash("reports", "web-2");
    let asked = on_terminal(&table, "", "unlock reports", "y").ok().stdout;
    assert!(asked.contains("web-2 has sent no heartbeat") && asked.contains("reports: released"), "{asked}");
}

/// Says yes to a question, but only after `meanwhile`. Returns the exit code.
fn confirm_late<T>(table: &Place, line: &str, meanwhile: impl FnOnce() -> T) -> (i32, T) {
    let (process, mut terminal) = start_on_terminal(table.command(line));
    let mut screen = Vec::new();
    wait_until("the question", || {
        _ = terminal.read_to_end(&mut screen);
        String::from_utf8_lossy(&screen).contains("[y/N]")
    });
    let result = meanwhile();
    writeln!(terminal, "y").unwrap();
    (finish_on_terminal(process, &terminal).code, result)
}

#[test]
fn late_yes_to_unlock_spares_the_next_term_of_the_same_owner() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    let (code, _next) = confirm_late(&table, "unlock billing", || table.lead("billing", "web-1"));
    assert_ne!(code, 0);
    assert_eq!(table.run("status billing --json").ok().json()["fencing_token"], 2);
}

#[test]
fn late_yes_to_retire_spares_what_was_stored_meanwhile() {
    for meanwhile in ["lock migrate --once v1 -- true", "pause migrate --yes"] {
        let table = Place::with_table();
        table.run("lock migrate -- true").ok();
        let status = || table.run("status migrate --json").json();
        let (code, before) = confirm_late(&table, "retire migrate", || (table.run(meanwhile).ok(), status()).1);
        assert_eq!((code, status()), (2, before), "{meanwhile}");
    }
}

/// A role may be denied the map, and a map may be lost while its members run.
#[tokio::test]
async fn lease_of_a_member_is_not_unlocked_even_if_its_map_is_out_of_sight() {
    let table = Place::with_table();
    let note = bytes("{\"name\":\"web-1\",\"failingCount\":0,\"failing\":[]}\n");
    table.put(&[record("v", "10s"), vec![("key", text("g#member#0")), ("data", note)]].concat()).await;
    table.put(&[record("v", "10s"), vec![("key", text("club#member#0"))]].concat()).await;
    let refused = table.run("unlock g#member#0 --yes").ends_with(2);
    assert!(refused.stderr.contains("belongs to a group of shards"), "{refused:?}");
    table.run("unlock club#member#0 --yes").ok();
}
