//! When a follower reads next: after it has found or missed a renewal, when the holder's schedule changes, and around
//! an announced release.
//!
//! Each read reaches the store 5 ms after its send, and its response arrives 10 ms after the send. Unless a test says
//! otherwise, the holder's first renewal is at 100 ms.

mod follower;

use self::follower::{Follower, POLL, assert_polled, planned, read_announced, with_fencing_token};
use super::*;

#[test]
fn follower_reads_shortly_after_each_renewal() {
    let mut follower = Follower::new();
    // The follower polls until a renewal falls between two of its reads. Further reads then narrow down the time of the
    // renewals.
    let (found, next) = follower.follow(900, 2_500, 12);
    assert!(follower.reads <= 20, "{} reads for twelve renewals", follower.reads);
    let (reads, renewals) = (follower.reads, 40);
    let (again, _) = follower.follow(next, 2_500, renewals);
    let late = (again + 5 - 100) % 2_500;
    assert!(late <= 40, "{late} ms after the renewal ({found})");
    assert!(follower.reads - reads <= renewals * 6 / 5, "{} reads for {renewals} renewals", follower.reads - reads);
}

#[test]
fn reads_back_off_while_renewal_is_missing() {
    let mut follower = Follower::new();
    let (_, next) = follower.follow(900, 2_500, 12);
    let gone = |follower: &mut Follower, sent| follower.read(sent, planned("gone", Some(2_500), None));
    let mut sent = gone(&mut follower, next);
    // That read showed a new version. The holder crashed after writing it, so no further read finds a renewal.
    let mut pauses = Vec::new();
    for _ in 0..6 {
        let next = gone(&mut follower, sent);
        pauses.push(next - sent - 10);
        sent = next;
    }
    assert_eq!(pauses, [20, 80, 320, POLL, POLL, POLL]);
}

/// Follows a holder for ten minutes, beginning at `from`. The holder renews at random times, so that the follower has
/// to search for each renewal. With `ending`, the holder announces that its term ends that long after `from`.
///
/// Returns how many more reads the follower has sent than one per poll interval.
fn reads_beyond_polls(mut follower: Follower, from: u64, ending: Option<u64>) -> i64 {
    const DURATION: u64 = 600_000;
    let mut random = fastrand::Rng::with_seed(1);
    let mut next_renewal = from + 100;
    let mut version = 0;
    let mut sent = from;
    follower.reads = 0;

    while sent < from + DURATION {
        while next_renewal <= sent {
            next_renewal += random.u64(700..1_500);
            version += 1;
        }

        let time_left = ending.map(|ending| ending - (sent - from));
        sent = follower.read(sent, planned(&format!("any {version}"), Some(1_100), time_left));
    }

    let regular_reads = i64::try_from(DURATION / POLL).unwrap_or_default();
    i64::from(follower.reads) - regular_reads
}

#[test]
fn reads_stay_within_regular_polling_budget() {
    let beyond = reads_beyond_polls(Follower::new(), 900, None);
    assert!(beyond <= 10, "{beyond} more");
    let beyond = reads_beyond_polls(Follower::new(), 900, Some(3_600_000));
    assert!(beyond <= 10, "{beyond} more before an announced end");

    // A follower that has read rarely for a long time may not spend the saved reads later.
    let mut calm = Follower::new();
    let (last, _) = calm.follow(900, 4_000, 200);
    let beyond = reads_beyond_polls(calm, last + 4_000, None);
    assert!(beyond <= 10, "{beyond} more after a calm");

    // The extra reads for an announced release do not let the follower exceed its budget afterwards.
    let mut ended = Follower::new();
    let mut sent = 900;
    while sent < 10_000 {
        sent = ended.read(sent, planned("going", Some(1_100), Some(0)));
    }
    let beyond = reads_beyond_polls(ended, sent, None);
    assert!(beyond <= 10, "{beyond} more after an end");
}

/// A holder that has announced its end renews as usual. While that end is far away, followers keep to the holder's
/// schedule and read no more often than before.
#[test]
fn distant_announced_release_does_not_increase_reads() {
    let mut follower = Follower::new();
    let (_, mut sent) = follower.follow(900, 2_500, 12);
    let end = sent + 60_000;
    follower.reads = 0;
    while sent < end - 3_000 {
        let version = (sent + 5 - 100) / 2_500;
        let written = 100 + version * 2_500;
        sent = follower.read(sent, planned(&format!("v{version}"), Some(2_500), Some(end - written)));
    }
    assert!(follower.reads <= 30, "{} reads for 23 heartbeats", follower.reads);
}

/// However long ago the previous read was, the record was written within the last heartbeat period. So the time of the
/// release is uncertain by one period at most, and the follower reads often throughout that period.
#[test]
fn announced_release_is_polled_closely_after_long_gap() {
    let mut follower = Follower::new();
    follower.read(500, planned("z", Some(2_500), None));
    let end = 60_010 + 5_000;
    let mut sent = read_announced(&mut follower, 60_000, "a", 5_000);
    while sent < end {
        let next = read_announced(&mut follower, sent, "a", 5_000);
        assert!(sent < end - 2_550 || next <= sent + 10 + 2_500 / 32 + 1, "{next} after {sent}");
        sent = next;
    }
}

/// An announcement is an extra write between two heartbeats, so it may have been written at any time since the previous
/// read. Here the release may therefore be due already.
#[test]
fn release_announced_between_heartbeats_is_polled_immediately() {
    let mut follower = Follower::new();
    let (found, next) = follower.follow(900, 8_000, 8);
    assert_eq!(next, found + 10 + 5_000);
    let mut sent = next;
    while sent < next + 2_500 {
        let after = follower.read(sent, planned("leaving", Some(8_000), Some(3_000)));
        assert!(after <= sent + 10 + 5_010 / 32 + 1, "{after} after {sent}");
        sent = after;
    }
}

#[test]
fn long_poll_interval_is_not_shortened_by_schedule() {
    let poll = 8_000;
    let candidate = Candidate::new(ms(poll), Absence::WaitsOutLease, false).phase_locked();
    let mut follower = Follower { candidate, ..Follower::new() };
    let record = |name: &str| match planned(name, Some(20_000), None) {
        ReadResult::Record(ours) => ReadResult::Record(ObservedRecord { lease: ms(60_000), ..ours }),
        other => other,
    };
    assert_eq!(follower.read(1_000, record("a")), 1_010 + poll);
    assert_eq!(follower.read(9_010, record("b")), 9_020 + poll);
}

#[test]
fn claim_backoff_is_independent_of_phase_locking() {
    let candidate = || Candidate::new(ms(POLL), Absence::WaitsOutLease, false);
    let claim_backoff = ClaimBackoff { delay: ms(1), not_before: at(2), yield_until: at(3), last_fencing_token: 4 };
    assert_eq!(
        candidate().with_claim_backoff(claim_backoff).phase_locked(),
        candidate().phase_locked().with_claim_backoff(claim_backoff)
    );
}

#[test]
fn records_without_usable_schedule_are_polled() {
    for heartbeat in [None, Some(0), Some(POLL / 2), Some(POLL)] {
        assert_polled(Follower::new(), |name| planned(name, heartbeat, None));
    }
    assert_polled(Follower::new(), |name| match planned(name, Some(2_500), Some(0)) {
        ReadResult::Record(ours) => ReadResult::Record(ObservedRecord { writer: Writer::ThirdParty, ..ours }),
        other => other,
    });
}

#[test]
fn candidate_without_phase_locking_polls_at_fixed_interval() {
    let candidate = Candidate::new(ms(POLL), Absence::WaitsOutLease, false);
    assert_polled(Follower { candidate, ..Follower::new() }, |name| planned(name, Some(2_500), None));
}

#[test]
fn renewal_time_is_narrowed_down_by_successive_reads() {
    let mut follower = Follower::new();
    // Each row has the send time of a read, the version that it shows, and when the next read is due.
    for (sent, name, next) in [
        (1_000, "a", 2_010),
        (2_010, "a", 3_020),
        (3_020, "b", 2_010 + 2_500 + 127),
        // The follower searches in steps of an eighth of the interval in which the renewal is expected.
        (4_637, "b", 4_647 + 127),
        (4_774, "c", 4_637 + 2_500 + 80),
        // The steps of a search are at least 80 ms long.
        (7_217, "c", 7_227 + 80),
        // The time of the renewal is now known. Each further read comes a step earlier, and that step is halved as long
        // as the first read finds the renewal.
        (7_307, "d", 7_307 + 2_500 - 45),
        (9_762, "e", 9_762 + 2_500 - 22),
        (12_240, "f", 12_240 + 2_500 - 11),
        (14_729, "f", 14_739 + 20),
        (14_759, "g", 14_759 + 2_500 - 2),
        // The renewal is missing at the latest time at which it was expected, so the pauses between reads grow.
        (17_257, "g", 17_267 + 20),
        (17_259, "g", 17_269 + 80),
        (17_349, "g", 17_359 + 320),
    ] {
        if sent == 7_217 {
            // If the first read of this search finds the renewal, the follower also continues with a step of 45 ms.
            let mut other = follower.fork();
            assert_eq!(other.read(7_227, planned("d", Some(2_500), None)), 7_227 + 2_500 - 45);
        }
        assert_eq!(follower.read(sent, planned(name, Some(2_500), None)), next, "after the read at {sent}");
    }
}

#[test]
fn reads_move_earlier_by_at_most_eighth_heartbeat() {
    let mut follower = Follower::new();
    let (_, mut sent) = follower.follow(900, 2_500, 12);
    let mut pauses = Vec::new();
    for read in 0..30 {
        let next = follower.read(sent, planned(&format!("new {read}"), Some(2_500), None));
        pauses.push(next - sent);
        sent = next;
    }
    assert!(pauses.iter().all(|pause| (2_187..=2_500).contains(pause)), "{pauses:?}");
    assert!(pauses.ends_with(&[2_188; 10]), "{pauses:?}");
}

#[test]
fn late_read_does_not_shift_schedule() {
    let mut follower = Follower::new();
    let (_, aim) = follower.follow(900, 2_500, 12);
    assert_eq!(follower.read(aim + 1_500, planned("late", Some(2_500), None)), aim + 2_500);

    // A read whose response takes more than two heartbeat periods does not shift the schedule either.
    let (sent, now) = (at(aim + 2_500), at(aim + 2_500 + 6_000));
    follower.known.observe(planned("slow", Some(2_500), None), SentAt(sent), ReceivedAt(now), Consistency::Eventual);
    follower.candidate.read_succeeded(&follower.known, SentAt(sent), now);
    let next = follower.candidate.next(&follower.known, now);
    let Next::Wait(next) = next else { panic!("{next:?}") };
    assert!(next > now && next <= now.after(ms(2_500)), "{next:?}");
    assert!(next.after(ms(5)).since(sent).as_millis() % 2_500 <= 10, "on the schedule that it had: {next:?}");
}

#[test]
fn schedule_follows_drifting_clocks() {
    let mut follower = Follower::new();
    // The record announces a heartbeat period of 2,500 ms, which lasts only 2,450 ms on the follower's clock.
    let (mut sent, mut late) = (900_u64, Vec::new());
    while sent < 300_000 {
        let since = (sent + 5).saturating_sub(100);
        late.push(since % 2_450);
        sent = follower.read(sent, planned(&format!("v{}", since / 2_450), Some(2_500), None));
    }

    // A read just before a renewal looks almost a period late for the previous renewal, so such reads are left out. So
    // are the first 40 reads, in which the follower learns the schedule.
    let found: Vec<u64> = late.into_iter().skip(40).filter(|late| *late < 1_800).collect();
    assert!(found.iter().all(|late| *late <= 700), "{found:?}");
    assert!(found.len() > 60, "{}", found.len());
}

#[test]
fn long_heartbeat_interval_gets_intermediate_reads() {
    let mut follower = Follower::new();
    let (found, next) = follower.follow(900, 8_000, 8);
    assert_eq!(next, found + 10 + 5_000);
    // The read between two heartbeats does not move the schedule, whether or not it shows a new version.
    for name in ["v8", "off the schedule"] {
        let mut follower = follower.fork();
        let aimed = follower.read(next, planned(name, Some(8_000), None));
        assert!(aimed.abs_diff(found + 8_000) <= 20, "{name}: {aimed}");
    }
}

/// A holder that renewed only once per lease would lose that lease, so the announced period can't be its real schedule.
#[test]
fn heartbeat_interval_as_long_as_lease_is_ignored() {
    let mut follower = Follower::new();
    let (found, next) = follower.follow(900, 10_000, 8);
    assert_eq!(next, found + 10 + 1_000, "polled");
}

#[test]
fn changed_heartbeat_schedule_is_found_again() {
    let mut follower = Follower::new();
    follower.follow(900, 2_500, 12);
    // The next holder renews at other times, and less often.
    let mut next = follower.read(100_000, planned("next", Some(4_000), None));
    assert_eq!(next, 100_010 + POLL, "its schedule is not known");
    let (mut reads, mut late) = (0, u64::MAX);
    while late > 40 {
        let version = (next + 5 - 97_300) / 4_000;
        late = (next + 5 - 97_300) % 4_000;
        next = follower.read(next, planned(&format!("w{version}"), Some(4_000), None));
        reads += 1;
        assert!(reads < 40, "{late} ms after the renewal");
    }
}

#[test]
fn announced_release_is_polled_urgently_then_backs_off() {
    let mut follower = Follower::new();
    follower.read(500, planned("z", Some(2_500), None));
    // The announcement was written between 500 and 1,010 ms, so the release is due between 2,500 and 3,010 ms.
    assert_eq!(read_announced(&mut follower, 1_000, "a", 2_000), 2_010, "after a poll, which comes first");
    assert_eq!(read_announced(&mut follower, 2_010, "a", 2_000), 2_450, "a little before the end");
    let mut sent = 2_450;
    let mut pauses = Vec::new();
    while sent < 60_000 {
        // The pauses grow with the time since the drain began. Renewals during the drain do not restart that time.
        let next = read_announced(&mut follower, sent, &format!("d{}", sent / 2_500), 0);
        let pause = next - sent - 10;
        // The read at 2,460 showed that the drain had begun.
        let most = (sent + 10).saturating_sub(2_460).div_ceil(10);
        assert!(pause <= most.clamp(15, POLL), "{pause} ms at {sent}");
        pauses.push(pause);
        sent = next;
    }
    assert_eq!(pauses[..7], [15; 7]);
    assert_eq!(pauses.iter().max(), Some(&POLL));
    assert!(pauses.len() < 110, "{} reads in a minute", pauses.len());

    // A record with another heartbeat period does not restart the time of the drain either.
    for heartbeat in [None, Some(4_000)] {
        let mut follower = follower.fork();
        let next = follower.read(sent, planned("other", heartbeat, Some(0)));
        assert!(next >= sent + 500, "{heartbeat:?}: {next}");
    }

    // The frequent reads end with the first record that announces no release.
    assert!(follower.read(sent, planned("next", Some(2_500), None)) >= sent + 500, "polling is not urgent any more");
}

#[test]
fn uncertain_release_time_uses_bounded_extra_reads() {
    // The follower has no earlier read, so the announcement may have been written at any time in the last heartbeat
    // period.
    let mut follower = Follower::new();
    let (first, end) = (60_000, 60_010 + 5_000);
    let mut sent = read_announced(&mut follower, first, "a", 5_000);
    assert_eq!(sent, first + 10 + POLL);
    while sent < end {
        sent = read_announced(&mut follower, sent, "a", 5_000);
    }
    assert!((25..=40).contains(&follower.reads), "{} reads", follower.reads);
}

#[test]
fn release_time_is_recomputed_from_next_heartbeat() {
    let mut follower = Follower::new();
    let (_, next) = follower.follow(900, 2_500, 12);
    // The holder announced some time ago that it ends 250 ms after the heartbeat that is now due. This read comes just
    // before that heartbeat, so it still shows the announcement with 1,900 ms left.
    let again = read_announced(&mut follower, next, "announced", 1_900);
    assert_eq!(again, next + 10 + 20, "the heartbeat is still to come");
    let eager = read_announced(&mut follower, again, "heartbeat", 250);
    assert!(eager < again + 250, "{eager}");

    // The heartbeat has corrected the estimate of the release. By the old estimate, the frequent reads would begin
    // later.
    let mut sent = eager;
    while sent < again + 300 {
        let next = read_announced(&mut follower, sent, "heartbeat", 250);
        assert!(next <= sent + 10 + 30 || next <= again + 250, "{next} after {sent}");
        sent = next;
    }
}

#[test]
fn next_leaders_schedule_is_found_after_announced_release() {
    let mut follower = Follower::new();
    let mut sent = 900;
    while sent < 10_000 {
        sent = follower.read(sent, with_fencing_token(7, planned("going", Some(2_500), Some(0))));
    }
    assert!(follower.reads > 30, "{} reads", follower.reads);

    // The next leader renews at 12,600 ms, 15,100 ms and so on. The follower finds the first renewal by polling, and
    // then searches for the exact time of the following ones.
    (follower.reads, sent) = (0, 10_100);
    let (mut seen, mut last) = (0, sent);
    while seen < 3 {
        last = sent;
        seen = (sent + 5 - 10_100) / 2_500;
        sent = follower.read(sent, with_fencing_token(8, planned(&format!("v{seen}"), Some(2_500), None)));
    }
    assert!(last - 17_600 <= 100, "{last}");
    assert!(follower.reads <= 18, "{} reads", follower.reads);
}

#[test]
fn new_term_resets_heartbeat_schedule() {
    let mut follower = Follower::new();
    let (mut next, mut renewals) = (900, 0);
    while renewals < 12 {
        let version = (next + 5 - 100) / 2_500;
        next = follower.read(next, with_fencing_token(7, planned(&format!("v{version}"), Some(2_500), None)));
        renewals = version;
    }
    assert!(next > 30_000 && (next + 5 - 100) % 2_500 <= 40, "{next}");

    // A new version between two renewals does not change the schedule, unless it has the fencing token of a new term.
    let mut same = follower.fork();
    let between = next - 1_000;
    assert_eq!(same.read(between, with_fencing_token(7, planned("between", Some(2_500), None))), next);
    assert_eq!(follower.read(between, with_fencing_token(8, planned("taken", Some(2_500), None))), between + 10 + POLL);
}

/// A holder that may release without an announcement asks followers to read more often. Once its heartbeat is overdue,
/// its machine has probably crashed and no release will come, so followers ignore that request.
#[test]
fn close_polls_end_when_renewals_do() {
    let close = |name: &str, poll: u64| {
        let plan = Plan { heartbeat: Some(ms(2_500)), ending: None, poll_interval: Some(ms(poll)) };
        ReadResult::Record(ObservedRecord { plan, ..observed(name) })
    };
    for (asked, pause) in [(250, 250), (10, 100)] {
        let mut follower = Follower::new();
        let mut sent = 0;
        let mut pauses = Vec::new();
        while sent < 9_000 {
            let next = follower.read(sent, close("a", asked));
            pauses.push(next - sent - 10);
            sent = next;
        }
        let closely = usize::try_from(3_500 / (pause + 10)).unwrap();
        assert!(pauses[..closely].iter().all(|is| *is == pause), "{pauses:?}");
        assert!(pauses[closely + 1..].iter().all(|is| *is >= POLL / 2), "{pauses:?}");
    }
}
