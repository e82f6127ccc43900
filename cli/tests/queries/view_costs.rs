//! How often `ui`, `top` and `watch` read an election's record, and how soon `list` prints its first rows.

use std::io::Read;
use std::time::{Duration, Instant};

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::{assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{
    Place, Running, finish_on_terminal, start_on_controlling_terminal, start_on_terminal, wait_until,
};
use dynamo_elector_rig::server::Server;

use crate::support::{put_java_heartbeat, wait_for_screen, wait_until_held};
use crate::viewer::{UI, Ui, Viewer};

/// How many requests of this kind a host has sent for the record `e`.
fn count_requests(host: &Viewer<'_>, operation: &str) -> usize {
    host.network.calls_since(0).iter().filter(|call| call.operation == operation && call.key == "e").count()
}

/// How often each view has read the record.
struct Reads {
    ui: usize,
    top: usize,
    watch: usize,
}

/// A leader started by `run` tells its followers to poll several times per heartbeat. `watch` polls at that rate too,
/// so that it reports a crash as soon as the followers see the crash.
#[test]
fn ui_and_top_read_once_per_heartbeat_and_watch_keeps_its_pace() {
    let aws = Aws::start();
    let engine = Embedded::open(aws.table.file()).unwrap();
    let new_host = || Viewer::with_network(&aws, Server::of(&engine));
    let leader_host = new_host();
    let ui_host = new_host();
    let top_host = new_host();
    let watch_host = new_host();
    let count_heartbeats = || count_requests(&leader_host, "UpdateItem");
    let count_reads = || Reads {
        ui: count_requests(&ui_host, "GetItem"),
        top: count_requests(&top_host, "GetItem"),
        watch: count_requests(&watch_host, "GetItem"),
    };

    let _leader = Running::start(leader_host.command("--timing fast run e -- sleep 600"));
    wait_until_held(&aws.table, "e");
    let ui = ui_host.start_ui();
    let _watch = aws.table.logged(watch_host.command("watch e"));
    let (_top, mut terminal) = start_on_controlling_terminal(top_host.command("top"));
    let mut look_at_views = || {
        _ = terminal.read_to_end(&mut Vec::new());
        ui.page("/ui/");
        ui.page("/ui/election?name=e");
    };
    wait_until("two reads of each view", || {
        look_at_views();
        let reads = count_reads();
        reads.ui >= 2 && reads.top >= 2 && reads.watch >= 2
    });

    let heartbeats_before = count_heartbeats();
    let before = count_reads();
    wait_until("six heartbeats", || {
        look_at_views();
        count_heartbeats() >= heartbeats_before + 6
    });
    let after = count_reads();

    // The reads may include one that belongs to the last heartbeat before the measurement.
    let one_per_heartbeat = count_heartbeats() - heartbeats_before + 1;
    assert_in_range("the reads of `ui`", after.ui - before.ui, 3..=one_per_heartbeat);
    assert_in_range("the reads of `top`", after.top - before.top, 3..=one_per_heartbeat);
    assert_in_range("the reads of `watch`", after.watch - before.watch, one_per_heartbeat + 1..);
}

/// `list` can't tell whether a Java client is alive until it sees a heartbeat. If there is one such holder, `list`
/// polls its record. If there are many, `list` repeats the scan.
#[tokio::test]
async fn list_shows_its_table_on_a_terminal_before_doubts_are_settled() {
    const LEASE_MS: u64 = 600_000;
    for holders in [1, 12] {
        let _case = case!(holders);
        let table = Place::with_table();
        let send_heartbeats = async |version: u32| {
            for number in 0..holders {
                put_java_heartbeat(&table, &format!("lock-{number}"), LEASE_MS, version).await;
            }
        };
        send_heartbeats(1).await;
        table.run("lock other -- true").ok();

        let (list, terminal) = start_on_terminal(table.command("list"));
        let first_output = wait_for_screen("the table", &terminal, |screen| screen.contains("released"));
        let unsettled_rows = first_output.lines().filter(|row| row.starts_with("lock-") && row.contains("checking"));
        assert_eq!(unsettled_rows.count(), holders, "{first_output}");

        // After the heartbeats, `list` reprints only the rows that it had marked as "checking".
        send_heartbeats(2).await;
        let later_output = finish_on_terminal(list, &terminal).ok().stdout;
        assert_eq!(later_output.matches("held").count(), holders, "{later_output}");
        assert_lacks(later_output, "other");
    }
}

/// Starts `ui` with a period that makes it scan a small table every second while somebody looks.
fn start_ui_with_short_period(viewer: &Viewer<'_>) -> Ui {
    Ui::start(&viewer.aws.table, viewer.command(&format!("--timing economy {UI} --scan-every 20s")))
}

fn count_calls(viewer: &Viewer<'_>, operation: &str) -> usize {
    viewer.network.calls_since(0).iter().filter(|call| call.operation == operation).count()
}

#[test]
fn small_table_is_scanned_more_often_only_while_somebody_looks() {
    let aws = Aws::start();
    let viewer = Viewer::new(&aws);
    let ui = start_ui_with_short_period(&viewer);
    ui.page("/ui/style.css");

    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(count_calls(&viewer, "Scan"), 1);

    aws.table.run("lock deploy -- true").ok();
    ui.wait_for("/ui/", "deploy is free");
}

/// Makes the table too large for frequent scans, and adds the released lock `deploy`.
async fn make_large_with_free_lock(table: &Place) {
    let history = "x".repeat(350_000);
    table.put_texts(&[("key", "old#terms"), ("pastTerms", &history), ("isReleased", "1")]).await;
    table.run("lock deploy -- true").ok();
}

#[tokio::test]
async fn large_table_is_scanned_no_more_for_an_open_page_and_a_missing_name_is_read_directly() {
    let aws = Aws::start();
    make_large_with_free_lock(&aws.table).await;
    let viewer = Viewer::new(&aws);
    let ui = start_ui_with_short_period(&viewer);

    for _ in 0..6 {
        ui.wait_for("/ui/", "deploy is free");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(count_calls(&viewer, "Scan"), 1);

    ui.wait_for("/ui/election?name=e", "no such election");
    let _leader = aws.table.lead("e", "web-1");
    ui.wait_for("/ui/election?name=e", "<strong>web-1");
    assert_eq!(count_calls(&viewer, "Scan"), 1);
}

#[tokio::test]
#[ignore = "long: the gate runs it"]
async fn unused_table_is_probed_every_five_seconds_and_only_while_somebody_looks() {
    const PROBE_PERIOD: Duration = Duration::from_secs(5);
    let aws = Aws::start();
    make_large_with_free_lock(&aws.table).await;
    let viewer = Viewer::new(&aws);
    let ui = Ui::start(&aws.table, viewer.command(&format!("--timing economy {UI} --scan-every 1h")));
    ui.page("/ui/style.css");
    let assert_is_idle = async || {
        let reads_before = count_calls(&viewer, "GetItem");
        tokio::time::sleep(PROBE_PERIOD * 3 / 2).await;
        assert_eq!(count_calls(&viewer, "GetItem"), reads_before, "reads without an open page");
    };
    assert_is_idle().await;
    assert_eq!(count_calls(&viewer, "GetItem"), 0);

    let opened = Instant::now();
    wait_until("two probes", || {
        ui.page("/ui/");
        count_calls(&viewer, "GetItem") >= 2
    });
    assert_in_range("the time for two probes", opened.elapsed(), PROBE_PERIOD..);

    // A page counts as open for a few seconds after its last request.
    tokio::time::sleep(PROBE_PERIOD).await;
    assert_is_idle().await;
    assert_eq!(count_calls(&viewer, "Scan"), 1);
}
