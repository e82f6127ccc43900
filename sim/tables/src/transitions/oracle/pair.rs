//! Gives the same inputs to a holder and to the oracle, and checks that the two agree.

use super::input::*;
use super::rules::{Request, Rules, SentWrite};
use crate::transitions::*;

/// A holder and its oracle, after the same inputs.
#[derive(Debug, Clone)]
pub(super) struct Pair {
    holder: Holder,
    pub(super) rules: Rules,
    now: Moment,
    /// The inputs so far, for the messages of failed assertions.
    script: Vec<Input>,
    /// The end that the holder has announced last.
    announced_end: Option<Moment>,
}

/// Giving inputs.
impl Pair {
    /// Begins a claim that replaces `claimed_version`, or that creates the record if that is `None`.
    pub(super) fn new(claimed_version: Option<Version>, renewal: Renewal) -> Self {
        let now = at(100);
        let rules = Rules::new(claimed_version.clone(), renewal, now);
        let proof = claimable(claimed_version, FENCING_TOKEN);
        let holder = Holder::claim(&proof, HolderTiming { renewal, ..timing() }, now);

        Self { holder, rules, now, script: Vec::new(), announced_end: None }
    }

    /// Gives `input` to the holder and to the oracle, 7 ms after the previous input. Returns `false` if the input is
    /// impossible in this state, such as a response while no write is in flight.
    pub(super) fn feed(&mut self, input: Input) -> bool {
        self.now = self.now.after(ms(7));
        self.script.push(input);

        let now = self.now;
        match input {
            Input::Send => return self.send(),
            Input::Applied(which) => return self.respond(which, &Response::Applied),
            Input::Refused(which, shown) => {
                let Some(seen) = self.read_result(shown) else { return false };
                return self.respond(which, &Response::Refused(seen));
            }
            Input::Unknown(which) => return self.respond(which, &Response::Unknown),
            // The oracle gets nothing, because the holder must ignore this response.
            Input::StrayResponse => self.holder.on_response(&version("stray"), &Response::Applied, now, 0.0),

            Input::BeginRead => {
                self.holder.begin_read();
                self.rules.is_reading = true;
            }
            Input::Read(shown) => {
                let Some(seen) = self.read_result(shown) else { return false };
                self.finish_read(Some(&seen));
            }
            Input::ReadFailed => self.finish_read(None),

            Input::StepAfter(pause) => {
                self.now = now.after(ms(pause));
                self.holder.step(self.now);
                self.rules.on_step(self.now);
            }
            Input::JustBeforeDeadline => return self.expire_before_deadline(Duration::from_nanos(1)),
            Input::AtDeadline => return self.expire_before_deadline(Duration::ZERO),
            Input::ClockWentBack => {
                self.holder.clock_went_back(now);
                self.rules.clock_went_back(now);
            }
            Input::SetLease(lease_length) => {
                self.holder.set_timing(HolderTiming { renewal: self.rules.renewal, ..lease_length.timing() });
                self.rules.lease_length = lease_length;
            }

            Input::Announce => self.announce(),
            Input::Resign => {
                self.holder.resign();
                self.rules.resign();
            }
            Input::WorkEnded => {
                self.holder.work_ended(now);
                self.rules.work_ended(now);
            }
            Input::Abandon => {
                self.holder.abandon();
                self.rules.abandon();
            }
            Input::ReleaseLate => {
                self.holder.release_late(now);
                self.rules.release_late(now);
            }
            Input::ReleaseAgain => {
                self.holder.release_again(now);
                self.rules.release_again(now);
            }
        }
        true
    }

    /// Requests a write now, and sends it. Returns `false` if the holder does not allow a write.
    fn send(&mut self) -> bool {
        self.holder.renew_now(self.now);
        self.rules.renew_now(self.now);

        let step = self.holder.step(self.now);
        self.rules.on_step(self.now);
        if step != Step::Send {
            return false;
        }

        let new_version = version(&format!("v{}", self.rules.writes.len() + 1));
        self.holder.begin(SentAt(self.now), new_version.clone());
        self.rules.on_send(new_version, self.now);
        true
    }

    /// Delivers the response to a write in flight. Returns `false` if there is no such write.
    fn respond(&mut self, which: Which, response: &Response) -> bool {
        let awaited = self.rules.awaited_versions();
        let version = match (which, awaited.as_slice()) {
            (Which::Older, [oldest, ..]) => oldest,
            (Which::Newer, [_, .., newest]) => newest,
            (Which::Older | Which::Newer, _) => return false,
        };

        self.holder.on_response(version, response, self.now, 0.0);
        self.rules.on_response(version, response, self.now);
        true
    }

    fn finish_read(&mut self, seen: Option<&ReadResult>) {
        self.holder.on_read(seen, self.now, 0.0);
        self.rules.on_read(seen, self.now);
    }

    /// The record that `shown` stands for. `None` if the history has no such version.
    fn read_result(&self, shown: Shown) -> Option<ReadResult> {
        let pending: Vec<&Version> = self.rules.pending_writes().map(|write| &write.version).collect();
        let own = |version: &Version| ObservedRecord {
            version: version.clone(),
            fencing_token: Some(FENCING_TOKEN),
            ..observed("-")
        };
        let foreign =
            |fencing_token, writer| ObservedRecord { fencing_token: Some(fencing_token), writer, ..observed("x") };

        let found = match shown {
            Shown::Expected => own(self.rules.expected_version()?),
            Shown::Overwritten => own(&self.rules.last_superseded_write()?.version),
            Shown::FirstPending if pending.len() > 1 => own(pending[0]),
            // A single pending write is the case `LatestPending`.
            Shown::FirstPending => return None,
            Shown::LatestPending => own(pending.last()?),
            Shown::ExpectedReleased => ObservedRecord { released: true, ..own(self.rules.expected_version()?) },
            Shown::LatestPendingReleased => ObservedRecord { released: true, ..own(pending.last()?) },
            Shown::Another => foreign(FENCING_TOKEN + 1, Writer::Ours),
            Shown::AnotherReleased => ObservedRecord { released: true, ..foreign(FENCING_TOKEN + 1, Writer::Ours) },
            Shown::Earlier(writer) => foreign(FENCING_TOKEN - 1, writer),
            Shown::NewerFormat => foreign(FENCING_TOKEN + 1, Writer::Newer),
            Shown::Absent => return Some(ReadResult::Absent),
            Shown::Malformed => return Some(ReadResult::Malformed),
        };
        Some(ReadResult::Record(found))
    }

    /// Advances the time to `margin` before the deadline, unless that has passed, and lets the holder check its
    /// deadline. Returns `false` if the lease is not held.
    fn expire_before_deadline(&mut self, margin: Duration) -> bool {
        let Some(deadline) = self.rules.held_until() else { return false };
        self.now = self.now.max(deadline.before(margin));

        self.holder.expire(self.now);
        self.rules.expire(self.now);
        true
    }

    /// Asks the holder to announce its end, and checks the result.
    fn announce(&mut self) {
        let end = self.holder.announce(self.now, ms(1_000), ms(5_000));

        // An announcement reaches followers only while heartbeats succeed and are fast.
        let is_slow = |write: &SentWrite| write.is_awaited && self.now.since(write.sent_at) > timing().late / 2;
        let has_slow_write = self.rules.writes.iter().any(is_slow);
        let can_announce = self.rules.phase == Phase::Holding && self.rules.misses == 0 && !has_slow_write;
        assert_eq!(end.is_some(), can_announce, "announced: {:?}", self.script);

        // Followers get at least one poll interval and 250 ms to read the announcement, and at most the notice of 5 s.
        if let Some(end) = end {
            let allowed_ends = self.now.after(ms(1_250))..=self.now.after(ms(5_000));
            assert!(allowed_ends.contains(&end), "{:?}", self.script);
            self.announced_end = Some(end);
        }
    }
}

/// Comparing the holder with the oracle. Checks that need a further input give it to a copy.
impl Pair {
    pub(super) fn check(&self) {
        self.check_lease();
        self.check_requests_in_flight();
        self.check_useful_until();
        self.check_step();
        self.check_requested_write();
    }

    fn check_lease(&self) {
        let Self { holder, rules, script, .. } = self;
        assert_eq!(holder.phase(), rules.phase, "phase after {script:?}\n{rules:#?}");
        assert_eq!(holder.held_until(), rules.held_until(), "held until, after {script:?}\n{rules:#?}");
        if rules.is_held() || matches!(rules.phase, Phase::Lost(_)) {
            assert_eq!(holder.hard_deadline(), rules.hard_deadline(), "hard limit after {script:?}\n{rules:#?}");
        }
        assert_eq!(holder.misses(), rules.misses, "misses after {script:?}\n{rules:#?}");
    }

    fn check_requests_in_flight(&self) {
        let Self { holder, rules, script, .. } = self;
        assert_eq!(holder.awaits_read(), rules.is_reading, "reading after {script:?}");
        assert_eq!(holder.may_be_applied(), rules.has_pending_write(), "pending writes after {script:?}");

        let awaited = rules.awaited_versions();
        assert_eq!(holder.can_send_write(), awaited.len() < 2, "can send a write after {script:?}");
        for SentWrite { version, .. } in &rules.writes {
            assert_eq!(holder.awaits(version), awaited.contains(version), "{version:?} after {script:?}");
        }
    }

    /// Checks until when the driver should wait for the response to a write that is sent now.
    fn check_useful_until(&self) {
        let useful_until = |kind| self.holder.useful_until(kind, SentAt(self.now));

        // The response to a claim or a renewal is useful until the validity of that write is over.
        let validity_ends = self.now.after(self.rules.lease_length.timing().validity);
        assert_eq!(useful_until(WriteKind::Renew), validity_ends);
        assert_eq!(useful_until(WriteKind::Claim { fencing_token: FENCING_TOKEN }), validity_ends);

        // The response to a release is useful while the record may show a lease, but for at least one operation timeout
        // and at most one validity.
        let late_at = self.now.after(ms(A));
        let expected = self.rules.lease_over.max(late_at).min(validity_ends);
        assert_eq!(useful_until(WriteKind::Release), expected, "after {:?}\n{:#?}", self.script, self.rules);
    }

    /// Checks the step that the holder would take now.
    fn check_step(&self) {
        let Self { now, script, .. } = self;
        let mut holder = self.holder.clone();
        let mut rules = self.rules.clone();

        let step = holder.step(*now);
        rules.on_step(*now);
        assert_eq!(step, rules.expected_step(*now), "step at {now:?} after {script:?}\n{rules:#?}");
    }

    /// Checks what the holder would do if a write were requested now.
    fn check_requested_write(&self) {
        let now = self.now;
        let script = &self.script;
        let mut holder = self.holder.clone();
        let mut rules = self.rules.clone();

        holder.renew_now(now);
        let step = holder.step(now);
        rules.on_step(now);
        assert_eq!(holder.phase(), rules.phase, "phase when a write is requested, after {script:?}");

        let request = match step {
            Step::Send => Some(Request::Write),
            Step::Read => Some(Request::Read),
            Step::Wait(_) | Step::Idle => None,
        };
        assert_eq!(request, rules.allowed_request(now), "{step:?} after {script:?}\n{rules:#?}");

        match step {
            Step::Wait(until) => {
                // R8, R9: a waiting holder wakes at its deadline at the latest.
                assert!(rules.held_until().is_none_or(|deadline| until <= deadline), "{until:?} after {script:?}");
                assert!(until > now, "{until:?} after {script:?}");
            }
            Step::Send => self.check_write(holder, rules),
            Step::Read | Step::Idle => {}
        }
    }

    /// Checks the write that `holder` has asked to send, and the deadlines once that write is sent.
    fn check_write(&self, mut holder: Holder, mut rules: Rules) {
        let script = &self.script;
        let own_version = version("own");
        let accepted_versions = rules.accepted_versions(&own_version);
        let deadline_before = rules.deadline();
        let expects_no_record = rules.expected_version().is_none();

        let write = holder.begin(SentAt(self.now), own_version.clone());
        rules.on_send(own_version, self.now);

        // R3, R7: the write's condition.
        let is_claim = matches!(write.kind, WriteKind::Claim { .. });
        let withdraws_claim = expects_no_record && rules.has_release_overtaken_claim;
        assert_eq!(write.accepted_versions.as_slice(), accepted_versions, "versions after {script:?}\n{rules:#?}");
        assert_eq!(write.or_absent, withdraws_claim || (expects_no_record && is_claim), "after {script:?}");

        // The write's effect on the record.
        let withdrawn_fencing_token = if withdraws_claim { Some(FENCING_TOKEN) } else { None };
        assert_eq!(Some(write.kind), rules.writes.last().map(|sent| sent.kind), "after {script:?}");
        assert_eq!(write.withdrawn_fencing_token, withdrawn_fencing_token, "after {script:?}");
        assert_eq!(write.lease, rules.lease_length.timing().lease, "after {script:?}");
        assert_eq!(write.plan, self.expected_plan(&rules), "after {script:?}");

        // R1: a shorter lease counts from its send, and no send makes the deadline later.
        assert_eq!(holder.held_until(), rules.held_until(), "once it is sent, after {script:?}");
        if deadline_before.is_some() {
            assert!(rules.deadline() <= deadline_before, "after {script:?}");
        }
        if rules.is_held() {
            assert_eq!(holder.hard_deadline(), rules.hard_deadline(), "once it is sent, after {script:?}");
        }
    }

    /// The plan that a write must announce to followers if it is sent now, in the state `rules`.
    fn expected_plan(&self, rules: &Rules) -> Plan {
        let heartbeat = match rules.renewal {
            Renewal::Scheduled => Some(ms(H)),
            Renewal::OnDemand => None,
        };
        let ending = match rules.phase {
            Phase::Draining => Some(Duration::ZERO),
            _ => self.announced_end.map(|end| end.since(self.now)),
        };

        Plan { heartbeat, ending, poll_interval: None }
    }
}
