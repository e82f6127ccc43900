//! Processes with different timings compete for locks with data, while requests fail, callers give up, runtimes stall and
//! processes crash. Another process reads the records. [`LockInvariants`] lists what must hold.

mod caller;
mod network;
mod workload;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::Timing;
use fastrand::Rng;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::caller::Caller;
use self::network::{CallerNetwork, ReaderNetwork};
use self::workload::{Counts, KEYS, Workload};
use crate::checks::{assert_in_range, case};
use crate::support::{millis, sleep};
use crate::world::{LockInvariants, Outcome, Replica, World};

const SEEDS: u64 = 1;
const PROCESSES: usize = 4;
const CALLERS_PER_PROCESS: usize = 2;
const RUN_TIME: Duration = Duration::from_secs(60);

/// The timing of the process with this index. The first two send a further write before the last one counts as missed.
fn timing(index: usize) -> Timing {
    match index {
        0 => Timing::aggressive(),
        1 => Timing::aggressive().to_builder().heartbeat(millis(600)).build().unwrap(),
        2 => Timing::fast(),
        _ => Timing::default(),
    }
}

/// A process with its callers, which end when this is dropped.
struct Process {
    replica: Replica,
    callers: JoinSet<()>,
}

impl Process {
    /// Fails if a caller has panicked, which is the only way in which it can end.
    fn check_callers(&mut self) {
        let result = self.callers.try_join_next();
        assert!(result.is_none(), "a caller of {} has ended: {result:?}", self.replica.name);
    }
}

/// The source of the processes of a run.
struct Fleet<'a> {
    world: &'a mut World,
    workload: Workload,
    counts: Arc<Mutex<Counts>>,
    rng: Rng,
}

impl Fleet<'_> {
    async fn start_process(&mut self, index: usize) -> Process {
        let workload = self.workload;
        let replica = self.world.start(index, |settings| workload.configure(settings).timing(timing(index))).await;
        let mut network = CallerNetwork::new(self.rng.fork(), timing(index));
        replica.set_network(move |call| network.next(call));

        let mut callers = JoinSet::new();
        for _ in 0..CALLERS_PER_PROCESS {
            let caller = Caller {
                replica: replica.clone(),
                workload,
                invariants: Arc::clone(&self.world.lock_invariants),
                counts: Arc::clone(&self.counts),
                rng: self.rng.fork(),
            };
            callers.spawn(replica.stallable(caller.run()));
        }
        Process { replica, callers }
    }

    /// Starts the process that reads. It has the default timing, so it waits for a response for longer than the leases
    /// of most holders last.
    async fn start_reader(&mut self) {
        let replica = self.world.start(PROCESSES, |settings| settings).await;
        let mut network = ReaderNetwork::new(self.rng.fork());
        replica.set_network(move |call| network.next(call));

        for _ in 0..self.workload.readers() {
            let invariants = Arc::clone(&self.world.lock_invariants);
            tokio::spawn(read_repeatedly(replica.clone(), invariants, Arc::clone(&self.counts), self.rng.fork()));
        }
    }

    /// Crashes a process, so that its locks are never released, and starts another one with the same owner name.
    async fn crash_and_restart(&mut self, processes: &mut [Process], index: usize) {
        let replacement = self.start_process(index).await;
        let mut crashed = std::mem::replace(&mut processes[index], replacement);
        crashed.check_callers();

        let locks = crashed.replica.locks.clone();
        crashed.replica.crash(1, async move { locks.fail_keeper() });
    }
}

/// Reads the record of a random held lock a few times, and then chooses another lock.
async fn read_repeatedly(replica: Replica, invariants: Arc<LockInvariants>, counts: Arc<Mutex<Counts>>, mut rng: Rng) {
    loop {
        sleep(rng.u64(1..200)).await;
        let key = KEYS[rng.usize(..KEYS.len())];

        for _ in 0..rng.u8(2..5) {
            if invariants.valid_lock(key).is_none() {
                break;
            }
            if invariants.check_expiry(&replica.name, &replica.locks, key).await {
                counts.lock().unwrap().reads_of_valid_locks += 1;
            }
            sleep(rng.u64(1..200)).await;
        }
    }
}

async fn run(world: &mut World, workload: Workload) -> Counts {
    let rng = Rng::with_seed(world.seed);
    let mut fleet = Fleet { world, workload, counts: Arc::default(), rng };
    let mut processes = Vec::new();
    for index in 0..PROCESSES {
        processes.push(fleet.start_process(index).await);
    }
    fleet.start_reader().await;

    let start = Instant::now();
    while start.elapsed() < RUN_TIME {
        fleet.world.step(100).await;
        let index = fleet.rng.usize(..PROCESSES);
        match fleet.rng.u16(..600) {
            0..2 => fleet.crash_and_restart(&mut processes, index).await,
            2..5 => processes[index].replica.stall(&mut fleet.rng),
            _ => {}
        }
    }

    for key in KEYS {
        fleet.world.lock_invariants.check_checkpoint(key);
    }
    for process in &mut processes {
        process.check_callers();
    }
    *fleet.counts.lock().unwrap()
}

fn check_seeds(test: &str, workload: Workload) {
    for outcome in World::run_seeds(test, SEEDS, async |world| run(world, workload).await) {
        let Outcome { seed, fault_count, result: counts, .. } = outcome;
        let _case = case!(seed);
        println!("{counts:?}");

        // A run with few events would prove nothing.
        assert_in_range("the locks", counts.locks, 10..);
        assert_in_range("the failed acquisitions", counts.failed_acquisitions, 3..);
        assert_in_range("the heartbeats", counts.heartbeats, 10..);
        assert_in_range("the reads of valid locks", counts.reads_of_valid_locks, 1..);
        assert_in_range("the faults", fault_count, 200..);
    }
}

#[test]
fn random_faults_preserve_lock_invariants_with_data() {
    check_seeds("random_faults_preserve_lock_invariants_with_data", Workload::Data);
}

#[test]
fn random_faults_preserve_lock_invariants_with_deletion() {
    check_seeds("random_faults_preserve_lock_invariants_with_deletion", Workload::DeleteOnRelease);
}

#[test]
fn random_faults_preserve_lock_invariants_with_requested_heartbeats() {
    check_seeds("random_faults_preserve_lock_invariants_with_requested_heartbeats", Workload::RequestedHeartbeats);
}

#[test]
fn lock_seed_replays_identically() {
    let workload = async |world: &mut World| run(world, Workload::DeleteOnRelease).await;
    let first = World::run(3, workload);
    let second = World::run(3, workload);

    // `assert_eq!` would print both journals, which are too long to read.
    let difference = first.journal.lines().zip(second.journal.lines()).find(|(one, two)| one != two);
    assert!(first == second, "the first difference of the journals is {difference:#?}");
}
