//! What the events of a lease mean for its election: first in the status and its transitions, then in telemetry.

use std::sync::Arc;
use std::time::Duration;

use super::status_publisher::{StatusPublisher, set_leader};
use super::term::TermControl;
use crate::error::{Error, ErrorKind};
use crate::lease::{Acquired, LeaseEvent, LeaseObserver, LeaseState};
use crate::protocol::{EndReason, Instruction, Moment, ObserveOutcome, ReleaseOutcome};
use crate::status::{LeaderInfo, Role, Status, StopReason, StoreError, Transition};
use crate::store::StoredItem;
use crate::telemetry::Event;

/// At most this much of a text from a record is logged, since the writer of the record chooses its length.
const MAX_LOGGED: usize = 200;

impl LeaseObserver for StatusPublisher {
    /// Runs on the keeper's thread, so nothing here may block (R10).
    fn on_event(&self, event: LeaseEvent<'_>) {
        match event {
            // Requests to the store.
            LeaseEvent::StoreAnswered => {
                self.record_watchdog_age();
                self.store_answered();
            }
            LeaseEvent::Failed { error, renewal } => {
                self.record_watchdog_age();
                self.store_failed(error, renewal);
            }
            LeaseEvent::ForcedRead => self.record(|name| Event::ForcedRead { name }),
            LeaseEvent::Ambiguous { resolved } => self.record(|name| Event::Ambiguous { name, resolved }),

            // The record, as a follower reads it.
            LeaseEvent::Observed { found, outcome, held_until } => self.observed(found, outcome, held_until),
            LeaseEvent::Expired => self.leader_observed(None),
            LeaseEvent::Obstacle(Some(error)) => self.store_failed(error, false),
            LeaseEvent::Obstacle(None) => {
                self.update(|status| status.last_error.take_if(|error| is_obstacle(error)).is_some());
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
    fn store_answered(&self) {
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
            let state = self.lock_state();
            state.claims_fail || state.may_not_claim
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
        if let StoredItem::Record(record) = found {
            self.pause_observed(record.pause());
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

    /// An operator has paused or resumed the whole election.
    fn pause_observed(&self, pause: Option<&Instruction>) {
        if self.latest().election_pause.as_deref() != pause {
            self.update(|status| {
                status.election_pause = pause.cloned().map(Arc::new);
                true
            });
            self.instructed(if pause.is_some() { "pause" } else { "resume" }, pause);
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
        if outcome == ReleaseOutcome::Expired {
            self.advise(
                "something still held a Leadership, a view of it or a guard at the bound, so no release was written: drop \
                 them when cancelled() fires, or use abort_on_drain_timeout(true)",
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
