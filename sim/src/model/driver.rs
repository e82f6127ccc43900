//! The driver of a node in the model: executes the steps of its real campaign, holder and term, and checks those steps.

use std::time::Duration;

use super::bounds::Start;
use super::election::{JITTER, Transition};
use super::state::{
    Activity, Event, Held, InFlight, Leasing, Node, Request, StoreResponse, Violation, WriteId, author,
};
use crate::client::{Failed, LOCK, Memory, policy};
use crate::protocol::{
    Campaign, CampaignStep, ClaimBackoff, ClaimStep, Conditions, Consistency, EndReason, EndedTerm, Goal, Holder,
    HolderTiming, LockRelease, Loss, Moment, ObserveOutcome, OnDrainTimeout, Phase, ReadResult, ReleaseOutcome,
    ReleasePolicy, Renewal, Response, SentAt, Step, Term, TermPolicy, TermStep, WorkFailures, Write, WriteKind,
};
use crate::record::{Instruct, holds, is_instructed, own_write};
use crate::timing::Timing;

fn holder_timing(timing: Timing) -> HolderTiming {
    timing.holder_timing(Renewal::Scheduled)
}

/// Tells the campaign that a request of its holder has failed or is late. Does nothing once the lease was handed out.
fn claim_failed(leasing: &mut Leasing, memory: &mut Memory, now: Moment) {
    if let Some(campaign) = &mut leasing.campaign {
        campaign.claim_failed(Failed::NO_RESPONSE, &leasing.holder, &mut memory.client(now, &JITTER));
    }
}

impl Transition<'_> {
    /// Ends a request of a node: passes its response to the state machines, or reports a failure if it has none.
    pub(super) fn finish_request(&mut self, index: usize, position: usize) {
        let now = self.local_time(index);
        let Node { activity, memory, in_flight } = self.node(index);
        let InFlight { sent, request, response } = in_flight.remove(position);

        let mut observed = ObserveOutcome::Same;
        match (activity, request, response) {
            (Activity::Following(campaign), Request::Read(consistency), Some(StoreResponse::Read(seen))) => {
                memory.read_succeeded(campaign, seen, (sent, consistency), now, JITTER);
            }
            (Activity::Following(campaign), ..) => {
                campaign.read_failed(Failed::NO_RESPONSE, &mut memory.client(now, &JITTER));
            }
            (Activity::Leasing(leasing), Request::Write(write), Some(StoreResponse::Write(Response::Applied))) => {
                let fencing_token = memory.fencing_token_after(&write, &leasing.holder);
                if let Some(written) = own_write(&write, fencing_token) {
                    memory.observe(written, sent, now, Consistency::Strong);
                }
                leasing.holder.on_response(&write.version, &Response::Applied, now, JITTER);
            }
            (
                Activity::Leasing(leasing),
                Request::Write(write),
                Some(StoreResponse::Write(Response::Refused(seen))),
            ) => {
                observed = memory.observe(seen.clone(), sent, now, Consistency::Strong);
                leasing.holder.on_response(&write.version, &Response::Refused(seen.clone()), now, JITTER);
                self.check_own_version(index, &seen, Some(&write));
            }
            (Activity::Leasing(leasing), Request::Read(_), Some(StoreResponse::Read(seen))) => {
                observed = memory.observe(seen.clone(), sent, now, Consistency::Strong);
                leasing.holder.on_read(Some(&seen), now, JITTER);
                self.check_own_version(index, &seen, None);
            }
            (Activity::Leasing(leasing), Request::Write(write), _) => {
                leasing.holder.on_response(&write.version, &Response::Unknown, now, JITTER);
                claim_failed(leasing, memory, now);
            }
            (Activity::Leasing(leasing), Request::Read(_), _) => {
                leasing.holder.on_read(None, now, JITTER);
                claim_failed(leasing, memory, now);
            }
        }

        self.abandon_settled_requests(index);
        self.step_claim(index, observed);
        self.step_term(index);
    }

    /// Checks R3 and R4 if a response has shown a holder an unreleased record that its own acquisition wrote. `refused`
    /// is the write that this record has refused, or `None` after a read.
    fn check_own_version(&mut self, index: usize, seen: &ReadResult, refused: Option<&Write>) {
        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        let ReadResult::Record(record) = seen else { return };
        let stored = WriteId::of(&record.version);
        if stored.acquisition != leasing.acquisition || record.released {
            return;
        }

        // R4: the holder must not conclude from its own version that another client has the record.
        let has_given_up = matches!(
            leasing.holder.phase(),
            Phase::Lost(Loss::TakenOver) | Phase::Refused | Phase::Ended(ReleaseOutcome::AlreadyGone)
        );

        // R3: a write must accept the versions of the two writes before it. It can't know the versions of later writes,
        // and an operator's instruction may refuse it whatever the version is.
        let is_wrongly_refused = refused.is_some_and(|write| {
            let distance = WriteId::of(&write.version).number.saturating_sub(stored.number);
            (1..=2).contains(&distance) && !is_instructed(write, record)
        });

        if has_given_up {
            self.fail(Violation::GaveUpOwnRecord);
        } else if is_wrongly_refused {
            self.fail(Violation::RefusedByOwnWrite);
        } else {
            self.note(Event::OwnVersionSeen);
        }
    }

    /// Steps the state machines of a node until all of them wait.
    pub(super) fn wake(&mut self, index: usize) {
        loop {
            self.step_claim(index, ObserveOutcome::Same);
            self.step_term(index);

            let now = self.local_time(index);
            let Node { activity: Activity::Leasing(leasing), memory, .. } = self.node(index) else {
                let has_claimed = self.step_campaign(index, now);
                if has_claimed {
                    continue;
                }
                return;
            };

            let previous_phase = leasing.holder.phase();
            let previous_misses = leasing.holder.misses();
            let step = leasing.holder.step(now);
            if matches!(previous_phase, Phase::Ended(_) | Phase::Refused) {
                self.end_acquisition(index, None);
                continue;
            }
            if leasing.holder.misses() > previous_misses {
                claim_failed(leasing, memory, now);
                continue;
            }

            match step {
                Step::Send => self.send_write(index, now),
                Step::Read => {
                    leasing.holder.begin_read();
                    self.send(index, now, Request::Read(Consistency::Strong));
                }
                // The campaign or the term must react to the holder's new phase.
                Step::Wait(_) | Step::Idle if leasing.holder.phase() != previous_phase => {}
                Step::Wait(_) | Step::Idle => return,
            }
        }
    }

    /// Executes one step of a campaign that has no claim. Returns whether that step was a claim.
    fn step_campaign(&mut self, index: usize, now: Moment) -> bool {
        let may_claim = self.model.allows_another_claim(&self.state);
        let node = self.node(index);
        let Activity::Following(campaign) = &node.activity else { return false };

        // The campaign waits for its read, but not beyond the caller's deadline.
        if !node.in_flight.is_empty() && campaign.deadline().is_none_or(|deadline| now < deadline) {
            return false;
        }
        node.in_flight.clear();

        // A copy takes the step, so that the campaign stays unchanged if the bounds allow no further claim.
        let mut campaign = campaign.clone();
        match campaign.step(&mut node.memory.client(now, &JITTER), Conditions::CLEAR) {
            CampaignStep::Claim { .. } if !may_claim => {}
            CampaignStep::Claim { holder, .. } => {
                self.begin_acquisition(index, campaign, *holder);
                return true;
            }
            CampaignStep::Read { consistency, .. } => {
                node.activity = Activity::Following(campaign);
                self.send(index, now, Request::Read(consistency));
            }
            CampaignStep::Wait(_) => node.activity = Activity::Following(campaign),
            CampaignStep::Held | CampaignStep::Fail(_) => {
                self.note(Event::TryFailed);
                self.begin_campaign(index, ClaimBackoff::default());
            }
            step @ (CampaignStep::CheckTable { .. }
            | CampaignStep::ReadFence
            | CampaignStep::Probe(_)
            | CampaignStep::Obstructed(_)
            | CampaignStep::Reenter) => unreachable!("no input of the model leads to {step:?}"),
        }
        false
    }

    /// Executes the steps of a campaign that has a claim, until the campaign waits for its holder or the claim is
    /// decided.
    fn step_claim(&mut self, index: usize, observed: ObserveOutcome) {
        let now = self.local_time(index);
        while self.state.nodes[index].leasing().is_some_and(|leasing| leasing.campaign.is_some()) {
            let Node { activity: Activity::Leasing(leasing), memory, .. } = self.node(index) else { return };
            let Some(campaign) = &mut leasing.campaign else { return };

            match campaign.step_claim(&mut leasing.holder, observed, &mut memory.client(now, &JITTER)) {
                ClaimStep::Drive | ClaimStep::Finish => return,
                ClaimStep::TakeBack(_) => self.abandon_settled_requests(index),
                ClaimStep::Fail(_) => self.note(Event::TryFailed),
                ClaimStep::HandOut => {
                    leasing.campaign = None;
                    self.hand_out(index);
                }
                ClaimStep::Refused | ClaimStep::TryAgain => {
                    let campaign = leasing.campaign.take();
                    self.end_acquisition(index, campaign);
                }
                ClaimStep::Over => self.end_acquisition(index, None),
                ClaimStep::Seal { .. } => unreachable!("the model has no fence record"),
            }
        }
    }

    fn send(&mut self, index: usize, now: Moment, request: Request) {
        self.node(index).in_flight.push(InFlight { sent: SentAt(now), request, response: None });
    }

    /// Sends the holder's next write, and checks that it is no release under running work (I5).
    fn send_write(&mut self, index: usize, now: Moment) {
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        let version = leasing.next_version();
        leasing.writes += 1;
        let mut write = leasing.holder.begin(SentAt(now), version);
        // After an announced end, followers would poll every few milliseconds, which makes too many states. The
        // simulator covers announced ends.
        write.plan.ending = None;

        if let Some(held) = &mut leasing.held {
            // R1: if the write shortens the lease, the earlier deadline is published before the write leaves.
            held.valid_until = if held.is_over { None } else { leasing.holder.held_until() };

            let is_in_use = held.is_working || held.end_reason.is_none();
            if write.kind == WriteKind::Release && is_in_use {
                self.fail(Violation::ReleasedDuringWork);
            }
        }

        self.send(index, now, Request::Write(Box::new(write)));
    }

    fn begin_campaign(&mut self, index: usize, backoff: ClaimBackoff) {
        let model = self.model;
        let node = self.node(index);
        node.activity = Activity::Following(model.campaign(&mut node.memory, backoff));
    }

    fn begin_acquisition(&mut self, index: usize, campaign: Campaign<Failed>, mut holder: Holder) {
        self.state.claims += 1;
        let acquisition = self.state.claims;
        if acquisition == 1 && self.model.bounds.start == Start::HeldLong {
            holder.set_timing(holder_timing(self.model.long_timing));
        }

        let leasing = Leasing { holder, acquisition, campaign: Some(campaign), held: None, writes: 0 };
        self.node(index).activity = Activity::Leasing(Box::new(leasing));
    }

    /// Drops a holder that has nothing left to do. The node continues with `campaign`, or else begins a new campaign.
    fn end_acquisition(&mut self, index: usize, campaign: Option<Campaign<Failed>>) {
        let now = self.local_time(index);
        self.abandon_all_requests(index);
        self.check_no_claim_is_left(index);
        self.release_expired_lease(index, now);

        if let Some(campaign) = campaign {
            self.node(index).activity = Activity::Following(campaign);
            return;
        }

        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        let end_reason = leasing.held.as_ref().and_then(|held| held.end_reason);
        let backoff = match end_reason {
            Some(reason) => {
                let term = EndedTerm {
                    at: now,
                    reason,
                    fencing_token: leasing.holder.fencing_token(),
                    handed_off: false,
                    failures: WorkFailures::default(),
                };
                let timing = self.model.timing;
                ClaimBackoff::after_term(term, holder_timing(timing), timing.poll(), JITTER)
            }
            None => ClaimBackoff::default(),
        };
        self.begin_campaign(index, backoff);
    }

    /// R7: after a refusal or a confirmed release, the store must refuse each late claim or renewal of the acquisition.
    /// Otherwise the record would be held although no process uses the lease.
    fn check_no_claim_is_left(&mut self, index: usize) {
        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        let is_end_confirmed = matches!(
            leasing.holder.phase(),
            Phase::Refused | Phase::Ended(ReleaseOutcome::Released | ReleaseOutcome::AlreadyGone)
        );
        if !is_end_confirmed {
            return;
        }

        // A pause refuses claims only while it lasts, so the check uses the record as it would be after a resume.
        let mut resumed = self.state.record.clone();
        if let Some(record) = &mut resumed {
            Instruct::Resume(record.pauses()).apply(record);
        }

        let would_hold_record = |write: &Write| {
            author(&write.version) == leasing.acquisition
                && write.kind != WriteKind::Release
                && holds(write, resumed.as_ref())
        };
        if self.state.late_writes.iter().any(would_hold_record) {
            self.fail(Violation::ClaimLeftBehind);
        }
    }

    /// User code may give up an expired lease at any later time, and the crate then releases it after all. The model
    /// adds that release to the late writes, if its bounds include resignations.
    fn release_expired_lease(&mut self, index: usize, now: Moment) {
        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        let has_expired = leasing.held.is_some() && leasing.holder.phase() == Phase::Ended(ReleaseOutcome::Expired);
        if !has_expired || self.model.bounds.faults.resigns == 0 {
            return;
        }

        let mut holder = leasing.holder.clone();
        holder.release_late(now);
        let release = holder.begin(SentAt(now), leasing.next_version());
        self.state.late_writes.push(release);
    }

    /// Abandons the requests whose responses the holder no longer needs.
    fn abandon_settled_requests(&mut self, index: usize) {
        let node = self.node(index);
        let Activity::Leasing(leasing) = &node.activity else { return };
        let is_awaited = |flight: &InFlight| match &flight.request {
            Request::Write(write) => leasing.holder.awaits(&write.version),
            Request::Read(_) => leasing.holder.awaits_read(),
        };

        let (awaited, settled): (Vec<_>, Vec<_>) =
            std::mem::take(&mut node.in_flight).into_iter().partition(is_awaited);
        node.in_flight = awaited;
        self.abandon(&settled);
    }

    /// Abandons the requests of a node that has crashed, or whose acquisition is over.
    pub(super) fn abandon_all_requests(&mut self, index: usize) {
        let requests = std::mem::take(&mut self.node(index).in_flight);
        self.abandon(&requests);
    }

    /// Keeps the undelivered writes among `requests` in the network, from where they may reach the store at any time.
    fn abandon(&mut self, requests: &[InFlight]) {
        let undelivered = requests.iter().filter_map(InFlight::undelivered_write);
        self.state.late_writes.extend(undelivered.cloned());
    }

    /// Gives the lease to user code, whose work starts at once, and checks that its fencing token has risen (I2).
    fn hand_out(&mut self, index: usize) {
        let policy = TermPolicy {
            poll_interval: self.model.timing.poll(),
            notice: Duration::ZERO,
            drain: self.model.drain_timeout(),
            on_drain_timeout: OnDrainTimeout::LetExpire,
            overtime: self.model.overtime(),
            end_at_first_miss: false,
            max_term: None,
            watchdog_timeout: None,
        };

        let Some(leasing) = self.node(index).leasing_mut() else { return };
        let fencing_token = leasing.holder.fencing_token();
        leasing.held = Some(Held {
            // No limit of this policy counts from the beginning of the term. So all terms get the same beginning, which
            // makes fewer states.
            term: Term::new(policy, Moment::default()),
            valid_until: leasing.holder.held_until(),
            is_over: false,
            end_reason: None,
            is_working: true,
            is_blocking: false,
            drain_until: None,
            overtime_ends: None,
        });
        self.note(Event::HandedOut);

        if self.state.last_fencing_token.is_some_and(|last| fencing_token <= last) {
            self.fail(Violation::FencingTokenNotRaised);
        }
        self.state.last_fencing_token = Some(fencing_token);
    }

    /// Executes the steps of a node's term until the term waits, and checks them against R7 and R8.
    fn step_term(&mut self, index: usize) {
        let now = self.local_time(index);
        let drain_timeout = self.model.drain_timeout();
        let overtime = self.model.overtime();
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        leasing.holder.expire(now);

        loop {
            let Some(Leasing { holder, held: Some(held), .. }) = self.node(index).leasing_mut() else { return };
            let step = held.term.step(holder, held.work(), now);

            // R8: once user code could see the lease as invalid, the holder must not publish a deadline again.
            let was_invalid = held.is_over || held.valid_until.is_none_or(|until| now >= until);
            let is_in_overtime = held.is_over && held.overtime_ends.is_some();
            if was_invalid && !is_in_overtime && holder.held_until().is_some() {
                self.fail(Violation::LeaseRevived);
                return;
            }
            held.valid_until = if held.is_over { None } else { holder.held_until() };

            match step {
                TermStep::Cancel(reason) => {
                    held.end_reason.get_or_insert(reason);
                    if reason.is_forced() {
                        held.is_over = true;
                        held.drain_until = Some(holder.hard_deadline().unwrap_or(now));
                        held.overtime_ends = None;
                    } else {
                        let drain_until = now.after(drain_timeout);
                        held.drain_until = Some(drain_until);
                        held.overtime_ends = held.is_blocking.then(|| drain_until.after(overtime));
                    }
                    self.check_end_reason(index, reason, was_invalid);
                }
                TermStep::EndValidity => {
                    held.is_over = true;
                    let overtime_ends = held.overtime_ends.take();
                    if held.is_working && overtime_ends.is_some_and(|ends| now < ends) {
                        self.fail(Violation::ThreadAbandoned);
                        return;
                    }
                    // Work that outlasts its drain is outside the guarantees, so the checks count it as ended.
                    if holder.phase() == Phase::Ended(ReleaseOutcome::Expired) {
                        held.is_working = false;
                    }
                }
                TermStep::BeginOvertime => {
                    held.is_over = true;
                    held.valid_until = None;
                    held.drain_until = held.overtime_ends;
                    self.note(Event::OvertimeBegun);
                }
                TermStep::Wait | TermStep::LogAbort | TermStep::Abort => {
                    let is_overdue = held.drain_until.is_some_and(|until| now >= until);
                    if is_overdue && held.is_working && Term::is_draining(holder) {
                        self.fail(Violation::DrainOverdue);
                    }
                    self.abandon_settled_requests(index);
                    return;
                }
            }
        }
    }

    /// Checks the reason for which a term fires its cancellation token. `was_invalid` says whether the lease had
    /// already become invalid.
    fn check_end_reason(&mut self, index: usize, reason: EndReason, was_invalid: bool) {
        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        if reason == EndReason::Deadline {
            self.note(Event::LostByDeadline);
        } else if reason.is_forced() {
            // I1: the model's operators neither release nor delete the record. So any other forced end means that
            // another node has taken the record before this holder's deadline.
            self.fail(Violation::Overlap);
        } else if was_invalid {
            // R8: a voluntary reason must not hide that the lease was lost.
            self.fail(Violation::ExpiryHidden);
        } else if leasing.holder.step_down_request().is_some() {
            // I10: the request must have been meant for this term.
            if leasing.acquisition == self.state.asked_to_step_down {
                self.note(Event::SteppedDown);
            } else {
                self.fail(Violation::SteppedDownUnasked);
            }
        }
    }

    /// User code gives up the lease, or withdraws its claim if the lease was not handed out yet.
    pub(super) fn resign(&mut self, index: usize) {
        let now = self.local_time(index);
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        if let Some(campaign) = &mut leasing.campaign {
            campaign.withdraw();
        } else if let Some(held) = &mut leasing.held {
            held.term.leave(EndReason::Resigned, &mut leasing.holder, now);
        }

        self.step_claim(index, ObserveOutcome::Same);
        self.step_term(index);
    }

    /// The work of a node ends, after its cancellation token has fired.
    pub(super) fn end_work(&mut self, index: usize) {
        if let Some(held) = self.node(index).held_mut() {
            held.is_working = false;
        }
        self.step_term(index);
    }

    /// The work under a lock ends while another caller of the same node waits, whose claim may replace the release
    /// (R7).
    pub(super) fn pass_on(&mut self, index: usize) {
        self.end_work(index);

        // The release begins on copies, so that the node stays unchanged if the release is not offered to the waiter.
        let now = self.local_time(index);
        let timing = self.model.timing;
        let Node { activity: Activity::Leasing(leasing), memory, .. } = self.node(index) else { return };
        let mut holder = leasing.holder.clone();
        let mut next_memory = memory.clone();
        let client = &mut next_memory.client(now, &JITTER);

        let mut waiter = Campaign::new(policy(timing, holder_timing(timing), Goal::Lock(LOCK)), client);
        let release_policy =
            ReleasePolicy { poll_interval: timing.poll(), is_plain: true, fencing_token: Some(holder.fencing_token()) };
        let release = LockRelease::begin(&mut holder, release_policy, client);
        if !release.awaits_release_change() {
            return;
        }

        // The node's next try takes the place of the waiter, because a queue would make too many states.
        waiter.leave(client);
        release.end(ReleaseOutcome::Unknown, client);
        *memory = next_memory;

        // The crate may send the release after all, so the release may reach the store at any later time.
        let late_release = holder.begin(SentAt(now), leasing.next_version());
        self.state.late_writes.push(late_release);
        self.note(Event::PassedOn);
        self.begin_campaign(index, ClaimBackoff::default());
    }

    /// Sets a held lease back to the usual length, and asks for a heartbeat that writes this length at once.
    pub(super) fn shorten(&mut self, index: usize) {
        let timing = holder_timing(self.model.timing);
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        leasing.holder.set_timing(timing);
        if let Some(held) = &mut leasing.held {
            held.term.request_heartbeat();
        }
        self.step_term(index);
    }
}
