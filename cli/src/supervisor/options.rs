//! The command-line options that control how a command is stopped.

use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use nix::sys::signal::Signal;

use super::{GuardOptions, RestartLimit};

/// How a command is stopped.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Stopping the command")]
pub(crate) struct StopOptions {
    /// The signal that asks the command to stop, by name or number. Defaults to TERM, or to QUIT if dynamo-elector
    /// received QUIT. After Ctrl-C, `run` sends it once half of `--stop-timeout` has passed.
    #[arg(long, value_name = "SIGNAL", value_parser = signal)]
    pub(crate) stop_signal: Option<i32>,
    /// How long the command may take to stop in a handoff or shutdown, before it is killed. Under `lock` and `run`,
    /// also how long its background processes may take to finish after it has exited.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = crate::input::duration)]
    pub(crate) stop_timeout: Duration,
    /// How long the command may take to stop when DynamoDB is unreachable. With a longer time, a shorter outage is
    /// enough to stop the command.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    pub(crate) grace: Option<Duration>,
    /// How long to keep the lease after the command's last process has exited, so that requests in flight can finish.
    /// A crash or outage shortens it.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = crate::input::duration)]
    pub(crate) settle: Duration,
    /// Lets the command gain privileges, for example with `sudo`. Without CAP_KILL, a process that changes its user
    /// can't be killed.
    #[arg(long)]
    pub(crate) allow_new_privileges: bool,
    #[command(flatten)]
    pub(crate) guard: GuardOptions,
}

impl StopOptions {
    /// The defaults for the hooks of `serve`, which does not offer these options on its command line.
    pub(crate) fn for_hooks() -> Self {
        Self { stop_timeout: Duration::from_secs(5), ..Self::default() }
    }
}

/// Parses a signal as `kill` and Docker do: by number, or by name with or without `SIG`.
fn signal(text: &str) -> Result<i32, String> {
    let text = text.trim().to_ascii_uppercase();
    let signal = match text.parse::<i32>() {
        Ok(number) => Signal::try_from(number),
        Err(_) => format!("SIG{}", text.trim_start_matches("SIG")).parse(),
    };

    match signal {
        Ok(Signal::SIGSTOP | Signal::SIGTSTP | Signal::SIGTTIN | Signal::SIGTTOU | Signal::SIGCONT) => {
            Err("this signal suspends or resumes a process: use one that ends it, such as TERM".to_owned())
        }
        Ok(signal) => Ok(signal as i32),
        Err(_) => Err("use a name such as TERM, INT or QUIT, or a number from 1 to 31".to_owned()),
    }
}

impl FromStr for RestartLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "use a form such as 5/60s".to_owned();
        let (number, within) = text.split_once('/').ok_or_else(invalid)?;
        let number = number.trim().parse().map_err(|_| invalid())?;
        let within = crate::input::duration(within).map_err(|_| invalid())?;

        if number == 0 {
            return Err(invalid());
        }
        Ok(Self { number, within })
    }
}
