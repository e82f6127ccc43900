//! Replicas of elections and callers of locks on one table, whose networks, machines and processes fail.
//!
//! A [`World`] starts replicas, injects faults, keeps a journal and checks the [invariants](Invariants). A workload
//! decides what the leaders and holders do, and which faults happen. The workloads are in `random`, `random_ends`,
//! `random_locks` and `soak`.
//!
//! `FAULT_SEEDS=n` runs this many seeds of a random workload. `FAULT_SEED=n` runs that seed and prints its journal.

mod invariants;
mod journal;
mod locks;

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::ready;
use std::time::Duration;

use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{Elector, Embedded, LockClient, LockClientBuilder, Timing, Transition};
use futures::StreamExt;
use tokio::time::Instant;

use self::invariants::Excuse;
pub(crate) use self::invariants::{Acts, Invariants};
pub(crate) use self::locks::LockInvariants;
use crate::roles::Role;
use crate::support::{Idle, cut, key_of, simulated, sleep};

/// How long a leader's work may take to learn that a clock jump has ended its term. The lock client checks for clock
/// jumps every 250 ms.
const CLOCK_CHECK: Duration = Duration::from_millis(300);

pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) engine: Embedded,
    pub(crate) invariants: Arc<Invariants>,
    pub(crate) lock_invariants: Arc<LockInvariants>,
    /// The network of each process that was started.
    networks: Vec<Faults>,
    /// How many requests have met a fault.
    fault_count: Arc<AtomicU64>,
}

/// What has happened in a run. A seed must give the same outcome each time that it runs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome<T> {
    pub(crate) seed: u64,
    pub(crate) journal: String,
    violations: Vec<String>,
    pub(crate) terms: usize,
    pub(crate) fault_count: u64,
    /// What the workload has returned.
    pub(crate) result: T,
}

impl World {
    /// Runs a workload in a new world. Fails if an invariant was violated.
    pub(crate) fn run<T>(seed: u64, workload: impl AsyncFn(&mut Self) -> T) -> Outcome<T> {
        let outcome = simulated(seed, async |seed| {
            let mut world = Self::new(seed).await;
            let result = workload(&mut world).await;
            Outcome {
                seed,
                journal: world.invariants.journal.text(),
                violations: world.invariants.violations(),
                terms: world.invariants.terms(),
                fault_count: world.fault_count.load(Ordering::Relaxed),
                result,
            }
        });

        if replayed_seed() == Some(seed) {
            println!("{}", outcome.journal);
        }
        assert!(outcome.violations.is_empty(), "seed {seed}: {:#?}", outcome.violations);
        outcome
    }

    /// Runs the seeds that the environment asks for, or else `default_count` seeds. A failure prints the command that
    /// repeats `test` with the failed seed.
    pub(crate) fn run_seeds<T>(
        test: &str,
        default_count: u64,
        workload: impl AsyncFn(&mut Self) -> T,
    ) -> impl Iterator<Item = Outcome<T>> {
        let seeds = match replayed_seed() {
            Some(seed) => seed..=seed,
            None => 1..=number_from_environment("FAULT_SEEDS").unwrap_or(default_count),
        };

        seeds.map(move |seed| {
            let Ok(outcome) = std::panic::catch_unwind(AssertUnwindSafe(|| Self::run(seed, &workload))) else {
                let command = format!("cargo test --profile sweeps --test faults {test} -- --nocapture");
                panic!("seed {seed} has failed, as shown above. To repeat it: FAULT_SEED={seed} {command}");
            };
            outcome
        })
    }

    async fn new(seed: u64) -> Self {
        let engine = Embedded::in_memory().unwrap();
        let settings = LockClient::builder(&engine.client(), "locks").share_http_client(true);
        settings.create_table().simulated(seed).build().await.unwrap();

        let invariants = Arc::new(Invariants::new());
        let lock_invariants = Arc::new(LockInvariants::new(&engine, &invariants));
        Self { seed, engine, invariants, lock_invariants, networks: Vec::new(), fault_count: Arc::default() }
    }

    /// Starts a new process with the owner name `node-INDEX`. The process's network has no faults yet.
    pub(crate) async fn start(
        &mut self,
        index: usize,
        configure: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
    ) -> Replica {
        let network = Faults::none();
        self.networks.push(network.clone());
        let process_number = self.networks.len() as u64;
        let name = format!("node-{index}/{process_number}");

        let client = self.invariants.journal.record_responses(&name, &self.engine.client_with_faults(&network));
        let settings = LockClient::builder(&client, "locks").share_http_client(true).owner(format!("node-{index}"));
        // A client generates the versions of records from its seed, so each process needs its own seed.
        let locks = configure(settings).simulated(self.seed * 1_000 + process_number).build().await.unwrap();

        let replica = Replica {
            name,
            locks,
            electors: Vec::new(),
            network,
            stopped_until: Arc::default(),
            stalled_until: Arc::new(Mutex::new(Instant::now())),
            invariants: Arc::clone(&self.invariants),
            lock_invariants: Arc::clone(&self.lock_invariants),
            fault_count: Arc::clone(&self.fault_count),
        };
        replica.restore_network();
        replica
    }

    /// Lets `length` milliseconds pass, and checks mutual exclusion.
    pub(crate) async fn step(&self, length: u64) {
        sleep(length).await;
        self.invariants.check_exclusion();
    }

    /// Checks that the IAM policy of `role` allows all requests that the processes have sent.
    pub(crate) fn check_role(&self, role: &Role) {
        for network in &self.networks {
            role.check(network);
        }
    }
}

fn number_from_environment(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, but is {text:?}")))
}

/// The single seed that the environment asks for.
pub(crate) fn replayed_seed() -> Option<u64> {
    number_from_environment("FAULT_SEED")
}

/// One process, with its own lock client and network.
#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) name: String,
    pub(crate) locks: LockClient,
    electors: Vec<Elector>,
    network: Faults,
    /// When the replica's machine resumes after [`Replica::stand_still`].
    stopped_until: Arc<Mutex<Option<Instant>>>,
    /// When the replica's callers are polled again after [`Replica::stall`].
    stalled_until: Arc<Mutex<Instant>>,
    invariants: Arc<Invariants>,
    lock_invariants: Arc<LockInvariants>,
    fault_count: Arc<AtomicU64>,
}

impl Replica {
    /// Adds an elector to the replica, and checks the invariants for that elector from now on.
    pub(crate) fn add_elector(&mut self, elector: &Elector) {
        self.invariants.watch(&self.name, elector);
        self.electors.push(elector.clone());
    }

    /// The elector of a replica that has only one.
    pub(crate) fn elector(&self) -> &Elector {
        let [elector] = &self.electors[..] else { panic!("{} has {} electors", self.name, self.electors.len()) };
        elector
    }

    /// Calls `callback` whenever the keeper has won a term, before the task that campaigns learns of that term.
    pub(crate) fn on_each_win(&self, mut callback: impl FnMut(&Self) + Send + 'static) {
        let replica = self.clone();
        let mut transitions = self.elector().transitions();

        // The keeper publishes the transition before it replies, and the runtime polls tasks in the order of their wakes.
        tokio::spawn(async move {
            while let Some(transition) = transitions.next().await {
                if matches!(transition, Transition::Elected { .. }) {
                    callback(&replica);
                }
            }
        });
    }

    /// The names of the elections that the replica leads, according to their status.
    pub(crate) fn elections_led(&self) -> impl Iterator<Item = &str> {
        self.electors.iter().filter(|elector| elector.status().latest().is_leader()).map(Elector::name)
    }

    pub(crate) fn leads(&self) -> bool {
        self.elections_led().next().is_some()
    }

    pub(crate) fn has_wrong_clock(&self) -> bool {
        self.invariants.is_excused(&self.name, Excuse::WrongClock)
    }

    /// Writes a line about this replica into the journal.
    pub(crate) fn note(&self, what: &str) {
        self.invariants.journal.line(&self.name, what);
    }

    /// Lets `next_fault` decide what happens to each further request. Each request also triggers a check of mutual
    /// exclusion.
    pub(crate) fn set_network(&self, mut next_fault: impl FnMut(&Call) -> Fault + Send + 'static) {
        let Self { name, stopped_until, invariants, lock_invariants, fault_count, .. } = self.clone();
        self.network.set(move |call: &Call| {
            // While `stand_still` simulates a hypervisor pause, no request leaves the machine.
            let stands_still = stopped_until.lock().unwrap().is_some_and(|until| Instant::now() < until);
            let fault = if stands_still { Fault::LoseRequest } else { next_fault(call) };
            if fault != Fault::Deliver {
                fault_count.fetch_add(1, Ordering::Relaxed);
            }
            invariants.journal.call(&name, call, &fault);

            let key = key_of(call);
            lock_invariants.on_request(&name, &key, call, &fault);

            // The key is the election's name. Auxiliary records add a suffix to that name, such as `#terms`.
            let election = key.split('#').next().unwrap_or_default();
            invariants.check_exclusion_in(election);
            fault
        });
    }

    pub(crate) fn restore_network(&self) {
        self.set_network(|_| Fault::Deliver);
    }

    /// Simulates a crash by cutting the process off from the store for good. The process's terms last until their
    /// leases expire, and are checked for overlap until then. `shutdown` frees its tasks after `linger` milliseconds.
    pub(crate) fn crash(&self, linger: u64, shutdown: impl Future<Output = ()> + Send + 'static) {
        self.note("crashes");
        cut(&self.network);
        tokio::spawn(async move {
            sleep(linger).await;
            shutdown.await;
        });
    }

    /// Returns a future that polls `caller`, except while the replica is [stalled](Self::stall).
    pub(crate) fn stallable<F: Future>(&self, caller: F) -> impl Future<Output = F::Output> + use<F> {
        let stalled_until = Arc::clone(&self.stalled_until);
        async move {
            let mut caller = pin!(caller);
            let mut end_of_stall = pin!(tokio::time::sleep(Duration::ZERO));

            std::future::poll_fn(|context| {
                let until = *stalled_until.lock().unwrap();
                if Instant::now() < until {
                    end_of_stall.as_mut().reset(until);
                    ready!(end_of_stall.as_mut().poll(context));
                }
                caller.as_mut().poll(context)
            })
            .await
        }
    }

    /// Stops polling the replica's [stallable](Self::stallable) futures for 1 to 20 s, as a blocked runtime does. The
    /// keeper continues, so it may win and lose leases meanwhile.
    pub(crate) fn stall(&self, rng: &mut fastrand::Rng) {
        let time = Duration::from_millis(rng.u64(1_000..=20_000));
        self.note(&format!("stalls for {time:?}"));

        let mut stalled_until = self.stalled_until.lock().unwrap();
        *stalled_until = (Instant::now() + time).max(*stalled_until);
        self.invariants.excuse(&self.name, Excuse::Suspended, *stalled_until + CLOCK_CHECK);
    }

    /// Suspends the replica's machine. Use this only on a leader: the simulation advances only this client's clock, so
    /// a follower would see the leader's lease expire early.
    pub(crate) fn suspend(&self, time: Duration) {
        self.note(&format!("is suspended for {time:?}"));
        self.invariants.excuse(&self.name, Excuse::Suspended, Instant::now() + CLOCK_CHECK);
        self.locks.suspend(time);
    }

    /// Stops the machine together with its clock, as a hypervisor can. No software on the machine can notice that.
    pub(crate) fn stand_still(&self, time: Duration) {
        self.note(&format!("stands still for {time:?}"));

        // If the machine is already paused, `time` extends that pause.
        let mut stopped_until = self.stopped_until.lock().unwrap();
        let now = Instant::now();
        let until = stopped_until.unwrap_or(now).max(now) + time;
        *stopped_until = Some(until);

        self.invariants.excuse(&self.name, Excuse::WrongClock, until + Timing::default().validity());
        self.locks.stand_still(time);
    }

    /// Sets the machine's clock back. The lock client notices the jump within [`CLOCK_CHECK`].
    pub(crate) fn set_clock_back(&self, time: Duration) {
        self.note(&format!("has its clock set back by {time:?}"));
        self.invariants.excuse(&self.name, Excuse::WrongClock, Instant::now() + CLOCK_CHECK);
        self.locks.set_clock_back(time);
    }
}

/// Tests that [`Invariants`] detects a split brain. The leader's clock stops, so the leader continues beside its
/// successor. The test does not tell `Invariants` to tolerate the stopped clock, so the overlap must be reported.
#[test]
#[should_panic(expected = "act in e at the same time")]
fn two_leaders_are_found() {
    World::run(1, async |world| {
        let mut replicas = Vec::new();
        for index in 0..2 {
            let mut replica = world.start(index, |settings| settings).await;
            replica.add_elector(&Elector::builder(&replica.locks, "e").build().unwrap());
            drop(replica.elector().start(Idle).unwrap());
            replicas.push(replica);
            world.step(1_000).await;
        }

        replicas[0].set_network(|_| Fault::LoseRequest);
        replicas[0].locks.stand_still(Duration::from_secs(60));
        world.step(20_000).await;
    });
}
