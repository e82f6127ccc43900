//! What a terminal shows, for sizes that people have.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::{Elector, Embedded, LockClient};
use futures::FutureExt;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::draw::draw;
use super::elections_screen::ElectionsScreen;
use crate::view::View;

const HOSTILE: &str = "a\u{1b}[2J\u{202e}b";

/// A process that leads `jobs`, and campaigns for nothing else.
async fn view() -> (Arc<View>, Elector) {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").owner("web-3").build().await.unwrap();
    let electors =
        ["jobs", "orders", "search"].map(|name| Elector::builder(&locks, name).advertise(HOSTILE).build().unwrap());
    let (view, follower) = View::of_process(&locks, electors.to_vec());
    tokio::spawn(follower);
    let leader = electors[0].clone();
    let work = async |leadership: dynamo_elector::Leadership| {
        leadership.cancelled().await;
        Ok(())
    };
    leader.run_in_background(work).unwrap();
    leader.wait_for_leadership().await.unwrap();
    while view.terms("jobs").is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (view, leader)
}

fn shown(screen: &mut ElectionsScreen, width: u16, height: u16) -> String {
    screen.update();
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, screen)).unwrap();
    terminal.backend().to_string()
}

async fn until(screen: &mut ElectionsScreen, text: &str) {
    for _ in 0..2_000 {
        if shown(screen, 120, 30).contains(text) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{text}: {}", shown(screen, 120, 30));
}

#[tokio::test]
async fn all_sizes_show_leaders_and_escape_their_names() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    for (width, height) in [(80, 24), (200, 60), (50, 12)] {
        let text = shown(&mut screen, width, height);
        assert!(text.contains("● jobs") && text.contains("web-3"), "{text}");
        assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text}");
        for detail in ["Lease left at heartbeats", r"a\u{1b}[2J\u{202e}b"] {
            assert_eq!(text.contains(detail), height >= 24, "{text}");
        }
    }
    for size in [(1, 1), (20, 3), (300, 2)] {
        shown(&mut screen, size.0, size.1);
    }
}

#[tokio::test]
async fn groups_show_shares_and_unowned_shards() {
    let locks = LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").build().await.unwrap();
    let builder = Shards::builder(&locks, "orders").count(4).max_shards(3).rebalance_delay(Duration::ZERO);
    let member = builder.member_name("web-3").build().unwrap();
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let work = move |shard: Shard| {
        _ = started.send(());
        shard.cancelled().map(Ok)
    };
    tokio::spawn(async move { member.run(work).await });
    starts.recv().await.unwrap();
    let view = View::new("table".to_owned(), &locks);
    view.groups.set(&locks, [("orders".to_owned(), "orders".into())]);
    view.groups.refresh_due().await.unwrap();
    let mut screen = ElectionsScreen::new(view);
    let text = shown(&mut screen, 80, 24);
    for part in ["The shards of orders need attention", "▲ orders  4 shards on 1 member", "━╌╌╌╌╌     3", "web-3"]
    {
        assert!(text.contains(part), "{text}");
    }
    assert!(text.lines().nth(2).is_some_and(|line| line.contains("SHARDS")), "{text}");
    assert!(shown(&mut screen, 80, 6).contains("1 shard unowned  3"));
    shown(&mut screen, 1, 1);
}

#[tokio::test]
async fn keys_select_sort_and_quit() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    let selected = |screen: &ElectionsScreen| screen.elections[screen.index()].name.clone();
    let press = |screen: &mut ElectionsScreen, code| {
        let ends = screen.press(KeyEvent::new(code, KeyModifiers::NONE));
        screen.update();
        ends
    };
    screen.update();
    assert_eq!(selected(&screen), "jobs");
    for (code, name) in
        [(KeyCode::Down, "orders"), (KeyCode::End, "search"), (KeyCode::Down, "search"), (KeyCode::Up, "orders")]
    {
        assert!(!press(&mut screen, code));
        assert_eq!(selected(&screen), name);
    }
    // The same election stays selected in another order.
    assert!(!press(&mut screen, KeyCode::Char('s')));
    assert_eq!(selected(&screen), "orders");
    assert!(press(&mut screen, KeyCode::Char('q')) && press(&mut screen, KeyCode::Esc));
    assert!(screen.press(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)));
}

#[tokio::test]
async fn election_is_paused_and_resumed_after_a_confirmation() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(Arc::clone(&view));
    let press = |screen: &mut ElectionsScreen, code| assert!(!screen.press(KeyEvent::new(code, KeyModifiers::NONE)));
    screen.update();
    press(&mut screen, KeyCode::Char('r'));
    assert!(!shown(&mut screen, 120, 30).contains("y/N"), "it is not paused");
    press(&mut screen, KeyCode::Char('p'));
    assert!(shown(&mut screen, 120, 30).contains("Pause jobs? y/N"));
    press(&mut screen, KeyCode::Esc);
    assert!(view.recent_requests("jobs").is_empty(), "it was cancelled");

    press(&mut screen, KeyCode::Char('p'));
    press(&mut screen, KeyCode::Char('y'));
    until(&mut screen, "‖ jobs").await;
    until(&mut screen, "none (paused)").await;
    let by = crate::view::default_operator_name();
    until(&mut screen, &format!("Paused by {by}")).await;
    press(&mut screen, KeyCode::Char('h'));
    assert!(!shown(&mut screen, 120, 30).contains("y/N"), "nobody leads");
    press(&mut screen, KeyCode::Char('r'));
    press(&mut screen, KeyCode::Char('y'));
    until(&mut screen, "● jobs").await;
}

#[tokio::test]
async fn jobs_are_shown_triggered_and_paused() {
    let locks = LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let schedule = Schedule::builder(&elector)
        .control_poll(Duration::from_millis(100))
        .job(Job::cron("archive", "0 0 0 1 1 * 2199").at_most_once(), async |_| Ok(()))
        .job(Job::on_trigger("bill").at_most_once(), async |_| Err("no funds".into()));
    let (view, follower) = View::of_process(&locks, vec![elector]);
    view.schedules.set(&locks, [("e".to_owned(), "e".into())]);
    let _running = (tokio::spawn(follower), schedule.build().unwrap().start().unwrap());
    let screen = &mut ElectionsScreen::new(view);
    let press = |screen: &mut ElectionsScreen, code| assert!(!screen.press(KeyEvent::new(code, KeyModifiers::NONE)));
    let write =
        |screen: &mut ElectionsScreen, keys: &str| keys.chars().for_each(|key| press(screen, KeyCode::Char(key)));
    until(screen, "2 jobs. Press Enter").await;
    press(screen, KeyCode::Enter);
    write(screen, "pnjty");
    for text in ["▲ bill", "failed after", "ago: no funds", "● archive"] {
        until(screen, text).await;
    }
    // It has moved to the top, and is still selected.
    write(screen, "py");
    until(screen, "Done: bill: paused").await;
    until(screen, "‖ bill").await;
    for size in [(1, 1), (20, 3), (50, 18)] {
        shown(screen, size.0, size.1);
    }
    write(screen, "ry");
    press(screen, KeyCode::Esc);
    until(screen, "Jobs of e need attention").await;
}
