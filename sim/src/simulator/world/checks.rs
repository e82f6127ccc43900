//! The checks of invariants (I1 …) and rules (R1 …), by their numbers in `docs/internals/rules.md`.
//!
//! A failed check ends the run, with a message that begins with that number. Some checks are not in this file, but
//! beside the event that could break them:
//!
//! | number | what must hold | checked in |
//! | --- | --- | --- |
//! | I1 | at most one holder is valid | `check`, `check_takeover`, `term.rs` |
//! | I2 | fencing tokens strictly increase | `check_fencing_token` |
//! | I3 | no overwritten version recurs | `../store.rs` |
//! | I4 | a fenced resource accepts no older term | `outside.rs`, `fence.rs` |
//! | I5 | nothing is released while work runs | `driver.rs`, `release.rs`, `crash_release.rs` |
//! | I6 | a candidate leads soon after the faults, and stays | `check_liveness` |
//! | I7 | requests stay within their budget | `check_budget`, `check_calm_budget` |
//! | I10, I11 | operators' requests and pauses are obeyed exactly | `operator.rs` |
//! | I12 | one queued caller reads and claims at a time | `check_turn`, `check_queue` |

use super::*;
use crate::protocol::OVERLOADED_AFTER;
use crate::record::is_instructed;
use crate::simulator::node::{Awaits, Caller};

/// I7: how many requests a node may send for each of its terms and callers, besides polls and heartbeats.
const REQUESTS_PER_TERM: u64 = 12;
/// I7: how many further requests a node may send for each announced end, because followers read more often then.
const REQUESTS_PER_ANNOUNCED_END: u64 = 20;
/// I7: how many early reads a waiter for a lock may send for each holder, before they are nearly as rare as polls.
const EARLY_READS_PER_HOLDER: u64 = 70;

impl World {
    /// Runs the checks that apply after every event: I1, and I6 once the faults have stopped.
    pub(super) fn check(&mut self) {
        self.check_exclusion();

        // Nodes that take turns with a lock have no lasting leader.
        if self.is_quiet() && self.scenario.turn.is_none() {
            self.check_liveness();
        }
    }

    /// Whether this run meets the assumptions of I1: clocks drift within their bounds (A4), and no operator overwrites
    /// the record (A6).
    pub(super) fn exclusion_is_promised(&self) -> bool {
        self.scenario.judged == Judged::Everything && !self.scenario.operator_writes_record()
    }

    /// I1: at most one holder is valid now.
    fn check_exclusion(&mut self) {
        let mut valid = usize::from(self.third_party_is_valid());
        let mut valid_with_failed_clock = 0;
        for node in self.nodes.iter().filter(|node| node.is_valid(self.now)) {
            valid += 1;
            valid_with_failed_clock += usize::from(node.clock_has_failed());
        }

        // A node whose clock stopped or went back breaks assumption A5, so only the fence protects from its work. All
        // other holders must still exclude each other.
        if valid - valid_with_failed_clock > 1 && self.exclusion_is_promised() {
            self.fail(format!("I1: {valid} valid holders"));
        }

        let has_excused_overlap = valid > 1 && valid_with_failed_clock > 0;
        if has_excused_overlap && !self.has_excused_overlap {
            self.stats.counts.exclusion_lost_to_hypervisor += 1;
        }
        self.has_excused_overlap = has_excused_overlap;
    }

    /// I1: the store applies no claim while the work of another holder may still run. This is stricter than
    /// `check_exclusion`, because work may drain after its validity. `claimant` is `None` for a third-party client.
    pub(super) fn check_takeover(&mut self, claimant: Option<Acquisition>) {
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            let local = node.clock.local(self.now);
            let is_other_holder = node.leasing().is_some_and(|leasing| Some(leasing.acquisition) != claimant);
            if let Some(until) = node.protected_until()
                && is_other_holder
                && local < until
                && self.exclusion_is_promised()
            {
                self.fail(format!("I1: taken over from node {index} at {local:?}, whose work may run until {until:?}"));
            }
        }

        self.forget_ended_orphans();
        let has_other_orphan = self.orphans.iter().any(|orphan| Some(orphan.acquisition) != claimant);
        if has_other_orphan && self.exclusion_is_promised() {
            self.fail("I1: taken over from a dead process whose work still runs".into());
        }

        if self.third_party_is_valid() && claimant.is_some() && self.exclusion_is_promised() {
            self.fail("I1: taken over from a third-party client that still believes in its lease".into());
        }
    }

    /// R7: a late copy of a claim is not applied after the claim's refusal or its confirmed release.
    pub(super) fn check_not_given_up(&mut self, claimant: Option<Acquisition>) {
        // The rule holds only for a record that is never deleted and stays readable.
        if self.scenario.may_lose_record() || self.scenario.has(Fault::Damage) {
            return;
        }

        if let Some(claimant) = claimant
            && self.given_up.contains(&claimant)
        {
            self.fail(format!("R7: the claim of acquisition {claimant} was applied after its end"));
        }
    }

    /// I2: fencing tokens rise in the order in which the store applied the claims.
    pub(super) fn check_fencing_token(&mut self, fencing_token: u64) {
        let must_rise = self.scenario.fencing_tokens_rise() || on(Mutant::TokenInDeletedRecord);
        if must_rise && fencing_token <= self.last_fencing_token {
            self.fail(format!("I2: token {fencing_token} after {}", self.last_fencing_token));
        }
        self.last_fencing_token = fencing_token;
    }

    /// R3 and R4, for a write that was refused by a version of the same acquisition. The holder must not conclude that
    /// it has lost the record (R4), and the condition must have accepted the holder's two previous writes (R3).
    pub(super) fn check_refusal(&mut self, index: usize, write: &Write, seen: &ReadResult) {
        let Some(leasing) = self.nodes[index].leasing() else { return };
        let ReadResult::Record(found) = seen else { return };

        let is_own_record = self.store.author_of(&found.version) == Some(leasing.acquisition) && !found.released;
        // Where records are deleted, a late claim may create the record again. Such a record has a version of this
        // acquisition, but belongs to no term.
        if !is_own_record || self.scenario.may_lose_record() || leasing.clock_failed_at.is_some() {
            return;
        }
        self.stats.counts.adopted += 1;

        // `None` if the found version was sent after the refused write, whose condition could not list it then.
        let position = |version: &Version| leasing.attempted.iter().position(|attempted| attempted == version);
        let writes_back = match (position(&write.version), position(&found.version)) {
            (Some(refused), Some(found)) => refused.checked_sub(found),
            _ => None,
        };

        let phase = leasing.holder.phase();
        if matches!(phase, Phase::Lost(Loss::TakenOver) | Phase::Refused | Phase::Ended(ReleaseOutcome::AlreadyGone)) {
            self.fail(format!("R4: node {index} gave up on a record of its own: {found:?}, {phase:?}"));
        }
        if matches!(writes_back, Some(1..=2)) && !is_instructed(write, found) {
            self.fail(format!("R3: node {index} was refused because of its own latest writes: {write:?}"));
        }
    }

    /// I12: of the callers that one client has queued for a lock, only one reads and claims at a time. It must be the
    /// earliest caller, unless the queue is overloaded or this caller has a time limit.
    ///
    /// `place` is the position in `Node::callers` of the caller that is about to read or claim.
    pub(super) fn check_turn(&mut self, index: usize, place: usize) {
        let node = &self.nodes[index];
        let campaign = &node.callers[place].campaign;
        let Some(ticket) = campaign.ticket() else { return };

        let is_overloaded = node.gave_up >= u64::from(OVERLOADED_AFTER);
        let must_be_earliest = !is_overloaded && campaign.deadline().is_none();
        let is_ahead = |other: &Caller| {
            let other_ticket = other.campaign.ticket();
            if other_ticket == Some(ticket) {
                return false;
            }
            other.awaits == Awaits::Response || (must_be_earliest && other_ticket < Some(ticket))
        };

        if node.queued().any(is_ahead) {
            self.fail(format!("I12: a caller of node {index} goes before its turn"));
        }
    }

    /// I12: at least one queued caller has a timer or a request in flight. Otherwise the queue would sleep forever.
    pub(super) fn check_queue(&mut self, index: usize) {
        let node = &self.nodes[index];
        let has_queue = node.queued().next().is_some();
        if has_queue && node.queued().all(|caller| caller.awaits == Awaits::Time(None)) {
            self.fail(format!("I12: no caller of node {index} was woken"));
        }
    }

    /// R9: the cancellation token fires when the validity ends, or as soon after that as the process runs again.
    pub(super) fn check_cancelled_in_time(&mut self, index: usize, valid_until: u64) {
        let node = &self.nodes[index];
        let due = valid_until.max(node.paused_until);
        // A suspend delays the timers by its length, until the keeper next compares them with the clock.
        let compared_by = if node.suspended_until > 0 { node.suspended_until + COMPARE_EVERY } else { 0 };

        if self.now > due.max(compared_by) + MAX_TIMER_DELAY {
            self.fail(format!("R9: node {index} was cancelled {} ns after the end of its validity", self.now - due));
        }
    }

    /// R7: the term stops waiting for work at the drain timeout, or at the hard deadline after a forced end.
    pub(super) fn check_drain(&mut self, index: usize, now: Moment) {
        let Some(leasing) = self.nodes[index].leasing() else { return };
        let Some(held) = &leasing.held else { return };

        let is_draining = held.is_working && Term::is_draining(&leasing.holder);
        if is_draining && held.drain_until.is_none_or(|until| now >= until) {
            self.fail(format!("R7: the work of node {index} drains past its bound"));
        }
    }

    /// R7: after a voluntary end, the lease is renewed for a blocking thread, but is not valid beyond the drain.
    pub(super) fn check_overtime(&mut self, index: usize, now: Moment) {
        let Some(leasing) = self.nodes[index].leasing() else { return };
        let Some(held) = leasing.held.as_ref().filter(|held| held.is_working) else { return };
        let Some(overtime_ends) = held.overtime_ends else { return };

        let is_abandoned = now < overtime_ends && leasing.holder.phase() != Phase::Draining;
        let is_valid_too_long = now >= overtime_ends.before(OVERTIME) && !held.is_over;
        if is_abandoned {
            self.fail(format!("R7: node {index} stops renewing while its blocking thread runs"));
        } else if is_valid_too_long {
            self.fail(format!("R7: the lease of node {index} is valid after its drain"));
        }
    }

    /// I6: from the liveness bound on there is a leader, and always the same one.
    fn check_liveness(&mut self) {
        let valid_node = self.nodes.iter().find(|node| node.is_valid(self.now));
        let leader = valid_node.and_then(Node::leasing).map(|leasing| leasing.acquisition);

        if leader.is_some() && !self.has_recovered {
            self.has_recovered = true;
            let took = self.now - self.quiet_from;
            let bound = self.led_from - self.quiet_from;
            self.stats.recovery.note(took);
            self.stats.worst_recovery = took.saturating_mul(1_000_000) / bound.max(1);
        }

        if self.now < self.led_from {
            for node in &mut self.nodes {
                node.requests_before_calm = node.requests;
            }
            return;
        }

        match (leader, self.steady_leader) {
            (None, _) => self.fail("I6: there is no leader although all faults have stopped".into()),
            (Some(leader), Some(steady)) if leader != steady => {
                self.fail(format!("I6: a healthy leader was replaced: {steady} by {leader}"));
            }
            (leader, _) => self.steady_leader = leader,
        }
    }

    /// I7: how many reads a node may send besides its polls, for each holder of a lock.
    fn early_reads(&self) -> u64 {
        if self.scenario.locks && self.scenario.phase_locked { EARLY_READS_PER_HOLDER } else { 0 }
    }

    /// I7: from the liveness bound to the end of the run, nodes send only polls and heartbeats.
    pub(super) fn check_calm_budget(&mut self) {
        // A slow store is never calm: heartbeats are overdue now and then, and followers send more reads to find them.
        if self.scenario.responses_late.end > 0 {
            return;
        }

        let calm_time = self.end.saturating_sub(self.led_from);
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            let times_in_calm = |interval: Duration| calm_time / node.clock.span(interval).max(1);
            let heartbeats = times_in_calm(node.timing.heartbeat()) + 2;
            let polls = times_in_calm(self.scenario.read_interval(node.timing.poll()));

            // A waiter for a lock pauses for only two thirds of a poll interval, and also reads after each heartbeat.
            let waiter_reads = if self.early_reads() > 0 { polls / 2 + heartbeats + self.early_reads() } else { 0 };
            // Ten more, because a follower may read earlier than it would poll, for a while.
            let reads = polls + 10 + waiter_reads;

            // The holder of a lock sends both heartbeats and reads if another caller of the same node waits.
            let mut due = 0;
            if node.leasing.is_some() {
                due += heartbeats;
            }
            if !node.callers.is_empty() {
                due += reads;
            }

            let sent = node.requests - node.requests_before_calm;
            if sent > due {
                self.fail(format!("I7: node {index} sent {sent} requests in a calm time, {due} were due"));
            }
        }
    }

    /// I7: over the whole run, with its faults, no node sends more requests than its timing allows. The budget covers
    /// polls, writes that are retried after a quarter of a heartbeat, and further reads around each announced end.
    pub(super) fn check_budget(&mut self) {
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            let counts = &self.stats.counts;

            // After a rollout, the node may have run with any of these timings.
            let timings = [Some(node.timing), Some(self.scenario.settings[index].timing), self.scenario.rollout];
            let interval = |timing: Timing| self.scenario.read_interval(timing.poll()).min(timing.heartbeat() / 4) / 2;
            let shortest_interval = timings.into_iter().flatten().map(interval).min().unwrap_or_default();
            let periodic = self.end / nanos(shortest_interval).max(1);

            let for_terms = REQUESTS_PER_TERM * (node.terms + node.calls);
            // A leader that is asked to step down may announce its end too.
            let for_ends = REQUESTS_PER_ANNOUNCED_END * (counts.announced + counts.asked + counts.accepted);
            let for_holders = self.early_reads() * (counts.terms + u64::from(node.incarnation) + 1);
            let allowed = periodic + for_terms + for_ends + for_holders + 50;

            let requests = node.requests;
            if requests > allowed {
                self.fail(format!("I7: node {index} sent {requests} requests, {allowed} are allowed"));
            }
        }
    }
}
