//! Checkpoints, operators and histories outlast throttling, conflicts and lost races for as long as that is of use.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use dynamo_elector::schedule::{Job, ScheduleAdmin};
use dynamo_elector::shards::{Shard, ShardAdmin};
use dynamo_elector::testing::{Call, Fault, Faults, ScriptedGroup, ScriptedMember};
use dynamo_elector::{Elector, Error, ErrorKind, Handoff, LockClient};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::fixture::{TestClient, admin, candidate, scheduler};
use crate::schedule::run_job;
use crate::support::{Idle, key_of, kind, millis, put, raw, refusal, since, sleep, text, within};

const HOUR: u64 = 3_600_000;
const CHECKPOINT: &str = "g#shard#0";
const CONTROL: &str = "e#schedule";

/// The SDK does not repeat a request after this refusal, so each request is one try.
fn conflict() -> Fault {
    refusal("TransactionConflictException", "a transaction is in progress")
}

/// Requests for `key` meet `fault` for `length` milliseconds from now on.
fn refuse(faults: &Faults, key: &'static str, fault: Fault, length: u64) {
    refuse_if(faults, move |call| key_of(call) == key, fault, length);
}

fn refuse_if(faults: &Faults, applies: impl Fn(&Call) -> bool + Send + 'static, fault: Fault, length: u64) {
    let until = Instant::now() + millis(length);
    faults.set(move |call| if applies(call) && Instant::now() < until { fault.clone() } else { Fault::Deliver });
}

fn writes(key: &'static str) -> impl Fn(&Call) -> bool + Send + 'static {
    move |call| call.operation == "UpdateItem" && key_of(call) == key
}

/// The kind of the error of `call`, the seconds that it took, and how many requests it sent for `key`.
async fn failure<T>(faults: &Faults, key: &str, call: impl Future<Output = Result<T, Error>>) -> (ErrorKind, u64, usize)
where
    T: std::fmt::Debug,
{
    let (from, began) = (faults.calls().len(), Instant::now());
    let kind = kind(within(HOUR / 2, call).await);
    (kind, began.elapsed().as_secs(), since(faults, from).iter().filter(|call| key_of(call) == key).count())
}

/// A group with one member, and the only shard of that member.
async fn one_shard() -> (ScriptedGroup, ScriptedMember, Shard) {
    let (sender, mut started) = mpsc::unbounded_channel();
    let work = move |shard: Shard| {
        sender.send(shard.clone()).unwrap();
        async move {
            shard.cancelled().await;
            Ok(())
        }
    };
    let group = ScriptedGroup::new("g", work).await.unwrap();
    let member = group.join(|member| member.count(1)).await.unwrap();
    let shard = started.recv().await.unwrap();
    (group, member, shard)
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn checkpoint_outlasts_transient_failures_that_are_longer_than_a_lease() {
    let (group, member, shard) = one_shard().await;
    let other_region = refusal("ReplicatedWriteConflictException", "another Region writes");
    for (number, fault) in (0..).zip([Fault::Throttle, conflict(), other_region, Fault::ServerError]) {
        refuse(member.faults(), CHECKPOINT, fault.clone(), 20_000);
        let mut checkpoint = within(23_000, shard.checkpoint()).await.unwrap();
        refuse(member.faults(), CHECKPOINT, fault, 20_000);
        within(23_000, checkpoint.save([number])).await.unwrap();
        assert_eq!(group.admin().checkpoint("0").await.unwrap(), Some(vec![number]));
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoint_reports_lasting_refusal_after_a_minute_and_denial_at_once() {
    let (_group, member, shard) = one_shard().await;
    refuse(member.faults(), CHECKPOINT, conflict(), HOUR);
    let failed = failure(member.faults(), CHECKPOINT, shard.checkpoint()).await;
    assert!(matches!(failed, (ErrorKind::Throttled, 59, 60..=125)), "{failed:?}");
    refuse(member.faults(), CHECKPOINT, Fault::AccessDenied, HOUR);
    assert_eq!(failure(member.faults(), CHECKPOINT, shard.checkpoint()).await, (ErrorKind::AccessDenied, 0, 1));
    sleep(5_000).await;
    let shown = member.shards().status().last_error.expect("reads of the map do not hide it").to_string();
    assert!(shown.contains("#shard#0 needs the policy `shard-member`"), "{shown}");
    member.faults().set(|_| Fault::Deliver);
    shard.checkpoint().await.unwrap();
    assert!(member.shards().status().last_error.is_none());
}

/// A save that outlasted the drain of five seconds would keep the shard from its next owner for a lease.
#[tokio::test(start_paused = true)]
async fn last_save_uses_the_drain_and_ends_within_it() {
    for (length, expected) in [(2_500, Ok(())), (HOUR, Err(ErrorKind::Throttled))] {
        let (_group, member, shard) = one_shard().await;
        let mut checkpoint = shard.checkpoint().await.unwrap();
        let faults = member.faults().clone();
        let leaving = tokio::spawn(member.leave());
        shard.cancelled().await;
        refuse(&faults, CHECKPOINT, Fault::Throttle, length);
        assert_eq!(checkpoint.save("last").await.map_err(|error| error.kind()), expected);
        assert!(shard.is_valid());
        drop((checkpoint, shard));
        leaving.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoint_is_not_repeated_after_the_lease_is_lost() {
    let (_group, member, shard) = one_shard().await;
    refuse_if(member.faults(), |_| true, conflict(), HOUR);
    let failed = failure(member.faults(), CHECKPOINT, shard.checkpoint()).await;
    assert!(matches!(failed, (ErrorKind::NotHeld, 5..=9, _)), "{failed:?}");
}

/// Two candidates of the election `e`, of which `node-1` leads, and the client of an operator.
async fn election() -> ([TestClient; 2], TestClient) {
    let candidates = candidate().pair().await;
    for locks in &candidates {
        let elector = Elector::builder(locks, "e").build().unwrap();
        drop(elector.start(Idle).unwrap());
        within(5_000, elector.wait_for_leader()).await.unwrap();
    }
    let operator = admin().on(&candidates[0].engine).seed(99).await;
    (candidates, operator)
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn operator_outlasts_throttled_reads_and_writes() {
    for operation in ["GetItem", "UpdateItem"] {
        let (_candidates, locks) = election().await;
        let throttle = || refuse_if(&locks.faults, move |call| call.operation == operation, Fault::Throttle, 6_000);
        let operator = locks.operator("alice");
        throttle();
        assert!(matches!(operator.transfer("e", "node-2").await.unwrap(), Handoff::Done(_)));
        throttle();
        assert!(matches!(operator.hand_off("e").await.unwrap(), Handoff::Done(record) if record.owner() == "node-1"));
        throttle();
        assert!(operator.pause_after_term("e").await.unwrap().pause().is_some());
        throttle();
        assert!(locks.force_release("e").await.unwrap().unwrap().is_released());
        throttle();
        assert!(operator.resume("e").await.unwrap().pause().is_none());

        put(&locks.engine, &[("key", text("damaged"))]).await;
        throttle();
        assert!(locks.repair("damaged").await.unwrap().is_released());
        throttle();
        assert!(locks.retire("damaged").await.unwrap().is_released());
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_the_next_leader_outlasts_throttled_reads() {
    let (_candidates, locks) = election().await;
    let operator = locks.operator("alice");
    let throttle = async {
        sleep(100).await;
        refuse(&locks.faults, "e", Fault::Throttle, 20_000);
    };
    let (handoff, ()) = tokio::join!(operator.hand_off("e"), throttle);
    assert!(matches!(handoff.unwrap(), Handoff::Done(record) if record.owner() == "node-2"));
}

#[tokio::test(start_paused = true)]
async fn operator_reports_lasting_refusal_after_fifteen_seconds_and_other_errors_at_once() {
    let (_candidates, locks) = election().await;
    let operator = locks.operator("alice");
    refuse(&locks.faults, "e", conflict(), HOUR);
    let failed = failure(&locks.faults, "e", operator.pause("e")).await;
    assert!(matches!(failed, (ErrorKind::Throttled, 14, 15..=35)), "{failed:?}");
    refuse(&locks.faults, "e", Fault::ConnectError, HOUR);
    let failed = failure(&locks.faults, "e", operator.pause("e")).await;
    assert!(matches!(failed, (ErrorKind::Unavailable, 0..=1, _)), "{failed:?}");
}

/// Refuses a write because of its condition, and shows the texts of the record as they are.
async fn lost_race(locks: &TestClient, key: &str) -> Fault {
    let item = raw(&locks.engine, key).await.unwrap();
    let texts = item.iter().filter_map(|(name, value)| Some((name.clone(), json!({ "S": value.as_s().ok()? }))));
    let item: serde_json::Map<_, _> = texts.collect();
    Fault::Respond {
        status: 400,
        body: json!({ "__type": "ConditionalCheckFailedException", "Item": item }).to_string(),
    }
}

#[tokio::test(start_paused = true)]
async fn forced_release_pauses_between_lost_races() {
    let (_candidates, locks) = election().await;
    refuse_if(&locks.faults, writes("e"), lost_race(&locks, "e").await, HOUR);
    let failed = failure(&locks.faults, "e", locks.force_release("e")).await;
    assert!(matches!(failed, (ErrorKind::Held, 14, 30..=70)), "{failed:?}");
}

#[tokio::test(start_paused = true)]
async fn change_of_a_group_outlasts_throttling() {
    let (group, _member, _shard) = one_shard().await;
    let faults = Faults::none();
    let locks = admin().on(group.engine()).seed(99).faults(&faults).await;
    let admin = ShardAdmin::new(&locks, "g").unwrap();
    let before = admin.map().await.unwrap().revision();
    refuse(&faults, "g#shards", Fault::Throttle, 6_000);
    admin.drain("member-1").await.unwrap();
    refuse_if(&faults, writes("g#shards"), Fault::Throttle, 6_000);
    admin.pause(["0"]).await.unwrap();
    assert!(admin.map().await.unwrap().revision() >= before + 2);
    refuse_if(&faults, writes("g#shards"), Fault::Throttle, 6_000);
    let raised = admin.repair().await.unwrap();
    assert!(admin.map().await.unwrap().revision() >= raised);
}

/// Leads a schedule whose job `j` runs only on request. Returns the ids of its runs.
async fn schedule(locks: &LockClient) -> Arc<Mutex<Vec<String>>> {
    let runs = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&runs);
    drop(run_job(locks, Job::on_trigger("j").at_most_once(), move |run| {
        log.lock().unwrap().push(run.id().to_owned());
        async { Ok(()) }
    }));
    sleep(5_000).await;
    runs
}

#[tokio::test(start_paused = true)]
async fn trigger_is_repeated_only_if_it_was_not_applied() {
    let [leader, locks] = scheduler().pair().await;
    let runs = schedule(&leader).await;
    let admin = ScheduleAdmin::new(&locks, "e").unwrap();
    refuse(&locks.faults, CONTROL, Fault::Throttle, 6_000);
    let first = admin.trigger("j").await.unwrap();
    refuse_if(&locks.faults, writes(CONTROL), Fault::Throttle, 6_000);
    let second = admin.trigger("j").await.unwrap();
    sleep(30_000).await;
    assert_eq!(*runs.lock().unwrap(), [first, second]);

    // The first attempt is applied without a response, and the attempts beside it are refused.
    let (mut first, until) = (Some(Fault::LoseResponse), Instant::now() + millis(9_000));
    locks.faults.set(move |call| {
        if writes(CONTROL)(call) && Instant::now() < until {
            first.take().unwrap_or_else(conflict)
        } else {
            Fault::Deliver
        }
    });
    assert!(admin.trigger("j").await.unwrap_err().kind().is_transient());
    sleep(30_000).await;
    assert_eq!(runs.lock().unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn change_of_a_schedule_that_loses_each_race_is_a_transient_error() {
    let [leader, locks] = scheduler().pair().await;
    schedule(&leader).await;
    refuse_if(&locks.faults, writes(CONTROL), lost_race(&locks, CONTROL).await, HOUR);
    let admin = ScheduleAdmin::new(&locks, "e").unwrap();
    let failed = failure(&locks.faults, CONTROL, admin.trigger("j")).await;
    assert!(matches!(failed, (ErrorKind::Unavailable, 14, 30..=70)), "{failed:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_of_a_schedule_pauses_between_lost_races() {
    let [leader, locks] = scheduler().pair().await;
    schedule(&leader).await;
    let (race, from) = (lost_race(&leader, CONTROL).await, leader.faults.calls().len());
    // Only so many, since a loop without a pause would stop simulated time.
    let mut races = std::iter::repeat_n(race, 500);
    leader.faults.set(move |call| if writes(CONTROL)(call) { races.next() } else { None }.unwrap_or(Fault::Deliver));
    // The leader removes the request from the record once it has served it.
    ScheduleAdmin::new(&locks, "e").unwrap().trigger("j").await.unwrap();
    sleep(30_000).await;
    let tries = since(&leader.faults, from).iter().filter(|call| writes(CONTROL)(call)).count();
    assert!((2..50).contains(&tries), "{tries} writes");
}

#[tokio::test(start_paused = true)]
async fn leaders_that_fail_to_record_a_term_try_again_at_different_times() {
    let mut pauses = BTreeSet::new();
    for seed in 1..=5 {
        let locks = candidate().seed(seed).await;
        let times = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&times);
        locks.faults.set(move |call| {
            if key_of(call) != "e#terms" {
                return Fault::Deliver;
            }
            log.lock().unwrap().push(Instant::now());
            conflict()
        });
        let elector = Elector::builder(&locks, "e").build().unwrap();
        elector.campaign().await.unwrap().resign().await;
        let _leadership = elector.campaign().await.unwrap();
        sleep(120_000).await;
        let times = times.lock().unwrap();
        assert!((3..=6).contains(&times.len()), "{} tries", times.len());
        pauses.insert(times[1] - times[0]);
    }
    assert_eq!(pauses.len(), 5, "{pauses:?}");
}
