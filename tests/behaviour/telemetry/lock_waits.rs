//! A long wait for a lock is logged, and so is a takeover from a dead holder.

use std::future::IntoFuture;
use std::time::Duration;

use dynamo_elector::Elector;
use futures::future::join_all;

use crate::checks::{assert_acquired, assert_contains, assert_lacks, assert_pending_for, case};
use crate::fixture::{admin, candidate, lock_user};
use crate::fleet::Fleet;
use crate::support::{Lines, cut, put, raw, record, restore, sleep, text};
use crate::workers::loops;

const WAITING: &str = "still waiting for the lock";
const TAKEOVER: &str = "took the lock over";

/// The only line of the log. Fails unless it is an INFO line that has `message`.
#[track_caller]
fn only_line(log: &Lines, message: &str) -> String {
    let text = log.text();
    assert_eq!(text.lines().count(), 1, "{text}");
    assert_contains(&text, "INFO");
    assert_contains(&text, message);
    text
}

#[tokio::test(start_paused = true)]
async fn wait_is_logged_once_after_a_minute() {
    let [holder, waiter] = lock_user().pair().await;
    let _lock = holder.acquire("job").await.unwrap();
    let (log, _recording) = Lines::record();
    let mut wait = waiter.acquire("job").into_future();

    assert_pending_for(59_000, "the wait", &mut wait).await;
    assert_eq!(log.text(), "");

    assert_pending_for(6_000, "the wait", &mut wait).await;
    assert_contains(only_line(&log, WAITING), r#"key=job holder="node-1""#);

    assert_pending_for(130_000, "the wait", &mut wait).await;
    only_line(&log, WAITING);
}

#[tokio::test(start_paused = true)]
async fn task_that_waits_for_itself_is_logged() {
    let locks = lock_user().await;
    let _lock = locks.acquire("job").await.unwrap();
    let (log, _recording) = Lines::record();

    assert_pending_for(65_000, "the wait", locks.acquire("job")).await;

    let line = only_line(&log, WAITING);
    assert_contains(&line, r#"key=job holder="node-1""#);
    assert_contains(&line, "the waiting task holds it itself");
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_paused_lock_names_the_pause() {
    let waiter = lock_user().await;
    waiter.acquire("job").await.unwrap().release().await.unwrap();
    let operator = admin().on(&waiter.engine).seed(2).await;
    operator.operator("alice").wait(Duration::ZERO).pause("job").await.unwrap();
    let (log, _recording) = Lines::record();

    assert_pending_for(75_000, "the wait", waiter.acquire("job")).await;

    assert_contains(only_line(&log, WAITING), "paused");
}

#[tokio::test(start_paused = true)]
async fn wait_for_any_of_several_locks_is_logged_once() {
    let [holder, waiter] = lock_user().pair().await;
    let keys = ["a", "b", "c"];
    let _locks = join_all(keys.map(|key| holder.acquire(key).into_future())).await;
    let (log, _recording) = Lines::record();

    assert_pending_for(130_000, "the wait", waiter.acquire_any(keys)).await;

    only_line(&log, WAITING);
}

#[tokio::test(start_paused = true)]
async fn long_queue_logs_one_wait_per_minute() {
    const CALLERS: usize = 50;
    const HOLD: u64 = 2_000;
    let clients = [lock_user().await];
    let (log, _recording) = Lines::record();

    // The last 20 callers each wait for more than a minute, and the last caller for less than two minutes.
    let total_turns = 1;
    loops(&clients, CALLERS, HOLD, total_turns).await;

    only_line(&log, WAITING);
}

#[tokio::test(start_paused = true)]
async fn try_that_waits_out_a_long_lease_is_logged() {
    let locks = lock_user().await;
    put(&locks.engine, &record("v1", "120s")).await;
    let (log, _recording) = Lines::record();

    assert_pending_for(65_000, "the try", locks.acquire("job").take_over_if_dead().try_now()).await;

    only_line(&log, WAITING);
}

#[tokio::test(start_paused = true)]
async fn wait_in_an_outage_names_no_holder() {
    let locks = lock_user().await;
    cut(&locks.faults);
    let (log, _recording) = Lines::record();

    assert_pending_for(90_000, "the wait", locks.acquire("job")).await;

    assert_lacks(log.text(), WAITING);
}

#[tokio::test(start_paused = true)]
async fn takeover_from_a_dead_holder_is_logged_once() {
    for is_try in [false, true] {
        let _case = case!(is_try);
        let [dead, next] = lock_user().pair().await;
        let _dead_lock = dead.acquire("job").await.unwrap();
        cut(&dead.faults);
        sleep(60_000).await;
        let (log, _recording) = Lines::record();

        if is_try {
            assert_acquired(next.try_acquire("job").await);
        } else {
            drop(next.acquire("job").await.unwrap());
        }
        drop(next.acquire("job").await.unwrap());
        sleep(1).await;

        assert_contains(only_line(&log, TAKEOVER), r#"key=job holder="node-1""#);
    }
}

#[tokio::test(start_paused = true)]
async fn short_waits_for_live_holders_log_nothing() {
    const WORKERS: usize = 4;
    let clients = lock_user().pair().await;
    let (log, _recording) = Lines::record();

    loops(&clients[..1], WORKERS, 3_000, 8).await;
    loops(&clients, WORKERS, 3_000, 8).await;

    assert_eq!(log.text(), "");
}

#[tokio::test(start_paused = true)]
async fn takeover_of_the_slot_of_a_dead_member_is_not_logged() {
    let fleet = Fleet::new().await;
    let [member] = fleet.members(1).await;
    member.crash().await;
    let mut damaged_map = raw(fleet.engine(), "g#shards").await.unwrap();
    damaged_map.insert("shardMap".into(), text("{"));
    restore(fleet.engine(), damaged_map).await;
    let (log, _recording) = Lines::record();

    // The repair of a damaged map takes over all slots.
    fleet.admin().repair().await.unwrap();
    sleep(1).await;

    assert_lacks(log.text(), TAKEOVER);
}

#[tokio::test(start_paused = true)]
async fn candidate_logs_no_wait_for_a_lock() {
    let [leader, follower] = candidate().pair().await;
    let _leadership = Elector::builder(&leader, "e").build().unwrap().campaign().await.unwrap();
    let follower = Elector::builder(&follower, "e").build().unwrap();
    let (log, _recording) = Lines::record();

    assert_pending_for(70_000, "the campaign", follower.campaign()).await;

    assert_lacks(log.text(), WAITING);
}
