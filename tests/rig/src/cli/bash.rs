//! Runs `dynamo-elector` from a Bash shell that has its own session. This module needs util-linux and GNU's `env`.

use std::fs::File;
use std::io::{Read, Write};
use std::process::ExitStatus;

use super::place::Place;
use super::process::{Running, built_program, program_at, wait_for};
use super::terminal::start_on_terminal;

/// How Bash runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// A script without a terminal, as in CI or under cron.
    ScriptWithoutTerminal,
    /// A script at a terminal. The script's commands share the shell's process group.
    ScriptAtTerminal,
    /// An interactive shell, which gives each command a process group of its own.
    Prompt,
}

#[derive(Debug)]
pub struct Bash {
    process: Running,
    /// The terminal, or the file that has the output.
    screen: File,
}

impl Bash {
    /// Makes Bash run `line` in the folder of `place`. In `line`, `$E` expands to `dynamo-elector --embedded locks.db`.
    pub fn start(place: &Place, caller: Caller, line: &str) -> Self {
        let shell = match caller {
            Caller::ScriptWithoutTerminal => "setsid bash -c",
            Caller::ScriptAtTerminal => "setsid --ctty bash -c",
            Caller::Prompt => "setsid --ctty bash --norc --noediting +o history -ic",
        };

        // `$E` names a link, because the program's path may contain spaces, at which the shell would split `$E`.
        let link = place.path().join("dynamo-elector");
        if !link.exists() {
            std::os::unix::fs::symlink(built_program(), link).unwrap();
        }

        let mut command = program_at("env".as_ref());
        command.arg("--default-signal").args(shell.split(' ')).arg(line).current_dir(place.path());
        command.env("E", "./dynamo-elector --embedded locks.db");

        if caller == Caller::ScriptWithoutTerminal {
            let process = place.logged(command);
            let screen = File::open(place.path().join("output")).unwrap();
            return Self { process, screen };
        }
        let (process, screen) = start_on_terminal(command);
        Self { process, screen }
    }

    pub fn type_keys(&mut self, keys: &str) {
        self.screen.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until the terminal shows `text`. Returns the output up to then, which later calls don't return again.
    #[track_caller]
    pub fn wait_for_screen(&mut self, text: &str) -> String {
        let mut output = Vec::new();
        wait_for(text, || {
            // The error is ignored, because a read from a terminal fails when there is no more output.
            _ = self.screen.read_to_end(&mut output);
            let screen = String::from_utf8_lossy(&output);
            screen.contains(text).then(|| screen.replace('\r', ""))
        })
    }

    /// Waits until the shell has exited, and returns its exit status and the remaining output.
    #[track_caller]
    pub fn finish(&mut self) -> (ExitStatus, String) {
        let mut output = Vec::new();
        let status = wait_for("the end of the shell", || {
            let status = self.process.0.try_wait().unwrap();
            // The error is ignored, because a read from a terminal fails when there is no more output.
            _ = self.screen.read_to_end(&mut output);
            status
        });
        (status, String::from_utf8_lossy(&output).replace('\r', ""))
    }
}
