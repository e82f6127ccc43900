//! One execution of a command: what to signal, and when to kill.
//!
//! ```text
//! Working ──▶ AwaitingLeftovers ──▶ Stopping ──▶ Killing       phases may be skipped, but no way leads back
//! ```
//!
//! 1. Each step passes the deadline of the lease on to the guard process.
//! 2. If another process may act already, the command has no time to stop.
//! 3. Otherwise all its processes get that time, also those that outlive the first one.
//! 4. An execution finishes only when no process is left.
//!
//! Executions share no state, so any number of them can depend on one lease.

use std::time::Duration;

use dynamo_elector::EndReason;
use signal_hook::consts::{SIGCONT, SIGINT, SIGKILL, SIGQUIT, SIGTERM};

use crate::exit;

/// How long the guard may take to kill everything. Then this program does it.
const GUARD_TIME: Duration = Duration::from_millis(25);
/// The same for what a command has left in the background, unless something else stops it meanwhile.
const REST_TIME: Duration = Duration::from_secs(1);
/// How often the lease is read. The shortest one is renewed each half second.
const PERIOD: Duration = Duration::from_millis(100);

/// How a command is stopped. By default, it is killed at once.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StopPolicy {
    /// The user's choice of the signal that asks it to stop.
    pub(crate) signal: Option<i32>,
    /// How long it may take to stop, if the lease is not at stake.
    pub(crate) timeout: Duration,
}

/// What happens to the processes that are left when the first process ends by itself.
///
/// Scripts leave helpers without meaning to: Bash does not wait for the `gzip` in `tee >(gzip >file)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeftoverPolicy {
    /// They are killed immediately.
    Kill,
    /// They get this time to finish.
    Await(Duration),
    /// They get this time after status 0. After a failure they are killed immediately, so that failover is not delayed.
    AwaitAfterSuccess(Duration),
    /// They go on until they end, or must stop as the command would have to.
    Keep,
}

/// What the driver reads before each step. Times are those of the clock that counts suspends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Facts {
    pub(crate) now: Duration,
    /// When all processes must be dead.
    pub(crate) deadline: Duration,
    pub(crate) is_valid: bool,
    pub(crate) end_reason: Option<EndReason>,
    /// The signal that has asked this program to stop.
    pub(crate) signal: Option<i32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// The time of [`Execution::wake_at`] has come.
    Timer,
    /// The lease, or the purpose of the command, has ended.
    MustStop,
    /// This program has got a second signal to stop.
    Insisted,
    /// This program has got a signal that is meant for the command.
    Signal(i32),
    /// The first process runs. With the terminal, Ctrl-C reaches it directly.
    Started { pid: i32, has_terminal: bool },
    /// The terminal has sent this signal to the command's process group, to which this program does not belong.
    Key(i32),
    /// The terminal has sent this signal, and it is meant for the command.
    KeyToForward(i32),
    /// The first process has ended. `has_rest`: other processes live on.
    Exited { code: u8, is_by_signal: bool, has_rest: bool },
    /// No process is left.
    AllDead,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Moves the time at which the guard kills everything.
    KillAt(Duration),
    /// Signals the first process.
    Signal(i32),
    /// Signals all processes that have outlived the first one.
    SignalRest(i32),
    /// Signals the group of the first process, unless the terminal has done so.
    ForwardKey(i32),
    /// Has the guard kill everything.
    Kill,
    /// The same, and names the processes that have not finished in their time.
    KillLeftovers,
    /// Takes the terminal from the leftovers, as a shell would, so that Ctrl-C can end the wait for them.
    TakeTerminal,
    /// Kills the guard, and then what it has left.
    KillGuard,
    /// Reports that the command has left processes in the background.
    WarnOfBackground,
    /// Reports that the command has ended by itself with this code, and that its background processes go on.
    Detach(u8),
    /// Reports that the time to stop is over.
    WarnOfTimeout,
    /// `None`: the command could not be started.
    Finish(Option<Outcome>),
}

/// How a command has ended, with the exit code of its first process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// By itself, while the lease was valid.
    Exited(u8),
    /// After a request to stop. Even with code 0, its work may be incomplete.
    Stopped(u8),
}

impl Outcome {
    pub(crate) fn code(self) -> u8 {
        let (Self::Exited(code) | Self::Stopped(code)) = self;
        code
    }
}

/// The command, as other programs see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunningCommand {
    pub(crate) pid: i32,
    /// It was asked to stop.
    pub(crate) is_stopping: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Working,
    /// The first process has ended by itself, and the others may finish.
    AwaitingLeftovers {
        until: Duration,
    },
    Stopping {
        /// `None` when the stop signal has been sent.
        ask_at: Option<Duration>,
        kill_at: Duration,
        /// The lease was valid when the stop began.
        was_valid: bool,
    },
    Killing {
        /// `None` when the guard has been killed.
        guard_until: Option<Duration>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FirstProcess {
    Starting,
    Running(i32),
    Ended(Outcome),
}

#[derive(Debug)]
pub(crate) struct Execution {
    policy: StopPolicy,
    phase: Phase,
    first: FirstProcess,
    has_terminal: bool,
    leftovers: LeftoverPolicy,
}

impl Facts {
    /// The deadline of a command that has not started yet. It must not start if the lease was lost meanwhile.
    pub(crate) fn first_deadline(&self) -> Duration {
        if self.is_valid { self.deadline } else { Duration::ZERO }
    }

    fn another_may_act(&self) -> bool {
        use EndReason::{ClockWentBack, RecordGone, ReleasedByAnother, TakenOver, TokenRegressed};
        self.now >= self.deadline
            || matches!(
                self.end_reason,
                Some(TakenOver | ReleasedByAnother | RecordGone | TokenRegressed | ClockWentBack)
            )
    }
}

impl Execution {
    pub(crate) fn new(policy: StopPolicy, leftovers: LeftoverPolicy) -> Self {
        Self { policy, phase: Phase::Working, first: FirstProcess::Starting, has_terminal: false, leftovers }
    }

    /// One step. The driver performs the actions in order.
    pub(crate) fn handle(&mut self, event: Event, facts: &Facts) -> Vec<Action> {
        let mut actions = vec![Action::KillAt(facts.deadline)];
        if let Phase::AwaitingLeftovers { until } = self.phase {
            let must_stop = matches!(event, Event::MustStop | Event::Insisted);
            if must_stop || !facts.is_valid || facts.signal.is_some() {
                actions.extend(self.stop_leftovers(until, facts));
            }
        }

        match event {
            Event::Timer | Event::Key(_) => {}
            Event::MustStop | Event::Insisted if matches!(self.phase, Phase::Killing { .. }) => self.hurry(facts),
            Event::MustStop => self.begin_stop(facts),
            Event::Insisted => actions.extend(self.kill(facts)),
            Event::Signal(signal) => actions.push(self.signal(signal)),
            Event::KeyToForward(signal) => actions.push(Action::ForwardKey(signal)),
            Event::Started { pid, has_terminal } => {
                (self.first, self.has_terminal) = (FirstProcess::Running(pid), has_terminal);
            }
            Event::Exited { code, has_rest, .. } => actions.extend(self.exited(code, has_rest, facts)),
            Event::AllDead => return vec![Action::Finish(self.outcome(facts))],
        }
        actions.extend(self.due(facts));
        actions
    }

    /// When the next step is needed without any event.
    pub(crate) fn wake_at(&self, now: Duration) -> Duration {
        let timer = match self.phase {
            Phase::Working => None,
            Phase::AwaitingLeftovers { until } => Some(until),
            Phase::Stopping { ask_at, kill_at, .. } => ask_at.or(Some(kill_at)),
            Phase::Killing { guard_until } => guard_until,
        };
        timer.unwrap_or(Duration::MAX).min(now + PERIOD)
    }

    pub(crate) fn running(&self) -> Option<RunningCommand> {
        match self.first {
            FirstProcess::Running(pid) => Some(RunningCommand { pid, is_stopping: self.phase != Phase::Working }),
            FirstProcess::Starting | FirstProcess::Ended(_) => None,
        }
    }

    fn begin_stop(&mut self, facts: &Facts) {
        if self.phase != Phase::Working {
            return;
        }
        let time = self.time_to_stop(facts);
        // Ctrl-C has asked already. After a second signal, many programs give up their work at once.
        let delay = if self.has_terminal && facts.signal == Some(SIGINT) { time / 2 } else { Duration::ZERO };
        self.phase = Phase::Stopping {
            ask_at: Some(facts.now.saturating_add(delay)),
            kill_at: facts.now.saturating_add(time),
            was_valid: facts.is_valid,
        };
    }

    fn time_to_stop(&self, facts: &Facts) -> Duration {
        // Unless the lease is lost, it is renewed until all processes are dead.
        let is_lost = facts.end_reason.is_some_and(EndReason::is_forced);
        if is_lost { facts.deadline.saturating_sub(facts.now) } else { self.policy.timeout }
    }

    /// Cuts the wait for leftovers short. Their work may be incomplete, so the command counts as stopped.
    fn stop_leftovers(&mut self, until: Duration, facts: &Facts) -> Option<Action> {
        debug_assert!(matches!(self.first, FirstProcess::Ended(Outcome::Exited(_))));
        if let FirstProcess::Ended(outcome) = &mut self.first {
            *outcome = Outcome::Stopped(outcome.code());
        }

        let kill_at = until.min(facts.now.saturating_add(self.time_to_stop(facts)));
        if kill_at <= facts.now && facts.is_valid {
            self.phase = Phase::Killing { guard_until: Some(facts.now + GUARD_TIME) };
            return Some(Action::KillLeftovers);
        }
        self.phase = Phase::Stopping { ask_at: Some(facts.now), kill_at, was_valid: facts.is_valid };
        None
    }

    fn hurry(&mut self, facts: &Facts) {
        if let Phase::Killing { guard_until: Some(at) } = &mut self.phase {
            *at = (*at).min(facts.now + GUARD_TIME);
        }
    }

    fn exited(&mut self, code: u8, has_rest: bool, facts: &Facts) -> Vec<Action> {
        let outcome = self.ended_with(code, facts);
        self.first = FirstProcess::Ended(outcome);
        match outcome {
            _ if !has_rest => Vec::new(),
            Outcome::Exited(code) => self.handle_leftovers(code, facts),
            // A wrapper such as `sh -c` or `npm start` dies of the signal, and does not pass it on.
            Outcome::Stopped(_) => {
                self.begin_stop(facts);
                if let Phase::Stopping { ask_at, .. } = &mut self.phase {
                    ask_at.get_or_insert(facts.now);
                }
                Vec::new()
            }
        }
    }

    fn handle_leftovers(&mut self, code: u8, facts: &Facts) -> Vec<Action> {
        let time = match self.leftovers {
            LeftoverPolicy::Keep => return vec![Action::Detach(code)],
            LeftoverPolicy::Await(time) => time,
            LeftoverPolicy::AwaitAfterSuccess(time) if code == 0 => time,
            LeftoverPolicy::AwaitAfterSuccess(_) | LeftoverPolicy::Kill => {
                // If the guard does not get it done, this program takes over, as after any other stop.
                self.phase = Phase::Killing { guard_until: Some(facts.now + REST_TIME) };
                return vec![Action::Kill, Action::WarnOfBackground];
            }
        };

        self.phase = Phase::AwaitingLeftovers { until: facts.now.saturating_add(time) };
        if self.has_terminal { vec![Action::TakeTerminal] } else { Vec::new() }
    }

    fn ended_with(&self, code: u8, facts: &Facts) -> Outcome {
        // A terminal or a service manager signals the command too, before the term ends.
        let is_by_itself = self.phase == Phase::Working && facts.is_valid && facts.signal.is_none();
        if is_by_itself { Outcome::Exited(code) } else { Outcome::Stopped(code) }
    }

    fn outcome(&self, facts: &Facts) -> Option<Outcome> {
        match self.first {
            FirstProcess::Ended(outcome) => Some(outcome),
            FirstProcess::Starting if self.phase == Phase::Working => None,
            // The kernel has killed it with its guard.
            FirstProcess::Starting | FirstProcess::Running(_) => Some(self.ended_with(exit::of_signal(SIGKILL), facts)),
        }
    }

    fn due(&mut self, facts: &Facts) -> Vec<Action> {
        match self.phase {
            Phase::AwaitingLeftovers { until } if facts.now >= until => {
                self.phase = Phase::Killing { guard_until: Some(facts.now + REST_TIME) };
                vec![Action::KillLeftovers]
            }
            // After a voluntary end, the reason does not show how the lease was lost.
            Phase::Stopping { was_valid, .. } if facts.another_may_act() || was_valid && !facts.is_valid => {
                self.kill(facts).into_iter().collect()
            }
            Phase::Stopping { kill_at, ask_at, .. } if facts.now >= kill_at => {
                self.kill(facts).into_iter().chain(ask_at.is_none().then_some(Action::WarnOfTimeout)).collect()
            }
            Phase::Stopping { ask_at: Some(at), kill_at, was_valid } if facts.now >= at => {
                self.phase = Phase::Stopping { ask_at: None, kill_at, was_valid };
                // Images of nginx and PHP-FPM stop with SIGQUIT, since SIGTERM would cut their requests off.
                let usual = if facts.signal == Some(SIGQUIT) { SIGQUIT } else { SIGTERM };
                // A suspended process handles no signal.
                vec![self.signal(self.policy.signal.unwrap_or(usual)), self.signal(SIGCONT)]
            }
            // The guard may be suspended.
            Phase::Killing { guard_until: Some(at) } if facts.now >= at => {
                self.phase = Phase::Killing { guard_until: None };
                vec![Action::KillGuard]
            }
            Phase::Working | Phase::AwaitingLeftovers { .. } | Phase::Stopping { .. } | Phase::Killing { .. } => {
                Vec::new()
            }
        }
    }

    fn kill(&mut self, facts: &Facts) -> Option<Action> {
        match self.phase {
            Phase::Working | Phase::AwaitingLeftovers { .. } | Phase::Stopping { .. } => {
                self.phase = Phase::Killing { guard_until: Some(facts.now + GUARD_TIME) };
                Some(Action::Kill)
            }
            Phase::Killing { .. } => None,
        }
    }

    fn signal(&self, signal: i32) -> Action {
        match self.first {
            FirstProcess::Starting | FirstProcess::Running(_) => Action::Signal(signal),
            FirstProcess::Ended(_) => Action::SignalRest(signal),
        }
    }
}
