//! The calls of a member of a group of shards, and those of [`ShardAdmin`].
//!
//! `late_requests_of_the_same_owner_change_nothing` has the save of a checkpoint alone.

use std::cell::RefCell;
use std::collections::BTreeSet;

use dynamo_elector::shards::{Checkpoint, Shard, ShardAdmin, Shards, ShardsBuilder};
use dynamo_elector::testing::Fault;
use dynamo_elector::{Embedded, Error, FencingTokens, LockClient};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::Action::*;
use super::{Row, Subject, assert_rows, call, clients, debug, describe_result};
use crate::checks::{assert_in_range, case, is_read};
use crate::fixture::{TestClient, admin};
use crate::support::{millis, number, raw, restore, sleep, within};

#[test]
fn calls_store_and_return_as_listed() {
    assert_rows::<Group>(rows());
}

#[tokio::test(start_paused = true)]
async fn throttled_pause_does_not_take_itself_for_an_earlier_one() {
    let cases = [(Fault::LoseRequest, ["[]"].as_slice()), (Fault::LoseResponse, &["Err(Unavailable)", "[]"])];
    for has_member in [false, true] {
        for (first_write, expected) in &cases {
            let _case = case!(has_member, first_write);
            let mut results = BTreeSet::new();
            for throttled_ms in (500..10_000).step_by(900) {
                let (group, [alice, bob]) = Group::set_up(TryPause).await;
                if has_member {
                    group.perform(&bob, Join).await.unwrap();
                }
                throttle_writes_after(&alice, first_write.clone(), throttled_ms);

                results.insert(describe_result(group.perform(&alice, TryPause).await));
                assert!(group.stored(&bob).await.starts_with("0 paused"));
            }

            assert_eq!(Vec::from_iter(results), *expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn throttled_pause_does_not_claim_that_of_another_operator() {
    let cases = [(Fault::Throttle, r#"["0"]"#), (Fault::LoseRequest, "Err(Unavailable)")];
    for (first_write, expected) in cases {
        for delay_ms in (1..5_000).step_by(900) {
            let _case = case!(first_write, delay_ms);
            let (group, [alice, bob]) = Group::set_up(TryPause).await;
            throttle_writes_after(&alice, first_write.clone(), 10_000);
            let later_pause = async {
                sleep(delay_ms).await;
                group.perform(&bob, TryPause).await
            };

            let (of_alice, of_bob) = tokio::join!(group.perform(&alice, TryPause), later_pause);

            assert_eq!(describe_result(of_alice), expected);
            assert_eq!(of_bob.unwrap(), "[]");
        }
    }
}

/// The client's next write meets `first_write`, and its later ones are throttled for `throttled_ms` from now.
fn throttle_writes_after(client: &TestClient, first_write: Fault, throttled_ms: u64) {
    let throttled_until = Instant::now() + millis(throttled_ms);
    let mut first_write = Some(first_write);

    client.faults.set(move |request| {
        if is_read(request) {
            return Fault::Deliver;
        }
        let later_write = if Instant::now() < throttled_until { Fault::Throttle } else { Fault::Deliver };
        first_write.take().unwrap_or(later_write)
    });
}

fn rows() -> Vec<Row<Action>> {
    [members(), changes_of_the_map(), checkpoints()].into_iter().flatten().collect()
}

fn members() -> Vec<Row<Action>> {
    vec![
        call(Join).returns("()").stores("0 owned, alice active"),
        call(Join).meanwhile(&[Add]).returns("()").stores("0 owned, 1 owned, alice active"),
        call(Leave).after(&[Join]).returns("()").stores("0 unowned"),
        call(Leave).after(&[Join]).meanwhile(&[Add]).returns("()").stores("0 unowned, 1 unowned"),
    ]
}

/// The retry of a change undoes another operator's opposite change, or fails if the change is no longer possible.
fn changes_of_the_map() -> Vec<Row<Action>> {
    vec![
        call(Add).returns("()").stores("0 unowned, 1 unowned"),
        call(Add).meanwhile(&[Remove]).returns("()").stores("0 unowned, 1 unowned"),
        call(Add).meanwhile(&[Pause]).returns("()").stores("0 paused, 1 unowned"),
        call(Remove).after(&[Add]).returns("()").stores("0 unowned"),
        call(Remove).after(&[Add]).meanwhile(&[Add]).returns("()").stores("0 unowned"),
        call(MarkAndRemove).after(&[Add]).returns("()").stores("0 unowned"),
        call(MarkAndRemove).after(&[Add]).meanwhile(&[Pause]).returns("()").stores("0 paused"),
        call(Pause).returns("()").stores("0 paused"),
        call(Pause).meanwhile(&[Resume]).returns("()").stores("0 paused"),
        call(TryPause).returns("[]").stores("0 paused"),
        call(TryPause).meanwhile(&[Add]).returns("[]").stores("0 paused, 1 unowned"),
        call(TryPause).meanwhile(&[Add, PauseAdded]).returns(r#"["0"]"#).stores("0 paused, 1 paused"),
        call(Resume).after(&[Pause]).returns("()").stores("0 unowned"),
        call(Resume).after(&[Pause]).meanwhile(&[Pause]).returns("()").stores("0 unowned"),
        call(SetCount(2)).returns("()").stores("0 unowned, 1 unowned"),
        call(SetCount(2)).meanwhile(&[SetCount(1)]).returns("()").stores("0 unowned, 1 unowned"),
        call(SetCount(2)).meanwhile(&[SetCount(1), Join]).returns("Err(Held)").stores("0 owned, bob active"),
        call(Drain).after(&[Join]).returns("()").stores("0 unowned, alice drained"),
        call(Drain).after(&[Join]).meanwhile(&[Undrain]).returns("()").stores("0 unowned, alice drained"),
        call(Undrain).after(&[Join, Drain]).returns("()").stores("0 owned, alice active"),
        call(Undrain).after(&[Join, Drain]).meanwhile(&[Drain]).returns("()").stores("0 owned, alice active"),
        call(Repair).returns("a higher revision").stores("0 unowned"),
        call(Repair).meanwhile(&[Pause]).returns("a higher revision").stores("0 paused"),
    ]
}

/// Once a later owner has loaded the checkpoint, a change fails although it was applied.
fn checkpoints() -> Vec<Row<Action>> {
    const RESTART: &[Action] = &[Resume, Join, Load];
    const SET_AND_OWNED: &str = "0 owned, alice active, checkpoint set";
    let paused = |action| call(action).after(&[Pause]);
    let set = |action| call(action).after(&[Pause, SetCheckpoint]);
    let owned = |action| call(action).after(&[Pause, SetCheckpoint, Resume, Join]);
    vec![
        owned(Load).returns("set").stores(SET_AND_OWNED),
        owned(Load).meanwhile(&[LoadByLaterOwner]).returns("Err(NotHeld)").stores(SET_AND_OWNED),
        call(Save)
            .after(&[Join, Load])
            .meanwhile(&[LoadByLaterOwner])
            .returns("Err(NotHeld)")
            .stores("0 owned, alice active, checkpoint saved"),
        paused(SetCheckpoint).returns("()").stores("0 paused, checkpoint set"),
        paused(SetCheckpoint).meanwhile(RESTART).returns("Err(Held)").stores("0 owned, bob active, checkpoint set"),
        paused(SetCheckpoint).meanwhile(&[DeleteCheckpoint]).returns("Err(Held)").stores("0 paused"),
        set(DeleteCheckpoint).returns("()").stores("0 paused"),
        set(DeleteCheckpoint).meanwhile(RESTART).returns("Err(Held)").stores("0 owned, bob active"),
    ]
}

/// `Add`, `PauseAdded` and `Remove` concern the shard `1`, `Drain` and `Undrain` the member `alice`, and the others the
/// shard `0`.
#[derive(Debug, Clone, Copy)]
enum Action {
    /// Runs a member, and waits until it has started a shard.
    Join,
    Leave,
    Add,
    Remove,
    /// `Remove`, where the lost response is that of the mark in the checkpoint.
    MarkAndRemove,
    Pause,
    TryPause,
    PauseAdded,
    Resume,
    SetCount(u32),
    Drain,
    Undrain,
    Repair,
    Load,
    Save,
    SetCheckpoint,
    DeleteCheckpoint,
    /// Raises the checkpoint's fencing token, as the next owner does while this owner's process is suspended.
    LoadByLaterOwner,
}

/// The group `g`. At first it has the shard `0`, and no member.
struct Group {
    engine: Embedded,
    /// Gives a member numbered or named shards.
    shard_set: fn(ShardsBuilder) -> ShardsBuilder,
    member: RefCell<Option<(Shards, RunTask)>>,
    /// The shard whose work has started last, until that work ends.
    shard: watch::Sender<Option<Shard>>,
    checkpoint: RefCell<Option<Checkpoint>>,
}

impl Subject for Group {
    type Action = Action;

    async fn set_up(call: Action) -> (Self, [TestClient; 2]) {
        let clients = clients(admin, FencingTokens::default()).await;
        let group = Self {
            engine: clients[0].engine.clone(),
            shard_set: match call {
                SetCount(_) => |member| member.count(1),
                _ => |member| member.initial_names(["0"]),
            },
            member: RefCell::default(),
            shard: watch::Sender::new(None),
            checkpoint: RefCell::default(),
        };

        let founder = clients[0].peer(1).await;
        group.perform(&founder, Join).await.unwrap();
        group.perform(&founder, Leave).await.unwrap();
        (group, clients)
    }

    fn key(call: Action) -> &'static str {
        match call {
            Load | Save | SetCheckpoint | DeleteCheckpoint => "g#shard#0",
            MarkAndRemove => "g#shard#1",
            _ => "g#shards",
        }
    }

    async fn perform(&self, client: &LockClient, action: Action) -> Result<String, Error> {
        let admin = ShardAdmin::new(client, "g")?;
        match action {
            Join => self.join(client).await.map(debug),
            Leave => {
                let (member, run) = self.member.take().unwrap();
                member.shutdown().await;
                run.await.unwrap().map(debug)
            }

            Add => admin.add(["1"]).await.map(debug),
            Remove | MarkAndRemove => admin.remove(["1"]).await.map(debug),
            Pause => admin.pause(["0"]).await.map(debug),
            TryPause => admin.try_pause(["0"]).await.map(debug),
            PauseAdded => admin.pause(["1"]).await.map(debug),
            Resume => admin.resume(["0"]).await.map(debug),
            SetCount(count) => admin.set_count(count).await.map(debug),
            Drain => admin.drain("alice").await.map(debug),
            Undrain => admin.undrain("alice").await.map(debug),
            Repair => {
                let before = admin.map().await?.revision();
                let raised = admin.repair().await?;
                assert_in_range("the revision", raised, before + 1..=admin.map().await?.revision());
                Ok("a higher revision".to_owned())
            }

            Load => {
                let shard = self.shard.borrow().clone().unwrap();
                let checkpoint = shard.checkpoint().await?;
                let value = String::from_utf8_lossy(checkpoint.value().unwrap_or_default()).into_owned();
                self.checkpoint.replace(Some(checkpoint));
                Ok(value)
            }
            Save => self.checkpoint.take().unwrap().save("saved").await.map(debug),
            SetCheckpoint => admin.set_checkpoint("0", "set").await.map(debug),
            DeleteCheckpoint => admin.delete_checkpoint("0").await.map(debug),
            LoadByLaterOwner => {
                let mut item = raw(&self.engine, "g#shard#0").await.unwrap();
                item.insert("fencingToken".to_owned(), number(admin.map().await?.revision() + 1));
                restore(&self.engine, item).await;
                Ok(String::new())
            }
        }
    }

    async fn stored(&self, reader: &LockClient) -> String {
        // Members apply a change in this time.
        sleep(10_000).await;
        let admin = ShardAdmin::new(reader, "g").unwrap();
        let status = admin.status().await.unwrap();

        let mut facts = Vec::new();
        for shard in status.map.shards() {
            facts.push(format!("{} {}", shard.name, shard.state.as_str()));
        }
        for member in status.members {
            facts.push(format!("{} {}", member.owner.unwrap(), member.state.as_str()));
        }
        if let Some(value) = admin.checkpoint("0").await.unwrap() {
            facts.push(format!("checkpoint {}", String::from_utf8_lossy(&value)));
        }
        facts.join(", ")
    }
}

impl Group {
    async fn join(&self, client: &LockClient) -> Result<(), Error> {
        let started = self.shard.clone();
        let work = move |shard: Shard| {
            let started = started.clone();
            async move {
                started.send_replace(Some(shard.clone()));
                shard.cancelled().await;
                started.send_replace(None);
                Ok(())
            }
        };

        let builder = Shards::builder(client, "g").rebalance_delay(millis(0));
        let member = (self.shard_set)(builder).build()?;
        let running = member.clone();
        let run = tokio::spawn(async move { running.run(work).await });
        self.member.replace(Some((member, run)));

        within(30_000, self.shard.subscribe().wait_for(Option::is_some)).await.unwrap();
        Ok(())
    }
}

/// The task that awaits [`Shards::run`].
type RunTask = JoinHandle<Result<(), Error>>;
