//! How a term ends after user code has checked its lease. A successful check promises the user time, and a check that
//! fails because heartbeats are missing tells the work to stop.

use super::*;

/// R7: if a lock is ended while user code has its handle, the release waits for the time that `ensure` has promised. If
/// the drain timeout comes first, the lease expires instead.
#[test]
fn release_waits_for_ensured_time() {
    use Phase::{Draining, Ended, Releasing};
    let gone = Ended(ReleaseOutcome::AlreadyGone);
    for (name, ensured, events, phase, wakes) in [
        ("an idle handle", None, vec![], Releasing, None),
        ("the time is over already", Some(100), vec![], Releasing, None),
        ("time is left", Some(3_000), vec![(2_999, Time)], Draining, Some(3_000)),
        ("the time is over", Some(3_000), vec![(3_000, Time)], Releasing, None),
        ("the handle is dropped", Some(3_000), vec![(200, HandleDropped)], Releasing, None),
        ("more than the drain", Some(7_000), vec![], Draining, Some(100 + DRAIN)),
        ("the drain is over", Some(7_000), vec![(100 + DRAIN, Time)], Ended(ReleaseOutcome::Expired), None),
        ("there is nothing to keep", Some(3_000), taken_over(200).to_vec(), gone, None),
    ] {
        let mut driven = Driven::lock();
        driven.work.ensured_until = ensured.map(at);
        assert_eq!(driven.on(100, &Leave(EndReason::Resigned))[0], TermStep::Cancel(EndReason::Resigned), "{name}");
        driven.after(&events);
        let wake = driven.term.wake_at(&driven.holder, None, at(100));
        assert_eq!((driven.holder.phase(), wake), (phase, wakes.map(at)), "{name}");
    }
}

/// If work resigns after a check has told it that heartbeats are missing, the end reason is `Deadline`. Other reasons
/// are reported unchanged, because the failed check is not their cause.
#[test]
fn resignation_after_a_refused_check_is_a_missed_deadline() {
    use EndReason::{Deadline, Resigned, WorkEnded, WorkFailed};
    for (time, reason, expected) in [
        (V - 500, Resigned, Deadline),
        (V, Resigned, Deadline),
        (V - 500, WorkFailed, WorkFailed),
        (V - 500, WorkEnded, WorkEnded),
    ] {
        let mut driven = Driven::new(policy());
        driven.work.ran_short = true;
        assert_eq!(driven.on(time, &Leave(reason)), [TermStep::Cancel(expected)], "{reason} at {time}");
        driven.on(time, &WorkEnds);
        assert_eq!(driven.holder.phase(), Phase::Releasing);
    }
}
