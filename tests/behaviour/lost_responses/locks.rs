//! The calls that acquire, renew, release and repair a lease.
//!
//! Other tests have these cases:
//!
//! - `acquire` alone: `claim_applied_without_response_does_not_block_client`
//! - `campaign` alone: `election_claim_with_lost_responses_is_adopted`
//! - `force_release`: `force_release_with_lost_response_is_recognised`, `retried_force_release_does_not_end_next_term`

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;

use dynamo_elector::{Elector, ElectorBuilder, Embedded, Error, FencingTokens, Leadership, Lock, LockClient};

use self::Action::*;
use super::{Row, Subject, assert_rows, call, clients, debug, describe};
use crate::fixture::{TestClient, admin, candidate, lock_user};
use crate::support::{delete, raw, restore, seconds, text};

#[test]
fn calls_store_and_return_as_listed() {
    assert_rows::<Locks>(rows());
}

fn rows() -> Vec<Row<Action>> {
    [acquisitions(), renewals(), releases(), repairs()].into_iter().flatten().collect()
}

fn acquisitions() -> Vec<Row<Action>> {
    vec![
        call(Acquire).meanwhile(&[TryAcquire]).returns("term 1").stores("alice holds term 1"),
        call(Acquire).meanwhile(&[ForceRelease, Acquire, Release]).returns("term 3").stores("alice holds term 3"),
        call(TryAcquire).returns("term 1").stores("alice holds term 1"),
        call(TryAcquire).meanwhile(TAKEOVER).returns("None").stores("bob holds term 2"),
        call(AcquireAny).returns("term 1").stores("alice holds term 1"),
        call(AcquireAny).meanwhile(&[ForceRelease, Acquire, Release]).returns("term 3").stores("alice holds term 3"),
        call(Run).returns("term 1").stores("alice released term 1"),
        call(Run).meanwhile(&[ForceRelease, Acquire, Release]).returns("term 3").stores("alice released term 3"),
        call(TryRun).returns("term 1").stores("alice released term 1"),
        call(TryRun).meanwhile(TAKEOVER).returns("None").stores("bob holds term 2"),
        call(Campaign).meanwhile(&[ForceRelease, Campaign, Resign]).returns("term 3").stores("alice holds term 3"),
    ]
}

fn renewals() -> Vec<Row<Action>> {
    let held = |action| call(action).after(&[Acquire]);
    let with_data = |action| call(action).after(&[Acquire, HeartbeatWithData]);
    let unfenced = |action| call(action).after(&[Acquire, LoseFenceRecord]);
    vec![
        held(HeartbeatWithData).returns("()").stores("alice holds term 1, data new"),
        held(HeartbeatWithData).meanwhile(TAKEOVER).returns("Err(NotHeld)").stores("bob holds term 2, data new"),
        with_data(HeartbeatClearingData).returns("()").stores("alice holds term 1"),
        with_data(HeartbeatClearingData).meanwhile(TAKEOVER).returns("Err(NotHeld)").stores("bob holds term 2"),
        held(SetLease).returns("()").stores("alice holds term 1, lease 60 s"),
        held(SetLease).meanwhile(TAKEOVER).returns("Err(NotHeld)").stores("bob holds term 2"),
        held(Extend).returns("()").stores("alice holds term 1, lease 75 s"),
        held(Extend).meanwhile(TAKEOVER).returns("Err(NotHeld)").stores("bob holds term 2"),
        unfenced(RestoreFence).returns("true").stores("alice holds term 1, fence 1"),
        unfenced(RestoreFence).meanwhile(TAKEOVER).returns("Err(Held)").stores("bob holds term 2, fence 2"),
    ]
}

/// A retry that finds the next holder, or no record, can't tell that its first attempt was applied.
fn releases() -> Vec<Row<Action>> {
    let held = |action| call(action).after(&[Acquire]);
    let with_data = |action| call(action).after(&[Acquire, HeartbeatWithData]);
    let leading = |action| call(action).after(&[Campaign]);
    let crashed = |action| call(action).after(&[CrashOfAnotherLeader]);
    vec![
        held(Release).returns("Released").stores("alice released term 1"),
        held(Release).meanwhile(&[Acquire]).returns("AlreadyGone").stores("bob holds term 2"),
        held(ReleaseWithData).returns("Released").stores("alice released term 1, data new"),
        held(ReleaseWithData).meanwhile(&[Acquire]).returns("AlreadyGone").stores("bob holds term 2, data new"),
        with_data(ReleaseClearingData).returns("Released").stores("alice released term 1"),
        with_data(ReleaseClearingData).meanwhile(&[Acquire]).returns("AlreadyGone").stores("bob holds term 2"),
        held(ReleaseDeleting).returns("AlreadyGone").stores("no record"),
        held(ReleaseDeleting).meanwhile(&[Acquire]).returns("AlreadyGone").stores("bob holds the lock"),
        held(ReleaseByKey).returns("Released").stores("alice released term 1"),
        held(ReleaseByKey).meanwhile(&[Acquire]).returns("AlreadyGone").stores("bob holds term 2"),
        held(Shutdown).returns("Released").stores("alice released term 1"),
        held(Shutdown).meanwhile(&[Acquire]).returns("AlreadyGone").stores("bob holds term 2"),
        leading(Resign).returns("Released").stores("alice released term 1"),
        leading(Resign).meanwhile(&[Campaign]).returns("AlreadyGone").stores("bob holds term 2"),
        crashed(ReleaseFromFile).returns("Released").stores("node-1 released term 1"),
        crashed(ReleaseFromFile).meanwhile(&[Campaign]).returns("AlreadyGone").stores("bob holds term 2"),
        crashed(ForceReleaseTerm).returns("node-1 released term 1").stores("node-1 released term 1"),
        crashed(ForceReleaseTerm).meanwhile(&[Campaign]).returns("bob holds term 2").stores("bob holds term 2"),
    ]
}

/// After a claim, a repair or a retirement fails although it was applied.
fn repairs() -> Vec<Row<Action>> {
    let damaged = |action| call(action).after(&[Acquire, ReleaseWithData, Damage]);
    let released = |action| call(action).after(&[Acquire, ReleaseWithData]);
    let unfenced = |action| call(action).after(&[Acquire, Release, LoseFenceRecord]);
    vec![
        damaged(Repair).returns("alice released term 1, data new").stores("alice released term 1, data new"),
        damaged(Repair).meanwhile(&[Acquire]).returns("Err(Held)").stores("bob holds term 2, data new"),
        unfenced(RepairFence).returns("alice released term 1").stores("alice released term 1, fence 1"),
        unfenced(RepairFence).meanwhile(&[Acquire]).returns("Err(Held)").stores("bob holds term 2, fence 2"),
        released(Retire).returns("alice released term 1").stores("alice released term 1"),
        released(Retire).meanwhile(&[Acquire]).returns("Err(Held)").stores("bob holds term 2"),
    ]
}

const TAKEOVER: &[Action] = &[ForceRelease, Acquire];

#[derive(Debug, Clone, Copy)]
enum Action {
    Acquire,
    TryAcquire,
    AcquireAny,
    Run,
    TryRun,
    Campaign,
    HeartbeatWithData,
    HeartbeatClearingData,
    SetLease,
    Extend,
    RestoreFence,
    Release,
    ReleaseWithData,
    ReleaseClearingData,
    ReleaseDeleting,
    ReleaseByKey,
    Shutdown,
    Resign,
    ReleaseFromFile,
    ForceRelease,
    ForceReleaseTerm,
    Repair,
    RepairFence,
    Retire,
    /// `node-1` leads with a release file, and dies.
    CrashOfAnotherLeader,
    LoseFenceRecord,
    Damage,
}

/// The lock or election `job`.
struct Locks {
    engine: Embedded,
    /// The lock of each client, by its owner name.
    locks: RefCell<BTreeMap<String, Lock>>,
    /// The latest leadership, with its elector.
    leader: RefCell<Option<(Elector, Leadership)>>,
    release_file: File,
}

impl Subject for Locks {
    type Action = Action;

    async fn set_up(call: Action) -> (Self, [TestClient; 2]) {
        let clients = match call {
            ReleaseDeleting => clients(lock_user, FencingTokens::Disabled).await,
            RestoreFence | RepairFence => clients(admin, FencingTokens::FenceRecord).await,
            _ => clients(admin, FencingTokens::default()).await,
        };
        let engine = clients[0].engine.clone();
        let release_file = tempfile::tempfile().unwrap();
        (Self { engine, locks: RefCell::default(), leader: RefCell::default(), release_file }, clients)
    }

    fn key(call: Action) -> &'static str {
        match call {
            RestoreFence | RepairFence => "job#fence",
            _ => "job",
        }
    }

    async fn perform(&self, client: &LockClient, action: Action) -> Result<String, Error> {
        let keep = |lock| self.keep(client, lock);
        let work = async |lock: &Lock| Ok(term_of(lock));
        let none = || "None".to_owned();

        Ok(match action {
            Acquire => keep(client.acquire("job").await?),
            TryAcquire => client.try_acquire("job").await?.map_or_else(none, keep),
            AcquireAny => keep(client.acquire_any(["job"]).await?),
            Run => client.acquire("job").run(work).await?,
            TryRun => client.acquire("job").try_run(work).await?.unwrap_or_else(none),
            Campaign => self.campaign(Elector::builder(client, "job")).await?,

            HeartbeatWithData => self.with_lock(client, async |lock| lock.heartbeat().data("new").await).await?,
            HeartbeatClearingData => self.with_lock(client, async |lock| lock.heartbeat().clear_data().await).await?,
            SetLease => self.with_lock(client, async |lock| lock.set_lease(seconds(60)).await).await?,
            Extend => self.with_lock(client, async |lock| lock.extend(seconds(60)).await).await?,
            RestoreFence => self.with_lock(client, Lock::restore_fence).await?,

            Release => debug(self.take(client).release().await?),
            ReleaseWithData => debug(self.take(client).release().data("new").await?),
            ReleaseClearingData => debug(self.take(client).release().clear_data().await?),
            ReleaseDeleting => debug(self.take(client).release().delete().await?),
            ReleaseByKey => debug(client.release("job").await?.unwrap()),
            Shutdown => debug(client.shutdown().await.locks[0].1),
            Resign => {
                let (_elector, leadership) = self.leader.take().unwrap();
                debug(leadership.resign().await)
            }
            ReleaseFromFile => debug(client.release_from_file(&self.release_file).await?),
            ForceRelease => describe(&client.force_release("job").await?.unwrap()),
            ForceReleaseTerm => {
                let seen = client.get("job").await?.unwrap();
                describe(&client.force_release_term(&seen).await?.unwrap())
            }

            Repair => describe(&client.repair("job").await?),
            RepairFence => describe(&client.repair("job").above(1).await?),
            Retire => describe(&client.retire("job").await?),

            CrashOfAnotherLeader => {
                let leader = candidate().on(&self.engine).await;
                let file = self.release_file.try_clone().unwrap();
                let term = self.campaign(Elector::builder(&leader, "job").release_file(file)).await?;
                leader.fail_keeper();
                term
            }
            LoseFenceRecord => {
                delete(&self.engine, "job#fence").await;
                String::new()
            }
            Damage => {
                let mut item = raw(&self.engine, "job").await.unwrap();
                item.insert("leaseDuration".to_owned(), text("soon"));
                restore(&self.engine, item).await;
                String::new()
            }
        })
    }

    async fn stored(&self, reader: &LockClient) -> String {
        let Some(record) = reader.get("job").await.unwrap() else { return "no record".to_owned() };
        match raw(&self.engine, "job#fence").await {
            Some(fence) => format!("{}, fence {}", describe(&record), fence["fencingToken"].as_n().unwrap()),
            None => describe(&record),
        }
    }
}

impl Locks {
    /// Keeps `lock` for the client's later actions, and describes its term.
    fn keep(&self, client: &LockClient, lock: Lock) -> String {
        let term = term_of(&lock);
        self.locks.borrow_mut().insert(client.owner().to_owned(), lock);
        term
    }

    fn take(&self, client: &LockClient) -> Lock {
        self.locks.borrow_mut().remove(client.owner()).unwrap()
    }

    async fn with_lock<T: std::fmt::Debug>(
        &self,
        client: &LockClient,
        call: impl AsyncFnOnce(&Lock) -> Result<T, Error>,
    ) -> Result<String, Error> {
        let lock = self.take(client);
        let result = call(&lock).await;
        self.keep(client, lock);
        result.map(debug)
    }

    async fn campaign(&self, builder: ElectorBuilder) -> Result<String, Error> {
        let elector = builder.build()?;
        let leadership = elector.campaign().await?;
        let term = format!("term {}", leadership.fencing_token());
        self.leader.replace(Some((elector, leadership)));
        Ok(term)
    }
}

fn term_of(lock: &Lock) -> String {
    lock.fencing_token().map_or("the lock".to_owned(), |token| format!("term {token}"))
}
