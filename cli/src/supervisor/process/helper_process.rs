//! How this program starts itself as a process beside a command.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::guard_kind::GuardKind;
use crate::output::{LogFormat, report};

/// What this program is beside a command: a small process with one thread. It reads no settings, since its environment is
/// that of the command.
pub(super) trait HelperProcess: Serialize + DeserializeOwned {
    const NAME: &'static str;

    fn run(self) -> ExitCode;

    fn start(&self) -> Command {
        // JSON, because clap would need a megabyte of memory in each of these processes.
        let settings = serde_json::to_string(&(LogFormat::chosen(), GuardKind::chosen(), self)).unwrap_or_default();
        let mut program = Command::new(own_program());
        program.args([Self::NAME, &settings]);
        program
    }

    fn read(mut words: impl Iterator<Item = OsString>) -> ExitCode {
        let settings = words.next().unwrap_or_default();
        let settings = serde_json::from_slice::<(LogFormat, GuardKind, Self)>(settings.as_encoded_bytes());
        let Ok((format, kind, this)) = settings else {
            report("another version has replaced the program's file: restart dynamo-elector");
            return ExitCode::from(crate::exit::FAILED);
        };

        format.choose();
        kind.choose();
        this.run()
    }
}

/// The file of this program. On Linux it is the running version, even after an update has replaced or deleted the file.
pub(super) fn own_program() -> &'static Path {
    // Links are resolved once, because a package manager points them at each new version.
    static RESOLVED: LazyLock<PathBuf> =
        LazyLock::new(|| std::env::current_exe().and_then(std::fs::canonicalize).unwrap_or_default());

    if cfg!(target_os = "linux") { Path::new("/proc/self/exe") } else { &RESOLVED }
}
