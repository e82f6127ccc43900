//! What a member does when the work of a shard fails (G9), or does not stop when it is cancelled (G10).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::testing::{Fault, ScriptedGroup};
use dynamo_elector::{EndReason, ErrorKind};
use tokio::time::Instant;

use super::{client, handing_out, idle, one_shard};
use crate::checks::{assert_in_range, assert_unfinished};
use crate::fixture::lock_user;
use crate::fleet::{Fleet, until};
use crate::support::{cut, drop_after, kind, millis, sleep, step_forever, within};

#[tokio::test(start_paused = true)]
async fn failing_shard_restarts_with_backoff_while_other_shards_continue() {
    let starts: Arc<Mutex<[Vec<Instant>; 4]>> = Arc::default();
    let noted = Arc::clone(&starts);
    let work = move |shard: Shard| {
        noted.lock().unwrap()[shard.number().unwrap() as usize].push(Instant::now());
        async move {
            match shard.name() {
                "0" => Err("poison".into()),
                "1" => std::panic::resume_unwind(Box::new("poison")),
                "2" => Ok(()),
                _ => idle(shard).await,
            }
        }
    };

    let group = ScriptedGroup::new("g", work).await.unwrap();
    let member = group.join(|member| member.count(4)).await.unwrap();
    sleep(130_000).await;

    let pauses = |starts: Vec<Instant>| starts.windows(2).map(|two| (two[1] - two[0]).as_secs()).collect::<Vec<_>>();
    let [failing, panicking, returning, healthy] = starts.lock().unwrap().clone().map(pauses);
    assert_eq!(failing, [1, 2, 4, 8, 16, 32, 60]);
    assert_eq!(panicking, [1, 2, 4, 8, 16, 32, 60]);
    assert_eq!(returning[..100], [1; 100]);
    assert!(healthy.is_empty(), "the healthy shard was restarted: {healthy:?}");
    assert_eq!(member.shards().status().failing, ["0", "1"]);
    assert_eq!(group.admin().status().await.unwrap().members[0].failing, ["0", "1"]);
}

#[tokio::test(start_paused = true)]
async fn shard_that_waits_for_its_restart_is_given_away_immediately() {
    let group = ScriptedGroup::new("g", |_| async { Err("no disk".into()) }).await.unwrap();
    group.join(|member| member.count(1)).await.unwrap();
    // By then the work has failed seven times, and waits a minute for its next start.
    sleep(75_000).await;
    let owner = async || group.admin().map().await.unwrap().shards().next().unwrap().owner;
    assert_ne!(owner().await, None);

    group.admin().pause(["0"]).await.unwrap();
    sleep(3_000).await;

    assert_eq!(owner().await, None);
}

#[tokio::test(start_paused = true)]
async fn work_knows_the_count_of_numbered_shards() {
    let (group, mut started) = handing_out().await;
    group.join(|member| member.count(7)).await.unwrap();
    assert_eq!(started.recv().await.unwrap().count(), Some(7));

    let (group, mut started) = handing_out().await;
    group.join(|member| member.initial_names(["7"])).await.unwrap();
    assert_eq!(started.recv().await.unwrap().count(), None);
}

/// A task that the work has spawned may have only the cancellation token, and no handle of the shard.
#[tokio::test(start_paused = true)]
async fn cancellation_token_fires_when_the_work_returns() {
    let (sender, mut started) = tokio::sync::mpsc::unbounded_channel();
    let work = move |shard: Shard| {
        let _ = sender.send((shard.name().to_owned(), shard.token()));
        async move {
            match shard.name() {
                "fails" => Err("no disk".into()),
                "panics" => std::panic::resume_unwind(Box::new("no disk")),
                _ => Ok(()),
            }
        }
    };
    let group = ScriptedGroup::new("g", work).await.unwrap();
    group.join(|member| member.initial_names(["fails", "panics", "succeeds"])).await.unwrap();

    for _ in 0..3 {
        let (name, token) = started.recv().await.unwrap();
        sleep(100).await;
        assert!(token.is_cancelled(), "the tasks of work that {name} are not cancelled");
    }
}

#[tokio::test(start_paused = true)]
async fn work_is_dropped_at_the_drain_timeout() {
    let fleet = Fleet::draining_for(3_600_000).await;
    let [one, _two] = fleet.members(4).await;

    let begin = fleet.measure();
    one.leave().await.unwrap();

    // A leaving member works for one more poll period of 1 s, and then waits for the drain timeout of 5 s.
    assert_eq!(begin.elapsed().as_secs(), 1 + 5);
    assert_eq!(fleet.shares().await, [4]);
}

#[tokio::test(start_paused = true)]
async fn work_is_dropped_at_the_hard_deadline_of_a_lost_lease() {
    let fleet = Fleet::draining_for(3_600_000).await;
    let one = fleet.start(|member| member.count(4).drain_timeout(Duration::MAX)).await;
    let [two] = fleet.members(4).await;

    one.faults().set(|_| Fault::LoseRequest);
    until(|| two.shards().status().running.len() == 4).await;

    assert_eq!(fleet.journal().last_reason, Some(EndReason::Deadline));
}

/// `run` is a branch of `select!`, and the handler of another branch waits for longer than the lease (R9).
#[tokio::test(start_paused = true)]
async fn work_takes_no_step_beside_the_next_owner_while_run_is_not_polled() {
    let [locks, rival_locks] = lock_user().pair().await;
    let member = Shards::builder(&locks, "g").count(1).build().unwrap();
    let rival = Shards::builder(&rival_locks, "g").count(1).build().unwrap();
    let last_step = Arc::new(Mutex::new(None));
    let step_of_work = Arc::clone(&last_step);
    let mut run = Box::pin(member.run(move |_| step_forever(Arc::clone(&step_of_work))));
    assert_unfinished(drop_after(10_000, &mut run).await);

    cut(&locks.faults);
    let cut_at = Instant::now();
    tokio::select! {
        result = rival.run(idle) => panic!("the rival has stopped: {result:?}"),
        () = until(|| !rival.status().running.is_empty()) => {}
    }
    let taken_over_at = Instant::now();
    assert_unfinished(drop_after(2_000, &mut run).await);

    let last_step = last_step.lock().unwrap().expect("the work must run");
    assert_in_range("the last step", last_step, cut_at + millis(5_000)..taken_over_at);
}

#[tokio::test(start_paused = true)]
async fn surviving_handle_becomes_invalid_a_lease_before_its_shard_moves() {
    let (group, mut started) = handing_out().await;
    group.join(|member| member.count(1)).await.unwrap();
    let stuck = started.recv().await.unwrap();
    group.join(|member| member.count(1)).await.unwrap();

    group.admin().drain("member-1").await.unwrap();
    stuck.cancelled().await;
    assert_eq!(kind(stuck.ensure(Duration::ZERO)), ErrorKind::NotHeld);

    // The test keeps `stuck`, like work that ignores its cancellation. It stays valid for the drain timeout of 5 s.
    sleep(4_990).await;
    assert!(stuck.is_valid());
    sleep(20).await;
    assert!(!stuck.is_valid());
    assert_eq!(kind(stuck.checkpoint().await), ErrorKind::NotHeld);

    // The next owner starts the shard only after a further lease of ten seconds.
    assert_unfinished(drop_after(9_900, started.recv()).await);
    let next = within(2_000, started.recv()).await.unwrap();
    assert_in_range("the next owner's fencing token", next.fencing_token(), stuck.fencing_token() + 1..);
}

#[tokio::test(start_paused = true)]
async fn shard_is_invalid_at_once_after_a_suspend() {
    let (_group, member, shard) = one_shard().await;
    assert!(shard.guard_blocking(|shard| shard.name() == "0").await.unwrap());
    assert!(shard.is_valid(), "the lease has ended: {:?}", shard.end_reason());

    member.locks().suspend(millis(9_000));

    assert!(!shard.is_valid());
    assert_eq!(kind(shard.guard(sleep(300)).await), ErrorKind::NotHeld);
}

#[tokio::test(start_paused = true)]
async fn dropped_run_releases_its_slot_only_after_the_last_handle() {
    let fleet = Fleet::new().await;
    let locks = client(&fleet).await;
    let shards = Shards::builder(&locks, "g").count(1).build().unwrap();
    let (sender, started) = std::sync::mpsc::channel();
    let work = move |shard: Shard| {
        sender.send(shard.clone()).unwrap();
        idle(shard)
    };

    drop_after(5_000, shards.run(work)).await;
    let handle = started.try_recv().unwrap();
    assert!(!handle.is_valid());
    assert!(handle.token().is_cancelled());

    fleet.start(|member| member.count(1).rebalance_delay(Duration::ZERO)).await;
    sleep(4_000).await;
    assert_eq!(fleet.journal().running, 0, "the shard has moved while its old handle exists");

    drop(handle);
    within(3_000, until(|| fleet.journal().running == 1)).await;
}
