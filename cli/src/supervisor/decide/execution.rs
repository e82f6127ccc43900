//! The state machine for one execution of a command. It decides which signals to send, and when to kill.
//!
//! ```text
//! Working ──▶ AwaitingLeftovers ──▶ TerminatingIdle ──▶ TerminatingLeftovers ──▶ Stopping ──▶ Killing
//! ```
//!
//! Phases may be skipped, but are never revisited.
//!
//! The *first process* is the process that was started for the command. *Leftovers* are the descendants that outlive
//! the first process.
//!
//! 1. Each step passes the lease's deadline on to the guard process.
//! 2. If another process may already hold the lease, the command is killed without time to stop.
//! 3. Otherwise all of the command's processes get time to stop, including leftovers.
//! 4. An execution finishes only when none of its processes is left.
//!
//! Executions share no state, so any number of them can run under one lease.

use std::time::Duration;

use dynamo_elector::EndReason;
use signal_hook::consts::{SIGCONT, SIGINT, SIGKILL, SIGQUIT, SIGTERM};

use super::idle_watch::IdleWatch;
use crate::exit;

/// How long the guard may take to kill all processes. After this time, this program kills the guard and the processes.
const GUARD_KILL_TIMEOUT: Duration = Duration::from_millis(25);
/// How long the guard may take to kill the leftovers of a command that has exited by itself. A stop request shortens
/// this time to [`GUARD_KILL_TIMEOUT`].
const LEFTOVER_KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between SIGTERM and SIGKILL for leftovers that have not finished. It is enough to remove a lock file.
const LEFTOVER_STOP_TIME: Duration = Duration::from_secs(1);
/// How long working leftovers may take to finish once the idle leftovers have received SIGTERM. For example, `tee` ends
/// only when the last process has closed its pipe.
const IDLE_STOP_TIME: Duration = Duration::from_secs(1);
/// How long the leftovers of a failed service may take to finish. A filter needs that time to print the cause.
const WAIT_AFTER_FAILURE: Duration = Duration::from_millis(500);
/// How long after a job's guard this program may receive a stop signal that is sent to all processes of the service.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);
/// How often the lease's deadline is read. The shortest lease is renewed every half second.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How a command is stopped. The default policy kills the command immediately.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StopPolicy {
    /// The stop signal, if the user has chosen one with `--stop-signal`.
    pub(crate) signal: Option<i32>,
    /// How long the command may take to stop while the lease is still being renewed.
    pub(crate) timeout: Duration,
}

/// What happens to the remaining processes when the first process exits by itself.
///
/// Scripts often leave processes by accident. For example, Bash does not wait for the `gzip` in `tee >(gzip >file)`.
/// Leftovers that have used up their time get SIGTERM, and are killed after [`LEFTOVER_STOP_TIME`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeftoverPolicy {
    /// Give the leftovers no time to finish.
    Kill,
    /// Give the leftovers this time to finish. After exit code 0, the command is
    /// [unfinished](CommandOutcome::Unfinished) if one of them still works then.
    MustFinish(Duration),
    /// Like `MustFinish`, but after a failure the leftovers get at most [`WAIT_AFTER_FAILURE`].
    MustFinishAfterSuccess(Duration),
    /// Give the leftovers this time after exit code 0. After a failure they get at most [`WAIT_AFTER_FAILURE`], so that
    /// failover is hardly delayed.
    AwaitAfterSuccess(Duration),
    /// Let the leftovers run until they exit, or until the command itself would have to stop.
    Keep,
}

impl LeftoverPolicy {
    fn must_finish(self) -> bool {
        matches!(self, Self::MustFinish(_) | Self::MustFinishAfterSuccess(_))
    }
}

/// The state of the lease, the clock and the stop signal, which the driver reads before each step. All times are from
/// the boot-time clock, which keeps counting while the machine is suspended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseSnapshot {
    pub(crate) now: Duration,
    /// The time by which all of the command's processes must be dead.
    pub(crate) deadline: Duration,
    pub(crate) is_valid: bool,
    pub(crate) end_reason: Option<EndReason>,
    /// The signal that has asked this program to stop.
    pub(crate) signal: Option<i32>,
}

impl LeaseSnapshot {
    /// The deadline for a command that is about to start. If the lease is already lost, the deadline is in the past, so
    /// that the command never starts.
    pub(crate) fn first_deadline(&self) -> Duration {
        if self.is_valid { self.deadline } else { Duration::ZERO }
    }

    fn may_have_another_holder(&self) -> bool {
        // These two ends only stop the renewals, so the lease protects the command until the deadline.
        let lasts_until_deadline = matches!(self.end_reason, Some(EndReason::Deadline | EndReason::KeeperFailed));
        let is_lost_early = self.end_reason.is_some_and(EndReason::is_forced) && !lasts_until_deadline;
        self.now >= self.deadline || is_lost_early
    }
}

/// An input of [`CommandExecution::handle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandEvent {
    /// The time that [`CommandExecution::wake_at`] returned has been reached.
    Timer,
    /// The lease has ended, or the command must stop for another reason, such as a timeout.
    MustStop,
    /// The command must be killed immediately, for example because this program has received a second stop signal.
    ForceKill,
    /// This program has received a signal that it forwards to the command.
    Signal(i32),
    /// The first process has started. If it has the terminal, Ctrl-C reaches it directly.
    Started { pid: i32, has_terminal: bool },
    /// The terminal has sent this signal to the command's process group, to which this program does not belong.
    Key(i32),
    /// The terminal has sent this signal for a key that the command should handle, and may not have received.
    KeyToForward(i32),
    /// The guard has received a stop signal. That counts only if this program receives one too.
    GuardSignalled,
    /// The stop signal that this program has received was also sent to the command's processes, as systemd does by
    /// default.
    SignalledDirectly,
    /// Processes of the command are killed without a request, because the guard has reached its deadline or has died.
    KilledByGuard,
    /// The first process has exited.
    Exited { code: u8, is_by_signal: bool, has_leftovers: bool },
    /// The reply to [`CommandAction::LookAtBackground`].
    BackgroundSeen { is_idle: bool },
    /// [`CommandAction::TerminateUnfinished`] has found a leftover that still works.
    WorkTerminated,
    /// None of the command's processes is left.
    AllDead,
}

/// An output of [`CommandExecution::handle`], which the driver performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandAction {
    /// Set the deadline at which the guard kills all processes.
    KillAt(Duration),
    /// Send this signal to the first process.
    Signal(i32),
    /// Send this signal to all processes that have outlived the first process.
    SignalLeftovers(i32),
    /// Send this signal to the first process's group, unless the terminal has already done so.
    ForwardKey(i32),
    /// Tell the guard to kill all processes.
    Kill,
    /// Send SIGTERM to the leftovers, and log that they have not finished in time.
    TerminateLeftovers,
    /// Send SIGTERM to the leftovers that do no work for the command, and log them, unless work may depend on them.
    TerminateIdle,
    /// Send SIGTERM to the leftovers. If one of them still works, log it, and reply with
    /// [`CommandEvent::WorkTerminated`].
    TerminateUnfinished,
    /// Tell the guard to kill all processes, and log the leftovers that have not finished in time.
    KillLeftovers,
    /// Take the terminal back from the leftovers, as a shell would, so that Ctrl-C can end the wait for them.
    TakeTerminal,
    /// Kill the guard, and then the processes that the guard has not killed.
    KillGuard,
    /// Log that the command's background processes were killed.
    WarnOfBackground,
    /// Report that the first process has exited with this code, and that its background processes keep running.
    Detach(u8),
    /// Find out whether all background processes are idle programs, and reply with [`CommandEvent::BackgroundSeen`].
    LookAtBackground,
    /// Report that the background work has ended, although idle programs keep running.
    ReportIdle,
    /// Log that the command was killed because it did not stop in time.
    WarnOfTimeout,
    /// End the execution. There is no outcome if the command could not be started.
    Finish(Option<CommandOutcome>),
}

/// How a command has ended, with the exit code of its first process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandOutcome {
    /// The command has exited by itself, while the lease was valid.
    Exited(u8),
    /// The command has ended after a request to stop. Its work may be incomplete, even with exit code 0.
    Stopped(u8),
    /// The first process has exited with 0, but leftovers that still worked were terminated.
    Unfinished,
    /// The command was killed while the lease was valid, because its guard was starved of CPU time or has died.
    KilledByGuard,
}

impl CommandOutcome {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Exited(code) | Self::Stopped(code) => code,
            Self::Unfinished => exit::FAILED,
            Self::KilledByGuard => exit::of_signal(SIGKILL),
        }
    }

    /// Describes how the command has ended, to follow the words "ended with". A job's record keeps 60 characters of it.
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Exited(code) | Self::Stopped(code) => exit::describe(code),
            Self::Unfinished => "unfinished background processes".to_owned(),
            Self::KilledByGuard => format!("exit code {} (its guard process was starved or killed)", self.code()),
        }
    }
}

/// The state of a running command, as published to health checks and the HTTP endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunningCommand {
    pub(crate) pid: i32,
    pub(crate) is_stopping: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExecutionPhase {
    Working,
    /// The first process has exited by itself, and the leftovers have time to finish.
    AwaitingLeftovers {
        until: Duration,
    },
    /// The idle leftovers have received SIGTERM, and the working leftovers have a last moment to finish.
    TerminatingIdle {
        until: Duration,
    },
    /// The leftovers have not finished, and have received SIGTERM. A stop no longer changes the outcome.
    TerminatingLeftovers {
        kill_at: Duration,
    },
    Stopping {
        /// When to send the stop signal, or `None` once the signal has been sent.
        signal_at: Option<Duration>,
        kill_at: Duration,
        /// Whether the lease was valid when the stop began.
        was_valid: bool,
    },
    Killing {
        /// When to give up on the guard and kill it, or `None` once the guard has been killed.
        kill_guard_at: Option<Duration>,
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
    /// Whether the first process has exited, and background processes were kept running.
    is_detached: bool,
    /// Set while those background processes may still work.
    idle_watch: Option<IdleWatch>,
    /// What has hit the first process while it was running, without a request from this state machine.
    interference: Option<Interference>,
    /// Until when a stop signal of this program counts as the one that the guard has received.
    signal_awaited_until: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Interference {
    DirectSignal,
    GuardKill,
}

impl CommandExecution {
    pub(crate) fn new(policy: StopPolicy, leftovers: LeftoverPolicy) -> Self {
        Self {
            policy,
            phase: ExecutionPhase::Working,
            first: FirstProcessState::Starting,
            has_terminal: false,
            leftovers,
            is_detached: false,
            idle_watch: None,
            interference: None,
            signal_awaited_until: None,
        }
    }

    /// Advances the state machine by one event. The driver must perform the returned actions in order.
    pub(crate) fn handle(&mut self, event: CommandEvent, lease: &LeaseSnapshot) -> Vec<CommandAction> {
        let mut actions = vec![CommandAction::KillAt(lease.deadline)];

        let is_stop_event = matches!(event, CommandEvent::MustStop | CommandEvent::ForceKill);
        if is_stop_event || !lease.is_valid || lease.signal.is_some() {
            actions.extend(self.stop_leftovers(lease));
        }

        self.signal_awaited_until.take_if(|until| lease.now >= *until);

        let is_killing = matches!(self.phase, ExecutionPhase::Killing { .. });
        match event {
            CommandEvent::Timer | CommandEvent::Key(_) => {}
            CommandEvent::MustStop | CommandEvent::ForceKill if is_killing => self.shorten_kill_timeout(lease),
            CommandEvent::MustStop => self.begin_stop(lease),
            CommandEvent::ForceKill => actions.extend(self.kill(lease)),
            CommandEvent::Signal(signal) => actions.push(self.signal_action(signal)),
            CommandEvent::KeyToForward(signal) => actions.push(CommandAction::ForwardKey(signal)),
            CommandEvent::Started { pid, has_terminal } => {
                self.first = FirstProcessState::Running(pid);
                self.has_terminal = has_terminal;
            }
            CommandEvent::GuardSignalled => self.signal_awaited_until = Some(lease.now + SIGNAL_SPREAD),
            CommandEvent::SignalledDirectly => self.on_direct_signal(),
            CommandEvent::KilledByGuard => self.on_guard_kill(),
            CommandEvent::Exited { code, has_leftovers, .. } => {
                actions.extend(self.on_exit(code, has_leftovers, lease));
            }
            CommandEvent::BackgroundSeen { is_idle } => actions.extend(self.on_background_seen(is_idle, lease)),
            CommandEvent::WorkTerminated => {
                debug_assert!(self.needs_leftovers_to_finish());
                self.first = FirstProcessState::Ended(CommandOutcome::Unfinished);
            }
            CommandEvent::AllDead => return vec![CommandAction::Finish(self.final_outcome(lease))],
        }

        actions.extend(self.due_actions(lease));
        actions
    }

    /// The time at which the driver must send [`CommandEvent::Timer`], unless another event comes first.
    pub(crate) fn wake_at(&self, now: Duration) -> Duration {
        let timer = match self.phase {
            ExecutionPhase::Working => None,
            ExecutionPhase::AwaitingLeftovers { until } | ExecutionPhase::TerminatingIdle { until } => Some(until),
            ExecutionPhase::TerminatingLeftovers { kill_at } => Some(kill_at),
            ExecutionPhase::Stopping { signal_at, kill_at, .. } => signal_at.or(Some(kill_at)),
            ExecutionPhase::Killing { kill_guard_at } => kill_guard_at,
        };
        timer.unwrap_or(Duration::MAX).min(now + LEASE_POLL_INTERVAL)
    }

    pub(crate) fn running(&self) -> Option<RunningCommand> {
        match self.first {
            FirstProcessState::Running(pid) => {
                Some(RunningCommand { pid, is_stopping: self.phase != ExecutionPhase::Working })
            }
            FirstProcessState::Starting | FirstProcessState::Ended(_) => None,
        }
    }

    /// Whether the driver must hold back the events of the processes, and send [`CommandEvent::SignalledDirectly`] if
    /// this program has a stop signal. Only then is it known whether an exit is the effect of that signal.
    pub(crate) fn awaits_stop_signal(&self) -> bool {
        self.signal_awaited_until.is_some()
    }

    /// Whether the first process has succeeded, and that success depends on the leftovers.
    fn needs_leftovers_to_finish(&self) -> bool {
        self.leftovers.must_finish() && self.first == FirstProcessState::Ended(CommandOutcome::Exited(0))
    }

    fn on_direct_signal(&mut self) {
        self.signal_awaited_until = None;
        match self.first {
            FirstProcessState::Starting | FirstProcessState::Running(_) => {
                self.interference = Some(Interference::DirectSignal);
            }
            FirstProcessState::Ended(outcome) if self.is_detached => {
                self.first = FirstProcessState::Ended(CommandOutcome::Stopped(outcome.code()));
            }
            FirstProcessState::Ended(_) => {}
        }
    }

    fn on_background_seen(&mut self, is_idle: bool, lease: &LeaseSnapshot) -> Option<CommandAction> {
        // After a signal or a kill, the work is gone because it was cut.
        let has_exited_by_itself = matches!(self.first, FirstProcessState::Ended(CommandOutcome::Exited(_)));
        let is_undisturbed = has_exited_by_itself && lease.is_valid && !self.awaits_stop_signal();
        let has_ended = self.idle_watch.as_mut()?.record(is_idle && is_undisturbed, lease.now);
        if !has_ended {
            return None;
        }

        self.idle_watch = None;
        Some(CommandAction::ReportIdle)
    }

    fn on_guard_kill(&mut self) {
        let is_awaiting =
            matches!(self.phase, ExecutionPhase::AwaitingLeftovers { .. } | ExecutionPhase::TerminatingIdle { .. });
        let cuts_leftovers = is_awaiting && self.needs_leftovers_to_finish() || self.is_detached;

        match self.first {
            FirstProcessState::Starting | FirstProcessState::Running(_) => {
                self.interference.get_or_insert(Interference::GuardKill);
            }
            FirstProcessState::Ended(CommandOutcome::Exited(_)) if cuts_leftovers => {
                self.first = FirstProcessState::Ended(CommandOutcome::KilledByGuard);
            }
            FirstProcessState::Ended(_) => {}
        }
    }

    fn begin_stop(&mut self, lease: &LeaseSnapshot) {
        if self.phase != ExecutionPhase::Working {
            return;
        }

        let time = self.time_to_stop(lease);
        // Delay the stop signal if the command has already received Ctrl-C, because many programs abort their graceful
        // shutdown at a second signal.
        let has_received_ctrl_c = self.has_terminal && lease.signal == Some(SIGINT);
        let delay = if has_received_ctrl_c { time / 2 } else { Duration::ZERO };

        self.phase = ExecutionPhase::Stopping {
            signal_at: Some(lease.now.saturating_add(delay)),
            kill_at: lease.now.saturating_add(time),
            was_valid: lease.is_valid,
        };
    }

    fn time_to_stop(&self, lease: &LeaseSnapshot) -> Duration {
        // A lease that is not lost is renewed until all processes are dead, so its deadline does not limit the stop.
        let is_lost = lease.end_reason.is_some_and(EndReason::is_forced);
        if is_lost { lease.deadline.saturating_sub(lease.now) } else { self.policy.timeout }
    }

    /// Turns the wait for leftovers into a stop, which ends no later than the wait would have. Does nothing in other
    /// phases.
    fn stop_leftovers(&mut self, lease: &LeaseSnapshot) -> Option<CommandAction> {
        let stop_ends_at = lease.now.saturating_add(self.time_to_stop(lease));
        let until = match self.phase {
            ExecutionPhase::AwaitingLeftovers { until } | ExecutionPhase::TerminatingIdle { until } => until,
            ExecutionPhase::TerminatingLeftovers { kill_at } => {
                let kill_at = kill_at.min(stop_ends_at);
                self.phase = ExecutionPhase::Stopping { signal_at: None, kill_at, was_valid: lease.is_valid };
                return None;
            }
            ExecutionPhase::Working | ExecutionPhase::Stopping { .. } | ExecutionPhase::Killing { .. } => return None,
        };

        // A success no longer counts, because the work of the leftovers may be incomplete. A failure stays a failure.
        debug_assert!(matches!(self.first, FirstProcessState::Ended(_)));
        if self.first == FirstProcessState::Ended(CommandOutcome::Exited(0)) {
            self.first = FirstProcessState::Ended(CommandOutcome::Stopped(0));
        }

        let kill_at = until.saturating_add(LEFTOVER_STOP_TIME).min(stop_ends_at);
        if kill_at <= lease.now && lease.is_valid {
            self.phase = ExecutionPhase::Killing { kill_guard_at: Some(lease.now + GUARD_KILL_TIMEOUT) };
            return Some(CommandAction::KillLeftovers);
        }
        self.phase = ExecutionPhase::Stopping { signal_at: Some(lease.now), kill_at, was_valid: lease.is_valid };
        None
    }

    fn shorten_kill_timeout(&mut self, lease: &LeaseSnapshot) {
        if let ExecutionPhase::Killing { kill_guard_at: Some(at) } = &mut self.phase {
            *at = (*at).min(lease.now + GUARD_KILL_TIMEOUT);
        }
    }

    fn on_exit(&mut self, code: u8, has_leftovers: bool, lease: &LeaseSnapshot) -> Vec<CommandAction> {
        let outcome = self.classify_exit(code, lease);
        self.first = FirstProcessState::Ended(outcome);
        if !has_leftovers {
            return Vec::new();
        }

        match outcome {
            CommandOutcome::Exited(code) => self.apply_leftover_policy(code, lease),
            // The leftovers have received the signal too, and may take as long to finish as the command would have.
            CommandOutcome::Stopped(_)
                if self.interference == Some(Interference::DirectSignal) && self.phase == ExecutionPhase::Working =>
            {
                Vec::new()
            }
            // Send the stop signal to the leftovers too, because a wrapper such as `sh -c` or `npm start` dies of the
            // signal without forwarding it.
            CommandOutcome::Stopped(_) => {
                self.begin_stop(lease);
                if let ExecutionPhase::Stopping { signal_at, .. } = &mut self.phase {
                    signal_at.get_or_insert(lease.now);
                }
                Vec::new()
            }
            CommandOutcome::Unfinished | CommandOutcome::KilledByGuard => Vec::new(),
        }
    }

    fn apply_leftover_policy(&mut self, code: u8, lease: &LeaseSnapshot) -> Vec<CommandAction> {
        let time = match self.leftovers {
            LeftoverPolicy::Keep => {
                self.is_detached = true;
                self.idle_watch = Some(IdleWatch::new(lease.now));
                return vec![CommandAction::Detach(code)];
            }
            LeftoverPolicy::MustFinish(time) => time,
            LeftoverPolicy::MustFinishAfterSuccess(time) | LeftoverPolicy::AwaitAfterSuccess(time) => {
                if code == 0 {
                    time
                } else {
                    time.min(WAIT_AFTER_FAILURE)
                }
            }
            LeftoverPolicy::Kill => {
                self.phase = ExecutionPhase::TerminatingLeftovers { kill_at: lease.now + LEFTOVER_STOP_TIME };
                return vec![self.signal_action(SIGTERM), self.signal_action(SIGCONT), CommandAction::WarnOfBackground];
            }
        };

        self.phase = ExecutionPhase::AwaitingLeftovers { until: lease.now.saturating_add(time) };
        if self.has_terminal { vec![CommandAction::TakeTerminal] } else { Vec::new() }
    }

    fn classify_exit(&self, code: u8, lease: &LeaseSnapshot) -> CommandOutcome {
        // A terminal or a service manager signals the command together with this program. So after a stop signal, an
        // exit counts as a stop even if this program has not begun to stop the command.
        let is_by_itself = self.phase == ExecutionPhase::Working && lease.is_valid && lease.signal.is_none();
        match self.interference {
            None if is_by_itself => CommandOutcome::Exited(code),
            Some(Interference::GuardKill) if is_by_itself => CommandOutcome::KilledByGuard,
            None | Some(Interference::GuardKill | Interference::DirectSignal) => CommandOutcome::Stopped(code),
        }
    }

    fn final_outcome(&self, lease: &LeaseSnapshot) -> Option<CommandOutcome> {
        match self.first {
            FirstProcessState::Ended(outcome) => Some(outcome),
            FirstProcessState::Starting if self.phase == ExecutionPhase::Working => None,
            // No exit was reported, so the first process was killed together with its guard.
            FirstProcessState::Starting | FirstProcessState::Running(_) => {
                Some(self.classify_exit(exit::of_signal(SIGKILL), lease))
            }
        }
    }

    /// Returns the actions that the current time or a lost lease requires, and moves to the matching phase.
    fn due_actions(&mut self, lease: &LeaseSnapshot) -> Vec<CommandAction> {
        match self.phase {
            ExecutionPhase::Working if self.idle_watch.is_some_and(|watch| watch.is_due(lease.now)) => {
                vec![CommandAction::LookAtBackground]
            }
            ExecutionPhase::AwaitingLeftovers { until } | ExecutionPhase::TerminatingIdle { until }
                if lease.now >= until =>
            {
                vec![self.end_wait_for_leftovers(lease), self.signal_action(SIGCONT)]
            }
            ExecutionPhase::TerminatingLeftovers { kill_at } if lease.now >= kill_at => {
                // If the guard fails to kill the leftovers in time, this program kills them, as after any other stop.
                self.phase = ExecutionPhase::Killing { kill_guard_at: Some(lease.now + LEFTOVER_KILL_TIMEOUT) };
                vec![CommandAction::Kill]
            }
            // If the lease is lost during a voluntary stop, `end_reason` keeps the voluntary reason. Another process
            // may then hold the lease already, so the command is killed.
            ExecutionPhase::Stopping { was_valid, .. }
                if lease.may_have_another_holder() || was_valid && !lease.is_valid =>
            {
                Vec::from_iter(self.kill(lease))
            }
            ExecutionPhase::Stopping { kill_at, signal_at, .. } if lease.now >= kill_at => {
                let mut actions = Vec::from_iter(self.kill(lease));
                let was_signalled = signal_at.is_none();
                if was_signalled {
                    actions.push(CommandAction::WarnOfTimeout);
                }
                actions
            }
            ExecutionPhase::Stopping { signal_at: Some(at), kill_at, was_valid } if lease.now >= at => {
                self.phase = ExecutionPhase::Stopping { signal_at: None, kill_at, was_valid };
                // SIGQUIT is passed on, because the images of nginx and PHP-FPM use it for a graceful shutdown. SIGTERM
                // would abort their requests.
                let default_signal = if lease.signal == Some(SIGQUIT) { SIGQUIT } else { SIGTERM };
                let stop_signal = self.policy.signal.unwrap_or(default_signal);
                // SIGCONT follows, because a suspended process can't handle the stop signal.
                vec![self.signal_action(stop_signal), self.signal_action(SIGCONT)]
            }
            // The guard has not killed the processes in time, perhaps because it is suspended.
            ExecutionPhase::Killing { kill_guard_at: Some(at) } if lease.now >= at => {
                self.phase = ExecutionPhase::Killing { kill_guard_at: None };
                vec![CommandAction::KillGuard]
            }
            ExecutionPhase::Working
            | ExecutionPhase::AwaitingLeftovers { .. }
            | ExecutionPhase::TerminatingIdle { .. }
            | ExecutionPhase::TerminatingLeftovers { .. }
            | ExecutionPhase::Stopping { .. }
            | ExecutionPhase::Killing { .. } => Vec::new(),
        }
    }

    /// Leftovers get SIGTERM and not the user's stop signal, because a script's background processes ignore SIGINT and
    /// SIGQUIT.
    fn end_wait_for_leftovers(&mut self, lease: &LeaseSnapshot) -> CommandAction {
        let must_finish = self.needs_leftovers_to_finish();
        if must_finish && matches!(self.phase, ExecutionPhase::AwaitingLeftovers { .. }) {
            self.phase = ExecutionPhase::TerminatingIdle { until: lease.now + IDLE_STOP_TIME };
            return CommandAction::TerminateIdle;
        }

        self.phase = ExecutionPhase::TerminatingLeftovers { kill_at: lease.now + LEFTOVER_STOP_TIME };
        if must_finish { CommandAction::TerminateUnfinished } else { CommandAction::TerminateLeftovers }
    }

    fn kill(&mut self, lease: &LeaseSnapshot) -> Option<CommandAction> {
        match self.phase {
            ExecutionPhase::Working
            | ExecutionPhase::AwaitingLeftovers { .. }
            | ExecutionPhase::TerminatingIdle { .. }
            | ExecutionPhase::TerminatingLeftovers { .. }
            | ExecutionPhase::Stopping { .. } => {
                self.phase = ExecutionPhase::Killing { kill_guard_at: Some(lease.now + GUARD_KILL_TIMEOUT) };
                Some(CommandAction::Kill)
            }
            ExecutionPhase::Killing { .. } => None,
        }
    }

    fn signal_action(&self, signal: i32) -> CommandAction {
        match self.first {
            FirstProcessState::Starting | FirstProcessState::Running(_) => CommandAction::Signal(signal),
            FirstProcessState::Ended(_) => CommandAction::SignalLeftovers(signal),
        }
    }
}
