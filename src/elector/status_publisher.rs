//! What is known of an election, published as status, transitions and telemetry. `lease_events.rs` feeds it.

use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use super::status_watch::{StatusSource, StatusWatch};
use super::term::TermControl;
use super::transition_buffer::{Reader, TransitionBuffer};
use crate::clock::Clock;
use crate::lease::{TableState, Watchdog};
use crate::lock::LockClient;
use crate::protocol::Moment;
use crate::status::{LeaderInfo, Role, Status, StopReason, Transition};
use crate::telemetry::{Event, Name, Telemetry, Warnings};

/// How many transitions of one election are kept for the slowest reader, and how many of several elections together.
const TRANSITION_BUFFER: usize = 256;
pub(super) const MERGED_TRANSITION_BUFFER: usize = 4_096;

/// Where the transitions of several elections go, each with the name of its election.
pub(super) type MergedSender = TransitionBuffer<(Name, Transition)>;

pub(super) struct StatusPublisher {
    name: Name,
    pub(super) owner: Arc<str>,
    pub(super) clock: Clock,
    telemetry: Telemetry,
    /// Of an observer, which has no part in the election, and so none in its metrics.
    pub(super) is_observer: bool,
    pub(super) table_state: Arc<TableState>,
    /// What this process advertises when a term of it begins.
    pub(super) advertised: Option<Vec<u8>>,
    /// `None` for observers.
    pub(super) candidate_name: Option<String>,
    pub(super) status: Arc<StatusSource>,
    /// Created for the first reader, since most of thousands of electors have none.
    transitions: OnceLock<TransitionBuffer<Transition>>,
    /// The transitions of all members of an [`ElectorSet`](crate::ElectorSet) or [`Observer`](crate::Observer).
    merged: Option<MergedSender>,
    pub(super) watchdog: Arc<Watchdog>,
    state: Mutex<PublisherState>,
}

/// What the status does not show.
#[derive(Debug, Default)]
pub(super) struct PublisherState {
    /// A campaign goes on, so the leader is known.
    pub(super) follows: bool,
    /// The last claim failed, and no leader has been seen since.
    pub(super) claims_fail: bool,
    /// The store denies claims to this process.
    pub(super) may_not_claim: bool,
    pub(super) warnings: Warnings,
    /// The advice that was given: each is given once.
    advised: Vec<&'static str>,
    /// The latest term, also when it is over.
    pub(super) term: Option<TermControl>,
    pub(super) no_leader_since: Option<Moment>,
    pub(super) ended_at: Option<Moment>,
}

impl StatusPublisher {
    /// The publisher of a candidate.
    pub(super) fn new(
        locks: &LockClient,
        name: Name,
        candidate_name: String,
        advertised: Option<Vec<u8>>,
        merged: Option<MergedSender>,
    ) -> Self {
        let mut publisher = Self::blank(locks, name, merged, false);
        (publisher.candidate_name, publisher.advertised) = (Some(candidate_name), advertised);
        if publisher.telemetry.has_candidate(&publisher.name) {
            publisher.advise(
                "this lock client has another elector for the same election: clone the first one, or give each client \
                 one",
            );
        }
        publisher.record(|name| Event::Registered { name });
        publisher
    }

    /// The publisher of an observer.
    pub(super) fn observing(locks: &LockClient, name: Name, merged: MergedSender) -> Self {
        Self::blank(locks, name, Some(merged), true)
    }

    fn blank(locks: &LockClient, name: Name, merged: Option<MergedSender>, is_observer: bool) -> Self {
        let context = locks.context();
        let clock = context.clock;
        Self {
            name,
            owner: locks.owner().into(),
            clock,
            telemetry: context.telemetry.clone(),
            is_observer,
            table_state: Arc::clone(&context.table_state),
            advertised: None,
            candidate_name: None,
            status: Arc::new(StatusSource::new(Status::new(clock))),
            transitions: OnceLock::new(),
            merged,
            watchdog: Arc::new(Watchdog::new(clock)),
            state: Mutex::default(),
        }
    }

    /// The name of the election.
    pub(super) fn election(&self) -> &str {
        &self.name
    }

    pub(super) fn status(&self) -> StatusWatch {
        self.status.watch()
    }

    pub(super) fn latest(&self) -> Arc<Status> {
        self.status.latest()
    }

    pub(super) fn transitions(&self) -> Reader<Transition> {
        self.transitions.get_or_init(|| TransitionBuffer::new(TRANSITION_BUFFER)).reader()
    }

    /// The latest term of this process, also when it is over.
    pub(super) fn term(&self) -> Option<TermControl> {
        self.lock_state().term.clone()
    }

    pub(super) fn watchdog(&self) -> &Arc<Watchdog> {
        &self.watchdog
    }

    pub(super) fn lock_state(&self) -> MutexGuard<'_, PublisherState> {
        self.state.lock()
    }

    /// Sends an event of this election to telemetry.
    pub(super) fn record(&self, event: impl FnOnce(Name) -> Event) {
        self.telemetry.send(event(Name::clone(&self.name)));
    }

    /// Changes the status, and wakes its watchers if `change` returns `true`. Returns the same.
    pub(super) fn update(&self, change: impl FnOnce(&mut Status) -> bool) -> bool {
        let is_news = self.status.write(change);
        if is_news {
            // Wakers are user code: they run last, and outside of every lock.
            self.status.notify();
        }
        is_news
    }

    /// Changes the status, and publishes the transition that reports it. Once the elector has stopped, does nothing and
    /// returns `false`.
    pub(super) fn publish(&self, change: impl FnOnce(&mut Status), transition: impl FnOnce(u64) -> Transition) -> bool {
        let published = self.status.write(|status| {
            change(status);
            status.epoch += 1;
            let transition = transition(status.epoch);
            // Added while the status is locked, so that streams have the order of the epochs.
            if let Some(merged) = &self.merged {
                merged.push((Name::clone(&self.name), transition.clone()));
            }
            if let Some(transitions) = self.transitions.get() {
                transitions.push(transition);
            }
            true
        });
        if published {
            self.status.notify();
            self.merged.iter().for_each(TransitionBuffer::notify);
            self.transitions.get().into_iter().for_each(TransitionBuffer::notify);
        }
        published
    }

    pub(super) fn set_role(&self, status: &mut Status, role: Role) {
        if status.role != role {
            status.role = role;
            status.since = self.clock.now();
        }
    }

    /// Changes what the leader, which is this process, advertises.
    pub(super) fn advertise(&self, data: Vec<u8>) {
        // R10: copied before the status is locked, so that the keeper does not wait for the copy, however large it is.
        let known = self.latest();
        let Some(leader) = known.leader.as_ref().filter(|leader| leader.advertised.as_ref() != Some(&data)) else {
            return;
        };
        let token = leader.fencing_token;
        #[allow(deprecated, reason = "a former field is kept equal")]
        let changed =
            Arc::new(LeaderInfo { data: Some(data.clone()), advertised: Some(data), ..LeaderInfo::clone(leader) });
        self.update(|status| {
            let leads =
                status.role == Role::Leader && status.leader.as_ref().is_some_and(|now| now.fencing_token == token);
            if leads {
                status.leader = Some(changed);
            }
            leads
        });
    }

    /// Logs, once, that something works but is probably not what the user wants, and what to do.
    pub(super) fn advise(&self, why: &'static str) {
        let mut state = self.lock_state();
        if state.advised.contains(&why) {
            return;
        }
        state.advised.push(why);
        drop(state);
        self.record(|name| Event::Advice { name, why });
    }

    /// Reports that work or a callback failed, panicked or did not return in time.
    pub(super) fn callback_failed(&self, callback: &'static str, why: String) {
        self.record(|name| Event::CallbackFailed { name, callback, why });
    }

    pub(super) fn campaigning(&self) {
        self.lock_state().follows = true;
        self.update(|status| {
            let joins = status.role == Role::Idle;
            if joins {
                self.set_role(status, Role::Unknown);
            }
            joins
        });
    }

    /// The campaigns are over, so the leader is no longer known.
    pub(super) fn idle(&self) {
        self.lock_state().follows = false;
        self.update(|status| {
            let leaves = matches!(status.role, Role::Unknown | Role::Follower);
            if leaves {
                self.set_role(status, Role::Idle);
                set_leader(status, None, self.clock.now());
            }
            leaves
        });
    }

    pub(super) fn paused(&self, paused: bool) {
        let changed = self.update(|status| std::mem::replace(&mut status.is_paused, paused) != paused);
        if changed {
            self.record(|name| Event::Paused { name, paused });
        }
    }

    /// Publishes the last status. Only the first call has an effect, so its reason stands.
    pub(super) fn stopped(&self, reason: StopReason) {
        let change = |status: &mut Status| {
            self.set_role(status, Role::Stopped(reason));
            set_leader(status, None, self.clock.now());
        };
        let first = self.publish(change, |epoch| Transition::Stopped { epoch, reason });
        if first && !self.is_observer {
            self.record(|name| Event::Stopped { name });
        }
    }
}

/// Sets the leader, and since when it has been seen to lead.
pub(super) fn set_leader(status: &mut Status, leader: Option<Arc<LeaderInfo>>, now: Moment) {
    if leader.is_none() {
        (status.leader_since, status.leader_until) = (None, None);
    }
    let same_term =
        |known: &LeaderInfo, new: &LeaderInfo| (&known.owner, known.fencing_token) == (&new.owner, new.fencing_token);
    if let Some(new) = &leader
        && !status.leader.as_ref().is_some_and(|known| same_term(known, new))
    {
        status.leader_since = Some(now);
    }
    status.leader = leader;
}

impl std::fmt::Debug for StatusPublisher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StatusPublisher").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Drop for StatusPublisher {
    fn drop(&mut self) {
        self.status.close();
        if !self.is_observer {
            self.record(|name| Event::Gone { name });
        }
    }
}
