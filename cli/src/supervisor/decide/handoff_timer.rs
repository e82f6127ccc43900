//! `run --trial`: when a new process asks for a handoff, and which end of a term fails its trial.
//!
//! A wrong decision here costs a handoff or delays one. It never lets two commands run.

use std::time::Duration;

use super::execution::CommandOutcome;
use super::restart_policy::TermEnd;

/// How long the command of a term may take to start.
const START: Duration = Duration::from_secs(1);

/// Decides when a process on trial asks the leader for a term.
#[derive(Debug)]
pub(crate) struct HandoffTimer {
    /// How long another leader is left alone, because it may be on trial too.
    turn: Duration,
    /// The fencing token of the latest term of another process, and when this process may ask for its end.
    other: Option<(Option<u64>, Duration)>,
}

impl HandoffTimer {
    /// `verdict`: how long a command runs until it has passed or failed.
    pub(crate) fn new(verdict: Duration) -> Self {
        Self { turn: verdict.saturating_add(START), other: None }
    }

    /// A term has ended before the trial was passed. Returns whether the trial has failed with it.
    pub(crate) fn term_ended(&mut self, end: &TermEnd) -> bool {
        // If a trial needs longer than a turn, as after a slow hook, new processes would interrupt each other for ever.
        self.turn = self.turn.saturating_mul(2);
        // A command that exits with 0 immediately does no work either.
        let ended_by_itself = matches!(end.outcome, Ok(CommandOutcome::Exited(_)));
        end.signal.is_none() && (ended_by_itself || end.reason.is_none())
    }

    /// Whether to ask now for the end of the term with this fencing token. Its `age` is by two machines' wall clocks.
    pub(crate) fn should_ask(&mut self, token: Option<u64>, age: Duration, now: Duration) -> bool {
        let ask_at = match self.other {
            Some((known, ask_at)) if known == token => ask_at,
            Some(_) => now.saturating_add(self.turn),
            // This term may have begun before this process, so only the wall clock knows its age.
            None => now.saturating_add(self.turn.saturating_sub(age)),
        };
        let asks = now >= ask_at;
        self.other = Some((token, if asks { now.saturating_add(self.turn) } else { ask_at }));
        asks
    }
}

#[cfg(test)]
mod tests {
    use dynamo_elector::EndReason;

    use super::*;

    const fn s(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    /// A turn has 10 s.
    fn turns() -> HandoffTimer {
        HandoffTimer::new(s(9))
    }

    /// Each row has the time, the leader's fencing token and age, and whether that leader is asked.
    #[track_caller]
    fn assert_asks(mut turns: HandoffTimer, rows: &[(u64, u64, u64, bool)]) {
        for &(at, token, age, expected) in rows {
            assert_eq!(turns.should_ask(Some(token), s(age), s(at)), expected, "at {at}");
        }
    }

    #[test]
    fn each_leader_has_a_turn_and_a_request_is_repeated_after_one() {
        assert_asks(turns(), &[(0, 1, 500, true), (9, 1, 509, false), (10, 1, 510, true)]);
        assert_asks(turns(), &[(0, 1, 4, false), (5, 1, 9, false), (6, 1, 10, true)]);
        // The wall clock of the second leader is far behind.
        assert_asks(turns(), &[(0, 1, 500, true), (3, 2, 500, false), (12, 2, 509, false), (13, 2, 510, true)]);
    }

    #[test]
    fn only_an_end_of_its_own_fails_the_trial() {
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
            assert_eq!(turns().term_ended(&end), has_failed, "{end:?}");
        }
    }

    #[test]
    fn turns_grow_after_an_interruption() {
        let mut turns = turns();
        let end = TermEnd { outcome: Ok(CommandOutcome::Stopped(0)), reason: Some(EndReason::Resigned), signal: None };
        turns.term_ended(&end);
        assert_asks(turns, &[(0, 2, 0, false), (19, 2, 19, false), (20, 2, 20, true)]);
    }
}
