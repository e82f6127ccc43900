//! Becomes the command, after it has set what a child must set itself.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::OnceLock;

use rustix::process::{Pid, Resource, Rlimit, getppid, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::helper_process::HelperProcess;
use super::message::{StartMessage, boot_time};
use crate::exit;
use crate::output::report;
use crate::supervisor::command_line::CommandLine;
use crate::supervisor::signals::block_only;
use crate::supervisor::user::User;

/// Marks the variables that are for the command alone. Under their own names, `AWS_PROFILE` or `LD_PRELOAD` would change
/// the guard and its release. As arguments, every user could read them.
const PREFIX: &str = "__ELECTOR_";

/// The limit with which this program was started, if it has raised it.
static OPEN_FILES: OnceLock<Option<u64>> = OnceLock::new();

/// For many commands at a time: this program has several open files for each. They keep the former limit.
pub(crate) fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // Darwin's hard limit is usually infinite, and its older kernels refuse a soft limit above OPEN_MAX.
    const OPEN_MAX: u64 = 10_240;
    let raised = limit.maximum.or(limit.current.map(|current| current.max(OPEN_MAX)));
    if setrlimit(Resource::Nofile, Rlimit { current: raised, ..limit }).is_ok() {
        _ = OPEN_FILES.set(limit.current);
    }
}

/// The name under which a variable passes the guard.
pub(super) fn wrapped(name: &OsStr) -> OsString {
    [PREFIX.as_ref(), name].into_iter().collect()
}

/// The variable in which a word of the command passes the guard. Scripts ask `pgrep -f "$0"` whether they run already,
/// and would find their own guard if the command were among its arguments.
pub(super) fn word_variable(index: usize) -> String {
    format!("__WORD{index}")
}

/// The guard starts it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExecShim {
    /// The process id of the guard.
    pub(super) guard: i32,
    pub(super) setup: CommandSetup,
}

/// What the command has, and its guard has not.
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
            open_files: OPEN_FILES.get().copied().flatten(),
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
        become_command(&self, &words.collect::<Option<Vec<_>>>().unwrap_or_default())
    }
}

fn become_command(options: &ExecShim, command: &[OsString]) -> ExitCode {
    let Some((program, arguments)) = command.split_first() else { return ExitCode::from(exit::FAILED) };
    // The guard blocks all signals.
    block_only(&options.setup.blocked_signals);
    // Before the next step, which a change of the user would undo.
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
    if getppid() != Pid::from_raw(options.guard) {
        return ExitCode::from(exit::FAILED);
    }
    if let current @ Some(_) = options.setup.open_files {
        // A higher limit harms only few programs.
        _ = setrlimit(Resource::Nofile, Rlimit { current, ..getrlimit(Resource::Nofile) });
    }
    let mut command = Command::new(program);
    for index in 0..options.setup.words {
        command.env_remove(word_variable(index));
    }
    for (wrapped, value) in std::env::vars_os() {
        if let Some(name) = wrapped.as_bytes().strip_prefix(PREFIX.as_bytes()) {
            command.env_remove(&wrapped).env(OsStr::from_bytes(name), value);
        }
    }
    command.args(arguments);
    if options.setup.is_parked {
        // Without a message, the command is no longer wanted.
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
    report(format_args!("can't run {}: {error}", program.display()));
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
    // A process of another user could not be killed.
    if !setup.allow_new_privileges {
        rustix::thread::set_no_new_privs(true).context("can't keep the command from gaining privileges")?;
    }
    Ok(())
}

/// For a script without a `#!` line. Shells and glibc's `execvp` run it with a shell, but musl's `execvp` does not.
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
