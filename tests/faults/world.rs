//! Replicas of one election whose networks, machines and processes fail at random, from a seed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_sdk_dynamodb::types::{AttributeValue, TransactWriteItem};
use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{
    Elector, Embedded, Fence, FencingTokens, Leadership, LeadershipView, LockClient, Service, Timing, WorkResult,
};
use tokio::time::Instant;

use super::journal::Journal;
use crate::support::{millis, number, refusal, sleep, text};

/// Half of the seeds use a fence record.
pub(super) fn has_fence_record(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

/// Which faults can still happen. Each stage includes the faults of the stages above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Calm,
    /// No faults that only a person can fix, because a candidate then pauses for ten polls.
    Transient,
    /// No messages that are delivered long after the faults have stopped.
    Prompt,
    Everything,
}

/// The state that all replicas of a run share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) journal: Journal,
    stage: Mutex<Stage>,
    /// The leaderships that work still has, with those of crashed replicas.
    views: Mutex<Vec<(String, LeadershipView)>>,
    electors: Mutex<Vec<(String, Elector)>>,
    /// Processes whose clock has stood still, and until when they may consider an expired lease valid. Exclusion does
    /// not cover them during this time (A5), but the fence does.
    stood_still: Mutex<BTreeMap<String, Instant>>,
    /// The tokens of all terms, in order.
    elected: Mutex<Vec<u64>>,
    /// The tokens whose writes the resource accepted, in order.
    accepted: Mutex<Vec<u64>>,
    pub(super) rejected: AtomicU64,
    pub(super) faults: AtomicU64,
    violations: Mutex<Vec<String>>,
}

impl Shared {
    fn report_violation(&self, what: String) {
        self.journal.line("!", &what);
        self.violations.lock().unwrap().push(what);
    }

    fn stage(&self) -> Stage {
        *self.stage.lock().unwrap()
    }

    /// I1: at most one replica may act at this moment. Checks the work's own view and the status.
    pub(super) fn check_exclusion(&self) {
        let mut valid: Vec<String> = Vec::new();
        for (name, view) in &*self.views.lock().unwrap() {
            if view.is_valid() && !self.stood_still(name) {
                valid.push(name.clone());
            }
        }
        for (name, elector) in &*self.electors.lock().unwrap() {
            let leads = elector.status().latest().is_leader();
            if leads && !valid.contains(name) && !self.stood_still(name) {
                valid.push(name.clone());
            }
        }
        if valid.len() > 1 {
            self.report_violation(format!("{valid:?} are valid at the same time"));
        }
    }

    fn stood_still(&self, name: &str) -> bool {
        self.stood_still.lock().unwrap().get(name).is_some_and(|until| Instant::now() < *until)
    }

    /// I2: tokens increase from term to term.
    fn elected(&self, name: &str, number: u64) {
        let mut elected = self.elected.lock().unwrap();
        let highest = elected.iter().copied().max().unwrap_or(0);
        elected.push(number);
        if number <= highest && !self.stood_still(name) {
            self.report_violation(format!("{number} was elected after {highest}"));
        }
    }

    /// I4: the resource accepts no write of an older term after one of a newer term.
    fn accepted(&self, number: u64) {
        let mut accepted = self.accepted.lock().unwrap();
        let highest = accepted.last().copied().unwrap_or(0);
        accepted.push(number);
        if number < highest {
            self.report_violation(format!("a write of {number} was accepted after one of {highest}"));
        }
    }

    pub(super) fn terms(&self) -> usize {
        self.elected.lock().unwrap().len()
    }

    pub(super) fn writes(&self) -> usize {
        self.accepted.lock().unwrap().len()
    }
}

/// The faults of one replica's network.
struct NetworkFaults {
    rng: fastrand::Rng,
    cut_off: Option<(Instant, Fault)>,
}

impl NetworkFaults {
    fn next(&mut self, stage: Stage) -> Fault {
        if stage == Stage::Calm {
            return Fault::Deliver;
        }
        if let Some((until, fault)) = &self.cut_off {
            if Instant::now() < *until {
                return fault.clone();
            }
            self.cut_off = None;
        }
        let late = stage == Stage::Everything;
        match self.rng.u32(0..180) {
            0..=3 => Fault::LoseRequest,
            4..=8 => Fault::LoseResponse,
            9..=16 => self.delay(1, 1_500),
            17..=18 if late => self.delay(4_000, 30_000),
            19..=22 if late => Fault::Duplicate { after: millis(self.rng.u64(1..30_000)) },
            23..=28 => Fault::StaleRead,
            29..=31 => Fault::Throttle,
            32..=34 => Fault::ServerError,
            35..=37 => Fault::ConnectError,
            38..=39 if stage > Stage::Transient => Fault::AccessDenied,
            40..=41 => refusal("TransactionConflictException", "Transaction is ongoing for the item"),
            // The network is cut for requests or for responses.
            42..=43 => {
                let fault = if self.rng.bool() { Fault::LoseRequest } else { Fault::LoseResponse };
                let until = Instant::now() + millis(self.rng.u64(1_000..20_000));
                self.cut_off = Some((until, fault.clone()));
                fault
            }
            _ => Fault::Deliver,
        }
    }

    fn delay(&mut self, from: u64, to: u64) -> Fault {
        Fault::Delay { request: millis(self.rng.u64(from..to)), response: millis(self.rng.u64(from..to)) }
    }
}

/// One process.
#[derive(Clone)]
struct Replica {
    name: String,
    faults: Faults,
    locks: LockClient,
    elector: Elector,
    /// Until when its machine stands still.
    stopped_until: Arc<Mutex<Option<Instant>>>,
}

pub(super) struct World {
    pub(super) shared: Arc<Shared>,
    engine: Embedded,
    rng: fastrand::Rng,
    /// By index. The owner name stays, and the process changes.
    replicas: Vec<Replica>,
    processes: u64,
    seed: u64,
}

impl World {
    pub(super) async fn new(seed: u64, replicas: usize) -> Self {
        let engine = Embedded::in_memory().unwrap();
        let admin =
            LockClient::builder(&engine.client(), "locks").share_http_client(true).create_table().simulated(seed);
        admin.build().await.unwrap();
        let shared = Shared {
            journal: Journal::new(),
            stage: Mutex::new(Stage::Everything),
            views: Mutex::default(),
            electors: Mutex::default(),
            stood_still: Mutex::default(),
            elected: Mutex::default(),
            accepted: Mutex::default(),
            rejected: AtomicU64::default(),
            faults: AtomicU64::default(),
            violations: Mutex::default(),
        };
        let rng = fastrand::Rng::with_seed(seed);
        let mut world = Self { shared: Arc::new(shared), engine, rng, replicas: Vec::new(), processes: 0, seed };
        for index in 0..replicas {
            let replica = world.start(index).await;
            world.replicas.push(replica);
        }
        world
    }

    /// Starts a new process with the owner name of this index.
    async fn start(&mut self, index: usize) -> Replica {
        self.processes += 1;
        let name = format!("node-{index}/{}", self.processes);
        let faults = Faults::none();
        let client = self.shared.journal.record_responses(&name, &self.engine.client_with_faults(&faults));
        let builder = LockClient::builder(&client, "locks").share_http_client(true).owner(format!("node-{index}"));
        let builder =
            if has_fence_record(self.seed) { builder.fencing_tokens(FencingTokens::FenceRecord) } else { builder };
        // Versions are generated from this seed, so all processes of a run have different ones.
        let locks = builder.simulated(self.seed * 1_000 + self.processes).build().await.unwrap();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let (shared, elected) = (Arc::clone(&self.shared), name.clone());
        self.shared.journal.follow(&name, &elector, move |number| shared.elected(&elected, number));
        self.shared.electors.lock().unwrap().push((name.clone(), elector.clone()));
        let mut network = NetworkFaults { rng: self.rng.fork(), cut_off: None };
        let (shared, caller) = (Arc::clone(&self.shared), name.clone());
        let stopped_until = Arc::<Mutex<Option<Instant>>>::default();
        let stopped = Arc::clone(&stopped_until);
        faults.set(move |call: &Call| {
            // A machine that stands still sends nothing.
            let is_running = !stopped.lock().unwrap().is_some_and(|until| Instant::now() < until);
            let fault = if is_running { network.next(shared.stage()) } else { Fault::LoseRequest };
            shared.faults.fetch_add(u64::from(fault != Fault::Deliver), Ordering::Relaxed);
            shared.journal.call(&caller, call, &fault);
            shared.check_exclusion();
            fault
        });
        let worker = Worker {
            name: name.clone(),
            shared: Arc::clone(&self.shared),
            engine: self.engine.clone(),
            rng: self.rng.fork(),
        };
        drop(elector.start(worker).unwrap());
        Replica { name, faults, locks, elector, stopped_until }
    }

    /// Runs for this time with the faults of this stage, and checks exclusion throughout.
    pub(super) async fn run(&mut self, stage: Stage, time: Duration) {
        *self.shared.stage.lock().unwrap() = stage;
        let until = Instant::now() + time;
        while Instant::now() < until {
            sleep(50).await;
            self.shared.check_exclusion();
            if stage == Stage::Calm {
                continue;
            }
            let index = self.rng.usize(0..self.replicas.len());
            match self.rng.u32(0..2_400) {
                0..=3 => self.crash(index).await,
                4..=9 => self.suspend(),
                10..=21 => self.resign(),
                // Without a fence record there is no guarantee after a stopped clock.
                22..=31 if stage == Stage::Everything && has_fence_record(self.seed) => self.stand_still(index),
                32..=45 => self.instruct(index, stage),
                46..=47 if stage == Stage::Everything => self.damage_instruction().await,
                _ => {}
            }
        }
    }

    /// The process disappears for the store, and another one starts with the same owner name at once. The old process
    /// stops at its own deadline, and is checked until then.
    async fn crash(&mut self, index: usize) {
        let next = self.start(index).await;
        let dead = std::mem::replace(&mut self.replicas[index], next);
        self.shared.journal.line(&dead.name, "crashes");
        dead.faults.set(|_| Fault::LoseRequest);
        tokio::spawn(async move {
            sleep(60_000).await;
            dead.elector.shutdown().await;
        });
    }

    fn leader(&self) -> Option<Replica> {
        self.replicas.iter().find(|replica| replica.elector.status().latest().is_leader()).cloned()
    }

    /// Suspends the leader's machine. In the simulation only this client's clock advances, so for a follower the lease
    /// would seem to end early.
    fn suspend(&mut self) {
        if let Some(leader) = self.leader() {
            let time = millis(self.rng.u64(500..20_000));
            self.shared.journal.line(&leader.name, &format!("is suspended for {time:?}"));
            leader.locks.suspend(time);
        }
    }

    /// A hypervisor stops the machine with its clock. No software on it can notice that.
    fn stand_still(&mut self, index: usize) {
        let (replica, time) = (&self.replicas[index], millis(self.rng.u64(500..20_000)));
        self.shared.journal.line(&replica.name, &format!("stands still for {time:?}"));
        // A machine that already stands still does so for longer.
        let mut stopped = replica.stopped_until.lock().unwrap();
        let until = stopped.map_or(Instant::now(), |until| until.max(Instant::now())) + time;
        *stopped = Some(until);
        let believes_until = until + Timing::default().validity();
        self.shared.stood_still.lock().unwrap().insert(replica.name.clone(), believes_until);
        replica.locks.stand_still(time);
    }

    fn resign(&self) {
        if let Some(leader) = self.leader() {
            self.shared.journal.line(&leader.name, "hands off");
            tokio::spawn(async move { leader.elector.hand_off().await });
        }
    }

    /// An operator on this machine instructs the election, and may lose patience at any moment.
    fn instruct(&mut self, index: usize, stage: Stage) {
        let operator = self.replicas[index].locks.operator("alice").wait(millis(self.rng.u64(0..20_000)));
        let nominee = format!("node-{}", self.rng.usize(0..self.replicas.len()));
        // At last, the election must not be paused.
        let what = self.rng.u32(0..if stage == Stage::Everything { 8 } else { 6 });
        let patience = millis(self.rng.u64(0..20_000));
        self.shared.journal.line(&self.replicas[index].name, &format!("instruction {what}, perhaps for {nominee}"));
        tokio::spawn(tokio::time::timeout(patience, async move {
            match what {
                0..=2 => operator.transfer("e", nominee).await.map(drop),
                3 => operator.hand_off("e").await.map(drop),
                4 => operator.resign("e").await.map(drop),
                5 => operator.resume("e").await.map(drop),
                6 => operator.pause("e").await.map(drop),
                _ => operator.pause_after_term("e").await.map(drop),
            }
        }));
    }

    /// Somebody has edited the record by hand. Only the presence of an instruction counts.
    async fn damage_instruction(&mut self) {
        let attributes = ["stepDownRequest", "nomination", "electionPause", "pauseCount"];
        let attribute = attributes[self.rng.usize(0..attributes.len())];
        let without_id = AttributeValue::M([("candidate".to_owned(), text("node-1"))].into());
        let value = [AttributeValue::Bool(false), number(0), text("x"), without_id][self.rng.usize(0..4)].clone();
        let write = self.engine.client().update_item().table_name("locks").key("key", text("e"));
        let write = write.update_expression(format!("SET {attribute} = :damaged"));
        let write = write.expression_attribute_values(":damaged", value).condition_expression("attribute_exists(#v)");
        _ = write.expression_attribute_names("#v", "recordVersionNumber").send().await;
        self.shared.journal.line("!", &format!("{attribute} is damaged"));
    }

    /// I6: a replica leads within `bound`, and then continues to lead.
    pub(super) async fn settle(&mut self, bound: Duration) {
        *self.shared.stage.lock().unwrap() = Stage::Calm;
        self.replicas[0].locks.operator("alice").resume("e").await.unwrap();
        let began = Instant::now();
        while self.leader().is_none() && began.elapsed() <= bound {
            sleep(10).await;
        }
        match self.leader() {
            None => self.shared.report_violation(format!("there is no leader {bound:?} after the faults have stopped")),
            Some(leader) => {
                // A leader that was asked to hand off before may still be stopping.
                self.run(Stage::Calm, millis(30_000)).await;
                let terms = self.shared.terms();
                let settled_leader = self.leader();
                self.run(Stage::Calm, millis(30_000)).await;
                if settled_leader.is_none() || self.leader().map(|now| now.name) != settled_leader.map(|then| then.name)
                {
                    self.shared.report_violation(format!("after {} no leader stays", leader.name));
                }
                if self.shared.terms() != terms {
                    self.shared.report_violation("a healthy leader was deposed".to_owned());
                }
            }
        }
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.shared.violations.lock().unwrap().clone()
    }
}

/// Writes to a resource that checks the fence, at once or much later, whatever has happened to the leadership by then.
struct Worker {
    name: String,
    shared: Arc<Shared>,
    engine: Embedded,
    rng: fastrand::Rng,
}

/// Removes the view when the work ends, is dropped or panics. While a view exists, the lease is not released.
struct ViewGuard<'a>(&'a Shared, &'a str);

impl Drop for ViewGuard<'_> {
    fn drop(&mut self) {
        self.0.views.lock().unwrap().retain(|(name, _)| name != self.1);
    }
}

impl Worker {
    fn write(&mut self, leadership: &Leadership) {
        let (fence, shared, name) = (leadership.fence(), Arc::clone(&self.shared), self.name.clone());
        let pause = if self.rng.u32(0..5) == 0 { self.rng.u64(2_000..40_000) } else { self.rng.u64(1..400) };
        let engine = self.engine.clone();
        let ledger = self.engine.client().update_item().table_name("locks").key("key", text("ledger"));
        let write = ledger.update_expression("SET writer = :w").expression_attribute_values(":w", text(&name));
        tokio::spawn(async move {
            sleep(pause).await;
            check(&engine, &fence, &shared).await;
            let done = fence.condition().apply_to(write).unwrap().send().await;
            shared.journal.line(&name, &format!("# {} writes after {pause} ms: {}", fence.number(), done.is_ok()));
            match done {
                Ok(_) => shared.accepted(fence.number()),
                Err(error)
                    if error.as_service_error().is_some_and(|error| error.is_conditional_check_failed_exception()) =>
                {
                    shared.rejected.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => shared.report_violation(format!("a fenced write failed for another reason: {error:?}")),
            }
        });
    }
}

/// The same check in a transaction. It succeeds only until a newer term starts.
async fn check(engine: &Embedded, fence: &Fence, shared: &Shared) {
    let Ok(check) = fence.condition_check() else { return };
    let newest = shared.elected.lock().unwrap().iter().copied().max().unwrap_or(0);
    let check = TransactWriteItem::builder().condition_check(check).build();
    let accepted = engine.client().transact_write_items().transact_items(check).send().await.is_ok();
    if accepted && fence.number() < newest {
        shared.report_violation(format!(
            "the fence record accepts {}, although {newest} has been elected",
            fence.number()
        ));
    }
    if !accepted {
        shared.rejected.fetch_add(1, Ordering::Relaxed);
    }
}

impl Service for Worker {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        self.shared.views.lock().unwrap().push((self.name.clone(), leadership.view()));
        let (shared, name) = (Arc::clone(&self.shared), self.name.clone());
        let _view = ViewGuard(&shared, &name);
        loop {
            let pause = self.rng.u64(200..1_500);
            tokio::select! { biased;
                () = leadership.cancelled() => break,
                () = sleep(pause) => self.write(&leadership),
            }
        }
        // Some work ends within the drain timeout, and some does not.
        sleep(self.rng.u64(0..4_000)).await;
        self.write(&leadership);
        Ok(())
    }
}
