//! Executes what the real state machines of a node decide: its campaign, its holder and its term.

use std::time::Duration;

use super::bounds::Start;
use super::election::{JITTER, Step};
use super::state::{Activity, Answer, Event, Held, InFlight, Leasing, Node, Request, Rule, author, version};
use crate::client::{Failed, LOCK, Memory, policy};
use crate::protocol::{
    Campaign, CampaignStep, ClaimBackoff, ClaimStep, Conditions, Consistency, EndReason, EndedTerm, Goal, Holder,
    HolderTiming, LockRelease, Loss, Moment, ObserveOutcome, OnDrainTimeout, Phase, ReadResult, ReleaseOutcome,
    ReleasePolicy, Renewal, Response, SentAt, Step as Do, Term, TermPolicy, TermStep, WorkFailures, Write, WriteKind,
};
use crate::record::{Instruct, holds, is_instructed, own_write};
use crate::timing::Timing;

fn holder_timing(timing: Timing) -> HolderTiming {
    timing.holder_timing(Renewal::Scheduled)
}

/// A request of the holder has failed or is late, which concerns the campaign while it claims.
fn claim_failed(leasing: &mut Leasing, memory: &mut Memory, now: Moment) {
    if let Some(campaign) = &mut leasing.campaign {
        campaign.claim_failed(Failed::NO_ANSWER, &leasing.holder, &mut memory.client(now, &JITTER));
    }
}

impl Step<'_> {
    /// A node receives an answer, or gives up on a request without one.
    pub(super) fn answer(&mut self, index: usize, place: usize) {
        let now = self.local(index);
        let node = self.node(index);
        let InFlight { sent, request, answer } = node.in_flight.remove(place);
        let (memory, mut observed) = (&mut node.memory, ObserveOutcome::Same);
        match (&mut node.activity, request, answer) {
            (Activity::Following(campaign), Request::Read(consistency), Some(Answer::Read(seen))) => {
                memory.read_succeeded(campaign, seen, (sent, consistency), now, JITTER);
            }
            (Activity::Following(campaign), ..) => {
                campaign.read_failed(Failed::NO_ANSWER, &mut memory.client(now, &JITTER));
            }
            (Activity::Leasing(leasing), Request::Write(write), Some(Answer::Write(Response::Applied))) => {
                if let Some(own) = own_write(&write, leasing.holder.fencing_token()) {
                    memory.observe(own, sent, now, Consistency::Strong);
                }
                leasing.holder.on_response(&write.version, &Response::Applied, now, JITTER);
            }
            (Activity::Leasing(leasing), Request::Write(write), Some(Answer::Write(Response::Refused(seen)))) => {
                observed = memory.observe(seen.clone(), sent, now, Consistency::Strong);
                leasing.holder.on_response(&write.version, &Response::Refused(seen.clone()), now, JITTER);
                self.judge(index, &seen, Some(&write));
            }
            (Activity::Leasing(leasing), Request::Read(_), Some(Answer::Read(seen))) => {
                observed = memory.observe(seen.clone(), sent, now, Consistency::Strong);
                leasing.holder.on_read(Some(&seen), now, JITTER);
                self.judge(index, &seen, None);
            }
            (Activity::Leasing(leasing), request, _) => {
                match request {
                    Request::Write(write) => {
                        leasing.holder.on_response(&write.version, &Response::Unknown, now, JITTER)
                    }
                    Request::Read(_) => leasing.holder.on_read(None, now, JITTER),
                }
                claim_failed(leasing, memory, now);
            }
        }
        self.forget_settled(index);
        self.step_claim(index, observed);
        self.step_term(index);
    }

    /// Drops requests whose answers the holder does not need any more. They may still arrive.
    fn forget_settled(&mut self, index: usize) {
        let node = self.node(index);
        let Activity::Leasing(leasing) = &node.activity else { return };
        let holder = &leasing.holder;
        let settled = |flight: &InFlight| match &flight.request {
            Request::Write(write) => !holder.awaits(&write.version),
            Request::Read(_) => !holder.awaits_read(),
        };
        let (gone, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut node.in_flight).into_iter().partition(settled);
        node.in_flight = kept;
        self.leave_in_network(gone);
    }

    /// R3 and R4, from outside: compares what an answer showed with what the holder concluded.
    fn judge(&mut self, index: usize, seen: &ReadResult, refused: Option<&Write>) {
        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        let phase = leasing.holder.phase();
        let ReadResult::Record(found) = seen else { return };
        let (by, write) = author(&found.version);
        if by != leasing.acquisition || found.released {
            return;
        }
        // A write can only name versions that were sent before it.
        let refused = refused.filter(|refused| !is_instructed(refused, found));
        let back = refused.map(|refused| author(&refused.version).1.saturating_sub(write));
        if matches!(phase, Phase::Lost(Loss::TakenOver) | Phase::Refused | Phase::Ended(ReleaseOutcome::AlreadyGone)) {
            self.fail(Rule::OwnEvidence);
        } else if back.is_some_and(|back| (1..=2).contains(&back)) {
            self.fail(Rule::OwnWrites);
        } else {
            self.note(Event::Settled);
        }
    }

    /// A node does what its clock asks for.
    pub(super) fn wake(&mut self, index: usize) {
        loop {
            self.step_claim(index, ObserveOutcome::Same);
            self.step_term(index);
            let now = self.local(index);
            let Node { activity: Activity::Leasing(leasing), memory, .. } = self.node(index) else {
                if self.step_campaign(index, now) {
                    continue;
                }
                return;
            };
            let (phase, misses) = (leasing.holder.phase(), leasing.holder.misses());
            match leasing.holder.step(now) {
                _ if matches!(phase, Phase::Ended(_) | Phase::Refused) => self.acquisition_over(index, None),
                _ if leasing.holder.misses() > misses => claim_failed(leasing, memory, now),
                Do::Send => self.write(index, now),
                Do::Read => {
                    leasing.holder.begin_read();
                    self.send(index, now, Request::Read(Consistency::Strong));
                }
                Do::Wait(_) | Do::Idle if leasing.holder.phase() != phase => {}
                Do::Wait(_) | Do::Idle => return,
            }
        }
    }

    /// One step of a campaign without a claim. Returns whether it has claimed.
    fn step_campaign(&mut self, index: usize, now: Moment) -> bool {
        let claims_left = self.claims_left();
        let node = self.node(index);
        let Activity::Following(campaign) = &node.activity else { return false };
        if !node.in_flight.is_empty() && campaign.deadline().is_none_or(|end| now < end) {
            return false;
        }
        node.in_flight.clear();
        let mut campaign = campaign.clone();
        match campaign.step(&mut node.memory.client(now, &JITTER), Conditions::CLEAR) {
            CampaignStep::Claim { .. } if !claims_left => {}
            CampaignStep::Claim { holder, .. } => {
                self.claim(index, campaign, *holder);
                return true;
            }
            CampaignStep::Read { consistency, .. } => {
                node.activity = Activity::Following(campaign);
                self.send(index, now, Request::Read(consistency));
            }
            CampaignStep::Wait(_) => node.activity = Activity::Following(campaign),
            CampaignStep::Held | CampaignStep::Fail(_) => {
                self.note(Event::TurnedAway);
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

    /// Does what the campaign asks for with its claim, until it only waits for the holder.
    fn step_claim(&mut self, index: usize, observed: ObserveOutcome) {
        let now = self.local(index);
        while self.state.nodes[index].leasing().is_some_and(|leasing| leasing.campaign.is_some()) {
            let Node { activity: Activity::Leasing(leasing), memory, .. } = self.node(index) else { return };
            let Some(campaign) = &mut leasing.campaign else { return };
            match campaign.step_claim(&mut leasing.holder, observed, &mut memory.client(now, &JITTER)) {
                ClaimStep::Drive | ClaimStep::Finish => return,
                ClaimStep::TakeBack(_) => self.forget_settled(index),
                ClaimStep::Fail(_) => self.note(Event::TurnedAway),
                ClaimStep::HandOut => {
                    leasing.campaign = None;
                    self.hand_out(index);
                }
                ClaimStep::Refused | ClaimStep::TryAgain => {
                    let campaign = leasing.campaign.take();
                    self.acquisition_over(index, campaign);
                }
                ClaimStep::Over => self.acquisition_over(index, None),
                ClaimStep::Seal { .. } => unreachable!("the model has no fence record"),
            }
        }
    }

    fn send(&mut self, index: usize, now: Moment, request: Request) {
        self.node(index).in_flight.push(InFlight { sent: SentAt(now), request, answer: None });
    }

    fn claim(&mut self, index: usize, campaign: Campaign<Failed>, mut holder: Holder) {
        self.state.claims += 1;
        let acquisition = self.state.claims;
        if acquisition == 1 && self.model.bounds.start == Start::HeldLong {
            holder.set_timing(holder_timing(self.model.long));
        }
        let leasing = Leasing { holder, acquisition, campaign: Some(campaign), held: None, writes: 0 };
        self.node(index).activity = Activity::Leasing(Box::new(leasing));
    }

    fn write(&mut self, index: usize, now: Moment) {
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        leasing.writes += 1;
        let mut write = leasing.holder.begin(SentAt(now), version(leasing.acquisition, leasing.writes));
        // Followers poll every few milliseconds after an announced end, which makes too many states. The simulator has
        // such ends.
        write.plan.ending = None;
        let in_use = leasing.held.as_ref().is_some_and(|held| held.working || held.cancelled.is_none());
        let released_under_work = write.kind == WriteKind::Release && in_use;
        // R1: a shorter deadline is published before the write leaves.
        let held_until = leasing.holder.held_until();
        if let Some(held) = &mut leasing.held {
            held.valid_until = held_until.filter(|_| !held.is_over);
        }
        if released_under_work {
            self.fail(Rule::ReleaseUnderWork);
        }
        self.send(index, now, Request::Write(Box::new(write)));
    }

    /// The holder has nothing left to do. Its campaign goes on, if there is one, or a new one begins.
    fn acquisition_over(&mut self, index: usize, campaign: Option<Campaign<Failed>>) {
        let (now, timing) = (self.local(index), self.model.timing);
        self.leave_node_requests(index);
        self.after_end(index, now);
        if let Some(campaign) = campaign {
            self.node(index).activity = Activity::Following(campaign);
            return;
        }
        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        let reason = leasing.held.as_ref().and_then(|held| held.cancelled);
        let backoff = reason.map_or_else(ClaimBackoff::default, |reason| {
            let last = EndedTerm {
                at: now,
                reason,
                fencing_token: leasing.holder.fencing_token(),
                handed_off: false,
                failures: WorkFailures::default(),
            };
            ClaimBackoff::after_term(last, holder_timing(timing), timing.poll(), JITTER)
        });
        self.begin_campaign(index, backoff);
    }

    /// R7: a refusal or a confirmed release leaves no claim that could be applied. An abandoned lease may be released at
    /// any time.
    fn after_end(&mut self, index: usize, now: Moment) {
        let Some(Leasing { mut holder, acquisition, writes, held, .. }) = self.state.nodes[index].leasing().cloned()
        else {
            return;
        };
        let mut resumed = self.state.record.clone();
        if let Some(record) = &mut resumed {
            Instruct::Resume(record.pauses()).apply(record);
        }
        let is_orphan = |write: &Write| {
            author(&write.version).0 == acquisition
                && write.kind != WriteKind::Release
                && holds(write, resumed.as_ref())
        };
        match holder.phase() {
            Phase::Refused | Phase::Ended(ReleaseOutcome::Released | ReleaseOutcome::AlreadyGone)
                if self.state.late.iter().any(is_orphan) =>
            {
                self.fail(Rule::Orphan);
            }
            Phase::Ended(ReleaseOutcome::Expired) if held.is_some() && self.model.bounds.faults.resigns > 0 => {
                holder.release_late(now);
                self.state.late.push(holder.begin(SentAt(now), version(acquisition, writes + 1)));
            }
            _ => {}
        }
    }

    /// The requests of a node that is gone, or whose acquisition is over, may still arrive.
    pub(super) fn leave_node_requests(&mut self, index: usize) {
        let gone = std::mem::take(&mut self.node(index).in_flight);
        self.leave_in_network(gone);
    }

    fn leave_in_network(&mut self, gone: Vec<InFlight>) {
        for flight in gone {
            let lost = flight.write().filter(|(_, open)| *open).map(|(write, _)| write.clone());
            self.state.late.extend(lost);
        }
    }

    fn begin_campaign(&mut self, index: usize, backoff: ClaimBackoff) {
        let model = self.model;
        let node = self.node(index);
        node.activity = Activity::Following(model.campaign(&mut node.memory, backoff));
    }

    /// Does what the term asks for, until it asks for nothing more.
    pub(super) fn step_term(&mut self, index: usize) {
        let now = self.local(index);
        let drain = self.model.drain();
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        leasing.holder.expire(now);
        loop {
            let Some(leasing) = self.node(index).leasing_mut() else { return };
            let Some(held) = &mut leasing.held else { return };
            let act = held.term.step(&mut leasing.holder, held.work(), now);
            let held_until = leasing.holder.held_until();
            let over = held.is_over || held.valid_until.is_none_or(|until| now >= until);
            if over && held_until.is_some() {
                return self.fail(Rule::Revival);
            }
            held.valid_until = held_until;
            match act {
                TermStep::Cancel(reason) => {
                    held.cancelled.get_or_insert(reason);
                    held.is_over |= reason.is_forced();
                    let hard = leasing.holder.hard_deadline().unwrap_or(now);
                    held.drain_until = Some(if reason.is_forced() { hard } else { now.after(drain) });
                    match reason {
                        EndReason::Deadline => self.note(Event::LostByDeadline),
                        // Only an operator can do that, and there is none here.
                        _ if reason.is_forced() => self.fail(Rule::Exclusion),
                        _ if over => self.fail(Rule::HiddenExpiry),
                        _ if leasing.holder.step_down_request().is_none() => {}
                        _ if leasing.acquisition == self.state.asked => self.note(Event::SteppedDown),
                        _ => self.fail(Rule::NobodyAsked),
                    }
                }
                TermStep::EndValidity => {
                    held.is_over = true;
                    // What work does after its drain timeout is its user's fault.
                    held.working &= leasing.holder.phase() != Phase::Ended(ReleaseOutcome::Expired);
                }
                TermStep::Wait | TermStep::LogAbort | TermStep::Abort => {
                    let overdue = held.drain_until.is_some_and(|until| now >= until);
                    if overdue && held.working && Term::is_draining(&leasing.holder) {
                        self.fail(Rule::Drain);
                    }
                    return self.forget_settled(index);
                }
            }
        }
    }

    fn hand_out(&mut self, index: usize) {
        let timing = self.model.timing;
        let policy = TermPolicy {
            poll_interval: timing.poll(),
            notice: Duration::ZERO,
            drain: self.model.drain(),
            on_drain_timeout: OnDrainTimeout::LetExpire,
            end_at_first_miss: false,
            max_term: None,
            watchdog_timeout: None,
        };
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        let token = leasing.holder.fencing_token();
        leasing.held = Some(Held {
            // Nothing counts from the beginning of the term, so that terms which begin at different times are one
            // state.
            term: Term::new(policy, Moment::default()),
            valid_until: leasing.holder.held_until(),
            is_over: false,
            cancelled: None,
            working: true,
            drain_until: None,
        });
        self.note(Event::HandedOut);
        if self.state.last_token.is_some_and(|last| token <= last) {
            self.fail(Rule::Tokens);
        }
        self.state.last_token = Some(token);
    }

    /// The user gives the lease up.
    pub(super) fn resign(&mut self, index: usize) {
        let now = self.local(index);
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        if let Some(campaign) = &mut leasing.campaign {
            campaign.withdraw();
        } else if let Some(held) = &mut leasing.held {
            held.term.leave(EndReason::Resigned, &mut leasing.holder, now);
        }
        self.step_claim(index, ObserveOutcome::Same);
        self.step_term(index);
    }

    /// Work has ended after its token was cancelled.
    pub(super) fn end_work(&mut self, index: usize) {
        if let Some(held) = self.node(index).leasing_mut().and_then(|leasing| leasing.held.as_mut()) {
            held.working = false;
        }
        self.step_term(index);
    }

    /// Work ends while another caller of the node waits. The release that may follow after all arrives at any time.
    pub(super) fn pass_on(&mut self, index: usize) {
        self.end_work(index);
        let (now, timing) = (self.local(index), self.model.timing);
        let Node { activity: Activity::Leasing(leasing), memory, .. } = self.node(index) else { return };
        let (mut holder, mut after) = (leasing.holder.clone(), memory.clone());
        let client = &mut after.client(now, &JITTER);
        let mut waiter = Campaign::new(policy(timing, holder_timing(timing), Goal::Lock(LOCK)), client);
        let (poll, token) = (timing.poll(), Some(holder.fencing_token()));
        let release = LockRelease::begin(
            &mut holder,
            ReleasePolicy { poll_interval: poll, is_plain: true, fencing_token: token },
            client,
        );
        if !release.awaits_release_change() {
            return;
        }
        // The next try takes the place of the waiter, because a queue would make too many states.
        waiter.leave(client);
        release.end(ReleaseOutcome::Unknown, client);
        *memory = after;
        let late = holder.begin(SentAt(now), version(leasing.acquisition, leasing.writes + 1));
        self.state.late.push(late);
        self.note(Event::PassedOn);
        self.begin_campaign(index, ClaimBackoff::default());
    }

    /// Every further write promises the usual lease, beginning with a heartbeat now.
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
