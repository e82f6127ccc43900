//! A leader and a follower that run the protocol's steps while every request succeeds. The benchmarks time these steps
//! and count their instructions, and a test counts their allocations.

use std::hint::black_box;
use std::time::Duration;

use crate::protocol::{
    Absence, Candidate, Holder, HolderTiming, Moment, Next, Observation, ObservedRecord, Phase, Plan, ReadResult,
    ReceivedAt, Renewal, Response, SentAt, Step, Version, Writer,
};

const HEARTBEAT: Duration = Duration::from_millis(2_500);
const LEASE: Duration = Duration::from_secs(10);
const ROUND_TRIP: Duration = Duration::from_millis(10);
const START: Moment = Moment::from_nanos(1_000_000_000);

/// Versions that are made in advance, so that no measurement includes their allocation. There are more of them than the
/// protocol remembers, so they can be reused in a cycle.
fn versions() -> Vec<Version> {
    (0..100).map(|number| Version::new(format!("0f9c2a52-6d3a-4a86-9b35-{number:012}"))).collect()
}

pub(crate) struct Leader {
    holder: Holder,
    versions: Vec<Version>,
    heartbeats_sent: usize,
    now: Moment,
}

impl Leader {
    /// A leader that holds its lease.
    pub(crate) fn new() -> Self {
        let timing = HolderTiming {
            lease: LEASE,
            validity: Duration::from_secs(8),
            heartbeat: HEARTBEAT,
            renewal: Renewal::Scheduled,
            hard_limit: Duration::from_millis(9_500),
            late: Duration::from_secs(2),
        };
        let creation = Observation::default().claimable(START, Absence::Free).expect("a new record can be created");
        let holder = Holder::claim(&creation, timing, START);
        let mut leader = Self { holder, versions: versions(), heartbeats_sent: 0, now: START };

        // The first write is the claim, which takes the same steps as a heartbeat.
        leader.heartbeat();
        assert_eq!(leader.holder.phase(), Phase::Holding);
        leader
    }

    /// Sends the heartbeat that is due, handles its response, and advances the time to the next heartbeat.
    pub(crate) fn heartbeat(&mut self) {
        let version = self.versions[self.heartbeats_sent % self.versions.len()].clone();
        let step = self.holder.step(self.now);
        assert!(step == Step::Send, "the heartbeat is due");

        black_box(self.holder.begin(SentAt(self.now), version.clone()));
        let step = self.holder.step(self.now);
        assert!(step != Step::Send, "the next heartbeat is due later");

        self.now = self.now.after(ROUND_TRIP);
        self.holder.on_response(&version, &Response::Applied, self.now, 0.5);

        let Step::Wait(until) = self.holder.step(self.now) else { panic!("not held: {:?}", self.holder.phase()) };
        self.now = until;
        self.heartbeats_sent += 1;
    }
}

pub(crate) struct Follower {
    /// The record after each heartbeat of its holder.
    records: Vec<ReadResult>,
    known: Observation,
    candidate: Candidate,
    now: Moment,
}

impl Follower {
    /// A follower in its steady state.
    pub(crate) fn new() -> Self {
        let plan = Plan { heartbeat: Some(HEARTBEAT), ..Plan::default() };
        let record = |version| {
            ReadResult::Record(ObservedRecord {
                version,
                lease: LEASE,
                released: false,
                writer: Writer::Ours,
                fencing_token: Some(7),
                plan,
                instructions: None,
            })
        };
        let records = versions().into_iter().map(record).collect();

        let candidate = Candidate::new(Duration::from_secs(1), Absence::WaitsOutLease, false).phase_locked();
        let mut follower = Self { records, known: Observation::default(), candidate, now: START };

        // After these reads, the follower knows the holder's schedule, and its list of older versions is full.
        for _ in 0..200 {
            follower.read();
        }
        follower
    }

    /// How many heartbeats the holder has sent so far.
    pub(crate) fn heartbeats(&self) -> usize {
        usize::try_from(self.now.since(START).as_nanos() / HEARTBEAT.as_nanos()).unwrap_or(usize::MAX)
    }

    /// Sends the read that is due, handles its response, and advances the time to the next read.
    pub(crate) fn read(&mut self) {
        let Next::Read(consistency) = self.candidate.next(&self.known, self.now) else { panic!("no read is due") };
        let seen = self.records[self.heartbeats() % self.records.len()].clone();
        let sent = SentAt(self.now);

        self.now = self.now.after(ROUND_TRIP);
        self.known.observe(seen, sent, ReceivedAt(self.now), consistency);
        self.candidate.read_succeeded(&self.known, sent, self.now);

        let Next::Wait(until) = self.candidate.next(&self.known, self.now) else { panic!("the record is not held") };
        self.now = until;
    }
}
