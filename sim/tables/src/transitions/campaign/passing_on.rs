//! R7: when the claim of a client's next caller may replace the release of a lock, and what the release does meanwhile.

use super::super::script::In::{self, Resign, Send, Unknown, WorkEnded};
use super::super::script::{Scripted, after, holding, with};
use super::*;

/// How long a release waits for the next caller's claim, in a client that has not measured a round trip.
const TIME_FOR_CLAIM: u64 = 20;

/// A lock with the version `a`, for which another caller of the same client waits.
struct Handover {
    process: Process,
    holder: Scripted,
    release: LockRelease,
    next_caller: Campaign<Failed>,
}

impl Handover {
    /// Wins the lock at time 0, gives its holder `inputs`, and begins the release at `now`.
    fn begin(inputs: &[In], now: u64) -> Self {
        let mut process = Process::default();
        process.memory.observe(record("a"), SentAt(at(0)), at(10), Consistency::Strong);
        process.memory.set_held(Some(at(10)));

        process.now = now;
        let next_caller = process.begin(lock(WaitPolicy::Unlimited, LOCK));
        let mut holder = after(&with(holding(), inputs));
        let policy = ReleasePolicy { poll_interval: ms(POLL), is_plain: true, fencing_token: Some(4) };
        let release = LockRelease::begin(&mut holder, policy, &mut process.client());

        Self { process, holder, release, next_caller }
    }

    fn verdict(&self) -> Verdict {
        self.process.memory.key.observation.verdict(at(self.process.now), Absence::WaitsOutLease)
    }

    fn step_release(&mut self) -> Step {
        self.release.step(&mut self.holder, &self.process.client());
        self.holder.step(at(self.process.now))
    }
}

/// In every other case the next caller must wait for the release, or for a whole lease.
#[test]
fn lock_is_passed_on_only_after_its_work_and_before_its_deadline() {
    let free = Verdict::Free { expected: Some(version("a")) };
    let held = Verdict::HeldUntil(at(10 + L));
    for (what, inputs, now, expected) in [
        ("the work has ended", vec![WorkEnded(100)], 100, &free),
        ("just before the deadline", vec![WorkEnded(V - 1)], V - 1, &free),
        ("at the deadline", vec![WorkEnded(V)], V, &held),
        ("after the deadline", vec![WorkEnded(V + 1)], V + 1, &held),
        ("the work runs", vec![], 100, &held),
        ("the work drains", vec![Resign], 100, &held),
        ("a heartbeat may still be applied", vec![Send(H, "b"), Unknown(H + 10), WorkEnded(H + 20)], H + 20, &held),
    ] {
        assert_eq!(Handover::begin(&inputs, now).verdict(), *expected, "{what}");
    }
}

#[test]
fn applied_claim_of_the_next_caller_counts_as_the_release() {
    let mut handover = Handover::begin(&[WorkEnded(100)], 100);
    assert_eq!(handover.step_release(), Step::Wait(at(100 + TIME_FOR_CLAIM)));

    let mut claim = handover.process.expect_claim(&mut handover.next_caller);
    claim.on_response(&version("c"), &Response::Applied, at(100), 0.0);
    handover.process.step_claim(&mut handover.next_caller, &mut claim);

    assert_eq!(handover.step_release(), Step::Idle);
    assert_eq!(handover.holder.phase(), Phase::Ended(ReleaseOutcome::Released));
}

#[test]
fn release_is_sent_at_once_if_the_next_caller_leaves() {
    let mut handover = Handover::begin(&[WorkEnded(100)], 100);

    handover.next_caller.leave(&mut handover.process.client());
    assert_eq!(handover.step_release(), Step::Send);

    // The declined offer must not cancel the pause after a failure, or the release would be repeated in a tight loop.
    handover.holder.feed(&Send(100, "r"));
    handover.holder.feed(&Unknown(100));
    assert_eq!(handover.step_release(), Step::Wait(at(150)));
}

/// The record shows a lock that is passed on as held. A client that is told so by a strong read believes the record.
#[test]
fn only_a_strong_read_makes_a_passed_on_lock_held_again() {
    for (consistency, expected) in [
        (Consistency::Eventual, Verdict::Free { expected: Some(version("a")) }),
        (Consistency::Strong, Verdict::HeldUntil(at(10 + L))),
    ] {
        let mut handover = Handover::begin(&[WorkEnded(100)], 100);
        handover.process.memory.observe(record("a"), SentAt(at(100)), at(100), consistency);
        assert_eq!(handover.verdict(), expected, "{consistency:?}");
    }
}
