//! The faults of a run, drawn from a seed.

use std::time::Duration;

use dynamo_elector::Timing;
use dynamo_elector_rig::server::{Faults, Resets};
use fastrand::Rng;

use super::journal::Process;

/// The share of faults that follow the previous fault within 2 s, while the previous fault may still last.
const OVERLAPPING_SHARE: f64 = 0.25;
/// The share of faults that hit the leader. The other faults hit a random replica.
const LEADER_SHARE: f64 = 0.8;

/// [`Kind::description`] says what each fault does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    Kill,
    Terminate,
    Stop,
    StopTwoLeases,
    Disconnect,
    LoseRequests,
    LoseResponses,
    HalfOpen,
    Slow,
    ResetStorm,
    ResetRequests,
    Starve,
    /// Random runs never draw this fault, which has a test of its own.
    StopAndReplace,
}

impl Kind {
    /// The kinds of random faults, each with its probability in percent.
    pub(crate) const PERCENTAGES: [(Self, u32); 12] = [
        (Self::Kill, 24),
        (Self::Terminate, 11),
        (Self::Stop, 12),
        (Self::StopTwoLeases, 12),
        (Self::Disconnect, 9),
        (Self::LoseRequests, 6),
        (Self::LoseResponses, 6),
        (Self::HalfOpen, 5),
        (Self::Slow, 6),
        (Self::ResetStorm, 3),
        (Self::ResetRequests, 3),
        (Self::Starve, 3),
    ];

    fn draw(rng: &mut Rng) -> Self {
        let total = Self::PERCENTAGES.iter().map(|(_, percentage)| percentage).sum();
        let mut number = rng.u32(0..total);
        for (kind, percentage) in Self::PERCENTAGES {
            if number < percentage {
                return kind;
            }
            number -= percentage;
        }
        unreachable!("the number is below the total")
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Kill => "killed (SIGKILL), restarted with the same owner name",
            Self::Terminate => "terminated (SIGTERM), restarted with the same owner name",
            Self::Stop => "stopped (SIGSTOP) for 0.3 to 2.5 leases, continued",
            Self::StopTwoLeases => "stopped (SIGSTOP) for 2 leases, continued",
            Self::Disconnect => "cut off: connections reset, new ones too",
            Self::LoseRequests => "requests lost, connections open",
            Self::LoseResponses => "requests delivered, responses lost",
            Self::HalfOpen => "requests and responses lost, connections open",
            Self::Slow => "slow: 50 to 1500 ms each way, or a few bytes at a time",
            Self::ResetStorm => "each connection reset within 300 ms",
            Self::ResetRequests => "connections reset in a request, or before its response",
            Self::Starve => "processors taken by busy processes",
            Self::StopAndReplace => "stopped (SIGSTOP), and continued beside its successor with the same owner name",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Plan {
    pub(crate) kind: Kind,
    /// The time since the previous fault, or since the start.
    pub(crate) after: Duration,
    /// How long the fault lasts. If the fault ends a process, this is the time until the restart.
    pub(crate) duration: Duration,
    pub(crate) hits_leader: bool,
    /// The replica that the fault hits if `hits_leader` is false, or if there is no leader.
    pub(crate) replica: usize,
    /// What happens to the network of the replica.
    pub(crate) network: Faults,
    /// Only [`Kind::Starve`] starts busy processes.
    pub(crate) busy_processes_per_processor: usize,
}

impl Plan {
    /// A fault of the leader. The caller sets `after` and `duration`.
    pub(crate) fn at_leader(kind: Kind) -> Self {
        let resets = if kind == Kind::Disconnect { Resets::AtOnce } else { Resets::Never };
        Self {
            kind,
            after: Duration::ZERO,
            duration: Duration::ZERO,
            hits_leader: true,
            replica: 0,
            network: Faults { resets, ..Faults::default() },
            busy_processes_per_processor: 0,
        }
    }

    /// Draws a fault that lasts at most 7.5 s. Most faults begin 8 to 16 s after the previous fault.
    pub(crate) fn draw(rng: &mut Rng, replicas: usize) -> Self {
        let kind = Kind::draw(rng);

        let lease = Timing::aggressive().lease();
        let fraction = rng.f64();
        let duration = match kind {
            Kind::Kill | Kind::Terminate => Duration::from_secs(2).mul_f64(fraction),
            Kind::StopTwoLeases => lease * 2,
            Kind::Starve => Duration::from_secs(2) + Duration::from_secs(4).mul_f64(fraction),
            _ => lease.mul_f64(0.3 + 2.2 * fraction),
        };

        let delay = Duration::from_millis(rng.u64(50..1500));
        let healthy = Faults::default();
        let network = match kind {
            Kind::Disconnect => Faults { resets: Resets::AtOnce, ..healthy },
            Kind::LoseRequests => Faults { request_loss: 1.0, ..healthy },
            Kind::LoseResponses => Faults { response_loss: 1.0, ..healthy },
            Kind::HalfOpen => Faults { cut: true, ..healthy },
            Kind::Slow => Faults { request_delay: delay, response_delay: delay, trickles: rng.bool(), ..healthy },
            Kind::ResetStorm => Faults { resets: Resets::Within(Duration::from_millis(300)), ..healthy },
            Kind::ResetRequests => Faults { resets: Resets::InRequests, ..healthy },
            _ => healthy,
        };

        let after_ms = if rng.f64() < OVERLAPPING_SHARE { rng.u64(200..2_000) } else { rng.u64(8_000..16_000) };
        Self {
            kind,
            after: Duration::from_millis(after_ms),
            duration,
            hits_leader: rng.f64() < LEADER_SHARE,
            replica: rng.usize(0..replicas),
            network,
            busy_processes_per_processor: rng.usize(1..=3),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct InjectedFault {
    pub(crate) kind: Kind,
    /// The process that the fault hit, or `None` if the fault affects all replicas.
    pub(crate) process: Option<Process>,
    /// The fencing token of the process's term, if the process led at that moment.
    pub(crate) term: Option<u64>,
    pub(crate) at: u64,
    /// When the fault ended. If the fault ended a process, this is the time of the restart.
    pub(crate) until: Option<u64>,
}
