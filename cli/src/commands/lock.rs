//! `lock`: a command that runs once, under a lock.
//!
//! Unlike with `flock`, background processes keep the lock only for `--stop-timeout`. Unlike with `consul lock` and
//! `etcdctl lock`, the command dies if this program is killed.

mod once;

use std::ffi::OsString;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use dynamo_elector::{ErrorKind, Lock, LockClient, LockRecord};

use crate::connect::StoreOptions;
use crate::output::{InvalidInput, escape, format_duration, ms_since, shell_quote};
use crate::supervisor::{
    AncestorLeases, CommandOutcome, InterruptibleLease, LeftoverPolicy, StopOptions, StopSignals, Supervisor,
    exit_of_lock,
};
use crate::view::liveness::Liveness;
use crate::{exit, input};
use once::CompletedKeys;

/// A shorter wait is no news, and is not worth a request.
const FIRST_REPORT: Duration = Duration::from_secs(1);
/// How often a waiter looks for a new holder to report.
const NEXT_REPORT: Duration = Duration::from_secs(30);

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
    /// Runs the command unless it has succeeded for this key, such as a version or a date. The lock remembers the last 100
    /// keys.
    #[arg(long, value_name = "KEY", conflicts_with = "slots", value_parser = once::key)]
    once: Option<String>,
    /// The exit status if the lock does not become free in time.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = exit::NOT_ACQUIRED)]
    conflict_exit_code: u8,
    #[command(flatten)]
    stop: StopOptions,
}

impl LockOptions {
    /// As many `-v` as it has by default. Cron would mail each line of a `--try`.
    pub(crate) fn default_verbosity(&self) -> u8 {
        u8::from(!self.try_now)
    }

    fn wait(&self) -> Option<Duration> {
        self.wait.or(self.try_now.then_some(Duration::ZERO))
    }

    /// Whether the lock's record shows that the command need not run.
    fn is_done(&self, read: impl FnOnce() -> Result<CompletedKeys, InvalidInput>) -> anyhow::Result<bool> {
        let Some(key) = &self.once else { return Ok(false) };
        let is_done = read()?.contains(key);
        if is_done {
            tracing::info!(name = self.key.as_str(), "the command has already succeeded for {}", escape(key));
        }
        Ok(is_done)
    }
}

/// How the wait for the lock has ended.
enum AcquireOutcome {
    Acquired(Lock),
    /// The command does not run, and this is the exit code.
    Exit(u8),
}

pub(crate) async fn run(store: &StoreOptions, options: LockOptions) -> anyhow::Result<u8> {
    options.stop.guard.choose();
    let stop = StopSignals::listen_for_lock(options.stop.stop_signal)?;
    let locks = match stop.unless_received(store.connect(options.stop.grace)).await {
        Ok(locks) => locks?,
        Err(signal) => return Ok(exit::of_signal(signal)),
    };
    let (name, keys) = (options.key.as_str(), input::slot_keys(options.key.as_str(), options.slots));
    let supervisor = Supervisor::new(options.command.clone(), &options.stop, name, locks.owner(), &stop)
        .with_leftovers(LeftoverPolicy::Await(options.stop.stop_timeout));
    supervisor.check()?;
    let waited = tokio::select! { biased;
        signal = stop.received() => {
            locks.shutdown().await;
            return Ok(exit::of_signal(signal));
        }
        waited = acquire(&locks, &options, &keys) => waited?,
    };
    let lock = match waited {
        AcquireOutcome::Acquired(lock) => lock,
        AcquireOutcome::Exit(code) => return Ok(code),
    };
    // Another process may have done it while this one waited.
    let is_done = options.is_done(|| CompletedKeys::of_lock(&lock));
    if !matches!(is_done, Ok(false)) {
        lock.release().await.ok();
        return is_done.map(|_| 0);
    }
    let key = lock.key().partition();
    let slot = options.slots.and(keys.iter().position(|slot| slot == key));
    let supervisor = supervisor
        .with_ancestor_lease(key, locks.owner())
        .with_variables(slot.map(|slot| ("ELECTION_SLOT", slot.to_string())));

    let signals = stop.clone();
    let done = supervisor.run(&InterruptibleLease::new(&lock, async move { _ = signals.received().await })).await;
    supervisor.settle(&lock).await;
    let end = supervisor.term_end(&lock, done.map_err(|error| format!("{error:#}")));

    // All processes are dead.
    match options.once.as_deref().filter(|_| end.outcome == Ok(CommandOutcome::Exited(0))) {
        // Many programs exit with 0 after Ctrl-C. With the key stored, nobody would ever finish their work.
        Some(key) if stop.has_left_key_to_command() => {
            tracing::error!("the command was interrupted at the terminal, so it will run again for {}", escape(key));
            _ = lock.release().await;
        }
        Some(key) => once::release_as_done(store, lock, key).await?,
        None => _ = lock.release().await,
    }
    let exit = exit_of_lock(end).map_err(anyhow::Error::msg)?;
    exit.why.iter().for_each(|why| tracing::error!("{why}"));
    Ok(exit.code)
}

async fn acquire(locks: &LockClient, options: &LockOptions, keys: &[String]) -> anyhow::Result<AcquireOutcome> {
    let name = options.key.as_str();
    // A process of an old release must not wait for the migration of a new one. If the read fails, the claim finds out.
    if options.once.is_some()
        && let Some(record) = read(locks, name).await
        && options.is_done(|| CompletedKeys::of_record(&record))?
    {
        return Ok(AcquireOutcome::Exit(0));
    }
    if is_held_by_ancestors(locks, keys).await {
        let why = "a parent process already holds that lock, so this command would wait for itself";
        if options.wait().is_none() {
            bail!("can't lock {name}: {why}");
        }
        tracing::error!(name, "{why}");
        return Ok(AcquireOutcome::Exit(options.conflict_exit_code));
    }
    let request = || locks.acquire_any(keys.iter().map(String::as_str)).take_over_if_dead();
    let acquired = tokio::select! { biased;
        acquired = crate::acquire::wait_up_to(options.wait().unwrap_or(Duration::MAX), locks, request) => acquired,
        never = report_wait(locks, name, keys), if !options.try_now => match never {},
    };
    let error = match acquired {
        Ok(lock) => return Ok(AcquireOutcome::Acquired(lock)),
        Err(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Held) => error,
        Err(error) => return Err(error.into()),
    };
    // A paused lock is news for cron too, since its command runs on no machine.
    if error.is_paused() {
        tracing::error!(name, "the lock is paused: `dynamo-elector resume {}` ends that", shell_quote(&keys[0]));
    } else {
        let why = error.holder().map_or_else(|| "the lock was in use".to_owned(), |holder| held_by(holder, keys));
        let waited = options.wait.map_or_else(String::new, |wait| format!(" after --wait {wait:?}"));
        tracing::info!(name, "giving up{waited}: {why}");
    }
    Ok(AcquireOutcome::Exit(options.conflict_exit_code))
}

/// The record, if the table shows it soon.
async fn read(locks: &LockClient, key: &str) -> Option<LockRecord> {
    tokio::time::timeout(locks.timing().operation_timeout(), locks.get(key)).await.ok()?.ok()?
}

async fn is_held_by_ancestors(locks: &LockClient, keys: &[String]) -> bool {
    let ancestors = AncestorLeases::inherited();
    if !keys.iter().all(|key| ancestors.owners(key).next().is_some()) {
        return false;
    }
    // The ancestor may use another table, or have released the lock.
    let is_held = async |key: &String| {
        let record = read(locks, key).await.filter(|record| !record.is_released());
        record.is_some_and(|record| ancestors.owners(key).any(|owner| owner == record.owner()))
    };
    futures::future::join_all(keys.iter().map(is_held)).await.into_iter().all(|is_held| is_held)
}

fn held_by(holder: &str, keys: &[String]) -> String {
    // The name is another client's text.
    let holder = format!("{:.200}", escape(holder));
    if keys.len() == 1 { format!("{holder} holds the lock") } else { format!("all slots are held, one by {holder}") }
}

/// Logs each new reason to wait.
async fn report_wait(locks: &LockClient, name: &str, keys: &[String]) -> std::convert::Infallible {
    let mut logged = None;
    tokio::time::sleep(FIRST_REPORT).await;
    loop {
        let record = read(locks, &keys[0]).await;
        let reason = record.as_ref().and_then(|record| match record.pause() {
            Some(_) => Some("the lock is paused".to_owned()),
            None => (!record.is_released()).then(|| held_by(record.owner(), keys)),
        });
        if let Some(why) = reason.as_ref().filter(|_| reason != logged) {
            let since = record.as_ref().filter(|record| !record.is_released()).and_then(LockRecord::acquired_at);
            let since =
                since.and_then(ms_since).map(|ms| format!(", for {}", format_duration(Duration::from_millis(ms))));
            // Holders of older releases write no time, which is no reason for doubt.
            let looks_dead = |record: &LockRecord| {
                record.written_at().is_some() && matches!(Liveness::of(record), Liveness::Unknown | Liveness::Silent)
            };
            let doubt = record.as_ref().filter(|record| record.pause().is_none() && looks_dead(record));
            let doubt =
                doubt.map_or("", |_| "; it may be dead, so the lock is taken if no heartbeat comes for a lease");
            tracing::info!(name, "waiting: {why}{}{doubt}", since.unwrap_or_default());
        }
        // A lock that changes hands quickly may be found free.
        tokio::time::sleep(if reason.is_some() || logged.is_some() { NEXT_REPORT } else { FIRST_REPORT }).await;
        logged = reason.or(logged);
    }
}
