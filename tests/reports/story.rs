//! Runs a seeded random sequence of faults and actions, and meanwhile checks what the processes report about
//! themselves.

use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use crate::checker::{CHECK_INTERVAL, Checker};
use crate::network::Network;
use crate::process::Process;
use crate::support::{millis, seconds};

/// How many rounds each seed runs. A round has random events, and then none for `RECOVERY_TIME` plus `CALM_TIME`.
const ROUNDS: usize = 2;
/// How long the processes may take to report a steady state again after their networks are restored.
const RECOVERY_TIME: Duration = Duration::from_secs(35);
const CALM_TIME: Duration = Duration::from_secs(6);

/// Whether the processes must be in a steady state, because [`RECOVERY_TIME`] has passed without a fault or an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Period {
    Unsettled,
    Calm,
}

/// The system under test: the simulated processes of one election or shard group, and a simulated human operator.
pub(crate) trait System {
    /// The processes that have not been shut down.
    fn processes(&mut self) -> Vec<&mut Process>;

    /// Lets the operator or a process take a random action, and returns a description of the action.
    async fn act(&mut self, rng: &mut Rng) -> String;

    /// Checks the state that each process reports now against the other processes and the table.
    async fn check(&mut self, checker: &mut Checker, period: Period);

    /// Shuts all processes down.
    fn shut_down(&mut self);
}

/// Runs the random events that `seed` generates. The error lists the violated properties and the events.
pub(crate) async fn run(seed: u64, system: impl System) -> Result<(), String> {
    let mut story = Story { system, rng: Rng::with_seed(seed), checker: Checker::new() };
    story.check_for(seconds(3), Period::Unsettled).await;

    for _ in 0..ROUNDS {
        let events = story.rng.u32(2..=6);
        for _ in 0..events {
            story.run_random_event().await;
        }

        story.restore_networks();
        story.check_for(RECOVERY_TIME, Period::Unsettled).await;
        story.check_for(CALM_TIME, Period::Calm).await;
    }

    story.system.shut_down();
    story.checker.note("all processes are shut down");
    story.check_for(seconds(20), Period::Unsettled).await;
    story.checker.result()
}

struct Story<S> {
    system: S,
    rng: Rng,
    checker: Checker,
}

impl<S: System> Story<S> {
    /// Causes a network failure or a random action, and then calls [`System::check`] repeatedly for a random time.
    async fn run_random_event(&mut self) {
        let description = match self.rng.u32(0..5) {
            0..=1 => self.break_network(),
            _ => self.system.act(&mut self.rng).await,
        };
        self.checker.note(&description);

        let longest_millis = self.rng.choice([500, 4_000, 15_000, 30_000]).unwrap();
        let time = millis(self.rng.u64(longest_millis / 2..longest_millis));
        self.check_for(time, Period::Unsettled).await;
    }

    /// Gives one process or all processes a failing network, and returns a description of the failure.
    fn break_network(&mut self) -> String {
        let network = Network::random_failure(&mut self.rng);
        let mut processes = self.system.processes();

        let affects_all = self.rng.bool();
        if affects_all {
            for process in processes {
                process.set_network(network.clone());
            }
            return format!("all networks: {network:?}");
        }

        let process = self.rng.choice(&mut processes).unwrap();
        process.set_network(network.clone());
        format!("network of {}: {network:?}", process.name)
    }

    fn restore_networks(&mut self) {
        for process in self.system.processes() {
            process.set_network(Network::Working);
        }
        self.checker.note("all networks work");
    }

    async fn check_for(&mut self, time: Duration, period: Period) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.system.check(&mut self.checker, period).await;
        }
    }
}
