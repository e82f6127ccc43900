//! Makes up the story of a seed, and checks the reports while it unfolds.

use fastrand::Rng;

use crate::checker::{CHECK_INTERVAL, Checker};
use crate::network::Network;
use crate::process::Process;

/// A story has this many rounds of trouble, each followed by a calm stretch.
const ROUNDS: usize = 2;
/// The seconds after the last repair within which all reports must have recovered.
const RECOVERY_SECONDS: u64 = 35;

/// Whether the processes have had the time to recover from the last trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Period {
    Unsettled,
    Calm,
}

/// The processes of a story, and their operator.
pub(crate) trait Cast {
    /// The processes that have not been shut down.
    fn processes(&mut self) -> Vec<&mut Process>;

    /// Lets an operator or a process do something, and returns its description.
    async fn act(&mut self, rng: &mut Rng) -> String;

    async fn check(&mut self, checker: &mut Checker, period: Period);

    /// Shuts all processes down.
    fn shut_down(&mut self);
}

/// Runs the story of `seed`. The error has the violated properties and the story.
pub(crate) async fn run(seed: u64, mut cast: impl Cast) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let mut checker = Checker::new();
    check_for(3_000, &mut cast, &mut checker, Period::Unsettled).await;

    for _ in 0..ROUNDS {
        for _ in 0..rng.u32(2..=6) {
            let event = if rng.u32(0..5) < 2 { break_network(&mut cast, &mut rng) } else { cast.act(&mut rng).await };
            checker.tell(&event);

            let longest_millis = rng.choice([500, 4_000, 15_000, 30_000]).unwrap();
            check_for(rng.u64(longest_millis / 2..longest_millis), &mut cast, &mut checker, Period::Unsettled).await;
        }

        for process in cast.processes() {
            process.set_network(Network::Working);
        }
        checker.tell("all networks work");
        check_for(RECOVERY_SECONDS * 1_000, &mut cast, &mut checker, Period::Unsettled).await;
        check_for(6_000, &mut cast, &mut checker, Period::Calm).await;
    }

    cast.shut_down();
    checker.tell("all processes are shut down");
    check_for(20_000, &mut cast, &mut checker, Period::Unsettled).await;
    checker.result()
}

/// Gives one process or all of them a failing network, and returns the description of that.
fn break_network(cast: &mut impl Cast, rng: &mut Rng) -> String {
    let network = Network::random_failure(rng);
    let mut processes = cast.processes();

    if rng.bool() {
        for process in processes {
            process.set_network(network.clone());
        }
        return format!("all networks: {network:?}");
    }

    let process = rng.choice(&mut processes).unwrap();
    process.set_network(network.clone());
    format!("network of {}: {network:?}", process.name)
}

async fn check_for(millis: u64, cast: &mut impl Cast, checker: &mut Checker, period: Period) {
    let end = tokio::time::Instant::now() + crate::support::millis(millis);
    while tokio::time::Instant::now() < end {
        tokio::time::sleep(CHECK_INTERVAL).await;
        cast.check(checker, period).await;
    }
}
