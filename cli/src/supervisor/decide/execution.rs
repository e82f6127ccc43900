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
pub(crate) struct LeaseSnapshot {
    pub(crate) now: Duration,
    /// When all processes must be dead.
    pub(crate) deadline: Duration,
    pub(crate) is_valid: bool,
    pub(crate) end_reason: Option<EndReason>,
    /// The signal that has asked this program to stop.
    pub(crate) signal: Option<i32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandEvent {
    /// The time of [`CommandExecution::wake_at`] has come.
    Timer,
    /// The lease, or the purpose of the command, has ended.
    MustStop,
    /// This program has got a second signal to stop.
    ForceKill,
    /// This program has got a signal that is meant for the command.
    Signal(i32),
    /// The first process runs. With the terminal, Ctrl-C reaches it directly.
    Started { pid: i32, has_terminal: bool },
    /// The terminal has sent this signal to the command's process group, to which this program does not belong.
    Key(i32),
    /// The terminal has sent this signal, and it is meant for the command.
    KeyToForward(i32),
    /// The first process has ended. `has_leftovers`: other processes live on.
    Exited { code: u8, is_by_signal: bool, has_leftovers: bool },
    /// No process is left.
    AllDead,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandAction {
    /// Moves the time at which the guard kills everything.
    KillAt(Duration),
    /// Signals the first process.
    Signal(i32),
    /// Signals all processes that have outlived the first one.
    SignalLeftovers(i32),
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
    Finish(Option<CommandOutcome>),
}

/// How a command has ended, with the exit code of its first process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandOutcome {
    /// By itself, while the lease was valid.
    Exited(u8),
    /// After a request to stop. Even with code 0, its work may be incomplete.
    Stopped(u8),
}

impl CommandOutcome {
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
enum ExecutionPhase {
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
enum FirstProcessState {
    Starting,
    Running(i32),
    Ended(CommandOutcome),
}

#[derive(Debug)]
pub(crate) struct CommandExecution {
    policy: StopPolicy,
    phase: ExecutionPhase,
    first: FirstProcessState,
    has_terminal: bool,
    leftovers: LeftoverPolicy,
}

impl LeaseSnapshot {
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

impl CommandExecution {
    pub(crate) fn new(policy: StopPolicy, leftovers: LeftoverPolicy) -> Self {
        Self {
            policy,
            phase: ExecutionPhase::Working,
            first: FirstProcessState::Starting,
            has_terminal: false,
            leftovers,
        }
    }

    /// One step. The driver performs the actions in order.
    pub(crate) fn handle(&mut self, event: CommandEvent, facts: &LeaseSnapshot) -> Vec<CommandAction> {
        let mut actions = vec![CommandAction::KillAt(facts.deadline)];
        if let ExecutionPhase::AwaitingLeftovers { until } = self.phase {
            let must_stop = matches!(event, CommandEvent::MustStop | CommandEvent::ForceKill);
            if must_stop || !facts.is_valid || facts.signal.is_some() {
                actions.extend(self.stop_leftovers(until, facts));
            }
        }

        match event {
            CommandEvent::Timer | CommandEvent::Key(_) => {}
            CommandEvent::MustStop | CommandEvent::ForceKill
                if matches!(self.phase, ExecutionPhase::Killing { .. }) =>
            {
                self.hurry(facts)
            }
            CommandEvent::MustStop => self.begin_stop(facts),
            CommandEvent::ForceKill => actions.extend(self.kill(facts)),
            CommandEvent::Signal(signal) => actions.push(self.signal(signal)),
            CommandEvent::KeyToForward(signal) => actions.push(CommandAction::ForwardKey(signal)),
            CommandEvent::Started { pid, has_terminal } => {
                (self.first, self.has_terminal) = (FirstProcessState::Running(pid), has_terminal);
            }
            CommandEvent::Exited { code, has_leftovers, .. } => actions.extend(self.exited(code, has_leftovers, facts)),
            CommandEvent::AllDead => return vec![CommandAction::Finish(self.outcome(facts))],
        }
        actions.extend(self.due(facts));
        actions
    }

    /// When the next step is needed without any event.
    pub(crate) fn wake_at(&self, now: Duration) -> Duration {
        let timer = match self.phase {
            ExecutionPhase::Working => None,
            ExecutionPhase::AwaitingLeftovers { until } => Some(until),
            ExecutionPhase::Stopping { ask_at, kill_at, .. } => ask_at.or(Some(kill_at)),
            ExecutionPhase::Killing { guard_until } => guard_until,
        };
        timer.unwrap_or(Duration::MAX).min(now + PERIOD)
    }

    pub(crate) fn running(&self) -> Option<RunningCommand> {
        match self.first {
            FirstProcessState::Running(pid) => {
                Some(RunningCommand { pid, is_stopping: self.phase != ExecutionPhase::Working })
            }
            FirstProcessState::Starting | FirstProcessState::Ended(_) => None,
        }
    }

    fn begin_stop(&mut self, facts: &LeaseSnapshot) {
        if self.phase != ExecutionPhase::Working {
            return;
        }
        let time = self.time_to_stop(facts);
        // Ctrl-C has asked already. After a second signal, many programs give up their work at once.
        let delay = if self.has_terminal && facts.signal == Some(SIGINT) { time / 2 } else { Duration::ZERO };
        self.phase = ExecutionPhase::Stopping {
            ask_at: Some(facts.now.saturating_add(delay)),
            kill_at: facts.now.saturating_add(time),
            was_valid: facts.is_valid,
        };
    }

    fn time_to_stop(&self, facts: &LeaseSnapshot) -> Duration {
        // Unless the lease is lost, it is renewed until all processes are dead.
        let is_lost = facts.end_reason.is_some_and(EndReason::is_forced);
        if is_lost { facts.deadline.saturating_sub(facts.now) } else { self.policy.timeout }
    }

    /// Cuts the wait for leftovers short. Their work may be incomplete, so the command counts as stopped.
    fn stop_leftovers(&mut self, until: Duration, facts: &LeaseSnapshot) -> Option<CommandAction> {
        debug_assert!(matches!(self.first, FirstProcessState::Ended(CommandOutcome::Exited(_))));
        if let FirstProcessState::Ended(outcome) = &mut self.first {
            *outcome = CommandOutcome::Stopped(outcome.code());
        }

        let kill_at = until.min(facts.now.saturating_add(self.time_to_stop(facts)));
        if kill_at <= facts.now && facts.is_valid {
            self.phase = ExecutionPhase::Killing { guard_until: Some(facts.now + GUARD_TIME) };
            return Some(CommandAction::KillLeftovers);
        }
        self.phase = ExecutionPhase::Stopping { ask_at: Some(facts.now), kill_at, was_valid: facts.is_valid };
        None
    }

    fn hurry(&mut self, facts: &LeaseSnapshot) {
        if let ExecutionPhase::Killing { guard_until: Some(at) } = &mut self.phase {
            *at = (*at).min(facts.now + GUARD_TIME);
        }
    }

    fn exited(&mut self, code: u8, has_leftovers: bool, facts: &LeaseSnapshot) -> Vec<CommandAction> {
        let outcome = self.ended_with(code, facts);
        self.first = FirstProcessState::Ended(outcome);
        match outcome {
            _ if !has_leftovers => Vec::new(),
            CommandOutcome::Exited(code) => self.handle_leftovers(code, facts),
            // A wrapper such as `sh -c` or `npm start` dies of the signal, and does not pass it on.
            CommandOutcome::Stopped(_) => {
                self.begin_stop(facts);
                if let ExecutionPhase::Stopping { ask_at, .. } = &mut self.phase {
                    ask_at.get_or_insert(facts.now);
                }
                Vec::new()
            }
        }
    }

    fn handle_leftovers(&mut self, code: u8, facts: &LeaseSnapshot) -> Vec<CommandAction> {
        let time = match self.leftovers {
            LeftoverPolicy::Keep => return vec![CommandAction::Detach(code)],
            LeftoverPolicy::Await(time) => time,
            LeftoverPolicy::AwaitAfterSuccess(time) if code == 0 => time,
            LeftoverPolicy::AwaitAfterSuccess(_) | LeftoverPolicy::Kill => {
                // If the guard does not get it done, this program takes over, as after any other stop.
                self.phase = ExecutionPhase::Killing { guard_until: Some(facts.now + REST_TIME) };
                return vec![CommandAction::Kill, CommandAction::WarnOfBackground];
            }
        };

        self.phase = ExecutionPhase::AwaitingLeftovers { until: facts.now.saturating_add(time) };
        if self.has_terminal { vec![CommandAction::TakeTerminal] } else { Vec::new() }
    }

    fn ended_with(&self, code: u8, facts: &LeaseSnapshot) -> CommandOutcome {
        // A terminal or a service manager signals the command too, before the term ends.
        let is_by_itself = self.phase == ExecutionPhase::Working && facts.is_valid && facts.signal.is_none();
        if is_by_itself { CommandOutcome::Exited(code) } else { CommandOutcome::Stopped(code) }
    }

    fn outcome(&self, facts: &LeaseSnapshot) -> Option<CommandOutcome> {
        match self.first {
            FirstProcessState::Ended(outcome) => Some(outcome),
            FirstProcessState::Starting if self.phase == ExecutionPhase::Working => None,
            // The kernel has killed it with its guard.
            FirstProcessState::Starting | FirstProcessState::Running(_) => {
                Some(self.ended_with(exit::of_signal(SIGKILL), facts))
            }
        }
    }

    fn due(&mut self, facts: &LeaseSnapshot) -> Vec<CommandAction> {
        match self.phase {
            ExecutionPhase::AwaitingLeftovers { until } if facts.now >= until => {
                self.phase = ExecutionPhase::Killing { guard_until: Some(facts.now + REST_TIME) };
                vec![CommandAction::KillLeftovers]
            }
            // After a voluntary end, the reason does not show how the lease was lost.
            ExecutionPhase::Stopping { was_valid, .. } if facts.another_may_act() || was_valid && !facts.is_valid => {
                self.kill(facts).into_iter().collect()
            }
            ExecutionPhase::Stopping { kill_at, ask_at, .. } if facts.now >= kill_at => {
                self.kill(facts).into_iter().chain(ask_at.is_none().then_some(CommandAction::WarnOfTimeout)).collect()
            }
            ExecutionPhase::Stopping { ask_at: Some(at), kill_at, was_valid } if facts.now >= at => {
                self.phase = ExecutionPhase::Stopping { ask_at: None, kill_at, was_valid };
                // Images of nginx and PHP-FPM stop with SIGQUIT, since SIGTERM would cut their requests off.
                let usual = if facts.signal == Some(SIGQUIT) { SIGQUIT } else { SIGTERM };
                // A suspended process handles no signal.
                vec![self.signal(self.policy.signal.unwrap_or(usual)), self.signal(SIGCONT)]
            }
            // The guard may be suspended.
            ExecutionPhase::Killing { guard_until: Some(at) } if facts.now >= at => {
                self.phase = ExecutionPhase::Killing { guard_until: None };
                vec![CommandAction::KillGuard]
            }
            ExecutionPhase::Working
            | ExecutionPhase::AwaitingLeftovers { .. }
            | ExecutionPhase::Stopping { .. }
            | ExecutionPhase::Killing { .. } => Vec::new(),
        }
    }

    fn kill(&mut self, facts: &LeaseSnapshot) -> Option<CommandAction> {
        match self.phase {
            ExecutionPhase::Working | ExecutionPhase::AwaitingLeftovers { .. } | ExecutionPhase::Stopping { .. } => {
                self.phase = ExecutionPhase::Killing { guard_until: Some(facts.now + GUARD_TIME) };
                Some(CommandAction::Kill)
            }
            ExecutionPhase::Killing { .. } => None,
        }
    }

    fn signal(&self, signal: i32) -> CommandAction {
        match self.first {
            FirstProcessState::Starting | FirstProcessState::Running(_) => CommandAction::Signal(signal),
            FirstProcessState::Ended(_) => CommandAction::SignalLeftovers(signal),
        }
    }
}
