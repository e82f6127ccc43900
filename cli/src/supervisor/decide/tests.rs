//! Tables of single cases, and properties of random histories with simulated processes.

use std::time::Duration;

use dynamo_elector::EndReason::{self, Deadline, Resigned, TakenOver};
use fastrand::Rng;
use signal_hook::consts::{SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::CommandAction::{
    Finish, Kill, KillGuard, KillLeftovers, Signal, SignalLeftovers, TakeTerminal, WarnOfBackground, WarnOfTimeout,
};
use super::CommandEvent::{AllDead, ForceKill, MustStop, Timer};
use super::CommandOutcome::{Exited, Stopped};
use super::*;

const fn ms(number: u64) -> Duration {
    Duration::from_millis(number)
}

const POLICY: StopPolicy = StopPolicy { signal: None, timeout: ms(1_000) };
const HELD: LeaseSnapshot =
    LeaseSnapshot { now: ms(0), deadline: ms(3_000), is_valid: true, end_reason: None, signal: None };
const ASK: &[CommandAction] = &[Signal(SIGTERM), Signal(SIGCONT)];
const ASK_REST: &[CommandAction] = &[SignalLeftovers(SIGTERM), SignalLeftovers(SIGCONT)];
const LEAVES_REST: CommandEvent = CommandEvent::Exited { code: 0, is_by_signal: false, has_leftovers: true };

fn lost(reason: EndReason) -> LeaseSnapshot {
    LeaseSnapshot { is_valid: false, end_reason: Some(reason), ..HELD }
}

fn got(signal: i32) -> LeaseSnapshot {
    LeaseSnapshot { signal: Some(signal), ..HELD }
}

/// Each row: the time, what is read, what happens, and what must be done. The command has started in a terminal.
#[track_caller]
fn assert_steps(policy: StopPolicy, rows: &[(u64, LeaseSnapshot, CommandEvent, &[CommandAction])]) {
    assert_steps_of(CommandExecution::new(policy, LeftoverPolicy::Kill), rows);
}

#[track_caller]
fn assert_steps_of(mut execution: CommandExecution, rows: &[(u64, LeaseSnapshot, CommandEvent, &[CommandAction])]) {
    execution.handle(CommandEvent::Started { pid: 7, has_terminal: true }, &HELD);
    for &(at, facts, event, expected) in rows {
        let mut actions = execution.handle(event, &LeaseSnapshot { now: ms(at), ..facts });
        actions.retain(|action| *action != CommandAction::KillAt(facts.deadline));
        assert_eq!(actions, expected, "{event:?} at {at}");
    }
}

#[test]
fn stop_escalates_from_signal_to_kill_of_guard() {
    assert_steps(
        POLICY,
        &[
            (0, HELD, CommandEvent::Signal(SIGHUP), &[Signal(SIGHUP)]),
            (0, HELD, MustStop, ASK),
            (999, HELD, Timer, &[]),
            (1_000, HELD, Timer, &[Kill, WarnOfTimeout]),
            (1_024, HELD, ForceKill, &[]),
            (1_025, HELD, Timer, &[KillGuard]),
            (1_030, HELD, AllDead, &[Finish(Some(Stopped(137)))]),
        ],
    );
}

#[test]
fn rest_gets_signal_and_remaining_time_only_during_stop() {
    assert_steps(
        POLICY,
        &[
            (0, HELD, MustStop, ASK),
            (60, HELD, LEAVES_REST, ASK_REST),
            (999, HELD, Timer, &[]),
            (1_000, HELD, Timer, &[Kill, WarnOfTimeout]),
            (1_001, HELD, AllDead, &[Finish(Some(Stopped(0)))]),
        ],
    );
    assert_steps(POLICY, &[(0, got(SIGTERM), LEAVES_REST, ASK_REST), (9, got(SIGTERM), MustStop, &[])]);
    assert_steps(
        POLICY,
        &[(0, HELD, LEAVES_REST, &[Kill, WarnOfBackground]), (1, HELD, AllDead, &[Finish(Some(Exited(0)))])],
    );
}

#[test]
fn leftovers_get_their_time_unless_a_failure_must_fail_over() {
    let fails = CommandEvent::Exited { code: 1, is_by_signal: false, has_leftovers: true };
    let of_lock = CommandExecution::new(POLICY, LeftoverPolicy::Await(ms(1_000)));
    assert_steps_of(
        of_lock,
        &[
            (0, HELD, fails, &[TakeTerminal]),
            (999, HELD, Timer, &[]),
            (1_000, HELD, Timer, &[KillLeftovers]),
            (2_000, HELD, Timer, &[KillGuard]),
            (2_001, HELD, AllDead, &[Finish(Some(Exited(1)))]),
        ],
    );

    let of_run = || CommandExecution::new(POLICY, LeftoverPolicy::AwaitAfterSuccess(ms(1_000)));
    assert_steps_of(of_run(), &[(0, HELD, fails, &[Kill, WarnOfBackground])]);
    for next in [
        (9, HELD, MustStop, ASK_REST),
        (9, HELD, ForceKill, &[Kill]),
        (9, lost(TakenOver), MustStop, &[Kill]),
        (9, HELD, AllDead, &[Finish(Some(Exited(0)))]),
        (9, lost(Deadline), AllDead, &[Finish(Some(Stopped(0)))]),
        (9, got(SIGTERM), AllDead, &[Finish(Some(Stopped(0)))]),
    ] {
        assert_steps_of(of_run(), &[(0, HELD, LEAVES_REST, &[TakeTerminal]), next]);
    }
}

#[test]
fn guard_that_does_not_kill_the_background_is_replaced() {
    assert_steps(
        POLICY,
        &[
            (0, HELD, LEAVES_REST, &[Kill, WarnOfBackground]),
            (999, HELD, Timer, &[]),
            (1_000, HELD, Timer, &[KillGuard]),
            (1_001, HELD, AllDead, &[Finish(Some(Exited(0)))]),
        ],
    );
}

#[test]
fn stop_signal_follows_option_and_received_signal() {
    assert_steps(POLICY, &[(0, got(SIGQUIT), MustStop, &[Signal(SIGQUIT), Signal(SIGCONT)])]);
    assert_steps(StopPolicy { signal: Some(SIGTERM), ..POLICY }, &[(0, got(SIGQUIT), MustStop, ASK)]);
    let ctrl_c = got(SIGINT);
    assert_steps(POLICY, &[(0, ctrl_c, MustStop, &[]), (499, ctrl_c, Timer, &[]), (500, ctrl_c, Timer, ASK)]);
    assert_steps(POLICY, &[(0, ctrl_c, LEAVES_REST, &[]), (500, ctrl_c, Timer, ASK_REST)]);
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
        &[(0, cut_off, MustStop, ASK), (2_999, cut_off, Timer, &[]), (3_000, cut_off, Timer, &[Kill])],
    );
    let endless = StopPolicy { timeout: Duration::MAX, ..POLICY };
    assert_steps(endless, &[(1, HELD, MustStop, ASK), (2, lost(Resigned), Timer, &[Kill])]);
    assert_steps(endless, &[(1, HELD, MustStop, ASK), (2, HELD, ForceKill, &[Kill])]);
    assert_steps(StopPolicy::default(), &[(0, HELD, MustStop, &[Kill])]);
    assert_eq!([HELD, cut_off].map(|facts| facts.first_deadline()), [HELD.deadline, ms(0)]);
    assert_eq!(CommandExecution::new(POLICY, LeftoverPolicy::Kill).handle(AllDead, &HELD), [Finish(None)]);
}

/// What happens to one lease.
struct History {
    ends_at: Duration,
    reason: EndReason,
    lost_at: Duration,
}

impl History {
    fn facts(&self, now: Duration) -> LeaseSnapshot {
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

/// Runs a random command whose guard enforces no deadline. Steps happen only at events and at `wake_at`.
fn simulate(rng: &mut Rng, lease: &History) -> CommandOutcome {
    let timeout = ms(rng.u64(1..2_000));
    // It may have a time limit of its own.
    let stop_at = lease.ends_at.min(ms(rng.u64(1..6_000)));
    let (exit_at, has_leftovers, is_guard_stuck) = (ms(rng.u64(1..6_000)), rng.bool(), rng.bool());
    let dead_at = exit_at + ms(if has_leftovers { rng.u64(..6_000) } else { 0 });
    let mut events = vec![
        (ms(0), CommandEvent::Started { pid: 7, has_terminal: rng.bool() }),
        (stop_at, MustStop),
        (exit_at, CommandEvent::Exited { code: 0, is_by_signal: false, has_leftovers }),
        (dead_at, AllDead),
    ];
    events.sort_by_key(|(at, _)| *at);
    let leftovers = rng.choice([LeftoverPolicy::Kill, LeftoverPolicy::Await(timeout)]).unwrap();
    let work_ends_at = if leftovers == LeftoverPolicy::Kill { exit_at } else { dead_at.min(exit_at + timeout) };
    let mut execution = CommandExecution::new(StopPolicy { signal: None, timeout }, leftovers);
    let (mut now, mut done) = (ms(0), Vec::new());
    loop {
        let wake_at = execution.wake_at(now);
        assert!(wake_at > now, "the driver would spin");
        let event;
        (now, event) = if events[0].0 <= wake_at { events.remove(0) } else { (wake_at, Timer) };
        let facts = lease.facts(now);
        assert!(now <= facts.deadline + ms(25), "a process has outlived the lease");
        assert!(lease.reason != TakenOver || now <= lease.lost_at + ms(125), "a process runs beside the next leader");
        assert!(stop_at >= lease.lost_at || now <= stop_at + timeout + ms(25), "the stop takes too long");
        let actions = execution.handle(event, &facts);
        assert!(event == AllDead || actions[0] == CommandAction::KillAt(facts.deadline));
        for action in actions {
            match action {
                Finish(outcome) => {
                    assert_eq!(event, AllDead);
                    assert_eq!(outcome == Some(Exited(0)), work_ends_at < stop_at, "{outcome:?}");
                    return outcome.unwrap();
                }
                Signal(_) | SignalLeftovers(_) => assert!(now >= stop_at && !done.contains(&action), "{action:?}"),
                Kill if facts.is_valid && exit_at >= stop_at => {
                    assert_eq!(now, stop_at + timeout, "the time to stop was cut");
                    assert!(done.contains(&if exit_at < now { SignalLeftovers(SIGTERM) } else { Signal(SIGTERM) }));
                }
                KillLeftovers => assert_eq!(now, exit_at + timeout, "the time of the leftovers was cut"),
                _ => {}
            }
            if action == KillGuard || matches!(action, Kill | KillLeftovers) && !is_guard_stuck {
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
        let (ends_at, reason) = (ms(rng.u64(1..3_000)), rng.choice([Resigned, Deadline, TakenOver]).unwrap());
        let lost_at = ends_at + ms(if reason.is_forced() { 0 } else { rng.u64(1..4_000) });
        let lease = History { ends_at, reason, lost_at };
        let commands = std::panic::catch_unwind(move || [(); 4].map(|()| simulate(&mut rng, &lease)));
        outcomes.extend(commands.unwrap_or_else(|_| panic!("seed {seed}")));
    }
    assert!([Exited(0), Stopped(0), Stopped(137)].iter().all(|outcome| outcomes.contains(outcome)));
}

fn end(outcome: Option<CommandOutcome>, reason: Option<EndReason>, signal: Option<i32>) -> TermEnd {
    TermEnd { outcome: outcome.ok_or_else(|| "a hook has failed".to_owned()), reason, signal }
}

/// `None`: it campaigns again.
fn code(campaign: &RestartPolicy) -> Option<u8> {
    match campaign.next() {
        AfterTerm::Campaign => None,
        AfterTerm::Exit(exit) => Some(exit.code),
        AfterTerm::Fail => Some(125),
    }
}

#[test]
fn exit_code_follows_end_of_term() {
    // Whether it counts as failed; the code of `run`, `--on-success exit` and `--restart never`; that of `lock`.
    let rows = [
        (end(Some(Exited(0)), None, None), false, [None, Some(0), None], 0),
        (end(Some(Exited(0)), Some(Resigned), None), false, [None, Some(0), None], 0),
        (end(Some(Exited(0)), None, Some(SIGTERM)), false, [Some(0); 3], 0),
        (end(Some(Exited(4)), None, None), true, [None, None, Some(4)], 4),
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
            let mut campaign = RestartPolicy::new(restart, on_success, "5/60s".parse().unwrap());
            assert_eq!(campaign.handle(end.clone(), ms(0)).is_err(), has_failed, "{end:?}");
            code(&campaign)
        });
        assert_eq!((codes, exit_of_lock(end.clone()).map_or(125, |exit| exit.code)), (of_run, of_lock), "{end:?}");
    }
}

#[test]
fn job_ends_with_zero_only_after_success_and_for_good() {
    for seed in 0..2_000 {
        let mut rng = Rng::with_seed(seed);
        let restart = rng.choice([Restart::Resign, Restart::InPlace, Restart::Never]).unwrap();
        let mut campaign = RestartPolicy::new(restart, OnSuccess::Exit, "3/60s".parse().unwrap());
        for term in 1..=5 {
            let outcome = rng.choice([None, Some(Exited(0)), Some(Exited(1)), Some(Stopped(0))]).unwrap();
            let reason = rng.choice([None, None, Some(Resigned), Some(Deadline)]).unwrap();
            let before = code(&campaign);
            _ = campaign.handle(end(outcome, reason, (rng.u8(..5) == 0).then_some(SIGTERM)), ms(term));
            match before {
                Some(_) => assert_eq!(code(&campaign), before, "seed {seed}"),
                None => assert_eq!(code(&campaign) == Some(0), outcome == Some(Exited(0)), "seed {seed}"),
            }
            assert!(term < 3 || code(&campaign).is_some(), "seed {seed}: it goes on beyond its limit");
        }
    }
}

#[test]
fn restart_limit_counts_failures_of_its_window() {
    let mut campaign = RestartPolicy::new(Restart::Resign, OnSuccess::Campaign, "3/10s".parse().unwrap());
    let codes = [0, 4, 10, 13].map(|second| {
        campaign.handle(end(Some(Exited(1)), None, None), Duration::from_secs(second)).unwrap_err();
        code(&campaign)
    });
    assert_eq!(codes, [None, None, None, Some(122)]);
    for wrong in ["", "5", "0/1s", "5/", "x/1s", "5/1 parsec"] {
        assert!(wrong.parse::<RestartLimit>().is_err(), "{wrong}");
    }
}

#[test]
fn only_failed_checks_in_a_row_stop_a_running_command() {
    let mut checks = HealthState::new(2);
    for (passed, runs) in [(false, false), (false, true), (true, true), (false, true), (true, false)] {
        checks.handle(passed, runs);
        assert!(!checks.must_stop(), "{checks:?}");
    }
    assert!(checks.handle(false, true) && checks.must_stop());
}

#[test]
fn kept_background_goes_on_and_is_stopped_like_a_command() {
    let mut execution = CommandExecution::new(POLICY, LeftoverPolicy::Keep);
    execution.handle(CommandEvent::Started { pid: 7, has_terminal: false }, &HELD);
    let rows: [(u64, CommandEvent, &[CommandAction]); 5] = [
        (0, LEAVES_REST, &[CommandAction::Detach(0)]),
        (500, Timer, &[]),
        (1_000, MustStop, ASK_REST),
        (2_000, Timer, &[Kill, WarnOfTimeout]),
        (2_010, AllDead, &[Finish(Some(Exited(0)))]),
    ];
    for (at, event, expected) in rows {
        let mut actions = execution.handle(event, &LeaseSnapshot { now: ms(at), ..HELD });
        actions.retain(|action| *action != CommandAction::KillAt(HELD.deadline));
        assert_eq!(actions, expected, "{event:?} at {at}");
    }
}
