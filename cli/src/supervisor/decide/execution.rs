//! One execution of a command: what to signal, and when to kill.
//!
//! ```text
//! Working ──▶ Stopping ──▶ Killing       no way leads back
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
    /// The first process has ended. `has_rest`: other processes live on.
    Exited { code: u8, has_rest: bool },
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
    /// Has the guard kill everything.
    Kill,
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
    keeps_background: bool,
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
    pub(crate) fn new(policy: StopPolicy) -> Self {
        Self {
            policy,
            phase: Phase::Working,
            first: FirstProcess::Starting,
            has_terminal: false,
            keeps_background: false,
        }
    }

    /// Processes that outlive the first one go on until they end, or must stop as the command would have to.
    pub(crate) fn keeping_background(self) -> Self {
        Self { keeps_background: true, ..self }
    }

    /// One step. The driver performs the actions in order.
    pub(crate) fn handle(&mut self, event: Event, facts: &Facts) -> Vec<Action> {
        let mut actions = vec![Action::KillAt(facts.deadline)];
        match event {
            Event::Timer => {}
            Event::MustStop | Event::Insisted if matches!(self.phase, Phase::Killing { .. }) => self.hurry(facts),
            Event::MustStop => self.begin_stop(facts),
            Event::Insisted => actions.extend(self.kill(facts)),
            Event::Signal(signal) => actions.push(self.signal(signal)),
            Event::Started { pid, has_terminal } => {
                (self.first, self.has_terminal) = (FirstProcess::Running(pid), has_terminal);
            }
            Event::Exited { code, has_rest } => actions.extend(self.exited(code, has_rest, facts)),
            Event::AllDead => return vec![Action::Finish(self.outcome(facts))],
        }
        actions.extend(self.due(facts));
        actions
    }

    /// When the next step is needed without any event.
    pub(crate) fn wake_at(&self, now: Duration) -> Duration {
        let timer = match self.phase {
            Phase::Working => None,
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
        // Unless the lease is lost, it is renewed until all processes are dead.
        let is_lost = facts.end_reason.is_some_and(EndReason::is_forced);
        let time = if is_lost { facts.deadline.saturating_sub(facts.now) } else { self.policy.timeout };
        // Ctrl-C has asked already. After a second signal, many programs give up their work at once.
        let delay = if self.has_terminal && facts.signal == Some(SIGINT) { time / 2 } else { Duration::ZERO };
        self.phase = Phase::Stopping {
            ask_at: Some(facts.now.saturating_add(delay)),
            kill_at: facts.now.saturating_add(time),
            was_valid: facts.is_valid,
        };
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
            Outcome::Exited(code) if self.keeps_background => vec![Action::Detach(code)],
            // If the guard does not get it done, this program takes over, as after any other stop.
            Outcome::Exited(_) => {
                self.phase = Phase::Killing { guard_until: Some(facts.now + REST_TIME) };
                vec![Action::Kill, Action::WarnOfBackground]
            }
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
            Phase::Working | Phase::Stopping { .. } | Phase::Killing { .. } => Vec::new(),
        }
    }

    fn kill(&mut self, facts: &Facts) -> Option<Action> {
        match self.phase {
            Phase::Working | Phase::Stopping { .. } => {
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
