//! Turns the keeper's events for one election into its status, its transitions and telemetry.
//!
//! Each event shows first in the status and the transitions, and then in telemetry. The error, the readiness and the gauges
//! are not set here: they follow from the [`Facts`].

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::facts::{Facts, Participant, SeenRecord};
use super::status_watch::{StatusSource, StatusWatch};
use super::term::TermControl;
use super::transitions::{Reader, TransitionBuffer};
use crate::clock::Clock;
use crate::error::Error;
use crate::lease::{
    Acquired, FailedRequest, LeaseEvent, LeaseObserver, LeaseState, PauseDetector, TableState, Watchdog,
};
use crate::lock::LockClient;
use crate::protocol::{EndReason, Instruction, Moment, ObserveOutcome, ReleaseOutcome, WriteAccess};
use crate::status::{LeaderInfo, Role, Status, StopReason, StoreError, Transition};
use crate::store::{LockRecord, StoredItem};
use crate::telemetry::{Event, Name, Telemetry, Warnings};

/// How many transitions of one election are kept for the slowest reader.
const TRANSITION_BUFFER: usize = 256;
/// How many transitions a [`MergedBuffer`] keeps for the slowest reader.
pub(super) const MERGED_TRANSITION_BUFFER: usize = 4_096;

/// A buffer for the transitions of several elections, each with the name of its election.
pub(super) type MergedBuffer = TransitionBuffer<(Name, Transition)>;

/// Publishes the state of one election, for one elector or observer.
pub(super) struct StatusPublisher {
    name: Name,
    owner: Arc<str>,
    clock: Clock,
    telemetry: Telemetry,
    participant: Participant,
    table_state: Arc<TableState>,
    pauses: Arc<PauseDetector>,
    /// The data that this process advertises at the start of each of its terms.
    advertised: Option<Vec<u8>>,
    /// `None` for observers.
    candidate_name: Option<String>,
    status: Arc<StatusSource>,
    /// Created for the first reader, to save memory: a process may have thousands of electors, most without a reader.
    transitions: OnceLock<TransitionBuffer<Transition>>,
    /// This lock is held while a transition is added to `transitions`, so that a new reader gets that transition
    /// exactly once: either from this field or from the buffer.
    latest_transition: Mutex<Option<Transition>>,
    /// The transitions of all members of an [`ElectorSet`](crate::ElectorSet) or [`Observer`](crate::Observer).
    merged: Option<MergedBuffer>,
    watchdog: Arc<Watchdog>,
    /// This lock is held while the status is written, so that the status shows the latest facts.
    facts: Mutex<Facts>,
    state: Mutex<PublisherState>,
}

/// What the publisher remembers for logs and durations, and to recognise its own leases.
#[derive(Debug, Default)]
struct PublisherState {
    warnings: Warnings,
    /// The advice that has been logged, so that no advice is logged twice.
    logged_advice: Vec<&'static str>,
    /// The latest term of this process, even if that term is over.
    term: Option<TermControl>,
    /// The `acquiredAt` of that term.
    term_acquired_at: Option<Box<str>>,
    /// The `acquiredAt` of the latest claim that was taken back.
    claim_acquired_at: Option<Box<str>>,
    /// Since when this process has known the election to be without a leader.
    no_leader_since: Option<Moment>,
    /// When the latest term ended, which is when its drain began. Cleared when the release is over.
    term_ended_at: Option<Moment>,
}

impl StatusPublisher {
    pub(super) fn for_candidate(
        locks: &LockClient,
        name: Name,
        candidate_name: String,
        advertised: Option<Vec<u8>>,
        merged: Option<MergedBuffer>,
    ) -> Self {
        let mut publisher = Self::new(locks, name, Participant::Candidate, merged);
        publisher.candidate_name = Some(candidate_name);
        publisher.advertised = advertised;

        if publisher.telemetry.has_candidate(&publisher.name) {
            publisher.advise(
                "this lock client has another elector for the same election: clone the first one, or give each client \
                 one",
            );
        }
        publisher.record(|name| Event::Registered { name });
        publisher
    }

    pub(super) fn for_observer(locks: &LockClient, name: Name, merged: MergedBuffer) -> Self {
        Self::new(locks, name, Participant::Observer, Some(merged))
    }

    fn new(locks: &LockClient, name: Name, participant: Participant, merged: Option<MergedBuffer>) -> Self {
        let context = locks.context();
        let clock = context.clock;

        Self {
            name,
            owner: locks.owner().into(),
            clock,
            telemetry: context.telemetry.clone(),
            participant,
            table_state: Arc::clone(&context.table_state),
            pauses: Arc::clone(&context.pauses),
            advertised: None,
            candidate_name: None,
            status: Arc::new(StatusSource::new(Status::new(clock))),
            transitions: OnceLock::new(),
            latest_transition: Mutex::default(),
            merged,
            watchdog: Arc::new(Watchdog::new(clock)),
            facts: Mutex::new(Facts::new(participant)),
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

    /// The latest transition, and a reader of all later ones.
    pub(super) fn transitions_from_latest(&self) -> (Option<Transition>, Reader<Transition>) {
        let latest = self.latest_transition.lock();
        let buffer = self.transitions.get_or_init(|| TransitionBuffer::new(TRANSITION_BUFFER));
        (latest.clone(), buffer.reader())
    }

    /// The latest term of this process, even if that term is over.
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

    /// Applies `change` to the facts and the status, and publishes what follows from the facts. Wakes the watchers if a
    /// value has changed that they can read, and returns whether it has. The status of a stopped elector never changes.
    fn update(&self, change: impl FnOnce(&mut Facts, &mut Status)) -> bool {
        let mut facts = self.facts.lock();
        let before = facts.report().gauges;

        let mut has_recovered = false;
        let has_changed = self.status.write(|status| {
            change(&mut facts, status);
            let error = facts.report().error();
            has_recovered = status.last_error.is_some() && error.is_none();
            status.last_error = error.cloned();
            status.is_paused = facts.is_paused;
        });

        let after = facts.report().gauges;
        if after != before {
            self.record(|name| Event::Gauges { name, before, after });
        }
        drop(facts);

        if has_changed {
            // Wakers are user code, so they run outside of every lock.
            self.status.notify();
        }
        if has_recovered && self.lock_state().warnings.recovered() {
            self.record(|name| Event::Recovered { name });
        }
        has_changed
    }

    /// Like [`update`](Self::update), and also publishes the transition that `transition` makes from the new epoch.
    fn publish(
        &self,
        change: impl FnOnce(&mut Facts, &mut Status),
        transition: impl FnOnce(u64) -> Transition,
    ) -> bool {
        let is_published = self.update(|facts, status| {
            change(facts, status);
            status.epoch += 1;
            // The transition is buffered under the status's write lock, so that streams are in the order of the epochs.
            self.buffer_transition(transition(status.epoch));
        });

        if let Some(merged) = &self.merged {
            merged.notify();
        }
        if let Some(transitions) = self.transitions.get() {
            transitions.notify();
        }
        is_published
    }

    /// Adds a transition to the buffers, without waking their readers.
    fn buffer_transition(&self, transition: Transition) {
        if let Some(merged) = &self.merged {
            merged.push((Name::clone(&self.name), transition.clone()));
        }

        let mut latest = self.latest_transition.lock();
        if let Some(transitions) = self.transitions.get() {
            transitions.push(transition.clone());
        }
        *latest = Some(transition);
    }

    fn set_role(&self, status: &mut Status, role: Role) {
        if status.role != role {
            status.role = role;
            status.since = self.clock.now();
        }
    }

    /// Changes the advertised data in the status, if this process leads.
    pub(super) fn advertise(&self, data: Vec<u8>) {
        let status = self.latest();
        let Some(leader) = &status.leader else { return };
        if leader.advertised.as_ref() == Some(&data) {
            return;
        }

        // R10: the data is copied before the status is locked, so that the keeper never waits for a large copy.
        let fencing_token = leader.fencing_token;
        let new_leader_info = Arc::new(LeaderInfo { advertised: Some(data), ..LeaderInfo::clone(leader) });

        self.update(|_, status| {
            // The term may have ended during the copy.
            let is_same_term = status.leader.as_ref().is_some_and(|leader| leader.fencing_token == fencing_token);
            if status.role == Role::Leader && is_same_term {
                status.leader = Some(new_leader_info);
            }
        });
    }

    /// Logs advice on a use of the elector that works, but is probably a mistake. Each text is logged only once.
    pub(super) fn advise(&self, advice: &'static str) {
        let mut state = self.lock_state();
        if state.logged_advice.contains(&advice) {
            return;
        }
        state.logged_advice.push(advice);
        drop(state);

        self.record(|name| Event::Advice { name, why: advice });
    }

    /// Whether the work of a term has had its whole time to stop. If a pause of the process has taken some of that time,
    /// the work is not to blame, and gets no advice.
    pub(super) fn had_time_to_stop(&self, term: &TermControl) -> bool {
        let was_paused = term.state().cancelled_at().is_some_and(|at| self.pauses.has_paused_since(at));
        !was_paused && !term.was_cancelled_after_hard_deadline()
    }

    /// Reports that work or a callback failed, panicked or did not return in time.
    pub(super) fn callback_failed(&self, callback: &'static str, why: String) {
        self.record(|name| Event::CallbackFailed { name, callback, why });
    }

    /// Records that the keeper is about to follow the record, for a campaign or for an observer.
    pub(super) fn on_campaign_start(&self) {
        self.update(|facts, status| {
            facts.begin_following();
            if status.role == Role::Idle {
                self.set_role(status, Role::Unknown);
            }
        });
    }

    /// Records that the elector has stopped campaigning. A follower then forgets the leader, because it no longer reads
    /// the record.
    pub(super) fn on_campaigns_end(&self) {
        self.update(|facts, status| {
            facts.end_following();
            if is_following_role(status.role) {
                self.set_role(status, Role::Idle);
                set_leader(status, None, self.clock.now());
                *self.latest_transition.lock() = None;
            }
        });
    }

    /// Publishes that the user has paused or resumed this elector.
    pub(super) fn set_paused(&self, is_paused: bool) {
        let has_changed = self.update(|facts, _| facts.is_paused = is_paused);
        if has_changed {
            self.record(|name| Event::Paused { name, paused: is_paused });
        }
    }

    /// The messages of the errors that make this candidate unready. Failing writes do so after `time_limit`.
    pub(super) fn readiness_problems(&self, time_limit: Duration) -> Vec<String> {
        let now = self.clock.now();
        let facts = self.facts.lock();
        let report = facts.report();

        let lasting_failure = report.failing_writes.filter(|(since, _)| now.since(*since) > time_limit);
        let errors = report.errors_needing_action().chain(lasting_failure.map(|(_, error)| error));
        errors.map(|error| error.message.clone()).collect()
    }

    /// Whether this process can't do the leader's work.
    pub(super) fn is_unfit(&self) -> bool {
        self.facts.lock().unfit.is_some()
    }

    /// Publishes the error that makes this process unfit, or with `None` that it is fit. Returns whether the
    /// process has changed from fit to unfit, or back.
    pub(super) fn set_unfit(&self, error: Option<&Error>) -> bool {
        let mut has_changed = false;
        self.update(|facts, _| {
            has_changed = facts.unfit.is_some() != error.is_some();
            facts.unfit = error.map(StoreError::of);
        });

        if let Some(error) = error {
            self.record_failure(error, None);
        }
        has_changed
    }

    /// Publishes the last status, whose role is `Stopped`. Only the first call has an effect, so the first reason
    /// stays.
    pub(super) fn publish_stop(&self, reason: StopReason) {
        let change = |facts: &mut Facts, status: &mut Status| {
            facts.stop();
            self.set_role(status, Role::Stopped(reason));
            set_leader(status, None, self.clock.now());
        };
        let is_first_stop = self.publish(change, |epoch| Transition::Stopped { epoch, reason });

        if is_first_stop && self.participant == Participant::Candidate {
            self.record(|name| Event::Stopped { name });
        }
    }
}

/// Whether a process in this role learns of the leader by reading the record.
fn is_following_role(role: Role) -> bool {
    matches!(role, Role::Unknown | Role::Follower)
}

/// Sets the leader. If its term is new to this process, `now` becomes the time at which that term was first seen.
fn set_leader(status: &mut Status, leader: Option<Arc<LeaderInfo>>, now: Moment) {
    match (&status.leader, &leader) {
        (_, None) => {
            status.leader_since = None;
            status.leader_until = None;
        }
        (Some(known), Some(new)) if known.owner == new.owner && known.fencing_token == new.fencing_token => {}
        (_, Some(_)) => status.leader_since = Some(now),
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
        self.update(|facts, _| facts.stop());
        self.status.close();
        if self.participant == Participant::Candidate {
            self.record(|name| Event::Gone { name });
        }
    }
}

/// At most this many characters of a text from a record are logged, because the record's writer can make it any length.
const MAX_LOGGED_CHARS: usize = 200;

impl LeaseObserver for StatusPublisher {
    /// Runs on the keeper's thread, so nothing here may block (R10).
    fn on_event(&self, event: LeaseEvent<'_>) {
        match event {
            // Requests to the store.
            LeaseEvent::StoreResponded { .. } => self.on_store_response(&event),
            LeaseEvent::Failed { error, request } => {
                self.record_watchdog_age();
                self.note(&event);
                self.record_failure(error, Some(request));
            }
            LeaseEvent::ForcedRead => self.record(|name| Event::ForcedRead { name }),
            LeaseEvent::Ambiguous { resolved } => self.record(|name| Event::Ambiguous { name, resolved }),

            // The record, as a follower reads it.
            LeaseEvent::Observed { found, outcome, held_until } => self.on_record_observed(found, outcome, held_until),
            LeaseEvent::Expired => self.on_leader_observed(None),

            // Claims.
            LeaseEvent::Obstacle(None) | LeaseEvent::MayClaim(None) => self.note(&event),
            LeaseEvent::Obstacle(Some(error))
            | LeaseEvent::MayClaim(Some(error))
            | LeaseEvent::ClaimPrevented(error) => {
                self.note(&event);
                self.record_failure(error, None);
            }
            LeaseEvent::Claimed { outcome } => {
                self.note(&event);
                self.record(|name| Event::Claimed { name, outcome });
            }
            LeaseEvent::TakingBack { acquired_at } => self.lock_state().claim_acquired_at = Some(acquired_at.into()),

            // The history of the election.
            LeaseEvent::TermNotRecorded { error } => {
                let why = error.to_string();
                self.record(|name| Event::TermNotRecorded { name, why });
            }

            // A term of this process.
            LeaseEvent::Acquired(acquired) => self.on_elected(acquired),
            LeaseEvent::Renewed { took, margin } => self.record(|name| Event::Renewed { name, took, margin }),
            LeaseEvent::Asked { request } => {
                if let Some(term) = self.term()
                    && !request.at_once
                {
                    term.set_handed_off();
                }
                self.record_instruction("step_down", Some(request));
            }
            // The keeper fires the cancellation token right after this event, so the write must not block (R10). The
            // write comes first, so that the tasks which the cancellation wakes find the end reason in the status.
            LeaseEvent::Ending { reason } => self.status.write_without_waiting(|status| self.set_ended(status, reason)),
            LeaseEvent::Ended { state, reason } => self.on_term_ended(state, reason),
            LeaseEvent::ValidityEnded => _ = self.update(|_, status| status.was_leader = false),
            LeaseEvent::Aborting => self.record(|name| Event::Aborting { name }),
            LeaseEvent::Released { outcome } => self.on_released(outcome),

            // The last event of the keeper's task.
            LeaseEvent::ShutDown => self.publish_stop(StopReason::ShutDown),
            LeaseEvent::TaskFailed => {
                // Only an observer stops here. A candidate's campaign gets an error, and is repeated if the keeper
                // still runs.
                if self.participant == Participant::Observer {
                    self.publish_stop(StopReason::KeeperFailed);
                }
            }
        }
    }

    fn write_access(&self) -> WriteAccess {
        self.facts.lock().write_access()
    }
}

impl StatusPublisher {
    fn note(&self, event: &LeaseEvent<'_>) {
        self.update(|facts, _| facts.note(event, || self.clock.now()));
    }

    fn on_store_response(&self, event: &LeaseEvent<'_>) {
        self.record_watchdog_age();

        let now = self.clock.now();
        let table_error = self.table_state.obstacle();
        self.update(|facts, status| {
            facts.note(event, || now);
            facts.table_error = table_error.as_ref().map(StoreError::of);
            status.contact = Some(now);
        });

        if let Some(error) = &table_error {
            self.record_failure(error, None);
        }
    }

    /// Counts an error, and logs it at a limited rate.
    fn record_failure(&self, error: &Error, failed_request: Option<FailedRequest>) {
        let kind = error.kind();
        let why = error.to_string();
        let is_renewal = failed_request == Some(FailedRequest::Heartbeat);
        let contact = self.telemetry.contact();
        let level = self.lock_state().warnings.failed(error, contact, self.clock.now());
        self.record(|name| Event::Failed { name, kind, why, renewal: is_renewal, level });
    }

    /// Sends the watchdog's age to telemetry. Called at every response and failed request, because those come
    /// regularly.
    fn record_watchdog_age(&self) {
        if let Some(age) = self.watchdog.age() {
            self.record(|name| Event::Watchdog { name, age });
        }
    }

    /// Publishes the operator's pause and the leader that a read of the record has shown.
    fn on_record_observed(&self, found: &StoredItem, outcome: ObserveOutcome, held_until: Option<Moment>) {
        let record = match found {
            StoredItem::Record(record) => Some(&**record),
            StoredItem::Absent | StoredItem::Malformed(_) => None,
        };
        if let Some(record) = record {
            self.on_pause_observed(record.pause());
            self.warn_of_force_release(record);
        }
        if let ObserveOutcome::TokenRegressed { floor, found } = outcome {
            self.record(|name| Event::TokenRegressed { name, floor, found });
        }

        let record_of_another = record.filter(|record| !self.is_own_lease(record));
        let other_lease = record_of_another.zip(held_until).filter(|(_, until)| *until > self.clock.now());
        self.update(|facts, status| {
            facts.note_record(SeenRecord {
                is_paused: record.is_some_and(|record| record.pause().is_some()),
                has_other_leader: other_lease.is_some(),
                was_written_by_another: outcome == ObserveOutcome::Changed && record_of_another.is_some(),
            });

            let leader_until = other_lease.map(|(_, until)| until);
            if status.role == Role::Follower && status.leader_until != leader_until {
                status.has_seen_lease_change = true;
            }
            if is_following_role(status.role) {
                status.leader_until = leader_until;
            }
        });
        self.on_leader_observed(other_lease.map(|(record, _)| Arc::new(leader_in(record))));
    }

    /// Whether `record` shows a lease of this elector. If the release has failed, the record does so for one more lease,
    /// although this process no longer leads. The owner's name is no proof, because replicas may share it.
    fn is_own_lease(&self, record: &LockRecord) -> bool {
        if record.owner() != &*self.owner || record.candidate_name() != self.candidate_name.as_deref() {
            return false;
        }
        let Some(acquired_at) = record.acquired_at() else { return false };

        let state = self.lock_state();
        [&state.term_acquired_at, &state.claim_acquired_at].into_iter().flatten().any(|own| **own == *acquired_at)
    }

    /// Logs a warning if the term that this process has followed was released by force.
    ///
    /// A leader that can't reach the table never learns of a forced release, so only its followers can log why two
    /// terms overlap. The status forgets the leader after this read, so the warning comes once.
    fn warn_of_force_release(&self, record: &LockRecord) {
        if !record.is_force_released() {
            return;
        }

        let has_followed_term = {
            let status = self.latest();
            let followed_fencing_token = status.leader.as_ref().and_then(|leader| leader.fencing_token);
            status.role == Role::Follower && followed_fencing_token == record.fencing_token()
        };
        if has_followed_term {
            self.record(|name| Event::ForceReleased { name, leader: truncate_for_log(record.owner()) });
        }
    }

    /// Publishes that an operator has paused or resumed the whole election, if `pause` differs from the status.
    fn on_pause_observed(&self, pause: Option<&Instruction>) {
        let previous_pause = self.latest().election_pause.clone();
        if previous_pause.as_deref() == pause {
            return;
        }

        self.update(|_, status| status.election_pause = pause.cloned().map(Arc::new));
        match pause {
            Some(_) => self.record_instruction("pause", pause),
            None => self.record_instruction("resume", previous_pause.as_deref()),
        }
    }

    /// Logs an operator's instruction, with who gave it and why.
    fn record_instruction(&self, what: &'static str, instruction: Option<&Instruction>) {
        let by = instruction.map(|instruction| truncate_for_log(&instruction.by));
        let reason = instruction.and_then(|instruction| instruction.reason.as_deref().map(truncate_for_log));
        self.record(|name| Event::Instructed { name, what, by, reason });
    }

    /// Publishes `LeaderChanged` if `leader` differs from the status, or is the first observation of this campaign.
    fn on_leader_observed(&self, leader: Option<Arc<LeaderInfo>>) {
        let status = self.latest();
        let role = status.role;
        let has_changed = status.leader != leader || role == Role::Unknown;
        drop(status);

        // Only a follower takes the leader from the record. While this process leads, it only reads its own writes.
        if !has_changed || !is_following_role(role) {
            return;
        }

        if leader.is_some() {
            self.record_no_leader_time();
        } else {
            self.lock_state().no_leader_since.get_or_insert(self.clock.now());
        }

        let change = |_: &mut Facts, status: &mut Status| {
            self.set_role(status, Role::Follower);
            set_leader(status, leader.clone(), self.clock.now());
        };
        self.publish(change, |epoch| Transition::LeaderChanged { epoch, leader: leader.clone() });

        let owner = leader.as_ref().map(|leader| truncate_for_log(&leader.owner));
        self.record(|name| Event::LeaderChanged { name, leader: owner });
    }

    /// Records how long the election had no leader. Called when the election has a leader again.
    fn record_no_leader_time(&self) {
        let no_leader_since = self.lock_state().no_leader_since.take();
        if let Some(since) = no_leader_since
            && self.participant == Participant::Candidate
        {
            let time = self.clock.now().since(since);
            self.record(|name| Event::Leaderless { name, time });
        }
    }

    fn on_elected(&self, acquired: &Acquired<'_>) {
        let lease = acquired.state;
        let fencing_token = lease.fencing_token();

        // The term is stored before the status changes, so that a caller who sees this process lead can use or end the
        // term.
        self.lock_state().term = Some(TermControl::new(acquired));
        self.lock_state().term_acquired_at = Some(acquired.acquired_at.into());

        // R15: a paused record can't be claimed, so the election is not paused. This publisher may have missed the
        // resume, if another task of this client has read it.
        self.on_pause_observed(None);
        self.record_no_leader_time();

        let leader = Arc::new(LeaderInfo {
            owner: self.owner.to_string(),
            candidate_name: self.candidate_name.clone(),
            advertised: self.advertised.clone(),
            fencing_token: Some(fencing_token),
            acquired_at: Some(acquired.acquired_at.to_owned()),
        });
        let change = |facts: &mut Facts, status: &mut Status| {
            facts.begin_term();
            self.set_role(status, Role::Leader);
            status.term = Some(Arc::clone(lease));
            status.was_leader = true;
            status.leader_since = Some(self.clock.now());
            status.leader_until = None;
            status.leader = Some(leader);
        };
        self.publish(change, |epoch| Transition::Elected { epoch, fencing_token });
        self.record(|name| Event::Elected { name, owner: Arc::clone(&self.owner), token: fencing_token });
    }

    /// Writes a term's end reason into the status. After a forced end, this process becomes a follower immediately.
    /// After a voluntary end, it keeps the role of leader until the release is over.
    fn set_ended(&self, status: &mut Status, reason: EndReason) {
        status.last_end = Some(reason);
        if reason.is_forced() {
            status.was_leader = false;
            self.set_role(status, Role::Follower);
            set_leader(status, None, self.clock.now());
        }
    }

    fn on_term_ended(&self, lease: &LeaseState, reason: EndReason) {
        if let Some(term) = self.term() {
            term.drop_kept_lock();
        }

        let change = |facts: &mut Facts, status: &mut Status| {
            facts.end_term(reason);
            self.set_ended(status, reason);
        };
        self.publish(change, |epoch| Transition::Demoted { epoch, reason });

        let mut state = self.lock_state();
        state.term_ended_at = Some(self.clock.now());
        if reason.is_forced() {
            state.no_leader_since.get_or_insert(self.clock.now());
        }
        drop(state);

        self.record(|name| Event::Ended { name, reason, length: lease.held_for() });
    }

    fn on_released(&self, outcome: ReleaseOutcome) {
        if outcome == ReleaseOutcome::Expired
            && let Some(term) = self.term()
            && self.had_time_to_stop(&term)
        {
            self.advise(if term.state().is_within_hard_limit() {
                "something still held a Leadership, a view of it or a guard at the drain deadline, so no release was \
                 written: drop them when cancelled() fires, or use abort_on_drain_timeout(true)"
            } else {
                "something still held a Leadership, a view of it or a guard when the lost lease ran out, so no release \
                 was written: drop them when cancelled() fires"
            });
        }

        // After a voluntary end, this process has remained the leader until now.
        let was_leader = self.latest().role == Role::Leader;
        if was_leader {
            self.lock_state().no_leader_since.get_or_insert(self.clock.now());
        }

        let change = |facts: &mut Facts, status: &mut Status| {
            facts.end_release();
            self.set_role(status, if facts.is_following() { Role::Follower } else { Role::Idle });
            status.last_release = Some(outcome);
            set_leader(status, None, self.clock.now());
            status.term = None;
        };
        self.publish(change, |epoch| Transition::Released { epoch, outcome });

        let term_ended_at = self.lock_state().term_ended_at.take();
        let drain = term_ended_at.map_or(Duration::ZERO, |at| self.clock.now().since(at));
        self.record(|name| Event::Released { name, outcome, drain });
        self.record(|name| Event::Follower { name });
    }
}

/// The leader that a held record names.
fn leader_in(record: &LockRecord) -> LeaderInfo {
    LeaderInfo {
        owner: record.owner().to_owned(),
        candidate_name: record.candidate_name().map(str::to_owned),
        advertised: record.data().map(<[u8]>::to_vec),
        fencing_token: record.fencing_token(),
        acquired_at: record.acquired_at().map(str::to_owned),
    }
}

fn truncate_for_log(text: &str) -> String {
    text.chars().take(MAX_LOGGED_CHARS).collect()
}
