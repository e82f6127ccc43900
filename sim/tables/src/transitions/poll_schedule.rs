//! When a follower reads next: after found renewals and missed ones, when the schedule moves, and around announced
//! releases.

mod follower;

use self::follower::{Follower, POLL, announced, assert_polled, of, planned};
use super::*;

#[test]
fn follower_reads_shortly_after_each_renewal() {
    let mut follower = Follower::new();
    // It polls until one read shows nothing new and a later one does. From there on it narrows the time down.
    let (found, next) = follower.follows(900, 2_500, 12);
    assert!(follower.reads <= 20, "{} reads for twelve renewals", follower.reads);
    let (reads, renewals) = (follower.reads, 40);
    let (again, _) = follower.follows(next, 2_500, renewals);
    let late = (again + 5 - 100) % 2_500;
    assert!(late <= 40, "{late} ms after the renewal ({found})");
    assert!(follower.reads - reads <= renewals * 6 / 5, "{} reads for {renewals} renewals", follower.reads - reads);
}

#[test]
fn reads_back_off_while_renewal_is_missing() {
    let mut follower = Follower::new();
    let (_, next) = follower.follows(900, 2_500, 12);
    let gone = |follower: &mut Follower, sent| follower.reads(sent, planned("gone", Some(2_500), None));
    let mut sent = gone(&mut follower, next);
    // That version was new. The holder crashed after writing it.
    let mut pauses = Vec::new();
    for _ in 0..6 {
        let next = gone(&mut follower, sent);
        pauses.push(next - sent - 10);
        sent = next;
    }
    assert_eq!(pauses, [20, 80, 320, POLL, POLL, POLL]);
}

/// Reads a record whose heartbeats come at random times, so that each read is a search. Returns how many reads there
/// are beyond those of polls.
fn reads_beyond_polls(mut follower: Follower, from: u64, ending: Option<u64>) -> i64 {
    let (mut sent, end) = (from, from + 600_000);
    let mut random = fastrand::Rng::with_seed(1);
    let (mut renewal, mut version) = (from + 100, 0);
    follower.reads = 0;
    while sent < end {
        while renewal <= sent {
            renewal += random.u64(700..1_500);
            version += 1;
        }
        let ending = ending.map(|ending| ending - (sent - from));
        sent = follower.reads(sent, planned(&format!("any {version}"), Some(1_100), ending));
    }
    i64::from(follower.reads) - i64::try_from((end - from) / POLL).unwrap_or_default()
}

#[test]
fn reads_stay_within_regular_polling_budget() {
    let beyond = reads_beyond_polls(Follower::new(), 900, None);
    assert!(beyond <= 10, "{beyond} more");
    let beyond = reads_beyond_polls(Follower::new(), 900, Some(3_600_000));
    assert!(beyond <= 10, "{beyond} more before an announced end");
    // Reads that were not needed in a long calm are not added later.
    let mut calm = Follower::new();
    let (last, _) = calm.follows(900, 4_000, 200);
    let beyond = reads_beyond_polls(calm, last + 4_000, None);
    assert!(beyond <= 10, "{beyond} more after a calm");
    // Nor do the reads for an announced release change the budget.
    let mut ended = Follower::new();
    let mut sent = 900;
    while sent < 10_000 {
        sent = ended.reads(sent, planned("going", Some(1_100), Some(0)));
    }
    let beyond = reads_beyond_polls(ended, sent, None);
    assert!(beyond <= 10, "{beyond} more after an end");
}

/// A holder that has announced its end renews as usual. Followers read as often as before, and do not lose its
/// schedule.
#[test]
fn distant_announced_release_does_not_increase_reads() {
    let mut follower = Follower::new();
    let (_, mut sent) = follower.follows(900, 2_500, 12);
    let end = sent + 60_000;
    follower.reads = 0;
    while sent < end - 3_000 {
        let version = (sent + 5 - 100) / 2_500;
        let written = 100 + version * 2_500;
        sent = follower.reads(sent, planned(&format!("v{version}"), Some(2_500), Some(end - written)));
    }
    assert!(follower.reads <= 30, "{} reads for 23 heartbeats", follower.reads);
}

/// The end was announced within the last heartbeat period, however long ago the last read was.
#[test]
fn announced_release_is_polled_closely_after_long_gap() {
    let mut follower = Follower::new();
    follower.reads(500, planned("z", Some(2_500), None));
    let end = 60_010 + 5_000;
    let mut sent = announced(&mut follower, 60_000, "a", 5_000);
    while sent < end {
        let next = announced(&mut follower, sent, "a", 5_000);
        assert!(sent < end - 2_550 || next <= sent + 10 + 2_500 / 32 + 1, "{next} after {sent}");
        sent = next;
    }
}

/// The record may have been written between two heartbeats, at any time since the last read.
#[test]
fn release_announced_between_heartbeats_is_polled_immediately() {
    let mut follower = Follower::new();
    let (found, next) = follower.follows(900, 8_000, 8);
    assert_eq!(next, found + 10 + 5_000);
    let mut sent = next;
    while sent < next + 2_500 {
        let after = follower.reads(sent, planned("leaving", Some(8_000), Some(3_000)));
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
    assert_eq!(follower.reads(1_000, record("a")), 1_010 + poll);
    assert_eq!(follower.reads(9_010, record("b")), 9_020 + poll);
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
    // When a read is sent, what it shows, and when the next one is sent.
    for (sent, name, next) in [
        (1_000, "a", 2_010),
        (2_010, "a", 3_020),
        (3_020, "b", 2_010 + 2_500 + 127),
        // It searches in steps of an eighth of the unknown time.
        (4_637, "b", 4_647 + 127),
        (4_774, "c", 4_637 + 2_500 + 80),
        // The steps are at least 80 ms.
        (7_217, "c", 7_227 + 80),
        // Found. The step is halved as long as the first read finds the renewal.
        (7_307, "d", 7_307 + 2_500 - 45),
        (9_762, "e", 9_762 + 2_500 - 22),
        (12_240, "f", 12_240 + 2_500 - 11),
        (14_729, "f", 14_739 + 20),
        (14_759, "g", 14_759 + 2_500 - 2),
        // At the time by which it must have come, and later.
        (17_257, "g", 17_267 + 20),
        (17_259, "g", 17_269 + 80),
        (17_349, "g", 17_359 + 320),
    ] {
        if sent == 7_217 {
            // The first read of a search may find it too.
            let mut other = follower.fork();
            assert_eq!(other.reads(7_227, planned("d", Some(2_500), None)), 7_227 + 2_500 - 45);
        }
        assert_eq!(follower.reads(sent, planned(name, Some(2_500), None)), next, "after the read at {sent}");
    }
}

#[test]
fn reads_move_earlier_by_at_most_eighth_heartbeat() {
    let mut follower = Follower::new();
    let (_, mut sent) = follower.follows(900, 2_500, 12);
    let mut pauses = Vec::new();
    for read in 0..30 {
        let next = follower.reads(sent, planned(&format!("new {read}"), Some(2_500), None));
        pauses.push(next - sent);
        sent = next;
    }
    assert!(pauses.iter().all(|pause| (2_187..=2_500).contains(pause)), "{pauses:?}");
    assert!(pauses.ends_with(&[2_188; 10]), "{pauses:?}");
}

#[test]
fn late_read_does_not_shift_schedule() {
    let mut follower = Follower::new();
    let (_, aim) = follower.follows(900, 2_500, 12);
    assert_eq!(follower.reads(aim + 1_500, planned("late", Some(2_500), None)), aim + 2_500);
    // Nor does a read whose answer takes longer than some heartbeats.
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
    // The record says 2,500, which are 2,450 on this clock.
    let (mut sent, mut late) = (900_u64, Vec::new());
    while sent < 300_000 {
        let since = (sent + 5).saturating_sub(100);
        late.push(since % 2_450);
        sent = follower.reads(sent, planned(&format!("v{}", since / 2_450), Some(2_500), None));
    }
    // Reads that came too early are those just before a renewal.
    let found: Vec<u64> = late.into_iter().skip(40).filter(|late| *late < 1_800).collect();
    assert!(found.iter().all(|late| *late <= 700), "{found:?}");
    assert!(found.len() > 60, "{}", found.len());
}

#[test]
fn long_heartbeat_interval_gets_intermediate_reads() {
    let mut follower = Follower::new();
    let (found, next) = follower.follows(900, 8_000, 8);
    assert_eq!(next, found + 10 + 5_000);
    // What such a read shows, new or not, does not move the schedule.
    for name in ["v8", "off the schedule"] {
        let mut follower = follower.fork();
        let aimed = follower.reads(next, planned(name, Some(8_000), None));
        assert!(aimed.abs_diff(found + 8_000) <= 20, "{name}: {aimed}");
    }
}

/// A holder that renews this rarely would lose its lease.
#[test]
fn heartbeat_interval_as_long_as_lease_is_ignored() {
    let mut follower = Follower::new();
    let (found, next) = follower.follows(900, 10_000, 8);
    assert_eq!(next, found + 10 + 1_000, "polled");
}

#[test]
fn changed_heartbeat_schedule_is_found_again() {
    let mut follower = Follower::new();
    follower.follows(900, 2_500, 12);
    // The next holder renews at other times, and less often.
    let mut next = follower.reads(100_000, planned("next", Some(4_000), None));
    assert_eq!(next, 100_010 + POLL, "its schedule is not known");
    let (mut reads, mut late) = (0, u64::MAX);
    while late > 40 {
        let version = (next + 5 - 97_300) / 4_000;
        late = (next + 5 - 97_300) % 4_000;
        next = follower.reads(next, planned(&format!("w{version}"), Some(4_000), None));
        reads += 1;
        assert!(reads < 40, "{late} ms after the renewal");
    }
}

#[test]
fn announced_release_is_polled_urgently_then_backs_off() {
    let mut follower = Follower::new();
    follower.reads(500, planned("z", Some(2_500), None));
    // Announced between 500 and 1,010, so the holder releases between 2,500 and 3,010.
    assert_eq!(announced(&mut follower, 1_000, "a", 2_000), 2_010, "after a poll, which comes first");
    assert_eq!(announced(&mut follower, 2_010, "a", 2_000), 2_450, "a little before the end");
    let mut sent = 2_450;
    let mut pauses = Vec::new();
    while sent < 60_000 {
        // Renewals during the drain do not restart it.
        let next = announced(&mut follower, sent, &format!("d{}", sent / 2_500), 0);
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
    // Nor does another heartbeat period.
    for heartbeat in [None, Some(4_000)] {
        let mut follower = follower.fork();
        let next = follower.reads(sent, planned("other", heartbeat, Some(0)));
        assert!(next >= sent + 500, "{heartbeat:?}: {next}");
    }
    // The next holder is followed as usual.
    assert!(follower.reads(sent, planned("next", Some(2_500), None)) >= sent + 500, "polling is not urgent any more");
}

#[test]
fn uncertain_release_time_uses_bounded_extra_reads() {
    // This is the first read, so the end was announced at any time within a heartbeat.
    let mut follower = Follower::new();
    let (first, end) = (60_000, 60_010 + 5_000);
    let mut sent = announced(&mut follower, first, "a", 5_000);
    assert_eq!(sent, first + 10 + POLL);
    while sent < end {
        sent = announced(&mut follower, sent, "a", 5_000);
    }
    assert!((25..=40).contains(&follower.reads), "{} reads", follower.reads);
}

#[test]
fn release_time_is_recomputed_from_next_heartbeat() {
    let mut follower = Follower::new();
    let (_, next) = follower.follows(900, 2_500, 12);
    // Announced some time ago, for 250 ms after the heartbeat that is due. This read misses that heartbeat.
    let again = announced(&mut follower, next, "announced", 1_900);
    assert_eq!(again, next + 10 + 20, "the heartbeat is still to come");
    let eager = announced(&mut follower, again, "heartbeat", 250);
    assert!(eager < again + 250, "{eager}");
    // Otherwise the search would begin a second later.
    let mut sent = eager;
    while sent < again + 300 {
        let next = announced(&mut follower, sent, "heartbeat", 250);
        assert!(next <= sent + 10 + 30 || next <= again + 250, "{next} after {sent}");
        sent = next;
    }
}

#[test]
fn next_leaders_schedule_is_found_after_announced_release() {
    let mut follower = Follower::new();
    let mut sent = 900;
    while sent < 10_000 {
        sent = follower.reads(sent, of(7, planned("going", Some(2_500), Some(0))));
    }
    assert!(follower.reads > 30, "{} reads", follower.reads);
    // It is renewed at 12,600, 15,100, …. The first renewal is polled for, the next one searched for.
    (follower.reads, sent) = (0, 10_100);
    let (mut seen, mut last) = (0, sent);
    while seen < 3 {
        last = sent;
        seen = (sent + 5 - 10_100) / 2_500;
        sent = follower.reads(sent, of(8, planned(&format!("v{seen}"), Some(2_500), None)));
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
        next = follower.reads(next, of(7, planned(&format!("v{version}"), Some(2_500), None)));
        renewals = version;
    }
    assert!(next > 30_000 && (next + 5 - 100) % 2_500 <= 40, "{next}");
    // Between two renewals a read shows nothing, unless there was another acquisition.
    let mut same = follower.fork();
    let between = next - 1_000;
    assert_eq!(same.reads(between, of(7, planned("between", Some(2_500), None))), next);
    assert_eq!(follower.reads(between, of(8, planned("taken", Some(2_500), None))), between + 10 + POLL);
}

/// A holder that may release without an announcement asks for more reads. Once its heartbeat is overdue it has crashed
/// with its machine, and there is no release to notice.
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
            let next = follower.reads(sent, close("a", asked));
            pauses.push(next - sent - 10);
            sent = next;
        }
        let closely = usize::try_from(3_500 / (pause + 10)).unwrap();
        assert!(pauses[..closely].iter().all(|is| *is == pause), "{pauses:?}");
        assert!(pauses[closely + 1..].iter().all(|is| *is >= POLL / 2), "{pauses:?}");
    }
}
