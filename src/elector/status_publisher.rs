//! Turns the keeper's events for one election into its status, its transitions and telemetry.
//!
//! Each event shows first in the status and the transitions, and then in telemetry.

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
    /// Whether this publisher belongs to an observer. An observer is no candidate, so the election's metrics leave it
    /// out.
    is_observer: bool,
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
    state: Mutex<PublisherState>,
}

/// The publisher's mutable state that is not part of the [`Status`].
#[derive(Debug, Default)]
struct PublisherState {
    /// Whether the elector is campaigning or running terms, so that the keeper keeps following the record.
    is_following: bool,
    /// Whether the last claim failed, and no leader has been seen since.
    has_claim_failed: bool,
    write_failures: WriteFailures,
    /// Whether the store denies this process the permission to claim.
    is_claim_denied: bool,
    /// Whether the latest request has shown that an operator has paused the election.
    is_pause_confirmed: bool,
    /// Why this process can't do the leader's work. `None` unless it is unfit.
    unfit_reason: Option<String>,
    warnings: Warnings,
    /// The advice that has been logged, so that no advice is logged twice.
    logged_advice: Vec<&'static str>,
    /// The latest term of this process, even if that term is over.
    term: Option<TermControl>,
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
        let mut publisher = Self::new(locks, name, merged);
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
        let mut publisher = Self::new(locks, name, Some(merged));
        publisher.is_observer = true;
        publisher
    }

    fn new(locks: &LockClient, name: Name, merged: Option<MergedBuffer>) -> Self {
        let context = locks.context();
        let clock = context.clock;

        Self {
            name,
            owner: locks.owner().into(),
            clock,
            telemetry: context.telemetry.clone(),
            is_observer: false,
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

    /// Applies `change` to the status, and wakes the watchers if `change` returns `true`. Returns whether they were
    /// woken.
    fn update(&self, change: impl FnOnce(&mut Status) -> bool) -> bool {
        let should_notify = self.status.write(change);
        if should_notify {
            // Wakers are user code, so they run after the write, outside of every lock.
            self.status.notify();
        }
        should_notify
    }

    /// Applies `change` to the status, and publishes the transition that `transition` makes from the new epoch. Once
    /// the elector has stopped, does nothing and returns `false`.
    fn publish(&self, change: impl FnOnce(&mut Status), transition: impl FnOnce(u64) -> Transition) -> bool {
        let is_published = self.status.write(|status| {
            change(status);
            status.epoch += 1;
            // The transition is buffered under the status's write lock, so that streams are in the order of the epochs.
            self.buffer_transition(transition(status.epoch));
            true
        });
        if !is_published {
            return false;
        }

        self.status.notify();
        if let Some(merged) = &self.merged {
            merged.notify();
        }
        if let Some(transitions) = self.transitions.get() {
            transitions.notify();
        }
        true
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
        #[allow(deprecated, reason = "a former field is kept equal")]
        let new_leader_info =
            Arc::new(LeaderInfo { data: Some(data.clone()), advertised: Some(data), ..LeaderInfo::clone(leader) });

        self.update(|status| {
            // The term may have ended during the copy.
            let is_same_term = status.leader.as_ref().is_some_and(|leader| leader.fencing_token == fencing_token);
            if status.role != Role::Leader || !is_same_term {
                return false;
            }
            status.leader = Some(new_leader_info);
            true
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
        self.lock_state().is_following = true;
        self.update(|status| {
            if status.role != Role::Idle {
                return false;
            }
            self.set_role(status, Role::Unknown);
            true
        });
    }

    /// Records that the elector has stopped campaigning. A follower then forgets the leader, because it no longer reads
    /// the record.
    pub(super) fn on_campaigns_end(&self) {
        self.lock_state().is_following = false;
        self.set_pause_confirmed(false);

        self.update(|status| {
            if !is_following_role(status.role) {
                return false;
            }
            self.set_role(status, Role::Idle);
            set_leader(status, None, self.clock.now());
            *self.latest_transition.lock() = None;
            true
        });
    }

    /// Publishes that the user has paused or resumed this elector.
    pub(super) fn set_paused(&self, is_paused: bool) {
        let has_changed = self.update(|status| {
            let was_paused = status.is_paused;
            status.is_paused = is_paused;
            was_paused != is_paused
        });
        if has_changed {
            self.record(|name| Event::Paused { name, paused: is_paused });
        }
    }

    /// For how long all writes of this process have been failing. `None` if they are not failing.
    pub(super) fn writes_failing_for(&self) -> Option<Duration> {
        self.lock_state().write_failures.since().map(|since| self.clock.now().since(since))
    }

    /// Why this process can't do the leader's work. `None` unless it is unfit.
    pub(super) fn unfit_reason(&self) -> Option<String> {
        self.lock_state().unfit_reason.clone()
    }

    /// Publishes the error that makes this process unfit, or with `None` that it is fit. Returns whether the process
    /// has changed from fit to unfit, or back.
    pub(super) fn set_unfit(&self, error: Option<&Error>) -> bool {
        let previous_reason = std::mem::replace(&mut self.lock_state().unfit_reason, error.map(Error::to_string));
        let is_claim_denied = self.lock_state().is_claim_denied;

        match (error, &previous_reason) {
            (Some(error), _) => self.report_error(error, None),
            // The process is fit again, but still can't lead. So the status keeps its error until claims are allowed
            // too.
            (None, Some(_)) if is_claim_denied => {}
            (None, Some(previous_reason)) => {
                self.update(|status| clear_error_if(status, |error| error.message == *previous_reason));
                self.record_recovery();
            }
            (None, None) => {}
        }

        error.is_some() != previous_reason.is_some()
    }

    /// Publishes the last status, whose role is `Stopped`. Only the first call has an effect, so the first reason
    /// stays.
    pub(super) fn publish_stop(&self, reason: StopReason) {
        let change = |status: &mut Status| {
            self.set_role(status, Role::Stopped(reason));
            set_leader(status, None, self.clock.now());
        };
        let is_first_stop = self.publish(change, |epoch| Transition::Stopped { epoch, reason });

        if is_first_stop && !self.is_observer {
            self.record(|name| Event::Stopped { name });
        }
    }
}

/// Whether a process in this role learns of the leader by reading the record.
fn is_following_role(role: Role) -> bool {
    matches!(role, Role::Unknown | Role::Follower)
}

/// Clears the status's error if `predicate` accepts it. Returns whether an error was cleared.
fn clear_error_if(status: &mut Status, predicate: impl FnOnce(&StoreError) -> bool) -> bool {
    let cleared = status.last_error.take_if(|error| predicate(error));
    cleared.is_some()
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
        self.status.close();
        if !self.is_observer {
            self.record(|name| Event::Gone { name });
        }
    }
}

/// At most this many characters of a text from a record are logged, because the record's writer can make it any length.
const MAX_LOGGED_CHARS: usize = 200;

impl LeaseObserver for StatusPublisher {
    /// Runs on the keeper's thread, so nothing here may block (R10).
    fn on_event(&self, event: LeaseEvent<'_>) {
        // `Ending` must not wait for a lock (R10). `Renewed` adds nothing, because the response to its write came
        // before.
        if !matches!(event, LeaseEvent::Ending { .. } | LeaseEvent::Renewed { .. }) {
            self.lock_state().write_failures.note(&event, || self.clock.now());
        }

        match event {
            // Requests to the store.
            LeaseEvent::StoreResponded { has_written } => {
                self.record_watchdog_age();
                self.on_store_response(has_written);
            }
            LeaseEvent::Failed { error, request } => {
                self.record_watchdog_age();
                self.on_request_failed(error, request);
            }
            LeaseEvent::ForcedRead => self.record(|name| Event::ForcedRead { name }),
            LeaseEvent::Ambiguous { resolved } => self.record(|name| Event::Ambiguous { name, resolved }),

            // The record, as a follower reads it.
            LeaseEvent::Observed { found, outcome, held_until } => self.on_record_observed(found, outcome, held_until),
            LeaseEvent::Expired => self.on_leader_observed(None),
            LeaseEvent::Obstacle(Some(error)) => self.report_error(error, None),
            LeaseEvent::Obstacle(None) => {
                // The election's record is usable. An unfit process keeps its error, which is about another record.
                let is_fit = self.lock_state().unfit_reason.is_none();
                self.update(|status| clear_error_if(status, |error| is_fit && is_record_error(error)));
            }

            // Claims.
            LeaseEvent::MayClaim(denial) => {
                self.lock_state().is_claim_denied = denial.is_some();
                if let Some(error) = denial {
                    self.report_error(error, None);
                }
            }
            LeaseEvent::Claimed { outcome } => {
                self.lock_state().has_claim_failed = outcome == "failed";
                self.record(|name| Event::Claimed { name, outcome });
            }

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
            LeaseEvent::Aborting => self.record(|name| Event::Aborting { name }),
            LeaseEvent::Released { outcome } => self.on_released(outcome),

            // The last event of the keeper's task.
            LeaseEvent::ShutDown => self.publish_stop(StopReason::ShutDown),
            LeaseEvent::TaskFailed => {
                // Only an observer stops here. A candidate's campaign gets an error, and is repeated if the keeper
                // still runs.
                if self.is_observer {
                    self.publish_stop(StopReason::KeeperFailed);
                }
            }
        }
    }
}

impl StatusPublisher {
    /// Records the time of a response, and clears the status's error if that response shows a recovery.
    fn on_store_response(&self, has_written: bool) {
        let now = self.clock.now();

        if let Some(table_error) = self.table_state.obstacle() {
            // The store responds, but the table is incompatible. The status shows that error even on a leader.
            self.update(|status| {
                status.contact = Some(now);
                false
            });
            self.report_error(&table_error, None);
            return;
        }

        // Claims are much rarer than reads. If a successful read cleared the error of a claim, this candidate would
        // seem able to lead.
        let cannot_lead = {
            let mut state = self.lock_state();
            if has_written {
                state.is_claim_denied = false;
            }
            state.has_claim_failed
                || state.is_claim_denied
                || state.unfit_reason.is_some()
                || state.write_failures.since().is_some()
        };

        // A response wakes the watchers only if it clears an error.
        let has_recovered = self.update(|status| {
            status.contact = Some(now);
            clear_error_if(status, |error| !cannot_lead && !is_record_error(error))
        });
        if has_recovered {
            self.record_recovery();
        }
    }

    fn on_request_failed(&self, error: &Error, request: FailedRequest) {
        self.set_pause_confirmed(false);

        // The denial is remembered until this process is seen to have the permission. Writes of another leader say
        // nothing about the permissions of this process.
        let is_write = matches!(request, FailedRequest::Heartbeat | FailedRequest::ClaimOrRelease);
        if is_write && error.kind() == ErrorKind::AccessDenied {
            self.lock_state().is_claim_denied = true;
        }

        self.report_error(error, Some(request));
    }

    /// Shows an error in the status and in telemetry. Watchers are woken only if the kind of error has changed.
    fn report_error(&self, error: &Error, failed_request: Option<FailedRequest>) {
        let kind = error.kind();
        let why = error.to_string();
        self.update(|status| {
            let is_new_kind = status.last_error.as_ref().is_none_or(|last_error| last_error.kind != kind);
            status.last_error = Some(StoreError { kind, message: why.clone() });
            is_new_kind
        });

        let is_renewal = failed_request == Some(FailedRequest::Heartbeat);
        let should_warn = self.lock_state().warnings.failed(kind, self.clock.now());
        self.record(|name| Event::Failed { name, kind, why, renewal: is_renewal, first: should_warn });
    }

    /// Logs the recovery from an error, if a warning about that error was logged.
    fn record_recovery(&self) {
        let had_warned = self.lock_state().warnings.recovered();
        if had_warned {
            self.record(|name| Event::Recovered { name });
        }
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
        let held_until = held_until.filter(|until| *until > self.clock.now());
        let is_paused = matches!(found, StoredItem::Record(record) if record.pause().is_some());
        self.set_pause_confirmed(is_paused);

        if let StoredItem::Record(record) = found {
            self.on_pause_observed(record.pause());
            self.warn_of_force_release(record);

            // A change by another process shows that the table accepts writes again. A change by this process does not:
            // a read also reports its last heartbeat as a change, although that heartbeat came before the failures.
            let is_by_another_process = record.owner() != &*self.owner || is_paused;
            if outcome == ObserveOutcome::Changed && is_by_another_process {
                self.lock_state().write_failures.end();
            }
        }

        let leader = match found {
            StoredItem::Record(record) if held_until.is_some() => Some(Arc::new(leader_in(record))),
            StoredItem::Record(_) | StoredItem::Absent | StoredItem::Malformed(_) => None,
        };
        if let ObserveOutcome::TokenRegressed { floor, found } = outcome {
            self.record(|name| Event::TokenRegressed { name, floor, found });
        }

        // Each heartbeat of the leader moves `leader_until`, which is not worth waking the watchers for.
        self.update(|status| {
            status.leader_until = if is_following_role(status.role) { held_until } else { None };
            false
        });
        self.on_leader_observed(leader);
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

        self.update(|status| {
            status.election_pause = pause.cloned().map(Arc::new);
            true
        });
        match pause {
            Some(_) => self.record_instruction("pause", pause),
            None => self.record_instruction("resume", previous_pause.as_deref()),
        }
    }

    /// Sets the gauge that keeps alerts quiet during an operator's pause. Unlike the status, the gauge forgets a pause
    /// when this process stops reading the record, because the operator may have resumed the election since.
    fn set_pause_confirmed(&self, is_in_record: bool) {
        let mut state = self.lock_state();
        let was_confirmed = state.is_pause_confirmed;
        // The response to a read can arrive after the last campaign, and then no later read would show the resume.
        let is_confirmed = is_in_record && state.is_following;
        state.is_pause_confirmed = is_confirmed;
        drop(state);

        if was_confirmed != is_confirmed && !self.is_observer {
            self.record(|name| Event::OperatorPause { name, is_confirmed });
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
            self.lock_state().has_claim_failed = false;
            self.record_no_leader_time();
        } else {
            self.lock_state().no_leader_since.get_or_insert(self.clock.now());
        }

        let change = |status: &mut Status| {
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
            && !self.is_observer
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

        // R15: a paused record can't be claimed, so the election is not paused. This publisher may have missed the
        // resume, if another task of this client has read it.
        self.on_pause_observed(None);
        self.set_pause_confirmed(false);
        self.record_no_leader_time();

        let leader = Arc::new(LeaderInfo {
            owner: self.owner.to_string(),
            candidate_name: self.candidate_name.clone(),
            advertised: self.advertised.clone(),
            #[allow(deprecated, reason = "a former field is kept equal")]
            data: self.advertised.clone(),
            fencing_token: Some(fencing_token),
            acquired_at: Some(acquired.acquired_at.to_owned()),
        });
        let change = |status: &mut Status| {
            self.set_role(status, Role::Leader);
            status.term = Some(Arc::clone(lease));
            status.last_error = None;
            status.leader_since = Some(self.clock.now());
            status.leader_until = None;
            status.leader = Some(leader);
        };
        self.publish(change, |epoch| Transition::Elected { epoch, fencing_token });
        self.record(|name| Event::Elected { name, owner: Arc::clone(&self.owner), token: fencing_token });

        self.lock_state().is_claim_denied = false;
        self.record_recovery();
    }

    /// Writes a term's end reason into the status. After a forced end, this process becomes a follower immediately.
    /// After a voluntary end, it keeps the role of leader until the release is over.
    fn set_ended(&self, status: &mut Status, reason: EndReason) {
        status.last_end = Some(reason);
        if reason.is_forced() {
            self.set_role(status, Role::Follower);
            set_leader(status, None, self.clock.now());
        }
    }

    fn on_term_ended(&self, lease: &LeaseState, reason: EndReason) {
        if let Some(term) = self.term() {
            term.drop_kept_lock();
        }

        self.publish(|status| self.set_ended(status, reason), |epoch| Transition::Demoted { epoch, reason });

        let mut state = self.lock_state();
        state.term_ended_at = Some(self.clock.now());
        state.no_leader_since.get_or_insert(self.clock.now());
        drop(state);

        self.record(|name| Event::Ended { name, reason, length: lease.held_for() });
    }

    fn on_released(&self, outcome: ReleaseOutcome) {
        if outcome == ReleaseOutcome::Expired && self.term().is_some_and(|term| self.had_time_to_stop(&term)) {
            self.advise(
                "something still held a Leadership, a view of it or a guard at the drain deadline, so no release was \
                 written: drop them when cancelled() fires, or use abort_on_drain_timeout(true)",
            );
        }

        let role = if self.lock_state().is_following { Role::Follower } else { Role::Idle };
        let change = |status: &mut Status| {
            self.set_role(status, role);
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
        #[allow(deprecated, reason = "a former field is kept equal")]
        data: record.data().map(<[u8]>::to_vec),
        fencing_token: record.fencing_token(),
        acquired_at: record.acquired_at().map(str::to_owned),
    }
}

/// Whether an error is about the record and not about the store, so that a response alone does not show a recovery.
fn is_record_error(error: &StoreError) -> bool {
    matches!(error.kind, ErrorKind::MalformedRecord | ErrorKind::NewerFormat | ErrorKind::FencingUnavailable)
}

fn truncate_for_log(text: &str) -> String {
    text.chars().take(MAX_LOGGED_CHARS).collect()
}
