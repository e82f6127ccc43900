//! Renders the screens of `top` in terminals of several sizes, and presses keys.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::schedule::{Job, Schedule, ScheduleAdmin};
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, EndReason, LockClient, ReleaseOutcome};
use futures::FutureExt;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::draw::draw;
use super::elections_screen::ElectionsScreen;
use crate::view::{Renewal, Term, View};

const HOSTILE: &str = "a\u{1b}[2J\u{202e}b";

/// Returns a view of three elections, and the elector that leads `jobs`. Nobody campaigns for the other two elections.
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

fn render(screen: &mut ElectionsScreen, width: u16, height: u16) -> String {
    screen.update();
    render_without_update(screen, width, height)
}

fn render_without_update(screen: &mut ElectionsScreen, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, screen)).unwrap();
    terminal.backend().to_string()
}

async fn wait_for_text(screen: &mut ElectionsScreen, text: &str) {
    for _ in 0..2_000 {
        if render(screen, 120, 30).contains(text) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{text}: {}", render(screen, 120, 30));
}

#[tokio::test]
async fn leaders_are_shown_and_record_text_is_escaped_at_all_sizes() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    for (width, height) in [(80, 24), (200, 60), (50, 12)] {
        let text = render(&mut screen, width, height);
        assert!(text.contains("● jobs"), "{text}");
        assert!(text.contains("web-3"), "{text}");
        assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text}");
        for detail in ["Lease left at heartbeats", r"a\u{1b}[2J\u{202e}b"] {
            assert_eq!(text.contains(detail), height >= 24, "{text}");
        }
    }

    // Tiny terminals must not cause a panic.
    for (width, height) in [(1, 1), (20, 3), (300, 2)] {
        render(&mut screen, width, height);
    }
}

#[tokio::test]
async fn fencing_token_of_any_length_is_shown_whole() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    screen.update();

    for digits in 1..=20 {
        let token = &"17989798400012345678"[..digits];
        screen.elections.last_mut().unwrap().fencing_token = Some(token.parse().unwrap());

        for width in [70, 80, 120] {
            let text = render_without_update(&mut screen, width, 12);
            assert!(text.contains(&format!("  {token}  ")), "{token}: {text}");
        }
    }
}

#[tokio::test]
async fn fencing_tokens_of_up_to_six_digits_move_no_column() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    screen.update();
    let header = "  NAME                  LEADER             TOKEN  LEASE               HEARTBEAT ";

    for token in [None, Some(1), Some(999_999)] {
        for election in &mut screen.elections {
            election.fencing_token = token;
        }

        let text = render_without_update(&mut screen, 80, 12);
        assert!(text.contains(header), "{token:?}: {text}");
    }
}

#[tokio::test]
async fn chart_counts_lost_leases() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    screen.update();
    let heartbeat = Renewal { at: tokio::time::Instant::now(), margin: 0.74, is_lost: false };
    let loss = Renewal { margin: 0.0, is_lost: true, ..heartbeat };

    for (renewals, summary) in [(vec![heartbeat], "lowest 74 %"), (vec![heartbeat, loss, loss, heartbeat], "2 lost")] {
        screen.renewals = renewals;
        let text = render_without_update(&mut screen, 120, 30);
        assert!(text.contains(summary), "{text}");
    }
}

/// A crashed leader may have worked for most of a lease after its last heartbeat.
#[tokio::test]
async fn last_heartbeat_is_not_shown_as_the_end_of_a_term() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    screen.update();
    let crashed = Term {
        began_ago: Duration::from_secs(50),
        ended_ago: Some(Duration::from_secs(20)),
        is_end_known: true,
        release: Some(ReleaseOutcome::Expired),
        ..Term::new("web-1", None, None)
    };
    let resigned =
        Term { end_reason: Some(EndReason::Resigned), release: Some(ReleaseOutcome::Released), ..crashed.clone() };

    for (term, end) in [(crashed, ", seen 20"), (resigned, ", until 20")] {
        screen.terms = vec![term];
        let text = render_without_update(&mut screen, 120, 30);
        assert!(text.contains(end), "{text}");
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

    let text = render(&mut screen, 80, 24);
    for part in ["The shards of orders need attention", "▲ orders  4 shards on 1 member", "━╌╌╌╌╌     3", "web-3"]
    {
        assert!(text.contains(part), "{text}");
    }
    assert!(text.lines().nth(2).is_some_and(|line| line.contains("SHARDS")), "{text}");
    assert!(render(&mut screen, 80, 6).contains("1 shard unowned  3"));
    render(&mut screen, 1, 1);
}

#[tokio::test]
async fn narrow_screen_says_why_a_shard_fails() {
    let locks = LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").build().await.unwrap();
    let builder = Shards::builder(&locks, "orders").count(1).rebalance_delay(Duration::ZERO);
    let member = builder.member_name("web-3").build().unwrap();
    tokio::spawn(async move { member.run(|_| async { Err("the database does not respond".into()) }).await });
    let view = View::new("table".to_owned(), &locks);
    view.groups.set(&locks, [("orders".to_owned(), "orders".into())]);
    let mut screen = ElectionsScreen::new(view);

    wait_for_text(&mut screen, "Shard 0 last failed at").await;

    let text = render(&mut screen, 80, 24);
    assert!(text.contains("the database does not respond"), "{text}");
}

#[tokio::test]
async fn keys_select_sort_and_quit() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    let selected = |screen: &ElectionsScreen| screen.elections[screen.selected_row()].name.clone();
    let press = |screen: &mut ElectionsScreen, code| {
        let quits = screen.press(KeyEvent::new(code, KeyModifiers::NONE));
        screen.update();
        quits
    };

    screen.update();
    assert_eq!(selected(&screen), "jobs");
    for (code, name) in
        [(KeyCode::Down, "orders"), (KeyCode::End, "search"), (KeyCode::Down, "search"), (KeyCode::Up, "orders")]
    {
        assert!(!press(&mut screen, code));
        assert_eq!(selected(&screen), name);
    }

    // The same election stays selected after the sort order has changed.
    assert!(!press(&mut screen, KeyCode::Char('s')));
    assert_eq!(selected(&screen), "orders");

    assert!(press(&mut screen, KeyCode::Char('q')));
    assert!(press(&mut screen, KeyCode::Esc));
    assert!(screen.press(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)));
}

#[tokio::test]
async fn election_is_paused_and_resumed_after_a_confirmation() {
    let (view, _leader) = view().await;
    let mut screen = ElectionsScreen::new(view);
    let press = |screen: &mut ElectionsScreen, code| assert!(!screen.press(KeyEvent::new(code, KeyModifiers::NONE)));
    screen.update();

    press(&mut screen, KeyCode::Char('r'));
    assert!(!render(&mut screen, 120, 30).contains("y/N"), "it is not paused");
    press(&mut screen, KeyCode::Char('p'));
    let prompt = render(&mut screen, 120, 30);
    assert!(prompt.contains("Pause jobs? y/N"), "{prompt}");
    assert!(!prompt.contains("Runs are stopped"), "the election has no scheduled jobs: {prompt}");
    press(&mut screen, KeyCode::Esc);
    screen.update();
    assert!(screen.request.is_none(), "it was cancelled");

    press(&mut screen, KeyCode::Char('p'));
    press(&mut screen, KeyCode::Char('y'));
    wait_for_text(&mut screen, "‖ jobs").await;
    wait_for_text(&mut screen, "none (paused)").await;
    let by = crate::requests::default_operator_name();
    wait_for_text(&mut screen, &format!("Paused by {by}")).await;

    press(&mut screen, KeyCode::Char('h'));
    assert!(!render(&mut screen, 120, 30).contains("y/N"), "nobody leads");
    press(&mut screen, KeyCode::Char('r'));
    press(&mut screen, KeyCode::Char('y'));
    wait_for_text(&mut screen, "● jobs").await;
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
    let type_keys = |screen: &mut ElectionsScreen, keys: &str| {
        for key in keys.chars() {
            press(screen, KeyCode::Char(key));
        }
    };

    wait_for_text(screen, "2 jobs. Press Enter").await;
    type_keys(screen, "p");
    wait_for_text(screen, "Runs are stopped after the drain. Pause e? y/N").await;
    type_keys(screen, "n");

    press(screen, KeyCode::Enter);
    // Decline to pause `archive`, move down to `bill`, and trigger it.
    type_keys(screen, "pnjty");
    for text in ["▲ bill", "failed after", "ago: no funds", "● archive"] {
        wait_for_text(screen, text).await;
    }

    // The failing job `bill` has moved to the top of the list, and is still selected.
    type_keys(screen, "py");
    wait_for_text(screen, "Done: bill: paused").await;
    wait_for_text(screen, "‖ bill").await;
    for (width, height) in [(1, 1), (20, 3), (50, 18)] {
        render(screen, width, height);
    }

    type_keys(screen, "ry");
    press(screen, KeyCode::Esc);
    wait_for_text(screen, "Jobs of e need attention").await;
}

/// Starts a leader of the job `bill`, and opens the jobs screen of a view that reads the jobs through `faults`.
async fn open_jobs_screen(faults: &Faults) -> (ElectionsScreen, ScheduleAdmin, impl Sized + use<>) {
    let engine = Embedded::in_memory().unwrap();
    let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();
    let reader = LockClient::builder(&engine.client_with_faults(faults), "locks").share_http_client(true);
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let schedule =
        Schedule::builder(&elector).job(Job::cron("bill", "0 0 0 1 1 * 2199").at_most_once(), async |_| Ok(()));
    let (view, follower) = View::of_process(&locks, vec![elector]);
    view.schedules.set(&reader.build().await.unwrap(), [("e".to_owned(), "e".into())]);
    let running = (tokio::spawn(follower), schedule.build().unwrap().start().unwrap());

    let mut screen = ElectionsScreen::new(view);
    wait_for_text(&mut screen, "1 job. Press Enter").await;
    screen.press(KeyEvent::from(KeyCode::Enter));
    wait_for_text(&mut screen, "● bill").await;
    (screen, ScheduleAdmin::new(&locks, "e").unwrap(), running)
}

#[tokio::test]
async fn jobs_are_unknown_while_they_cannot_be_read() {
    let faults = Faults::none();
    let (mut screen, _admin, _running) = open_jobs_screen(&faults).await;

    faults.set(|_| Fault::LoseRequest);
    wait_for_text(&mut screen, "? bill").await;
    let text = render(&mut screen, 120, 30);
    let row = text.lines().find(|line| line.contains("? bill")).unwrap();
    assert_eq!(row.matches("unknown").count(), 2, "the next and the last run: {row}");

    faults.set(|_| Fault::Deliver);
    wait_for_text(&mut screen, "● bill").await;
}

#[tokio::test]
async fn confirmation_of_a_resume_spares_a_later_pause() {
    let (mut screen, admin, _running) = open_jobs_screen(&Faults::none()).await;
    admin.pause("bill", "alice", "").await.unwrap();
    wait_for_text(&mut screen, "‖ bill").await;
    screen.press(KeyEvent::from(KeyCode::Char('r')));
    admin.resume("bill").await.unwrap();
    admin.pause("bill", "bob", "").await.unwrap();

    screen.press(KeyEvent::from(KeyCode::Char('y')));

    wait_for_text(&mut screen, "has a later pause by bob").await;
    assert_eq!(admin.job("bill").await.unwrap().unwrap().paused.unwrap().by, "bob");
}
