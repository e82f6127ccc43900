//! What elections cost: requests and capacity units, for `docs/capacity.md`. `tests/behaviour/store/cost_model.rs` includes
//! this file, and compares the formulas with counted requests.

use std::time::Duration;

use super::{MOST_PAUSE, Timing};

/// A month, as AWS counts it: 730 hours.
const MONTH: Duration = Duration::from_secs(730 * 60 * 60);
/// A follower's extra reads per heartbeat. A follower times its reads to come just after the leader's heartbeats, so some
/// reads come too early and must be repeated.
const EARLY_READS_PER_HEARTBEAT: f64 = 0.1;
/// A follower's extra reads at a change of leader. It reads more often until the old leader has released the record, and
/// while it learns when the new leader sends its heartbeats.
const EXTRA_READS_PER_CHANGE: f64 = 5.5;
/// The most write units that one write to the history of terms costs.
const HISTORY_WRITE_UNITS: f64 = 4.0;
/// For this many heartbeats of a new leader, followers read once per poll interval, before they begin to time their reads.
const POLLED_HEARTBEATS: f64 = 2.0;

/// Elections of one kind: how many there are, how many candidates each has, and how often leadership moves.
///
/// For each election, with `N` candidates, lease `L`, heartbeat `H` and poll `P`:
///
/// | when | writes | eventually consistent reads |
/// | --- | --- | --- |
/// | each second | `1 / H` | `(N - 1) l` |
/// | at a handoff | `N + 3/2` | `(N - 1) s + 1` |
/// | at a crash | `N + 1/2 - L/H` | `(N - 1) (s + (L - H) (1/P - l)) + 1` |
///
/// - `l = (⌈H / max(5 s, P)⌉ + 0.1) / H` is how often a follower reads in a second. Where `H <= P`, `l = 1/P`.
/// - `s = 5.5 + 2 H/P` reads find the schedule of the next leader. Where `H <= P`, `s = 0`.
///
/// A write costs one unit and a read half a unit, since a record has less than 1 KB. Only the history of terms, which is
/// read and written once at each change, has up to 4 KB. `0.1`, `5.5` and `2` come from
/// runs in simulated time. On every profile the model is within 2 % of counted requests while nothing happens, and
/// within 10 % where leadership moves every three leases. It leaves out start-up, errors, observers, clients that wait
/// for locks, and storage.
#[derive(Debug, Clone, Copy, PartialEq)]
#[must_use]
pub(crate) struct Workload {
    timing: Timing,
    candidates: u32,
    elections: u32,
    handoffs: u32,
    crashes: u32,
}

impl Workload {
    /// One election in which nothing happens. `candidates` includes the leader.
    pub(crate) fn new(timing: Timing, candidates: u32) -> Self {
        Self { timing, candidates, elections: 1, handoffs: 0, crashes: 0 }
    }

    /// How many such elections there are.
    pub(crate) fn elections(mut self, elections: u32) -> Self {
        self.elections = elections;
        self
    }

    /// How often a month each leader hands off: mostly at deployments.
    pub(crate) fn handoffs(mut self, a_month: u32) -> Self {
        self.handoffs = a_month;
        self
    }

    /// How often a month each leader crashes and is back before its lease is over.
    pub(crate) fn crashes(mut self, a_month: u32) -> Self {
        self.crashes = a_month;
        self
    }

    /// What the elections cost in a month of 730 hours.
    pub(crate) fn per_month(&self) -> Usage {
        self.over(MONTH)
    }

    /// What the elections cost in any other time, for instance in a second to compare it with the limits of a table.
    pub(crate) fn over(&self, time: Duration) -> Usage {
        if self.candidates == 0 {
            return Usage::default();
        }

        let lease = self.timing.lease().as_secs_f64();
        let heartbeat = self.timing.heartbeat().as_secs_f64();
        let poll_interval = self.timing.poll().as_secs_f64();
        let followers = f64::from(self.candidates - 1);

        // The reads of one follower. These are `l` and `s` in the formulas of `Workload`.
        let (reads_per_second, reads_per_change) = if heartbeat > poll_interval {
            let reads_per_heartbeat = (heartbeat / poll_interval.max(MOST_PAUSE.as_secs_f64())).ceil();
            let per_second = (reads_per_heartbeat + EARLY_READS_PER_HEARTBEAT) / heartbeat;
            let per_change = EXTRA_READS_PER_CHANGE + POLLED_HEARTBEATS * heartbeat / poll_interval;
            (per_second, per_change)
        } else {
            (1.0 / poll_interval, 0.0)
        };
        // After a crash, a follower reads once per poll interval from the missing heartbeat until the lease expires.
        let extra_reads_per_crash = (lease - heartbeat) * (1.0 / poll_interval - reads_per_second);

        let seconds = time.as_secs_f64();
        let months = seconds / MONTH.as_secs_f64();
        let handoffs = f64::from(self.handoffs) * months;
        let crashes = f64::from(self.crashes) * months;
        let leader_changes = handoffs + crashes;

        // The requests of one election. Each change of leader adds one read and one write of the history of terms.
        let writes = seconds / heartbeat
            + leader_changes
            + handoffs * (followers + 1.5)
            + crashes * (followers + 0.5 - lease / heartbeat);
        let reads_per_follower = seconds * reads_per_second
            + handoffs * reads_per_change
            + crashes * (reads_per_change + extra_reads_per_crash);
        let reads = leader_changes + followers * reads_per_follower;

        let elections = f64::from(self.elections);
        let write_requests = writes.max(0.0) * elections;
        let read_requests = reads * elections;
        let history_updates = leader_changes * elections;

        Usage {
            write_requests,
            read_requests,
            write_units: write_requests - history_updates + history_updates * HISTORY_WRITE_UNITS,
            read_units: read_requests / 2.0,
        }
    }
}

/// Requests, and the capacity units that DynamoDB bills for them.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Usage {
    /// Conditional writes.
    pub(crate) write_requests: f64,
    /// Eventually consistent reads.
    pub(crate) read_requests: f64,
    /// Write capacity units.
    pub(crate) write_units: f64,
    /// Read capacity units.
    pub(crate) read_units: f64,
}

impl Usage {
    /// What this usage costs at these prices, in their currency.
    pub(crate) fn price(&self, per_million_write_units: f64, per_million_read_units: f64) -> f64 {
        (self.write_units * per_million_write_units + self.read_units * per_million_read_units) / 1e6
    }
}
