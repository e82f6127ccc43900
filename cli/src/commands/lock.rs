//! `lock`: a command that runs once, under a lock.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use dynamo_elector::{ErrorKind, Lock, LockClient};

use crate::connect::StoreOptions;
use crate::exit;
use crate::supervisor::{StopOptions, StopSignals, Supervisor, Until};

#[derive(Debug, Args)]
pub(crate) struct LockOptions {
    /// The name of the lock.
    key: String,
    /// The command and its arguments. No shell reads them.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Does not wait for the lock.
    #[arg(long = "try", conflicts_with = "wait")]
    try_now: bool,
    /// How long to wait for the lock. Without it, this program waits until the lock is free.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
    /// The exit code if the lock is not free in time.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = exit::NOT_ACQUIRED)]
    conflict_exit_code: u8,
    #[command(flatten)]
    stop: StopOptions,
}

pub(crate) async fn run(store: &StoreOptions, options: LockOptions) -> anyhow::Result<u8> {
    let locks = store.connect(options.stop.grace).await?;
    let stop = StopSignals::listen()?;
    let lock = tokio::select! { biased;
        signal = stop.received() => {
            locks.shutdown().await;
            return Ok(exit::SIGNAL + signal);
        }
        lock = acquire(&locks, &options) => lock?,
    };
    let Some(lock) = lock else { return Ok(options.conflict_exit_code) };
    let supervisor = Supervisor::new(options.command, &options.stop, &options.key, locks.owner(), &stop);
    let stopped = async move { _ = stop.received().await };
    let code = supervisor.run(&Until::new(&lock, stopped)).await;
    supervisor.settle(&lock).await;
    let is_lost = lock.end_reason().is_some_and(|reason| reason.is_forced());
    // All processes are dead.
    lock.release().await.ok();
    if is_lost { Ok(exit::LOST) } else { code }
}

/// `None`: it was not free in time.
async fn acquire(locks: &LockClient, options: &LockOptions) -> anyhow::Result<Option<Lock>> {
    if options.try_now {
        return Ok(locks.try_acquire(&options.key).await?);
    }
    let acquire = locks.acquire(&options.key);
    let acquire = acquire.wait_up_to(options.wait.unwrap_or(Duration::MAX));
    match acquire.await {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Held) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
