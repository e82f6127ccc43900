//! What the views (`ui`, `watch` and `status`) report if their own process is partitioned from the table or suspended,
//! or if the leader can't write.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Running, exit, finish, wait_until};
use dynamo_elector_rig::server::{Faults, Response, Server};
use rustix::process::Signal;

use crate::viewer::{Ui, Viewer};

const LEASE: Duration = Duration::from_secs(3);
const ELECTION_PAGE: &str = "/ui/election?name=e";

/// Texts that are false as long as one leader leads without interruption.
const FALSE_CLAIMS: [&str; 6] = ["No leader", "Total gaps", "no leader", "died", "crashed", "interrupted"];

/// `ui` and `watch` for the election `e`. The output of `watch` is in the file `output`.
struct Views<'a> {
    watch: Running,
    ui: Ui,
    viewer: Viewer<'a>,
}

/// A leader leads throughout, while `interrupt` keeps the views from reading its record for a while. Checks that the
/// views then report one term, without a gap.
fn assert_views_invent_nothing(interrupt: impl Fn(&Views<'_>)) {
    let aws = Aws::start();
    let leader = aws.table.lead("e", "web-1");
    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    let watch = aws.table.logged(viewer.command("watch e --json"));
    let views = Views { watch, ui, viewer };
    views.ui.wait_for_without(ELECTION_PAGE, ">current<", &FALSE_CLAIMS);
    aws.table.wait_for_line("output", "web-1");

    interrupt(&views);

    let page = views.ui.wait_for_without(ELECTION_PAGE, ">current<", &FALSE_CLAIMS);
    assert_contains(&page, "No gaps");
    assert_eq!(page.matches("class=\"chip\"").count(), 1, "the page must list one term: {page}");

    // `watch` reports only the start and the end of the term as changes.
    leader.signal(Signal::TERM);
    aws.table.wait_for_line("output", "shut_down");
    let events = aws.table.lines("output");
    assert_eq!(events.iter().filter(|event| event.contains("leader_changed")).count(), 2, "{events:#?}");
}

#[test]
fn viewer_that_is_cut_off_says_unknown_and_invents_nothing() {
    assert_views_invent_nothing(|Views { ui, viewer, .. }| {
        viewer.network.hang();
        ui.wait_for_without(ELECTION_PAGE, "<strong>unknown</strong>", &FALSE_CLAIMS);
        std::thread::sleep(LEASE);
        ui.wait_for_without(ELECTION_PAGE, "could not read the record", &FALSE_CLAIMS);
        ui.wait_for_without("/ui/", "The state of the table is unknown", &FALSE_CLAIMS);
        viewer.aws.table.wait_for_line("output", "leader_unknown");

        viewer.network.set_faults(Faults::default());
        viewer.aws.table.wait_for_line("output", "leader_unchanged");
    });
}

#[test]
fn viewer_that_was_suspended_invents_nothing() {
    assert_views_invent_nothing(|views| {
        views.ui.process.signal(Signal::STOP);
        views.watch.signal(Signal::STOP);
        std::thread::sleep(2 * LEASE);
        views.ui.process.signal(Signal::CONT);
        views.watch.signal(Signal::CONT);
    });
}

/// Answers a client's second read of the table with the response to its first, as if the leader had sent no heartbeat
/// in between. That answer is held back until `may_respond` is set.
#[derive(Default)]
struct StaleSecondRead {
    responses: Mutex<Vec<Vec<u8>>>,
    may_respond: AtomicBool,
}

impl StaleSecondRead {
    fn reads(&self) -> usize {
        self.responses.lock().unwrap().len()
    }

    async fn intercept(&self, response: &mut Response) {
        self.responses.lock().unwrap().push(response.body.clone());
        if self.reads() == 2 {
            response.body.clone_from(&self.responses.lock().unwrap()[0]);
            while !self.may_respond.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    }
}

#[test]
fn query_that_is_suspended_with_an_old_answer_calls_no_leader_dead() {
    let aws = Aws::start();
    let _leader = aws.table.lead("e", "web-1");
    let engine = Embedded::open(aws.table.file()).unwrap();
    let stale_read = Arc::new(StaleSecondRead::default());
    let shared = Arc::clone(&stale_read);
    let network = Server::with_handler(move |request| {
        let engine = engine.clone();
        let stale_read = Arc::clone(&shared);
        async move {
            let is_read = request.operation() == Some("GetItem");
            let mut response = request.dispatch(engine).await;
            if is_read {
                stale_read.intercept(&mut response).await;
            }
            response
        }
    });
    let viewer = Viewer::with_network(&aws, network);

    // The stale response arrives while `status` is suspended. When `status` resumes, the leader's record seems to have
    // been unchanged for a whole lease duration.
    let mut status = aws.table.logged(viewer.command("--timing economy status e --verify"));
    wait_until("the second read", || stale_read.reads() >= 2);
    status.signal(Signal::STOP);
    stale_read.may_respond.store(true, Ordering::SeqCst);
    std::thread::sleep(LEASE);
    status.signal(Signal::CONT);

    assert_eq!(status.code(), 0, "the query must find the leader alive");
}

/// A network in which each write fails with `exception` while `refuses_writes` is set.
fn network_that_refuses_writes(aws: &Aws, exception: &'static str, refuses_writes: Arc<AtomicBool>) -> Server {
    let engine = Embedded::open(aws.table.file()).unwrap();
    Server::with_handler(move |request| {
        let engine = engine.clone();
        let is_refused = refuses_writes.load(Ordering::SeqCst) && request.operation() == Some("UpdateItem");
        async move {
            if is_refused {
                return Response::new(400, format!(r#"{{"__type":"com.amazonaws.dynamodb.v20120810#{exception}"}}"#));
            }
            request.dispatch(engine).await
        }
    })
}

#[test]
#[ignore = "long: the gate runs it"]
fn pages_do_not_call_refused_writes_a_crash() {
    for (exception, cause) in
        [("ProvisionedThroughputExceededException", "throttl"), ("AccessDeniedException", "denied")]
    {
        let _case = case!(exception);
        let aws = Aws::start();
        let refuses_writes = Arc::new(AtomicBool::new(false));
        let viewer =
            Viewer::with_network(&aws, network_that_refuses_writes(&aws, exception, Arc::clone(&refuses_writes)));
        let serve = "--owner web-1 --timing aggressive serve --name e --listen unix:ui.sock";
        let leader = Ui::start(&aws.table, viewer.command(serve));
        leader.wait_for("/ui/", "e has a leader");

        refuses_writes.store(true, Ordering::SeqCst);

        // The web pages that the leader itself serves name the exact cause, because the leader has seen the error.
        wait_until("the cause", || {
            let page = leader.wait_for_without("/ui/", "e needs attention", &["crashed", "can't be read"]);
            page.contains("No leader: ") && page.contains(cause)
        });

        // Other processes can only name the possible causes.
        assert_contains(finish(viewer.command("status e")).ends_with(exit::NO).stdout, "throttled or denied");
        drop(leader);
        viewer.start_ui().wait_for_without(ELECTION_PAGE, "throttled or denied", &["crashed"]);
    }
}
