//! A follower's runtime is blocked while its keeper wins a term, and that term ends before the runtime runs again. No
//! work may begin in that term, because the next leader is already working.

use std::future::ready;
use std::time::Duration;

use dynamo_elector::{
    Elector, ElectorBuilder, Embedded, Leadership, LockClient, Service, Timing, Transition, WorkResult,
};
use dynamo_elector_rig::checks::{assert_in_range, wait_for};
use futures::StreamExt;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::reserve_descriptors;
use crate::support::embedded_client;

/// How the follower's program runs its work.
#[derive(Debug, Clone, Copy)]
enum Program {
    Run,
    RunInBackground,
    Start,
    Campaign,
}

/// What ends the term that the follower's keeper has won.
#[derive(Debug, Clone, Copy)]
enum End {
    Watchdog,
    MaxTerm,
    Handoff,
    Pause,
    OperatorsResign,
}

impl End {
    fn configure(self, elector: ElectorBuilder) -> ElectorBuilder {
        match self {
            Self::Watchdog => elector.watchdog_timeout(Duration::from_secs(2)),
            Self::MaxTerm => elector.max_term(Timing::aggressive().lease()),
            Self::Handoff | Self::Pause | Self::OperatorsResign => elector,
        }
    }

    async fn cause(self, follower: &Elector, operator: &LockClient) {
        match self {
            Self::Watchdog | Self::MaxTerm => {}
            Self::Handoff => _ = follower.hand_off().await,
            Self::Pause => {
                follower.pause().await;
                follower.resume();
            }
            Self::OperatorsResign => _ = operator.operator("alice").resign("e").await.unwrap(),
        }
    }
}

/// Work that sends the fencing token of each term in which it begins.
#[derive(Clone)]
struct Work(UnboundedSender<u64>);

impl Work {
    async fn run(self, leadership: Leadership) -> WorkResult {
        self.0.send(leadership.fencing_token())?;
        leadership.cancelled().await;
        Ok(())
    }
}

impl Service for Work {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        self.clone().run(leadership).await
    }
}

/// Starts the program in a task of the current runtime. Returns the receiver of its work's fencing tokens.
fn start(program: Program, elector: &Elector) -> UnboundedReceiver<u64> {
    let (sender, begun_terms) = unbounded_channel();
    let work = Work(sender);
    let elector = elector.clone();

    match program {
        Program::Run => {
            tokio::spawn(async move { elector.run(move |leadership| work.clone().run(leadership)).await });
        }
        Program::RunInBackground => {
            elector.run_in_background(move |leadership| work.clone().run(leadership)).unwrap();
        }
        Program::Start => {
            elector.start(work).unwrap();
        }
        Program::Campaign => {
            tokio::spawn(async move { work.run(elector.campaign().await.unwrap()).await });
        }
    }
    begun_terms
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().unwrap()
}

/// Runs `events` on another thread, and blocks this thread until they are over.
fn block_during<T: Send>(events: impl Future<Output = T> + Send) -> T {
    std::thread::scope(|scope| scope.spawn(|| runtime().block_on(events)).join().unwrap())
}

async fn check_first_term_of_work(program: Program, end: End) {
    let engine = Embedded::in_memory().unwrap();
    let rivals_client = embedded_client(&engine).await;
    let rival = Elector::builder(&rivals_client, "e").build().unwrap();
    let first_term = rival.campaign().await.unwrap();
    let follower = end.configure(Elector::builder(&embedded_client(&engine).await, "e")).build().unwrap();
    let mut begun_terms = start(program, &follower);
    wait_for("the follower's first read", follower.wait_for_leader()).await.unwrap();

    let next_term = block_during(async {
        let mut terms =
            follower.transitions().filter(|transition| ready(matches!(transition, Transition::Elected { .. })));
        first_term.resign().await;
        wait_for("the follower's term", terms.next()).await.unwrap();
        end.cause(&follower, &rivals_client).await;
        wait_for("the rival's next term", rival.campaign()).await.unwrap()
    });
    let rivals_token = next_term.fencing_token();
    next_term.resign().await;

    let first_begun = wait_for("the follower's work", begun_terms.recv()).await.unwrap();
    let what = format!("the first fencing token of the work of {program:?}");
    assert_in_range(&what, first_begun, rivals_token + 1..);
}

/// Checks all programs side by side, each on a runtime with one thread.
fn check_all_programs(end: End) {
    let _descriptors = runtime().block_on(reserve_descriptors(50));
    std::thread::scope(|scope| {
        for program in [Program::Run, Program::RunInBackground, Program::Start, Program::Campaign] {
            scope.spawn(move || runtime().block_on(check_first_term_of_work(program, end)));
        }
    });
}

#[test]
fn no_work_begins_in_a_term_that_the_watchdog_has_ended() {
    check_all_programs(End::Watchdog);
}

#[test]
fn no_work_begins_in_a_term_that_has_reached_its_maximum() {
    check_all_programs(End::MaxTerm);
}

#[test]
fn no_work_begins_in_a_term_that_was_handed_off() {
    check_all_programs(End::Handoff);
}

#[test]
fn no_work_begins_in_a_term_that_a_pause_has_ended() {
    check_all_programs(End::Pause);
}

#[test]
fn no_work_begins_in_a_term_that_an_operator_has_ended() {
    check_all_programs(End::OperatorsResign);
}
