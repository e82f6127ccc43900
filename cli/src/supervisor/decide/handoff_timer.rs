//! Decides for `run --trial` when a new process asks the leader for a handoff, and when the trial has failed.
//!
//! A wrong decision here only causes a needless handoff or delays a handoff. It never lets two commands run.

use std::time::Duration;

use super::execution::CommandOutcome;
use super::restart_policy::TermEnd;

/// The time that is allowed for a new leader to start its command.
const COMMAND_START_TIME: Duration = Duration::from_secs(1);

/// Decides when a process that has not passed its trial asks the leader to hand off.
#[derive(Debug)]
pub(crate) struct HandoffTimer {
    /// How long another process may lead before it is asked to hand off. That leader may be running its own trial.
    grace_period: Duration,
    /// The latest term that another process was seen to hold.
    leader: Option<ObservedTerm>,
}

#[derive(Debug, Clone, Copy)]
struct ObservedTerm {
    fencing_token: Option<u64>,
    /// The earliest time of the next request to end this term.
    ask_at: Duration,
}

impl HandoffTimer {
    /// `trial_time` is how long a command must run until it has either passed or failed the trial.
    pub(crate) fn new(trial_time: Duration) -> Self {
        Self { grace_period: trial_time.saturating_add(COMMAND_START_TIME), leader: None }
    }

    /// Records that a term of this process has ended before the trial was passed. Returns whether the trial has failed.
    pub(crate) fn term_ended(&mut self, end: &TermEnd) -> bool {
        // Back off. If a trial takes longer than the grace period, for example because of a slow hook, new processes
        // would otherwise interrupt each other's trials forever.
        self.grace_period = self.grace_period.saturating_mul(2);

        // Exit code 0 fails the trial too, because a command that exits immediately does no work.
        let has_exited_by_itself = matches!(end.outcome, Ok(CommandOutcome::Exited(_) | CommandOutcome::KilledByGuard));
        end.signal.is_none() && (has_exited_by_itself || end.reason.is_none())
    }

    /// Whether to ask the leader with this fencing token for a handoff now. The term's `age` may be wrong, because it
    /// compares the wall clocks of two machines.
    pub(crate) fn should_ask(&mut self, fencing_token: Option<u64>, age: Duration, now: Duration) -> bool {
        let ask_at = match self.leader {
            Some(term) if term.fencing_token == fencing_token => term.ask_at,
            Some(_) => now.saturating_add(self.grace_period),
            // The first observed term may have begun before this process started, so only the wall clock gives its age.
            None => now.saturating_add(self.grace_period.saturating_sub(age)),
        };

        let should_ask = now >= ask_at;
        let next_ask_at = if should_ask { now.saturating_add(self.grace_period) } else { ask_at };
        self.leader = Some(ObservedTerm { fencing_token, ask_at: next_ask_at });
        should_ask
    }
}

#[cfg(test)]
mod tests {
    use dynamo_elector::EndReason;

    use super::*;

    const fn s(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    /// Returns a timer with a grace period of 10 s.
    fn timer() -> HandoffTimer {
        HandoffTimer::new(s(9))
    }

    /// Each row has the time, the leader's fencing token, the term's age, and whether a handoff is requested.
    #[track_caller]
    fn assert_asks(mut timer: HandoffTimer, rows: &[(u64, u64, u64, bool)]) {
        for &(at, token, age, expected) in rows {
            assert_eq!(timer.should_ask(Some(token), s(age), s(at)), expected, "at {at}");
        }
    }

    #[test]
    fn each_leader_gets_a_grace_period_and_requests_repeat_at_that_interval() {
        assert_asks(timer(), &[(0, 1, 500, true), (9, 1, 509, false), (10, 1, 510, true)]);
        assert_asks(timer(), &[(0, 1, 4, false), (5, 1, 9, false), (6, 1, 10, true)]);
        // The wall clock of the second leader is far behind.
        assert_asks(timer(), &[(0, 1, 500, true), (3, 2, 500, false), (12, 2, 509, false), (13, 2, 510, true)]);
    }

    #[test]
    fn trial_fails_unless_it_was_interrupted_from_outside() {
        for (outcome, reason, signal, has_failed) in [
            (Ok(CommandOutcome::Exited(1)), None, None, true),
            (Ok(CommandOutcome::Exited(0)), None, None, true),
            (Ok(CommandOutcome::Exited(1)), Some(EndReason::Deadline), None, true),
            (Ok(CommandOutcome::Stopped(0)), None, None, true),
            (Err("the hook has failed".to_owned()), None, None, true),
            (Ok(CommandOutcome::Stopped(143)), Some(EndReason::Deadline), None, false),
            (Ok(CommandOutcome::Exited(143)), None, Some(15), false),
        ] {
            let end = TermEnd { outcome, reason, signal };
            assert_eq!(timer().term_ended(&end), has_failed, "{end:?}");
        }
    }

    #[test]
    fn grace_period_doubles_after_an_interrupted_trial() {
        let mut timer = timer();
        let end = TermEnd { outcome: Ok(CommandOutcome::Stopped(0)), reason: Some(EndReason::Resigned), signal: None };
        timer.term_ended(&end);
        assert_asks(timer, &[(0, 2, 0, false), (19, 2, 19, false), (20, 2, 20, true)]);
    }
}
