//! Starts the supervisor's own binary again as a helper process, such as a guard.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::guard_kind::GuardKind;
use crate::output::{LogFormat, report};

/// A small, single-threaded mode of this binary. The implementing type holds its settings, which are passed as an
/// argument. A helper reads no options from the environment, because it shares the environment with the command.
pub(super) trait HelperProcess: Serialize + DeserializeOwned {
    /// The first argument, which selects this helper.
    const NAME: &'static str;

    fn run(self) -> ExitCode;

    /// Builds the command that starts this helper.
    fn command(&self) -> Command {
        // The settings are JSON, because parsing them with clap would take a megabyte of memory in each helper.
        let settings = serde_json::to_string(&(LogFormat::chosen(), GuardKind::chosen(), self)).unwrap_or_default();
        let mut command = Command::new(own_program());
        command.args([Self::NAME, &settings]);
        command
    }

    /// Parses the arguments that follow [`NAME`](Self::NAME), and runs the helper.
    fn run_from_args(mut args: impl Iterator<Item = OsString>) -> ExitCode {
        let settings = args.next().unwrap_or_default();
        let settings = serde_json::from_slice::<(LogFormat, GuardKind, Self)>(settings.as_encoded_bytes());
        let Ok((log_format, guard_kind, helper)) = settings else {
            report("another version has replaced the program's file: restart dynamo-elector");
            return ExitCode::from(crate::exit::FAILED);
        };

        log_format.choose();
        guard_kind.choose();
        helper.run()
    }
}

/// The path of this binary. On Linux it names the running version, even after an update has replaced the file.
pub(super) fn own_program() -> &'static Path {
    // Links are resolved once, because a package manager points them at each new version.
    static RESOLVED: LazyLock<PathBuf> =
        LazyLock::new(|| std::env::current_exe().and_then(std::fs::canonicalize).unwrap_or_default());

    if cfg!(target_os = "linux") { Path::new("/proc/self/exe") } else { &RESOLVED }
}
