//! `watch`: each change of leaders, as it is seen.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use dynamo_elector::{ElectionTransition, Key, LockClient, Observer, Role, StatusWatch, StoreError, Transition};
use futures::stream::{BoxStream, SelectAll, StreamExt};
use globset::GlobMatcher;
use jiff::Timestamp;
use serde::Serialize;
use tokio::time::sleep;

use crate::connect::{StoreOptions, connect};
use crate::output::{Colour, ErrorText, Output};
use crate::view::record::Leader;
use crate::view::scan::{fits, glob, pause, scan};

#[derive(Debug, Args)]
pub(crate) struct WatchOptions {
    /// The elections and locks to watch: names, or patterns such as 'orders/*'. By default, all. Each one is read at
    /// each heartbeat, or each second while it is free. So name only what you need if the table is large.
    #[arg(value_name = "GLOB|NAME")]
    names: Vec<String>,
    /// How often to look for new names. Reads the whole table, unless only names without a pattern are watched. Beyond
    /// 5,000 records the time grows with their number.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = crate::input::duration)]
    scan_every: Duration,
}

/// One line of output.
#[derive(Debug, Serialize)]
struct Event {
    unix_ms: i64,
    name: Option<String>,
    #[serde(flatten)]
    change: Change,
    /// The number of the change in its election.
    #[serde(skip)]
    epoch: u64,
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Change {
    /// `None`: no process leads.
    LeaderChanged {
        leader: Option<Leader>,
    },
    /// The table can't be read, so the leader may have changed.
    StoreFailed(ErrorText),
    StoreRecovered,
    /// This program was too slow to print all changes.
    Missed {
        changes: u64,
    },
}

/// What is watched so far.
struct Watched<'a> {
    locks: LockClient,
    store: &'a StoreOptions,
    patterns: Vec<GlobMatcher>,
    /// How many the last complete scan has read.
    records: Option<usize>,
    keys: HashSet<Key>,
    /// An election is watched until its observer is dropped.
    observers: Vec<Observer>,
    events: SelectAll<BoxStream<'static, Event>>,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: WatchOptions) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    let all = options.names.is_empty().then(|| "*".to_owned());
    let is_pattern = |name: &String| name.contains(['*', '?', '[', '{']);
    let (patterns, names): (Vec<_>, Vec<_>) = options.names.into_iter().chain(all).partition(is_pattern);
    let patterns = patterns.iter().map(|text| glob(text)).collect::<Result<Vec<_>, _>>();
    let patterns = patterns.map_err(crate::output::InvalidInput)?;
    let (keys, observers, events) = (HashSet::new(), Vec::new(), SelectAll::new());
    let mut watched = Watched { locks, store, patterns, records: None, keys, observers, events };
    watched.add(names.into_iter().map(Key::from).collect())?;
    let (every, mut next_scan) = (options.scan_every.max(Duration::from_millis(100)), pin!(sleep(Duration::ZERO)));
    let (mut stop, mut printed) = (Box::pin(dynamo_elector::termination()), HashMap::new());
    loop {
        tokio::select! { biased;
            stopped = &mut stop => return Ok(stopped.map(|()| 0)?),
            event = watched.events.next(), if !watched.keys.is_empty() => {
                let event = event.context("the client of the table has failed: start `watch` again")?;
                if event.is_new(&mut printed) {
                    event.print(output)?;
                }
            }
            () = &mut next_scan, if !watched.patterns.is_empty() => {
                tokio::select! { biased;
                    stopped = &mut stop => return Ok(stopped.map(|()| 0)?),
                    scanned = watched.scan() => match scanned {
                        Err(error) if watched.records.is_some() => Event::of_scan(&error).print(output)?,
                        scanned => scanned?,
                    },
                }
                next_scan.set(sleep(pause(every, watched.records.unwrap_or_default())));
            }
        }
    }
}

impl Watched<'_> {
    /// Watches all new names that a pattern matches.
    async fn scan(&mut self) -> anyhow::Result<()> {
        let is_wanted = |name: &str| self.patterns.iter().any(|pattern| fits(pattern, name));
        let found = scan(&self.locks, self.store, false, is_wanted).await?;
        self.records = Some(found.read);
        // Other programs may have written keys that no election can have.
        let is_valid = |key: &Key| self.locks.has_lock(key).is_ok();
        self.add(found.records.into_iter().filter_map(|(key, _)| key.filter(is_valid)).collect())
    }

    fn add(&mut self, mut keys: Vec<Key>) -> anyhow::Result<()> {
        keys.retain(|key| self.keys.insert(key.clone()));
        if keys.is_empty() {
            return Ok(());
        }
        let observer = Observer::builder(&self.locks).elections(keys).start()?;
        // Before the first status is read, so that no change is lost between them.
        self.events.push(observer.transitions().filter_map(async |change| Event::of_transition(change)).boxed());
        for name in observer.elections() {
            if let Some(status) = observer.status(name) {
                self.events.push(states(name.to_owned(), status).boxed());
            }
        }
        self.observers.push(observer);
        Ok(())
    }
}

/// What the transitions may not have: the first state of an election, and that the table can't be read.
fn states(name: String, status: StatusWatch) -> impl futures::Stream<Item = Event> + Send {
    let start = (status, None::<StoreError>, false);
    futures::stream::unfold(start, move |(mut watch, mut error, mut is_read)| {
        let name = name.clone();
        async move {
            loop {
                let status = watch.latest();
                let change = if status.last_error != error {
                    error.clone_from(&status.last_error);
                    Some(error.as_ref().map_or(Change::StoreRecovered, Change::from))
                } else if !is_read && status.role == Role::Follower {
                    is_read = true;
                    Some(Change::LeaderChanged { leader: status.leader.as_deref().map(Leader::from) })
                } else {
                    None
                };
                if let Some(change) = change {
                    return Some((Event::new(Some(name), change, status.epoch), (watch, error, is_read)));
                }
                watch.changed().await.ok()?;
            }
        }
    })
}

impl From<&StoreError> for Change {
    fn from(error: &StoreError) -> Self {
        Self::StoreFailed(ErrorText { kind: error.kind.as_str(), message: error.message.clone() })
    }
}

impl Event {
    fn new(name: Option<String>, change: Change, epoch: u64) -> Self {
        Self { unix_ms: Timestamp::now().as_millisecond(), name, change, epoch }
    }

    fn of_scan(error: &anyhow::Error) -> Self {
        Self::new(None, Change::StoreFailed(error.into()), 0)
    }

    /// The first state of an election may also be a transition, or older than one that was printed.
    fn is_new(&self, printed: &mut HashMap<Option<String>, u64>) -> bool {
        if !matches!(self.change, Change::LeaderChanged { .. }) {
            return true;
        }
        let latest = printed.entry(self.name.clone()).or_default();
        let is_new = self.epoch > *latest;
        *latest = self.epoch.max(*latest);
        is_new
    }

    fn of_transition(change: ElectionTransition) -> Option<Self> {
        let name = change.election.map(|name| name.to_string());
        let (change, epoch) = match change.transition {
            Transition::LeaderChanged { leader, epoch, .. } => {
                (Change::LeaderChanged { leader: leader.as_deref().map(Leader::from) }, epoch)
            }
            Transition::Missed(changes) => (Change::Missed { changes }, 0),
            // Observers do not campaign.
            _ => return None,
        };
        Some(Self::new(name, change, epoch))
    }

    fn print(&self, output: Output) -> anyhow::Result<()> {
        if output.json {
            return output.document(self);
        }
        let (colour, text) = match &self.change {
            Change::LeaderChanged { leader: Some(leader) } => {
                let token = leader.fencing_token.map(|token| format!(", fencing token {token}")).unwrap_or_default();
                (Colour::Green, format!("{} leads{token}", leader.owner))
            }
            Change::LeaderChanged { leader: None } => (Colour::Yellow, "no process leads".to_owned()),
            Change::StoreFailed(error) => (Colour::Red, format!("unknown: {}", error.message)),
            Change::StoreRecovered => (Colour::Green, "the table can be read again".to_owned()),
            Change::Missed { changes } => (Colour::Red, format!("{changes} changes are missing here")),
        };
        let time = Timestamp::from_millisecond(self.unix_ms)?.strftime("%H:%M:%SZ").to_string();
        output.marked_line(&time, colour, &format!("{}: {text}", self.name.as_deref().unwrap_or("all")))
    }
}
