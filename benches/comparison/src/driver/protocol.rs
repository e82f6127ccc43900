//! The protocol between the harness and a driver, and the driver's side of it for any lock client in Rust.
//!
//! # Settings
//!
//! The driver gets `PEER_ENDPOINT`, `PEER_TABLE`, `PEER_OWNER`, `PEER_LEASE_MS` and `PEER_HEARTBEAT_MS` as the peers in
//! `tests/interop/PROTOCOL.md` do. `PEER_POLL_MS` and `PEER_ATTEMPT_TIMEOUT_MS` replace the client's defaults if they
//! are set. `PEER_CHECK_MS` is the time between two checks of what the driver holds, 5 by default.
//!
//! # Commands
//!
//! Words are separated by one space. The driver starts each command immediately, whether or not earlier ones are done.
//! The list gives each command, and the event that the driver prints when it is done.
//!
//! - `acquire KEY`: `acquired`, however long it takes: a follower is an acquisition that waits.
//! - `try KEY`: `acquired` or `refused`, without waiting.
//! - `release KEY`: `released`, in the client's default way.
//! - `release KEY keep`: `released`, with the record kept; only sent to drivers that offer `keep`.
//! - `hold PREFIX N`: `acquired` for each of `PREFIX0` … `PREFIX(N-1)`, at most 16 concurrently.
//! - `follow KEY N`: `following`, when `N` additional clients with the same settings wait for `KEY`.
//! - `work KEY C W MS N`: `turn` after each release: `W` workers on each of `C` clients hold `KEY` for `MS` ms, `N`
//!   times.
//! - `call KEY WAIT MS`: `turn` after the release, or `refused`: one caller waits up to `WAIT` ms, and holds `KEY` for
//!   `MS` ms.
//! - `status`: `status`.
//! - `quit`, or the end of the input: the process ends immediately and releases nothing.
//!
//! # Events
//!
//! Events are JSON objects, and each is flushed. `at` is `CLOCK_MONOTONIC` in nanoseconds (`System.nanoTime()` in
//! Java), read at the moment when user code is informed. `received` is when the command was read. The list gives each
//! event, its other fields, and when it is printed.
//!
//! - `ready`, with `name`, `version`, `offers`, `validity`, `guard`: once, when the driver accepts commands.
//! - `acquired`, `released`, `refused`, with `key`, `received`: see the commands.
//! - `following`, with `key`, `count`, `received`: see the commands.
//! - `turn`, with `worker`, `from`, `until`: a worker, counted from 0, had the lock for this time.
//! - `lost`, with `key`, `valid_until`: once for each lost lock, which the driver then forgets.
//! - `check`, with `key`, `holds`, `pause`: at a check with a new result, or more than 200 ms late.
//! - `status`, with `holds`: the number of locks that the client claims to hold.
//! - `error`, with `command`, `text`: the command failed.
//!
//! The fields mean:
//!
//! - `offers` is a list. It has `keep` if the driver supports `release KEY keep`, and `notifies` if the client reports
//!   losses by itself.
//! - `validity` and `guard`, in nanoseconds, are for clients that promise when they report a loss. The loss is reported
//!   `validity` after the send of the last acknowledged write, and at most `guard` later.
//! - `lost` is sent when the client reports the loss, or else at the first check that shows it. If a client says until
//!   when it considers its lock valid, `valid_until` has that time, as read at the last check.
//! - `holds` in `check` is whether the client reports that it still holds the lock. `pause` is the time since the last
//!   check, in nanoseconds.

use std::collections::HashMap;
use std::future::Future;
use std::io::{BufRead, Write};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

// These imports go through `super`, because the benchmark program for the crate `dynamodb-lease` also includes this
// file, and that program cannot depend on `dynamo_elector_rig`.
use super::{Settings, now};

/// How many locks the command `hold PREFIX N` acquires concurrently.
const CONCURRENT_ACQUISITIONS: usize = 16;
/// If the periodic check of a held lock is late by more than this time, the process prints a `check` event.
const PAUSE: Duration = Duration::from_millis(200);

/// Prints an error message, and exits the process.
pub(crate) fn fail(message: &str) -> ! {
    eprintln!("driver: {message}");
    std::process::exit(2)
}

/// The description of the lock client under test, which the process prints in its `ready` event.
pub(crate) struct ClientInfo<'a> {
    pub(crate) name: &'a str,
    pub(crate) version: &'a str,
    /// Has `keep` if a release can keep the lock's record, and `notifies` if the client reports a lost lock by itself.
    pub(crate) offers: &'a [&'a str],
    pub(crate) promise: Option<Promise>,
}

/// A client's promise to report a lost lock in time. The report is due `validity` after the client sent its last
/// acknowledged write, and may be up to `guard` late.
#[derive(Clone, Copy)]
pub(crate) struct Promise {
    pub(crate) validity: Duration,
    pub(crate) guard: Duration,
}

/// The operations that the benchmark needs from each lock client under test.
pub(crate) trait Client: Sized + Send + Sync + 'static {
    type Held: Held;

    /// Creates an additional client with the same settings and another owner name.
    fn with_owner(&self, owner: String) -> impl Future<Output = Result<Self, String>> + Send;

    /// Waits until the lock is acquired.
    fn acquire(&self, key: &str) -> impl Future<Output = Result<Self::Held, String>> + Send;

    /// Waits for the lock for at most `wait`, with the client's own means of limiting a wait.
    fn acquire_within(
        &self,
        key: &str,
        wait: Duration,
    ) -> impl Future<Output = Result<Option<Self::Held>, String>> + Send;

    /// Tries once, without waiting.
    fn try_acquire(&self, key: &str) -> impl Future<Output = Result<Option<Self::Held>, String>> + Send;
}

/// Completes when the client reports that it has lost the lock.
pub(crate) type Loss = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A lock or a leadership that was acquired.
pub(crate) trait Held: Send + Sync + 'static {
    /// Whether the client says that it still holds the lock.
    fn holds(&self) -> bool;

    /// How much longer the client considers the lock valid, if the client reports that time.
    fn remaining(&self) -> Option<Duration> {
        None
    }

    /// A future that completes when the client has lost this lock. `None` if the client offers no such notification.
    fn loss(&self) -> Option<Loss>;

    /// Releases the lock. With `keep`, the client must keep the record.
    fn release(self, keep: bool) -> impl Future<Output = Result<(), String>> + Send;
}

fn print(event: &Value) {
    let mut out = std::io::stdout().lock();
    // The write fails if the parent process has exited. The error is ignored, because standard input is then closed
    // too, which ends this process.
    let _ = writeln!(out, "{event}").and_then(|()| out.flush());
}

fn print_ready(info: ClientInfo<'_>) {
    let ClientInfo { name, version, offers, promise } = info;
    let mut event = json!({ "event": "ready", "at": now(), "name": name, "version": version, "offers": offers });
    if let Some(promise) = promise {
        event["validity"] = nanos(promise.validity).into();
        event["guard"] = nanos(promise.guard).into();
    }
    print(&event);
}

fn print_error(command: &str, text: &str) {
    print(&json!({ "event": "error", "at": now(), "command": command, "text": text }));
}

fn print_refused(key: &str, received: u64) {
    print(&json!({ "event": "refused", "at": now(), "received": received, "key": key }));
}

fn print_lost(at: u64, key: &str, valid_until: Option<u64>) {
    let mut event = json!({ "event": "lost", "at": at, "key": key });
    if let Some(valid_until) = valid_until {
        event["valid_until"] = valid_until.into();
    }
    print(&event);
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn parse_number<T: std::str::FromStr>(word: &str) -> Result<T, String> {
    word.parse().map_err(|_| format!("not a number: {word}"))
}

fn parse_millis(word: &str) -> Result<Duration, String> {
    parse_number(word).map(Duration::from_millis)
}

/// What each worker of the command `work` does.
#[derive(Clone)]
struct Work {
    key: String,
    hold: Duration,
    turns: usize,
}

impl Work {
    async fn run(self, client: Arc<impl Client>, worker: usize) -> Result<(), String> {
        for _ in 0..self.turns {
            let held = client.acquire(&self.key).await?;
            take_turn(held, self.hold, worker).await?;
        }
        Ok(())
    }
}

/// Keeps an acquired lock for the time `hold`, releases the lock, and prints from when to when `worker` held it.
async fn take_turn(held: impl Held, hold: Duration, worker: usize) -> Result<(), String> {
    let from = now();
    tokio::time::sleep(hold).await;
    let until = now();

    let keep_record = false;
    held.release(keep_record).await?;
    print(&json!({ "event": "turn", "at": now(), "worker": worker, "from": from, "until": until }));
    Ok(())
}

/// An acquired lock, and what the client last reported about that lock.
struct Entry<H> {
    held: H,
    /// The time of the acquisition, which distinguishes this entry from a later entry for the same key.
    acquired_at: u64,
    held_at_last_check: bool,
    /// When the lock expires, as the client reported at the last check that found the lock held.
    valid_until: Option<u64>,
    loss_reported: bool,
}

impl<H: Held> Entry<H> {
    /// Asks the client whether it still holds the lock. Prints a `check` event if the answer has changed, or if
    /// `pause`, the nanoseconds since the last check, is much longer than `interval`.
    fn check(&mut self, key: &str, pause: u64, interval: Duration) {
        let at = now();
        let holds = self.held.holds();
        let remaining = self.held.remaining();
        if let Some(remaining) = remaining.filter(|remaining| holds && !remaining.is_zero()) {
            self.valid_until = Some(at.saturating_add(nanos(remaining)));
        }

        if holds != self.held_at_last_check || pause > nanos(interval + PAUSE) {
            print(&json!({ "event": "check", "at": at, "key": key, "holds": holds, "pause": pause }));
        }
        self.held_at_last_check = holds;

        // If the client has its own notification of a lost lock, only that notification causes the `lost` event.
        if !holds && !self.loss_reported && self.held.loss().is_none() {
            self.report_loss_once(key, at);
        }
    }

    fn report_loss_once(&mut self, key: &str, at: u64) {
        if !self.loss_reported {
            self.loss_reported = true;
            print_lost(at, key, self.valid_until);
        }
    }
}

struct Driver<C: Client> {
    client: Arc<C>,
    owner: String,
    /// The acquired locks, by their keys.
    entries: Mutex<HashMap<String, Entry<C::Held>>>,
}

/// Executes the commands from standard input until the input ends.
pub(crate) async fn serve<C: Client>(info: ClientInfo<'_>, settings: &Settings, client: C) {
    let owner = settings.owner.clone();
    let driver = Arc::new(Driver { client: Arc::new(client), owner, entries: Mutex::default() });
    driver.start_checks(settings.check_interval);
    let mut commands = read_commands();
    print_ready(info);

    while let Some(command) = commands.recv().await {
        let driver = Arc::clone(&driver);
        tokio::spawn(async move {
            if let Err(text) = driver.execute(&command).await {
                print_error(&command, &text);
            }
        });
    }
}

/// Starts a thread that reads the commands. At `quit` or at the end of the input, the thread ends the process.
fn read_commands() -> mpsc::UnboundedReceiver<String> {
    let (sender, commands) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if line == "quit" || sender.send(line).is_err() {
                break;
            }
        }
        // `exit` runs no destructors, so no lock is released.
        std::process::exit(0);
    });
    commands
}

impl<C: Client> Driver<C> {
    fn entries(&self) -> MutexGuard<'_, HashMap<String, Entry<C::Held>>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn execute(self: &Arc<Self>, command: &str) -> Result<(), String> {
        let received = now();
        let words: Vec<&str> = command.split(' ').collect();

        match words[..] {
            ["acquire", key] => self.track(key, received, self.client.acquire(key).await?),
            ["try", key] => match self.client.try_acquire(key).await? {
                Some(held) => self.track(key, received, held),
                None => print_refused(key, received),
            },
            ["call", key, wait, hold] => self.call(key, parse_millis(wait)?, parse_millis(hold)?, received).await?,
            ["release", key] | ["release", key, "keep"] => {
                let keep_record = words.get(2) == Some(&"keep");
                self.release(key, keep_record, received).await?;
            }
            ["hold", prefix, count] => self.hold(prefix, parse_number(count)?, received).await?,
            ["follow", key, count] => self.follow(key, parse_number(count)?, received).await?,
            ["work", key, clients, workers, hold, turns] => {
                let work = Work { key: key.into(), hold: parse_millis(hold)?, turns: parse_number(turns)? };
                self.work(&work, parse_number(clients)?, parse_number(workers)?).await?;
            }
            ["status"] => {
                let holds = self.entries().values().filter(|entry| entry.held.holds()).count();
                print(&json!({ "event": "status", "at": now(), "holds": holds }));
            }
            _ => return Err("not a command".into()),
        }
        Ok(())
    }

    /// Stores an acquired lock, and prints the event `acquired`. Prints `lost` if the client later sends a notification
    /// that it has lost the lock.
    fn track(self: &Arc<Self>, key: &str, received: u64, held: C::Held) {
        let acquired_at = now();
        let loss = held.loss();
        let entry = Entry { held, acquired_at, held_at_last_check: true, valid_until: None, loss_reported: false };
        self.entries().insert(key.into(), entry);
        print(&json!({ "event": "acquired", "at": acquired_at, "received": received, "key": key }));

        let Some(loss) = loss else { return };
        let driver = Arc::clone(self);
        let key = key.to_owned();
        tokio::spawn(async move {
            loss.await;
            let lost_at = now();
            let mut entries = driver.entries();
            if let Some(entry) = entries.get_mut(&key).filter(|entry| entry.acquired_at == acquired_at) {
                entry.report_loss_once(&key, lost_at);
            }
        });
    }

    async fn call(&self, key: &str, wait: Duration, hold: Duration, received: u64) -> Result<(), String> {
        const WORKER: usize = 0;

        match self.client.acquire_within(key, wait).await? {
            Some(held) => take_turn(held, hold, WORKER).await?,
            None => print_refused(key, received),
        }
        Ok(())
    }

    async fn release(&self, key: &str, keep_record: bool, received: u64) -> Result<(), String> {
        let entry = self.entries().remove(key).ok_or("not held")?;
        entry.held.release(keep_record).await?;
        print(&json!({ "event": "released", "at": now(), "received": received, "key": key }));
        Ok(())
    }

    async fn hold(self: &Arc<Self>, prefix: &str, count: usize, received: u64) -> Result<(), String> {
        let permits = Arc::new(Semaphore::new(CONCURRENT_ACQUISITIONS));
        for number in 0..count {
            let permit = Arc::clone(&permits).acquire_owned().await.map_err(|error| error.to_string())?;
            let driver = Arc::clone(self);
            let key = format!("{prefix}{number}");

            tokio::spawn(async move {
                match driver.client.acquire(&key).await {
                    Ok(held) => driver.track(&key, received, held),
                    Err(text) => print_error(&format!("acquire {key}"), &text),
                }
                drop(permit);
            });
        }
        Ok(())
    }

    async fn follow(self: &Arc<Self>, key: &str, count: usize, received: u64) -> Result<(), String> {
        for number in 0..count {
            let client = self.additional_client(number).await?;
            let driver = Arc::clone(self);
            let key = key.to_owned();

            tokio::spawn(async move {
                match client.acquire(&key).await {
                    Ok(held) => driver.track(&key, received, held),
                    Err(text) => print_error(&format!("follow {key}"), &text),
                }
            });
        }

        print(&json!({ "event": "following", "at": now(), "received": received, "key": key, "count": count }));
        Ok(())
    }

    async fn work(&self, work: &Work, client_count: usize, workers_per_client: usize) -> Result<(), String> {
        let mut clients = vec![Arc::clone(&self.client)];
        for number in 1..client_count {
            clients.push(Arc::new(self.additional_client(number).await?));
        }

        let mut workers = JoinSet::new();
        for worker in 0..client_count * workers_per_client {
            let client = Arc::clone(&clients[worker % client_count]);
            workers.spawn(work.clone().run(client, worker));
        }

        while let Some(outcome) = workers.join_next().await {
            outcome.map_err(|error| error.to_string())??;
        }
        Ok(())
    }

    async fn additional_client(&self, number: usize) -> Result<C, String> {
        self.client.with_owner(format!("{}-{number}", self.owner)).await
    }

    /// Starts a thread that asks the client every `interval` whether each lock is still held, as an application could.
    fn start_checks(self: &Arc<Self>, interval: Duration) {
        let driver = Arc::clone(self);
        let runtime = tokio::runtime::Handle::current();

        std::thread::spawn(move || {
            // This thread needs the runtime's context, because it drops lost locks, and some clients then spawn a task
            // that releases the lock.
            let _context = runtime.enter();
            let mut last_check = now();
            loop {
                let at = now();
                driver.check_all(at - last_check, interval);
                last_check = at;
                std::thread::sleep(interval);
            }
        });
    }

    /// Checks each lock once, and forgets the lost locks whose loss has been reported.
    fn check_all(&self, pause: u64, interval: Duration) {
        let mut entries = self.entries();
        let mut lost_keys = Vec::new();
        for (key, entry) in entries.iter_mut() {
            entry.check(key, pause, interval);
            if !entry.held_at_last_check && entry.loss_reported {
                lost_keys.push(key.clone());
            }
        }

        // Dropping a lock runs the client's code, which must not run while `self.entries` is locked.
        let lost_entries: Vec<_> = lost_keys.iter().map(|key| entries.remove(key)).collect();
        drop(entries);
        drop(lost_entries);
    }
}
