//! `watch`: each change of leaders, as it is seen.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use dynamo_elector::{
    ElectionTransition, EndReason, Key, LockClient, Observer, ReleaseOutcome, StatusWatch, StoreError, Transition,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesOrdered, FuturesUnordered, SelectAll, StreamExt};
use globset::GlobMatcher;
use jiff::Timestamp;
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::connect::{StoreOptions, connect};
use crate::output::{Colour, ErrorText, Output};
use crate::view::Term;
use crate::view::leader_changes::{LeaderChangeReporter, LeaderReport};
use crate::view::record::{Leader, RecordState};
use crate::view::scan::{MAX_EXTRA_RECORDS, ScannedRecord, Scanner, glob, matches_name};

/// How often all elections are judged. Silence is no event. Costs no request.
const REVIEW: Duration = Duration::from_millis(250);
/// How long a change waits for the next leader to record why the last term has ended.
const END_PATIENCE: Duration = Duration::from_secs(1);

const CLIENT_FAILED: &str = "the client of the table has failed: start `watch` again";

#[derive(Debug, Args)]
pub(crate) struct WatchOptions {
    /// The elections and locks to watch: names, or patterns such as 'orders/*'. By default, all. Each one is read at
    /// each heartbeat, or each second while it is free. So name only what you need if the table is large. Of the matches
    /// whose holders send no heartbeats, ten are watched, and the others once a scan finds them alive.
    #[arg(value_name = "GLOB|NAME")]
    names: Vec<String>,
    /// How often to scan the table for new names. Names without a pattern need no scan. The interval grows if a scan
    /// consumes more than 350 read units.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = crate::input::duration)]
    scan_every: Duration,
}

/// One line of output.
#[derive(Debug, Serialize)]
struct WatchEvent {
    unix_ms: i64,
    name: Option<String>,
    #[serde(flatten)]
    change: WatchEventKind,
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum WatchEventKind {
    /// `None`: no process leads.
    LeaderChanged {
        leader: Option<Leader>,
        #[serde(skip_serializing_if = "Option::is_none")]
        previous: Option<EndedTerm>,
    },
    /// Nothing shows who leads, or whether the holder that the record has named last is alive.
    LeaderUnknown {
        last_leader: Option<Leader>,
    },
    /// That doubt is over, and nothing has changed.
    LeaderUnchanged {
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

/// The term that a change has ended.
#[derive(Debug, Serialize)]
struct EndedTerm {
    owner: String,
    fencing_token: Option<u64>,
    end_reason: Option<EndReason>,
    is_released: bool,
    #[serde(skip)]
    text: String,
}

/// What wakes the watcher.
enum ObserverUpdate {
    Transition(ElectionTransition),
    /// The status of this election has changed, with this error.
    Status(String, Option<StoreError>),
}

/// What is watched so far.
struct ElectionWatcher {
    locks: LockClient,
    /// By their names, with the last error that was printed.
    elections: HashMap<String, (LeaderChangeReporter, Option<StoreError>)>,
    news: SelectAll<BoxStream<'static, ObserverUpdate>>,
    /// Reads that verdicts wait for. Each ends with the name of its election.
    looks: FuturesUnordered<BoxFuture<'static, String>>,
    /// Events keep their order while their reasons are read.
    events: FuturesOrdered<BoxFuture<'static, WatchEvent>>,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: WatchOptions) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    let all = options.names.is_empty().then(|| "*".to_owned());
    let is_pattern = |name: &String| name.contains(['*', '?', '[', '{']);
    let (patterns, names): (Vec<_>, Vec<_>) = options.names.into_iter().chain(all).partition(is_pattern);
    let patterns = patterns.iter().map(|text| glob(text)).collect::<Result<Vec<_>, _>>();
    let patterns = patterns.map_err(crate::output::InvalidInput)?;
    let mut watched = ElectionWatcher::new(&locks);
    watched.add(names.into_iter().map(Key::from).collect())?;
    let every = options.scan_every.max(Duration::from_millis(100));
    let (mut next_scan, mut has_scanned) =
        (pin!(scan_after(Duration::ZERO, Scanner::default(), &locks, store, &patterns)), false);
    let (mut stop, mut reviews) = (Box::pin(dynamo_elector::termination()), interval(REVIEW));
    reviews.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! { biased;
            stopped = &mut stop => return Ok(stopped.map(|()| 0)?),
            Some(event) = watched.events.next() => event.print(output)?,
            news = watched.news.next(), if !watched.elections.is_empty() => {
                watched.note(news.context(CLIENT_FAILED)?)?;
            }
            Some(name) = watched.looks.next() => watched.review(&name),
            (keys, mut scanner) = &mut next_scan, if !patterns.is_empty() => {
                match keys {
                    Err(error) if has_scanned => WatchEvent::new(None, WatchEventKind::StoreFailed((&error).into())).print(output)?,
                    keys => watched.add(keys?)?,
                }
                if !std::mem::replace(&mut has_scanned, true) && watched.elections.is_empty() {
                    output.note("no record has such a name yet");
                }
                let pause = scanner.next_recheck().unwrap_or(Duration::MAX).min(scanner.pause(every));
                next_scan.set(scan_after(pause, scanner, &locks, store, &patterns));
            }
            _ = reviews.tick() => watched.review_all(),
        }
    }
}

/// The keys that the patterns match.
async fn scan_after(
    time: Duration,
    mut scanner: Scanner,
    locks: &LockClient,
    store: &StoreOptions,
    patterns: &[GlobMatcher],
) -> (anyhow::Result<Vec<Key>>, Scanner) {
    sleep(time).await;
    let is_wanted = |name: &str| patterns.iter().any(|pattern| matches_name(pattern, name));
    let found = scanner.scan(locks, store, false, is_wanted).await;
    let keys = found.map(|found| {
        let is_silent = |listed: &ScannedRecord| listed.is_in_doubt() || listed.record.state == RecordState::Expired;
        let (silent, others): (Vec<_>, Vec<_>) = found.records.into_iter().partition(is_silent);
        let keys = others.into_iter().chain(silent.into_iter().take(MAX_EXTRA_RECORDS)).filter_map(|listed| listed.key);
        // Other programs may have written keys that no election can have.
        keys.filter(|key| locks.has_lock(key).is_ok()).collect()
    });
    (keys, scanner)
}

impl ElectionWatcher {
    fn new(locks: &LockClient) -> Self {
        let (news, looks, events) = (SelectAll::new(), FuturesUnordered::new(), FuturesOrdered::new());
        Self { locks: locks.clone(), elections: HashMap::new(), news, looks, events }
    }

    fn add(&mut self, keys: Vec<Key>) -> anyhow::Result<()> {
        let mut keys: HashMap<String, Key> = keys.into_iter().map(|key| (key.to_string(), key)).collect();
        keys.retain(|name, _| !self.elections.contains_key(name));
        if keys.is_empty() {
            return Ok(());
        }
        let observer = Observer::builder(&self.locks).elections(keys.values().cloned()).start()?;
        self.news.push(observer.transitions().map(ObserverUpdate::Transition).boxed());
        for (name, key) in keys {
            let status = observer.status(&name).context("an observer follows the elections that it was started for")?;
            self.news.push(statuses(name.clone(), status.clone()));
            self.elections.insert(name, (LeaderChangeReporter::new(&self.locks, key, observer.clone(), status), None));
        }
        Ok(())
    }

    fn note(&mut self, news: ObserverUpdate) -> anyhow::Result<()> {
        match news {
            ObserverUpdate::Transition(ElectionTransition { transition: Transition::Stopped { .. }, .. }) => {
                anyhow::bail!(CLIENT_FAILED)
            }
            ObserverUpdate::Transition(ElectionTransition { transition: Transition::Missed(changes), .. }) => {
                self.say(None, WatchEventKind::Missed { changes });
            }
            ObserverUpdate::Transition(ElectionTransition { election, transition, .. }) => {
                let name = election.as_deref().unwrap_or_default();
                if let Some(statement) = self.elections.get_mut(name).and_then(|(it, _)| it.on_transition(&transition))
                {
                    self.tell(name, statement);
                }
            }
            ObserverUpdate::Status(name, error) => {
                if let Some((_, printed)) = self.elections.get_mut(&name).filter(|(_, printed)| *printed != error) {
                    printed.clone_from(&error);
                    self.say(Some(&name), error.as_ref().map_or(WatchEventKind::StoreRecovered, WatchEventKind::from));
                }
                self.review(&name);
            }
        }
        Ok(())
    }

    fn review_all(&mut self) {
        for name in self.elections.keys().cloned().collect::<Vec<_>>() {
            self.review(&name);
        }
    }

    fn review(&mut self, name: &str) {
        let Some((narrator, _)) = self.elections.get_mut(name) else { return };
        if let Some(look) = narrator.due_read(&self.locks) {
            let name = name.to_owned();
            self.looks.push(look.map(|()| name).boxed());
        }
        if let Some(statement) = narrator.poll() {
            self.tell(name, statement);
        }
    }

    fn tell(&mut self, name: &str, statement: LeaderReport) {
        match statement {
            LeaderReport::Unknown(last_leader) => self.say(Some(name), WatchEventKind::LeaderUnknown { last_leader }),
            LeaderReport::Unchanged(leader) => self.say(Some(name), WatchEventKind::LeaderUnchanged { leader }),
            LeaderReport::Changed { leader, before, is_silent } => {
                let mut event = WatchEvent::new(Some(name), WatchEventKind::LeaderChanged { leader, previous: None });
                let (locks, key) = (self.locks.clone(), self.elections.get(name).map(|(it, _)| it.key.clone()));
                self.events.push_back(Box::pin(async move {
                    if let (WatchEventKind::LeaderChanged { previous, .. }, Some((key, before))) =
                        (&mut event.change, key.zip(before))
                    {
                        *previous =
                            timeout(END_PATIENCE, read_end(&locks, &key, &before, is_silent)).await.ok().flatten();
                    }
                    event
                }));
            }
        }
    }

    fn say(&mut self, name: Option<&str>, change: WatchEventKind) {
        self.events.push_back(std::future::ready(WatchEvent::new(name, change)).boxed());
    }
}

/// The present status of an election, and each later one.
fn statuses(name: String, watch: StatusWatch) -> BoxStream<'static, ObserverUpdate> {
    watch.into_stream().map(move |status| ObserverUpdate::Status(name.clone(), status.last_error.clone())).boxed()
}

/// How the term of `leader` has ended, if the table says so in time. Locks have no history.
async fn read_end(locks: &LockClient, key: &Key, leader: &Leader, is_silent: bool) -> Option<EndedTerm> {
    let mut term = Term { ended_ago: Some(Duration::ZERO), ..Term::new(&leader.owner, leader.fencing_token, None) };
    // Only the next leader records a lease that has run out.
    term.release = is_silent.then_some(ReleaseOutcome::Expired);
    while term.release.is_none() {
        leader.candidate_name.as_ref()?;
        let past = locks.past_terms(key).await.ok()?;
        match past.iter().rfind(|past| past.fencing_token == leader.fencing_token) {
            Some(past) => term = Term::recorded(past),
            None => sleep(END_PATIENCE / 5).await,
        }
    }
    let text = format!("{}: {}", leader.title(), term.end()?.text(false));
    let is_released = term.release == Some(ReleaseOutcome::Released);
    Some(EndedTerm {
        owner: term.owner,
        fencing_token: term.fencing_token,
        end_reason: term.end_reason,
        is_released,
        text,
    })
}

impl From<&StoreError> for WatchEventKind {
    fn from(error: &StoreError) -> Self {
        Self::StoreFailed(ErrorText { kind: error.kind.as_str(), message: error.message.clone() })
    }
}

impl WatchEvent {
    fn new(name: Option<&str>, change: WatchEventKind) -> Self {
        Self { unix_ms: Timestamp::now().as_millisecond(), name: name.map(str::to_owned), change }
    }

    fn print(&self, output: Output) -> anyhow::Result<()> {
        if output.json {
            return output.document(self);
        }
        let who = |leader: Option<&Leader>, why: &str| {
            let Some(leader) = leader else { return (Colour::Yellow, format!("no process leads{why}")) };
            let token = leader.fencing_token.map(|token| format!(", fencing token {token}")).unwrap_or_default();
            let verb = if leader.candidate_name.is_some() { "leads" } else { "holds the lock" };
            (Colour::Green, format!("{} {verb}{token}{why}", leader.title()))
        };
        let (colour, text) = match &self.change {
            WatchEventKind::LeaderChanged { leader, previous } => {
                who(leader.as_ref(), &previous.as_ref().map(|it| format!(" ({})", it.text)).unwrap_or_default())
            }
            WatchEventKind::LeaderUnchanged { leader } => who(leader.as_ref(), ", as before"),
            WatchEventKind::LeaderUnknown { last_leader } => {
                let last = last_leader.as_ref().map(|leader| format!("; the last known holder is {}", leader.title()));
                (Colour::Red, format!("unknown{}", last.unwrap_or_default()))
            }
            WatchEventKind::StoreFailed(error) => (Colour::Red, format!("unknown: {}", error.message)),
            WatchEventKind::StoreRecovered => (Colour::Green, "the table can be read again".to_owned()),
            WatchEventKind::Missed { changes } => (Colour::Red, format!("{changes} changes are missing here")),
        };
        let time = Timestamp::from_millisecond(self.unix_ms)?.strftime("%H:%M:%SZ").to_string();
        output.marked_line(&time, colour, &format!("{}: {text}", self.name.as_deref().unwrap_or("all")))
    }
}
