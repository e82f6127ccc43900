//! The lock clients to compare, and how to start a process for each.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use dynamo_elector_rig::peer::{JAVA_BUILD, java_jar};

use crate::network::Table;
use crate::scenario::Scenario::{
    self, Batches, Contention, Cost, Crowds, Cut, Dead, Growth, Holds, Ladder, Loops, Loss, Many, Overload, Slow,
};

/// The table of all clients but dynamodb-lease.
pub(crate) const LOCKS: Table = Table { name: "locks", expiry_attribute: None };
/// The table of dynamodb-lease, which requires a time to live.
pub(crate) const LEASES: Table = Table { name: "leases", expiry_attribute: Some("lease_expiry") };

/// Which default setting of the lock client the benchmark overrides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tuning {
    /// The client keeps all its defaults.
    Default,
    /// The SDK's attempt timeout is a tenth of the lease, because dynamo-elector sends another attempt after that time.
    Timeouts,
    /// A waiting client reads the record with this period.
    Poll(Duration),
}

/// A lock client with its settings. Each kind has a column in the report.
#[derive(Debug, Clone)]
pub(crate) struct Kind {
    pub(crate) name: String,
    /// The executable that runs the client, followed by its arguments.
    pub(crate) command: Vec<String>,
    pub(crate) table: String,
    pub(crate) tuning: Tuning,
    /// Whether the client is dynamo-elector, for which some scenarios have more repetitions.
    pub(crate) is_this_crate: bool,
    /// The scenarios that the client runs. An empty list stands for all scenarios.
    only: &'static [Scenario],
    /// The scenarios that the client skips, because another `Kind` measures them for the same library.
    without: &'static [Scenario],
    /// `None` if the client's executable needs no separate build.
    build: Option<Build>,
}

/// The executable of a third-party client, which the user must build before running the benchmark.
#[derive(Debug, Clone)]
struct Build {
    file: PathBuf,
    instructions: &'static str,
}

/// The Cargo profile of this program, which is the name of the program's folder.
pub(crate) fn profile() -> anyhow::Result<String> {
    let program = std::env::current_exe()?;
    Ok(program.parent().and_then(Path::file_name).unwrap_or_default().display().to_string())
}

impl Kind {
    /// All clients to compare: dynamo-elector as an elector and as a lock, the third-party clients, and any client that
    /// the environment variable `BENCH_PEER` adds as `name=command`.
    pub(crate) fn all() -> anyhow::Result<Vec<Self>> {
        // The elector skips the scenarios in which workers take turns, because those apply only to locks. Electors and
        // locks renew their leases with the same code, so each scenario that measures processor time runs with only one
        // of the two.
        let elector = Self {
            without: &[Loops, Crowds, Contention, Overload, Holds, Batches, Many, Ladder],
            ..Self::this_crate("elector")?
        };
        let lock = Self { without: &[Growth], ..Self::this_crate("lock")? };
        // With this poll interval, the handoff after a long hold is as fast as with the other clients' defaults.
        let refreshing_lock = lock.tuned("refresh_every", Tuning::Poll(Duration::from_millis(800)), &[Holds]);

        let mut kinds = vec![elector, lock, refreshing_lock];
        kinds.extend(Self::java_client().variants());
        kinds.extend(Self::dynamodb_lease()?.variants());

        if let Ok(text) = std::env::var("BENCH_PEER") {
            let (name, command) = text.split_once('=').context("BENCH_PEER is name=command")?;
            kinds.push(Self::new(name, command.split_whitespace().map(str::to_owned).collect()));
        }
        Ok(kinds)
    }

    fn new(name: &str, command: Vec<String>) -> Self {
        Self {
            name: name.into(),
            command,
            table: LOCKS.name.into(),
            tuning: Tuning::Default,
            is_this_crate: false,
            only: &[],
            without: &[],
            build: None,
        }
    }

    fn this_crate(layer: &str) -> anyhow::Result<Self> {
        let program = std::env::current_exe()?.display().to_string();
        let command = vec![program, "driver".into(), layer.into()];
        Ok(Self { is_this_crate: true, ..Self::new(layer, command) })
    }

    fn java_client() -> Self {
        let jar = java_jar();
        let command = vec!["java".into(), "-jar".into(), jar.display().to_string(), "comparison".into()];
        let build = Build { file: jar, instructions: JAVA_BUILD };
        Self { build: Some(build), ..Self::new("dynamodb-lock-client", command) }
    }

    /// The crate dynamodb-lease. The executable that wraps it is built with the same Cargo profile as this program.
    fn dynamodb_lease() -> anyhow::Result<Self> {
        let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers/dynamodb-lease/target");
        let driver = target.join(profile()?).join("comparison-peer-dynamodb-lease");
        let command = vec![driver.display().to_string()];

        let instructions = "cargo build in benches/comparison/peers/dynamodb-lease, with the profile of this program";
        let build = Build { file: driver, instructions };
        Ok(Self { table: LEASES.name.into(), build: Some(build), ..Self::new("dynamodb-lease", command) })
    }

    /// The client with its defaults, and with other settings in the scenarios where those settings matter.
    fn variants(self) -> [Self; 3] {
        let timeouts = self.tuned("timeouts", Tuning::Timeouts, &[Loss, Slow, Dead, Cut]);
        let short_poll =
            self.tuned("short poll", Tuning::Poll(Duration::from_millis(50)), &[Contention, Overload, Batches, Cost]);
        [self, timeouts, short_poll]
    }

    fn tuned(&self, suffix: &str, tuning: Tuning, only: &'static [Scenario]) -> Self {
        Self { name: format!("{} + {suffix}", self.name), tuning, only, ..self.clone() }
    }

    pub(crate) fn is_other_client_with_defaults(&self) -> bool {
        !self.is_this_crate && self.tuning == Tuning::Default
    }

    pub(crate) fn runs(&self, scenario: Scenario) -> bool {
        (self.only.is_empty() || self.only.contains(&scenario)) && !self.without.contains(&scenario)
    }

    /// The instructions for building the client's executable, if that file is missing.
    pub(crate) fn missing_build(&self) -> Option<&'static str> {
        self.build.as_ref().filter(|build| !build.file.exists()).map(|build| build.instructions)
    }
}
