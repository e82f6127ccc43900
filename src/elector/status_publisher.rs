//! What is known of an election, published as status, transitions and telemetry.
//!
//! The events of its lease feed it. Each shows first in the status and its transitions, then in telemetry.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::status_watch::{StatusSource, StatusWatch};
use super::term::TermControl;
use super::transitions::{Reader, TransitionBuffer};
use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::lease::{
    Acquired, FailedRequest, LeaseEvent, LeaseObserver, LeaseState, PauseDetector, TableState, Watchdog, WriteFailures,
};
use crate::lock::LockClient;
use crate::protocol::{EndReason, Instruction, Moment, ObserveOutcome, ReleaseOutcome};
use crate::status::{LeaderInfo, Role, Status, StopReason, StoreError, Transition};
use crate::store::{LockRecord, StoredItem};
use crate::telemetry::{Event, Name, Telemetry, Warnings};

/// How many transitions of one election are kept for the slowest reader, and how many of several elections together.
const TRANSITION_BUFFER: usize = 256;
pub(super) const MERGED_TRANSITION_BUFFER: usize = 4_096;

/// Where the transitions of several elections go, each with the name of its election.
pub(super) type MergedSender = TransitionBuffer<(Name, Transition)>;

pub(super) struct StatusPublisher {
    name: Name,
    owner: Arc<str>,
    clock: Clock,
    telemetry: Telemetry,
    /// Of an observer, which has no part in the election, and so none in its metrics.
    is_observer: bool,
    table_state: Arc<TableState>,
    pauses: Arc<PauseDetector>,
    /// What this process advertises when a term of it begins.
    advertised: Option<Vec<u8>>,
    /// `None` for observers.
    candidate_name: Option<String>,
    status: Arc<StatusSource>,
    /// Created for the first reader, since most of thousands of electors have none.
    transitions: OnceLock<TransitionBuffer<Transition>>,
    /// Locked while a transition is added to the buffer, so that a new reader gets it either from here or from there.
    latest_transition: Mutex<Option<Transition>>,
    /// The transitions of all members of an [`ElectorSet`](crate::ElectorSet) or [`Observer`](crate::Observer).
    merged: Option<MergedSender>,
    watchdog: Arc<Watchdog>,
    state: Mutex<PublisherState>,
}

/// What the status does not show.
#[derive(Debug, Default)]
struct PublisherState {
    /// A campaign goes on, so the leader is known.
    follows: bool,
    /// The last claim failed, and no leader has been seen since.
    claims_fail: bool,
    write_failures: WriteFailures,
    /// The store denies claims to this process.
    may_not_claim: bool,
    /// The latest request has shown that an operator has paused the election.
    is_pause_confirmed: bool,
    /// Why this process stands aside.
    unfit: Option<String>,
    warnings: Warnings,
    /// The advice that was given: each is given once.
    advised: Vec<&'static str>,
    /// The latest term, also when it is over.
    term: Option<TermControl>,
    no_leader_since: Option<Moment>,
    ended_at: Option<Moment>,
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
            pauses: Arc::clone(&context.pauses),
            advertised: None,
            candidate_name: None,
            status: Arc::new(StatusSource::new(Status::new(clock))),
            transitions: OnceLock::new(),
            latest_transition: Mutex::default(),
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

    /// The latest transition, and a reader of all later ones.
    pub(super) fn transitions_from_latest(&self) -> (Option<Transition>, Reader<Transition>) {
        let latest = self.latest_transition.lock();
        (latest.clone(), self.transitions())
    }

    /// The latest term of this process, also when it is over.
    pub(super) fn term(&self) -> Option<TermControl> {
        self.lock_state().term.clone()
    }

    pub(super) fn watchdog(&self) -> &Arc<Watchdog> {
        &self.watchdog
    }

    fn lock_state(&self) -> MutexGuard<'_, PublisherState> {
        self.state.lock()
    }

    /// Sends an event of this election to telemetry.
    fn record(&self, event: impl FnOnce(Name) -> Event) {
        self.telemetry.send(event(Name::clone(&self.name)));
    }

    /// Changes the status, and wakes its watchers if `change` returns `true`. Returns the same.
    fn update(&self, change: impl FnOnce(&mut Status) -> bool) -> bool {
        let is_news = self.status.write(change);
        if is_news {
            // Wakers are user code: they run last, and outside of every lock.
            self.status.notify();
        }
        is_news
    }

    /// Changes the status, and publishes the transition that reports it. Once the elector has stopped, does nothing and
    /// returns `false`.
    fn publish(&self, change: impl FnOnce(&mut Status), transition: impl FnOnce(u64) -> Transition) -> bool {
        let published = self.status.write(|status| {
            change(status);
            status.epoch += 1;
            let transition = transition(status.epoch);
            // Added while the status is locked, so that streams have the order of the epochs.
            if let Some(merged) = &self.merged {
                merged.push((Name::clone(&self.name), transition.clone()));
            }
            let mut latest = self.latest_transition.lock();
            if let Some(transitions) = self.transitions.get() {
                transitions.push(transition.clone());
            }
            *latest = Some(transition);
            true
        });
        if published {
            self.status.notify();
            self.merged.iter().for_each(TransitionBuffer::notify);
            self.transitions.get().into_iter().for_each(TransitionBuffer::notify);
        }
        published
    }

    fn set_role(&self, status: &mut Status, role: Role) {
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

    /// Whether the work of a term has had its whole time to stop. If a pause of the process has taken some of that time,
    /// the work is not to blame, and gets no advice.
    pub(super) fn had_time_to_stop(&self, term: &TermControl) -> bool {
        let was_paused = term.state().cancelled_at().is_some_and(|at| self.pauses.has_paused_since(at));
        !was_paused && !term.left_no_time()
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
        self.set_pause_confirmed(false);
        self.update(|status| {
            let leaves = matches!(status.role, Role::Unknown | Role::Follower);
            if leaves {
                self.set_role(status, Role::Idle);
                set_leader(status, None, self.clock.now());
                *self.latest_transition.lock() = None;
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

    /// For how long the store has failed each write of this process.
    pub(super) fn writes_failing_for(&self) -> Option<Duration> {
        self.lock_state().write_failures.since().map(|since| self.clock.now().since(since))
    }

    /// Why this process can't do the leader's work.
    pub(super) fn unfit(&self) -> Option<String> {
        self.lock_state().unfit.clone()
    }

    /// Reports the result of a check. Returns whether this process has become unfit, or fit again.
    pub(super) fn set_unfit(&self, why: Option<&Error>) -> bool {
        let before = std::mem::replace(&mut self.lock_state().unfit, why.map(Error::to_string));
        let may_not_claim = self.lock_state().may_not_claim;
        match (why, &before) {
            (Some(error), _) => self.store_failed(error, false),
            // The error stays until claims are allowed too.
            (None, Some(_)) if may_not_claim => {}
            (None, Some(before)) => {
                self.update(|status| status.last_error.take_if(|error| error.message == *before).is_some());
                self.record_recovery();
            }
            (None, None) => {}
        }
        why.is_some() != before.is_some()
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
fn set_leader(status: &mut Status, leader: Option<Arc<LeaderInfo>>, now: Moment) {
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

/// At most this much of a text from a record is logged, since the writer of the record chooses its length.
const MAX_LOGGED: usize = 200;

impl LeaseObserver for StatusPublisher {
    /// Runs on the keeper's thread, so nothing here may block (R10).
    fn on_event(&self, event: LeaseEvent<'_>) {
        // The end of a term takes no lock (R10), and a renewal follows the answer to its write.
        if !matches!(event, LeaseEvent::Ending { .. } | LeaseEvent::Renewed { .. }) {
            self.lock_state().write_failures.note(&event, || self.clock.now());
        }
        match event {
            // Requests to the store.
            LeaseEvent::StoreAnswered { has_written } => {
                self.record_watchdog_age();
                self.store_answered(has_written);
            }
            LeaseEvent::Failed { error, request } => {
                self.record_watchdog_age();
                self.set_pause_confirmed(false);
                // The writes of another leader show nothing about the policy of this process.
                let is_write = matches!(request, FailedRequest::Heartbeat | FailedRequest::ClaimOrRelease);
                self.lock_state().may_not_claim |= is_write && error.kind() == ErrorKind::AccessDenied;
                self.store_failed(error, request == FailedRequest::Heartbeat);
            }
            LeaseEvent::ForcedRead => self.record(|name| Event::ForcedRead { name }),
            LeaseEvent::Ambiguous { resolved } => self.record(|name| Event::Ambiguous { name, resolved }),

            // The record, as a follower reads it.
            LeaseEvent::Observed { found, outcome, held_until } => self.observed(found, outcome, held_until),
            LeaseEvent::Expired => self.leader_observed(None),
            LeaseEvent::Obstacle(Some(error)) => self.store_failed(error, false),
            LeaseEvent::Obstacle(None) => {
                // The error of an unfit process is about another record.
                let is_fit = self.lock_state().unfit.is_none();
                self.update(|status| status.last_error.take_if(|error| is_fit && is_obstacle(error)).is_some());
            }

            // Claims.
            LeaseEvent::MayClaim(denied) => {
                self.lock_state().may_not_claim = denied.is_some();
                if let Some(error) = denied {
                    self.store_failed(error, false);
                }
            }
            LeaseEvent::Claimed { outcome } => {
                self.lock_state().claims_fail = outcome == "failed";
                self.record(|name| Event::Claimed { name, outcome });
            }

            LeaseEvent::TermNotRecorded { error } => {
                let why = error.to_string();
                self.record(|name| Event::TermNotRecorded { name, why });
            }

            // A term of this process.
            LeaseEvent::Acquired(acquired) => self.elected(acquired),
            LeaseEvent::Renewed { took, margin } => self.record(|name| Event::Renewed { name, took, margin }),
            LeaseEvent::Asked { request } => {
                if let Some(term) = self.term().filter(|_| !request.at_once) {
                    term.set_handed_off();
                }
                self.instructed("step_down", Some(request));
            }
            // R10: the token fires next, and waits for this. The tasks that it wakes find the reason in the status.
            LeaseEvent::Ending { reason } => self.status.write_without_waiting(|status| self.set_ended(status, reason)),
            LeaseEvent::Ended { state, reason } => self.ended(state, reason),
            LeaseEvent::Aborting => self.record(|name| Event::Aborting { name }),
            LeaseEvent::Released { outcome } => self.released(outcome),

            // The end of all events.
            LeaseEvent::ShutDown => self.stopped(StopReason::ShutDown),
            LeaseEvent::TaskFailed => {
                // A candidate gets an error where it campaigns, and goes on if the keeper does.
                if self.is_observer {
                    self.stopped(StopReason::KeeperFailed);
                }
            }
        }
    }
}

impl StatusPublisher {
    fn store_answered(&self, has_written: bool) {
        let now = self.clock.now();
        if let Some(incompatible) = self.table_state.obstacle() {
            // The store answers, but the table can't be used. Leaders report that, too.
            self.update(|status| {
                status.contact = Some(now);
                false
            });
            return self.store_failed(&incompatible, false);
        }
        // Claims are rare, so a successful read must not hide that they fail: without an error a candidate seems able
        // to lead.
        let claims_fail = {
            let mut state = self.lock_state();
            state.may_not_claim &= !has_written;
            state.claims_fail || state.may_not_claim || state.unfit.is_some() || state.write_failures.since().is_some()
        };
        // An answer wakes no watcher, unless it ends an error.
        let recovered = self.update(|status| {
            status.contact = Some(now);
            status.last_error.take_if(|error| !claims_fail && !is_obstacle(error)).is_some()
        });
        if recovered {
            self.record_recovery();
        }
    }

    fn store_failed(&self, error: &Error, renewal: bool) {
        let (kind, why) = (error.kind(), error.to_string());
        self.update(|status| {
            let is_news = status.last_error.as_ref().is_none_or(|last_error| last_error.kind != kind);
            status.last_error = Some(StoreError { kind, message: why.clone() });
            is_news
        });
        let first = self.lock_state().warnings.failed(kind, self.clock.now());
        self.record(|name| Event::Failed { name, kind, why, renewal, first });
    }

    /// Reports the end of an error, if the error was reported.
    fn record_recovery(&self) {
        if self.lock_state().warnings.recovered() {
            self.record(|name| Event::Recovered { name });
        }
    }

    /// Called with every answer of the store and every failure, since those come regularly.
    fn record_watchdog_age(&self) {
        if let Some(age) = self.watchdog.age() {
            self.record(|name| Event::Watchdog { name, age });
        }
    }

    fn observed(&self, found: &StoredItem, outcome: ObserveOutcome, held_until: Option<Moment>) {
        let held_until = held_until.filter(|until| *until > self.clock.now());
        self.set_pause_confirmed(matches!(found, StoredItem::Record(record) if record.pause().is_some()));
        if let StoredItem::Record(record) = found {
            self.pause_observed(record.pause());
            self.warn_of_force_release(record);
            // The last heartbeat of this process is news to its next read too, although it came before the failures.
            let is_by_another = record.owner() != &*self.owner || record.pause().is_some();
            if outcome == ObserveOutcome::Changed && is_by_another {
                self.lock_state().write_failures.end();
            }
        }
        let leader = match found {
            StoredItem::Record(record) if held_until.is_some() => Some(Arc::new(LeaderInfo {
                owner: record.owner().to_owned(),
                candidate_name: record.candidate_name().map(str::to_owned),
                advertised: record.data().map(<[u8]>::to_vec),
                #[allow(deprecated, reason = "a former field is kept equal")]
                data: record.data().map(<[u8]>::to_vec),
                fencing_token: record.fencing_token(),
                acquired_at: record.acquired_at().map(str::to_owned),
            })),
            StoredItem::Record(_) | StoredItem::Absent | StoredItem::Malformed(_) => None,
        };
        if let ObserveOutcome::TokenRegressed { floor, found } = outcome {
            self.record(|name| Event::TokenRegressed { name, floor, found });
        }
        // A heartbeat of the leader wakes no watcher.
        self.update(|status| {
            status.leader_until = held_until.filter(|_| matches!(status.role, Role::Unknown | Role::Follower));
            false
        });
        self.leader_observed(leader);
    }

    /// A leader that can't reach the table never learns of a forced release, so only its followers can log why two
    /// terms overlap. The status forgets the leader after this read, so the warning comes once.
    fn warn_of_force_release(&self, record: &LockRecord) {
        if !record.is_force_released() {
            return;
        }

        let has_followed_term = {
            let status = self.latest();
            let followed_token = status.leader.as_ref().and_then(|leader| leader.fencing_token);
            status.role == Role::Follower && followed_token == record.fencing_token()
        };
        if has_followed_term {
            self.record(|name| Event::ForceReleased { name, leader: shortened(record.owner()) });
        }
    }

    /// An operator has paused or resumed the whole election.
    fn pause_observed(&self, pause: Option<&Instruction>) {
        let before = self.latest().election_pause.clone();
        if before.as_deref() == pause {
            return;
        }

        self.update(|status| {
            status.election_pause = pause.cloned().map(Arc::new);
            true
        });
        match pause {
            Some(_) => self.instructed("pause", pause),
            None => self.instructed("resume", before.as_deref()),
        }
    }

    /// Feeds the gauge that keeps alerts quiet during an operator's pause. Unlike the status, the gauge forgets a pause
    /// when this process stops reading the record, because the operator may have resumed the election since.
    fn set_pause_confirmed(&self, is_in_record: bool) {
        let mut state = self.lock_state();
        let was_confirmed = state.is_pause_confirmed;
        // The response to a read can arrive after the last campaign, and then no later read would show the resume.
        let is_confirmed = is_in_record && state.follows;
        state.is_pause_confirmed = is_confirmed;
        drop(state);

        if was_confirmed != is_confirmed && !self.is_observer {
            self.record(|name| Event::OperatorPause { name, is_confirmed });
        }
    }

    fn instructed(&self, what: &'static str, instruction: Option<&Instruction>) {
        let by = instruction.map(|instruction| shortened(&instruction.by));
        let reason = instruction.and_then(|instruction| instruction.reason.as_deref().map(shortened));
        self.record(|name| Event::Instructed { name, what, by, reason });
    }

    fn leader_observed(&self, leader: Option<Arc<LeaderInfo>>) {
        let (changed, role) = {
            let status = self.latest();
            (status.leader != leader || status.role == Role::Unknown, status.role)
        };
        // While this process leads, it only reads its own writes.
        if !changed || !matches!(role, Role::Unknown | Role::Follower) {
            return;
        }
        if leader.is_some() {
            self.lock_state().claims_fail = false;
            self.record_no_leader_time();
        } else {
            self.lock_state().no_leader_since.get_or_insert(self.clock.now());
        }
        let change = |status: &mut Status| {
            self.set_role(status, Role::Follower);
            set_leader(status, leader.clone(), self.clock.now());
        };
        self.publish(change, |epoch| Transition::LeaderChanged { epoch, leader: leader.clone() });
        let owner = leader.as_ref().map(|leader| shortened(&leader.owner));
        self.record(|name| Event::LeaderChanged { name, leader: owner });
    }

    /// Records how long the election had no leader, once it has one again.
    fn record_no_leader_time(&self) {
        let since = self.lock_state().no_leader_since.take();
        if let Some(since) = since.filter(|_| !self.is_observer) {
            let time = self.clock.now().since(since);
            self.record(|name| Event::Leaderless { name, time });
        }
    }

    fn elected(&self, acquired: &Acquired<'_>) {
        let (lease, token) = (acquired.state, acquired.state.token());
        // First of all: a caller that sees this process lead can use the term, and end it.
        self.lock_state().term = Some(TermControl::new(acquired));
        // R15: nobody claims a paused record. Another task of this client may have read that it was resumed.
        self.pause_observed(None);
        self.set_pause_confirmed(false);
        self.record_no_leader_time();
        let leader = Arc::new(LeaderInfo {
            owner: self.owner.to_string(),
            candidate_name: self.candidate_name.clone(),
            advertised: self.advertised.clone(),
            #[allow(deprecated, reason = "a former field is kept equal")]
            data: self.advertised.clone(),
            fencing_token: Some(token),
            acquired_at: Some(acquired.acquired_at.to_owned()),
        });
        let change = |status: &mut Status| {
            self.set_role(status, Role::Leader);
            status.term = Some(Arc::clone(lease));
            status.last_error = None;
            (status.leader_since, status.leader_until) = (Some(self.clock.now()), None);
            status.leader = Some(leader);
        };
        self.publish(change, |epoch| Transition::Elected { epoch, fencing_token: token });
        self.record(|name| Event::Elected { name, owner: Arc::clone(&self.owner), token });
        self.lock_state().may_not_claim = false;
        self.record_recovery();
    }

    /// A forced end demotes at once, a voluntary one when its release is over.
    fn set_ended(&self, status: &mut Status, reason: EndReason) {
        status.last_end = Some(reason);
        if reason.is_forced() {
            self.set_role(status, Role::Follower);
            set_leader(status, None, self.clock.now());
        }
    }

    fn ended(&self, lease: &LeaseState, reason: EndReason) {
        if let Some(term) = self.term() {
            term.drop_kept();
        }
        self.publish(|status| self.set_ended(status, reason), |epoch| Transition::Demoted { epoch, reason });
        {
            let mut state = self.lock_state();
            state.ended_at = Some(self.clock.now());
            state.no_leader_since.get_or_insert(self.clock.now());
        }
        self.record(|name| Event::Ended { name, reason, length: lease.held_for() });
    }

    fn released(&self, outcome: ReleaseOutcome) {
        if outcome == ReleaseOutcome::Expired && self.term().is_some_and(|term| self.had_time_to_stop(&term)) {
            self.advise(
                "something still held a Leadership, a view of it or a guard at the drain deadline, so no release was \
                 written: drop them when cancelled() fires, or use abort_on_drain_timeout(true)",
            );
        }
        let role = if self.lock_state().follows { Role::Follower } else { Role::Idle };
        let change = |status: &mut Status| {
            self.set_role(status, role);
            status.last_release = Some(outcome);
            set_leader(status, None, self.clock.now());
            status.term = None;
        };
        self.publish(change, |epoch| Transition::Released { epoch, outcome });
        let ended_at = self.lock_state().ended_at.take();
        let drain = ended_at.map_or(Duration::ZERO, |at| self.clock.now().since(at));
        self.record(|name| Event::Released { name, outcome, drain });
        self.record(|name| Event::Follower { name });
    }
}

/// Whether an error is about the record rather than the store, so that an answer alone does not end it.
fn is_obstacle(error: &StoreError) -> bool {
    matches!(error.kind, ErrorKind::MalformedRecord | ErrorKind::NewerFormat | ErrorKind::FencingUnavailable)
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_LOGGED).collect()
}
