//! How the views name what they show, and what their scans cost.

use dynamo_elector_rig::cli::{Place, Running, wait_until};

use crate::aws::Aws;
use crate::viewer::Viewer;

fn headline(page: &str) -> &str {
    page.split_once("<h1>").unwrap().1.split_once("</h1>").unwrap().0
}

#[test]
fn locks_are_no_elections() {
    let aws = Aws::start();
    let _leaders = [aws.table.lead("billing", "web-1"), aws.table.lead("search", "web-2")];
    aws.table.run("lock report -- true").ok();
    let _holder = Running::start(aws.table.command("--owner ci lock deploy -- sleep 600"));
    wait_until("the lock", || aws.table.run("status deploy").code == 0);
    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    let page = viewer.page_with("", "All 2 elections have a leader", &["3 elections", "4 elections"]);
    assert!(page.contains(">Lock</th>") && page.contains(">Holder</th>"), "{page}");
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
    wait_until("the group", || table.run("shards e list").stdout.contains("unowned"));
    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    let troubles = ["Without an owner", "bill is failing", "sends no more heartbeats"];
    let mut page = String::new();
    wait_until("all troubles", || {
        page = viewer.page("");
        troubles.iter().all(|text| page.contains(text))
    });
    assert_eq!(headline(&page), "1 election, 1 crontab and 1 shard group need attention");
}

#[test]
fn process_is_shown_under_its_id() {
    let aws = Aws::start();
    let start = |table: &Place, id: &str| {
        let line = format!("--timing aggressive serve --name e --id {id} --drain 0s --listen unix:{id}.sock");
        Running::start(table.command(&line))
    };
    let _first = start(&aws.table, "web-1");
    wait_until("the leader", || aws.table.run("status e").code == 0);
    let _second = start(&aws.table, "web-2");
    wait_until("the transfer", || {
        let done = aws.table.run("transfer e --to web-2");
        assert!(done.code != 0 || done.stdout.starts_with("e: web-2 ("), "{done:?}");
        done.code == 0
    });
    for line in ["list", "history e", "hand-off e"] {
        let (shown, name) = (aws.table.run(line).ok().stdout, if line == "hand-off e" { "web-1 (" } else { "web-2 (" });
        assert!(shown.contains(name), "{line}: {shown}");
    }
    let viewer = Viewer::new(&aws);
    let (_ui, _watch) = (viewer.ui(), aws.table.logged(viewer.command("watch e")));
    aws.table.wait_for_line("output", "e: web-1 (");
    viewer.page_with("", "class=\"owner\">web-1 (", &[]);
    viewer.page_with("election?name=e", "<strong>web-1 (", &[]);
}

/// Histories are the largest items of a table, and no listing shows them.
#[tokio::test]
async fn scans_are_paced_by_what_they_consume() {
    let aws = Aws::start();
    let history = "x".repeat(350_000);
    for number in 0..12 {
        aws.table
            .put_texts(&[("key", &format!("e{number}#terms")), ("pastTerms", &history), ("isReleased", "1")])
            .await;
    }
    let viewer = Viewer::new(&aws);
    // With shorter time limits, a busy host would repeat a page of the scan.
    let _ui = aws.table.logged(viewer.command("--timing economy ui --listen unix:ui.sock"));
    let page = viewer.page_with("", "a table scan", &[]);
    let units: f64 = viewer.network.calls_since(0).iter().map(|call| call.units).sum();
    assert!((1_000.0..1_100.0).contains(&units), "{units}");
    assert!(page.contains("every 3 min (504000 read units per day)"), "{page}");
}
