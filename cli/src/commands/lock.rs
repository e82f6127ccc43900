//! `lock`: a command that runs once, under a lock.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use dynamo_elector::{ErrorKind, Lock, LockClient};

use crate::connect::StoreOptions;
use crate::exit;
use crate::supervisor::{StopOptions, StopSignals, Supervisor, Until, exit_of_lock};

#[derive(Debug, Args)]
pub(crate) struct LockOptions {
    #[command(flatten)]
    key: crate::input::Name,
    /// The command and its arguments. No shell reads them.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Gives up at the holder's next heartbeat or release. The lock of a dead holder is taken over after its lease.
    #[arg(long = "try", conflicts_with = "wait")]
    try_now: bool,
    /// How long to wait for a holder that shows life. Without it, this program waits until the lock is free.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    wait: Option<Duration>,
    /// The exit code if the lock is not free in time.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = exit::NOT_ACQUIRED)]
    conflict_exit_code: u8,
    #[command(flatten)]
    stop: StopOptions,
}

pub(crate) async fn run(store: &StoreOptions, options: LockOptions) -> anyhow::Result<u8> {
    let stop = StopSignals::listen(options.stop.stop_signal)?;
    let locks = match stop.unless_received(store.connect(options.stop.grace)).await {
        Ok(locks) => locks?,
        Err(signal) => return Ok(exit::of_signal(signal)),
    };
    let supervisor =
        Supervisor::new(options.command.clone(), &options.stop, options.key.as_str(), locks.owner(), &stop);
    supervisor.check()?;
    let lock = tokio::select! { biased;
        signal = stop.received() => {
            locks.shutdown().await;
            return Ok(exit::of_signal(signal));
        }
        lock = acquire(&locks, &options) => lock?,
    };
    let Some(lock) = lock else { return Ok(options.conflict_exit_code) };
    let done = supervisor.run(&Until::new(&lock, async move { _ = stop.received().await })).await;
    supervisor.settle(&lock).await;
    let outcome = done.map_err(|error| format!("{error:#}"));
    let end = supervisor.term_end(&lock, outcome);
    // All processes are dead.
    lock.release().await.ok();
    let exit = exit_of_lock(end).map_err(anyhow::Error::msg)?;
    exit.why.iter().for_each(|why| tracing::error!("{why}"));
    Ok(exit.code)
}

/// `None`: it was not free in time.
async fn acquire(locks: &LockClient, options: &LockOptions) -> anyhow::Result<Option<Lock>> {
    let wait = if options.try_now { Duration::ZERO } else { options.wait.unwrap_or(Duration::MAX) };
    match locks.acquire(options.key.as_str()).take_over_if_dead().wait_up_to(wait).await {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Held) => {
            // A busy lock is no news for cron. A paused one runs on no machine.
            if error.is_paused() {
                tracing::error!("the lock is paused: `dynamo-elector resume` ends that");
            }
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}
