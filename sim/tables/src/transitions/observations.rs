//! Every answers of three answers that a follower can have, and every answer after it, compared with the rules.
//!
//! The oracle keeps the answers that count, in their order, and derives everything from them each time.

use super::follower::observe;
use super::*;

/// What an answer shows. Versions have one letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shows {
    Absent,
    Malformed,
    /// Version, released, writer, token, lease in milliseconds.
    Record(&'static str, bool, Writer, Option<u64>, u64),
}

impl Shows {
    fn seen(self) -> ReadResult {
        match self {
            Self::Absent => ReadResult::Absent,
            Self::Malformed => ReadResult::Malformed,
            Self::Record(name, released, writer, token, lease) => ReadResult::Record(ObservedRecord {
                released,
                writer,
                fencing_token: token,
                lease: ms(lease),
                ..observed(name)
            }),
        }
    }

    fn version(self) -> Option<&'static str> {
        match self {
            Self::Record(name, ..) => Some(name),
            Self::Absent | Self::Malformed => None,
        }
    }
}

/// Records that are held or released, of this crate and of other clients, with other leases, with earlier tokens, and
/// one whose token was raised without a new version.
const SHOWS: [Shows; 13] = [
    Shows::Absent,
    Shows::Malformed,
    Shows::Record("a", false, Writer::Ours, Some(4), L),
    Shows::Record("a", true, Writer::Ours, Some(4), L),
    Shows::Record("b", false, Writer::Ours, Some(5), 2 * L),
    Shows::Record("b", true, Writer::Ours, Some(5), 2 * L),
    Shows::Record("b", true, Writer::Ours, Some(12), 2 * L),
    Shows::Record("c", false, Writer::Ours, Some(3), L),
    Shows::Record("d", false, Writer::Ours, None, L),
    Shows::Record("f", false, Writer::ThirdParty, Some(2), L),
    Shows::Record("f", true, Writer::ThirdParty, Some(2), L),
    Shows::Record("g", false, Writer::ThirdParty, Some(9), L),
    Shows::Record("n", false, Writer::Newer, Some(1), L),
];

/// How the record was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum How {
    Eventual,
    Strong,
    /// Strong, but sent before the previous answer arrived.
    StrongAndOld,
}

/// R2 and R6, applied to the answers that counted: when each arrived, and what it showed.
#[derive(Debug, Clone, Default)]
struct Answers {
    answers: Vec<(u64, Shows)>,
    doubtful: bool,
}

impl Answers {
    fn latest(&self) -> Option<Shows> {
        self.answers.last().map(|(_, shows)| *shows)
    }

    /// R2: since when the present version has been seen without a break. A damaged record is a break too.
    fn since(&self, end: usize) -> u64 {
        let name = self.answers[end].1.version();
        let same = self.answers[..=end].iter().rev().take_while(|(_, shows)| shows.version() == name);
        same.last().map_or(0, |(time, _)| *time)
    }

    /// R14: a quarter more where the holder keeps no safety margin.
    fn waits(shows: Shows) -> Option<u64> {
        match shows {
            Shows::Record(_, false, Writer::ThirdParty, _, lease) => Some(lease + lease / 4),
            Shows::Record(_, false, _, _, lease) => Some(lease),
            Shows::Record(_, true, ..) | Shows::Absent | Shows::Malformed => None,
        }
    }

    /// R6: the end of the lease that was held before the record was damaged or deleted. A third-party client that
    /// deletes its record has released it.
    fn lease_end(&self) -> u64 {
        let is_record = |shows: &Shows| matches!(shows, Shows::Record(..));
        let Some(place) = self.answers.iter().rposition(|(_, shows)| is_record(shows)) else { return 0 };
        let next = self.answers.get(place + 1).map(|(_, shows)| *shows);
        match self.answers[place].1 {
            Shows::Record(_, _, Writer::ThirdParty, ..) if next == Some(Shows::Absent) => 0,
            shows => Self::waits(shows).map_or(0, |waits| self.since(place) + waits),
        }
    }

    /// R6: the highest token that was ever there, whichever client wrote it.
    fn floor(&self) -> u64 {
        let token = |shows: &Shows| if let Shows::Record(_, _, _, token, _) = shows { *token } else { None };
        self.answers.iter().filter_map(|(_, shows)| token(shows)).max().unwrap_or(0)
    }

    fn observe(&mut self, time: u64, shows: Shows, how: How) -> ObserveOutcome {
        let latest = self.latest();
        // A strong answer proves something about the present if it was sent after the latest record had been seen.
        let is_record = latest.is_some_and(|latest| latest.version().is_some());
        let settles = how == How::Strong || (how == How::StrongAndOld && !is_record);
        let floor = self.floor();
        let contradicts = match (latest, shows) {
            (Some(Shows::Record(..)), Shows::Absent) => true,
            (Some(Shows::Record(known, was, ..)), Shows::Record(name, is, ..)) if known == name => was && !is,
            (_, Shows::Record(name, _, writer, token, _)) => {
                let regressed = writer == Writer::Ours && token.is_some_and(|token| token < floor);
                regressed || self.answers.iter().any(|(_, old)| old.version() == Some(name))
            }
            _ => false,
        };
        if contradicts && !settles {
            self.doubtful = true;
            return ObserveOutcome::Stale;
        }
        self.doubtful = false;
        let same = latest == Some(shows);
        let is_another = latest.and_then(Shows::version) != shows.version();
        self.answers.push((time, shows));
        match shows {
            Shows::Record(_, _, Writer::Ours, Some(found), _) if found < floor && is_another => {
                ObserveOutcome::TokenRegressed { floor, found }
            }
            _ if same => ObserveOutcome::Same,
            _ => ObserveOutcome::Changed,
        }
    }

    fn verdict(&self, time: u64) -> Verdict {
        let Some(latest) = self.latest() else { return Verdict::Unknown };
        match latest {
            Shows::Malformed => Verdict::Blocked(Obstacle::Malformed),
            Shows::Record(_, _, Writer::Newer, ..) => Verdict::Blocked(Obstacle::NewerFormat),
            Shows::Absent if time < self.lease_end() => Verdict::HeldUntil(at(self.lease_end())),
            Shows::Record(_, false, ..) if time < self.lease_end() => Verdict::HeldUntil(at(self.lease_end())),
            Shows::Absent | Shows::Record(..) => Verdict::Free { expected: latest.version().map(version) },
        }
    }

    fn check(&self, known: &Observation, now: u64) {
        let answers = self;
        // Around each moment at which something may change.
        let mut times = vec![now, now + 100 * L];
        for since in answers.answers.iter().map(|(time, _)| *time) {
            for waits in [L, 2 * L, L + L / 4] {
                times.extend([since + waits - 1, since + waits]);
            }
        }
        for time in times.into_iter().filter(|time| *time >= now) {
            let verdict = known.verdict(at(time), Absence::WaitsOutLease);
            assert_eq!(verdict, answers.verdict(time), "at {time}: {answers:?}");
        }
        let latest = answers.latest();
        if latest == Some(Shows::Absent) {
            let free = known.verdict(at(now), Absence::Free);
            assert_eq!(free, Verdict::Free { expected: None }, "where records are deleted: {answers:?}");
        }
        let waits = latest.and_then(Self::waits);
        assert_eq!(known.held_until(), waits.map(|_| at(answers.lease_end())), "{answers:?}");
        assert_eq!(known.wait(), waits.map(ms), "{answers:?}");
        assert_eq!(known.version().map(Version::as_str), latest.and_then(Shows::version), "{answers:?}");
        assert_eq!(known.next_fencing_token(), answers.floor() + 1, "{answers:?}");
        for name in ["a", "b", "c", "d", "f", "g", "n"] {
            let is = latest.and_then(Shows::version) == Some(name);
            let since = is.then(|| at(answers.since(answers.answers.len() - 1)));
            assert_eq!(known.known_since(&version(name)), since, "{name}: {answers:?}");
            let trusted = is && matches!(latest, Some(Shows::Record(_, _, Writer::Ours, Some(_), _)));
            assert_eq!(known.fencing_token_is_trusted(Some(&version(name))), trusted, "{name}: {answers:?}");
        }
        // A contradiction is resolved by one strong read.
        let next = Candidate::new(ms(1_000), Absence::WaitsOutLease, false).next(known, at(now));
        let by = if answers.doubtful { Consistency::Strong } else { Consistency::Eventual };
        assert!(!matches!(next, Next::Read(is) if is != by), "{next:?}: {answers:?}");
    }
}

fn observe_both(known: &mut Observation, answers: &mut Answers, time: u64, shows: Shows, how: How) {
    let outcome = match how {
        How::Eventual => observe(known, time, shows.seen(), Consistency::Eventual),
        How::Strong => observe(known, time, shows.seen(), Consistency::Strong),
        How::StrongAndOld => {
            // Sent before everything that is known.
            known.observe(shows.seen(), SentAt(at(50)), ReceivedAt(at(time)), Consistency::Strong)
        }
    };
    assert_eq!(outcome, answers.observe(time, shows, how), "{shows:?} {how:?} after {answers:?}");
    answers.check(known, time);
}

/// R2, R6, R13, R14.
#[test]
fn observation_matches_oracle_for_all_read_histories() {
    let all: Vec<(Shows, How)> = SHOWS
        .into_iter()
        .flat_map(|shows| [How::Eventual, How::Strong, How::StrongAndOld].map(|how| (shows, how)))
        .collect();
    let mut histories = vec![(Observation::default(), Answers::default())];
    let (mut count, mut time) = (0, 0);
    // Odd pauses, so that no two ends of leases fall together.
    for pause in [100, 1_337, 7_001, 2_903] {
        time += pause;
        let mut next = Vec::new();
        for (known, answers) in &histories {
            for (shows, how) in &all {
                let (mut known, mut answers) = (known.clone(), answers.clone());
                observe_both(&mut known, &mut answers, time, *shows, *how);
                count += 1;
                // Of the histories with three answers, one in seven goes on. That covers all kinds of them.
                if next.len() < 60_000 && (answers.answers.len() < 3 || count % 7 == 0) {
                    next.push((known, answers));
                }
            }
        }
        histories = next;
    }
    println!("{count} histories");
    assert!(count > 200_000, "only {count}");
}
