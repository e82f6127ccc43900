//! How often the views read a record, and how soon `list` shows its table.

use std::io::Read;

use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::{Place, Running, finish_on_terminal, start_on_terminal, wait_until};
use dynamo_elector_rig::server::Server;

use crate::aws::Aws;
use crate::viewer::Viewer;

fn requests(network: &Server, operation: &str) -> usize {
    network.calls_since(0).iter().filter(|call| call.operation == operation && call.key == "e").count()
}

/// `run` asks its followers for several reads per heartbeat. `watch` obeys, so that it reports a crash as soon as they see it.
#[test]
fn ui_and_top_read_once_per_heartbeat_and_watch_keeps_its_pace() {
    let aws = Aws::start();
    let engine = Embedded::open(aws.table.file()).unwrap();
    let [leader, ui, top, watch] = [(); 4].map(|()| Viewer::with_network(&aws, Server::of(&engine)));
    let _leader = Running::start(leader.command("--timing fast run e -- sleep 600"));
    let heartbeats = || requests(&leader.network, "UpdateItem");
    wait_until("the leader", || aws.table.run("status e").code == 0);

    let _ui = ui.ui();
    let _watch = aws.table.logged(watch.command("watch e"));
    let (_top, mut terminal) = start_on_terminal(top.command("top"));
    let reads = || [&ui, &top, &watch].map(|viewer| requests(&viewer.network, "GetItem"));
    let mut look_until = |is_done: &dyn Fn() -> bool| {
        wait_until("the requests", || {
            _ = terminal.read_to_end(&mut Vec::new());
            ui.page("");
            ui.page("election?name=e");
            is_done()
        });
    };
    look_until(&|| reads().iter().all(|count| *count >= 2));

    let heartbeats_before = heartbeats();
    let before = reads();
    look_until(&|| heartbeats() >= heartbeats_before + 6);
    let after = reads();
    // The read for the heartbeat before the first one may be among them.
    let most = heartbeats() - heartbeats_before + 1;

    assert!((3..=most).contains(&(after[0] - before[0])), "ui: {before:?} {after:?} {most}");
    assert!((3..=most).contains(&(after[1] - before[1])), "top: {before:?} {after:?} {most}");
    assert!(after[2] - before[2] > most, "watch: {before:?} {after:?} {most}");
}

/// One doubtful holder is watched by reads, and many by more scans.
#[tokio::test]
async fn list_shows_its_table_on_a_terminal_before_doubts_are_settled() {
    for doubtful in [1, 12] {
        let table = Place::with_table();
        let write = async |version: &str| {
            for number in 0..doubtful {
                let key = format!("lock-{number}");
                let item = [
                    ("key", &key[..]),
                    ("ownerName", "java"),
                    ("leaseDuration", "600000"),
                    ("recordVersionNumber", version),
                ];
                table.put_texts(&item).await;
            }
        };
        write("first").await;
        table.run("lock other -- true").ok();

        let (list, mut terminal) = start_on_terminal(table.command("list"));
        let mut screen = Vec::new();
        wait_until("the table", || {
            _ = terminal.read_to_end(&mut screen);
            String::from_utf8_lossy(&screen).contains("released")
        });
        let first = String::from_utf8_lossy(&screen);
        let in_doubt = first.lines().filter(|line| line.starts_with("lock-") && line.contains("checking"));
        assert_eq!(in_doubt.count(), doubtful, "{first}");

        write("second").await;
        let rest = finish_on_terminal(list, &terminal).ok().stdout;
        assert_eq!(rest.matches("held").count(), doubtful, "{rest}");
        assert!(!rest.contains("other"), "{rest}");
    }
}
