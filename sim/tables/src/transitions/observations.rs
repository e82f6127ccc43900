//! Compares an [`Observation`] with an oracle, for every sequence of three responses that a follower can get, and for a
//! sample of the sequences of four.
//!
//! The oracle keeps all accepted responses in their order, and derives each result from that history.

use super::follower::observe;
use super::*;

/// What a response shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shown {
    Absent,
    Malformed,
    Record(ShownRecord),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ShownRecord {
    version: &'static str,
    is_released: bool,
    writer: Writer,
    fencing_token: Option<u64>,
    /// The lease in milliseconds.
    lease: u64,
}

impl Shown {
    const fn held(version: &'static str, writer: Writer, fencing_token: Option<u64>, lease: u64) -> Self {
        Self::Record(ShownRecord { version, is_released: false, writer, fencing_token, lease })
    }

    const fn released(version: &'static str, writer: Writer, fencing_token: Option<u64>, lease: u64) -> Self {
        Self::Record(ShownRecord { version, is_released: true, writer, fencing_token, lease })
    }

    fn read_result(self) -> ReadResult {
        match self {
            Self::Absent => ReadResult::Absent,
            Self::Malformed => ReadResult::Malformed,
            Self::Record(record) => ReadResult::Record(ObservedRecord {
                released: record.is_released,
                writer: record.writer,
                fencing_token: record.fencing_token,
                lease: ms(record.lease),
                ..observed(record.version)
            }),
        }
    }

    fn record(self) -> Option<ShownRecord> {
        match self {
            Self::Record(record) => Some(record),
            Self::Absent | Self::Malformed => None,
        }
    }

    fn version(self) -> Option<&'static str> {
        self.record().map(|record| record.version)
    }
}

impl ShownRecord {
    /// How long a follower waits for the holder. `None` if the record is released.
    fn wait(self) -> Option<u64> {
        if self.is_released {
            return None;
        }

        match self.writer {
            // R14: a third-party holder keeps no safety margin, so the wait is a quarter longer.
            Writer::ThirdParty => Some(self.lease + self.lease / 4),
            Writer::Ours | Writer::Newer => Some(self.lease),
        }
    }

    /// R6: the record's fencing token, if this crate wrote the record.
    fn trusted_fencing_token(self) -> Option<u64> {
        if self.writer == Writer::Ours { self.fencing_token } else { None }
    }
}

/// The records that the responses show. They differ in writer, lease and fencing token, and in whether they are
/// released.
const SHOWN: [Shown; 13] = [
    Shown::Absent,
    Shown::Malformed,
    Shown::held("a", Writer::Ours, Some(4), L),
    Shown::released("a", Writer::Ours, Some(4), L),
    Shown::held("b", Writer::Ours, Some(5), 2 * L),
    Shown::released("b", Writer::Ours, Some(5), 2 * L),
    // The fencing token of this record was raised without a new version.
    Shown::released("b", Writer::Ours, Some(12), 2 * L),
    Shown::held("c", Writer::Ours, Some(3), L),
    Shown::held("d", Writer::Ours, None, L),
    Shown::held("f", Writer::ThirdParty, Some(2), L),
    Shown::released("f", Writer::ThirdParty, Some(2), L),
    Shown::held("g", Writer::ThirdParty, Some(9), L),
    Shown::held("n", Writer::Newer, Some(1), L),
];

/// How the record was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum How {
    Eventual,
    Strong,
    /// The read is strongly consistent, but was sent before any earlier response arrived, so it may be out of date.
    StrongAndOld,
}

/// The oracle: rules R2 and R6, applied to the responses that were not ignored as stale.
#[derive(Debug, Clone, Default)]
struct Oracle {
    /// When each accepted response arrived, and what it showed.
    accepted: Vec<(u64, Shown)>,
    /// Whether the latest response was ignored as stale, so that the next read must be strongly consistent.
    is_doubtful: bool,
}

impl Oracle {
    fn latest(&self) -> Option<Shown> {
        self.accepted.last().map(|(_, shown)| *shown)
    }

    fn latest_record(&self) -> Option<ShownRecord> {
        self.latest()?.record()
    }

    fn latest_version(&self) -> Option<&'static str> {
        self.latest()?.version()
    }

    /// R2: since when every response has shown the version of the response at `index`. An absent or malformed record in
    /// between restarts that time, just as another version does.
    fn first_seen(&self, index: usize) -> u64 {
        let (_, shown) = self.accepted[index];
        let newest_first = self.accepted[..=index].iter().rev();
        let same_version = newest_first.take_while(|(_, earlier)| earlier.version() == shown.version());
        same_version.last().map_or(0, |(time, _)| *time)
    }

    /// When the lease in the last well-formed record is over, or 0 if there is no holder to wait for. R6: the lease
    /// counts even if that record has been damaged or deleted since.
    fn lease_end(&self) -> u64 {
        let mut newest_first = self.accepted.iter().enumerate().rev();
        let last_record = newest_first.find_map(|(index, (_, shown))| Some((index, shown.record()?)));
        let Some((index, record)) = last_record else { return 0 };

        // A third-party client releases its lease by deleting the record.
        let was_deleted_next = matches!(self.accepted.get(index + 1), Some((_, Shown::Absent)));
        if record.writer == Writer::ThirdParty && was_deleted_next {
            return 0;
        }

        record.wait().map_or(0, |wait| self.first_seen(index) + wait)
    }

    /// R6: the highest fencing token in any accepted response, whichever client wrote it.
    fn highest_fencing_token(&self) -> u64 {
        self.accepted.iter().filter_map(|(_, shown)| shown.record()?.fencing_token).max().unwrap_or(0)
    }

    /// The fencing token in `shown`, if this crate wrote it and an earlier response has shown a higher one.
    fn regressed_fencing_token(&self, shown: Shown) -> Option<u64> {
        let found = shown.record()?.trusted_fencing_token()?;
        if found < self.highest_fencing_token() { Some(found) } else { None }
    }

    /// Whether `shown` looks older than what the accepted responses have shown.
    fn looks_stale(&self, shown: Shown) -> bool {
        match (self.latest_record(), shown) {
            (Some(_), Shown::Absent) => true,
            (Some(known), Shown::Record(found)) if known.version == found.version => {
                known.is_released && !found.is_released
            }
            (_, Shown::Record(found)) => {
                let was_seen_before = self.accepted.iter().any(|(_, earlier)| earlier.version() == Some(found.version));
                was_seen_before || self.regressed_fencing_token(shown).is_some()
            }
            (None, Shown::Absent) | (_, Shown::Malformed) => false,
        }
    }

    /// Handles a response that arrives at `time`. Returns the result that [`Observation::observe`] must have.
    fn observe(&mut self, time: u64, shown: Shown, how: How) -> ObserveOutcome {
        // A strongly consistent read overrules a known record only if the read was sent after that record was seen.
        let is_authoritative = match how {
            How::Eventual => false,
            How::Strong => true,
            How::StrongAndOld => self.latest_record().is_none(),
        };
        if self.looks_stale(shown) && !is_authoritative {
            self.is_doubtful = true;
            return ObserveOutcome::Stale;
        }

        let is_new_version = self.latest_version() != shown.version();
        let outcome = match self.regressed_fencing_token(shown) {
            Some(found) if is_new_version => {
                ObserveOutcome::TokenRegressed { floor: self.highest_fencing_token(), found }
            }
            _ if self.latest() == Some(shown) => ObserveOutcome::Same,
            _ => ObserveOutcome::Changed,
        };

        self.is_doubtful = false;
        self.accepted.push((time, shown));
        outcome
    }

    fn verdict(&self, time: u64) -> Verdict {
        let Some(latest) = self.latest() else { return Verdict::Unknown };
        let lease_end = self.lease_end();

        match latest {
            Shown::Malformed => Verdict::Blocked(Obstacle::Malformed),
            Shown::Record(record) if record.writer == Writer::Newer => Verdict::Blocked(Obstacle::NewerFormat),
            Shown::Absent if time < lease_end => Verdict::HeldUntil(at(lease_end)),
            Shown::Record(record) if !record.is_released && time < lease_end => Verdict::HeldUntil(at(lease_end)),
            Shown::Absent | Shown::Record(_) => Verdict::Free { expected: latest.version().map(version) },
        }
    }

    /// Asserts that `known` agrees with the oracle.
    fn check(&self, known: &Observation, now: u64) {
        self.check_verdicts(known, now);
        self.check_latest_record(known);

        // A read must be strongly consistent after a response that looked stale, and at no other time.
        let next = Candidate::new(ms(1_000), Absence::WaitsOutLease, false).next(known, at(now));
        if let Next::Read(consistency) = next {
            let expected = if self.is_doubtful { Consistency::Strong } else { Consistency::Eventual };
            assert_eq!(consistency, expected, "{self:?}");
        }
    }

    /// Compares the verdicts at `now`, much later, and just before and at each moment at which a lease may end.
    fn check_verdicts(&self, known: &Observation, now: u64) {
        let mut times = vec![now, now + 100 * L];
        for (arrived, _) in &self.accepted {
            for wait in [L, 2 * L, L + L / 4] {
                times.extend([arrived + wait - 1, arrived + wait]);
            }
        }
        times.retain(|time| *time >= now);

        for time in times {
            let verdict = known.verdict(at(time), Absence::WaitsOutLease);
            assert_eq!(verdict, self.verdict(time), "at {time}: {self:?}");
        }

        if self.latest() == Some(Shown::Absent) {
            let verdict = known.verdict(at(now), Absence::Free);
            assert_eq!(verdict, Verdict::Free { expected: None }, "where releases delete records: {self:?}");
        }
    }

    /// Compares the lease, the version and the fencing token that `known` reports.
    fn check_latest_record(&self, known: &Observation) {
        let wait = self.latest_record().and_then(ShownRecord::wait);
        let held_until = if wait.is_some() { Some(at(self.lease_end())) } else { None };
        assert_eq!(known.held_until(), held_until, "{self:?}");
        assert_eq!(known.wait(), wait.map(ms), "{self:?}");
        assert_eq!(known.version().map(Version::as_str), self.latest_version(), "{self:?}");
        assert_eq!(known.next_fencing_token(), self.highest_fencing_token() + 1, "{self:?}");

        let has_trusted_fencing_token = self.latest_record().and_then(ShownRecord::trusted_fencing_token).is_some();
        for name in ["a", "b", "c", "d", "f", "g", "n"] {
            let is_latest = self.latest_version() == Some(name);
            let since = if is_latest { Some(at(self.first_seen(self.accepted.len() - 1))) } else { None };
            assert_eq!(known.known_since(&version(name)), since, "{name}: {self:?}");

            let is_trusted = is_latest && has_trusted_fencing_token;
            assert_eq!(known.fencing_token_is_trusted(Some(&version(name))), is_trusted, "{name}: {self:?}");
        }
    }
}

/// Gives the same response to the observation and to the oracle, and asserts that the two agree.
fn observe_both(known: &mut Observation, oracle: &mut Oracle, time: u64, shown: Shown, how: How) {
    let seen = shown.read_result();
    let outcome = match how {
        How::Eventual => observe(known, time, seen, Consistency::Eventual),
        How::Strong => observe(known, time, seen, Consistency::Strong),
        // The test's first response arrives at 100 ms, after this send.
        How::StrongAndOld => known.observe(seen, SentAt(at(50)), ReceivedAt(at(time)), Consistency::Strong),
    };
    let expected = oracle.observe(time, shown, how);

    assert_eq!(outcome, expected, "{shown:?} {how:?} after {oracle:?}");
    oracle.check(known, time);
}

/// R2, R6, R13, R14: the observation agrees with the oracle after each response of each history.
#[test]
fn observation_matches_oracle_for_all_read_histories() {
    let all: Vec<(Shown, How)> = SHOWN
        .into_iter()
        .flat_map(|shown| [How::Eventual, How::Strong, How::StrongAndOld].map(|how| (shown, how)))
        .collect();
    let mut histories = vec![(Observation::default(), Oracle::default())];
    let (mut count, mut time) = (0, 0);
    // The pauses are irregular, so that no two leases end at the same moment.
    for pause in [100, 1_337, 7_001, 2_903] {
        time += pause;
        let mut next = Vec::new();
        for (known, oracle) in &histories {
            for (shown, how) in &all {
                let (mut known, mut oracle) = (known.clone(), oracle.clone());
                observe_both(&mut known, &mut oracle, time, *shown, *how);
                count += 1;
                // To limit the run time, only one in seven of the histories with three accepted responses is continued.
                // Seven does not divide the number of inputs, so the sample contains each input.
                if next.len() < 60_000 && (oracle.accepted.len() < 3 || count % 7 == 0) {
                    next.push((known, oracle));
                }
            }
        }
        histories = next;
    }
    println!("{count} histories");
    assert!(count > 200_000, "only {count}");
}
