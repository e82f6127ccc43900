//! R7: which records a client deletes after they have come back, and when it looks for them.

use super::*;

/// The time after which a second attempt at a write is sent.
const ATTEMPT_TIMEOUT: u64 = 1_000;
/// When the acquisition is over, unless a test says otherwise.
const OVER: u64 = 5_000;

/// A write of an acquisition whose release deletes the record.
#[derive(Debug, Clone, Copy)]
enum Sent {
    CreatingClaim,
    CreatingRelease,
    /// A claim that replaces a version.
    Takeover,
    Renewal,
}

fn write(sent: Sent, name: &str) -> Write {
    let claim = WriteKind::Claim { fencing_token: 1 };
    let (kind, or_absent) = match sent {
        Sent::CreatingClaim => (claim, true),
        Sent::CreatingRelease => (WriteKind::Release, true),
        Sent::Takeover => (claim, false),
        Sent::Renewal => (WriteKind::Renew, false),
    };
    Write { kind, or_absent, ..Write::release(version(name), AcceptedVersions::new(), ms(L)) }
}

/// An acquisition that has sent these writes at time 0, and has no response yet.
fn acquisition(writes: &[(Sent, &str)]) -> CreatingWrites {
    let mut acquisition = CreatingWrites::default();
    for (sent, name) in writes {
        acquisition.sent(&write(*sent, name), SentAt(at(0)), true);
    }
    acquisition
}

fn search_after(acquisition: CreatingWrites, over: u64) -> LeftoverSearch {
    let mut search = LeftoverSearch::default();
    search.add(acquisition.leftovers(at(over)));
    search
}

/// Asks the search once per second after `from`, as its driver does. Returns the times of its reads, and of its end.
fn run(search: &mut LeftoverSearch, from: u64) -> (Vec<u64>, u64) {
    let mut reads = Vec::new();
    for now in (1..200).map(|seconds| from + seconds * 1_000) {
        match search.begin_due_read(at(now)) {
            Some(true) => reads.push(now),
            Some(false) => {}
            None => return (reads, now),
        }
    }
    panic!("the search has not ended, after reads at {reads:?}");
}

/// Any other version may belong to a live holder. If its record were deleted, a second holder could create it again.
#[test]
fn only_versions_of_own_creating_writes_are_deleted() {
    let writes = [(Sent::CreatingClaim, "a"), (Sent::Takeover, "b"), (Sent::Renewal, "c"), (Sent::CreatingClaim, "d")];
    let search = search_after(acquisition(&writes), OVER);

    for (what, name, expected) in [
        ("the first claim", "a", true),
        ("a repeated claim", "d", true),
        ("a write that needs a record", "b", false),
        ("a renewal", "c", false),
        ("the version of another holder", "x", false),
    ] {
        for now in [OVER, OVER + 60_000] {
            assert_eq!(search.deletes(&version(name), at(now)), expected, "{what}, at {now}");
        }
    }
}

#[test]
fn record_is_kept_unless_the_user_wants_it_deleted() {
    let mut kept = CreatingWrites::default();
    kept.sent(&write(Sent::CreatingClaim, "a"), SentAt(at(0)), false);
    assert_eq!(kept.deleted_version(), None);
    assert_eq!(search_after(kept.clone(), OVER).begin_due_read(at(OVER + 1_000)), None);

    // The user may ask for the deletion as late as with the release.
    let mut deleted = kept;
    deleted.sent(&Write::release(version("r"), AcceptedVersions::new(), ms(L)), SentAt(at(100)), true);
    assert_eq!(deleted.deleted_version(), Some(&version("a")));
    assert!(search_after(deleted, OVER).deletes(&version("a"), at(OVER)));
}

#[test]
fn deleted_version_is_that_of_the_first_creating_claim() {
    let created = acquisition(&[(Sent::CreatingClaim, "a"), (Sent::CreatingClaim, "b"), (Sent::Renewal, "c")]);
    assert_eq!(created.deleted_version(), Some(&version("a")));

    let taken_over = acquisition(&[(Sent::Takeover, "a"), (Sent::Renewal, "b")]);
    assert_eq!(taken_over.deleted_version(), None);
}

#[test]
fn write_is_searched_for_only_if_it_may_be_left() {
    use Sent::{CreatingClaim, CreatingRelease};

    for (what, sent, response_at, over, expected) in [
        ("no response", CreatingClaim, None, OVER, true),
        ("a response before a second attempt", CreatingClaim, Some(ATTEMPT_TIMEOUT - 1), OVER, false),
        ("a second attempt may be in flight", CreatingClaim, Some(ATTEMPT_TIMEOUT), OVER, true),
        ("a much later response", CreatingClaim, Some(3 * ATTEMPT_TIMEOUT), OVER, true),
        ("an applied release leaves its record", CreatingRelease, Some(10), OVER, true),
        ("a request may take almost a minute", CreatingClaim, None, 59_999, true),
        ("no request takes a minute", CreatingClaim, None, 60_000, false),
        ("nor longer", CreatingClaim, None, 70_000, false),
    ] {
        let mut acquisition = acquisition(&[(sent, "a")]);
        if let Some(time) = response_at {
            acquisition.on_response(&version("a"), ms(ATTEMPT_TIMEOUT), at(time));
        }

        let is_searched_for = search_after(acquisition, over).begin_due_read(at(over)).is_some();
        assert_eq!(is_searched_for, expected, "{what}");
    }
}

#[test]
fn response_settles_only_its_own_write() {
    let mut acquisition = acquisition(&[(Sent::CreatingClaim, "a"), (Sent::CreatingClaim, "b")]);
    acquisition.on_response(&version("b"), ms(ATTEMPT_TIMEOUT), at(10));

    let search = search_after(acquisition, OVER);
    assert_eq!(["a", "b"].map(|name| search.deletes(&version(name), at(OVER))), [true, false]);
}

/// The released record refuses a late copy of the cancelled claim, so it must not be deleted at once.
#[test]
fn record_of_a_release_stays_for_ten_seconds() {
    let search = search_after(acquisition(&[(Sent::CreatingRelease, "r")]), OVER);

    for (elapsed, expected) in [(0, false), (9_999, false), (10_000, true), (30_000, true)] {
        assert_eq!(search.deletes(&version("r"), at(OVER + elapsed)), expected, "after {elapsed} ms");
    }
}

#[test]
fn search_reads_five_times_within_a_minute() {
    let mut search = search_after(acquisition(&[(Sent::CreatingClaim, "a")]), OVER);

    let (reads, end) = run(&mut search, OVER);

    assert_eq!(reads, [1_000, 3_000, 10_000, 30_000, 60_000].map(|elapsed| OVER + elapsed));
    assert_eq!(end, OVER + 61_000);
}

#[test]
fn pause_of_the_process_costs_one_read() {
    let mut search = search_after(acquisition(&[(Sent::CreatingClaim, "a")]), OVER);

    let (reads, _) = run(&mut search, OVER + 100_000);

    assert_eq!(reads, [OVER + 101_000]);
}

#[test]
fn leftovers_of_one_key_share_their_reads() {
    let mut search = search_after(acquisition(&[(Sent::CreatingClaim, "a")]), 0);
    search.add(acquisition(&[(Sent::CreatingClaim, "b")]).leftovers(at(2_000)));

    let (reads, _) = run(&mut search, 0);

    // The read after 3 s is the second one for `a`, and the first one for `b`.
    assert_eq!(reads, [1, 3, 5, 10, 12, 30, 32, 60, 62].map(|seconds| seconds * 1_000));
}

#[test]
fn latest_sixty_four_versions_of_a_key_are_remembered() {
    let mut search = LeftoverSearch::default();
    for number in 0..70 {
        search.add(acquisition(&[(Sent::CreatingClaim, &number.to_string())]).leftovers(at(OVER)));
    }

    let remembered: Vec<u32> = (0..70).filter(|n| search.deletes(&version(&n.to_string()), at(OVER))).collect();
    assert_eq!(remembered, Vec::from_iter(6..70));
}

/// The record of an earlier holder may have that holder's checkpoint.
#[test]
fn caller_without_the_lock_deletes_only_a_new_record_or_a_leftover() {
    let search = search_after(acquisition(&[(Sent::CreatingClaim, "a"), (Sent::CreatingRelease, "r")]), OVER);

    for (what, replaced, search, expected) in [
        ("a new record", None, None, true),
        ("the leftover of a claim", Some("a"), Some(&search), true),
        ("the leftover of a release", Some("r"), Some(&search), true),
        ("a holder's record, beside leftovers", Some("x"), Some(&search), false),
        ("a holder's record", Some("x"), None, false),
    ] {
        let mut acquisition = CreatingWrites::new(replaced.map(version).as_ref(), search);
        let claim = if replaced.is_some() { Sent::Takeover } else { Sent::CreatingClaim };
        acquisition.sent(&write(claim, "c"), SentAt(at(OVER)), true);

        assert_eq!(acquisition.may_delete_unused(), expected, "{what}");
    }
}
