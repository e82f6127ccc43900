//! Random faults: seeds of four minutes on three replicas, whose leaders write to a resource that checks the fence.

mod network;
mod worker;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Elector, Timing};
use tokio::time::Instant;

use self::network::{NetworkFaults, Stage};
use self::worker::{Resource, Worker, Writes};
use crate::fixture::fence_record;
use crate::support::{millis, number, sleep, text};
use crate::world::{Outcome, Replica, World, replayed_seed};

const REPLICAS: usize = 3;
const MINUTES: u64 = 4;
const SEEDS: u64 = 2;

/// Half of the seeds use a fence record.
fn has_fence_record(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

/// I6: `(L or 1.25 L)/(1-rho) + P + 4A`, and the retry cap of `P`. No record here belongs to a third party. A fence
/// record adds a read, a seal, and the delay after a failed seal.
fn liveness_bound(seed: u64) -> Duration {
    let timing = Timing::default();
    let fence =
        if has_fence_record(seed) { timing.operation_timeout() * 2 + timing.poll() * 10 } else { Duration::ZERO };
    fence + timing.lease().div_f64(1.0 - timing.max_drift()) + timing.poll() * 2 + timing.operation_timeout() * 4
}

/// The election `e`, and the source of its faults.
struct Election<'a> {
    world: &'a mut World,
    rng: fastrand::Rng,
    stage: Arc<Mutex<Stage>>,
    resource: Arc<Resource>,
    /// By index. The owner name stays, and the process changes.
    replicas: Vec<Replica>,
}

impl<'a> Election<'a> {
    async fn new(world: &'a mut World) -> Self {
        let (rng, resource) = (fastrand::Rng::with_seed(world.seed), Arc::new(Resource::new(world)));
        let stage = Arc::new(Mutex::new(Stage::Everything));
        let mut election = Self { world, rng, stage, resource, replicas: Vec::new() };
        for index in 0..REPLICAS {
            let replica = election.start(index).await;
            election.replicas.push(replica);
        }
        election
    }

    async fn start(&mut self, index: usize) -> Replica {
        let settings = if has_fence_record(self.world.seed) { fence_record } else { std::convert::identity };
        let mut replica = self.world.start(index, settings).await;
        let elector = Elector::builder(&replica.locks, "e").build().unwrap();
        replica.join(&elector);
        let (mut network, stage) = (NetworkFaults::new(self.rng.fork()), Arc::clone(&self.stage));
        replica.set_network(move || network.next(*stage.lock().unwrap()));
        let worker = Worker { name: replica.name.clone(), resource: Arc::clone(&self.resource), rng: self.rng.fork() };
        drop(elector.start(worker).unwrap());
        replica
    }

    /// Runs for this time with the faults of this stage, and checks exclusion throughout.
    async fn run(&mut self, stage: Stage, time: Duration) {
        *self.stage.lock().unwrap() = stage;
        let until = Instant::now() + time;
        while Instant::now() < until {
            self.world.step(50).await;
            if stage == Stage::Calm {
                continue;
            }
            let index = self.rng.usize(0..self.replicas.len());
            match self.rng.u32(0..2_400) {
                0..=3 => self.crash(index).await,
                4..=9 => self.suspend(),
                10..=21 => self.hand_off(),
                // Without a fence record there is no guarantee after a stopped clock.
                22..=31 if stage == Stage::Everything && has_fence_record(self.world.seed) => {
                    self.replicas[index].stand_still(millis(self.rng.u64(500..20_000)));
                }
                32..=45 => self.instruct(index, stage),
                46..=47 if stage == Stage::Everything => self.damage_instruction().await,
                _ => {}
            }
        }
    }

    /// Another process starts with the same owner name at once.
    async fn crash(&mut self, index: usize) {
        let next = self.start(index).await;
        let dead = std::mem::replace(&mut self.replicas[index], next);
        let elector = dead.elector().clone();
        dead.crash(60_000, async move { _ = elector.shutdown().await });
    }

    fn leader(&self) -> Option<Replica> {
        self.replicas.iter().find(|replica| replica.leads()).cloned()
    }

    fn suspend(&mut self) {
        if let Some(leader) = self.leader() {
            leader.suspend(millis(self.rng.u64(500..20_000)));
        }
    }

    fn hand_off(&self) {
        if let Some(leader) = self.leader() {
            leader.note("hands off");
            tokio::spawn(async move { leader.elector().hand_off().await });
        }
    }

    /// An operator on this machine instructs the election, and may lose patience at any moment.
    fn instruct(&mut self, index: usize, stage: Stage) {
        let operator = self.replicas[index].locks.operator("alice").wait(millis(self.rng.u64(0..20_000)));
        let nominee = format!("node-{}", self.rng.usize(0..self.replicas.len()));
        // At last, the election must not be paused.
        let what = self.rng.u32(0..if stage == Stage::Everything { 8 } else { 6 });
        let patience = millis(self.rng.u64(0..20_000));
        self.replicas[index].note(&format!("instruction {what}, perhaps for {nominee}"));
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
        let write = self.world.engine.client().update_item().table_name("locks").key("key", text("e"));
        let write = write.update_expression(format!("SET {attribute} = :damaged"));
        let write = write.expression_attribute_values(":damaged", value).condition_expression("attribute_exists(#v)");
        _ = write.expression_attribute_names("#v", "recordVersionNumber").send().await;
        self.world.invariants.journal.line("!", &format!("{attribute} is damaged"));
    }

    /// I6: a replica leads within `bound`, and then continues to lead.
    async fn settle(&mut self, bound: Duration) {
        *self.stage.lock().unwrap() = Stage::Calm;
        self.replicas[0].locks.operator("alice").resume("e").await.unwrap();
        let began = Instant::now();
        while self.leader().is_none() && began.elapsed() <= bound {
            sleep(10).await;
        }
        match self.leader() {
            None => self
                .world
                .invariants
                .report_violation(format!("there is no leader {bound:?} after the faults have stopped")),
            Some(leader) => {
                // A leader that was asked to hand off before may still be stopping.
                self.run(Stage::Calm, millis(30_000)).await;
                let terms = self.world.invariants.terms();
                let settled_leader = self.leader();
                self.run(Stage::Calm, millis(30_000)).await;
                if settled_leader.is_none() || self.leader().map(|now| now.name) != settled_leader.map(|then| then.name)
                {
                    self.world.invariants.report_violation(format!("after {} no leader stays", leader.name));
                }
                if self.world.invariants.terms() != terms {
                    self.world.invariants.report_violation("a healthy leader was deposed".to_owned());
                }
            }
        }
    }
}

async fn workload(world: &mut World) -> Writes {
    let bound = liveness_bound(world.seed);
    let mut election = Election::new(world).await;
    election.run(Stage::Everything, millis(MINUTES * 60_000)).await;
    // Delayed messages arrive, and denied requests are retried, before the liveness bound starts to count.
    election.run(Stage::Prompt, millis(60_000)).await;
    election.run(Stage::Transient, Timing::default().poll() * 10).await;
    election.settle(bound).await;
    election.resource.writes()
}

#[test]
fn random_faults_preserve_invariants() {
    let outcomes = World::run_seeds("random_faults_preserve_invariants", SEEDS, workload);
    let (mut seeds, mut all_faults, mut all_terms, mut accepted, mut rejected) = (0, 0, 0, 0, 0);
    for Outcome { seed, terms, faults, result: writes, .. } in outcomes {
        // A run without events proves nothing.
        assert!(terms >= 3 && writes.accepted >= 50 && faults >= 100, "seed {seed} is too quiet");
        (seeds, all_faults, all_terms) = (seeds + 1, all_faults + faults, all_terms + terms);
        (accepted, rejected) = (accepted + writes.accepted, rejected + writes.rejected);
    }
    if replayed_seed().is_none() {
        println!(
            "{seeds} seeds: {all_faults} faults, {all_terms} terms, {accepted} fenced writes accepted and {rejected} refused"
        );
        assert!(rejected >= seeds, "the fence must have refused some writes: {rejected}");
    }
}

#[test]
fn random_fault_seed_replays_identically() {
    let (first, second) = (World::run(3, workload), World::run(3, workload));
    let difference = first.journal.lines().zip(second.journal.lines()).find(|(one, two)| one != two);
    assert!(first.journal == second.journal, "the first difference is {difference:#?}");
    assert!(first == second && first.journal.len() > 400_000, "{} bytes", first.journal.len());
}
