//! The steps of [`Sealing`] a fencing token after each response, and which renewals prove that a seal may rely on a
//! read of the fence record.

use super::*;
use crate::protocol::{MAX_FENCING_TOKEN, SealOutcome, SealStep, Sealing};

const VALIDITY: Duration = Duration::from_secs(8);

/// Begins at time 0 to seal `fencing_token`, after a read of the fence record has shown `seen`.
fn sealing(fencing_token: u64, seen: Option<u64>) -> Sealing {
    Sealing::new(fencing_token, seen, at(0), VALIDITY)
}

/// The step that replaces `seen` by `fencing_token` in the fence record.
fn seal(fencing_token: u64, seen: Option<u64>) -> SealStep {
    SealStep::Seal { fencing_token, seen }
}

#[test]
fn seal_is_retried_until_answered_or_expired() {
    let mut open = sealing(3, Some(2));
    assert_eq!(open.step(at(0)), seal(3, Some(2)));
    open.on_response(SealOutcome::Unknown);
    assert_eq!(open.step(at(7_999)), seal(3, Some(2)), "the same seal again");
    assert_eq!(open.step(at(8_000)), SealStep::GiveUp);
    open.on_response(SealOutcome::Done);
    assert_eq!(
        open.step(at(9_000)),
        SealStep::Done(3),
        "the answer counts; the holder knows whether the lease is still held"
    );
}

#[test]
fn seal_pauses_after_each_failure_and_each_refusal_but_the_first() {
    let mut open = sealing(3, Some(2));
    let answers = [SealOutcome::Done, SealOutcome::Unknown, SealOutcome::Found(Some(3))];
    assert_eq!(answers.map(|answer| open.pauses_after(answer)), [false, true, false]);
    open.on_response(SealOutcome::Found(Some(3)));
    assert_eq!(answers.map(|answer| open.pauses_after(answer)), [false, true, true]);
    assert_eq!([0.0, 1.0].map(|jitter| Sealing::pause(ms(1_000), jitter)), [ms(100), ms(200)]);
}

#[test]
fn sealed_token_exceeds_seen_token_within_limit() {
    assert_eq!(sealing(1, None).step(at(0)), seal(1, None));
    assert_eq!(sealing(9, Some(4)).step(at(0)), seal(9, Some(4)), "the lock's record has the larger token");
    assert_eq!(sealing(2, Some(4)).step(at(0)), seal(5, Some(4)));
    assert_eq!(sealing(MAX_FENCING_TOKEN, Some(1)).step(at(0)), seal(MAX_FENCING_TOKEN, Some(1)));
    assert_eq!(sealing(1, Some(MAX_FENCING_TOKEN)).step(at(0)), SealStep::Exhausted);
    assert_eq!(sealing(1, Some(u64::MAX)).step(at(0)), SealStep::Exhausted);
}

/// The refusal of a seal may show the fencing token of a newer leader, whom another seal would depose. Only a renewal
/// that is sent after the refusal, and is applied, proves that there is no such leader.
#[test]
fn refused_seal_waits_for_renewal_sent_afterwards() {
    let version = |text: &str| Version::new(text);
    for (found, next) in [(Some(7), 8), (Some(1), 3), (None, 3)] {
        let mut open = sealing(3, Some(2));
        // This renewal is already in flight when the refusal arrives.
        open.on_write_sent(&version("before"));
        open.on_response(SealOutcome::Found(found));
        assert!(open.step(at(10)) == SealStep::Renew && open.wants_renewal(), "{found:?}");
        open.on_version_seen(&version("before"));
        assert_eq!(open.step(at(20)), SealStep::Renew, "sent before the read, so it proves nothing");
        open.on_write_sent(&version("after"));
        assert!(open.step(at(30)) == SealStep::Renew && !open.wants_renewal(), "a sent write may not be applied");
        open.on_write_sent(&version("again"));
        open.on_version_seen(&version("third-party"));
        assert_eq!(open.step(at(40)), SealStep::Renew);
        open.on_version_seen(&version("after"));
        assert_eq!(open.step(at(50)), seal(next, found));

        // The second seal is refused too, so the renewals that were sent before this refusal prove nothing.
        open.on_response(SealOutcome::Found(Some(20)));
        open.on_version_seen(&version("again"));
        assert_eq!(open.step(at(60)), SealStep::Renew);
        assert_eq!(open.step(at(8_000)), SealStep::GiveUp);
    }
}

/// A renewal that was sent between two refusals is no proof for the seal that follows the second refusal.
#[test]
fn each_refused_seal_needs_its_own_renewal() {
    let mut open = sealing(3, Some(2));
    open.on_response(SealOutcome::Found(Some(5)));
    open.on_write_sent(&version("one"));
    open.on_response(SealOutcome::Found(Some(7)));
    assert!(open.wants_renewal());
    open.on_version_seen(&version("one"));
    assert_eq!(open.step(at(10)), SealStep::Renew);
    open.on_write_sent(&version("two"));
    open.on_version_seen(&version("two"));
    assert_eq!(open.step(at(20)), seal(8, Some(7)));
}

#[test]
fn recent_unanswered_renewals_are_remembered_for_sealing() {
    let mut open = sealing(3, Some(2));
    open.on_response(SealOutcome::Found(Some(5)));
    for n in 0..100 {
        open.on_write_sent(&Version::new(format!("v{n}")));
    }
    open.on_version_seen(&Version::new("v0"));
    assert_eq!(open.step(at(10)), SealStep::Renew, "no condition names it any more");
    open.on_version_seen(&Version::new("v97"));
    assert_eq!(open.step(at(10)), seal(6, Some(5)));
}

/// R13: successful reads do not shorten the backoff after a failed claim, because writes may still fail.
#[test]
fn failed_claims_back_off_despite_successful_reads() {
    use crate::protocol::ClaimFailure;
    let poll = 1_000;
    let mut free = Observation::default();
    free.observe(ReadResult::Absent, SentAt(at(0)), ReceivedAt(at(0)), Consistency::Strong);
    let pause = |failure: ClaimFailure, failures: u32| {
        let mut candidate = Candidate::new(ms(poll), Absence::WaitsOutLease, false);
        for _ in 0..failures {
            candidate.claim_failed(failure, at(0), 1.0);
        }
        candidate.read_succeeded(&free, SentAt(at(0)), at(0));
        (0..=12_000).step_by(50).find(|now| matches!(candidate.next(&free, at(*now)), Next::Claim(_)))
    };
    for (failure, pauses) in [
        (ClaimFailure::NoResponse, [250, 500, 1_000, 1_000, 1_000, 1_000]),
        (ClaimFailure::Throttled, [250, 500, 1_000, 2_000, 4_000, 8_000]),
        (ClaimFailure::NeedsOperator, [250, 500, 1_000, 2_000, 4_000, 8_000]),
        (ClaimFailure::NotSealed, [3_000, 6_000, 10_000, 10_000, 10_000, 10_000]),
    ] {
        for (failures, expected) in (1..).zip(pauses) {
            assert_eq!(pause(failure, failures), Some(expected), "{failure:?} {failures}");
        }
    }
    let mut candidate = Candidate::new(ms(poll), Absence::WaitsOutLease, false);
    (0..9).for_each(|_| candidate.claim_failed(ClaimFailure::Throttled, at(0), 1.0));
    candidate.refused(ObserveOutcome::Changed, at(0));
    candidate.read_succeeded(&free, SentAt(at(11_000)), at(11_000));
    candidate.claim_failed(ClaimFailure::Throttled, at(11_000), 1.0);
    candidate.read_succeeded(&free, SentAt(at(11_000)), at(11_000));
    assert_eq!(
        candidate.next(&free, at(11_250)),
        Next::Claim(claimable(None, 1)),
        "writes succeeded, so the backoff was reset"
    );
}
