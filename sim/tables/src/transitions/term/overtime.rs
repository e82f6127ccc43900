//! R7: how a term ends if a blocking thread outlasts its drain.

use super::*;

const TIMEOUT: u64 = 100 + DRAIN;
const EXPIRED: Phase = Phase::Ended(ReleaseOutcome::Expired);

/// A term that ends for `reason` at 100 ms, while its work runs on a blocking thread.
fn ending_beside_thread(reason: EndReason, policy: TermPolicy) -> Driven {
    let mut driven = Driven::new(TermPolicy { notice: Duration::ZERO, ..policy });
    driven.work.has_blocking_thread = true;
    driven.on(100, &Leave(reason));
    driven
}

#[test]
fn overtime_lasts_until_the_thread_ends_or_its_limit() {
    use TermStep::{Cancel, EndValidity};
    let lost = Phase::Lost(Loss::TakenOver);

    for (name, events, steps, phase) in [
        ("the thread runs", vec![(TIMEOUT + OVERTIME - 1, Time)], vec![], Phase::Draining),
        ("the thread hangs", vec![(TIMEOUT + OVERTIME, Time)], vec![EndValidity], EXPIRED),
        ("the work ends", vec![(TIMEOUT + 1, WorkEnds)], vec![EndValidity], Phase::Releasing),
        ("a view is left", vec![(TIMEOUT + 1, ThreadEnds)], vec![EndValidity], EXPIRED),
        ("the lease is lost", taken_over(TIMEOUT + 1).to_vec(), vec![Cancel(EndReason::TakenOver)], lost),
    ] {
        let mut driven = ending_beside_thread(EndReason::Resigned, policy());
        assert_eq!(driven.on(TIMEOUT, &Time), [TermStep::BeginOvertime], "{name}");
        let wake_at = driven.term.wake_at(&driven.holder, None, at(TIMEOUT));
        assert_eq!(wake_at, Some(at(TIMEOUT + OVERTIME)), "{name}");

        let found: Vec<TermStep> = driven.after(&events).into_iter().map(|(_, step)| step).collect();

        assert_eq!((found, driven.holder.phase()), (steps, phase), "{name}");
    }
}

#[test]
fn voluntary_ends_get_overtime() {
    use EndReason::{HandedOff, MaxTerm, Paused, Resigned, ShutDown, WorkEnded, WorkFailed};
    for reason in [Resigned, HandedOff, Paused, MaxTerm, ShutDown, WorkEnded, WorkFailed] {
        let mut driven = ending_beside_thread(reason, policy());
        assert_eq!(driven.on(TIMEOUT, &Time), [TermStep::BeginOvertime], "{reason}");
    }
}

#[test]
fn watchdog_abort_and_loss_get_no_overtime() {
    let mut unresponsive = ending_beside_thread(EndReason::Unresponsive, policy());
    assert_eq!(unresponsive.on(TIMEOUT, &Time), [TermStep::EndValidity]);
    assert_eq!(unresponsive.holder.phase(), EXPIRED);

    let aborts = TermPolicy { on_drain_timeout: OnDrainTimeout::Abort, ..policy() };
    let mut aborting = ending_beside_thread(EndReason::Resigned, aborts);
    assert_eq!(aborting.on(TIMEOUT, &Time), [TermStep::LogAbort]);

    let mut lost = ending_beside_thread(EndReason::Resigned, policy());
    lost.after(&taken_over(200));
    assert_eq!(lost.on(TIMEOUT, &Time), [TermStep::EndValidity]);
    assert_eq!(lost.holder.phase(), EXPIRED);
}

#[test]
fn overtime_of_a_poll_ends_when_the_watchdog_times_out() {
    const WATCHDOG: u64 = TIMEOUT + 500;
    const CONFIRMED: u64 = WATCHDOG + 1_000;
    let watchdog = TermPolicy { watchdog_timeout: Some(ms(WATCHDOG - 10)), ..policy() };
    let mut deadlocked = ending_beside_thread(EndReason::HandedOff, watchdog);
    assert_eq!(deadlocked.on(TIMEOUT, &Time), [TermStep::BeginOvertime]);
    let wake_at = deadlocked.term.wake_at(&deadlocked.holder, deadlocked.work.watchdog_fed, at(TIMEOUT));
    assert_eq!(wake_at, Some(at(WATCHDOG)));
    assert_eq!(deadlocked.on(WATCHDOG, &Time), []);

    let mut responsive = deadlocked.clone();
    responsive.on(WATCHDOG + 1, &WatchdogFed);
    let mut guarded = deadlocked.clone();
    guarded.work.has_guarded_thread = true;

    assert_eq!(deadlocked.on(CONFIRMED - 1, &Time), []);
    assert_eq!(deadlocked.on(CONFIRMED, &Time), [TermStep::EndValidity]);
    assert_eq!(deadlocked.holder.phase(), EXPIRED);
    assert_eq!(responsive.on(CONFIRMED, &Time), []);
    assert_eq!(guarded.on(CONFIRMED, &Time), []);
}
