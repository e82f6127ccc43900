//! `run`: a command that runs whenever this process leads.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use dynamo_elector::{Elector, LockClient};

use crate::connect::StoreOptions;
use crate::exit;
use crate::http::{Election, HttpOptions};
use crate::metrics::MetricsOptions;
use crate::supervisor::{CheckOptions, Files, GuardedLease, HookOptions, StopOptions, StopSignals, Supervisor, Terms};

#[derive(Debug, Args)]
pub(crate) struct RunOptions {
    /// The name of the election. All replicas need the same.
    #[arg(long)]
    name: String,
    /// The command and its arguments. No shell reads them.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// What others read about the leader, such as its address.
    #[arg(long)]
    advertise: Option<String>,
    /// The name under which `transfer --to` finds this process. By default, it is that of the host.
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    /// What to do after the command has failed.
    #[arg(long, value_enum, default_value_t)]
    restart: Restart,
    /// How many failures in which time are too many. Then this program ends with code 122.
    #[arg(long, value_name = "NUMBER/DURATION", default_value = "5/60s")]
    restart_limit: RestartLimit,
    /// What to do after the command has succeeded.
    #[arg(long, value_enum, default_value_t)]
    on_success: OnSuccess,
    /// How often the followers read the record while this machine leads, so that one of them soon takes over from a command
    /// or a machine that has failed. Each read costs half a read unit.
    #[arg(long, value_name = "DURATION", default_value = "250ms", value_parser = humantime::parse_duration)]
    followers_poll: Duration,
    /// Hands leadership off after this time.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    max_term: Option<Duration>,
    #[command(flatten)]
    check: CheckOptions,
    #[command(flatten)]
    hooks: HookOptions,
    #[command(flatten)]
    http: HttpOptions,
    #[command(flatten)]
    metrics: MetricsOptions,
    #[command(flatten)]
    stop: StopOptions,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Restart {
    /// Releases leadership, so that another process can try. Then campaigns again.
    #[default]
    Resign,
    /// Runs the command again at once, in a new term.
    InPlace,
    /// Ends with the exit code of the command.
    Never,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum OnSuccess {
    /// Campaigns again.
    #[default]
    Campaign,
    /// Ends with code 0.
    Exit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RestartLimit {
    number: usize,
    within: Duration,
}

impl FromStr for RestartLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/').and_then(|(number, within)| {
            Some(Self { number: number.parse().ok()?, within: humantime::parse_duration(within).ok()? })
        });
        parts.filter(|limit| limit.number > 0).ok_or_else(|| "use a form such as 5/60s".to_owned())
    }
}

impl RestartLimit {
    /// A command has failed now. Are these too many?
    fn is_exceeded(self, failures: &mut VecDeque<Instant>, now: Instant) -> bool {
        failures.push_back(now);
        failures.retain(|at| now.duration_since(*at) < self.within);
        failures.len() >= self.number
    }
}

fn elector(locks: &LockClient, options: &RunOptions, lease: Option<&GuardedLease>) -> anyhow::Result<Elector> {
    let mut builder = Elector::builder(locks, &options.name)
        // The supervisor kills in time. The lease stays held as long as a process can't be killed.
        .drain_timeout(Duration::MAX)
        .stop_after_success(options.on_success == OnSuccess::Exit)
        .stop_after_failure(options.restart == Restart::Never)
        .restart_in_place(options.restart == Restart::InPlace)
        .followers_poll_every(options.followers_poll);
    if let Some(lease) = lease {
        builder = builder.release_file(lease.release_file()?);
    }
    if let Some(text) = &options.advertise {
        builder = builder.advertise(text.as_str());
    }
    if let Some(id) = &options.id {
        builder = builder.candidate_name(id.as_str());
    }
    if let Some(time) = options.max_term {
        builder = builder.max_term(time);
    }
    Ok(builder.build()?)
}

pub(crate) async fn run(store: &StoreOptions, options: RunOptions) -> anyhow::Result<u8> {
    let sidecar = options.http.bind().await?;
    let metrics = Arc::new(options.metrics.record(sidecar.is_some())?);
    let files = Files::prepare(&options.hooks.files).await?;
    let locks = store.connect(options.stop.grace).await?;
    let lease = GuardedLease::new(store, options.stop.settle);
    let elector = elector(&locks, &options, lease.as_ref())?;
    let stop = StopSignals::listen()?;
    let supervisor = Supervisor::new(options.command, &options.stop, &options.name, locks.owner(), &stop)
        .with_files(&options.hooks.files)
        .with_lease(lease);
    let terms = Terms::new(files, &options.hooks, &supervisor);
    let election = Election::of_command(&elector, &locks, supervisor.running.subscribe());
    let server = sidecar.map(|sidecar| sidecar.serve(&locks, vec![election], Arc::clone(&metrics)));
    let (mut last, mut failures, mut is_over) = (None, VecDeque::new(), false);
    let shutdown = {
        let (elector, stop) = (elector.clone(), stop.clone());
        tokio::spawn(async move {
            stop.received().await;
            elector.shutdown().await;
        })
    };
    let result = elector
        .run(async |leadership| {
            let view = leadership.view();
            let done = terms.run(&view, options.check.run(&supervisor, &view)).await;
            let code = done.as_ref().ok().copied();
            let has_ended = view.end_reason().is_none();
            let ends = match code {
                Some(0) => options.on_success == OnSuccess::Exit,
                _ => options.restart == Restart::Never,
            };
            // Else it campaigns again, and this code is history.
            last = code.filter(|_| stop.signal().is_some() || has_ended && ends);
            // Ctrl-C ends the command too, and it need not know why.
            if code == Some(0) || !has_ended || stop.signal().is_some() {
                return Ok(());
            }
            if options.restart_limit.is_exceeded(&mut failures, Instant::now()) {
                is_over = true;
                // It waits for this work to end.
                tokio::spawn({
                    let elector = elector.clone();
                    async move { elector.shutdown().await }
                });
            }
            let why = done.map_or_else(
                |error| format!("{error:#}"),
                |code| format!("the command has ended with exit code {code}"),
            );
            Err(why.into())
        })
        .await;
    let signal = stop.signal();
    if signal.is_some() {
        // The release may not be confirmed yet.
        shutdown.await?;
    }
    terms.close(stop.insisted()).await;
    if let Some(server) = server {
        server.close().await;
    }
    match (last, signal) {
        _ if is_over => Ok(exit::TOO_MANY_RESTARTS),
        (Some(code), _) => Ok(code),
        // It was waiting for its turn.
        (None, Some(signal)) => Ok(exit::SIGNAL + signal),
        (None, None) => result.map(|()| 0).map_err(Into::into),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_limit_counts_failures_of_its_window() {
        let limit: RestartLimit = "3/10s".parse().unwrap();
        let (mut failures, start) = (VecDeque::new(), Instant::now());
        let exceeded =
            [0, 4, 11, 13, 30].map(|second| limit.is_exceeded(&mut failures, start + Duration::from_secs(second)));
        assert_eq!(exceeded, [false, false, false, true, false]);
        for wrong in ["", "5", "0/1s", "5/", "x/1s", "5/1 parsec"] {
            assert!(wrong.parse::<RestartLimit>().is_err(), "{wrong}");
        }
    }
}
