//! What is run, and whether it can be. A candidate that can't start its command would win and fail term after term.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use rustix::fs::{Access, access};

use super::files::FileOptions;
use super::user::User;

/// Where the C libraries search without `PATH`.
const DEFAULT_PATH: &str = "/usr/local/bin:/bin:/usr/bin";
/// How much of a script the kernel reads to find its interpreter.
const HEAD: u64 = 256;

#[derive(Debug, Clone, Default)]
pub(crate) struct CommandLine {
    /// The program, and its arguments. No shell reads them.
    pub(crate) words: Vec<OsString>,
    /// What is added to the environment. Of two with one name, the later one counts.
    pub(crate) variables: Vec<(OsString, OsString)>,
    /// The stdin of a command that does not share that of this program. It must fit into a pipe: 4,096 bytes at most.
    pub(crate) input: Vec<u8>,
    /// Lets the command gain privileges, as `sudo` does. Such a process may not be killable.
    pub(crate) allow_new_privileges: bool,
    /// The signal mask with which the command starts.
    pub(crate) blocked_signals: Vec<i32>,
    pub(crate) kind: CommandKind,
    /// The processes start now, but the command only when it is let go. It has no input.
    pub(crate) is_parked: bool,
    pub(crate) user: Option<User>,
    /// The guard of the main command, or that of [`CommandKind::FileGuard`], removes them when no process is left.
    pub(crate) files: FileOptions,
}

/// What a command shares with this program.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CommandKind {
    /// The terminal, stdin, stdout and the signals.
    #[default]
    Main,
    /// Only stderr.
    Hook,
    /// Stdout and the signals, with others of its kind.
    Shard,
    /// Stdout. It may finish although this program was asked to stop.
    Job,
    /// Nothing: it stays parked, so that the files of a term without a main command have a guard.
    FileGuard,
}

/// Why a program can't be executed.
#[derive(Debug)]
pub(crate) struct CannotRun {
    program: OsString,
    cause: io::Error,
}

impl CannotRun {
    pub(crate) fn exit_code(&self) -> u8 {
        crate::exit::of_exec(&self.cause)
    }
}

impl std::fmt::Display for CannotRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "can't run {}: {}", self.program.display(), self.cause)?;
        if self.cause.kind() == ErrorKind::NotFound && self.program.as_bytes().contains(&b' ') {
            f.write_str("; the command is not run by a shell: to use shell syntax, write -- sh -c 'LINE'")?;
        }
        Ok(())
    }
}

impl std::error::Error for CannotRun {}

/// A program that runs the line after `-c`, with its first arguments.
#[derive(Debug)]
pub(crate) struct Shell(Vec<OsString>);

impl Shell {
    /// Small images have only `busybox`, or a shell in another place. `path` replaces the `PATH` of this program.
    pub(crate) fn find(chosen: Option<&str>, path: Option<&str>) -> anyhow::Result<Self> {
        if let Some(shell) = chosen {
            find_program(shell.as_ref(), path)?;
            return Ok(Self(vec![shell.into()]));
        }
        let shells: [&[&str]; 4] = [&["/bin/sh"], &["sh"], &["/bin/busybox", "sh"], &["busybox", "sh"]];
        let shell = shells.into_iter().find(|shell| is_program(shell[0], path));
        let shell = shell.context("it needs a shell: there is no /bin/sh, and neither sh nor busybox is in PATH")?;
        Ok(Self(shell.iter().map(OsString::from).collect()))
    }

    pub(crate) fn words(&self, line: &str) -> Vec<OsString> {
        self.0.iter().cloned().chain(["-c".into(), line.into()]).collect()
    }
}

pub(crate) fn is_program(name: &str, path: Option<&str>) -> bool {
    find_program(name.as_ref(), path).is_ok()
}

/// Searches as `execvp` does.
pub(super) fn find_program(program: &OsStr, path: Option<&str>) -> Result<(), CannotRun> {
    let found = if program.as_bytes().contains(&b'/') {
        check_program(program.as_ref(), path)
    } else {
        search(program, path, |file| check_program(file, path))
    };
    found.map_err(|cause| CannotRun { program: program.to_owned(), cause })
}

fn search(name: &OsStr, path: Option<&str>, check: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let path = path.map(OsString::from).or_else(|| std::env::var_os("PATH")).unwrap_or_else(|| DEFAULT_PATH.into());
    let files = std::env::split_paths(&path).map(|folder| folder.join(name)).filter(|file| file.is_file());
    let best = files.map(|file| check(&file)).min_by_key(Result::is_err);
    best.unwrap_or_else(|| Err(io::Error::new(ErrorKind::NotFound, format!("it is not in PATH ({})", path.display()))))
}

fn check_program(file: &Path, path: Option<&str>) -> io::Result<()> {
    check_executable(file)?;
    let words = first_line(file).unwrap_or_default();
    // The quotes show the carriage return of a script with Windows line ends.
    let named =
        |name: &Path, error: io::Error| io::Error::new(error.kind(), format!("its interpreter {name:?}: {error}"));
    let Some((interpreter, arguments)) = words.split_first() else { return Ok(()) };
    check_executable(interpreter).map_err(|error| named(interpreter, error))?;
    // Options and variables of `env` may change where it searches.
    let is_name = |word: &str| !word.starts_with('-') && !word.contains(['=', '/']);
    match arguments {
        [name] if interpreter.ends_with("env") && name.to_str().is_some_and(is_name) => {
            search(name.as_os_str(), path, check_executable).map_err(|error| named(name, error))
        }
        _ => Ok(()),
    }
}

fn check_executable(file: &Path) -> io::Result<()> {
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a file"));
    }
    Ok(access(file, Access::EXEC_OK)?)
}

/// The words after `#!`.
fn first_line(script: &Path) -> Option<Vec<PathBuf>> {
    let mut head = Vec::new();
    File::open(script).ok()?.take(HEAD).read_to_end(&mut head).ok()?;
    let line = head.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let words = line.split(|byte| b" \t".contains(byte)).filter(|word| !word.is_empty());
    Some(words.map(|word| OsStr::from_bytes(word).into()).collect())
}
