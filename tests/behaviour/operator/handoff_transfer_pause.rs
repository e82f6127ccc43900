//! An operator controls an election by writing requests to its record (R15): a handoff, a pause, or a transfer to a
//! chosen candidate, the *nominee*.

use std::ops::Range;
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{
    Elector, ElectorBuilder, Embedded, EndReason, Error, ErrorKind, Handoff, LockRecord, Operator, Timing,
};
use tokio::time::Instant;

use crate::checks::{
    Requests, assert_acquired, assert_busy, assert_error, assert_in_range, assert_matches, assert_released,
    assert_valid, case, is_read, is_update, poll_for,
};
use crate::fixture::{TestClient, admin, candidate};
use crate::setup::{acquire_and_release, new_elector, put_record, release_mark};
use crate::support::{
    Idle, cut, drop_after, kind, millis, number, put, raw, record, restore, simulated, sleep, slow, text, within,
};

const HEARTBEAT_MS: u64 = 2_500;

/// The candidates of the election `e`. The replica at index 0 has the owner name `node-1` and the candidate name
/// `host-1`, and so on.
struct Replicas {
    locks: Vec<TestClient>,
    electors: Vec<Elector>,
}

impl Replicas {
    /// Starts `count` replicas, of which `node-1` leads.
    async fn start(count: u64) -> Self {
        let replicas = Self::start_with(count, 0, |builder| builder).await;
        sleep(10_000).await;
        replicas
    }

    /// Starts replicas with changed settings and the random numbers of `seed`. Returns once all know the leader.
    async fn start_with(count: u64, seed: u64, change: impl Fn(ElectorBuilder) -> ElectorBuilder) -> Self {
        let engine = Embedded::in_memory().unwrap();
        let mut locks = Vec::new();
        for node in 1..=count {
            let setup = candidate().on(&engine).seed(node).faults(&Faults::script(|_| slow(10, 10)));
            locks.push(setup.with(|settings| settings.simulated(100 * seed + node)).await);
        }

        let mut electors = Vec::new();
        for (node, locks) in (1..).zip(&locks) {
            let builder = Elector::builder(locks, "e").candidate_name(format!("host-{node}"));
            let elector = change(builder).build().unwrap();
            drop(elector.start(Idle).unwrap());
            within(5_000, elector.wait_for_leader()).await.unwrap();
            electors.push(elector);
        }

        Self { locks, electors }
    }

    /// Returns an operator with a client of its own, as on another machine.
    async fn operator(&self) -> (TestClient, Operator) {
        let client = self.locks[0].peer(99).await;
        let operator = client.operator("alice").reason("a test");
        (client, operator)
    }

    /// The number of the replica that leads, counted from 1.
    fn leader(&self) -> Option<usize> {
        let leads = |elector: &Elector| elector.status().latest().is_leader();
        self.electors.iter().position(leads).map(|index| index + 1)
    }

    #[track_caller]
    fn fencing_token_of_node_1(&self) -> u64 {
        self.electors[0].leadership().expect("node-1 must lead").fencing_token()
    }
}

/// Checks that a handoff has finished, and returns the record of the new leader.
#[track_caller]
fn expect_done(result: Result<Handoff, Error>) -> LockRecord {
    match result {
        Ok(Handoff::Done(record)) => record,
        other => panic!("the handoff should be done, but returned {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn operator_moves_leadership_from_another_machine() {
    let replicas = Replicas::start(3).await;
    let (_client, operator) = replicas.operator().await;
    let first_token = replicas.fencing_token_of_node_1();

    for (turn, reason) in [(1, EndReason::HandedOff), (2, EndReason::Resigned)] {
        let _case = case!(reason);
        let old_leader = replicas.leader().unwrap();

        let asked_at = Instant::now();
        let next = match reason {
            EndReason::HandedOff => expect_done(operator.hand_off("e").await),
            _ => expect_done(operator.resign("e").await),
        };
        println!("{reason}: {:?} until another leads", asked_at.elapsed());
        assert_in_range("the time until another replica leads", asked_at.elapsed(), ..=millis(3 * HEARTBEAT_MS));
        assert_eq!(next.fencing_token(), Some(first_token + turn));
        assert_ne!(next.owner(), format!("node-{old_leader}"));

        // The old leader soon learns who its successor is.
        sleep(250).await;
        let status = replicas.electors[old_leader - 1].status().latest();
        assert_eq!(status.last_end, Some(reason));
        assert_eq!(status.leader.as_ref().unwrap().owner, next.owner());
        sleep(15_000).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn hundred_transfers_elect_the_nominee() {
    let replicas = Replicas::start(3).await;
    let (_client, operator) = replicas.operator().await;
    let mut longest_transfer = Duration::ZERO;
    let mut longest_gap = Duration::ZERO;

    // The operator names the next leader alternately by owner name (`node-2`) and by candidate name (`host-2`).
    for (turn, prefix) in ["node", "host"].repeat(50).into_iter().enumerate() {
        let leader = replicas.leader().unwrap();
        let nominee = leader % 3 + 1;
        let measure_gap = async {
            poll_for("the end of the term", 1, || replicas.leader() != Some(leader)).await;
            let ended_at = Instant::now();
            poll_for("the next leader", 1, || replicas.leader().is_some()).await;
            ended_at.elapsed()
        };

        let asked_at = Instant::now();
        let (transferred, gap) = tokio::join!(operator.transfer("e", format!("{prefix}-{nominee}")), measure_gap);
        assert_eq!(expect_done(transferred).owner(), format!("node-{nominee}"), "transfer {turn}");

        longest_transfer = longest_transfer.max(asked_at.elapsed());
        longest_gap = longest_gap.max(gap);
        sleep(fastrand::u64(0..2 * HEARTBEAT_MS)).await;
    }

    println!("longest: {longest_transfer:?}; without a leader: {longest_gap:?}");
    assert_in_range("the longest transfer", longest_transfer, ..=millis(4 * HEARTBEAT_MS));
    assert_in_range("the longest time without a leader", longest_gap, ..=millis(100));
}

/// Starts three replicas that hand off without a notice, and waits until shortly before the second heartbeat. The
/// followers still read at any time then, so a whole transfer can happen between two reads of the operator.
async fn replicas_without_notice(seed: u64) -> Replicas {
    let change = |builder: ElectorBuilder| builder.handoff_notice(Duration::ZERO);
    let replicas = Replicas::start_with(3, seed, change).await;
    let requests = Requests::from_now(&replicas.locks[0].faults);
    poll_for("the first heartbeat", 1, || !requests.matching(is_update).is_empty()).await;
    sleep(HEARTBEAT_MS - 10 * seed).await;
    replicas
}

/// Returns the seeds in which a transfer without a notice is not reported as done.
fn seeds_of_unreported_transfers(seeds: Range<u64>) -> Vec<u64> {
    let transfer = async |seed: u64| {
        let replicas = replicas_without_notice(seed).await;
        let (_client, operator) = replicas.operator().await;
        let nominee = if seed.is_multiple_of(2) { "node-2" } else { "host-2" };

        let transferred = operator.transfer("e", nominee).await;

        within(1_000, replicas.electors[1].wait_for_leadership()).await.unwrap();
        matches!(transferred, Ok(Handoff::Done(record)) if record.owner() == "node-2")
    };
    seeds.filter(|seed| !simulated(*seed, transfer)).collect()
}

#[test]
fn transfer_without_a_notice_is_done() {
    assert_eq!(seeds_of_unreported_transfers(5..11), [0_u64; 0]);
}

#[test]
#[ignore = "a sweep: 30 seeds"]
fn transfer_without_a_notice_is_done_in_each_seed() {
    assert_eq!(seeds_of_unreported_transfers(0..30), [0_u64; 0]);
}

#[test]
#[ignore = "a sweep: 30 seeds"]
fn transfer_without_a_notice_is_refused_if_the_nominee_is_absent_or_replaced() {
    for seed in 0..30 {
        simulated(seed, async |seed| {
            let replicas = replicas_without_notice(seed).await;
            let (client, operator) = replicas.operator().await;
            assert_error(operator.transfer("e", "absent").await, ErrorKind::Refused, "did not accept");
            assert_eq!(replicas.leader(), Some(1));

            let other_transfer = async {
                sleep(1).await;
                client.operator("bob").transfer("e", "node-3").await
            };
            let (replaced, transferred) = tokio::join!(operator.transfer("e", "node-2"), other_transfer);

            assert_error(replaced, ErrorKind::Refused, "another operator has nominated another candidate");
            assert_eq!(expect_done(transferred).owner(), "node-3");
        });
    }
}

#[tokio::test(start_paused = true)]
async fn leader_stays_unless_nominee_accepts() {
    let replicas = Replicas::start(3).await;
    let (_client, operator) = replicas.operator().await;
    let token = replicas.fencing_token_of_node_1();
    replicas.electors[1].pause().await;
    cut(&replicas.locks[2].faults);

    for nominee in ["node-2", "node-3", "host-3", "nobody"] {
        assert_error(operator.transfer("e", nominee).await, ErrorKind::Refused, nominee);
        let record = replicas.locks[0].get("e").await.unwrap().unwrap();
        assert_matches!(record.nomination(), None);
    }
    sleep(30_000).await;
    assert_eq!(replicas.fencing_token_of_node_1(), token);

    // A transfer to the current leader succeeds without a new term.
    for leader in ["node-1", "host-1"] {
        let record = expect_done(operator.transfer("e", leader).await);
        assert_eq!(record.fencing_token(), Some(token), "{leader}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn flood_of_nominations_neither_ends_term_nor_delays_failover() {
    let replicas = Replicas::start(2).await;
    let (_client, operator) = replicas.operator().await;
    let token = replicas.fencing_token_of_node_1();

    let flood = tokio::spawn(async move {
        for turn in 0..u32::MAX {
            drop_after(100, operator.transfer("e", format!("nobody-{turn}"))).await;
        }
    });
    sleep(60_000).await;
    assert_eq!(replicas.fencing_token_of_node_1(), token);

    cut(&replicas.locks[0].faults);
    let crashed_at = Instant::now();
    within(13_000, replicas.electors[1].wait_for_leadership()).await.unwrap();
    println!("another leads {:?} after the crash", crashed_at.elapsed());
    flood.abort();
}

#[tokio::test(start_paused = true)]
async fn paused_election_has_no_leader_until_resumed() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;

    let paused = operator.pause("e").await.unwrap();
    assert_eq!(paused.pause().unwrap().by, "alice");
    assert_eq!(paused.pause().unwrap().reason.as_deref(), Some("a test"));
    let paused_again = client.operator("bob").pause("e").await.unwrap();
    assert_eq!(paused_again.pause().unwrap().by, "alice", "a second pause must not replace the first");

    // During a pause, a handoff returns after the release and does not wait for a next leader.
    let asked_at = Instant::now();
    assert_matches!(operator.hand_off("e").await, Ok(Handoff::InProgress(record)) if record.is_released());
    assert_in_range("the time of the handoff", asked_at.elapsed(), ..=millis(3 * HEARTBEAT_MS));

    sleep(10_000).await;
    for _ in 0..60 {
        sleep(1_000).await;
        assert_eq!(replicas.leader(), None);
    }
    let status = replicas.electors[1].status().latest();
    assert_eq!(status.election_pause.as_ref().unwrap().by, "alice");
    assert!(!status.is_paused, "`is_paused` reports only a pause of the candidate itself");
    assert_busy(replicas.locks[1].try_acquire("e").await);

    let resumed = operator.resume("e").await.unwrap();
    assert_eq!(resumed.pause(), None);
    within(3_000, poll_for("a leader", 10, || replicas.leader().is_some())).await;
    sleep(3_000).await;
    for elector in &replicas.electors {
        assert_eq!(elector.status().latest().election_pause, None);
    }

    // With `pause_after_term`, the leader stays until it ends its term itself.
    let leader = replicas.leader().unwrap();
    operator.pause_after_term("e").await.unwrap();
    sleep(30_000).await;
    assert_eq!(replicas.leader(), Some(leader));

    replicas.electors[leader - 1].hand_off().await;
    sleep(30_000).await;
    assert_eq!(replicas.leader(), None);

    operator.resume("e").await.unwrap();
    sleep(12_000).await;
    assert_ne!(replicas.leader(), None);
}

/// The candidate's client learns from its own write that the election was resumed, and claims without another read.
#[tokio::test(start_paused = true)]
async fn candidate_that_resumes_an_election_leads_unpaused() {
    let replicas = Replicas::start(1).await;
    let operator = replicas.locks[0].operator("alice");
    operator.pause("e").await.unwrap();
    sleep(20_000).await;
    assert_ne!(replicas.electors[0].status().latest().election_pause, None);

    operator.resume("e").await.unwrap();

    within(5_000, replicas.electors[0].wait_for_leadership()).await.unwrap();
    assert_eq!(replicas.electors[0].status().latest().election_pause, None);
}

#[tokio::test(start_paused = true)]
async fn impossible_requests_fail_with_their_cause() {
    let locks = admin().await;
    let operator = locks.operator("alice");
    assert_eq!(kind(operator.hand_off("job").await), ErrorKind::NoRecord);
    assert_eq!(kind(operator.pause("job").await), ErrorKind::NoRecord);

    // Neither a third-party client nor the holder of a plain lock acts on an operator's requests.
    put(&locks.engine, &record("go-1", "20s")).await;
    let _lock = locks.acquire("lock").await.unwrap();
    for key in ["job", "lock"] {
        let asked_at = Instant::now();
        assert_error(operator.hand_off(key).await, ErrorKind::Refused, "ignores requests");
        assert_in_range("the time until the refusal", asked_at.elapsed(), ..millis(1_000));
    }

    put_record(&locks.engine, "go-2", "20s", &[release_mark(), ("fencingToken", number(3))]).await;
    assert_eq!(kind(operator.transfer("job", "node-2").await), ErrorKind::NotHeld);

    let with_long_reason = locks.operator("alice").reason("long ".repeat(60));
    assert_eq!(kind(with_long_reason.pause("job").await), ErrorKind::InvalidInput);
    assert_eq!(kind(operator.transfer("job", "two\nlines").await), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn request_costs_leader_one_refused_renewal() {
    let replicas = Replicas::start(1).await;
    let (client, operator) = replicas.operator().await;
    let steady_requests = Requests::from_now(&replicas.locks[0].faults);
    sleep(4 * HEARTBEAT_MS).await;
    assert_eq!(steady_requests.count(), 4, "without an operator, the leader sends only heartbeats");

    let leader_requests = Requests::from_now(&replicas.locks[0].faults);
    let asked_at = Instant::now();
    assert_matches!(operator.wait(millis(0)).resign("e").await, Ok(Handoff::InProgress(_)));
    poll_for("the end of the term", 1, || replicas.leader().is_none()).await;
    assert_in_range("the time until the term ends", asked_at.elapsed(), ..=millis(HEARTBEAT_MS + 100));

    let sent = leader_requests.operations();
    assert!(sent.len() <= 3, "the leader may send a refused renewal, a renewal and a release, but sent {sent:?}");
    let operator_requests = Requests::from_start(&client.faults);
    assert_eq!(operator_requests.matching(is_read).len(), 2, "the operator reads before and after its write");
    assert_eq!(operator_requests.matching(is_update).len(), 1);
}

/// During the outage, each follower fails to acquire the lease. It must still accept a later transfer of leadership.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn candidates_accept_nominations_after_an_outage() {
    let replicas = Replicas::start(3).await;
    let (_client, operator) = replicas.operator().await;
    for locks in &replicas.locks {
        cut(&locks.faults);
    }
    sleep(60_000).await;

    for locks in &replicas.locks {
        locks.faults.set(|_| slow(10, 10));
    }
    sleep(60_000).await;

    for nominee in ["node-1", "node-2", "node-3", "node-1"] {
        assert_eq!(expect_done(operator.transfer("e", nominee).await).owner(), nominee);
        sleep(15_000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn operator_that_polls_less_often_than_candidates_can_transfer() {
    let replicas = Replicas::start(2).await;
    let timing = Timing::builder().poll(millis(8_000)).build().unwrap();
    let client = replicas.locks[0].peer(99).with(|settings| settings.timing(timing)).await;

    let transferred = client.operator("alice").transfer("e", "node-2").await;

    assert_eq!(expect_done(transferred).owner(), "node-2");
}

/// The error of a failed transfer usually says that the leader stays, which is false once a handoff has been requested.
#[tokio::test(start_paused = true)]
async fn transfer_reports_handoff_by_another_operator() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;
    replicas.electors[1].pause().await;

    let other_handoff = async {
        sleep(4_000).await;
        client.operator("bob").wait(millis(0)).hand_off("e").await
    };
    let (transferred, _) = tokio::join!(operator.transfer("e", "node-2"), other_handoff);

    assert_error(transferred, ErrorKind::Refused, "is about to change");
}

/// A claim removes the requests of operators from the record. The network may deliver a duplicate of the claim just
/// after an operator has written a new request.
#[tokio::test(start_paused = true)]
async fn late_duplicate_of_claim_loses_no_request() {
    let locks = candidate().faults(&Faults::script(|_| Fault::Duplicate { after: millis(600) })).await;
    let elector = new_elector(&locks, "e");
    drop(elector.start(Idle).unwrap());
    within(5_000, elector.wait_for_leadership()).await.unwrap();

    let client = locks.peer(99).await;
    expect_done(client.operator("alice").resign("e").await);

    assert_eq!(elector.status().latest().last_end, Some(EndReason::Resigned));
}

fn damaged_pause_counts() -> impl Iterator<Item = AttributeValue> {
    let numbers = ["-1", "0.5", "1.5", "18446744073709551615", "1e30"].map(|count| AttributeValue::N(count.into()));
    numbers.into_iter().chain([text("many")])
}

#[tokio::test(start_paused = true)]
async fn pause_and_resume_succeed_despite_damaged_pause_count() {
    let locks = candidate().await;
    let operator = locks.operator("alice");
    let elector = new_elector(&locks, "job");
    elector.campaign().await.unwrap().resign().await;
    let mut item = raw(&locks.engine, "job").await.unwrap();

    for count in damaged_pause_counts().chain([number(0)]) {
        let _case = case!(count);
        item.insert("pauseCount".into(), count);
        restore(&locks.engine, item.clone()).await;

        for _ in 0..2 {
            assert_ne!(operator.pause("job").await.unwrap().pause(), None);
            assert_eq!(operator.resume("job").await.unwrap().pause(), None);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn claim_succeeds_despite_damaged_pause_count() {
    for count in damaged_pause_counts().chain([number(7)]) {
        let _case = case!(count);
        let locks = candidate().await;
        acquire_and_release(&locks, "job").await;
        let mut item = raw(&locks.engine, "job").await.unwrap();
        item.insert("pauseCount".into(), count);
        restore(&locks.engine, item).await;

        assert_acquired(within(1_000, locks.try_acquire("job")).await);
    }
}

#[tokio::test(start_paused = true)]
async fn claim_that_a_pause_has_refused_stays_refused() {
    let [locks, other] = candidate().pair().await;
    let operator = other.operator("alice");

    for _ in 0..3 {
        within(1_000, acquire_and_release(&locks, "job")).await;
        operator.pause("job").await.unwrap();
        locks.faults.set(|_| Fault::Duplicate { after: millis(3_000) });
        assert_busy(locks.try_acquire("job").await);

        // A duplicate of the refused claim arrives after the pause has ended.
        locks.faults.set(|_| Fault::Deliver);
        operator.resume("job").await.unwrap();
        sleep(4_000).await;
        assert_released(other.get("job").await.unwrap());
    }

    acquire_and_release(&locks, "job").await;
    let requests = Requests::from_now(&locks.faults);
    let _held = locks.try_acquire("job").await.unwrap().unwrap();
    assert_eq!(requests.count(), 1, "past pauses must cost no extra request");
}

#[tokio::test(start_paused = true)]
async fn unreadable_pause_can_be_ended() {
    let locks = candidate().await;
    let elector = new_elector(&locks, "job");
    elector.campaign().await.unwrap().resign().await;

    let mut item = raw(&locks.engine, "job").await.unwrap();
    item.insert("electionPause".into(), number(1));
    restore(&locks.engine, item).await;
    assert_ne!(locks.get("job").await.unwrap().unwrap().pause(), None);

    let resumed = locks.operator("alice").resume("job").await.unwrap();
    assert_eq!(resumed.pause(), None);
}

#[tokio::test(start_paused = true)]
async fn late_duplicate_of_refused_nomination_does_not_move_leadership() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;
    client.faults.set(|_| Fault::Duplicate { after: millis(30_000) });
    replicas.electors[1].pause().await;
    assert_eq!(kind(operator.transfer("e", "node-2").await), ErrorKind::Refused);

    replicas.electors[1].resume();
    sleep(60_000).await;

    assert_eq!(replicas.leader(), Some(1));
}

/// A candidate does not acquire the lease during its backoff. If it accepted a transfer of leadership, the leader would
/// resign and nobody would lead.
#[tokio::test(start_paused = true)]
async fn candidate_in_backoff_after_failed_work_declines_nomination() {
    let [one, two] = candidate().pair().await;
    let failing = new_elector(&two, "e");
    drop(failing.run_in_background(async |_| Err("it fails".into())).unwrap());
    sleep(60_000).await;
    let elector = new_elector(&one, "e");
    let leadership = within(60_000, elector.campaign()).await.unwrap();
    sleep(5_000).await;

    let transferred = one.operator("alice").transfer("e", "node-2").await;

    assert_eq!(kind(transferred), ErrorKind::Refused);
    assert_valid(&leadership);
}

#[tokio::test(start_paused = true)]
async fn request_for_one_count_of_pauses_spares_a_later_pause_and_its_resume() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;
    let before_pauses = operator.clone().only_pause_count(0);
    let in_first_pause = operator.clone().only_pause_count(1);
    assert_eq!(before_pauses.pause("e").await.unwrap().pause_count(), 1);
    in_first_pause.resume("e").await.unwrap();

    assert_eq!(kind(before_pauses.pause("e").await), ErrorKind::Refused);
    client.operator("bob").pause("e").await.unwrap();
    assert_eq!(kind(in_first_pause.resume("e").await), ErrorKind::Refused);

    let record = before_pauses.pause("e").await.unwrap();
    assert_eq!(record.pause().unwrap().by, "bob");
}

#[tokio::test(start_paused = true)]
async fn request_for_one_term_spares_the_next_one() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;
    let operator = operator.only_term(1);
    expect_done(operator.hand_off("e").await);

    assert_eq!(kind(operator.hand_off("e").await), ErrorKind::Refused);
    assert_eq!(kind(operator.resign("e").await), ErrorKind::Refused);
    assert_eq!(kind(operator.transfer("e", "host-1").await), ErrorKind::Refused);

    sleep(20_000).await;
    let record = client.get("e").await.unwrap().unwrap();
    assert!(!record.is_released(), "{record:?}");
    assert_eq!(record.fencing_token(), Some(2));
}
