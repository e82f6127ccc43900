//! `lock`: runs a command once while holding a distributed lock.
//!
//! Unlike with `flock`, background processes keep the lock only for `--stop-timeout`. Unlike with `consul lock` and
//! `etcdctl lock`, the command dies if this program is killed.

mod once;
pub(crate) mod once_archive;

use std::ffi::OsString;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use dynamo_elector::{ErrorKind, Lock, LockClient, LockRecord};

use crate::connect::StoreOptions;
use crate::output::{escape, format_duration, ms_since, shell_quote};
use crate::supervisor::{
    AncestorLeases, CommandOutcome, InterruptibleLease, LeftoverPolicy, StopOptions, StopSignals, Supervisor,
    exit_of_lock,
};
use crate::view::liveness::Liveness;
use crate::{exit, input};
use once::CompletedKeys;

/// How long a process waits for the lock before it logs the holder. A shorter wait is not worth a log line or a read.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(1);
/// How often a waiting process reads the record, to log a change of the holder.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct LockOptions {
    #[command(flatten)]
    key: input::Name,
    /// The command and its arguments, which are run without a shell.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Gives up at the holder's next heartbeat or release, without a message. The lock of a dead holder is taken over
    /// after its lease.
    #[arg(long = "try", conflicts_with = "wait")]
    try_now: bool,
    /// How long to wait while a live process holds the lock. By default, there is no limit.
    #[arg(long, value_name = "DURATION", value_parser = input::duration)]
    wait: Option<Duration>,
    /// Acts as a semaphore with up to 64 slots: takes any one of the locks NAME/0, NAME/1 and so on. The command gets
    /// the slot's number in ELECTION_SLOT.
    #[arg(long, value_name = "NUMBER", value_parser = input::slots)]
    slots: Option<u8>,
    /// Runs the command unless it has succeeded for this key, such as a version or a date. The lock remembers the last
    /// 10,100 keys.
    #[arg(long, value_name = "KEY", conflicts_with = "slots", value_parser = once::parse_key)]
    once: Option<String>,
    /// The exit status if the lock does not become free in time.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = exit::NOT_ACQUIRED)]
    conflict_exit_code: u8,
    #[command(flatten)]
    stop: StopOptions,
}

impl LockOptions {
    /// The default log level, as a number of `-v` flags. `--try` is quiet, because cron mails every line of output.
    pub(crate) fn default_verbosity(&self) -> u8 {
        if self.try_now { 0 } else { 1 }
    }

    /// How long to wait for the lock. `None` means no limit.
    fn wait_limit(&self) -> Option<Duration> {
        match self.wait {
            None if self.try_now => Some(Duration::ZERO),
            wait => wait,
        }
    }

    /// Logs that the command is skipped, because it has succeeded for this key of `--once`.
    fn log_skip(&self, key: &str) {
        tracing::info!(name = self.key.as_str(), "the command has already succeeded for {}", escape(key));
    }
}

enum AcquireOutcome {
    Acquired(Lock),
    /// This program exits with this code, without running the command.
    Exit(u8),
}

pub(crate) async fn run(store: &StoreOptions, options: LockOptions) -> anyhow::Result<u8> {
    options.stop.guard.choose();
    let stop = StopSignals::listen_for_lock(options.stop.stop_signal)?;
    let locks = match stop.unless_received(store.connect(options.stop.grace)).await {
        Ok(locks) => locks?,
        Err(signal) => return Ok(exit::of_signal(signal)),
    };

    let name = options.key.as_str();
    let keys = input::slot_keys(name, options.slots);
    let supervisor = Supervisor::new(options.command.clone(), &options.stop, name, locks.owner(), &stop)
        .with_leftovers(LeftoverPolicy::MustFinish(options.stop.stop_timeout));
    supervisor.check()?;

    let acquired = tokio::select! { biased;
        signal = stop.received() => {
            locks.shutdown().await;
            return Ok(exit::of_signal(signal));
        }
        acquired = acquire(&locks, &options, &keys) => acquired?,
    };
    let lock = match acquired {
        AcquireOutcome::Acquired(lock) => lock,
        AcquireOutcome::Exit(code) => return Ok(code),
    };

    // Check the key of `--once` again, because another process may have run the command during the wait.
    if let Some(key) = &options.once {
        let early_exit = match stop.unless_received(once::has_succeeded(&locks, &lock, key)).await {
            Ok(Ok(false)) => None,
            Ok(Ok(true)) => {
                options.log_skip(key);
                Some(Ok(0))
            }
            Ok(Err(error)) => Some(Err(error)),
            Err(signal) => Some(Ok(exit::of_signal(signal))),
        };
        if let Some(result) = early_exit {
            _ = lock.release().await;
            return result;
        }
    }

    let held_key = lock.key().partition();
    let slot = if options.slots.is_some() { keys.iter().position(|key| key == held_key) } else { None };
    let supervisor = supervisor
        .with_ancestor_lease(held_key, locks.owner())
        .with_variables(slot.map(|slot| ("ELECTION_SLOT", slot.to_string())));

    run_command(store, &locks, &options, &supervisor, &stop, lock).await
}

/// Runs the command, releases the lock, and returns this program's exit code.
async fn run_command(
    store: &StoreOptions,
    locks: &LockClient,
    options: &LockOptions,
    supervisor: &Supervisor,
    stop: &StopSignals,
    lock: Lock,
) -> anyhow::Result<u8> {
    let hangup = stop.watch_for_hangup()?;
    let signals = stop.clone();
    let result = supervisor.run(&InterruptibleLease::new(&lock, async move { _ = signals.received().await })).await;
    let has_hung_up = hangup.has_hung_up();
    // Read the state of the lock before `--settle`, because a loss during that wait has not interrupted the command.
    let mut end = supervisor.term_end(&lock, result.map_err(|error| format!("{error:#}")));
    supervisor.settle(&lock).await;
    if options.once.is_some() {
        // The key is not stored yet, so such a loss may have let another process run the command again.
        end = supervisor.term_end(&lock, end.outcome);
    }

    // All processes of the command have ended, so the lock can be released.
    if let Some(key) = &options.once
        && end.outcome == Ok(CommandOutcome::Exited(0))
    {
        if has_hung_up || stop.has_left_key_to_command() {
            // Many programs exit with 0 after Ctrl-C or SIGHUP. If the key were stored, their work would never be finished.
            let how = if has_hung_up { "by a hangup" } else { "at the terminal" };
            tracing::error!("the command was interrupted {how}, so it will run again for {}", escape(key));
            _ = lock.release().await;
        } else {
            once::store_key_and_release(store, locks, lock, key).await?;
        }
    } else {
        _ = lock.release().await;
    }

    let exit = exit_of_lock(end).map_err(anyhow::Error::msg)?;
    if let Some(why) = &exit.why {
        tracing::error!("{why}");
    }
    Ok(exit.code)
}

/// Acquires one of `keys`. There are several keys only with `--slots`.
async fn acquire(locks: &LockClient, options: &LockOptions, keys: &[String]) -> anyhow::Result<AcquireOutcome> {
    let name = options.key.as_str();

    // Check the key of `--once` before waiting, so that a process whose key is done does not wait while another one
    // runs a later migration. A failed read is ignored, because the key is checked again under the lock.
    if let Some(key) = &options.once
        && let Some(record) = try_read(locks, name).await
        && CompletedKeys::of_record(&record)?.contains(locks, name, key).await.unwrap_or(false)
    {
        options.log_skip(key);
        return Ok(AcquireOutcome::Exit(0));
    }

    if is_held_by_ancestors(locks, keys).await {
        let why = "a parent process already holds that lock, so this command would wait for itself";
        if options.wait_limit().is_none() {
            bail!("can't lock {name}: {why}");
        }
        tracing::error!(name, "{why}");
        return Ok(AcquireOutcome::Exit(options.conflict_exit_code));
    }

    let wait_limit = options.wait_limit().unwrap_or(Duration::MAX);
    let request = || locks.acquire_any(keys.iter().map(String::as_str)).take_over_if_dead();
    let acquired = tokio::select! { biased;
        acquired = crate::acquire::wait_up_to(wait_limit, locks, request) => acquired,
        never = log_wait_reasons(locks, name, keys), if !options.try_now => match never {},
    };
    let error = match acquired {
        Ok(lock) => return Ok(AcquireOutcome::Acquired(lock)),
        Err(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Held) => error,
        Err(error) => return Err(error.into()),
    };

    if error.is_paused() {
        // Log an error, which even `--try` shows, because the command of a paused lock runs on no machine at all.
        tracing::error!(name, "the lock is paused: `dynamo-elector resume {}` ends that", shell_quote(&keys[0]));
    } else {
        let why = error.holder().map_or_else(|| "the lock was in use".to_owned(), |holder| held_by(holder, keys));
        let waited = options.wait.map(|wait| format!(" after --wait {wait:?}")).unwrap_or_default();
        tracing::info!(name, "giving up{waited}: {why}");
    }
    Ok(AcquireOutcome::Exit(options.conflict_exit_code))
}

/// Reads a lock's record. Returns `None` if there is no record, or if the read fails or times out.
async fn try_read(locks: &LockClient, key: &str) -> Option<LockRecord> {
    match tokio::time::timeout(locks.timing().operation_timeout(), locks.get(key)).await {
        Ok(Ok(record)) => record,
        Ok(Err(_)) | Err(_) => None,
    }
}

/// Whether parent processes hold all of `keys`, so that waiting would be a deadlock.
async fn is_held_by_ancestors(locks: &LockClient, keys: &[String]) -> bool {
    let ancestors = AncestorLeases::inherited();
    let are_all_inherited = keys.iter().all(|key| ancestors.owners(key).next().is_some());
    if !are_all_inherited {
        return false;
    }

    // Confirm with the records, because an ancestor may use another table, or may have released the lock.
    let is_held = async |key: &String| {
        let Some(record) = try_read(locks, key).await else { return false };
        !record.is_released() && ancestors.owners(key).any(|owner| owner == record.owner())
    };
    let held = futures::future::join_all(keys.iter().map(is_held)).await;
    held.into_iter().all(|is_held| is_held)
}

fn held_by(holder: &str, keys: &[String]) -> String {
    // Escape and truncate the holder's name, because another client has written it.
    let holder = format!("{:.200}", escape(holder));
    if keys.len() == 1 { format!("{holder} holds the lock") } else { format!("all slots are held, one by {holder}") }
}

/// Logs why this process is waiting for the lock, and logs again whenever the reason changes.
async fn log_wait_reasons(locks: &LockClient, name: &str, keys: &[String]) -> std::convert::Infallible {
    let mut logged_reason = None;
    tokio::time::sleep(FIRST_REPORT_DELAY).await;

    loop {
        if let Some(record) = try_read(locks, &keys[0]).await
            && let Some(reason) = wait_reason(&record, keys)
            && logged_reason.as_ref() != Some(&reason)
        {
            tracing::info!(name, "waiting: {reason}{}", holder_details(&record));
            logged_reason = Some(reason);
        }

        // Until a reason is logged, read again soon: the read may have fallen between two holders of a busy lock.
        let delay = if logged_reason.is_some() { REPORT_INTERVAL } else { FIRST_REPORT_DELAY };
        tokio::time::sleep(delay).await;
    }
}

/// Why the lock can't be acquired, or `None` if the lock is free.
fn wait_reason(record: &LockRecord, keys: &[String]) -> Option<String> {
    if record.pause().is_some() {
        Some("the lock is paused".to_owned())
    } else if record.is_released() {
        None
    } else {
        Some(held_by(record.owner(), keys))
    }
}

/// The end of a "waiting" log line: how long the holder has had the lock, and whether the holder may be dead.
fn holder_details(record: &LockRecord) -> String {
    let mut details = String::new();
    if !record.is_released()
        && let Some(held_ms) = record.acquired_at().and_then(ms_since)
    {
        details += &format!(", for {}", format_duration(Duration::from_millis(held_ms)));
    }

    // A record may lack the time of its last write, so a missing time does not suggest a dead holder.
    let may_be_dead = record.pause().is_none()
        && record.written_at().is_some()
        && matches!(Liveness::of(record), Liveness::Unknown | Liveness::Silent);
    if may_be_dead {
        details += "; it may be dead, so the lock is taken if no heartbeat comes for a lease";
    }
    details
}
