//! `watch`: prints each change of leader as it happens.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use dynamo_elector::{
    ElectionTransition, EndReason, ErrorKind, Key, LockClient, Observer, ReleaseOutcome, StatusWatch, StoreError,
    Transition,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesOrdered, FuturesUnordered, SelectAll, StreamExt};
use globset::GlobMatcher;
use jiff::Timestamp;
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::connect::{StoreOptions, connect};
use crate::output::{Colour, ErrorText, InvalidInput, Output};
use crate::view::Term;
use crate::view::leader_changes::{LeaderChangeReporter, LeaderReport};
use crate::view::record::{Leader, RecordState};
use crate::view::scan::{MAX_EXTRA_RECORDS, ScannedRecord, Scanner, glob, matches_name};

/// How often the liveness of every leader is evaluated again. A timer is needed because missing heartbeats cause no
/// event. The evaluation itself sends no request.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// How long the printing of a leader change waits for the new leader to record why the previous term has ended.
const END_REASON_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(100);

const CLIENT_FAILED: &str = "the client of the table has failed: start `watch` again";

#[derive(Debug, Args)]
pub(crate) struct WatchOptions {
    /// The elections and locks to watch: names, or patterns such as 'orders/*'. By default, all. Each one is read at
    /// each heartbeat, or each second while it is free. So name only what you need if the table is large. Of the
    /// matches whose holders send no heartbeats, ten are watched, and the others once a scan finds them alive.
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
    /// The name of the election, or `None` if the event concerns all elections.
    name: Option<String>,
    #[serde(flatten)]
    kind: WatchEventKind,
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum WatchEventKind {
    /// The election has a new leader, or no leader if `leader` is `None`.
    LeaderChanged {
        leader: Option<Leader>,
        #[serde(skip_serializing_if = "Option::is_none")]
        previous: Option<EndedTerm>,
    },
    /// It is unknown who leads, or whether the last holder in the record is still alive.
    LeaderUnknown {
        last_leader: Option<Leader>,
    },
    /// After a `LeaderUnknown` event, the leader has turned out to be the same as before.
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

/// The term that has ended with a change of leader.
#[derive(Debug, Serialize)]
struct EndedTerm {
    owner: String,
    fencing_token: Option<u64>,
    end_reason: Option<EndReason>,
    is_released: bool,
    /// The description of the term's end in the text output.
    #[serde(skip)]
    text: String,
}

enum ObserverUpdate {
    Transition(ElectionTransition),
    /// The status of an election has changed. `error` is the last error of the table in the new status.
    Status {
        name: String,
        error: Option<StoreError>,
    },
}

struct WatchedElection {
    reporter: LeaderChangeReporter,
    /// The kind of error that was printed last, so that a lasting error is printed only once, even if its message varies.
    printed_error: Option<ErrorKind>,
}

/// Turns the updates from observers into a queue of events to print.
struct ElectionWatcher {
    locks: LockClient,
    /// The watched elections, by name.
    elections: HashMap<String, WatchedElection>,
    updates: SelectAll<BoxStream<'static, ObserverUpdate>>,
    /// Reads in flight that will show whether a holder is alive. Each future returns the name of its election.
    liveness_reads: FuturesUnordered<BoxFuture<'static, String>>,
    /// The events to print, in order. They are futures because a leader change first reads why the last term has ended.
    events: FuturesOrdered<BoxFuture<'static, WatchEvent>>,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: WatchOptions) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    let (keys, patterns) = split_names_and_patterns(options.names)?;
    let mut watcher = ElectionWatcher::new(&locks);
    watcher.add(keys)?;

    let scan_interval = options.scan_every.max(MIN_SCAN_INTERVAL);
    let mut next_scan = pin!(scan_after(Duration::ZERO, Scanner::default(), &locks, store, &patterns));
    let mut is_first_scan = true;
    let mut stop = Box::pin(dynamo_elector::termination());
    let mut reviews = interval(REVIEW_INTERVAL);
    reviews.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! { biased;
            stopped = &mut stop => {
                stopped?;
                return Ok(0);
            }
            Some(event) = watcher.events.next() => event.print(output)?,
            update = watcher.updates.next(), if !watcher.elections.is_empty() => {
                watcher.on_update(update.context(CLIENT_FAILED)?)?;
            }
            Some(name) = watcher.liveness_reads.next() => watcher.review(&name),
            (scanned, mut scanner) = &mut next_scan, if !patterns.is_empty() => {
                match scanned {
                    Ok(keys) => watcher.add(keys)?,
                    Err(error) if is_first_scan => return Err(error),
                    Err(error) => WatchEvent::new(None, WatchEventKind::StoreFailed((&error).into())).print(output)?,
                }
                if is_first_scan && watcher.elections.is_empty() {
                    output.note("no record has such a name yet");
                }
                is_first_scan = false;

                let delay = scanner.next_recheck().unwrap_or(Duration::MAX).min(scanner.pause(scan_interval));
                next_scan.set(scan_after(delay, scanner, &locks, store, &patterns));
            }
            _ = reviews.tick() => watcher.review_all(),
        }
    }
}

/// Separates literal names from glob patterns, which need a scan. Without arguments, all names are watched.
fn split_names_and_patterns(mut arguments: Vec<String>) -> Result<(Vec<Key>, Vec<GlobMatcher>), InvalidInput> {
    if arguments.is_empty() {
        arguments.push("*".to_owned());
    }

    let (patterns, names): (Vec<_>, Vec<_>) =
        arguments.into_iter().partition(|argument| argument.contains(['*', '?', '[', '{']));
    let patterns = patterns.iter().map(|text| glob(text)).collect::<Result<_, _>>().map_err(InvalidInput)?;
    Ok((names.into_iter().map(Key::from).collect(), patterns))
}

/// Scans the table after `delay`. Returns the keys to watch, and gives the scanner back for the next scan.
async fn scan_after(
    delay: Duration,
    mut scanner: Scanner,
    locks: &LockClient,
    store: &StoreOptions,
    patterns: &[GlobMatcher],
) -> (anyhow::Result<Vec<Key>>, Scanner) {
    sleep(delay).await;
    let is_wanted = |name: &str| patterns.iter().any(|pattern| matches_name(pattern, name));
    let scan = scanner.scan(locks, store, false, is_wanted).await;
    (scan.map(|scan| keys_to_watch(scan.records, locks)), scanner)
}

/// Chooses the scanned records to watch. A table may have thousands of records whose holders send no heartbeats, so
/// only a few of those are chosen.
fn keys_to_watch(records: Vec<ScannedRecord>, locks: &LockClient) -> Vec<Key> {
    let is_silent = |scanned: &ScannedRecord| scanned.is_in_doubt() || scanned.record.state == RecordState::Expired;
    let (silent, mut chosen): (Vec<_>, Vec<_>) = records.into_iter().partition(is_silent);
    chosen.extend(silent.into_iter().take(MAX_EXTRA_RECORDS));

    // Other programs may have written keys that are invalid for an election. `has_lock` fails for such a key.
    let is_valid = |key: &Key| locks.has_lock(key).is_ok();
    chosen.into_iter().filter_map(|scanned| scanned.key).filter(is_valid).collect()
}

impl ElectionWatcher {
    fn new(locks: &LockClient) -> Self {
        Self {
            locks: locks.clone(),
            elections: HashMap::new(),
            updates: SelectAll::new(),
            liveness_reads: FuturesUnordered::new(),
            events: FuturesOrdered::new(),
        }
    }

    /// Starts one observer for those of `keys` that are not watched yet.
    fn add(&mut self, keys: Vec<Key>) -> anyhow::Result<()> {
        let mut new_keys: HashMap<String, Key> = keys.into_iter().map(|key| (key.to_string(), key)).collect();
        new_keys.retain(|name, _| !self.elections.contains_key(name));
        if new_keys.is_empty() {
            return Ok(());
        }

        let observer = Observer::builder(&self.locks).elections(new_keys.values().cloned()).start()?;
        self.updates.push(observer.transitions().map(ObserverUpdate::Transition).boxed());

        for (name, key) in new_keys {
            let status = observer.status(&name).context("an observer follows the elections that it was started for")?;
            self.updates.push(status_updates(name.clone(), status.clone()));
            let reporter = LeaderChangeReporter::new(&self.locks, key, observer.clone(), status);
            self.elections.insert(name, WatchedElection { reporter, printed_error: None });
        }
        Ok(())
    }

    fn on_update(&mut self, update: ObserverUpdate) -> anyhow::Result<()> {
        match update {
            ObserverUpdate::Transition(ElectionTransition { transition: Transition::Stopped { .. }, .. }) => {
                anyhow::bail!(CLIENT_FAILED)
            }
            ObserverUpdate::Transition(ElectionTransition { transition: Transition::Missed(changes), .. }) => {
                self.queue_event(None, WatchEventKind::Missed { changes });
            }
            ObserverUpdate::Transition(ElectionTransition { election, transition, .. }) => {
                let name = election.as_deref().unwrap_or_default();
                if let Some(election) = self.elections.get_mut(name)
                    && let Some(report) = election.reporter.on_transition(&transition)
                {
                    self.queue_report(name, report);
                }
            }
            ObserverUpdate::Status { name, error } => {
                if let Some(election) = self.elections.get_mut(&name)
                    && election.printed_error != error.as_ref().map(|error| error.kind)
                {
                    election.printed_error = error.as_ref().map(|error| error.kind);
                    let kind = error.as_ref().map_or(WatchEventKind::StoreRecovered, WatchEventKind::from);
                    self.queue_event(Some(&name), kind);
                }
                self.review(&name);
            }
        }
        Ok(())
    }

    fn review_all(&mut self) {
        let names: Vec<_> = self.elections.keys().cloned().collect();
        for name in names {
            self.review(&name);
        }
    }

    /// Queues an event if the election's leader has changed, and starts a read if the holder's liveness needs one.
    fn review(&mut self, name: &str) {
        let Some(election) = self.elections.get_mut(name) else { return };

        if let Some(read) = election.reporter.due_read(&self.locks) {
            let name = name.to_owned();
            self.liveness_reads.push(read.map(|()| name).boxed());
        }
        if let Some(report) = election.reporter.poll() {
            self.queue_report(name, report);
        }
    }

    fn queue_report(&mut self, name: &str, report: LeaderReport) {
        match report {
            LeaderReport::Unknown(last_leader) => {
                self.queue_event(Some(name), WatchEventKind::LeaderUnknown { last_leader });
            }
            LeaderReport::Unchanged(leader) => self.queue_event(Some(name), WatchEventKind::LeaderUnchanged { leader }),
            LeaderReport::Changed { leader, before, is_silent } => {
                // Create the event now, so that its time does not include the read of the previous term.
                let mut event = WatchEvent::new(Some(name), WatchEventKind::LeaderChanged { leader, previous: None });
                let locks = self.locks.clone();
                let key = self.elections.get(name).map(|election| election.reporter.key.clone());

                self.events.push_back(Box::pin(async move {
                    if let WatchEventKind::LeaderChanged { previous, .. } = &mut event.kind
                        && let Some(key) = key
                        && let Some(previous_leader) = before
                    {
                        let read = read_ended_term(&locks, &key, &previous_leader, is_silent);
                        *previous = timeout(END_REASON_TIMEOUT, read).await.ok().flatten();
                    }
                    event
                }));
            }
        }
    }

    fn queue_event(&mut self, name: Option<&str>, kind: WatchEventKind) {
        self.events.push_back(std::future::ready(WatchEvent::new(name, kind)).boxed());
    }
}

/// Yields an update for the current status of an election, and for each later status.
fn status_updates(name: String, watch: StatusWatch) -> BoxStream<'static, ObserverUpdate> {
    watch
        .into_stream()
        .map(move |status| ObserverUpdate::Status { name: name.clone(), error: status.last_error.clone() })
        .boxed()
}

/// Polls the election's history until it shows how the term of `leader` has ended. The caller must set a timeout.
async fn read_ended_term(locks: &LockClient, key: &Key, leader: &Leader, is_silent: bool) -> Option<EndedTerm> {
    let mut term = Term { ended_ago: Some(Duration::ZERO), ..Term::new(&leader.owner, leader.fencing_token, None) };
    // Don't wait for the history if the lease has expired: only the next leader records that, and there may be none.
    term.release = if is_silent { Some(ReleaseOutcome::Expired) } else { None };

    // The holder of a lock has no candidate name, and a lock has no history to read.
    let is_lock = leader.candidate_name.is_none();
    while term.release.is_none() {
        if is_lock {
            return None;
        }
        let past_terms = locks.past_terms(key).await.ok()?;
        match past_terms.iter().rfind(|past| past.fencing_token == leader.fencing_token) {
            Some(past) => term = Term::recorded(past),
            None => sleep(END_REASON_TIMEOUT / 5).await,
        }
    }

    let text = format!("{}: {}", leader.title(), term.end()?.text(false));
    Some(EndedTerm {
        owner: term.owner,
        fencing_token: term.fencing_token,
        end_reason: term.end_reason,
        is_released: term.release == Some(ReleaseOutcome::Released),
        text,
    })
}

impl From<&StoreError> for WatchEventKind {
    fn from(error: &StoreError) -> Self {
        Self::StoreFailed(ErrorText { kind: error.kind.as_str(), message: error.message.clone() })
    }
}

impl WatchEvent {
    fn new(name: Option<&str>, kind: WatchEventKind) -> Self {
        Self { unix_ms: Timestamp::now().as_millisecond(), name: name.map(str::to_owned), kind }
    }

    fn print(&self, output: Output) -> anyhow::Result<()> {
        if output.json {
            return output.document(self);
        }

        let (colour, text) = match &self.kind {
            WatchEventKind::LeaderChanged { leader, previous } => {
                let previous = previous.as_ref().map(|term| format!(" ({})", term.text));
                describe_leader(leader.as_ref(), &previous.unwrap_or_default())
            }
            WatchEventKind::LeaderUnchanged { leader } => describe_leader(leader.as_ref(), ", as before"),
            WatchEventKind::LeaderUnknown { last_leader } => {
                let last = last_leader.as_ref().map(|leader| format!("; the last known holder is {}", leader.title()));
                (Colour::Red, format!("unknown{}", last.unwrap_or_default()))
            }
            WatchEventKind::StoreFailed(error) => (Colour::Red, format!("unknown: {}", error.message)),
            WatchEventKind::StoreRecovered => (Colour::Green, "the table can be read again".to_owned()),
            WatchEventKind::Missed { changes } => (Colour::Red, format!("{changes} changes are missing here")),
        };

        let time = Timestamp::from_millisecond(self.unix_ms)?.strftime("%H:%M:%SZ").to_string();
        let name = self.name.as_deref().unwrap_or("all");
        output.marked_line(&time, colour, &format!("{name}: {text}"))
    }
}

fn describe_leader(leader: Option<&Leader>, suffix: &str) -> (Colour, String) {
    let Some(leader) = leader else { return (Colour::Yellow, format!("no process leads{suffix}")) };

    let token = leader.fencing_token.map(|token| format!(", fencing token {token}")).unwrap_or_default();
    let verb = if leader.candidate_name.is_some() { "leads" } else { "holds the lock" };
    (Colour::Green, format!("{} {verb}{token}{suffix}", leader.title()))
}
