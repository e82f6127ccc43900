//! A leader and a follower of the core in a calm network, driven step by step. Benchmarks time these steps, and tests
//! count their instructions and allocations.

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

/// More versions than the core remembers, so that they can be used again. They are made before anything is measured.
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
        let terms = HolderTiming {
            lease: LEASE,
            validity: Duration::from_secs(8),
            heartbeat: HEARTBEAT,
            renewal: Renewal::Scheduled,
            hard_limit: Duration::from_millis(9_500),
            late: Duration::from_secs(2),
        };
        let creation = Observation::default().claimable(START, Absence::Free).expect("a new record can be created");
        let holder = Holder::claim(&creation, terms, START);
        let mut this = Self { holder, versions: versions(), heartbeats_sent: 0, now: START };
        this.heartbeat();
        assert_eq!(this.holder.phase(), Phase::Holding);
        this
    }

    /// All steps of a heartbeat: it is due, it is sent, it is answered, and the next one is scheduled.
    pub(crate) fn heartbeat(&mut self) {
        let version = self.versions[self.heartbeats_sent % self.versions.len()].clone();
        assert!(self.holder.step(self.now) == Step::Send, "the heartbeat is due");
        black_box(self.holder.begin(SentAt(self.now), version.clone()));
        assert!(self.holder.step(self.now) != Step::Send, "the next one is due later");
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
    /// A follower that has found the schedule, and remembers as much as it ever will.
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
        let candidate = Candidate::new(Duration::from_secs(1), Absence::WaitsOutLease, false).phase_locked();
        let records = versions().into_iter().map(record).collect();
        let mut this = Self { records, known: Observation::default(), candidate, now: START };
        (0..200).for_each(|_| this.read());
        this
    }

    pub(crate) fn heartbeats(&self) -> usize {
        usize::try_from(self.now.since(START).as_nanos() / HEARTBEAT.as_nanos()).unwrap_or(usize::MAX)
    }

    /// All steps of a read: it is due, it is answered, and the next one is scheduled.
    pub(crate) fn read(&mut self) {
        let Next::Read(consistency) = self.candidate.next(&self.known, self.now) else { panic!("no read is due") };
        let (seen, sent) = (self.records[self.heartbeats() % self.records.len()].clone(), SentAt(self.now));
        self.now = self.now.after(ROUND_TRIP);
        self.known.observe(seen, sent, ReceivedAt(self.now), consistency);
        self.candidate.read_succeeded(&self.known, sent, self.now);
        let Next::Wait(until) = self.candidate.next(&self.known, self.now) else { panic!("it is held") };
        self.now = until;
    }
}
