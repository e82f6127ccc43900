//! Checks that each public future is `Send`, so that users can spawn it. The signature of an `async fn` does not show
//! whether its future is `Send`, and a change to the function's body can make the future `!Send`.

use aws_sdk_dynamodb::operation::put_item::builders::PutItemFluentBuilder;
use dynamo_elector::schedule::{Run, Schedule, ScheduleAdmin};
use dynamo_elector::shards::{Checkpoint, Shard, ShardAdmin, Shards};
use dynamo_elector::testing::{ScriptedElection, ScriptedGroup, ScriptedMember, WallClock};
use dynamo_elector::*;

/// Stands for an argument of any type. The calls are only compiled, and never run.
fn any<T>() -> T {
    unreachable!()
}

fn spawnable<F: Future + Send + 'static>(_: impl FnOnce() -> F) {}

/// Compiles only if a task can await each call. Expands to the functions' names, such as `Elector::campaign`.
macro_rules! spawnable {
    ($($owner:ident: $($function:ident($($argument:expr),*)),+;)+) => {
        [$($({
            spawnable(|| async { _ = $owner::$function($($argument),*).await });
            concat!(stringify!($owner), "::", stringify!($function))
        }),+),+]
    };
}

#[test]
fn public_futures_are_send() {
    spawnable(termination);
    let checked = spawnable! {
        Acquire: try_now(any()), run(any(), async |_| Ok(())), try_run(any(), async |_| Ok(()));
        Checkpoint: save(any(), "");
        Elector: campaign(any()), hand_off(any()), pause(any()), shutdown(any()), past_terms(any()), stopped(any()),
            wait_for_leader(any()), wait_for_leadership(any()), run(any(), async |_| Ok(())),
            run_until(any(), async {}, async |_| Ok(())), run_until_signal(any(), async |_| Ok(()));
        ElectorSet: shutdown(any());
        Embedded: dispatch(any(), "", any());
        Fence: transact(any(), any());
        FenceCondition: send(any(), any::<PutItemFluentBuilder>());
        Leadership: at_risk(any()), guard(any(), async {}), guard_blocking(any(), drop), hand_off(any()),
            resign(any()), restore_fence(any());
        LeadershipView: guard(any(), async {}), guard_blocking(any(), drop);
        Lock: at_risk(any()), extend(any(), any()), guard(any(), async {}), guard_blocking(any(), |_| ()),
            set_lease(any(), any()), restore_fence(any());
        LockClient: try_acquire(any(), ""), shutdown(any()), force_release(any(), ""), retire(any(), ""),
            get(any(), ""), force_release_term(any(), any()), past_terms(any(), ""), release(any(), ""),
            release_from_file(any(), any());
        LockClientBuilder: build(any());
        LockTable: check(any()), ensure(any(), any()), exists(any());
        Observer: wait_for_leader(any(), "");
        Operator: hand_off(any(), ""), pause(any(), ""), pause_after_term(any(), ""), resign(any(), ""),
            resume(any(), ""), transfer(any(), "", "");
        Run: cancelled(any()), dismissed(any());
        Schedule: lead(any(), any()), run(any());
        ScheduleAdmin: backfill(any(), "", any(), any()), cancel_backfill(any(), ""), jobs(any()),
            pause(any(), "", "", ""), resume(any(), ""), summary(any()), trigger(any(), ""), cancel(any(), ""),
            wait_for_run(any(), ""), wait_until_paused(any(), ""), job(any(), ""), try_pause(any(), "", "", ""),
            end_pauses(any(), ""), end_pause_since(any(), "", any()), cancel_runs(any(), "", any()),
            wait_for_pause(any(), ""), wait_for_cancellation(any(), any());
        ScriptedElection: depose(any()), elect(any()), new(""), put_at_risk(any()),
            recover(any()), with_timing("", any()), with_settings("", |locks| locks);
        ScriptedGroup: join(any(), |builder| builder), new("", async |_| Ok(())), settle(any());
        ScriptedMember: crash(any()), leave(any());
        ServiceHandle: join(any()), shutdown(any());
        Shard: checkpoint(any()), guard(any(), async {}), guard_blocking(any(), drop);
        ShardAdmin: map(any()), status(any()), checkpoint(any(), ""), add(any(), [""]), remove(any(), [""]),
            pause(any(), [""]), try_pause(any(), [""]), resume(any(), [""]),
            drain(any(), ""), undrain(any(), ""), repair(any()),
            checkpoint_saved_at(any(), ""), last_failure(any(), ""),
            set_checkpoint(any(), "", ""), delete_checkpoint(any(), ""),
            set_count(any(), 1), with_old_checkpoints(any(), [""]);
        Shards: run(any(), async |_| Ok(())), shutdown(any());
        StatusWatch: changed(any()), wait_for(any(), |_| true);
        WallClock: advance(any(), any());
    };

    // The test checks `termination` above.
    let checked_elsewhere = ["termination"];
    let is_checked =
        |path: &str| checked.iter().chain(&checked_elsewhere).any(|name| path.ends_with(&format!("::{name}")));
    let api = include_str!("../../docs/public-api.txt");
    let async_functions = api.lines().filter_map(|line| line.strip_prefix("pub async fn ")?.split(['(', '<']).next());
    let unchecked: Vec<&str> = async_functions.filter(|path| !is_checked(path)).collect();
    assert!(unchecked.is_empty(), "add these functions to the list in this test: {unchecked:?}");
}
