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
//! Words are separated by one space. The driver starts each command at once, whether or not earlier ones are done. The
//! list gives each command, and the event that the driver prints when it is done.
//!
//! - `acquire KEY`: `acquired`, however long it takes: a follower is an acquisition that waits.
//! - `try KEY`: `acquired` or `refused`, without waiting.
//! - `release KEY`: `released`, in the client's default way.
//! - `release KEY keep`: `released`, with the record kept; only sent to drivers that offer `keep`.
//! - `hold PREFIX N`: `acquired` for each of `PREFIX0` … `PREFIX(N-1)`, at most 16 at once.
//! - `follow KEY N`: `following`, when `N` additional clients with the same settings wait for `KEY`.
//! - `work KEY C W MS N`: `turn` after each release: `W` workers on each of `C` clients hold `KEY` for `MS` ms, `N`
//!   times.
//! - `call KEY WAIT MS`: `turn` after the release, or `refused`: one caller waits up to `WAIT` ms, and holds `KEY` for
//!   `MS` ms.
//! - `status`: `status`.
//! - `quit`, or the end of the input: the process ends at once and releases nothing.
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
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

// A driver with a manifest of its own includes this file, and cannot depend on the rig.
use super::{Settings, now};

/// How many acquisitions of `hold` run at once.
const CONCURRENT_ACQUISITIONS: usize = 16;
/// A check that is later than this is reported as a pause. Nanoseconds.
const PAUSE: u64 = 200_000_000;

pub(crate) fn fail(message: &str) -> ! {
    eprintln!("driver: {message}");
    std::process::exit(2)
}

/// What the driver reports about its client when it is ready.
pub(crate) struct ClientInfo<'a> {
    pub(crate) name: &'a str,
    pub(crate) version: &'a str,
    /// Optional features: `keep`, `notifies`.
    pub(crate) offers: &'a [&'a str],
    /// Validity and guard, for clients that promise when they report a loss.
    pub(crate) promise: Option<(Duration, Duration)>,
}

/// A lock client, as a driver uses it.
pub(crate) trait Client: Sized + Send + Sync + 'static {
    type Held: Held;
    /// Creates an additional client with the same settings and another owner name.
    fn with_owner(&self, owner: String) -> impl Future<Output = Result<Self, String>> + Send;
    /// Waits until the lock is acquired.
    fn acquire(&self, key: &str) -> impl Future<Output = Result<Self::Held, String>> + Send;
    /// Waits for at most `wait`, in the way that the client offers for that.
    fn acquire_within(
        &self,
        key: &str,
        wait: Duration,
    ) -> impl Future<Output = Result<Option<Self::Held>, String>> + Send;
    /// Tries once, without waiting.
    fn try_acquire(&self, key: &str) -> impl Future<Output = Result<Option<Self::Held>, String>> + Send;
}

/// Completes when the client reports a loss.
pub(crate) type Loss = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A lock or a leadership that was acquired.
pub(crate) trait Held: Send + Sync + 'static {
    /// The client's answer to the question whether it still holds the lock.
    fn holds(&self) -> bool;
    /// The time to the end of the validity, if the client reports it.
    fn remaining(&self) -> Option<Duration> {
        None
    }
    /// `None` if the client does not report losses by itself.
    fn loss(&self) -> Option<Loss>;
    fn release(self, keep: bool) -> impl Future<Output = Result<(), String>> + Send;
}

fn print(line: &Value) {
    let mut out = std::io::stdout().lock();
    // Fails when the harness has ended. The end of the input then ends this process.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

fn print_error(command: &str, text: &str) {
    print(&json!({ "event": "error", "at": now(), "command": command, "text": text }));
}

fn print_refused(key: &str, received: u64) {
    print(&json!({ "event": "refused", "at": now(), "received": received, "key": key }));
}

fn print_lost(at: u64, key: &str, valid_until: Option<u64>) {
    let mut line = json!({ "event": "lost", "at": at, "key": key });
    if let Some(valid_until) = valid_until {
        line["valid_until"] = valid_until.into();
    }
    print(&line);
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn number<T: std::str::FromStr>(word: &str) -> Result<T, String> {
    word.parse().map_err(|_| format!("not a number: {word}"))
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
            take_turn(client.acquire(&self.key).await?, self.hold, worker).await?;
        }
        Ok(())
    }
}

async fn take_turn(held: impl Held, hold: Duration, worker: usize) -> Result<(), String> {
    let from = now();
    tokio::time::sleep(hold).await;
    let until = now();
    held.release(false).await?;
    print(&json!({ "event": "turn", "at": now(), "worker": worker, "from": from, "until": until }));
    Ok(())
}

struct Entry<H> {
    held: H,
    /// Identifies this acquisition of the key.
    acquired_at: u64,
    held_at_last_check: bool,
    /// The end of the validity at the last check that found the lock held.
    valid_until: Option<u64>,
    loss_reported: bool,
}

struct Driver<C: Client> {
    client: Arc<C>,
    owner: String,
    held: Mutex<HashMap<String, Entry<C::Held>>>,
}

/// Executes the commands from standard input until it ends.
pub(crate) async fn serve<C: Client>(info: ClientInfo<'_>, settings: &Settings, client: C) {
    let driver = Arc::new(Driver { client: Arc::new(client), owner: settings.owner.clone(), held: Mutex::default() });
    let (checked, interval) = (Arc::clone(&driver), settings.check_interval);
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        // Some clients spawn a task that releases the lock when it is dropped.
        let _context = runtime.enter();
        checked.check_held(interval);
    });
    let (sender, mut commands) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if line == "quit" || sender.send(line).is_err() {
                break;
            }
        }
        // Ends the process at once, so that no lock is released.
        std::process::exit(0);
    });
    let ClientInfo { name, version, offers, promise } = info;
    let mut ready = json!({ "event": "ready", "at": now(), "name": name, "version": version, "offers": offers });
    if let Some((validity, guard)) = promise {
        ready["validity"] = nanos(validity).into();
        ready["guard"] = nanos(guard).into();
    }
    print(&ready);
    while let Some(line) = commands.recv().await {
        let driver = Arc::clone(&driver);
        tokio::spawn(async move {
            if let Err(text) = driver.execute(&line).await {
                print_error(&line, &text);
            }
        });
    }
}

impl<C: Client> Driver<C> {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Entry<C::Held>>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn execute(self: &Arc<Self>, command: &str) -> Result<(), String> {
        let received = now();
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["acquire", key] => self.acquired(key, received, self.client.acquire(key).await?),
            ["try", key] => match self.client.try_acquire(key).await? {
                Some(held) => self.acquired(key, received, held),
                None => print_refused(key, received),
            },
            ["call", key, wait, hold] => {
                let (wait, hold) = (Duration::from_millis(number(wait)?), Duration::from_millis(number(hold)?));
                match self.client.acquire_within(key, wait).await? {
                    Some(held) => take_turn(held, hold, 0).await?,
                    None => print_refused(key, received),
                }
            }
            ["release", key] => self.release(key, received, false).await?,
            ["release", key, "keep"] => self.release(key, received, true).await?,
            ["hold", prefix, count] => self.hold(prefix, count, received).await?,
            ["follow", key, count] => self.follow(key, count, received).await?,
            ["work", key, clients, workers, millis, turns] => {
                let work =
                    Work { key: key.into(), hold: Duration::from_millis(number(millis)?), turns: number(turns)? };
                self.work(&work, number(clients)?, number(workers)?).await?;
            }
            ["status"] => {
                let holds = self.lock().values().filter(|entry| entry.held.holds()).count();
                print(&json!({ "event": "status", "at": now(), "holds": holds }));
            }
            _ => return Err("not a command".into()),
        }
        Ok(())
    }

    /// Stores what was acquired, and reports its loss if the client does so by itself.
    fn acquired(self: &Arc<Self>, key: &str, received: u64, held: C::Held) {
        let acquired_at = now();
        let loss = held.loss();
        let entry = Entry { held, acquired_at, held_at_last_check: true, valid_until: None, loss_reported: false };
        self.lock().insert(key.into(), entry);
        print(&json!({ "event": "acquired", "at": acquired_at, "received": received, "key": key }));
        let (driver, key) = (Arc::clone(self), key.to_owned());
        if let Some(loss) = loss {
            tokio::spawn(async move {
                loss.await;
                let at = now();
                let mut entries = driver.lock();
                let entry = entries.get_mut(&key).filter(|entry| entry.acquired_at == acquired_at);
                if let Some(entry) = entry.filter(|entry| !entry.loss_reported) {
                    entry.loss_reported = true;
                    print_lost(at, &key, entry.valid_until);
                }
            });
        }
    }

    async fn release(&self, key: &str, received: u64, keep: bool) -> Result<(), String> {
        let entry = self.lock().remove(key).ok_or("not held")?;
        entry.held.release(keep).await?;
        print(&json!({ "event": "released", "at": now(), "received": received, "key": key }));
        Ok(())
    }

    async fn hold(self: &Arc<Self>, prefix: &str, count: &str, received: u64) -> Result<(), String> {
        let count: usize = number(count)?;
        let permits = Arc::new(Semaphore::new(CONCURRENT_ACQUISITIONS));
        for number in 0..count {
            let permit = Arc::clone(&permits).acquire_owned().await.map_err(|error| error.to_string())?;
            let (driver, key) = (Arc::clone(self), format!("{prefix}{number}"));
            tokio::spawn(async move {
                match driver.client.acquire(&key).await {
                    Ok(held) => driver.acquired(&key, received, held),
                    Err(text) => print_error(&format!("acquire {key}"), &text),
                }
                drop(permit);
            });
        }
        Ok(())
    }

    async fn follow(self: &Arc<Self>, key: &str, count: &str, received: u64) -> Result<(), String> {
        let count: usize = number(count)?;
        for number in 0..count {
            let client = self.client.with_owner(format!("{}-{number}", self.owner)).await?;
            let (driver, key) = (Arc::clone(self), key.to_owned());
            tokio::spawn(async move {
                match client.acquire(&key).await {
                    Ok(held) => driver.acquired(&key, received, held),
                    Err(text) => print_error(&format!("follow {key}"), &text),
                }
            });
        }
        print(&json!({ "event": "following", "at": now(), "received": received, "key": key, "count": count }));
        Ok(())
    }

    async fn work(&self, work: &Work, clients: usize, workers: usize) -> Result<(), String> {
        let mut all = vec![Arc::clone(&self.client)];
        for number in 1..clients {
            all.push(Arc::new(self.client.with_owner(format!("{}-{number}", self.owner)).await?));
        }
        let mut tasks = JoinSet::new();
        for worker in 0..clients * workers {
            tasks.spawn(work.clone().run(Arc::clone(&all[worker % clients]), worker));
        }
        while let Some(done) = tasks.join_next().await {
            done.map_err(|error| error.to_string())??;
        }
        Ok(())
    }

    /// Asks the client all the time whether it still holds its locks, as user code could. Reports a check if its
    /// answer is new or if it follows a pause.
    fn check_held(&self, interval: Duration) {
        let mut last = now();
        loop {
            let at = now();
            let pause = at - last;
            last = at;
            let mut lost = Vec::new();
            let mut entries = self.lock();
            for (key, entry) in entries.iter_mut() {
                let from = now();
                let (holds, remaining) = (entry.held.holds(), entry.held.remaining());
                if let Some(remaining) = remaining.filter(|remaining| holds && !remaining.is_zero()) {
                    entry.valid_until = Some(from.saturating_add(nanos(remaining)));
                }
                if holds != entry.held_at_last_check || pause > nanos(interval) + PAUSE {
                    print(&json!({ "event": "check", "at": from, "key": key, "holds": holds, "pause": pause }));
                }
                entry.held_at_last_check = holds;
                if !holds && !entry.loss_reported && entry.held.loss().is_none() {
                    entry.loss_reported = true;
                    print_lost(from, key, entry.valid_until);
                }
                if !holds && entry.loss_reported {
                    lost.push(key.clone());
                }
            }
            let dropped: Vec<_> = lost.iter().map(|key| entries.remove(key)).collect();
            drop(entries);
            drop(dropped);
            std::thread::sleep(interval);
        }
    }
}
