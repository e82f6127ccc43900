//! What one run is about: which faults happen, how often, on which clocks and timings.
//!
//! This is swarm testing: every seed enables a random half of the faults, so that each fault is also tested without the
//! others.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use crate::timing::Timing;

/// Three candidates, as in most deployments.
pub(crate) const NODES: usize = 3;

/// What happens to a node, to the store or to the record, now and then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The process is paused. Its clock and its timers run on.
    Pause,
    /// The machine is suspended. Its clock runs on, its timers do not.
    Suspend,
    /// The machine and its clock stop. Exclusion may fail, the fence must not.
    StopClock,
    /// The process ends, loses its memory, and is started again under the same name.
    Crash,
    Partition,
    DropRequests,
    DropResponses,
    /// The store fails for all clients.
    Outage,
    /// Writes are refused while reads succeed: all of them for want of capacity, or those of one node for want of a
    /// permission.
    RefuseWrites,
    /// One node lacks every permission for a while.
    Deny,
    /// The record is unreadable for a while, and then restored as it was.
    Damage,
    /// A clock shows an earlier time again. Until the keeper notices exclusion may fail, the fence must not.
    SetBack,
    /// The user gives the lease up.
    Resign,
    /// The lease becomes longer or shorter while it is held.
    Extend,
    /// Another caller of the same client wants the lock for a while, or one of its callers goes away.
    Caller,
    DeleteRecord,
    RestoreRecord,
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
    /// How far its clock is off the true rate, in parts per million.
    pub(crate) drift: i64,
    /// How long it lets other candidates go first.
    pub(crate) delay: Duration,
}

/// Callers of a lock that arrive during a whole run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    /// The mean time between two of them.
    pub(crate) every: Duration,
    /// They give up after this time, less up to this share of it.
    pub(crate) patience: Duration,
    pub(crate) spread: f64,
    /// They drop their futures, and set no time limit.
    pub(crate) drops: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(crate) settings: Vec<Setting>,
    /// The timing that a restarted candidate may come back with.
    pub(crate) rollout: Option<Timing>,
    /// Clocks are further off than `max_drift`, up to what the profile tolerates. The hard deadline of work does not
    /// cover that.
    pub(crate) at_tolerance: bool,
    pub(crate) third_party_drift: i64,
    pub(crate) lose_request: f64,
    pub(crate) lose_response: f64,
    pub(crate) duplicate: f64,
    /// The share of duplicates that arrive very late.
    pub(crate) old_duplicate: f64,
    /// The share of slow messages, and how slow they are.
    pub(crate) slow: f64,
    pub(crate) max_delay: Duration,
    /// How late all responses of a slow store are, in nanoseconds, during the whole run.
    pub(crate) responses_late: Range<u64>,
    pub(crate) stale: f64,
    pub(crate) throttle: f64,
    /// The mean time between faults of each kind that happens, over all nodes.
    pub(crate) every: Vec<(Fault, Duration)>,
    /// The share of work that does not stop when its token is cancelled.
    pub(crate) stubborn: f64,
    pub(crate) deletes: bool,
    /// Tokens come from a fence record.
    pub(crate) fence: bool,
    /// How many third-party clients want the same lock.
    pub(crate) third_parties: u64,
    /// They release by deleting the record.
    pub(crate) third_parties_delete: bool,
    /// Candidates follow heartbeats instead of polling, and leaders announce a planned end.
    pub(crate) phase_locked: bool,
    /// Users hold locks instead of leading.
    pub(crate) locks: bool,
    /// They release each lock after this time.
    pub(crate) turn: Option<Duration>,
    /// They come at a steady rate, instead of one for each node that always wants the lock.
    pub(crate) load: Option<Load>,
    /// Of each node. Without any, all have random ones.
    pub(crate) round_trips: Vec<Duration>,
    /// A planned end is a handoff: the leader stays out until another candidate has led, for a lease at most.
    pub(crate) hands_off: bool,
    /// Processes have guards, which release their leases when they die.
    pub(crate) guarded: bool,
    /// Processes have crash files, and check at their start whether they could do the work.
    pub(crate) has_startup: bool,
    /// An operator never stops nominating candidates that do not exist.
    pub(crate) keeps_nominating: bool,
    /// How often leaders ask followers to read, at least.
    pub(crate) polled_every: Option<Duration>,
    /// One missed heartbeat ends a term.
    pub(crate) ends_at_first_miss: bool,
    /// A process is aborted if its work does not stop in time.
    pub(crate) aborts: bool,
    /// The last fault of all: the leader crashes for good.
    pub(crate) final_crash: bool,
    /// When faults stop, and when the run ends.
    pub(crate) quiet: Duration,
    pub(crate) end: Duration,
    pub(crate) judged: Judged,
}

/// What must hold in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Judged {
    Everything,
    /// Clocks are further off than any profile tolerates, so exclusion may fail. The fence and all else must hold.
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

fn other_timing(rng: &mut Rng) -> Timing {
    match rng.u8(0..4) {
        0 => Timing::economy(),
        1 => Timing::fast(),
        _ => Timing::aggressive(),
    }
}

/// Zero in half of the seeds, so that each fault is also absent.
fn maybe(rng: &mut Rng, most: f64) -> f64 {
    if rng.bool() { rng.f64() * most } else { 0.0 }
}

/// The rate error up to which `V + g <= L (1 - rho) / (1 + rho)` holds for all of these timings, in parts per million.
fn tolerance(timings: impl Iterator<Item = Timing>) -> i64 {
    #[allow(clippy::cast_possible_truncation, reason = "less than a million")]
    let tolerated = |timing: Timing| {
        let (lease, ends) = (timing.lease().as_secs_f64(), (timing.validity() + timing.guard()).as_secs_f64());
        ((lease - ends) / (lease + ends) * 1e6).floor() as i64
    };
    timings.map(tolerated).min().unwrap_or_default()
}

/// In one seed of eight the store is always slow, by less than every timing tolerates.
fn slow_store(rng: &mut Rng, timings: impl Iterator<Item = Timing>) -> Range<u64> {
    let tolerated = timings.map(|timing| timing.max_latency()).min().unwrap_or_default();
    // Round trips, timers and clocks use the rest.
    let most = u64::try_from(tolerated.mul_f64(0.85).as_nanos()).unwrap_or(u64::MAX);
    match rng.u8(0..16) {
        0 => most..most,
        1 => 0..most,
        _ => 0..0,
    }
}

impl Scenario {
    /// Nothing goes wrong.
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
        let usual = rng.u8(0..20) < 17;
        let common = if usual { Timing::default() } else { other_timing(rng) };
        let mixed = !usual && rng.u8(0..3) == 0;
        let rollout = (!usual && rng.bool()).then(|| other_timing(rng));
        let timings: [Timing; NODES] = std::array::from_fn(|_| if mixed { other_timing(rng) } else { common });
        let third_parties = if rng.u8(0..6) == 0 { rng.u64(1..=2) } else { 0 };
        // Third-party clients keep no margin for such clocks.
        let at_tolerance = third_parties == 0 && rng.u8(0..4) == 0;
        #[allow(clippy::cast_possible_truncation, reason = "at most half a million")]
        let promised = (common.max_drift() * 1e6) as i64;
        let tolerated = tolerance(timings.into_iter().chain(rollout));
        let bound = if at_tolerance { tolerated } else { promised };
        let extreme = at_tolerance || rng.u8(0..3) == 0;
        let drift = |rng: &mut Rng| {
            if extreme { *rng.choice(&[-bound, bound]).unwrap_or(&0) } else { rng.i64(-bound..=bound) }
        };
        let deletes = rng.u8(0..8) == 0;
        // Both break assumptions of the theorem, and with them some of what is checked.
        let stops_clocks = rng.u8(0..8) == 0;
        let operator_writes_record = third_parties == 0 && !deletes && rng.u8(0..8) == 0;
        // Twice the lease of `economy` would not fit into the quiet end of a run.
        let extends = timings.iter().chain(&rollout).all(|timing| timing.lease() <= Timing::default().lease());
        let every = Self::faults(rng, extends, stops_clocks, operator_writes_record);
        let responses_late = slow_store(rng, timings.into_iter().chain(rollout));
        let delays = common.poll().mul_f64(maybe(rng, 4.0));
        // Only electors have the settings that depend on it.
        let locks = rng.u8(0..6) == 0;
        Self {
            settings: timings
                .map(|timing| Setting { timing, drift: drift(rng), delay: delays.mul_f64(rng.f64()) })
                .into(),
            rollout,
            at_tolerance,
            third_party_drift: drift(rng),
            lose_request: maybe(rng, 0.3),
            lose_response: maybe(rng, 0.3),
            duplicate: maybe(rng, 0.2),
            old_duplicate: maybe(rng, 0.5),
            slow: maybe(rng, 0.4),
            max_delay: common.operation_timeout() * rng.u32(1..5),
            stale: maybe(rng, 0.5),
            throttle: maybe(rng, 0.2),
            every,
            stubborn: maybe(rng, 0.2),
            deletes,
            // Where clocks stop the fence is all that holds.
            fence: !deletes && rng.u8(0..4) < if stops_clocks { 3 } else { 1 },
            third_parties,
            third_parties_delete: third_parties > 0 && rng.u8(0..4) == 0,
            phase_locked: rng.u8(0..4) > 0,
            locks,
            turn: None,
            load: None,
            round_trips: Vec::new(),
            hands_off: rng.u8(0..4) == 0,
            guarded: rng.u8(0..3) == 0,
            has_startup: false,
            keeps_nominating: rng.u8(0..6) == 0,
            polled_every: (rng.u8(0..6) == 0).then(|| Duration::from_millis(rng.u64(0..1_000))),
            // Where the store is slow each heartbeat would be a miss.
            ends_at_first_miss: !locks && responses_late.end == 0 && rng.u8(0..8) == 0,
            aborts: !locks && rng.u8(0..4) == 0,
            final_crash: rng.u8(0..3) == 0,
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
            let (possible, least, most) = match fault {
                Fault::Crash | Fault::Outage => (true, 10, 120),
                Fault::Resign => (true, 3, 60),
                Fault::Extend => (extends, 2, 20),
                Fault::Caller => (true, 1, 10),
                Fault::StopClock | Fault::SetBack => (stops_clocks, 5, 60),
                Fault::RefuseWrites | Fault::Deny | Fault::Damage => (rng.u8(0..3) == 0, 10, 120),
                Fault::DeleteRecord | Fault::RestoreRecord | Fault::ForgeRecord => (operator_writes_record, 10, 120),
                Fault::AskToStepDown | Fault::Nominate | Fault::PauseElection => (rng.bool(), 2, 60),
                _ => (true, 5, 90),
            };
            if rng.bool() && possible {
                every.push((fault, Duration::from_secs(rng.u64(least..most))));
            }
        }
        every
    }

    /// The same with the first clock slow and all others fast, by this share of what the profiles tolerate.
    pub(crate) fn with_clocks_off_by(mut self, excess: f64) -> Self {
        #[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "parts per million")]
        let drift = (tolerance(self.timings()) as f64 * excess) as i64;
        self.settings.iter_mut().for_each(|setting| setting.drift = drift);
        self.settings[0].drift = -drift;
        self.at_tolerance = true;
        self
    }

    /// The timings of all candidates, before and after a rollout.
    pub(super) fn timings(&self) -> impl Iterator<Item = Timing> {
        self.settings.iter().map(|setting| setting.timing).chain(self.rollout)
    }

    /// The time between two reads of a follower that polls this often by itself.
    pub(super) fn read_interval(&self, poll: Duration) -> Duration {
        self.polled_every.map_or(poll, |every| every.max(Duration::from_millis(100)).min(poll))
    }

    pub(crate) fn is_default(&self) -> bool {
        self.rollout.is_none() && self.settings.iter().all(|setting| setting.timing == Timing::default())
    }

    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.every.iter().any(|(kind, _)| *kind == fault)
    }

    /// Whether an operator writes the record (A6 does not hold).
    pub(crate) fn operator_writes_record(&self) -> bool {
        [Fault::DeleteRecord, Fault::RestoreRecord, Fault::ForgeRecord].into_iter().any(|fault| self.has(fault))
    }

    /// Whether records may vanish or be restored, so that versions may recur.
    pub(crate) fn may_lose_record(&self) -> bool {
        self.deletes || self.third_parties_delete || self.operator_writes_record()
    }

    /// Whether tokens are guaranteed to rise: only where records stay.
    pub(crate) fn fencing_tokens_rise(&self) -> bool {
        !self.may_lose_record()
    }
}

/// A process that restarts within this time meets its own lease.
pub(crate) const FAST_RESTART: Duration = Duration::from_secs(1);

/// How long work may drain after a voluntary end.
pub(crate) const DRAIN: Duration = Duration::from_secs(3);

/// By how much a held lease may be extended.
pub(crate) const EXTENSION: u32 = 2;
