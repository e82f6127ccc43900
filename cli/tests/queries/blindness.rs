//! Views whose own process is cut off or suspended, and views of leaders that can't write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::{Running, finish, wait_until};
use dynamo_elector_rig::server::{Faults, Response, Server};
use rustix::process::Signal;

use crate::aws::Aws;
use crate::viewer::Viewer;

const LEASE: Duration = Duration::from_secs(3);
const INVENTIONS: [&str; 6] = ["No leader", "Total gaps", "no leader", "died", "crashed", "interrupted"];

/// The leader never stops, while `ui` and `watch` see nothing for two leases.
fn outlast(blind: impl Fn(&Viewer<'_>, [&Running; 2])) {
    let aws = Aws::start();
    let leader = aws.table.lead("e", "web-1");
    let viewer = Viewer::new(&aws);
    let (ui, watch) = (viewer.ui(), aws.table.logged(viewer.command("watch e --json")));
    viewer.page_with("election?name=e", ">current<", &INVENTIONS);
    aws.table.wait_for_line("output", "web-1");
    blind(&viewer, [&ui, &watch]);
    let page = viewer.page_with("election?name=e", ">current<", &INVENTIONS);
    assert!(page.contains("No gaps") && page.matches("class=\"chip\"").count() == 1, "{page}");
    leader.signal(Signal::TERM);
    aws.table.wait_for_line("output", "shut_down");
    let lines = aws.table.lines("output");
    assert_eq!(lines.iter().filter(|line| line.contains("leader_changed")).count(), 2, "{lines:#?}");
}

#[test]
fn viewer_that_is_cut_off_says_unknown_and_invents_nothing() {
    outlast(|viewer, _| {
        viewer.network.hang();
        viewer.page_with("election?name=e", "<strong>unknown</strong>", &INVENTIONS);
        std::thread::sleep(LEASE);
        viewer.page_with("", "could not read the record", &INVENTIONS);
        viewer.aws.table.wait_for_line("output", "leader_unknown");
        viewer.network.set_faults(Faults::default());
        viewer.aws.table.wait_for_line("output", "leader_unchanged");
    });
}

#[test]
fn viewer_that_was_suspended_invents_nothing() {
    outlast(|_, processes| {
        processes.iter().for_each(|process| process.signal(Signal::STOP));
        std::thread::sleep(2 * LEASE);
        processes.iter().for_each(|process| process.signal(Signal::CONT));
    });
}

#[test]
fn query_that_is_suspended_with_an_old_answer_calls_no_leader_dead() {
    let aws = Aws::start();
    let _leader = aws.table.lead("e", "web-1");
    // The second read gets the answer of the first one, as if no heartbeat had come yet, and gets it late.
    let (engine, reads) = (Embedded::open(aws.table.file()).unwrap(), Arc::new(std::sync::Mutex::new(Vec::new())));
    let (answers, is_stopped) = (Arc::clone(&reads), Arc::new(AtomicBool::new(false)));
    let may_answer = Arc::clone(&is_stopped);
    let network = Server::with_handler(move |request| {
        let (engine, answers, may_answer) = (engine.clone(), Arc::clone(&answers), Arc::clone(&may_answer));
        async move {
            let is_read = request.operation() == Some("GetItem");
            let mut response = request.dispatch(engine).await;
            if !is_read {
                return response;
            }
            answers.lock().unwrap().push(response.body.clone());
            let number = answers.lock().unwrap().len();
            if number == 2 {
                response.body.clone_from(&answers.lock().unwrap()[0]);
                while !may_answer.load(Ordering::SeqCst) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
            response
        }
    });
    let viewer = Viewer::with_network(&aws, network);
    let mut status = aws.table.logged(viewer.command("--timing economy status e --verify"));
    wait_until("the second read", || reads.lock().unwrap().len() >= 2);
    status.signal(Signal::STOP);
    is_stopped.store(true, Ordering::SeqCst);
    std::thread::sleep(LEASE);
    status.signal(Signal::CONT);
    assert_eq!(status.code(), 0);
}

#[test]
#[ignore = "long: the gate runs it"]
fn pages_do_not_call_refused_writes_a_crash() {
    for (error, cause) in [("ProvisionedThroughputExceededException", "throttl"), ("AccessDeniedException", "denied")] {
        let aws = Aws::start();
        let (engine, refuses) = (Embedded::open(aws.table.file()).unwrap(), Arc::new(AtomicBool::new(false)));
        let is_refused = Arc::clone(&refuses);
        let network = Server::with_handler(move |request| {
            let (engine, is_refused) = (engine.clone(), is_refused.load(Ordering::SeqCst));
            async move {
                if is_refused && request.operation() == Some("UpdateItem") {
                    return Response::new(400, format!(r#"{{"__type":"com.amazonaws.dynamodb.v20120810#{error}"}}"#));
                }
                request.dispatch(engine).await
            }
        });
        let viewer = Viewer::with_network(&aws, network);
        let serve = "--owner web-1 --timing aggressive serve --name e --listen unix:ui.sock";
        let leader = Running::start(viewer.command(serve));
        viewer.page_with("", "e has a leader", &[]);
        refuses.store(true, Ordering::SeqCst);
        // The leader's own pages know the cause.
        wait_until("the cause", || {
            let page = viewer.page_with("", "e needs attention", &["crashed", "can't be read"]);
            page.contains("No leader: ") && page.contains(cause)
        });
        assert!(finish(viewer.command("status e")).ends_with(1).stdout.contains("throttled or denied"));
        drop(leader);
        let _ui = viewer.ui();
        viewer.page_with("election?name=e", "throttled or denied", &["crashed"]);
    }
}
