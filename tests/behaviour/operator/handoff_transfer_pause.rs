//! Operators instruct an election through its record: handoffs, a certain next leader, pauses (R15).

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, EndReason, Error, ErrorKind, Handoff, LockRecord, Operator, Timing};
use tokio::time::Instant;

use crate::fixture::{TestClient, admin, candidate};
use crate::support::{Idle, kind, millis, number, put, raw, record, restore, sleep, slow, text, within};

const HEARTBEAT: u64 = 2_500;

struct Replicas {
    locks: Vec<TestClient>,
    electors: Vec<Elector>,
}

impl Replicas {
    /// `node-1` leads. Each candidate is also known as `host-N`.
    async fn start(number: u64) -> Self {
        let first = candidate().faults(&Faults::script(|_| slow(10, 10))).await;
        let mut locks = vec![first];
        for seed in 2..=number {
            locks.push(locks[0].peer(seed).faults(&Faults::script(|_| slow(10, 10))).await);
        }
        let mut electors = Vec::new();
        for (index, locks) in locks.iter().enumerate() {
            let name = format!("host-{}", index + 1);
            let elector = Elector::builder(locks, "e").candidate_name(name).build().unwrap();
            drop(elector.start(Idle).unwrap());
            within(5_000, elector.wait_for_leader()).await.unwrap();
            electors.push(elector);
        }
        sleep(10_000).await;
        Self { locks, electors }
    }

    /// An operator on another machine.
    async fn operator(&self) -> (TestClient, Operator) {
        let client = self.locks[0].peer(99).await;
        let operator = client.operator("alice").reason("a test");
        (client, operator)
    }

    /// The number of the replica that leads.
    fn leader(&self) -> Option<usize> {
        let leads = |elector: &Elector| elector.status().latest().is_leader();
        self.electors.iter().position(leads).map(|index| index + 1)
    }
}

fn done(result: Result<Handoff, Error>) -> LockRecord {
    match result.unwrap() {
        Handoff::Done(record) => record,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn operator_moves_leadership_from_another_machine() {
    let replicas = Replicas::start(3).await;
    let (_client, operator) = replicas.operator().await;
    let first = replicas.electors[0].leadership().unwrap().fencing_token();
    for (turn, reason) in [(1, EndReason::HandedOff), (2, EndReason::Resigned)] {
        let before = replicas.leader().unwrap();
        let asked = Instant::now();
        let next = match reason {
            EndReason::HandedOff => done(operator.hand_off("e").await),
            _ => done(operator.resign("e").await),
        };
        println!("{reason}: {:?} until another leads", asked.elapsed());
        assert!(asked.elapsed() <= millis(3 * HEARTBEAT));
        assert_eq!(next.fencing_token(), Some(first + turn));
        assert_ne!(next.owner(), format!("node-{before}"));
        sleep(250).await;
        let status = replicas.electors[before - 1].status().latest();
        assert_eq!(status.last_end, Some(reason));
        assert_eq!(status.leader.as_ref().map(|leader| &*leader.owner), Some(next.owner()), "it reads the record soon");
        sleep(15_000).await;
    }
}

/// The nominee leads next each time, whichever name it was called by, and is elected soon after the release.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn hundred_transfers_elect_the_nominee() {
    let replicas = Replicas::start(3).await;
    let (_client, operator) = replicas.operator().await;
    let (mut longest, mut leaderless) = (millis(0), millis(0));
    for turn in 0..100 {
        let leader = replicas.leader().unwrap();
        let next = leader % 3 + 1;
        let asked = Instant::now();
        let name = if turn % 2 == 0 { format!("node-{next}") } else { format!("host-{next}") };
        let watched = async {
            while replicas.leader() == Some(leader) {
                sleep(1).await;
            }
            let ended = Instant::now();
            while replicas.leader().is_none() {
                sleep(1).await;
            }
            ended.elapsed()
        };
        let (result, without) = tokio::join!(operator.transfer("e", name), watched);
        assert_eq!(done(result).owner(), format!("node-{next}"), "transfer {turn}");
        (longest, leaderless) = (longest.max(asked.elapsed()), leaderless.max(without));
        sleep(fastrand::u64(0..2 * HEARTBEAT)).await;
    }
    println!("longest: {longest:?}; without a leader: {leaderless:?}");
    assert!(longest <= millis(4 * HEARTBEAT), "the longest transfer took {longest:?}");
    assert!(leaderless <= millis(100), "{leaderless:?} without a leader");
}

/// The leader stays, and its token with it, whatever is wrong with the nominee.
#[tokio::test(start_paused = true)]
async fn leader_stays_unless_nominee_accepts() {
    let replicas = Replicas::start(3).await;
    let (_client, operator) = replicas.operator().await;
    let token = replicas.electors[0].leadership().unwrap().fencing_token();
    replicas.electors[1].pause().await;
    replicas.locks[2].faults.set(|_| Fault::LoseRequest);
    for nominee in ["node-2", "node-3", "host-3", "nobody"] {
        let refused = operator.transfer("e", nominee).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Refused);
        assert!(refused.to_string().contains(nominee), "{refused}");
        assert!(replicas.locks[0].get("e").await.unwrap().unwrap().nomination().is_none(), "it was withdrawn");
    }
    sleep(30_000).await;
    assert_eq!(replicas.electors[0].leadership().unwrap().fencing_token(), token);
    for leader in ["node-1", "host-1"] {
        assert_eq!(done(operator.transfer("e", leader).await).fencing_token(), Some(token), "it leads already");
    }
}

/// Ten instructions a second for a minute: nobody steps down, and a crashed leader is followed in time.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn persistent_operator_disturbs_no_lease() {
    let replicas = Replicas::start(2).await;
    let (_client, operator) = replicas.operator().await;
    let nags = tokio::spawn(async move {
        for turn in 0_u32.. {
            let nominee = format!("nobody-{turn}");
            let _ = tokio::time::timeout(millis(100), operator.transfer("e", nominee)).await;
        }
    });
    let token = replicas.electors[0].leadership().unwrap().fencing_token();
    sleep(60_000).await;
    assert_eq!(replicas.electors[0].leadership().unwrap().fencing_token(), token);
    replicas.locks[0].faults.set(|_| Fault::LoseRequest);
    let crashed = Instant::now();
    within(13_000, replicas.electors[1].wait_for_leadership()).await.unwrap();
    println!("another leads {:?} after the crash", crashed.elapsed());
    nags.abort();
}

#[tokio::test(start_paused = true)]
async fn paused_election_has_no_leader_until_resumed() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;
    let paused = operator.pause("e").await.unwrap();
    let pause = paused.pause().unwrap();
    assert_eq!((&*pause.by, pause.reason.as_deref()), ("alice", Some("a test")));
    let again = client.operator("bob").pause("e").await.unwrap();
    assert_eq!(again.pause().unwrap().by, "alice", "the first pause stays");
    let asked = Instant::now();
    let stepped_down = operator.hand_off("e").await.unwrap();
    assert!(matches!(stepped_down, Handoff::InProgress(record) if record.is_released()));
    assert!(asked.elapsed() <= millis(3 * HEARTBEAT), "no next leader is awaited: {:?}", asked.elapsed());
    sleep(10_000).await;
    for _ in 0..60 {
        sleep(1_000).await;
        assert_eq!(replicas.leader(), None);
    }
    let status = replicas.electors[1].status().latest();
    assert_eq!(status.election_pause.as_ref().unwrap().by, "alice");
    assert!(!status.is_paused, "that is about this candidate alone");
    assert!(replicas.locks[1].try_acquire("e").await.unwrap().is_none(), "no lock on it either");
    assert!(operator.resume("e").await.unwrap().pause().is_none());
    within(3_000, async {
        while replicas.leader().is_none() {
            sleep(10).await;
        }
    })
    .await;
    sleep(3_000).await;
    assert!(replicas.electors.iter().all(|elector| elector.status().latest().election_pause.is_none()));
    // This time the leader stays until its term ends by itself.
    let leader = replicas.leader().unwrap();
    operator.pause_after_term("e").await.unwrap();
    sleep(30_000).await;
    assert_eq!(replicas.leader(), Some(leader));
    replicas.electors[leader - 1].hand_off().await;
    sleep(30_000).await;
    assert_eq!(replicas.leader(), None);
    operator.resume("e").await.unwrap();
    sleep(12_000).await;
    assert!(replicas.leader().is_some());
}

/// The client of a candidate learns from its own write that the election was resumed, and claims without another read.
#[tokio::test(start_paused = true)]
async fn candidate_that_resumes_an_election_leads_unpaused() {
    let replicas = Replicas::start(1).await;
    let operator = replicas.locks[0].operator("alice");
    operator.pause("e").await.unwrap();
    sleep(20_000).await;
    assert!(replicas.electors[0].status().latest().election_pause.is_some());
    operator.resume("e").await.unwrap();
    within(5_000, replicas.electors[0].wait_for_leadership()).await.unwrap();
    assert_eq!(replicas.electors[0].status().latest().election_pause, None);
}

#[tokio::test(start_paused = true)]
async fn impossible_instructions_say_why() {
    let locks = admin().await;
    let operator = locks.operator("alice");
    assert_eq!(kind(operator.hand_off("job").await), ErrorKind::NoRecord);
    assert_eq!(kind(operator.pause("job").await), ErrorKind::NoRecord);
    put(&locks.engine, &record("go-1", "20s")).await;
    let _lock = locks.acquire("lock").await.unwrap();
    for holds in ["job", "lock"] {
        let asked = Instant::now();
        let error = operator.hand_off(holds).await.unwrap_err();
        assert!(error.kind() == ErrorKind::Refused && error.to_string().contains("ignores requests"), "{error}");
        assert!(asked.elapsed() < millis(1_000), "{:?}", asked.elapsed());
    }
    let mut released = record("go-2", "20s");
    released.push(("isReleased", text("1")));
    released.push(("fencingToken", number(3)));
    put(&locks.engine, &released).await;
    assert_eq!(kind(operator.transfer("job", "node-2").await), ErrorKind::NotHeld);
    let long = locks.operator("alice").reason("long ".repeat(60));
    assert_eq!(kind(long.pause("job").await), ErrorKind::InvalidInput);
    assert_eq!(kind(operator.transfer("job", "two\nlines").await), ErrorKind::InvalidInput);
}

/// The price of a request: one refused renewal of the leader, beside the operator's own read and write.
#[tokio::test(start_paused = true)]
async fn request_costs_leader_one_refused_renewal() {
    let replicas = Replicas::start(1).await;
    let (client, operator) = replicas.operator().await;
    let before = replicas.locks[0].faults.calls().len();
    sleep(4 * HEARTBEAT).await;
    assert_eq!(replicas.locks[0].faults.calls().len() - before, 4, "a heartbeat each, and nothing else");
    let before = replicas.locks[0].faults.calls().len();
    let asked = Instant::now();
    let result = operator.wait(millis(0)).resign("e").await.unwrap();
    assert!(matches!(result, Handoff::InProgress(_)), "{result:?}");
    while replicas.leader().is_some() {
        sleep(1).await;
    }
    assert!(asked.elapsed() <= millis(HEARTBEAT + 100));
    let calls = replicas.locks[0].faults.calls();
    let operations: Vec<_> = calls[before..].iter().map(|(call, _)| call.operation.as_str()).collect();
    assert!(operations.len() <= 3, "refused renewal, renewal or release: {operations:?}");
    let sent = client.faults.calls();
    let count = |operation: &str| sent.iter().filter(|(call, _)| call.operation == operation).count();
    assert_eq!((count("GetItem"), count("UpdateItem")), (2, 1), "the operator reads before and after its write");
}

/// Each follower has failed to claim the record in the outage. It can lead all the same, once that is over.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn candidates_accept_nominations_after_an_outage() {
    let replicas = Replicas::start(3).await;
    let (_client, operator) = replicas.operator().await;
    replicas.locks.iter().for_each(|locks| locks.faults.set(|_| Fault::LoseRequest));
    sleep(60_000).await;
    replicas.locks.iter().for_each(|locks| locks.faults.set(|_| slow(10, 10)));
    sleep(60_000).await;
    for nominee in ["node-1", "node-2", "node-3", "node-1"] {
        assert_eq!(done(operator.transfer("e", nominee).await).owner(), nominee);
        sleep(15_000).await;
    }
}

/// The polls of the operator's client may be longer than any pause between the reads of a follower.
#[tokio::test(start_paused = true)]
async fn operator_with_rare_polls_can_transfer() {
    let replicas = Replicas::start(2).await;
    let timing = Timing::builder().poll(millis(8_000)).build().unwrap();
    let client = replicas.locks[0].peer(99).with(|settings| settings.timing(timing)).await;
    assert_eq!(done(client.operator("alice").transfer("e", "node-2").await).owner(), "node-2");
}

/// The nominee can't accept any more. The leader does not stay, so nobody may be told that it does.
#[tokio::test(start_paused = true)]
async fn transfer_reports_handoff_by_another_operator() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;
    replicas.electors[1].pause().await;
    let other = client.operator("bob").wait(millis(0));
    let (transferred, _) = tokio::join!(operator.transfer("e", "node-2"), async {
        sleep(4_000).await;
        other.hand_off("e").await
    });
    let error = transferred.unwrap_err();
    assert!(error.kind() == ErrorKind::Refused && error.to_string().contains("is about to change"), "{error}");
}

/// A claim removes requests, and its copy may arrive just after one was written.
#[tokio::test(start_paused = true)]
async fn late_copy_of_claim_loses_no_request() {
    let locks = candidate().faults(&Faults::script(|_| Fault::Duplicate { after: millis(600) })).await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    drop(elector.start(Idle).unwrap());
    within(5_000, elector.wait_for_leadership()).await.unwrap();
    let operator = locks.peer(99).await;
    done(operator.operator("alice").resign("e").await);
    assert_eq!(elector.status().latest().last_end, Some(EndReason::Resigned));
}

#[tokio::test(start_paused = true)]
async fn damaged_pause_count_prevents_no_pause() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "job").build().unwrap();
    elector.campaign().await.unwrap().resign().await;
    let released = raw(&locks.engine, "job").await.unwrap();
    let numbers =
        ["-1", "0", "0.5", "1.5", "18446744073709551615", "1e30"].map(|count| AttributeValue::N(count.into()));
    for damaged in numbers.into_iter().chain([text("many")]) {
        let mut item = released.clone();
        item.insert("pauseCount".into(), damaged);
        restore(&locks.engine, item).await;
        for _ in 0..2 {
            assert!(locks.operator("alice").pause("job").await.unwrap().pause().is_some());
            assert!(locks.operator("alice").resume("job").await.unwrap().pause().is_none());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_pause_count_prevents_no_claim() {
    let numbers =
        ["-1", "0.5", "1.5", "7", "18446744073709551615", "1e30"].map(|count| AttributeValue::N(count.into()));
    for count in numbers.into_iter().chain([text("many")]) {
        let locks = candidate().await;
        locks.acquire("job").await.unwrap().release().await.unwrap();
        let mut item = raw(&locks.engine, "job").await.unwrap();
        item.insert("pauseCount".into(), count.clone());
        restore(&locks.engine, item).await;
        assert!(within(1_000, locks.try_acquire("job")).await.unwrap().is_some(), "{count:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn claim_that_a_pause_has_refused_stays_refused() {
    let [locks, other] = candidate().pair().await;
    let operator = other.operator("alice");
    for _ in 0..3 {
        within(1_000, locks.acquire("job")).await.unwrap().release().await.unwrap();
        operator.pause("job").await.unwrap();
        locks.faults.set(|_| Fault::Duplicate { after: millis(3_000) });
        assert!(locks.try_acquire("job").await.unwrap().is_none());
        locks.faults.set(|_| Fault::Deliver);
        operator.resume("job").await.unwrap();
        sleep(4_000).await;
        assert!(other.get("job").await.unwrap().unwrap().is_released());
    }
    locks.acquire("job").await.unwrap().release().await.unwrap();
    let before = locks.faults.calls().len();
    let _held = locks.try_acquire("job").await.unwrap().unwrap();
    assert_eq!(locks.faults.calls().len() - before, 1, "past pauses cost no request");
}

#[tokio::test(start_paused = true)]
async fn unreadable_pause_can_be_ended() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "job").build().unwrap();
    elector.campaign().await.unwrap().resign().await;
    let mut item = raw(&locks.engine, "job").await.unwrap();
    item.insert("electionPause".into(), number(1));
    restore(&locks.engine, item).await;
    assert!(locks.get("job").await.unwrap().unwrap().pause().is_some());
    assert!(locks.operator("alice").resume("job").await.unwrap().pause().is_none());
}

/// The operator was told that the leader stays.
#[tokio::test(start_paused = true)]
async fn late_copy_of_nomination_changes_nothing() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;
    client.faults.set(|_| Fault::Duplicate { after: millis(30_000) });
    replicas.electors[1].pause().await;
    assert_eq!(kind(operator.transfer("e", "node-2").await), ErrorKind::Refused);
    replicas.electors[1].resume();
    sleep(60_000).await;
    assert_eq!(replicas.leader(), Some(1));
}

/// Its work fails each time, so it leaves other candidates time to lead.
#[tokio::test(start_paused = true)]
async fn candidate_that_waits_after_failures_accepts_no_nomination() {
    let [one, two] = candidate().pair().await;
    let failing = Elector::builder(&two, "e").build().unwrap();
    drop(failing.run_in_background(async |_| Err("it fails".into())).unwrap());
    sleep(60_000).await;
    let elector = Elector::builder(&one, "e").build().unwrap();
    let leadership = within(60_000, elector.campaign()).await.unwrap();
    sleep(5_000).await;
    assert_eq!(kind(one.operator("alice").transfer("e", "node-2").await), ErrorKind::Refused);
    assert!(leadership.is_valid(), "it has not stepped down for a candidate that claims nothing");
}

#[tokio::test(start_paused = true)]
async fn request_for_one_term_spares_the_next_one() {
    let replicas = Replicas::start(2).await;
    let (client, operator) = replicas.operator().await;
    let operator = operator.only_term(1);
    assert!(matches!(operator.hand_off("e").await.unwrap(), Handoff::Done(_)));
    assert_eq!(kind(operator.hand_off("e").await), ErrorKind::Refused);
    assert_eq!(kind(operator.resign("e").await), ErrorKind::Refused);
    assert_eq!(kind(operator.transfer("e", "host-1").await), ErrorKind::Refused);
    sleep(20_000).await;
    let record = client.get("e").await.unwrap().unwrap();
    assert_eq!((record.is_released(), record.fencing_token()), (false, Some(2)));
}
