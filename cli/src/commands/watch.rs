//! `watch`: each change of leaders, as it is seen.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use dynamo_elector::{
    ElectionTransition, EndReason, Key, LeaderInfo, LockClient, Observer, ReleaseOutcome, Role, StatusWatch,
    StoreError, Transition,
};
use futures::stream::{BoxStream, FuturesOrdered, SelectAll, StreamExt};
use globset::GlobMatcher;
use jiff::Timestamp;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::connect::{StoreOptions, connect};
use crate::output::{Colour, ErrorText, Output};
use crate::view::Term;
use crate::view::record::Leader;
use crate::view::scan::{fits, glob, pause, scan};

/// How long a change waits for the next leader to record why the last term has ended.
const END_PATIENCE: Duration = Duration::from_secs(1);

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
        #[serde(skip_serializing_if = "Option::is_none")]
        previous: Option<Ended>,
    },
    /// The table can't be read, so the leader may have changed.
    StoreFailed(ErrorText),
    StoreRecovered,
    /// This program was too slow to print all changes.
    Missed {
        changes: u64,
    },
}

/// The term that a change has ended.
#[derive(Debug, Serialize)]
struct Ended {
    owner: String,
    fencing_token: Option<u64>,
    end_reason: Option<EndReason>,
    is_released: bool,
    #[serde(skip)]
    text: String,
}

/// What was printed last about an election.
#[derive(Debug, Default)]
struct Printed {
    epoch: u64,
    leader: Option<Leader>,
}

/// What is watched so far.
struct Watched<'a> {
    locks: LockClient,
    store: &'a StoreOptions,
    patterns: Vec<GlobMatcher>,
    /// How many the last complete scan has read.
    records: Option<usize>,
    /// By the names of their elections.
    keys: HashMap<String, Key>,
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
    let (keys, observers, events) = (HashMap::new(), Vec::new(), SelectAll::new());
    let mut watched = Watched { locks, store, patterns, records: None, keys, observers, events };
    watched.add(names.into_iter().map(Key::from).collect())?;
    let (every, mut next_scan) = (options.scan_every.max(Duration::from_millis(100)), pin!(sleep(Duration::ZERO)));
    let (mut stop, mut printed) = (Box::pin(dynamo_elector::termination()), HashMap::new());
    // Events keep their order while their reasons are read.
    let mut waiting = FuturesOrdered::new();
    loop {
        tokio::select! { biased;
            stopped = &mut stop => return Ok(stopped.map(|()| 0)?),
            Some(event) = waiting.next() => Event::print(&event, output)?,
            event = watched.events.next(), if !watched.keys.is_empty() => {
                let event = event.context("the client of the table has failed: start `watch` again")?;
                if let Some(before) = event.follows(&mut printed) {
                    let key = event.name.as_ref().and_then(|name| watched.keys.get(name)).cloned();
                    waiting.push_back(event.with_reason(watched.locks.clone(), key.zip(before)));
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
        keys.retain(|key| self.keys.insert(key.to_string(), key.clone()).is_none());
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
                    Some(Change::to(status.leader.as_deref()))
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

impl Change {
    fn to(leader: Option<&LeaderInfo>) -> Self {
        Self::LeaderChanged { leader: leader.map(Leader::from), previous: None }
    }
}

/// How the term of `leader` has ended, if the table says so in time. Locks have no history.
async fn read_end(locks: &LockClient, key: &Key, leader: &Leader, is_vacant: bool) -> Option<Ended> {
    leader.candidate_name.as_ref()?;
    let mut term = Term { ended: Some(Duration::ZERO), ..Term::new(&leader.owner, leader.fencing_token, None) };
    loop {
        let past = locks.past_terms(key).await.ok()?;
        if let Some(past) = past.iter().rfind(|past| past.fencing_token == leader.fencing_token) {
            term = Term::recorded(past);
            break;
        }
        // Only the next leader records a lease that has run out.
        if is_vacant && locks.get(key).await.ok()??.fencing_token() == leader.fencing_token {
            term.release = Some(ReleaseOutcome::Expired);
            break;
        }
        sleep(END_PATIENCE / 5).await;
    }
    let (text, is_released) = (term.end()?.text(false), term.release == Some(ReleaseOutcome::Released));
    Some(Ended { owner: term.owner, fencing_token: term.fencing_token, end_reason: term.end_reason, is_released, text })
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

    /// `None` for an event that is not new: the first state of an election may also be a transition, or older than one
    /// that was printed. Otherwise the leader whose term it ends, if there is one.
    fn follows(&self, printed: &mut HashMap<Option<String>, Printed>) -> Option<Option<Leader>> {
        let Change::LeaderChanged { leader, .. } = &self.change else { return Some(None) };
        let latest = printed.entry(self.name.clone()).or_default();
        let now = (self.epoch > latest.epoch).then(|| Printed { epoch: self.epoch, leader: leader.clone() })?;
        let token = leader.as_ref().map(|leader| leader.fencing_token);
        Some(std::mem::replace(latest, now).leader.filter(|before| Some(before.fencing_token) != token))
    }

    async fn with_reason(mut self, locks: LockClient, before: Option<(Key, Leader)>) -> Self {
        if let (Change::LeaderChanged { leader, previous }, Some((key, before))) = (&mut self.change, before) {
            *previous = timeout(END_PATIENCE, read_end(&locks, &key, &before, leader.is_none())).await.ok().flatten();
        }
        self
    }

    fn of_transition(change: ElectionTransition) -> Option<Self> {
        let name = change.election.map(|name| name.to_string());
        let (change, epoch) = match change.transition {
            Transition::LeaderChanged { leader, epoch, .. } => (Change::to(leader.as_deref()), epoch),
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
            Change::LeaderChanged { leader, previous } => {
                let why = previous.as_ref().map(|it| format!(" ({}: {})", it.owner, it.text)).unwrap_or_default();
                leader.as_ref().map_or_else(
                    || (Colour::Yellow, format!("no process leads{why}")),
                    |leader| {
                        let token = leader.fencing_token.map(|token| format!(", fencing token {token}"));
                        let verb = if leader.candidate_name.is_some() { "leads" } else { "holds the lock" };
                        (Colour::Green, format!("{} {verb}{}{why}", leader.owner, token.unwrap_or_default()))
                    },
                )
            }
            Change::StoreFailed(error) => (Colour::Red, format!("unknown: {}", error.message)),
            Change::StoreRecovered => (Colour::Green, "the table can be read again".to_owned()),
            Change::Missed { changes } => (Colour::Red, format!("{changes} changes are missing here")),
        };
        let time = Timestamp::from_millisecond(self.unix_ms)?.strftime("%H:%M:%SZ").to_string();
        output.marked_line(&time, colour, &format!("{}: {text}", self.name.as_deref().unwrap_or("all")))
    }
}
