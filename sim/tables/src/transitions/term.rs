//! The steps of a [`Term`], in every phase and for every input.
//!
//! The expected results follow from these rules:
//!
//! - R7: a voluntary end fires the cancellation token, renews the lease while the work drains, and then releases the
//!   lease. After a forced end nothing is renewed, and the work may drain until the hard deadline.
//! - R8: a lease that has ended is never revived.
//! - R9: a deadline that has passed ends the lease, however late the driver notices it.
//! - I5: the cancellation token fires before the release, and no release is sent while work runs.

mod checks;
mod overtime;
mod timers;

use super::script::{self, In, Scripted, holding};
use super::*;

/// How long work may drain after a voluntary end.
const DRAIN: u64 = 5_000;
/// How long after the drain the lease is renewed for a blocking thread.
const OVERTIME: u64 = 2_000;
/// The hard deadline of a lease whose last acknowledged write was sent at 0.
const HARD: u64 = 9_500;
/// When a planned end begins if it was announced in the first 1,500 ms. By then followers have read the first
/// heartbeat.
const ANNOUNCED: u64 = H + 250;

fn policy() -> TermPolicy {
    TermPolicy {
        poll_interval: ms(1_000),
        notice: ms(5_000),
        drain: ms(DRAIN),
        on_drain_timeout: OnDrainTimeout::LetExpire,
        overtime: ms(OVERTIME),
        end_at_first_miss: false,
        max_term: None,
        watchdog_timeout: None,
    }
}

/// One input to a term or to its holder.
#[derive(Debug, Clone)]
enum Event {
    /// Nothing happens except that time passes.
    Time,
    /// A voluntary end is requested.
    Leave(EndReason),
    /// The work has ended, and has dropped its leadership.
    WorkEnds,
    /// The blocking thread has ended, but a view of the leadership still exists.
    ThreadEnds,
    /// The user of a lock has dropped its handle.
    HandleDropped,
    /// The work feeds its watchdog. That does not wake the driver, so the term takes no step.
    WatchdogFed,
    HeartbeatRequested,
    /// The driver notices that the whole process was paused.
    Paused,
    ClockWentBack,
    Holder(In),
}
use Event::*;

/// A term with its holder and its work, which the test drives as the library's driver does.
#[derive(Debug, Clone)]
struct Driven {
    holder: Scripted,
    term: Term,
    work: Work,
}

impl Driven {
    /// A term with work in progress. Its claim was sent at time 0, and its lease was handed out at 10 ms.
    fn new(policy: TermPolicy) -> Self {
        let work = Work { in_progress: true, watchdog_fed: Some(at(10)), ..Work::NONE };
        Self { holder: script::after(&holding()), term: Term::new(policy, at(10)), work }
    }

    /// The term of a lock. Its user has a handle, but runs no work under a guard.
    fn lock() -> Self {
        let mut driven = Self::new(policy());
        driven.work = Work { handle_exists: true, ..Work::NONE };
        driven
    }

    /// Applies `event` at `time`, and returns the steps that the term then takes before it waits.
    fn on(&mut self, time: u64, event: &Event) -> Vec<TermStep> {
        let now = at(time);
        match event {
            Time => {}
            Leave(reason) => self.term.leave(*reason, &mut self.holder, now),
            WorkEnds => {
                self.work.in_progress = false;
                self.work.has_blocking_thread = false;
            }
            ThreadEnds => self.work.has_blocking_thread = false,
            HandleDropped => self.work.handle_exists = false,
            WatchdogFed => {
                self.work.watchdog_fed = Some(now);
                return Vec::new();
            }
            HeartbeatRequested => self.term.request_heartbeat(),
            Paused => self.term.clock_jumped(),
            ClockWentBack => {
                self.holder.clock_went_back(now);
                self.term.clock_jumped();
            }
            Holder(input) => self.holder.feed(input),
        }

        self.step_until_wait(now)
    }

    fn step_until_wait(&mut self, now: Moment) -> Vec<TermStep> {
        let mut steps = Vec::new();
        loop {
            let phase_before = self.holder.phase();
            let step = self.term.step(&mut self.holder, self.work, now);
            if step == TermStep::Wait {
                return steps;
            }

            // I5: the driver must count the work again after the cancellation token has fired and before the release,
            // because work may have begun just before the cancellation.
            let began_release = phase_before != Phase::Releasing && self.holder.phase() == Phase::Releasing;
            if matches!(step, TermStep::Cancel(_)) {
                assert!(!began_release, "cancelled and released in one step");
            }

            steps.push(step);
            assert!(steps.len() < 10, "{steps:?} without an end");
        }
    }

    /// Applies all `events`, and returns the steps that the term has taken, each with its time.
    fn after(&mut self, events: &[(u64, Event)]) -> Vec<(u64, TermStep)> {
        let mut timed_steps = Vec::new();
        for (time, event) in events {
            for step in self.on(*time, event) {
                timed_steps.push((*time, step));
            }
        }
        timed_steps
    }
}

/// The events of a heartbeat that is sent at `time`, and is refused by another client's record.
fn taken_over(time: u64) -> [(u64, Event); 3] {
    let refused = In::Refused(time, record("x"));
    [(time, Holder(In::Renew(time))), (time, Holder(In::Send(time, "b"))), (time, Holder(refused))]
}

/// Events, each with its time.
type Script = Vec<(u64, Event)>;
/// Further events, the steps that the term must then take, and the holder's phase after those steps.
type Row = (Script, Vec<TermStep>, Phase);

#[test]
#[allow(clippy::too_many_lines, reason = "one table")]
fn term_phases_handle_every_input() {
    use EndReason::{Deadline, HandedOff, Resigned, TakenOver};
    use Phase::{Draining, Ended, Holding, Lost, Releasing};
    use TermStep::{Cancel, EndValidity};
    let none = || vec![];
    let leave = |reason| vec![(300, Leave(reason))];
    let (ends, lost) = (vec![(400, WorkEnds)], taken_over(500).to_vec());
    let (deadline, hard) = (vec![(V, Time)], vec![(HARD, Time)]);
    let gone = Ended(ReleaseOutcome::AlreadyGone);
    let phases: Vec<(&str, Script, Vec<Row>)> = vec![
        (
            "holding",
            none(),
            vec![
                (leave(HandedOff), vec![], Holding),
                (leave(Resigned), vec![Cancel(Resigned)], Draining),
                // The end of the work alone does not end the term, because the driver requests that by `Term::leave`.
                (ends.clone(), vec![], Holding),
                (lost.clone(), vec![Cancel(TakenOver)], Lost(Loss::TakenOver)),
                (deadline.clone(), vec![Cancel(Deadline)], Lost(Loss::Deadline)),
                // The process was paused until the deadline, and the user resigns before the driver has noticed that.
                (vec![(V, Leave(Resigned))], vec![Cancel(Deadline)], Lost(Loss::Deadline)),
            ],
        ),
        (
            "its end is announced",
            vec![(100, Leave(HandedOff))],
            vec![
                (leave(EndReason::ShutDown), vec![], Holding),
                // A resignation begins the end at once, but the end keeps the reason that was announced.
                (leave(Resigned), vec![Cancel(HandedOff)], Draining),
                (ends.clone(), vec![], Holding),
                (lost.clone(), vec![Cancel(TakenOver)], Lost(Loss::TakenOver)),
                (vec![(ANNOUNCED - 1, Time)], vec![], Holding),
                (vec![(ANNOUNCED, Time)], vec![Cancel(HandedOff)], Draining),
                // The process was paused from before the announced end until the deadline.
                (deadline.clone(), vec![Cancel(Deadline)], Lost(Loss::Deadline)),
            ],
        ),
        (
            "draining",
            vec![(100, Leave(Resigned))],
            vec![
                (leave(HandedOff), vec![], Draining),
                (leave(Resigned), vec![], Draining),
                (ends.clone(), vec![EndValidity], Releasing),
                (vec![(100 + DRAIN - 1, Time)], vec![], Draining),
                (vec![(100 + DRAIN, Time)], vec![EndValidity], Ended(ReleaseOutcome::Expired)),
                // A loss gives the work no more time: the drain ends when it would have ended.
                (lost.clone(), vec![Cancel(TakenOver)], Lost(Loss::TakenOver)),
                (
                    [lost.clone(), vec![(100 + DRAIN, Time)]].concat(),
                    vec![Cancel(TakenOver), EndValidity],
                    Ended(ReleaseOutcome::Expired),
                ),
                (deadline.clone(), vec![Cancel(Deadline), EndValidity], Ended(ReleaseOutcome::Expired)),
                // After the clock went back, the elapsed time is unknown, so the work gets no more time to drain.
                (
                    vec![(400, ClockWentBack)],
                    vec![Cancel(EndReason::ClockWentBack), EndValidity],
                    Ended(ReleaseOutcome::Expired),
                ),
            ],
        ),
        (
            "lost by the deadline",
            deadline.clone(),
            vec![
                (vec![(V, Leave(HandedOff))], vec![], Lost(Loss::Deadline)),
                (vec![(V, Leave(Resigned))], vec![], Lost(Loss::Deadline)),
                (vec![(V + 1, WorkEnds)], vec![EndValidity], Releasing),
                (vec![(V + 1, ClockWentBack)], vec![EndValidity], Ended(ReleaseOutcome::Expired)),
                (vec![(HARD - 1, Time)], vec![], Lost(Loss::Deadline)),
                (hard.clone(), vec![EndValidity], Ended(ReleaseOutcome::Expired)),
            ],
        ),
        (
            "taken over",
            taken_over(200).to_vec(),
            vec![
                (leave(Resigned), vec![], Lost(Loss::TakenOver)),
                (ends.clone(), vec![EndValidity], gone),
                (deadline.clone(), vec![], Lost(Loss::TakenOver)),
                (hard.clone(), vec![EndValidity], Ended(ReleaseOutcome::Expired)),
            ],
        ),
        (
            "releasing",
            vec![(100, Leave(Resigned)), (200, WorkEnds)],
            vec![
                (leave(HandedOff), vec![], Releasing),
                (leave(Resigned), vec![], Releasing),
                (deadline.clone(), vec![], Releasing),
                (hard.clone(), vec![], Releasing),
            ],
        ),
        (
            "over",
            vec![(100, Leave(Resigned)), (100 + DRAIN, Time)],
            vec![
                (leave(Resigned), vec![], Ended(ReleaseOutcome::Expired)),
                (ends.clone(), vec![], Ended(ReleaseOutcome::Expired)),
                (hard.clone(), vec![], Ended(ReleaseOutcome::Expired)),
            ],
        ),
    ];
    for (name, script, inputs) in phases {
        for (input, acts, phase) in inputs {
            let mut driven = Driven::new(policy());
            driven.after(&script);
            let found: Vec<TermStep> = driven.after(&input).into_iter().map(|(_, act)| act).collect();
            assert_eq!((found, driven.holder.phase()), (acts, phase), "{name}: {input:?}");
        }
    }
}

/// R7, R9: each forced end fires the cancellation token with its own reason. The lease is released only if the record
/// may still show it.
#[test]
fn forced_ends_cancel_with_their_reason() {
    use EndReason::{ClockWentBack as Back, Deadline, RecordGone, ReleasedByAnother, TakenOver, TokenRegressed};
    let refused = |seen| {
        let send = [(H, Holder(In::Send(H, "b"))), (H, Holder(In::Refused(H, seen)))];
        send.to_vec()
    };
    let earlier = ReadResult::Record(ObservedRecord { fencing_token: Some(1), ..observed("x") });
    let gone = Phase::Ended(ReleaseOutcome::AlreadyGone);
    for (reason, events, phase) in [
        (Deadline, vec![(V, Time)], Phase::Releasing),
        (TakenOver, refused(record("x")), gone),
        (RecordGone, refused(ReadResult::Absent), gone),
        (ReleasedByAnother, refused(released("a")), gone),
        (TokenRegressed, refused(earlier), gone),
        (Back, vec![(H, ClockWentBack)], Phase::Ended(ReleaseOutcome::Expired)),
    ] {
        let mut driven = Driven::new(policy());
        let acts = driven.after(&events);
        assert_eq!(acts[0].1, TermStep::Cancel(reason), "{reason}");
        // After the clock went back, the work gets no time to drain, so `EndValidity` follows at once.
        assert_eq!(acts.len(), if reason == Back { 2 } else { 1 }, "{reason}: {acts:?}");
        driven.on(V + 100, &WorkEnds);
        assert_eq!(driven.holder.phase(), phase, "{reason}");
    }
}

/// R8: the moment at which the user gives the lease up decides the reason, however late the driver gets to run.
#[test]
fn lease_that_is_given_up_after_its_deadline_is_lost() {
    let voluntary = EndReason::ALL.iter().filter(|reason| !reason.is_forced());
    for &reason in voluntary {
        for asked_at in [100, V - 1, V, V + 1, HARD, 100 * HARD] {
            for delay in [0, 1, HARD] {
                for is_announced in [false, true] {
                    let mut driven = Driven::new(TermPolicy { notice: Duration::ZERO, ..policy() });
                    if is_announced {
                        driven = Driven::new(policy());
                        driven.on(50, &Leave(EndReason::HandedOff));
                    }
                    driven.term.leave(reason, &mut driven.holder, at(asked_at));
                    let first_act = driven.on(asked_at + delay, &Time).first().copied();

                    let case = format!("{reason} at {asked_at}, seen {delay} ms later, announced: {is_announced}");
                    if asked_at >= V {
                        assert_eq!(first_act, Some(TermStep::Cancel(EndReason::Deadline)), "{case}");
                    } else if !is_announced {
                        assert_eq!(first_act, Some(TermStep::Cancel(reason)), "{case}");
                    }
                }
            }
        }
    }
}

/// R7: after a voluntary end, the lease stays valid and is renewed while the work drains. After a forced end, the lease
/// is invalid and is not renewed.
#[test]
fn lease_is_renewed_while_draining_voluntarily() {
    let mut driven = Driven::new(policy());
    driven.after(&[(100, Leave(EndReason::Resigned)), (H, Holder(In::Send(H, "b")))]);
    assert_eq!(driven.holder.held_until(), Some(at(V)));
    driven.on(H + 10, &Holder(In::Applied(H + 10)));
    assert_eq!(driven.holder.held_until(), Some(at(H + V)));
    let mut lost = Driven::new(policy());
    lost.on(V, &Time);
    assert_eq!((lost.holder.held_until(), lost.holder.step(at(V))), (None, Step::Idle));
}

/// A planned end waits until followers have read its announcement. If the announcement can't reach them, the end begins
/// at once.
#[test]
fn planned_ends_are_announced_if_heartbeats_succeed() {
    let planned = [EndReason::HandedOff, EndReason::Paused, EndReason::MaxTerm, EndReason::ShutDown];
    for reason in EndReason::ALL.iter().filter(|reason| !reason.is_forced()) {
        let mut driven = Driven::new(policy());
        let acts = driven.after(&[(100, Leave(*reason)), (ANNOUNCED, Time)]);
        let cancelled = if planned.contains(reason) { ANNOUNCED } else { 100 };
        assert_eq!(acts, [(cancelled, TermStep::Cancel(*reason))], "{reason}");
    }
    let without_notice = TermPolicy { notice: Duration::ZERO, ..policy() };
    let at_once = [(100, TermStep::Cancel(EndReason::ShutDown))];
    assert_eq!(Driven::new(without_notice).on(100, &Leave(EndReason::ShutDown)), [at_once[0].1]);

    // The holder sends an extra heartbeat at once, which carries the announcement.
    let mut driven = Driven::new(policy());
    driven.on(100, &Leave(EndReason::ShutDown));
    assert!(driven.term.is_ending());
    assert_eq!(driven.holder.step(at(100)), Step::Send);
    let write = driven.holder.begin(SentAt(at(100)), version("b"));
    assert_eq!(write.plan.ending, Some(ms(ANNOUNCED - 100)));

    // That heartbeat fails. Followers may not see the announcement, so the end does not wait for them.
    let acts = driven.on(200, &Holder(In::Unknown(200)));
    assert_eq!(acts, [TermStep::Cancel(EndReason::ShutDown)]);
    let mut failing = Driven::new(policy());
    failing.after(&[(H, Holder(In::Send(H, "b"))), (H + 10, Holder(In::Unknown(H + 10)))]);
    assert_eq!(failing.on(H + 20, &Leave(EndReason::ShutDown)), [TermStep::Cancel(EndReason::ShutDown)]);
}

/// R5: a miss ends a term only if the policy has `end_at_first_miss`.
#[test]
fn first_miss_ends_term_only_by_policy() {
    let eager = TermPolicy { end_at_first_miss: true, ..policy() };
    let send = (H, Holder(In::Send(H, "b")));
    for (name, miss) in
        [("an error", (H + 10, Holder(In::Unknown(H + 10)))), ("no answer in time", (H + A, Holder(In::StepAt(H + A))))]
    {
        let (time, events) = (miss.0, [send.clone(), miss]);
        assert_eq!(Driven::new(policy()).after(&events), [], "{name}");
        let mut driven = Driven::new(eager);
        assert_eq!(driven.after(&events), [(time, TermStep::Cancel(EndReason::FirstMiss))], "{name}");
        assert_eq!(driven.holder.phase(), Phase::Draining, "{name}: a voluntary end");
    }
}

/// R7: with `OnDrainTimeout::Abort`, work that does not stop in time aborts the process, after a short delay for
/// logging the reason. If the work stops during that delay, the lease is released instead.
#[test]
fn drain_timeout_aborts_process_by_policy() {
    let aborts = TermPolicy { on_drain_timeout: OnDrainTimeout::Abort, ..policy() };
    let leave = (100, Leave(EndReason::Resigned));
    for (name, start, bound) in [("voluntary", leave, 100 + DRAIN), ("forced", (V, Time), HARD)] {
        let mut driven = Driven::new(aborts);
        driven.on(start.0, &start.1);
        assert_eq!(driven.on(bound - 1, &Time), [], "{name}");
        assert_eq!(driven.on(bound, &Time), [TermStep::LogAbort], "{name}");
        let wake = driven.term.wake_at(&driven.holder, None, at(bound)).expect("it aborts by itself");
        // The abort must come within the guard time of 250 ms, because another holder may act after that.
        assert!(wake > at(bound) && wake < at(bound + 250), "{name}: {wake:?}");
        let mut stopped = driven.clone();
        assert_eq!(stopped.on(bound + 10, &WorkEnds), [TermStep::EndValidity], "{name}: it has stopped after all");
        assert_eq!(stopped.holder.phase(), Phase::Releasing, "{name}");
        let mut later = driven.clone();
        assert_eq!(later.term.step(&mut later.holder, later.work, wake), TermStep::Abort, "{name}");
    }
}

/// I5: the user of an expired lock has until the hard deadline to notice the expiry. No release is sent while that user
/// has the handle, because another client could then acquire the lock at once.
#[test]
fn expired_lock_is_released_after_its_handle_is_dropped() {
    use TermStep::{Cancel, EndValidity};
    let deadline = || (V, Cancel(EndReason::Deadline));
    for (name, events, acts, phase) in [
        (
            "the user notices",
            vec![(V, Time), (V + 500, Time), (V + 600, HandleDropped)],
            vec![deadline(), (V + 600, EndValidity)],
            Phase::Releasing,
        ),
        (
            "the user does not notice",
            vec![(V, Time), (HARD, Time)],
            vec![deadline(), (HARD, EndValidity)],
            Phase::Ended(ReleaseOutcome::Expired),
        ),
        (
            "there is nothing to release",
            taken_over(100).to_vec(),
            vec![(100, Cancel(EndReason::TakenOver)), (100, EndValidity)],
            Phase::Ended(ReleaseOutcome::AlreadyGone),
        ),
        (
            "the user releases it",
            vec![(100, Leave(EndReason::Resigned))],
            vec![(100, Cancel(EndReason::Resigned)), (100, EndValidity)],
            Phase::Releasing,
        ),
    ] {
        let mut driven = Driven::lock();
        assert_eq!((driven.after(&events), driven.holder.phase()), (acts, phase), "{name}");
    }
}

/// A term is ending as soon as its end is announced. Its work drains only from when the cancellation token fires, until
/// the work ends.
#[test]
fn term_is_ending_before_its_work_drains() {
    let leave = |reason| vec![(100, Leave(reason))];
    for (name, events, is_ending, is_draining) in [
        ("holding", vec![], false, false),
        ("its end is announced", leave(EndReason::HandedOff), true, false),
        ("resigned", leave(EndReason::Resigned), true, true),
        ("taken over", taken_over(100).to_vec(), true, true),
        ("releasing", [leave(EndReason::Resigned), vec![(200, WorkEnds)]].concat(), true, false),
    ] {
        let mut driven = Driven::new(policy());
        driven.after(&events);
        assert_eq!(driven.term.is_ending(), is_ending, "{name}");
        assert_eq!(Term::is_draining(&driven.holder), is_draining, "{name}");
    }
}

#[test]
fn maximum_term_is_a_planned_end() {
    let mut driven = Driven::new(TermPolicy { max_term: Some(ms(1_000)), ..policy() });
    assert_eq!(driven.term.wake_at(&driven.holder, None, at(10)), Some(at(1_010)), "counted from the hand-out");
    for (time, is_ending) in [(1_009, false), (1_010, true)] {
        assert_eq!((driven.on(time, &Time), driven.term.is_ending()), (vec![], is_ending), "at {time} ms");
    }
    assert_eq!(driven.after(&[(ANNOUNCED, Time)]), [(ANNOUNCED, TermStep::Cancel(EndReason::MaxTerm))]);
}

/// Work must be found unresponsive twice before the term ends. The first time may follow a pause of the whole process,
/// in which the work had no chance to feed its watchdog.
#[test]
fn unresponsive_work_is_confirmed_before_term_ends() {
    let watched = || Driven::new(TermPolicy { watchdog_timeout: Some(ms(2_000)), ..policy() });
    let cancel = TermStep::Cancel(EndReason::Unresponsive);
    for (name, events, acts) in [
        ("once", vec![(2_010, Time), (3_009, Time)], vec![]),
        ("twice", vec![(2_010, Time), (3_010, Time)], vec![(3_010, cancel)]),
        ("not yet", vec![(2_009, Time), (3_008, Time)], vec![]),
        ("many steps within the timeout", vec![(100, Time), (1_100, Time), (2_009, Time)], vec![]),
        ("after a pause", vec![(7_000, Time), (7_100, WatchdogFed), (7_900, Time)], vec![]),
        (
            "paused before it was confirmed",
            vec![(2_010, Time), (3_010, Paused), (4_009, Time), (4_010, Time)],
            vec![(4_010, cancel)],
        ),
        (
            "fed, and unresponsive again",
            vec![(2_010, Time), (2_500, WatchdogFed), (4_500, Time), (5_499, Time), (5_500, Time)],
            vec![(5_500, cancel)],
        ),
    ] {
        assert_eq!(watched().after(&events), acts, "{name}");
    }
    let mut unwatched = watched();
    unwatched.work.watchdog_fed = None;
    assert_eq!(unwatched.after(&[(3_000, Time), (6_000, Time)]), [], "nothing has to feed it");
}
