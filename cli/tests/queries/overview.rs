//! How commands and web pages name elections, locks and processes, and what their table scans cost.

use dynamo_elector_rig::checks::{assert_contains, assert_in_range};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Running, wait_for, wait_until};

use crate::support::{assert_starts_with, text_between, wait_until_held};
use crate::viewer::{UI, Ui, Viewer};

#[test]
fn locks_are_no_elections() {
    let aws = Aws::start();
    let _leaders = [aws.table.lead("billing", "web-1"), aws.table.lead("search", "web-2")];
    aws.table.run("lock report -- true").ok();
    let _holder = Running::start(aws.table.command("--owner ci lock deploy -- sleep 600"));
    wait_until_held(&aws.table, "deploy");

    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();

    let page = ui.wait_for_without("/ui/", "All 2 elections have a leader", &["3 elections", "4 elections"]);
    assert_contains(&page, ">Lock</th>");
    assert_contains(&page, ">Holder</th>");
}

#[test]
fn several_troubles_have_one_headline() {
    let aws = Aws::start();
    let table = aws.table.with_timing("aggressive");
    table.lead_and_crash("dead", "web-1");
    let _member = table.supervise(&["--shards", "2", "--max-shards", "1", "--rebalance-delay", "0"], "sleep 600");
    table.write("crontab", "#: name=bill\n@every 1s exit 3\n");
    let _cron = table.logged(table.command("cron --name nightly crontab"));
    table.wait_for_line("output", "exit code 3");
    wait_until("a shard without an owner", || table.run("shards e list").stdout.contains("unowned"));

    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    let troubles = ["Without an owner", "bill is failing", "sends no more heartbeats"];
    let page = wait_for("all troubles", || {
        let page = ui.page("/ui/");
        troubles.iter().all(|trouble| page.contains(trouble)).then_some(page)
    });

    assert_eq!(text_between(&page, "<h1>", "</h1>"), "1 election, 1 crontab and 1 shard group need attention");
}

/// Commands and web pages show a process as `ID (OWNER)`: its `--id`, and then its owner name.
#[test]
fn process_is_shown_under_its_id() {
    let aws = Aws::start();
    let table = &aws.table;
    let start = |id: &str| {
        let line = format!("--timing aggressive serve --name e --id {id} --drain 0s --listen unix:{id}.sock");
        Running::start(table.command(&line))
    };
    let _first = start("web-1");
    wait_until_held(table, "e");
    let _second = start("web-2");

    // The transfer is refused until the second candidate has started.
    let transfer = wait_for("the transfer", || Some(table.run("transfer e --to web-2")).filter(|done| done.code == 0));
    assert_starts_with(&transfer.stdout, "e: web-2 (");
    assert_contains(table.run("list").ok().stdout, "web-2 (");
    assert_contains(table.run("history e").ok().stdout, "web-2 (");
    assert_contains(table.run("hand-off e").ok().stdout, "web-1 (");

    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    let _watch = table.logged(viewer.command("watch e"));
    table.wait_for_line("output", "e: web-1 (");
    ui.wait_for("/ui/", "class=\"owner\">web-1 (");
    ui.wait_for("/ui/election?name=e", "<strong>web-1 (");
}

/// Term histories are the largest items in a table. No listing shows them, but each scan consumes read units for them.
#[tokio::test]
async fn scans_are_paced_by_what_they_consume() {
    let aws = Aws::start();
    let history = "x".repeat(350_000);
    for number in 0..12 {
        let key = format!("e{number}#terms");
        aws.table.put_texts(&[("key", &key), ("pastTerms", &history), ("isReleased", "1")]).await;
    }

    // The test uses `--timing economy` for its long timeouts. With shorter timeouts, `ui` could retry a page of the
    // scan on a busy host, which would add read units.
    let viewer = Viewer::new(&aws);
    let ui = Ui::start(&aws.table, viewer.command(&format!("--timing economy {UI}")));
    let page = ui.wait_for("/ui/", "a table scan");

    let read_units: f64 = viewer.network.calls_since(0).iter().map(|call| call.units).sum();
    assert_in_range("the read units of one scan", read_units, 1_000.0..1_100.0);
    assert_contains(page, "every 3 min (504000 read units per day)");
}
