//! The messages between the supervisor and its helper processes. Each message is one line of JSON.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::start_error::TemporaryStartError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ToGuard {
    /// Kill the command and its descendants at this time of [`boot_time`](crate::supervisor::boot_time). Replaces the
    /// previous deadline.
    KillAt(Duration),
    /// Send this signal to the command.
    Signal(i32),
    /// Send this signal to all processes that have outlived the command.
    SignalRest(i32),
    /// Send this signal to the command's group, unless the terminal has done so.
    ForwardKey(i32),
    /// Kill the command and its descendants now.
    Kill,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FromGuard {
    Started {
        pid: i32,
        group: i32,
    },
    /// The command was not started, and this guard will not start it.
    NotStarted(TemporaryStartError),
    /// The guard has received a stop signal, so the command's processes have probably received one too.
    Signalled,
    /// The deadline has passed, and the guard kills the processes that are left.
    DeadlinePassed,
    /// This group of the command is empty, so the kernel may reuse its id. Other processes of the command are left.
    GroupEnded(i32),
    /// The terminal has sent this signal to the command's group.
    Key(i32),
    /// The command has ended with this exit code. `has_rest` is set if some of its descendants are still alive.
    Exited {
        code: u8,
        is_by_signal: bool,
        has_rest: bool,
    },
    /// No process of the tree is left.
    AllDead,
}

/// Tells a parked shim to execute the command. The shim reads this message from stdin.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StartMessage {
    /// The command must not start after this time of [`boot_time`](crate::supervisor::boot_time).
    pub(super) deadline: Duration,
    pub(super) variables: Vec<(String, String)>,
}

pub(super) fn encode_line(message: &impl Serialize) -> Vec<u8> {
    // Serialization can't fail, because messages contain only numbers, strings and variant names.
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}
