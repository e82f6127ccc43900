//! Elections as people see them, on a table in a file.

use clap::Parser;
use dynamo_elector::{Elector, Embedded, LockClient, Timing};

use super::*;
use crate::commands::Options;
use crate::connect::StoreOptions;

/// A table, and the settings of a command that reads it.
struct Table {
    engine: Embedded,
    store: StoreOptions,
    _folder: tempfile::TempDir,
}

impl Table {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("locks.db");
        let words = ["dynamo-elector", "--embedded", file.to_str().unwrap(), "--timing", "aggressive", "list"];
        let store = Options::try_parse_from(words).unwrap().store;
        Self { engine: Embedded::open(&file).unwrap(), store, _folder: folder }
    }

    /// Leads until its client is dropped.
    async fn lead(&self, name: &str, owner: &str) -> (LockClient, Elector) {
        let locks = LockClient::embedded(&self.engine, "locks").owner(owner).timing(Timing::aggressive());
        let locks = locks.build().await.unwrap();
        let elector = Elector::builder(&locks, name).build().unwrap();
        elector
            .run_in_background(async |leadership| {
                leadership.cancelled().await;
                Ok(())
            })
            .unwrap();
        elector.wait_for_leadership().await.unwrap();
        (locks, elector)
    }

    async fn view(&self) -> TableView<'_> {
        let options = TableOptions { names: Vec::new(), scan_every: Duration::from_secs(1) };
        TableView::new(&self.store, &options).await.unwrap()
    }
}

async fn until(view: &View, name: &str, condition: impl Fn(&ElectionSnapshot) -> bool) -> ElectionSnapshot {
    for _ in 0..2_000 {
        if let Some(election) = view.election(name).filter(&condition) {
            return election;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("not in time: {:?}", view.election(name));
}

fn is_led_by(election: &ElectionSnapshot, owner: &str) -> bool {
    election.state == ElectionState::Led && election.leader.as_ref().is_some_and(|leader| leader.owner == owner)
}

#[tokio::test]
async fn crash_is_a_forced_end_and_a_gap() {
    let table = Table::new();
    let (locks, _first) = table.lead("jobs", "a").await;
    let followed = table.view().await;
    let view = followed.view();
    tokio::select! {
        () = followed.follow() => unreachable!("it follows for ever"),
        () = async {
            until(&view, "jobs", |election| is_led_by(election, "a") && election.heartbeat_count > 2).await;
            assert!(view.renewals("jobs").iter().all(|renewal| (0.3..=1.0).contains(&renewal.margin)));

            locks.fail_keeper();
            let vacant = until(&view, "jobs", |election| election.state == ElectionState::NoLeader).await;
            assert!(vacant.problems[0].what.starts_with("No leader: a sends no more heartbeats"), "{vacant:?}");
            assert_eq!(headline(&view.elections(), &[]), "jobs needs attention");

            let (_locks, _second) = table.lead("jobs", "b").await;
            until(&view, "jobs", |election| is_led_by(election, "b")).await;
            // The status may be a moment ahead of the history.
            while view.terms("jobs").len() < 2 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            let terms = view.terms("jobs");
            let owners: Vec<_> = terms.iter().map(|term| (term.owner.as_str(), term.fencing_token)).collect();
            assert_eq!(owners, [("b", Some(2)), ("a", Some(1))]);
            assert!(terms[1].end().is_some_and(TermEnd::is_forced) && terms[0].end().is_none(), "{terms:?}");
            assert!(terms[1].ended_ago.unwrap() > terms[0].began_ago, "{terms:?}");
        } => {}
    }
}

#[tokio::test]
async fn release_without_successor_needs_attention_and_new_names_appear() {
    let table = Table::new();
    let (_locks, first) = table.lead("jobs", "a").await;
    let followed = table.view().await;
    let view = followed.view();
    tokio::select! {
        () = followed.follow() => unreachable!("it follows for ever"),
        () = async {
            until(&view, "jobs", |election| is_led_by(election, "a")).await;
            first.shutdown().await;
            let stopped = until(&view, "jobs", |election| election.state == ElectionState::NoLeader).await;
            assert!(stopped.problems[0].what.starts_with("No leader since a was shut down"), "{stopped:?}");
            let (_locks, _other) = table.lead("later", "b").await;
            until(&view, "later", |election| is_led_by(election, "b")).await;
            assert_eq!(headline(&view.elections(), &[]), "1 of 2 elections needs attention");
        } => {}
    }
}

#[tokio::test]
async fn old_listing_does_not_replace_a_later_read() {
    let table = Table::new();
    let (locks, first) = table.lead("jobs", "a").await;
    let followed = table.view().await;
    let view = followed.view();
    let listing = scan::Scanner::default().scan(&locks, &table.store, false, |_| true).await.unwrap();
    first.shutdown().await;
    until(&view, "jobs", |election| {
        view.refresh_soon("jobs");
        election.liveness == liveness::Liveness::Free
    })
    .await;

    followed.update(listing);
    assert_eq!(view.election("jobs").unwrap().liveness, liveness::Liveness::Free);
    assert_eq!(view.terms("jobs")[0].outcome(false), "shut down");
}

#[tokio::test]
async fn own_term_has_its_reason_and_is_there_once() {
    let table = Table::new();
    let locks = LockClient::embedded(&table.engine, "locks").owner("a").build().await.unwrap();
    let elector = Elector::builder(&locks, "jobs").build().unwrap();
    let (view, follower) = View::of_process(&locks, vec![elector.clone()]);
    let follower = tokio::spawn(follower);
    let leadership = elector.campaign().await.unwrap();
    let led = until(&view, "jobs", |election| is_led_by(election, "a")).await;
    assert_eq!((led.role_text(), led.lease.unwrap().full), (Some("leader"), locks.timing().validity()));
    leadership.resign().await;
    elector.shutdown().await;
    // It ends with the elections.
    follower.await.unwrap();
    let terms = view.terms("jobs");
    assert_eq!(terms.iter().map(|term| term.end().unwrap().text(false)).collect::<Vec<_>>(), ["resigned"]);
}

#[tokio::test]
async fn terms_before_this_process_have_their_reasons() {
    let table = Table::new();
    let (_locks, first) = table.lead("jobs", "a").await;
    first.shutdown().await;
    let (_locks, _second) = table.lead("jobs", "b").await;
    let followed = table.view().await;
    let view = followed.view();
    tokio::select! {
        () = followed.follow() => unreachable!("it follows for ever"),
        () = async {
            until(&view, "jobs", |election| is_led_by(election, "b")).await;
            let is_known = || view.terms("jobs").len() == 2;
            while !is_known() {
                view.refresh("jobs").await;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let terms = view.terms("jobs");
            assert_eq!(terms.iter().map(|term| term.owner.as_str()).collect::<Vec<_>>(), ["b", "a"]);
            assert!(matches!((terms[0].end(), terms[1].end()), (None, Some(TermEnd::Reason(_)))), "{terms:?}");
        } => {}
    }
}

#[tokio::test]
async fn paused_election_is_no_trouble_and_is_followed() {
    let table = Table::new();
    let (locks, first) = table.lead("jobs", "a").await;
    first.shutdown().await;
    locks.operator("alice").reason("new kernel").pause("jobs").await.unwrap();
    let followed = table.view().await;
    let view = followed.view();
    tokio::select! {
        () = followed.follow() => unreachable!("it follows for ever"),
        () = async {
            let paused = until(&view, "jobs", |election| election.state == ElectionState::Paused).await;
            let text = paused.pause_text().unwrap();
            assert!(text.starts_with("Paused by alice ") && text.ends_with(" ago: new kernel"), "{text}");
            assert_eq!((headline(&view.elections(), &[]).as_str(), paused.problems.len()), ("jobs is paused", 0));
            let order = ElectionRequest { change: ElectionChange::Resume, by: "bob".to_owned(), reason: None, term: None };
            view.instruct("jobs", order).unwrap();
            until(&view, "jobs", |election| election.pause.is_none()).await;
        } => {}
    }
}

/// Its page reads the record, and does not wait for the next listing.
#[tokio::test]
async fn free_election_is_followed_as_soon_as_it_is_paused_or_led() {
    let table = Table::new();
    let (locks, first) = table.lead("jobs", "a").await;
    let (_locks, second) = table.lead("orders", "a").await;
    first.shutdown().await;
    second.shutdown().await;
    let options = TableOptions { names: Vec::new(), scan_every: Duration::from_secs(600) };
    let followed = TableView::new(&table.store, &options).await.unwrap();
    let view = followed.view();
    let until_shown = async |name, condition: &dyn Fn(&ElectionSnapshot) -> bool| {
        for _ in 0..1_000 {
            view.refresh(name).await;
            if view.election(name).is_some_and(|election| condition(&election)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("not in time: {:?}", view.election(name));
    };
    tokio::select! {
        () = followed.follow() => unreachable!("it follows for ever"),
        () = async {
            // Until then the listing counts as a read.
            tokio::time::sleep(read_schedule::VACANT_PERIOD).await;
            view.refresh("jobs").await;
            let free = view.election("jobs").unwrap();
            assert!(free.state == ElectionState::NoLeader && free.read_age.unwrap() < Duration::from_secs(1), "{free:?}");
            locks.operator("alice").pause("jobs").await.unwrap();
            until_shown("jobs", &|election| election.state == ElectionState::Paused).await;
            let (_locks, _other) = table.lead("orders", "b").await;
            until_shown("orders", &|election| is_led_by(election, "b")).await;
        } => {}
    }
}

#[tokio::test]
async fn request_of_another_operator_is_shown() {
    let table = Table::new();
    let (locks, _first) = table.lead("jobs", "a").await;
    let followed = table.view().await;
    let view = followed.view();
    let operator = locks.operator("alice");
    tokio::select! {
        () = followed.follow() => unreachable!("it follows for ever"),
        refused = operator.transfer("jobs", "nobody") => panic!("too early: {refused:?}"),
        () = async {
            loop {
                view.refresh("jobs").await;
                if let Some(text) = view.election("jobs").and_then(|election| election.operator_request) {
                    assert_eq!(text, "alice has asked nobody to lead next");
                    return;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        } => {}
    }
}
