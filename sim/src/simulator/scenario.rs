//! The parameters of one run: which faults happen, how often, and with which clocks and timings.
//!
//! This is swarm testing: every seed enables a random half of the faults, so that each fault is also tested without the
//! others.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use crate::timing::Timing;

/// Three candidates, as in most deployments.
pub(crate) const NODES: usize = 3;

/// The longest time until a process restarts fast. The new process then finds the unexpired lease of its predecessor.
pub(crate) const FAST_RESTART: Duration = Duration::from_secs(1);

/// How long work may drain after a voluntary end.
pub(crate) const DRAIN: Duration = Duration::from_secs(3);

/// How long after the drain a lease is renewed for a blocking thread.
pub(crate) const OVERTIME: Duration = Duration::from_secs(6);

/// The largest factor by which a user extends a held lease.
pub(crate) const EXTENSION: u32 = 2;

/// What happens to a node, to the store or to the record, now and then. `world/faults.rs` injects these faults.
///
/// A4 to A6 are the assumptions in `docs/guarantees.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The process is paused, as by `SIGSTOP` or by swapping. Its clock and its timers run on.
    Pause,
    /// The machine is suspended. Its clock runs on, but its timers stand still.
    Suspend,
    /// A hypervisor stops the machine and its clock, against A5. I1 may fail, but the fence must hold.
    StopClock,
    /// The process ends, loses its memory, and is started again under the same name.
    Crash,
    /// A network partition separates one node from the store, in both directions.
    Partition,
    /// A partition in one direction: one node's requests are lost, but responses to earlier requests still arrive.
    DropRequests,
    /// A partition in one direction: the store executes one node's requests, but the responses are lost.
    DropResponses,
    /// The store fails for all clients.
    Outage,
    /// Writes are refused while reads succeed: those of all nodes by throttling, or those of one node because it lacks
    /// a permission.
    RefuseWrites,
    /// One node lacks every permission for a while.
    Deny,
    /// The record is unreadable for a while, and then restored as it was.
    Damage,
    /// A node's clock goes back, against A5. Until the keeper notices, I1 may fail, but the fence must hold.
    SetBack,
    /// The user gives the lease up.
    Resign,
    /// The user makes a held lease longer or shorter.
    Extend,
    /// Another caller of the same client wants the lock for a while, or one of the client's callers goes away.
    Caller,
    /// An operator deletes the record, against A6.
    DeleteRecord,
    /// An operator restores an earlier state of the record, as from a backup, against A6.
    RestoreRecord,
    /// An operator writes a malformed record, or one with arbitrary attributes, against A6.
    ForgeRecord,
    /// An operator asks the leader to step down.
    AskToStepDown,
    /// An operator nominates the next leader.
    Nominate,
    /// An operator pauses the election for a while.
    PauseElection,
}

impl Fault {
    pub(crate) const ALL: [Self; 21] = [
        Self::Pause,
        Self::Suspend,
        Self::StopClock,
        Self::Crash,
        Self::Partition,
        Self::DropRequests,
        Self::DropResponses,
        Self::Outage,
        Self::RefuseWrites,
        Self::Deny,
        Self::Damage,
        Self::SetBack,
        Self::Resign,
        Self::Extend,
        Self::Caller,
        Self::DeleteRecord,
        Self::RestoreRecord,
        Self::ForgeRecord,
        Self::AskToStepDown,
        Self::Nominate,
        Self::PauseElection,
    ];
}

/// The settings of one candidate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Setting {
    pub(crate) timing: Timing,
    /// How far the candidate's clock is off the true rate, in parts per million.
    pub(crate) drift: i64,
    /// How long the candidate lets the others claim first.
    pub(crate) delay: Duration,
}

/// Callers of a lock that arrive during a whole run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    /// The mean time between two callers.
    pub(crate) every: Duration,
    /// The longest time that a caller waits before it gives up.
    pub(crate) patience: Duration,
    /// Each caller's patience is shorter by a random share, up to this one.
    pub(crate) spread: f64,
    /// Whether callers give up by dropping their futures, instead of by a time limit.
    pub(crate) drops: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    /// One entry for each node.
    pub(crate) settings: Vec<Setting>,
    /// The timing that a restarted candidate may come back with.
    pub(crate) rollout: Option<Timing>,
    /// Whether clocks drift by more than `max_drift`, up to what the timings tolerate. The validity is still safe then,
    /// but the hard deadline of work is not.
    pub(crate) at_tolerance: bool,
    /// The drift of the third-party clients' clocks, in parts per million.
    pub(crate) third_party_drift: i64,
    /// The share of requests that the network loses.
    pub(crate) lose_request: f64,
    /// The share of responses that the network loses.
    pub(crate) lose_response: f64,
    /// The share of requests that reach the store twice.
    pub(crate) duplicate: f64,
    /// The share of duplicates that arrive up to eight leases late.
    pub(crate) old_duplicate: f64,
    /// The share of messages that are slow.
    pub(crate) slow: f64,
    /// The longest delay of a slow message.
    pub(crate) max_delay: Duration,
    /// How late all responses of a slow store are, in nanoseconds, during the whole run.
    pub(crate) responses_late: Range<u64>,
    /// The share of eventually consistent reads that may show an earlier state of the record.
    pub(crate) stale: f64,
    /// The share of requests that the store throttles, or fails with a server error.
    pub(crate) throttle: f64,
    /// The kinds of faults that happen, each with the mean time between two such faults in the whole cluster.
    pub(crate) every: Vec<(Fault, Duration)>,
    /// The share of work that does not stop when its cancellation token fires.
    pub(crate) stubborn: f64,
    /// Whether a release deletes the record. There are no fencing tokens then.
    pub(crate) deletes: bool,
    /// Whether fencing tokens are sealed in a fence record.
    pub(crate) fence: bool,
    /// How many third-party clients want the same lock.
    pub(crate) third_parties: u64,
    /// Whether third-party clients release by deleting the record.
    pub(crate) third_parties_delete: bool,
    /// Whether followers time their reads by the leader's heartbeats, and leaders announce a planned end.
    pub(crate) phase_locked: bool,
    /// Whether users hold locks, instead of leading an election.
    pub(crate) locks: bool,
    /// The time after which a user releases each lock, so that the nodes take turns.
    pub(crate) turn: Option<Duration>,
    /// Callers that arrive at a steady rate. Without a load, each node has a standing caller that always wants the
    /// lease.
    pub(crate) load: Option<Load>,
    /// The round trip from each node to the store. If this is empty, all messages have random delays.
    pub(crate) round_trips: Vec<Duration>,
    /// Whether a planned end is a handoff: the leader stays out until another candidate has led, for a lease at most.
    pub(crate) hands_off: bool,
    /// Whether each process has a guard process, which releases the lease when the process dies.
    pub(crate) guarded: bool,
    /// Whether a new process first recovers from its crash file and checks its fitness, as in `world/start.rs`.
    pub(crate) has_startup: bool,
    /// Whether an operator never stops nominating candidates that do not exist.
    pub(crate) keeps_nominating: bool,
    /// The interval at which leaders ask followers to read, if they ask.
    pub(crate) polled_every: Option<Duration>,
    /// Whether one missed heartbeat ends a term.
    pub(crate) ends_at_first_miss: bool,
    /// Whether a process is aborted if its work does not stop in time.
    pub(crate) aborts: bool,
    /// Whether the leader crashes for good, as the last fault of all.
    pub(crate) final_crash: bool,
    /// When the faults stop. The rest of the run is its *quiet end*, in which I6 is checked.
    pub(crate) quiet: Duration,
    pub(crate) end: Duration,
    pub(crate) judged: Judged,
}

/// Which invariants must hold in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Judged {
    Everything,
    /// Clocks drift by more than the timings tolerate, so I1 may fail. The fence and all other invariants must hold.
    AllButExclusion,
}

/// All profiles, by name.
pub(crate) fn profiles() -> [(&'static str, Timing); 4] {
    [
        ("economy", Timing::economy()),
        ("default", Timing::default()),
        ("fast", Timing::fast()),
        ("aggressive", Timing::aggressive()),
    ]
}

/// Draws one of the profiles other than the default.
fn other_timing(rng: &mut Rng) -> Timing {
    match rng.u8(0..4) {
        0 => Timing::economy(),
        1 => Timing::fast(),
        _ => Timing::aggressive(),
    }
}

fn one_in(rng: &mut Rng, cases: u8) -> bool {
    rng.u8(0..cases) == 0
}

/// Draws the strength of a fault. It is zero in half of the seeds, so that other faults are also tested without this
/// one.
fn zero_or_up_to(rng: &mut Rng, most: f64) -> f64 {
    if rng.bool() { rng.f64() * most } else { 0.0 }
}

/// The largest drift `rho` for which `V + g <= L (1 - rho) / (1 + rho)` holds for all of these timings, in parts per
/// million.
fn tolerance(timings: impl Iterator<Item = Timing>) -> i64 {
    #[allow(clippy::cast_possible_truncation, reason = "less than a million")]
    let tolerated = |timing: Timing| {
        let lease = timing.lease().as_secs_f64();
        let protected = (timing.validity() + timing.guard()).as_secs_f64();
        ((lease - protected) / (lease + protected) * 1e6).floor() as i64
    };
    timings.map(tolerated).min().unwrap_or_default()
}

/// Draws `responses_late`. In one seed of eight the store is always slow, by less than every timing tolerates.
fn slow_store(rng: &mut Rng, timings: impl Iterator<Item = Timing>) -> Range<u64> {
    let tolerated = timings.map(|timing| timing.max_latency()).min().unwrap_or_default();
    // The other 15 % are left for round trips, late timers and the drift of clocks.
    let most = u64::try_from(tolerated.mul_f64(0.85).as_nanos()).unwrap_or(u64::MAX);
    match rng.u8(0..16) {
        0 => most..most,
        1 => 0..most,
        _ => 0..0,
    }
}

impl Scenario {
    /// An election of ten minutes without any fault.
    pub(crate) fn calm(nodes: usize, timing: Timing) -> Self {
        Self {
            settings: vec![Setting { timing, drift: 0, delay: Duration::ZERO }; nodes],
            rollout: None,
            at_tolerance: false,
            third_party_drift: 0,
            lose_request: 0.0,
            lose_response: 0.0,
            duplicate: 0.0,
            old_duplicate: 0.0,
            slow: 0.0,
            max_delay: Duration::from_millis(1),
            responses_late: 0..0,
            stale: 0.0,
            throttle: 0.0,
            every: Vec::new(),
            stubborn: 0.0,
            deletes: false,
            fence: false,
            third_parties: 0,
            third_parties_delete: false,
            phase_locked: true,
            locks: false,
            turn: None,
            load: None,
            round_trips: Vec::new(),
            hands_off: false,
            guarded: false,
            has_startup: false,
            keeps_nominating: false,
            polled_every: None,
            ends_at_first_miss: false,
            aborts: false,
            final_crash: false,
            quiet: Duration::ZERO,
            end: Duration::from_secs(600),
            judged: Judged::Everything,
        }
    }

    /// A random half of all faults on random clocks, for ten minutes. The last two minutes are quiet.
    pub(crate) fn swarm(rng: &mut Rng) -> Self {
        let has_default_timing = rng.u8(0..20) < 17;
        let common = if has_default_timing { Timing::default() } else { other_timing(rng) };
        let mixes_timings = !has_default_timing && one_in(rng, 3);
        let has_rollout = !has_default_timing && rng.bool();
        let rollout = if has_rollout { Some(other_timing(rng)) } else { None };
        let timings: [Timing; NODES] = std::array::from_fn(|_| if mixes_timings { other_timing(rng) } else { common });

        let third_parties = if one_in(rng, 6) { rng.u64(1..=2) } else { 0 };

        // Third-party clients keep no margin for clocks at the limit of the tolerance.
        let at_tolerance = third_parties == 0 && one_in(rng, 4);
        #[allow(clippy::cast_possible_truncation, reason = "at most half a million")]
        let promised = (common.max_drift() * 1e6) as i64;
        let tolerated = tolerance(timings.into_iter().chain(rollout));
        let bound = if at_tolerance { tolerated } else { promised };
        let is_at_bound = at_tolerance || one_in(rng, 3);
        let drift = |rng: &mut Rng| {
            if is_at_bound { *rng.choice(&[-bound, bound]).unwrap_or(&0) } else { rng.i64(-bound..=bound) }
        };

        let deletes = one_in(rng, 8);
        // Stopped clocks (A5) and an operator who writes the record (A6) switch some checks off, so few seeds have
        // them.
        let stops_clocks = one_in(rng, 8);
        let operator_writes_record = third_parties == 0 && !deletes && one_in(rng, 8);
        // Twice the lease of `economy` would not fit into the quiet end of a run.
        let extends = timings.iter().chain(&rollout).all(|timing| timing.lease() <= Timing::default().lease());
        let every = Self::faults(rng, extends, stops_clocks, operator_writes_record);

        let responses_late = slow_store(rng, timings.into_iter().chain(rollout));
        let max_claim_delay = common.poll().mul_f64(zero_or_up_to(rng, 4.0));
        // Locks have neither `ends_at_first_miss` nor `aborts`, which are settings of electors.
        let locks = one_in(rng, 6);
        // If clocks stop, only the fence protects, so most of those seeds have a fence record.
        let quarters_with_fence = if stops_clocks { 3 } else { 1 };

        Self {
            settings: timings
                .map(|timing| Setting { timing, drift: drift(rng), delay: max_claim_delay.mul_f64(rng.f64()) })
                .into(),
            rollout,
            at_tolerance,
            third_party_drift: drift(rng),
            lose_request: zero_or_up_to(rng, 0.3),
            lose_response: zero_or_up_to(rng, 0.3),
            duplicate: zero_or_up_to(rng, 0.2),
            old_duplicate: zero_or_up_to(rng, 0.5),
            slow: zero_or_up_to(rng, 0.4),
            max_delay: common.operation_timeout() * rng.u32(1..5),
            stale: zero_or_up_to(rng, 0.5),
            throttle: zero_or_up_to(rng, 0.2),
            every,
            stubborn: zero_or_up_to(rng, 0.2),
            deletes,
            fence: !deletes && rng.u8(0..4) < quarters_with_fence,
            third_parties,
            third_parties_delete: third_parties > 0 && one_in(rng, 4),
            phase_locked: rng.u8(0..4) > 0,
            locks,
            turn: None,
            load: None,
            round_trips: Vec::new(),
            hands_off: one_in(rng, 4),
            guarded: one_in(rng, 3),
            has_startup: false,
            keeps_nominating: one_in(rng, 6),
            polled_every: if one_in(rng, 6) { Some(Duration::from_millis(rng.u64(0..1_000))) } else { None },
            // With a slow store, every heartbeat would be a miss.
            ends_at_first_miss: !locks && responses_late.end == 0 && one_in(rng, 8),
            aborts: !locks && one_in(rng, 4),
            final_crash: one_in(rng, 3),
            responses_late,
            quiet: Duration::from_secs(480),
            end: Duration::from_secs(600),
            judged: Judged::Everything,
        }
    }

    /// A random half of the possible faults, and how often each happens.
    fn faults(
        rng: &mut Rng,
        extends: bool,
        stops_clocks: bool,
        operator_writes_record: bool,
    ) -> Vec<(Fault, Duration)> {
        let mut every = Vec::new();
        for fault in Fault::ALL {
            // `least` and `most` bound the mean time between two such faults, in seconds.
            let (is_possible, least, most) = match fault {
                Fault::Crash | Fault::Outage => (true, 10, 120),
                Fault::Resign => (true, 3, 60),
                Fault::Extend => (extends, 2, 20),
                Fault::Caller => (true, 1, 10),
                Fault::StopClock | Fault::SetBack => (stops_clocks, 5, 60),
                Fault::RefuseWrites | Fault::Deny | Fault::Damage => (one_in(rng, 3), 10, 120),
                Fault::DeleteRecord | Fault::RestoreRecord | Fault::ForgeRecord => (operator_writes_record, 10, 120),
                Fault::AskToStepDown | Fault::Nominate | Fault::PauseElection => (rng.bool(), 2, 60),
                _ => (true, 5, 90),
            };

            let is_chosen = rng.bool();
            if is_chosen && is_possible {
                let mean = Duration::from_secs(rng.u64(least..most));
                every.push((fault, mean));
            }
        }
        every
    }

    /// Makes the first node's clock slow and all others fast, by `excess` times the drift that the timings tolerate.
    /// This is the worst case for I1 when the first node leads.
    pub(crate) fn with_clocks_off_by(mut self, excess: f64) -> Self {
        #[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "parts per million")]
        let drift = (tolerance(self.timings()) as f64 * excess) as i64;
        for setting in &mut self.settings {
            setting.drift = drift;
        }
        self.settings[0].drift = -drift;
        self.at_tolerance = true;
        self
    }

    /// The timings of all candidates, before and after a rollout.
    pub(super) fn timings(&self) -> impl Iterator<Item = Timing> {
        self.settings.iter().map(|setting| setting.timing).chain(self.rollout)
    }

    /// The time between two reads of a follower with this poll interval. The leader may ask for a shorter time.
    pub(super) fn read_interval(&self, poll_interval: Duration) -> Duration {
        self.polled_every.map_or(poll_interval, |every| every.max(Duration::from_millis(100)).min(poll_interval))
    }

    pub(crate) fn is_default(&self) -> bool {
        self.rollout.is_none() && self.settings.iter().all(|setting| setting.timing == Timing::default())
    }

    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.every.iter().any(|(kind, _)| *kind == fault)
    }

    /// Whether an operator deletes, restores or forges the record, against assumption A6. Instructions do not count.
    pub(crate) fn operator_writes_record(&self) -> bool {
        [Fault::DeleteRecord, Fault::RestoreRecord, Fault::ForgeRecord].into_iter().any(|fault| self.has(fault))
    }

    /// Whether the record may be deleted or replaced by an earlier state, so that versions may recur.
    pub(crate) fn may_lose_record(&self) -> bool {
        self.deletes || self.third_parties_delete || self.operator_writes_record()
    }

    /// Whether fencing tokens must rise (I2). That is promised only if the record is never lost.
    pub(crate) fn fencing_tokens_rise(&self) -> bool {
        !self.may_lose_record()
    }
}
