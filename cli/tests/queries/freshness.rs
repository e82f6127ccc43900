//! The views don't present an old read, or a guess, as the present state.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::Place;
use dynamo_elector_rig::cli::aws::Aws;
use rustix::process::Signal;

use crate::support::put_java_heartbeat;
use crate::viewer::{Ui, Viewer};

const ELECTION_PAGE: &str = "/ui/election?name=e";

/// Starts the candidate `web-2`, and returns when its page shows `leader`.
fn start_follower(table: &Place, leader: &str) -> Ui {
    let follower = Ui::start(table, table.command("--owner web-2 --timing aggressive serve e --listen unix:ui.sock"));
    follower.wait_for(ELECTION_PAGE, leader);
    follower
}

#[test]
fn successor_does_not_say_that_a_killed_leader_has_released_its_lease() {
    let table = Place::with_table();
    let leader = table.lead("e", "web-1");
    let successor = start_follower(&table, "<strong>web-1");

    leader.signal(Signal::KILL);

    successor.wait_for_without(ELECTION_PAGE, "class=\"forced\"", &[">released<"]);
}

#[test]
fn follower_does_not_call_a_pause_a_release() {
    let table = Place::with_table();
    let _leader = table.lead("e", "web-1");
    let follower = start_follower(&table, "<strong>web-1");

    table.run("pause e --yes").ok();

    follower.wait_for_without(ELECTION_PAGE, ">paused<", &[">released<"]);
}

/// The table has no history of such terms, so the follower's own observation is all there is.
#[tokio::test]
async fn release_by_a_third_party_client_is_shown() {
    let table = Place::with_table();
    put_java_heartbeat(&table, "e", 600_000, 1).await;
    let follower = start_follower(&table, "java");
    follower.post("/v1/pause");
    follower.wait_for(ELECTION_PAGE, "taken out");

    let released = [
        ("key", "e"),
        ("ownerName", "java"),
        ("leaseDuration", "600000"),
        ("recordVersionNumber", "2"),
        ("isReleased", "1"),
    ];
    table.put_texts(&released).await;

    follower.wait_for(ELECTION_PAGE, ">released<");
}

/// A damaged record is a known state, so it must not keep the start page from being live.
#[tokio::test]
async fn page_is_current_with_a_damaged_record_and_not_in_an_outage() {
    const NOT_CURRENT: &str = "data-current-for=\"0\"";
    let aws = Aws::start();
    aws.table.put_texts(&[("key", "broken"), ("ownerName", "web-1"), ("leaseDuration", "soon")]).await;
    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    let page = ui.wait_for("/ui/", "data-age=");
    assert_contains(&page, "damaged");
    assert_lacks(page, NOT_CURRENT);

    viewer.network.hang();

    assert_contains(ui.wait_for("/ui/", "The table can't be read"), NOT_CURRENT);
}
