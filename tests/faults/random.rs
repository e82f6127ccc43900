//! Injects random faults into three replicas for four minutes per seed. Each leader writes to a resource that uses
//! fencing to reject deposed leaders.

mod network;
mod worker;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Elector, Timing};
use futures::FutureExt;
use tokio::time::Instant;

use self::network::{NetworkFaults, Stage};
use self::worker::{Resource, Worker, Writes};
use crate::checks::{assert_in_range, case};
use crate::fixture::fence_record;
use crate::support::{millis, number, seconds, sleep, text};
use crate::world::{Outcome, Replica, World, replayed_seed};

const REPLICAS: usize = 3;
const SEEDS: u64 = 2;

/// Half of the seeds use a fence record.
fn has_fence_record(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

/// The time within which a replica must lead after the last fault (I6). The bound omits the extra time that candidates
/// wait for another lock library's lease, because all replicas use this crate.
fn liveness_bound(seed: u64) -> Duration {
    let timing = Timing::default();
    let lease_on_slow_clock = timing.lease().div_f64(1.0 - timing.max_drift());
    let poll_and_longest_backoff = timing.poll() * 2;
    let bound = lease_on_slow_clock + poll_and_longest_backoff + timing.operation_timeout() * 4;
    if !has_fence_record(seed) {
        return bound;
    }

    // With a fence record, a candidate also has to read and write that record, and backs off if the write fails.
    bound + timing.operation_timeout() * 2 + timing.poll() * 10
}

/// What an operator asks of the election.
#[derive(Debug, Clone, Copy)]
enum Instruction {
    Transfer,
    HandOff,
    Resign,
    Resume,
    Pause,
    PauseAfterTerm,
}

impl Instruction {
    fn random(rng: &mut fastrand::Rng, stage: Stage) -> Self {
        // The stages that run after `Stage::Everything` never pause the election, because it must have a leader at the
        // end of the test.
        let choices = if stage == Stage::Everything { 0..11 } else { 0..9 };
        match rng.u32(choices) {
            0..=2 => Self::Transfer,
            3 => Self::HandOff,
            4 => Self::Resign,
            // Resumes outnumber pauses, so that no seed spends most of its time without a leader.
            5..=8 => Self::Resume,
            9 => Self::Pause,
            _ => Self::PauseAfterTerm,
        }
    }
}

/// The election `e`, and the source of its faults.
struct Election<'a> {
    world: &'a mut World,
    rng: fastrand::Rng,
    stage: Arc<Mutex<Stage>>,
    resource: Arc<Resource>,
    /// The running process of each owner name. After a crash, a new process takes the same index.
    replicas: Vec<Replica>,
}

impl<'a> Election<'a> {
    async fn new(world: &'a mut World) -> Self {
        let rng = fastrand::Rng::with_seed(world.seed);
        let resource = Arc::new(Resource::new(world));
        let stage = Arc::new(Mutex::new(Stage::Everything));

        let mut election = Self { world, rng, stage, resource, replicas: Vec::new() };
        for index in 0..REPLICAS {
            let replica = election.start_replica(index).await;
            election.replicas.push(replica);
        }
        election
    }

    async fn start_replica(&mut self, index: usize) -> Replica {
        let configure = if has_fence_record(self.world.seed) { fence_record } else { std::convert::identity };
        let mut replica = self.world.start(index, configure).await;
        let elector = Elector::builder(&replica.locks, "e").build().unwrap();
        replica.add_elector(&elector);

        let mut network = NetworkFaults::new(self.rng.fork());
        let stage = Arc::clone(&self.stage);
        replica.set_network(move |_| network.next(*stage.lock().unwrap()));
        self.disturb_some_wins(&replica);

        // The elector spawns the task of a service itself, so a stall only affects the replicas that use `run`.
        let mut worker =
            Worker { name: replica.name.clone(), resource: Arc::clone(&self.resource), rng: self.rng.fork() };
        if self.rng.bool() {
            drop(elector.start(worker).unwrap());
        } else {
            let work = move |leadership| worker.fork().run(leadership).boxed();
            tokio::spawn(replica.stallable(async move { elector.run(work).await }));
        }
        replica
    }

    /// Stalls or suspends the replica after some of its wins, before the work of that term can begin.
    fn disturb_some_wins(&mut self, replica: &Replica) {
        let stage = Arc::clone(&self.stage);
        let mut rng = self.rng.fork();

        replica.on_each_win(move |replica| {
            if *stage.lock().unwrap() != Stage::Everything {
                return;
            }
            match rng.u8(..6) {
                0 => replica.stall(&mut rng),
                // The machine resumes around the deadline of the term.
                1 => replica.suspend(millis(rng.u64(7_000..11_000))),
                _ => {}
            }
        });
    }

    /// Runs for `time` with the faults of `stage`, and checks mutual exclusion throughout.
    async fn run(&mut self, stage: Stage, time: Duration) {
        *self.stage.lock().unwrap() = stage;
        let until = Instant::now() + time;
        while Instant::now() < until {
            self.world.step(50).await;
            if stage != Stage::Calm {
                self.disturb(stage).await;
            }
        }
    }

    /// Causes a random event in about one of 50 calls.
    async fn disturb(&mut self, stage: Stage) {
        let index = self.rng.usize(0..REPLICAS);
        match self.rng.u32(0..2_400) {
            0..=3 => self.crash_and_restart(index).await,
            4..=9 => self.suspend_leader(),
            10..=21 => self.hand_off(),
            // Freezes a machine together with its clock. Only seeds with a fence record get this fault, because the
            // library guarantees nothing for it otherwise.
            22..=31 if stage == Stage::Everything && has_fence_record(self.world.seed) => {
                self.replicas[index].stand_still(millis(self.rng.u64(500..20_000)));
            }
            32..=45 => self.instruct(index, stage),
            46..=47 if stage == Stage::Everything => self.damage_instruction().await,
            48..=51 if stage == Stage::Everything => self.replicas[index].stall(&mut self.rng),
            _ => {}
        }
    }

    /// Crashes a replica, and immediately starts another process with the same owner name.
    async fn crash_and_restart(&mut self, index: usize) {
        let replacement = self.start_replica(index).await;
        let crashed = std::mem::replace(&mut self.replicas[index], replacement);

        let elector = crashed.elector().clone();
        crashed.crash(60_000, async move { _ = elector.shutdown().await });
    }

    fn leader(&self) -> Option<Replica> {
        self.replicas.iter().find(|replica| replica.leads()).cloned()
    }

    fn leader_name(&self) -> Option<String> {
        self.leader().map(|leader| leader.name)
    }

    fn suspend_leader(&mut self) {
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

    /// An operator on the machine of this replica sends a random instruction, and cancels the call at a random moment.
    fn instruct(&mut self, index: usize, stage: Stage) {
        let operator = self.replicas[index].locks.operator("alice").wait(millis(self.rng.u64(0..20_000)));
        let nominee = format!("node-{}", self.rng.usize(0..REPLICAS));
        let instruction = Instruction::random(&mut self.rng, stage);
        let cancel_after = millis(self.rng.u64(0..20_000));
        self.replicas[index].note(&format!("instructs {instruction:?}; the nominee of a transfer is {nominee}"));

        tokio::spawn(tokio::time::timeout(cancel_after, async move {
            match instruction {
                Instruction::Transfer => operator.transfer("e", nominee).await.map(drop),
                Instruction::HandOff => operator.hand_off("e").await.map(drop),
                Instruction::Resign => operator.resign("e").await.map(drop),
                Instruction::Resume => operator.resume("e").await.map(drop),
                Instruction::Pause => operator.pause("e").await.map(drop),
                Instruction::PauseAfterTerm => operator.pause_after_term("e").await.map(drop),
            }
        }));
    }

    /// Writes an invalid value into one of the attributes that store an operator's instructions, as a manual edit of
    /// the record might. Candidates act on the presence of such an attribute, whatever its value is.
    async fn damage_instruction(&mut self) {
        let attributes = ["stepDownRequest", "nomination", "electionPause", "pauseCount"];
        let attribute = attributes[self.rng.usize(0..attributes.len())];
        let nomination_without_id = AttributeValue::M([("candidate".to_owned(), text("node-1"))].into());
        let values = [AttributeValue::Bool(false), number(0), text("x"), nomination_without_id];
        let value = values[self.rng.usize(0..values.len())].clone();

        let update = self.world.engine.client().update_item().table_name("locks").key("key", text("e"));
        let update = update
            .update_expression(format!("SET {attribute} = :damaged"))
            .expression_attribute_values(":damaged", value)
            .condition_expression("attribute_exists(#v)")
            .expression_attribute_names("#v", "recordVersionNumber");
        // The condition fails if no replica has written the record yet.
        _ = update.send().await;
        self.world.invariants.journal.line("!", &format!("{attribute} is damaged"));
    }

    /// Ends all faults and resumes the election. Checks that a replica leads within `bound`, and that the leadership
    /// then becomes stable (I6).
    async fn check_liveness(&mut self, bound: Duration) {
        let invariants = Arc::clone(&self.world.invariants);
        *self.stage.lock().unwrap() = Stage::Calm;
        self.replicas[0].locks.operator("alice").resume("e").await.unwrap();

        let start = Instant::now();
        while self.leader().is_none() && start.elapsed() <= bound {
            sleep(10).await;
        }
        if self.leader().is_none() {
            invariants.report_violation(format!("there is no leader {bound:?} after the faults have stopped"));
            return;
        }

        // This first leader may still follow an earlier instruction to hand off.
        self.run(Stage::Calm, seconds(30)).await;
        let settled_terms = invariants.terms();
        let settled_leader = self.leader_name();
        self.run(Stage::Calm, seconds(30)).await;

        let last_leader = self.leader_name();
        if settled_leader.is_none() || last_leader != settled_leader {
            invariants.report_violation(format!("no leader stays: {settled_leader:?}, and then {last_leader:?}"));
        }
        if invariants.terms() != settled_terms {
            invariants.report_violation("a healthy leader was deposed".to_owned());
        }
    }
}

async fn workload(world: &mut World) -> Writes {
    let bound = liveness_bound(world.seed);
    let mut election = Election::new(world).await;

    election.run(Stage::Everything, seconds(4 * 60)).await;
    // These two stages let delayed messages arrive and denied requests be retried, before the liveness check begins.
    election.run(Stage::Prompt, seconds(60)).await;
    election.run(Stage::Transient, Timing::default().poll() * 10).await;

    election.check_liveness(bound).await;
    election.resource.writes()
}

#[test]
fn random_faults_preserve_invariants() {
    #[derive(Debug, Default)]
    struct Totals {
        seeds: u64,
        faults: u64,
        terms: usize,
        accepted_writes: usize,
        rejected_writes: u64,
    }

    let mut totals = Totals::default();
    for outcome in World::run_seeds("random_faults_preserve_invariants", SEEDS, workload) {
        let Outcome { seed, terms, fault_count, result: writes, .. } = outcome;
        let _case = case!(seed);

        // A run with few events would prove nothing.
        assert_in_range("the terms", terms, 3..);
        assert_in_range("the accepted writes", writes.accepted, 50..);
        assert_in_range("the faults", fault_count, 100..);

        totals.seeds += 1;
        totals.faults += fault_count;
        totals.terms += terms;
        totals.accepted_writes += writes.accepted;
        totals.rejected_writes += writes.rejected;
    }

    if replayed_seed().is_none() {
        println!("{totals:?}");
        assert_in_range("the writes that the fence has rejected", totals.rejected_writes, totals.seeds..);
    }
}

#[test]
fn random_fault_seed_replays_identically() {
    let first = World::run(3, workload);
    let second = World::run(3, workload);

    // `assert_eq!` would print both journals, which are too long to read.
    let difference = first.journal.lines().zip(second.journal.lines()).find(|(one, two)| one != two);
    assert!(first.journal == second.journal, "the first difference is {difference:#?}");
    assert!(first == second, "the journals are equal, but the counts differ");
    assert_in_range("the bytes of the journal", first.journal.len(), 400_001..);
}
