//! Tests the view against real elections in an embedded table.

use clap::Parser;
use dynamo_elector::{Elector, Embedded, LockClient, Timing};

use super::snapshot::ElectionState;
use super::*;
use crate::commands::Options;
use crate::connect::StoreOptions;

/// An embedded table, and the options with which a verb connects to that table.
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

    /// Starts a leader of the election `name`. The leader runs until the returned client is dropped.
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

async fn wait_for(view: &View, name: &str, condition: impl Fn(&ElectionSnapshot) -> bool) -> ElectionSnapshot {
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
async fn crashed_term_has_forced_end_and_gap() {
    let table = Table::new();
    let (locks, _first) = table.lead("jobs", "a").await;
    let table_view = table.view().await;
    let view = table_view.view();

    tokio::select! {
        () = table_view.follow() => unreachable!("it follows for ever"),
        () = async {
            wait_for(&view, "jobs", |election| is_led_by(election, "a") && election.heartbeat_count > 2).await;
            assert!(view.renewals("jobs").iter().all(|renewal| (0.3..=1.0).contains(&renewal.margin)));

            locks.fail_keeper();
            let vacant = wait_for(&view, "jobs", |election| election.state == ElectionState::NoLeader).await;
            assert!(vacant.problems[0].what.starts_with("No leader: a sends no more heartbeats"), "{vacant:?}");
            assert_eq!(headline(&view.elections(), &[]), "jobs needs attention");

            let (_locks, _second) = table.lead("jobs", "b").await;
            wait_for(&view, "jobs", |election| is_led_by(election, "b")).await;
            // The snapshot may show the new leader slightly before the history has its term.
            while view.terms("jobs").len() < 2 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            let terms = view.terms("jobs");
            let owners: Vec<_> = terms.iter().map(|term| (term.owner.as_str(), term.fencing_token)).collect();
            assert_eq!(owners, [("b", Some(2)), ("a", Some(1))]);
            assert!(terms[1].end().is_some_and(TermEnd::is_forced), "{terms:?}");
            assert!(terms[0].end().is_none(), "{terms:?}");
            assert!(terms[1].ended_ago.unwrap() > terms[0].began_ago, "{terms:?}");
        } => {}
    }
}

#[tokio::test]
async fn release_without_successor_needs_attention_and_new_names_appear() {
    let table = Table::new();
    let (_locks, first) = table.lead("jobs", "a").await;
    let table_view = table.view().await;
    let view = table_view.view();

    tokio::select! {
        () = table_view.follow() => unreachable!("it follows for ever"),
        () = async {
            wait_for(&view, "jobs", |election| is_led_by(election, "a")).await;
            first.shutdown().await;
            let stopped = wait_for(&view, "jobs", |election| election.state == ElectionState::NoLeader).await;
            assert!(stopped.problems[0].what.starts_with("No leader since a was shut down"), "{stopped:?}");

            let (_locks, _other) = table.lead("later", "b").await;
            wait_for(&view, "later", |election| is_led_by(election, "b")).await;
            assert_eq!(headline(&view.elections(), &[]), "1 of 2 elections needs attention");
        } => {}
    }
}

#[tokio::test]
async fn old_scan_does_not_replace_a_later_read() {
    let table = Table::new();
    let (locks, first) = table.lead("jobs", "a").await;
    let table_view = table.view().await;
    let view = table_view.view();
    let old_scan = scan::Scanner::default().scan(&locks, &table.store, false, |_| true).await.unwrap();
    first.shutdown().await;
    wait_for(&view, "jobs", |election| {
        view.refresh_soon("jobs");
        election.liveness == liveness::Liveness::Free
    })
    .await;

    table_view.apply_scan(old_scan);
    assert_eq!(view.election("jobs").unwrap().liveness, liveness::Liveness::Free);
    assert_eq!(view.terms("jobs")[0].outcome(false), "shut down");
}

#[tokio::test]
async fn own_term_is_listed_once_with_its_end_reason() {
    let table = Table::new();
    let locks = LockClient::embedded(&table.engine, "locks").owner("a").build().await.unwrap();
    let elector = Elector::builder(&locks, "jobs").build().unwrap();
    let (view, updates) = View::of_process(&locks, vec![elector.clone()]);
    let updates = tokio::spawn(updates);

    let leadership = elector.campaign().await.unwrap();
    let led = wait_for(&view, "jobs", |election| is_led_by(election, "a")).await;
    assert_eq!(led.role_text(), Some("leader"));
    assert_eq!(led.lease.unwrap().full, locks.timing().validity());

    leadership.resign().await;
    elector.shutdown().await;
    // The task that updates the view ends when all electors have stopped.
    updates.await.unwrap();
    let terms = view.terms("jobs");
    assert_eq!(terms.iter().map(|term| term.end().unwrap().text(false)).collect::<Vec<_>>(), ["resigned"]);
}

#[tokio::test]
async fn terms_from_before_startup_have_end_reasons() {
    let table = Table::new();
    let (_locks, first) = table.lead("jobs", "a").await;
    first.shutdown().await;
    let (_locks, _second) = table.lead("jobs", "b").await;
    let table_view = table.view().await;
    let view = table_view.view();

    tokio::select! {
        () = table_view.follow() => unreachable!("it follows for ever"),
        () = async {
            wait_for(&view, "jobs", |election| is_led_by(election, "b")).await;
            while view.terms("jobs").len() != 2 {
                view.refresh("jobs").await;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let terms = view.terms("jobs");
            assert_eq!(terms.iter().map(|term| term.owner.as_str()).collect::<Vec<_>>(), ["b", "a"]);
            assert!(terms[0].end().is_none(), "{terms:?}");
            assert!(matches!(terms[1].end(), Some(TermEnd::Reason(_))), "{terms:?}");
        } => {}
    }
}

#[tokio::test]
async fn paused_election_has_no_problem_and_resume_is_shown() {
    let table = Table::new();
    let (locks, first) = table.lead("jobs", "a").await;
    first.shutdown().await;
    locks.operator("alice").reason("new kernel").pause("jobs").await.unwrap();
    let table_view = table.view().await;
    let view = table_view.view();

    tokio::select! {
        () = table_view.follow() => unreachable!("it follows for ever"),
        () = async {
            let paused = wait_for(&view, "jobs", |election| election.state == ElectionState::Paused).await;
            let text = paused.pause_text().unwrap();
            assert!(text.starts_with("Paused by alice "), "{text}");
            assert!(text.ends_with(" ago: new kernel"), "{text}");
            assert_eq!(headline(&view.elections(), &[]), "jobs is paused");
            assert_eq!(paused.problems.len(), 0);

            locks.operator("bob").resume("jobs").await.unwrap();
            view.refresh("jobs").await;
            wait_for(&view, "jobs", |election| election.pause.is_none()).await;
        } => {}
    }
}

/// An election's page refreshes the record, so a change shows without waiting for the next scan.
#[tokio::test]
async fn refresh_shows_pause_or_new_leader_before_next_scan() {
    let table = Table::new();
    let (locks, first) = table.lead("jobs", "a").await;
    let (_locks, second) = table.lead("orders", "a").await;
    first.shutdown().await;
    second.shutdown().await;
    let options = TableOptions { names: Vec::new(), scan_every: Duration::from_secs(600) };
    let table_view = TableView::new(&table.store, &options).await.unwrap();
    let view = table_view.view();
    let refresh_until = async |name, condition: &dyn Fn(&ElectionSnapshot) -> bool| {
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
        () = table_view.follow() => unreachable!("it follows for ever"),
        () = async {
            // The first scan counts as a read, so the next read is due only after this time.
            tokio::time::sleep(read_schedule::VACANT_PERIOD).await;
            view.refresh("jobs").await;
            let free = view.election("jobs").unwrap();
            assert_eq!(free.state, ElectionState::NoLeader, "{free:?}");
            assert!(free.read_age.unwrap() < Duration::from_secs(1), "{free:?}");

            locks.operator("alice").pause("jobs").await.unwrap();
            refresh_until("jobs", &|election| election.state == ElectionState::Paused).await;

            let (_locks, _other) = table.lead("orders", "b").await;
            refresh_until("orders", &|election| is_led_by(election, "b")).await;
        } => {}
    }
}

#[tokio::test]
async fn request_of_another_operator_is_shown() {
    let table = Table::new();
    let (locks, _first) = table.lead("jobs", "a").await;
    let table_view = table.view().await;
    let view = table_view.view();
    let operator = locks.operator("alice");

    tokio::select! {
        () = table_view.follow() => unreachable!("it follows for ever"),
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
