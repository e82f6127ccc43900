//! Table tests of the supervisor's state machines, and property tests with simulated leases and processes.

use std::time::Duration;

use dynamo_elector::EndReason::{self, Deadline, Resigned, TakenOver};
use fastrand::Rng;
use signal_hook::consts::{SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::CommandAction::{
    Finish, Kill, KillGuard, KillLeftovers, Signal, SignalLeftovers, TakeTerminal, TerminateIdle, TerminateLeftovers,
    TerminateUnfinished, WarnOfBackground, WarnOfTimeout,
};
use super::CommandEvent::{AllDead, ForceKill, GuardSignalled, MustStop, SignalledDirectly, Timer, WorkTerminated};
use super::CommandOutcome::{Exited, KilledByGuard, Stopped, Unfinished};
use super::*;

const fn ms(number: u64) -> Duration {
    Duration::from_millis(number)
}

const POLICY: StopPolicy = StopPolicy { signal: None, timeout: ms(1_000) };
const HELD: LeaseSnapshot =
    LeaseSnapshot { now: ms(0), deadline: ms(3_000), is_valid: true, end_reason: None, signal: None };
const STOP_FIRST: &[CommandAction] = &[Signal(SIGTERM), Signal(SIGCONT)];
const STOP_LEFTOVERS: &[CommandAction] = &[SignalLeftovers(SIGTERM), SignalLeftovers(SIGCONT)];
const END_UNFINISHED: &[CommandAction] = &[TerminateLeftovers, SignalLeftovers(SIGCONT)];
const END_UNWANTED: &[CommandAction] = &[SignalLeftovers(SIGTERM), SignalLeftovers(SIGCONT), WarnOfBackground];
const EXIT_WITH_LEFTOVERS: CommandEvent = CommandEvent::Exited { code: 0, is_by_signal: false, has_leftovers: true };

fn lost(reason: EndReason) -> LeaseSnapshot {
    LeaseSnapshot { is_valid: false, end_reason: Some(reason), ..HELD }
}

fn signalled(signal: i32) -> LeaseSnapshot {
    LeaseSnapshot { signal: Some(signal), ..HELD }
}

/// Runs a command that has started in a terminal. Each row has the time, the lease's state, an event, and the expected
/// actions.
#[track_caller]
fn assert_steps(policy: StopPolicy, rows: &[(u64, LeaseSnapshot, CommandEvent, &[CommandAction])]) {
    assert_steps_of(CommandExecution::new(policy, LeftoverPolicy::Kill), rows);
}

#[track_caller]
fn assert_steps_of(mut execution: CommandExecution, rows: &[(u64, LeaseSnapshot, CommandEvent, &[CommandAction])]) {
    execution.handle(CommandEvent::Started { pid: 7, has_terminal: true }, &HELD);
    for &(at, snapshot, event, expected) in rows {
        let mut actions = execution.handle(event, &LeaseSnapshot { now: ms(at), ..snapshot });
        actions.retain(|action| *action != CommandAction::KillAt(snapshot.deadline));
        assert_eq!(actions, expected, "{event:?} at {at}");
    }
}

#[test]
fn stop_escalates_from_signal_to_kill_of_guard() {
    assert_steps(
        POLICY,
        &[
            (0, HELD, CommandEvent::Signal(SIGHUP), &[Signal(SIGHUP)]),
            (0, HELD, MustStop, STOP_FIRST),
            (999, HELD, Timer, &[]),
            (1_000, HELD, Timer, &[Kill, WarnOfTimeout]),
            (1_024, HELD, ForceKill, &[]),
            (1_025, HELD, Timer, &[KillGuard]),
            (1_030, HELD, AllDead, &[Finish(Some(Stopped(137)))]),
        ],
    );
}

#[test]
fn leftovers_get_stop_signal_and_remaining_time_only_during_stop() {
    assert_steps(
        POLICY,
        &[
            (0, HELD, MustStop, STOP_FIRST),
            (60, HELD, EXIT_WITH_LEFTOVERS, STOP_LEFTOVERS),
            (999, HELD, Timer, &[]),
            (1_000, HELD, Timer, &[Kill, WarnOfTimeout]),
            (1_001, HELD, AllDead, &[Finish(Some(Stopped(0)))]),
        ],
    );
    assert_steps(
        POLICY,
        &[(0, signalled(SIGTERM), EXIT_WITH_LEFTOVERS, STOP_LEFTOVERS), (9, signalled(SIGTERM), MustStop, &[])],
    );
    assert_steps(
        POLICY,
        &[(0, HELD, EXIT_WITH_LEFTOVERS, END_UNWANTED), (1, HELD, AllDead, &[Finish(Some(Exited(0)))])],
    );
}

#[test]
fn leftovers_get_time_to_finish_unless_that_delays_failover() {
    let fails = CommandEvent::Exited { code: 1, is_by_signal: false, has_leftovers: true };
    let of_lock = CommandExecution::new(POLICY, LeftoverPolicy::MustFinish(ms(1_000)));
    assert_steps_of(
        of_lock,
        &[
            (0, HELD, fails, &[TakeTerminal]),
            (999, HELD, Timer, &[]),
            (1_000, HELD, Timer, END_UNFINISHED),
            (1_999, HELD, Timer, &[]),
            (2_000, HELD, Timer, &[Kill]),
            (3_000, HELD, Timer, &[KillGuard]),
            (3_001, HELD, AllDead, &[Finish(Some(Exited(1)))]),
        ],
    );

    let of_run = || CommandExecution::new(POLICY, LeftoverPolicy::AwaitAfterSuccess(ms(1_000)));
    assert_steps_of(
        of_run(),
        &[(0, HELD, fails, &[TakeTerminal]), (499, HELD, Timer, &[]), (500, HELD, Timer, END_UNFINISHED)],
    );
    assert_steps_of(
        of_run(),
        &[
            (0, HELD, fails, &[TakeTerminal]),
            (9, HELD, MustStop, STOP_LEFTOVERS),
            (10, HELD, AllDead, &[Finish(Some(Exited(1)))]),
        ],
    );
    for next in [
        (9, HELD, MustStop, STOP_LEFTOVERS),
        (9, HELD, ForceKill, &[Kill]),
        (9, lost(TakenOver), MustStop, &[Kill]),
        (9, HELD, AllDead, &[Finish(Some(Exited(0)))]),
        (9, lost(Deadline), AllDead, &[Finish(Some(Stopped(0)))]),
        (9, signalled(SIGTERM), AllDead, &[Finish(Some(Stopped(0)))]),
    ] {
        assert_steps_of(of_run(), &[(0, HELD, EXIT_WITH_LEFTOVERS, &[TakeTerminal]), next]);
    }
}

#[test]
fn success_of_a_one_shot_command_needs_its_working_leftovers_to_finish() {
    for policy in [LeftoverPolicy::MustFinish(ms(1_000)), LeftoverPolicy::MustFinishAfterSuccess(ms(1_000))] {
        let exits = (0, HELD, EXIT_WITH_LEFTOVERS, &[TakeTerminal][..]);
        let ends_idle = (1_000, HELD, Timer, &[TerminateIdle, SignalLeftovers(SIGCONT)][..]);
        for next in [
            (1_999, HELD, AllDead, &[Finish(Some(Exited(0)))][..]),
            (1_999, HELD, Timer, &[]),
            (1_999, HELD, MustStop, STOP_LEFTOVERS),
            (1_999, signalled(SIGTERM), AllDead, &[Finish(Some(Stopped(0)))]),
            (1_999, lost(TakenOver), Timer, &[Kill]),
            (2_000, HELD, Timer, &[TerminateUnfinished, SignalLeftovers(SIGCONT)]),
        ] {
            assert_steps_of(CommandExecution::new(POLICY, policy), &[exits, ends_idle, next]);
        }

        let mut execution = CommandExecution::new(POLICY, policy);
        for (at, event) in [(0, EXIT_WITH_LEFTOVERS), (1_000, Timer), (2_000, Timer)] {
            execution.handle(event, &LeaseSnapshot { now: ms(at), ..HELD });
        }
        execution.handle(WorkTerminated, &LeaseSnapshot { now: ms(2_000), ..signalled(SIGTERM) });
        assert_eq!(execution.handle(AllDead, &signalled(SIGTERM)), [Finish(Some(Unfinished))]);
    }
}

/// The outcome of a command that has started, gets `events` under `lease`, and then has no process left.
fn outcome_after(policy: LeftoverPolicy, lease: &LeaseSnapshot, events: &[CommandEvent]) -> Vec<CommandAction> {
    let mut execution = CommandExecution::new(POLICY, policy);
    execution.handle(CommandEvent::Started { pid: 7, has_terminal: false }, &HELD);
    for event in events {
        execution.handle(*event, lease);
    }
    execution.handle(AllDead, lease)
}

#[test]
fn kill_by_the_guard_and_direct_signal_count_only_if_they_cut_work() {
    use LeftoverPolicy::{AwaitAfterSuccess, Keep, MustFinish};
    let guard_kills = CommandEvent::KilledByGuard;
    let exits = |code| CommandEvent::Exited { code, is_by_signal: false, has_leftovers: false };

    for row @ (policy, lease, events, outcome) in [
        (Keep, HELD, &[guard_kills, exits(137)][..], KilledByGuard),
        (Keep, HELD, &[guard_kills], KilledByGuard),
        (Keep, HELD, &[exits(137)], Exited(137)),
        (Keep, HELD, &[exits(0), guard_kills], Exited(0)),
        (Keep, HELD, &[MustStop, guard_kills, exits(137)], Stopped(137)),
        (Keep, lost(Deadline), &[guard_kills, exits(137)], Stopped(137)),
        (Keep, HELD, &[EXIT_WITH_LEFTOVERS, guard_kills], KilledByGuard),
        (MustFinish(ms(1_000)), HELD, &[EXIT_WITH_LEFTOVERS, guard_kills], KilledByGuard),
        (AwaitAfterSuccess(ms(1_000)), HELD, &[EXIT_WITH_LEFTOVERS, guard_kills], Exited(0)),
        (LeftoverPolicy::Kill, HELD, &[EXIT_WITH_LEFTOVERS, guard_kills], Exited(0)),
        (Keep, HELD, &[SignalledDirectly, exits(0)], Stopped(0)),
        (Keep, HELD, &[SignalledDirectly, exits(1)], Stopped(1)),
        (Keep, HELD, &[EXIT_WITH_LEFTOVERS, SignalledDirectly], Stopped(0)),
        (LeftoverPolicy::Kill, HELD, &[EXIT_WITH_LEFTOVERS, SignalledDirectly], Exited(0)),
    ] {
        assert_eq!(outcome_after(policy, &lease, events), [Finish(Some(outcome))], "{row:?}");
    }
}

#[test]
fn signal_to_the_guard_holds_events_back_until_the_program_has_one_too_or_for_a_second() {
    let exits = CommandEvent::Exited { code: 0, is_by_signal: false, has_leftovers: false };
    for (at, event, outcome) in [(999, SignalledDirectly, Stopped(0)), (1_000, Timer, Exited(0))] {
        let mut execution = CommandExecution::new(POLICY, LeftoverPolicy::Keep);
        execution.handle(GuardSignalled, &HELD);
        execution.handle(Timer, &LeaseSnapshot { now: ms(999), ..HELD });
        assert!(execution.awaits_stop_signal());

        let later = LeaseSnapshot { now: ms(at), ..HELD };
        execution.handle(event, &later);
        assert!(!execution.awaits_stop_signal(), "{event:?}");

        execution.handle(exits, &later);
        assert_eq!(execution.handle(AllDead, &later), [Finish(Some(outcome))]);
    }
}

#[test]
fn background_work_has_ended_after_two_looks_in_a_row_that_see_only_idle_programs() {
    use CommandAction::{Detach, LookAtBackground, ReportIdle};
    let (idle, working) =
        (CommandEvent::BackgroundSeen { is_idle: true }, CommandEvent::BackgroundSeen { is_idle: false });
    let exits = (0, HELD, EXIT_WITH_LEFTOVERS, &[Detach(0), LookAtBackground][..]);
    let of_job = || CommandExecution::new(POLICY, LeftoverPolicy::Keep);

    assert_steps_of(
        of_job(),
        &[
            exits,
            (0, HELD, idle, &[]),
            (100, HELD, Timer, &[LookAtBackground]),
            (100, HELD, working, &[]),
            (299, HELD, Timer, &[]),
            (300, HELD, Timer, &[LookAtBackground]),
            (300, HELD, idle, &[]),
            (400, HELD, Timer, &[LookAtBackground]),
            (400, HELD, idle, &[ReportIdle]),
            (2_500, HELD, Timer, &[]),
            (2_500, HELD, MustStop, STOP_LEFTOVERS),
        ],
    );

    // Work that is gone because it was cut has not ended by itself.
    assert_steps_of(
        of_job(),
        &[exits, (0, HELD, idle, &[]), (9, HELD, MustStop, STOP_LEFTOVERS), (100, HELD, Timer, &[])],
    );
    for cut in [GuardSignalled, SignalledDirectly, CommandEvent::KilledByGuard] {
        assert_steps_of(of_job(), &[exits, (0, HELD, idle, &[]), (9, HELD, cut, &[]), (100, HELD, idle, &[])]);
    }
    assert_steps_of(of_job(), &[exits, (0, HELD, idle, &[]), (100, lost(Deadline), idle, &[])]);
}

#[test]
fn leftovers_that_were_signalled_directly_get_no_second_signal_until_they_must_stop() {
    assert_steps_of(
        CommandExecution::new(POLICY, LeftoverPolicy::Keep),
        &[
            (0, HELD, SignalledDirectly, &[]),
            (0, HELD, EXIT_WITH_LEFTOVERS, &[]),
            (2_000, HELD, Timer, &[]),
            (2_000, HELD, MustStop, STOP_LEFTOVERS),
        ],
    );
}

#[test]
fn command_without_leftovers_finishes_without_a_wait() {
    use LeftoverPolicy::{AwaitAfterSuccess, Keep, MustFinish};
    for leftovers in [LeftoverPolicy::Kill, MustFinish(ms(1_000)), AwaitAfterSuccess(ms(1_000)), Keep] {
        for code in [0, 1] {
            let exits = CommandEvent::Exited { code, is_by_signal: false, has_leftovers: false };
            assert_steps_of(
                CommandExecution::new(POLICY, leftovers),
                &[(0, HELD, exits, &[]), (0, HELD, AllDead, &[Finish(Some(Exited(code)))])],
            );
        }
    }
}

#[test]
fn time_after_sigterm_ends_with_the_lease_and_changes_no_outcome() {
    for (policy, lease, event, expected) in [
        (POLICY, HELD, MustStop, &[][..]),
        (POLICY, HELD, ForceKill, &[Kill]),
        (POLICY, lost(TakenOver), Timer, &[Kill]),
        (POLICY, LeaseSnapshot { deadline: ms(9), ..lost(Deadline) }, Timer, &[Kill]),
        (StopPolicy::default(), HELD, MustStop, &[Kill, WarnOfTimeout]),
    ] {
        assert_steps(
            policy,
            &[
                (0, HELD, EXIT_WITH_LEFTOVERS, END_UNWANTED),
                (9, lease, event, expected),
                (10, lease, AllDead, &[Finish(Some(Exited(0)))]),
            ],
        );
    }
}

#[test]
fn forced_end_kills_immediately_unless_the_lease_lasts_until_its_deadline() {
    use EndReason::{ClockWentBack, KeeperFailed, RecordGone, ReleasedByAnother, TokenRegressed};

    let is_killed = |lease: LeaseSnapshot| {
        let mut execution = CommandExecution::new(POLICY, LeftoverPolicy::Kill);
        execution.handle(CommandEvent::Started { pid: 7, has_terminal: false }, &HELD);
        [MustStop, Timer].into_iter().any(|event| execution.handle(event, &lease).contains(&Kill))
    };

    for reason in [TakenOver, ReleasedByAnother, RecordGone, TokenRegressed, ClockWentBack] {
        assert!(is_killed(lost(reason)), "{reason}");
    }
    for reason in [Deadline, KeeperFailed] {
        assert!(!is_killed(lost(reason)), "{reason}");
    }
    assert!(!is_killed(LeaseSnapshot { end_reason: Some(Resigned), ..HELD }));
}

#[test]
fn stop_at_the_end_of_the_wait_leaves_time_after_its_signal() {
    let of_lock = |policy| CommandExecution::new(policy, LeftoverPolicy::MustFinish(ms(1_000)));
    let exits = (0, HELD, EXIT_WITH_LEFTOVERS, &[TakeTerminal][..]);
    assert_steps_of(
        of_lock(StopPolicy { timeout: ms(5_000), ..POLICY }),
        &[
            exits,
            (999, HELD, MustStop, STOP_LEFTOVERS),
            (1_999, HELD, Timer, &[]),
            (2_000, HELD, Timer, &[Kill, WarnOfTimeout]),
        ],
    );
    // A hook has no time to stop.
    assert_steps_of(of_lock(StopPolicy::default()), &[exits, (999, HELD, MustStop, &[KillLeftovers])]);
}

#[test]
fn guard_is_killed_if_it_fails_to_kill_leftovers() {
    assert_steps(
        POLICY,
        &[
            (0, HELD, EXIT_WITH_LEFTOVERS, END_UNWANTED),
            (1_000, HELD, Timer, &[Kill]),
            (1_999, HELD, Timer, &[]),
            (2_000, HELD, Timer, &[KillGuard]),
            (2_001, HELD, AllDead, &[Finish(Some(Exited(0)))]),
        ],
    );
}

#[test]
fn stop_signal_follows_option_and_received_signal() {
    assert_steps(POLICY, &[(0, signalled(SIGQUIT), MustStop, &[Signal(SIGQUIT), Signal(SIGCONT)])]);
    assert_steps(StopPolicy { signal: Some(SIGTERM), ..POLICY }, &[(0, signalled(SIGQUIT), MustStop, STOP_FIRST)]);

    let ctrl_c = signalled(SIGINT);
    assert_steps(POLICY, &[(0, ctrl_c, MustStop, &[]), (499, ctrl_c, Timer, &[]), (500, ctrl_c, Timer, STOP_FIRST)]);
    assert_steps(POLICY, &[(0, ctrl_c, EXIT_WITH_LEFTOVERS, &[]), (500, ctrl_c, Timer, STOP_LEFTOVERS)]);
}

#[test]
fn lease_decides_time_to_stop() {
    use EndReason::{ClockWentBack, RecordGone, ReleasedByAnother, TokenRegressed};
    for reason in [TakenOver, ReleasedByAnother, RecordGone, TokenRegressed, ClockWentBack] {
        assert_steps(POLICY, &[(0, lost(reason), MustStop, &[Kill])]);
    }

    let cut_off = lost(Deadline);
    assert_steps(
        POLICY,
        &[(0, cut_off, MustStop, STOP_FIRST), (2_999, cut_off, Timer, &[]), (3_000, cut_off, Timer, &[Kill])],
    );

    let endless = StopPolicy { timeout: Duration::MAX, ..POLICY };
    assert_steps(endless, &[(1, HELD, MustStop, STOP_FIRST), (2, lost(Resigned), Timer, &[Kill])]);
    assert_steps(endless, &[(1, HELD, MustStop, STOP_FIRST), (2, HELD, ForceKill, &[Kill])]);
    assert_steps(StopPolicy::default(), &[(0, HELD, MustStop, &[Kill])]);

    assert_eq!(HELD.first_deadline(), HELD.deadline);
    assert_eq!(cut_off.first_deadline(), ms(0));
    assert_eq!(CommandExecution::new(POLICY, LeftoverPolicy::Kill).handle(AllDead, &HELD), [Finish(None)]);
}

/// When and why a simulated lease ends, and when it becomes invalid.
struct SimulatedLease {
    ends_at: Duration,
    reason: EndReason,
    lost_at: Duration,
}

impl SimulatedLease {
    fn snapshot(&self, now: Duration) -> LeaseSnapshot {
        let end_reason = (now >= self.ends_at).then_some(self.reason);
        LeaseSnapshot {
            now,
            deadline: now.min(self.lost_at) + ms(700),
            is_valid: now < self.lost_at,
            end_reason,
            signal: None,
        }
    }
}

/// Simulates a random command under a guard that enforces no deadline, so that only the state machine can stop the
/// command. The state machine is stepped only at events and at the times that `wake_at` returns.
fn simulate(rng: &mut Rng, lease: &SimulatedLease) -> CommandOutcome {
    let timeout = ms(rng.u64(1..2_000));
    // The command may have to stop before the lease ends, because it has a timeout of its own.
    let stop_at = lease.ends_at.min(ms(rng.u64(1..6_000)));
    let exit_at = ms(rng.u64(1..6_000));
    let has_leftovers = rng.bool();
    let is_guard_stuck = rng.bool();
    let dead_at = exit_at + ms(if has_leftovers { rng.u64(..6_000) } else { 0 });

    let started = CommandEvent::Started { pid: 7, has_terminal: rng.bool() };
    let exited = CommandEvent::Exited { code: 0, is_by_signal: false, has_leftovers };
    let mut events = vec![(ms(0), started), (stop_at, MustStop), (exit_at, exited), (dead_at, AllDead)];
    events.sort_by_key(|(at, _)| *at);

    let policies =
        [LeftoverPolicy::Kill, LeftoverPolicy::AwaitAfterSuccess(timeout), LeftoverPolicy::MustFinish(timeout)];
    let leftovers = rng.choice(policies).unwrap();
    let must_finish = leftovers == LeftoverPolicy::MustFinish(timeout);
    let work_ends_at = if leftovers == LeftoverPolicy::Kill { exit_at } else { dead_at.min(exit_at + timeout) };
    let unfinished_at = exit_at + timeout + ms(1_000);
    let succeeds = if must_finish { dead_at < stop_at && dead_at <= unfinished_at } else { work_ends_at < stop_at };

    let mut execution = CommandExecution::new(StopPolicy { signal: None, timeout }, leftovers);
    let mut now = ms(0);
    let mut done = Vec::new();

    loop {
        let wake_at = execution.wake_at(now);
        assert!(wake_at > now, "the driver would spin");
        let event;
        (now, event) = if events[0].0 <= wake_at { events.remove(0) } else { (wake_at, Timer) };

        let snapshot = lease.snapshot(now);
        assert!(now <= snapshot.deadline + ms(25), "a process has outlived the lease");
        assert!(lease.reason != TakenOver || now <= lease.lost_at + ms(125), "a process runs beside the next leader");
        assert!(stop_at >= lease.lost_at || now <= stop_at + timeout + ms(25), "the stop takes too long");

        let actions = execution.handle(event, &snapshot);
        assert!(event == AllDead || actions[0] == CommandAction::KillAt(snapshot.deadline));
        for action in actions {
            match action {
                Finish(outcome) => {
                    assert_eq!(event, AllDead);
                    assert_eq!(outcome == Some(Exited(0)), succeeds, "{outcome:?}");
                    return outcome.unwrap();
                }
                SignalLeftovers(SIGCONT) if done.contains(&TerminateIdle) => {}
                Signal(_) | SignalLeftovers(_) => {
                    assert!(now >= stop_at.min(work_ends_at), "{action:?} is sent too early");
                    assert!(!done.contains(&action), "{action:?} is sent twice");
                }
                Kill if snapshot.is_valid && exit_at >= stop_at => {
                    assert_eq!(now, stop_at + timeout, "the time to stop was cut");
                    assert!(done.contains(&if exit_at < now { SignalLeftovers(SIGTERM) } else { Signal(SIGTERM) }));
                }
                Kill if snapshot.is_valid => {
                    let warnings = [TerminateLeftovers, TerminateUnfinished, SignalLeftovers(SIGTERM)];
                    let was_warned = warnings.iter().any(|warning| done.contains(warning));
                    assert!(was_warned, "leftovers are killed without SIGTERM");
                    assert!(now >= (work_ends_at + ms(1_000)).min(stop_at + timeout), "the time after SIGTERM was cut");
                }
                TerminateLeftovers | TerminateIdle => {
                    assert_eq!(now, exit_at + timeout, "the time of the leftovers was cut");
                }
                TerminateUnfinished => {
                    assert_eq!(now, unfinished_at, "the time of the working leftovers was cut");
                    events.insert(0, (now, WorkTerminated));
                }
                KillLeftovers => panic!("leftovers are killed without SIGTERM"),
                _ => {}
            }

            let kills_all = action == KillGuard || action == Kill && !is_guard_stuck;
            if kills_all {
                events = vec![(now, AllDead)];
            }
            done.push(action);
        }
    }
}

#[test]
fn commands_of_one_lease_get_their_time_and_never_outlive_it() {
    let mut outcomes = Vec::new();
    for seed in 0..3_000 {
        let mut rng = Rng::with_seed(seed);
        let ends_at = ms(rng.u64(1..3_000));
        let reason = rng.choice([Resigned, Deadline, TakenOver]).unwrap();
        let lost_at = ends_at + ms(if reason.is_forced() { 0 } else { rng.u64(1..4_000) });
        let lease = SimulatedLease { ends_at, reason, lost_at };

        let commands = std::panic::catch_unwind(move || [(); 4].map(|()| simulate(&mut rng, &lease)));
        outcomes.extend(commands.unwrap_or_else(|_| panic!("seed {seed}")));
    }

    for outcome in [Exited(0), Stopped(0), Stopped(137), Unfinished] {
        assert!(outcomes.contains(&outcome), "{outcome:?}");
    }
}

fn end(outcome: Option<CommandOutcome>, reason: Option<EndReason>, signal: Option<i32>) -> TermEnd {
    TermEnd { outcome: outcome.ok_or_else(|| "a hook has failed".to_owned()), reason, signal }
}

/// The exit code that the policy has decided on, or `None` if the program campaigns again.
fn code(policy: &RestartPolicy) -> Option<u8> {
    match policy.next() {
        AfterTerm::Campaign => None,
        AfterTerm::Exit(exit) => Some(exit.code),
        AfterTerm::Fail => Some(125),
    }
}

#[test]
fn exit_code_follows_end_of_term() {
    // Each row has the end of a term, whether the term counts as failed, the exit codes of `run` in the three `modes`
    // below, and the exit code of `lock`.
    let rows = [
        (end(Some(Exited(0)), None, None), false, [None, Some(0), None], 0),
        (end(Some(Exited(0)), Some(Resigned), None), false, [None, Some(0), None], 0),
        (end(Some(Exited(0)), None, Some(SIGTERM)), false, [Some(0); 3], 0),
        (end(Some(Exited(4)), None, None), true, [None, None, Some(4)], 4),
        (end(Some(KilledByGuard), None, None), true, [None, None, Some(137)], 137),
        (end(Some(Unfinished), None, None), true, [Some(125); 3], 125),
        (end(Some(Stopped(0)), None, None), true, [None, None, Some(143)], 143),
        (end(Some(Stopped(0)), Some(Resigned), None), false, [None, Some(123), None], 143),
        (end(Some(Stopped(137)), Some(TakenOver), None), false, [None, Some(123), None], 123),
        (end(Some(Stopped(0)), None, Some(SIGINT)), false, [Some(0), Some(130), Some(0)], 130),
        (end(Some(Stopped(3)), None, Some(SIGTERM)), false, [Some(3); 3], 3),
        (end(None, None, None), true, [None, None, Some(125)], 125),
        (end(None, Some(Deadline), None), false, [None, Some(123), None], 123),
        (end(None, None, Some(SIGTERM)), false, [Some(143); 3], 125),
    ];
    let modes = [
        (Restart::Resign, OnSuccess::Campaign),
        (Restart::Resign, OnSuccess::Exit),
        (Restart::Never, OnSuccess::Campaign),
    ];

    for (end, has_failed, of_run, of_lock) in rows {
        let codes = modes.map(|(restart, on_success)| {
            let mut policy = RestartPolicy::new(restart, on_success, "5/60s".parse().unwrap());
            assert_eq!(policy.handle(end.clone(), ms(0)).is_err(), has_failed, "{end:?}");
            code(&policy)
        });
        assert_eq!(codes, of_run, "{end:?}");
        assert_eq!(exit_of_lock(end.clone()).map_or(125, |exit| exit.code), of_lock, "{end:?}");
    }
}

#[test]
fn one_shot_command_exits_with_zero_only_after_success_and_the_code_is_final() {
    for seed in 0..2_000 {
        let mut rng = Rng::with_seed(seed);
        let restart = rng.choice([Restart::Resign, Restart::InPlace, Restart::Never]).unwrap();
        let mut policy = RestartPolicy::new(restart, OnSuccess::Exit, "3/60s".parse().unwrap());
        for term in 1..=5 {
            let outcome = rng.choice([None, Some(Exited(0)), Some(Exited(1)), Some(Stopped(0))]).unwrap();
            let reason = rng.choice([None, None, Some(Resigned), Some(Deadline)]).unwrap();
            let signal = if rng.u8(..5) == 0 { Some(SIGTERM) } else { None };

            let before = code(&policy);
            _ = policy.handle(end(outcome, reason, signal), ms(term));
            match before {
                Some(_) => assert_eq!(code(&policy), before, "seed {seed}"),
                None => assert_eq!(code(&policy) == Some(0), outcome == Some(Exited(0)), "seed {seed}"),
            }
            assert!(term < 3 || code(&policy).is_some(), "seed {seed}: it goes on beyond its limit");
        }
    }
}

#[test]
fn restart_limit_counts_failures_of_its_window() {
    let mut policy = RestartPolicy::new(Restart::Resign, OnSuccess::Campaign, "3/10s".parse().unwrap());
    let codes = [0, 4, 10, 13].map(|second| {
        policy.handle(end(Some(Exited(1)), None, None), Duration::from_secs(second)).unwrap_err();
        code(&policy)
    });
    assert_eq!(codes, [None, None, None, Some(122)]);

    for wrong in ["", "5", "0/1s", "5/", "x/1s", "5/1 parsec"] {
        assert!(wrong.parse::<RestartLimit>().is_err(), "{wrong}");
    }
}

#[test]
fn only_failed_checks_in_a_row_stop_a_running_command() {
    let mut health = HealthState::initially_healthy(2);
    for (passed, is_running) in [(false, false), (false, true), (true, true), (false, true), (true, false)] {
        health.record(passed, is_running);
        assert!(!health.is_unhealthy(), "{health:?}");
    }

    assert!(health.record(false, true));
    assert!(health.is_unhealthy());
}

#[test]
fn kept_background_processes_keep_running_and_are_stopped_like_a_command() {
    let mut execution = CommandExecution::new(POLICY, LeftoverPolicy::Keep);
    execution.handle(CommandEvent::Started { pid: 7, has_terminal: false }, &HELD);
    let rows: [(u64, CommandEvent, &[CommandAction]); 6] = [
        (0, EXIT_WITH_LEFTOVERS, &[CommandAction::Detach(0), CommandAction::LookAtBackground]),
        (0, CommandEvent::BackgroundSeen { is_idle: false }, &[]),
        (500, Timer, &[CommandAction::LookAtBackground]),
        (1_000, MustStop, STOP_LEFTOVERS),
        (2_000, Timer, &[Kill, WarnOfTimeout]),
        (2_010, AllDead, &[Finish(Some(Exited(0)))]),
    ];
    for (at, event, expected) in rows {
        let mut actions = execution.handle(event, &LeaseSnapshot { now: ms(at), ..HELD });
        actions.retain(|action| *action != CommandAction::KillAt(HELD.deadline));
        assert_eq!(actions, expected, "{event:?} at {at}");
    }
}
