//! The calls of an [`Operator`](dynamo_elector::Operator).

use std::time::Duration;

use dynamo_elector::{Elector, Error, FencingTokens, Handoff, LockClient, LockRecord};

use self::Action::*;
use super::{Row, Subject, assert_rows, call, clients, debug, describe};
use crate::fixture::{TestClient, candidate};
use crate::support::{Idle, sleep, within};

#[test]
fn calls_store_and_return_as_listed() {
    assert_rows::<Election>(rows());
}

fn rows() -> Vec<Row<Action>> {
    [handoffs(), transfers(), pauses()].into_iter().flatten().collect()
}

fn handoffs() -> Vec<Row<Action>> {
    vec![
        call(HandOff).returns("Done: node-2").stores("node-2 holds term 2"),
        call(HandOff).meanwhile(&[AwaitNextTerm]).returns("Done: node-2").stores("node-2 holds term 2"),
        call(HandOff).meanwhile(&[Pause]).returns("InProgress").stores("node-1 released term 1, paused by bob"),
        call(Resign).returns("Done: node-2").stores("node-2 holds term 2"),
        call(Resign).meanwhile(&[AwaitNextTerm]).returns("Done: node-2").stores("node-2 holds term 2"),
    ]
}

fn transfers() -> Vec<Row<Action>> {
    let to = |nominee| call(Transfer(nominee));
    vec![
        to("node-2").returns("Done: node-2").stores("node-2 holds term 2"),
        to("node-2").meanwhile(&[AwaitNextTerm]).returns("Done: node-2").stores("node-2 holds term 2"),
        to("host-2").meanwhile(&[AwaitNextTerm]).returns("Done: node-2").stores("node-2 holds term 2"),
        to("absent").returns("Err(Refused)").stores("node-1 holds term 1"),
        to("absent").meanwhile(&[HandOff]).returns("Err(Refused)").stores("node-2 holds term 2"),
        to("absent").meanwhile(&[Transfer("node-2")]).returns("Err(Refused)").stores("node-2 holds term 2"),
    ]
}

/// The retry of a pause undoes another operator's resume. The retry of a resume leaves another operator's pause.
fn pauses() -> Vec<Row<Action>> {
    const RELEASED_AND_PAUSED: &str = "node-1 released term 1, paused by alice";
    const HELD_AND_PAUSED: &str = "node-1 holds term 1, paused by alice";
    let paused = |action| call(action).after(&[PauseAfterTerm]);
    vec![
        call(Pause).returns("paused by alice").stores(RELEASED_AND_PAUSED),
        call(Pause).meanwhile(&[Resume]).returns("paused by alice").stores(RELEASED_AND_PAUSED),
        call(PauseAfterTerm).returns("paused by alice").stores(HELD_AND_PAUSED),
        call(PauseAfterTerm).meanwhile(&[Resume]).returns("paused by alice").stores(HELD_AND_PAUSED),
        paused(Resume).returns("not paused").stores("node-1 holds term 1"),
        paused(Resume)
            .meanwhile(&[PauseAfterTerm])
            .returns("paused by bob")
            .stores("node-1 holds term 1, paused by bob"),
    ]
}

#[derive(Debug, Clone, Copy)]
enum Action {
    HandOff,
    Resign,
    Transfer(&'static str),
    Pause,
    PauseAfterTerm,
    Resume,
    /// The candidates are the other actors: the leader steps down, and `node-2` takes over.
    AwaitNextTerm,
}

/// The election `e`, in which `node-1` on `host-1` leads, and `node-2` on `host-2` follows.
struct Election {
    candidates: Vec<(Elector, TestClient)>,
}

impl Subject for Election {
    type Action = Action;

    async fn set_up(_: Action) -> (Self, [TestClient; 2]) {
        let clients = clients(candidate, FencingTokens::default()).await;
        let mut candidates = Vec::new();
        for node in 1..=2 {
            let locks = clients[0].peer(node).await;
            // Without a notice, a whole handoff fits into the time for which a request is resent.
            let builder = Elector::builder(&locks, "e").handoff_notice(Duration::ZERO);
            let elector = builder.candidate_name(format!("host-{node}")).build().unwrap();
            drop(elector.start(Idle).unwrap());
            within(5_000, elector.wait_for_leader()).await.unwrap();
            candidates.push((elector, locks));
        }
        (Self { candidates }, clients)
    }

    fn key(_: Action) -> &'static str {
        "e"
    }

    async fn perform(&self, client: &LockClient, action: Action) -> Result<String, Error> {
        let operator = client.operator(client.owner());
        match action {
            HandOff => operator.hand_off("e").await.map(describe_handoff),
            Resign => operator.resign("e").await.map(describe_handoff),
            Transfer(nominee) => operator.transfer("e", nominee).await.map(describe_handoff),
            Pause => Ok(describe_pause(&operator.pause("e").await?)),
            PauseAfterTerm => Ok(describe_pause(&operator.pause_after_term("e").await?)),
            Resume => Ok(describe_pause(&operator.resume("e").await?)),
            AwaitNextTerm => {
                let (follower, _) = &self.candidates[1];
                within(10_000, follower.wait_for_leadership()).await.map(debug)
            }
        }
    }

    async fn stored(&self, reader: &LockClient) -> String {
        // If a retry had asked the next leader to step down too, that leader's term would end in this time.
        sleep(10_000).await;
        describe(&reader.get("e").await.unwrap().unwrap())
    }
}

fn describe_handoff(handoff: Handoff) -> String {
    match handoff {
        Handoff::Done(record) => format!("Done: {}", record.owner()),
        Handoff::InProgress(_) => "InProgress".to_owned(),
        other => debug(other),
    }
}

fn describe_pause(record: &LockRecord) -> String {
    record.pause().map_or("not paused".to_owned(), |pause| format!("paused by {}", pause.by))
}
