//! The helper process that sets up the command's user, signal mask and limits, and then replaces itself by the command.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::OnceLock;

use rustix::process::{Pid, Resource, Rlimit, getppid, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::helper_process::HelperProcess;
use super::message::StartMessage;
use crate::exit;
use crate::output::report;
use crate::supervisor::clock::boot_time;
use crate::supervisor::command_line::{CommandLine, program_name};
use crate::supervisor::signals::block_only;
use crate::supervisor::user::User;

/// Prefixes the names of the command's own environment variables while they pass through the guard. Under their real
/// names, variables such as `AWS_PROFILE` or `LD_PRELOAD` would affect the guard and the release process. They are not
/// passed as arguments, which every user can read.
const VARIABLE_PREFIX: &str = "__ELECTOR_";

/// The supervisor's original limit on open files. It is set only if the supervisor has raised the limit.
static ORIGINAL_FILE_LIMIT: OnceLock<Option<u64>> = OnceLock::new();

/// Raises the supervisor's limit on open files, because it needs several files for each running command. The commands
/// still get the original limit.
pub(crate) fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // Darwin's hard limit is usually infinite, and its older kernels refuse a soft limit above OPEN_MAX.
    const OPEN_MAX: u64 = 10_240;
    let raised = limit.maximum.or(limit.current.map(|current| current.max(OPEN_MAX)));
    if setrlimit(Resource::Nofile, Rlimit { current: raised, ..limit }).is_ok() {
        _ = ORIGINAL_FILE_LIMIT.set(limit.current);
    }
}

/// The name under which a variable of the command passes through the guard's environment.
pub(super) fn prefixed_variable(name: &OsStr) -> OsString {
    [VARIABLE_PREFIX.as_ref(), name].into_iter().collect()
}

/// The name of the variable that carries one word of the command line to the shim. The words are not arguments of the
/// guard, because a script that looks for another instance of itself with `pgrep -f "$0"` would find its own guard.
pub(super) fn word_variable(index: usize) -> String {
    format!("__WORD{index}")
}

/// The settings with which the guard starts the shim.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExecShim {
    /// The process id of the guard.
    pub(super) guard: i32,
    pub(super) setup: CommandSetup,
}

/// The settings that the shim applies to the command, and that must not affect the guard.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CommandSetup {
    /// How many words the command has.
    words: usize,
    allow_new_privileges: bool,
    pub(super) is_parked: bool,
    open_files: Option<u64>,
    blocked_signals: Vec<i32>,
    user: Option<User>,
}

impl CommandSetup {
    pub(super) fn of(command: &CommandLine) -> Self {
        Self {
            words: command.words.len(),
            allow_new_privileges: command.allow_new_privileges,
            is_parked: command.is_parked,
            open_files: ORIGINAL_FILE_LIMIT.get().copied().flatten(),
            blocked_signals: command.blocked_signals.clone(),
            user: command.user.clone(),
        }
    }
}

impl HelperProcess for ExecShim {
    const NAME: &'static str = "__exec";

    fn run(self) -> ExitCode {
        let mut variables: HashMap<OsString, OsString> = std::env::vars_os().collect();
        let words = (0..self.setup.words).map(|index| variables.remove(OsStr::new(&word_variable(index))));
        let words: Option<Vec<OsString>> = words.collect();
        exec_command(&self, &words.unwrap_or_default())
    }
}

/// Replaces this process by the command. Returns only if that fails, or if the command must not start.
fn exec_command(options: &ExecShim, words: &[OsString]) -> ExitCode {
    let Some((program, arguments)) = words.split_first() else { return ExitCode::from(exit::FAILED) };

    // Replace the mask inherited from the guard, which blocks all signals.
    block_only(&options.setup.blocked_signals);

    // Find these before the change of user, because a user inherits all variables from a process of its own.
    let withheld_variables = options.setup.user.as_ref().map(User::withheld_variables).unwrap_or_default();

    // Change the user before `keep_killable`, because a change of user clears the parent-death signal.
    #[cfg(target_os = "linux")]
    if let Some(user) = &options.setup.user
        && let Err(error) = user.assume()
    {
        report(format_args!("can't act as {}: {error}", user.name));
        return ExitCode::from(exit::FAILED);
    }
    #[cfg(target_os = "linux")]
    if let Err(error) = keep_killable(&options.setup) {
        report(format_args!("{error:#}"));
        return ExitCode::from(exit::FAILED);
    }
    // If the guard has already died, nothing would kill the command at the deadline.
    if getppid() != Pid::from_raw(options.guard) {
        return ExitCode::from(exit::FAILED);
    }

    if let current @ Some(_) = options.setup.open_files {
        // A failure is ignored, because a higher limit harms only few programs.
        _ = setrlimit(Resource::Nofile, Rlimit { current, ..getrlimit(Resource::Nofile) });
    }

    let mut command = Command::new(program);
    for name in withheld_variables {
        command.env_remove(name);
    }
    for index in 0..options.setup.words {
        command.env_remove(word_variable(index));
    }
    for (prefixed_name, value) in std::env::vars_os() {
        if let Some(name) = prefixed_name.as_bytes().strip_prefix(VARIABLE_PREFIX.as_bytes()) {
            command.env_remove(&prefixed_name).env(OsStr::from_bytes(name), value);
        }
    }
    command.args(arguments);

    if options.setup.is_parked {
        // Wait for the start message. If stdin is closed without one, the supervisor no longer wants the command.
        let line = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
        let Ok(StartMessage { deadline, variables }) = serde_json::from_str(&line) else {
            return ExitCode::from(exit::FAILED);
        };
        if boot_time() >= deadline {
            report("the lease ran out before the command could start");
            return ExitCode::from(exit::FAILED);
        }
        command.envs(variables);
    }

    let error = command.exec();
    if error.raw_os_error() == Some(nix::libc::ENOEXEC) {
        // If there is no shell, the first error is the one to report.
        _ = in_shell(&command).exec();
    }
    report(format_args!("can't run {}: {error}", program_name(program)));
    ExitCode::from(exit::of_exec(&error))
}

/// Makes sure that the command can't outlive its guard. That needs `prctl`, so the portable guard does without.
#[cfg(target_os = "linux")]
fn keep_killable(setup: &CommandSetup) -> anyhow::Result<()> {
    use anyhow::Context;
    use rustix::process::{Signal, set_parent_process_death_signal};

    use super::guard_kind::GuardKind;

    if GuardKind::chosen() == GuardKind::Portable {
        return Ok(());
    }

    // If somebody kills the guard, the kernel kills the command.
    set_parent_process_death_signal(Some(Signal::KILL)).context("can't make the command die with its guard")?;
    // Keep set-user-ID programs from changing the user, because the guard could not kill another user's process.
    if !setup.allow_new_privileges {
        rustix::thread::set_no_new_privs(true).context("can't keep the command from gaining privileges")?;
    }
    Ok(())
}

/// Runs a script without a `#!` line through `/bin/sh`. Shells and glibc's `execvp` do so too, but musl's does not.
fn in_shell(script: &Command) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"exec "$0" "$@""#]).arg(script.get_program()).args(script.get_args());
    for (name, value) in script.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}
