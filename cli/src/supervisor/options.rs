//! The settings of how a command is stopped.

use std::time::Duration;

use clap::Args;

/// How a command is stopped.
#[derive(Debug, Args)]
#[command(next_help_heading = "Stopping the command")]
pub(crate) struct StopOptions {
    /// The signal that asks the command to stop. After Ctrl-C, it is sent when half of `--stop-timeout` has passed.
    #[arg(long, value_name = "SIGNAL", default_value = "TERM", value_parser = signal)]
    pub(crate) stop_signal: i32,
    /// How long it may take to stop after a handoff, or when this program is stopped. Then it is killed.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = humantime::parse_duration)]
    pub(crate) stop_timeout: Duration,
    /// How long it may take to stop when this process is cut off from the table. A longer time makes this process give up
    /// sooner.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub(crate) grace: Option<Duration>,
    /// How long to keep the lease after the last process is dead, for requests that are still on their way.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = humantime::parse_duration)]
    pub(crate) settle: Duration,
    /// Lets the command gain privileges, as `sudo` does. A process of another user may survive.
    #[arg(long)]
    pub(crate) allow_new_privileges: bool,
}

fn signal(name: &str) -> Result<i32, String> {
    use rustix::process::Signal;
    let signal = match name.trim_start_matches("SIG") {
        "TERM" => Signal::TERM,
        "INT" => Signal::INT,
        "QUIT" => Signal::QUIT,
        "HUP" => Signal::HUP,
        "USR1" => Signal::USR1,
        "USR2" => Signal::USR2,
        "KILL" => Signal::KILL,
        _ => return Err("use TERM, INT, QUIT, HUP, USR1, USR2 or KILL".to_owned()),
    };
    Ok(signal.as_raw())
}
