//! The settings of how a command is stopped.

use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use nix::sys::signal::Signal;

use super::RestartLimit;

/// How a command is stopped.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Stopping the command")]
pub(crate) struct StopOptions {
    /// The signal that asks the command to stop, by name or number. By default TERM, or QUIT if this program has got QUIT.
    /// After Ctrl-C, it is sent when half of `--stop-timeout` has passed.
    #[arg(long, value_name = "SIGNAL", value_parser = signal)]
    pub(crate) stop_signal: Option<i32>,
    /// How long it may take to stop after a handoff, or when this program is stopped. Then it is killed.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = crate::input::duration)]
    pub(crate) stop_timeout: Duration,
    /// How long it may take to stop when this process is cut off from the table. A longer time makes this process give up
    /// sooner.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    pub(crate) grace: Option<Duration>,
    /// How long to keep the lease after the last process is dead, for requests that are still on their way.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = crate::input::duration)]
    pub(crate) settle: Duration,
    /// Lets the command gain privileges, as `sudo` does. A process of another user may survive.
    #[arg(long)]
    pub(crate) allow_new_privileges: bool,
}

/// As `kill` and Docker read it.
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
        let parts = text.split_once('/').and_then(|(number, within)| {
            Some(Self { number: number.trim().parse().ok()?, within: crate::input::duration(within).ok()? })
        });
        parts.filter(|limit| limit.number > 0).ok_or_else(|| "use a form such as 5/60s".to_owned())
    }
}
