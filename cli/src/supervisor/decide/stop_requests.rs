//! Classifies each SIGTERM, SIGINT or SIGQUIT as a request to stop this program, as an *echo* (a duplicate of an
//! earlier signal), or as a key press that the command handles itself. Also decides what Ctrl-Z does.

use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};

use crate::exit;

/// Wrappers such as `timeout`, make and npm forward a signal that their whole process group has already received. A
/// signal that a process sends within this time after the first signal counts as such an echo.
const ECHO_WINDOW: Duration = Duration::from_millis(400);
/// Ctrl-Z terminates a command that handles Ctrl-C itself if the key is typed twice within this time.
pub(crate) const CTRL_Z_WINDOW: Duration = Duration::from_secs(5);
/// Two presses of Ctrl-Z within this time count as one, because the user can't have read the warning between them.
const DOUBLE_PRESS: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SignalSender {
    /// The user has typed Ctrl-C, `Ctrl-\` or Ctrl-Z.
    Keyboard,
    Process,
}

/// Whether this program or the command handles Ctrl-C and `Ctrl-\` while the command runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CtrlCTarget {
    /// The keys stop this program, which would otherwise restart the command.
    #[default]
    Program,
    /// The command decides what the keys mean. For example, psql only cancels its query.
    Command,
}

/// What this program tells the user after SIGTSTP. It is never suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SuspendAnswer {
    /// A process has sent the signal, and the command handles the keys, so no advice about keys is certain.
    Refused,
    /// Ctrl-C ends this program.
    PressCtrlC,
    /// The command may survive Ctrl-C, but a repeated Ctrl-Z terminates it.
    RepeatCtrlZ,
    /// Ctrl-Z was repeated, which counts as SIGTERM.
    Stopping,
}

#[derive(Debug, Clone, Copy)]
struct ReceivedSignal {
    signal: i32,
    at: Duration,
}

/// The stop signals and key presses that this program has received.
#[derive(Debug, Default)]
pub(crate) struct StopRequests {
    ctrl_c_target: CtrlCTarget,
    is_command_running: bool,
    first: Option<ReceivedSignal>,
    has_second: bool,
    /// The latest key press that was left to the command to handle.
    key_for_command: Option<ReceivedSignal>,
    /// The signal of a key press that must be forwarded, because the command may be outside the terminal's foreground
    /// process group.
    key_to_forward: Option<i32>,
    /// Ctrl-C was typed, and the command has not handled it by exiting with a status of its own choice.
    is_interrupted: bool,
    /// When Ctrl-Z was last typed while the command handled the other keys.
    ctrl_z_at: Option<Duration>,
}

impl StopRequests {
    pub(crate) fn new(ctrl_c_target: CtrlCTarget) -> Self {
        Self { ctrl_c_target, ..Self::default() }
    }

    pub(crate) fn receive(&mut self, signal: i32, sender: SignalSender, now: Duration) {
        let is_key = sender == SignalSender::Keyboard;
        if !is_key && self.is_echo(signal, now) {
            return;
        }
        if is_key && signal == SIGINT {
            self.is_interrupted = true;
        }

        let received = ReceivedSignal { signal, at: now };
        if self.first.is_some() {
            self.has_second = true;
        } else if is_key && self.leaves_keys_to_command() {
            self.key_for_command = Some(received);
            self.key_to_forward = Some(signal);
        } else {
            self.first = Some(received);
        }
    }

    /// Handles SIGTSTP. Only typed keys count, because an editor that suspends itself sends that signal to its group.
    pub(crate) fn receive_suspend(&mut self, sender: SignalSender, now: Duration) -> SuspendAnswer {
        if !self.leaves_keys_to_command() {
            return SuspendAnswer::PressCtrlC;
        }
        if sender == SignalSender::Process {
            return SuspendAnswer::Refused;
        }

        let is_repeated = self.ctrl_z_at.is_some_and(|at| at + DOUBLE_PRESS < now && now <= at + CTRL_Z_WINDOW);
        self.ctrl_z_at = Some(now);
        if !is_repeated {
            return SuspendAnswer::RepeatCtrlZ;
        }
        self.first = Some(ReceivedSignal { signal: SIGTERM, at: now });
        SuspendAnswer::Stopping
    }

    fn leaves_keys_to_command(&self) -> bool {
        self.ctrl_c_target == CtrlCTarget::Command && self.is_command_running && self.first.is_none()
    }

    fn is_echo(&self, signal: i32, now: Duration) -> bool {
        match (self.first, self.key_for_command) {
            // An echo may be a different signal, because some wrappers send SIGTERM whichever signal they receive.
            (Some(first), _) => now < first.at + ECHO_WINDOW,
            (None, Some(key)) => signal == key.signal && now < key.at + ECHO_WINDOW,
            (None, None) => false,
        }
    }

    pub(crate) fn command_started(&mut self) {
        self.is_command_running = true;
    }

    pub(crate) fn key_to_forward(&self) -> Option<i32> {
        self.key_to_forward
    }

    pub(crate) fn key_forwarded(&mut self) {
        self.key_to_forward = None;
    }

    /// Records the exit of the command's first process. `is_by_signal` distinguishes a death by SIGINT from `exit 130`.
    pub(crate) fn command_ended(&mut self, code: u8, is_by_signal: bool) {
        self.is_command_running = false;

        let has_handled_ctrl_c = if self.key_for_command.is_some() {
            !is_by_signal || code != exit::of_signal(SIGINT)
        } else {
            // This program has stopped the command, so status 0 does not show that the work is done.
            !is_by_signal && code != 0
        };
        if has_handled_ctrl_c {
            self.is_interrupted = false;
        }
    }

    /// The signal that has asked this program to stop.
    pub(crate) fn first(&self) -> Option<i32> {
        self.first.map(|first| first.signal)
    }

    /// Whether a second request to stop has been received, which kills all commands.
    pub(crate) fn has_second(&self) -> bool {
        self.has_second
    }

    pub(crate) fn has_left_key_to_command(&self) -> bool {
        self.key_for_command.is_some()
    }

    /// Whether this program must die of SIGINT instead of exiting with `code`. After Ctrl-C, Bash continues its script
    /// unless its child has died of the signal.
    pub(crate) fn must_die_of_sigint(&self, code: u8) -> bool {
        match self.ctrl_c_target {
            CtrlCTarget::Command => self.is_interrupted,
            // A service that has shut down gracefully keeps its status 0.
            CtrlCTarget::Program => self.is_interrupted && code > exit::SIGNAL,
        }
    }
}

#[cfg(test)]
mod tests {
    use signal_hook::consts::SIGQUIT;

    use super::SignalSender::{Keyboard, Process};
    use super::*;

    fn after_signals(ctrl_c_target: CtrlCTarget, signals: &[(i32, SignalSender, u64)]) -> StopRequests {
        let mut requests = StopRequests::new(ctrl_c_target);
        requests.command_started();
        for &(signal, sender, ms) in signals {
            requests.receive(signal, sender, Duration::from_millis(ms));
        }
        requests
    }

    #[test]
    fn only_a_late_or_typed_signal_is_a_second_request() {
        for gap in 0..1_000 {
            for (signal, sender) in [(SIGTERM, Process), (SIGINT, Process), (SIGINT, Keyboard)] {
                // The echo at `gap / 3` must not extend the window in which signals count as echoes.
                let signals = [(SIGINT, Keyboard, 0), (SIGINT, Process, gap / 3), (signal, sender, gap)];
                let requests = after_signals(CtrlCTarget::Program, &signals);
                assert_eq!(requests.first(), Some(SIGINT));
                assert_eq!(requests.has_second(), gap >= 400 || sender == Keyboard, "{signals:?}");
            }
        }
    }

    #[test]
    fn keys_and_their_echoes_are_left_to_the_command() {
        for (next, request) in [
            ((SIGINT, Keyboard, 5_000), None),
            ((SIGQUIT, Keyboard, 30), None),
            ((SIGINT, Process, 30), None),
            ((SIGINT, Process, 400), Some(SIGINT)),
            ((SIGTERM, Process, 30), Some(SIGTERM)),
        ] {
            let requests = after_signals(CtrlCTarget::Command, &[(SIGINT, Keyboard, 0), next]);
            assert_eq!(requests.first(), request, "{next:?}");
            assert!(!requests.has_second(), "{next:?}");
        }
    }

    #[test]
    fn only_a_ctrl_z_that_is_typed_twice_in_five_seconds_stops_the_command_of_lock() {
        for gap in (0..10_000).step_by(100) {
            for senders in [[Keyboard, Keyboard], [Keyboard, Process], [Process, Keyboard], [Process, Process]] {
                let mut requests = after_signals(CtrlCTarget::Command, &[(SIGINT, Keyboard, 0)]);
                let first_answer = requests.receive_suspend(senders[0], Duration::ZERO);
                assert_eq!(first_answer == SuspendAnswer::RepeatCtrlZ, senders[0] == Keyboard, "{senders:?}");
                let answer = requests.receive_suspend(senders[1], Duration::from_millis(gap));

                let stops = (501..=5_000).contains(&gap) && senders == [Keyboard, Keyboard];
                assert_eq!(answer == SuspendAnswer::Stopping, stops, "{gap} {senders:?}");
                assert_eq!(requests.first(), stops.then_some(SIGTERM), "{gap} {senders:?}");
            }
        }
    }

    #[test]
    fn ctrl_z_that_is_held_or_hammered_counts_as_one_press() {
        for gap in [30, 300, 500] {
            let mut requests = after_signals(CtrlCTarget::Command, &[]);
            for press in 0..20 {
                let answer = requests.receive_suspend(Keyboard, Duration::from_millis(press * gap));
                assert_eq!(answer, SuspendAnswer::RepeatCtrlZ, "press {press}, {gap} ms apart");
            }

            let after_a_pause = Duration::from_millis(20 * gap + 1_000);
            assert_eq!(requests.receive_suspend(Keyboard, after_a_pause), SuspendAnswer::Stopping, "{gap} ms apart");
        }
    }

    #[test]
    fn ctrl_z_has_no_effect_where_ctrl_c_ends_the_program() {
        let of_run = after_signals(CtrlCTarget::Program, &[]);
        let waiting = StopRequests::new(CtrlCTarget::Command);
        let stopping = after_signals(CtrlCTarget::Command, &[(SIGTERM, Process, 0)]);

        for mut requests in [of_run, waiting, stopping] {
            let first = requests.first();
            for second in 1..4 {
                assert_eq!(requests.receive_suspend(Keyboard, Duration::from_secs(second)), SuspendAnswer::PressCtrlC);
            }
            assert_eq!(requests.first(), first);
            assert!(!requests.has_second());
        }
    }

    #[test]
    fn program_dies_of_ctrl_c_unless_the_command_has_handled_it() {
        // The last four columns are the command's exit code, whether a signal has caused that code, this program's exit
        // code, and whether this program dies of SIGINT.
        for row @ (ctrl_c_target, sender, code, is_by_signal, own_code, dies) in [
            (CtrlCTarget::Command, Keyboard, 130, true, 130, true),
            (CtrlCTarget::Command, Keyboard, 130, false, 130, false),
            (CtrlCTarget::Command, Keyboard, 0, false, 0, false),
            (CtrlCTarget::Command, Keyboard, 143, true, 143, false),
            (CtrlCTarget::Command, Process, 130, true, 130, false),
            (CtrlCTarget::Program, Keyboard, 143, true, 143, true),
            (CtrlCTarget::Program, Keyboard, 0, false, 130, true),
            (CtrlCTarget::Program, Keyboard, 0, false, 0, false),
            (CtrlCTarget::Program, Keyboard, 130, false, 130, false),
        ] {
            let mut requests = after_signals(ctrl_c_target, &[(SIGINT, sender, 0)]);
            requests.command_ended(code, is_by_signal);
            assert_eq!(requests.must_die_of_sigint(own_code), dies, "{row:?}");
        }
    }
}
