//! Drives the real `Holder` of a node: sends its requests and gives it the responses, as `lease/driver.rs` does.

use std::ops::ControlFlow;

use super::*;
use crate::client::Failed;
use crate::client::version_at;
use crate::protocol::{ClaimFailure, EndedTerm, HolderTiming, WorkFailures, WriteAccess};
use crate::simulator::store::CRASH_RELEASE_SUFFIX;

/// The holder's part of a timing. Mutants remove its safety margins here, or double its heartbeats.
pub(super) fn holder_timing(timing: Timing) -> HolderTiming {
    let mut holder = timing.holder_timing(Renewal::Scheduled);

    if on(Mutant::ValidityIsLease) {
        holder.validity = holder.lease;
        holder.hard_limit = holder.lease;
    }
    if on(Mutant::NoDriftMargin) {
        holder.hard_limit = holder.lease.saturating_sub(timing.guard());
    }
    if on(Mutant::NoGuard) {
        holder.hard_limit += timing.guard();
    }
    if on(Mutant::BeatsTwice) {
        holder.heartbeat /= 2;
    }

    holder
}

impl World {
    /// The SDK returns the result of a request, after all its attempts. `None` is an error or a timeout.
    pub(super) fn complete_request(&mut self, index: usize, request_id: u64, response: Option<StoreResponse>) {
        let requests = &mut self.nodes[index].in_flight;
        let Some(place) = requests.iter().position(|request| request.id == request_id) else { return };
        let in_flight = requests.remove(place);
        self.trace(index, || format!("receives {response:?}"));

        if in_flight.caller.is_some() {
            self.on_caller_response(index, &in_flight, response);
        } else {
            self.on_holder_response(index, in_flight, response);
        }
    }

    fn on_holder_response(&mut self, index: usize, in_flight: InFlight, response: Option<StoreResponse>) {
        let now = self.local(index);
        let jitter = self.rng.f64();
        self.show_response_to_seal(index, &in_flight.request, response.as_ref());

        let node = &mut self.nodes[index];
        let Some(leasing) = &mut node.leasing else { return };
        if matches!(response, Some(StoreResponse::Write(_))) {
            node.write_access = WriteAccess::Working;
        }

        match (in_flight.request, response) {
            (Request::Write(write), Some(StoreResponse::Write(Response::Applied))) => {
                let written = match write.kind {
                    WriteKind::Release if self.scenario.deletes && !write.or_absent => Some(ReadResult::Absent),
                    _ => own_write(&write, node.memory.fencing_token_after(&write, &leasing.holder)),
                };
                if let Some(written) = written {
                    node.memory.observe(written, in_flight.sent, now, Consistency::Strong);
                }
                leasing.holder.on_response(&write.version, &Response::Applied, now, jitter);

                // The lease now counts from a send after the clock's failure, so I1 applies to the holder again.
                if leasing.clock_failed_at.is_some_and(|failed_at| in_flight.sent.0 > failed_at) {
                    leasing.clock_failed_at = None;
                }
            }
            (Request::Write(write), Some(StoreResponse::Write(Response::Refused(seen)))) => {
                leasing.observed = node.memory.observe(seen.clone(), in_flight.sent, now, Consistency::Strong);
                leasing.holder.on_response(&write.version, &Response::Refused(seen.clone()), now, jitter);
                self.check_refusal(index, &write, &seen);
            }
            (Request::Read(_), Some(StoreResponse::Read(seen))) => {
                leasing.observed = node.memory.observe(seen.clone(), in_flight.sent, now, Consistency::Strong);
                leasing.holder.on_read(Some(&seen), now, jitter);
                self.stats.counts.settled_by_read += 1;
            }
            (request, response) => {
                let class = match response {
                    Some(_) => ClaimFailure::NeedsOperator,
                    None if self.writes_refused.contains(&self.now) => ClaimFailure::Throttled,
                    None => ClaimFailure::NoResponse,
                };
                // An attempt without a response may still be applied.
                let is_rejection = class != ClaimFailure::NoResponse && in_flight.open_attempts == 0;

                match request {
                    Request::Write(write) if is_rejection => leasing.holder.on_rejection(&write.version, now, jitter),
                    Request::Write(write) => {
                        leasing.holder.on_response(&write.version, &Response::Unknown, now, jitter)
                    }
                    Request::Read(_) | Request::Probe => leasing.holder.on_read(None, now, jitter),
                }
                node.write_access = WriteAccess::Failing;
                self.claim_failed(index, Failed { class, is_rejection });
            }
        }

        self.nodes[index].forget_settled();
    }

    /// Steps all state machines of a node until each of them waits, and sets the node's timer to the first end of a
    /// wait.
    pub(super) fn drive(&mut self, index: usize) {
        let now = self.local(index);
        let leases_due = loop {
            self.step_claim(index, now);
            self.step_term(index);
            let passed_on_due = self.step_passed_on(index, now);
            self.step_release(index, now);
            self.nodes[index].forget_settled();

            let ControlFlow::Break(holder_due) = self.step_holder(index, now) else { continue };
            let has_stepped_caller = self.step_caller(index, now);
            if !has_stepped_caller {
                break holder_due.into_iter().chain(passed_on_due).min();
            }
        };
        self.check_queue(index);

        let node = &mut self.nodes[index];
        node.timers.wake = NEVER;
        let callers_due = node.callers.iter().filter_map(|caller| caller.due());
        if let Some(due) = callers_due.chain(leases_due).min() {
            self.wake_at(index, due);
        }
    }

    /// Executes one step of the holder. If the holder only waits, returns `Break` with the lease's next timer.
    fn step_holder(&mut self, index: usize, now: Moment) -> ControlFlow<Option<Moment>> {
        let Some(leasing) = self.nodes[index].leasing_mut() else { return ControlFlow::Break(None) };
        let phase_before = leasing.holder.phase();
        let misses_before = leasing.holder.misses();

        let step = leasing.holder.step(now);
        match step {
            _ if matches!(phase_before, Phase::Ended(_) | Phase::Refused) => self.end_acquisition(index),
            _ if leasing.holder.misses() > misses_before => self.claim_failed(index, Failed::NO_RESPONSE),
            Step::Send => self.send_write(index, now),
            Step::Read => {
                leasing.holder.begin_read();
                self.send(index, None, SentAt(now), Request::Read(Consistency::Strong));
            }
            // The other state machines must see the new phase before the node sleeps.
            _ if leasing.holder.phase() != phase_before => {}
            Step::Wait(until) => return ControlFlow::Break(leasing.next_timer(Some(until), now)),
            Step::Idle => return ControlFlow::Break(leasing.next_timer(None, now)),
        }
        ControlFlow::Continue(())
    }

    /// Sets the node's timer, which fires a little late like a real one.
    fn wake_at(&mut self, index: usize, moment: Moment) {
        let delay = self.rng.u64(0..MAX_TIMER_DELAY);
        let node = &mut self.nodes[index];
        node.timers.wake = node.clock.true_time(moment).max(self.now).saturating_add(delay);
    }

    /// Sends the holder's next write. Checks that it respects a request to step down (R15), and that it releases no
    /// lease in use (I5).
    fn send_write(&mut self, index: usize, now: Moment) {
        self.versions += 1;
        // Only the callers of locks look at the time in a version.
        let version = if self.scenario.locks {
            version_at(self.wall_clock(index), self.versions)
        } else {
            Version::new(format!("v{}", self.versions))
        };

        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let acquisition = leasing.acquisition;
        let write = leasing.holder.begin(SentAt(now), version.clone());
        leasing.attempted.push(version.clone());

        // As in the crate, the crash release is updated before the write leaves, so that it accepts the new version.
        let release_version = Version::new(format!("{version:?}{CRASH_RELEASE_SUFFIX}"));
        leasing.crash_release = leasing.holder.crash_release(release_version.clone()).map(Rc::new);
        self.store.register(&release_version, acquisition, index);
        self.store.register(&version, acquisition, index);

        let is_in_use = leasing.held.as_ref().is_some_and(Held::is_in_use);
        if write.unless_asked && leasing.holder.step_down_request().is_some() {
            self.fail(format!("R15: node {index} sends a renewal that the request it has heard must refuse"));
        }
        if write.kind == WriteKind::Release && is_in_use {
            self.fail(format!("I5: node {index} releases while its work runs"));
        }

        if let Some(seal) = self.nodes[index].seal_mut() {
            seal.sealing.on_write_sent(&version);
        }
        let caller_leaves = write.or_absent && self.happens(self.scenario.slow);
        self.send(index, None, SentAt(now), Request::Write(Rc::new(write)));

        // A fault: the caller goes away while a claim that may create the record is in flight.
        if caller_leaves {
            self.nodes[index].withdraw_claim();
        }
    }

    /// Models work that ends after its lease was left to expire. The release then reaches the store up to a lease
    /// later.
    fn release_late(&mut self, index: usize, leasing: &Leasing, now: Moment) {
        let mut holder = leasing.holder.clone();
        holder.release_late(now);

        let version = Version::new(format!("late{}", leasing.acquisition));
        self.store.register(&version, leasing.acquisition, index);
        let write = holder.begin(SentAt(now), version);

        let at = self.arrival_time() + self.rng.u64(0..nanos(holder.timing().lease));
        self.send_and_forget(index, write, at);
    }

    /// Drops a holder that has nothing left to do, and begins a new campaign unless the standing caller still has one.
    pub(super) fn end_acquisition(&mut self, index: usize) {
        let now = self.local(index);
        let jitter = self.rng.f64();
        let node = &mut self.nodes[index];
        let Some(mut leasing) = node.leasing.take() else { return };
        let phase = leasing.holder.phase();
        let timing = node.timing;

        node.in_flight.retain(|request| request.caller.is_some());
        if let (Some(release), Phase::Ended(outcome)) = (leasing.release.take(), phase) {
            release.end(outcome, &mut node.memory.client(now, &jitter));
        }

        let mut backoff = ClaimBackoff::default();
        if let Some(held) = &leasing.held {
            node.memory.set_held(None);
            if let Some(reason) = held.cancelled {
                let term = EndedTerm {
                    at: now,
                    reason,
                    fencing_token: leasing.holder.fencing_token(),
                    handed_off: held.is_handed_off,
                    failures: WorkFailures::default(),
                };
                backoff =
                    ClaimBackoff::after_term(term, timing.holder_timing(Renewal::Scheduled), timing.poll(), jitter);
            }
            self.stats.counts.released += u64::from(phase == Phase::Ended(ReleaseOutcome::Released));
            self.stats.counts.release_unknown += u64::from(phase == Phase::Ended(ReleaseOutcome::Unknown));
        }

        match phase {
            Phase::Refused | Phase::Ended(ReleaseOutcome::Released | ReleaseOutcome::AlreadyGone) => {
                self.given_up.push(leasing.acquisition)
            }
            Phase::Ended(ReleaseOutcome::Expired) if leasing.held.is_some() => {
                let work_ends_late = self.happens(0.5);
                if work_ends_late {
                    self.release_late(index, &leasing, now);
                }
            }
            _ => {}
        }

        // A user that did not get its lock tries again after one poll interval.
        let pause = if leasing.held.is_none() && self.scenario.locks { timing.poll() } else { Duration::ZERO };
        self.add_standing_caller(index, backoff, pause);
        self.trace(index, || format!("acquisition {} is over: {phase:?}", leasing.acquisition));
    }
}
