//! The holder and the rules side by side: both get the same inputs, and must agree.

use super::input::*;
use super::rules::{Fate, Rules, Sent};
use crate::transitions::*;

/// The holder and the rules, side by side.
#[derive(Debug, Clone)]
pub(super) struct Pair {
    pub(super) holder: Holder,
    pub(super) rules: Rules,
    pub(super) now: Moment,
    pub(super) count: u32,
    pub(super) script: Vec<Input>,
    pub(super) ends: Option<Moment>,
}

impl Pair {
    pub(super) fn new(old: Option<Version>, renewal: Renewal) -> Self {
        let rules = Rules {
            phase: Phase::Claiming,
            promise: Promise::Usual,
            old: old.clone(),
            sent: Vec::new(),
            past: Vec::new(),
            reading: false,
            misses: 0,
            hard: None,
            over: at(100),
            tried: false,
            overtook: false,
            renewal,
            due: at(100),
            heartbeat: at(100),
        };
        let holder = Holder::claim(&claimable(old, TOKEN), HolderTiming { renewal, ..timing() }, at(100));
        Self { holder, rules, now: at(100), count: 0, script: Vec::new(), ends: None }
    }

    pub(super) fn which(&self, which: Which) -> Option<Version> {
        let awaited = self.rules.awaited();
        match which {
            Which::Older => awaited.first().cloned(),
            Which::Newer if awaited.len() > 1 => awaited.last().cloned(),
            Which::Newer => None,
        }
    }

    /// `None` if there is no such version.
    pub(super) fn seen(&self, shown: Shown) -> Option<ReadResult> {
        let open: Vec<&Version> = self.rules.open().map(|sent| &sent.name).collect();
        let of = |version: &Version| ObservedRecord {
            version: version.clone(),
            fencing_token: Some(TOKEN),
            ..observed("-")
        };
        let another = |token, writer| ObservedRecord { fencing_token: Some(token), writer, ..observed("x") };
        let found = match shown {
            Shown::Expected => of(self.rules.expected()?),
            Shown::Overwritten => of(&self
                .rules
                .sent
                .iter()
                .rev()
                .find(|sent| sent.fate == Fate::Over && sent.name != *self.name())?
                .name),
            Shown::First => of(open.first().filter(|_| open.len() > 1)?),
            Shown::Latest => of(open.last()?),
            Shown::ExpectedReleased => ObservedRecord { released: true, ..of(self.rules.expected()?) },
            Shown::LatestReleased => ObservedRecord { released: true, ..of(open.last()?) },
            Shown::Another => another(TOKEN + 1, Writer::Ours),
            Shown::AnotherReleased => ObservedRecord { released: true, ..another(TOKEN + 1, Writer::Ours) },
            Shown::Earlier(writer) => another(TOKEN - 1, writer),
            Shown::NewerFormat => another(TOKEN + 1, Writer::Newer),
            Shown::Absent => return Some(ReadResult::Absent),
            Shown::Malformed => return Some(ReadResult::Malformed),
        };
        Some(ReadResult::Record(found))
    }

    pub(super) fn name(&self) -> &Version {
        self.rules.expected().unwrap_or_else(|| &self.rules.sent[0].name)
    }

    pub(super) fn fresh(&mut self) -> Version {
        self.count += 1;
        version(&format!("v{}", self.count))
    }

    pub(super) fn response(&mut self, which: Which, response: Option<Response>) -> bool {
        let (Some(name), Some(response)) = (self.which(which), response) else { return false };
        self.holder.on_response(&name, &response, self.now, 0.0);
        self.rules.answered(&name, &response, self.now);
        true
    }

    pub(super) fn read(&mut self, seen: Option<&ReadResult>) {
        self.holder.on_read(seen, self.now, 0.0);
        self.rules.expire(self.now);
        if std::mem::take(&mut self.rules.reading) {
            match seen {
                Some(seen) => self.rules.shown(seen, true, self.now),
                None => self.rules.miss(self.now),
            }
        }
    }

    /// `false` if the input is impossible here.
    pub(super) fn feed(&mut self, input: Input) -> bool {
        self.now = self.now.after(ms(7));
        self.script.push(input);
        let now = self.now;
        match input {
            Input::Applied(which) => return self.response(which, Some(Response::Applied)),
            Input::Refused(which, shown) => return self.response(which, self.seen(shown).map(Response::Refused)),
            Input::Unknown(which) => return self.response(which, Some(Response::Unknown)),
            Input::Stray => self.holder.on_response(&version("stray"), &Response::Applied, now, 0.0),
            Input::BeginRead => {
                self.holder.begin_read();
                self.rules.reading = true;
            }
            Input::Read(shown) => match self.seen(shown) {
                Some(seen) => self.read(Some(&seen)),
                None => return false,
            },
            Input::ReadFailed => self.read(None),
            Input::Send => return self.send(),
            Input::Poll(pause) => {
                self.now = now.after(ms(pause));
                self.holder.step(self.now);
                self.rules.poll(self.now);
            }
            Input::JustBefore | Input::Expire => {
                let Some(until) = self.rules.held_until() else { return false };
                let early = Duration::from_nanos(u64::from(input == Input::JustBefore));
                self.now = now.max(until.before(early));
                self.holder.expire(self.now);
                self.rules.expire(self.now);
            }
            Input::Resign => {
                self.holder.resign();
                if self.rules.phase == Phase::Holding {
                    self.rules.phase = Phase::Draining;
                }
            }
            Input::WorkEnded => {
                self.holder.work_ended(now);
                self.rules.work_ended(now);
            }
            Input::Abandon => {
                self.holder.abandon();
                if !matches!(self.rules.phase, Phase::Refused | Phase::Ended(_)) {
                    self.rules.phase = Phase::Ended(ReleaseOutcome::Expired);
                }
            }
            Input::Promise(promise) => {
                self.holder.set_timing(HolderTiming { renewal: self.rules.renewal, ..promise.timing() });
                self.rules.promise = promise;
            }
            Input::ReleaseLate => self.release_late(),
            Input::Announce => self.announce(),
            Input::ClockWentBack => {
                self.holder.clock_went_back(now);
                self.rules.clock_went_back(now);
            }
            Input::ReleaseAgain => {
                self.holder.release_again(now);
                if self.rules.phase == Phase::Ended(ReleaseOutcome::Unknown) {
                    (self.rules.phase, self.rules.tried, self.rules.misses) = (Phase::Releasing, false, 0);
                    self.rules.due = now;
                }
            }
        }
        true
    }

    /// An abandoned lease is released as one whose work has ended in time.
    fn release_late(&mut self) {
        self.holder.release_late(self.now);
        if self.rules.phase == Phase::Ended(ReleaseOutcome::Expired) {
            self.rules.phase = Phase::Lost(Loss::Deadline);
            self.rules.work_ended(self.now);
        }
    }

    pub(super) fn announce(&mut self) {
        let ends = self.holder.announce(self.now, ms(1_000), ms(5_000));
        let old = |sent: &Sent| sent.awaited && self.now.since(sent.at) > timing().late / 2;
        let can_announce =
            self.rules.phase == Phase::Holding && self.rules.misses == 0 && !self.rules.sent.iter().any(old);
        assert_eq!(ends.is_some(), can_announce, "announced: {:?}", self.script);
        let range = self.now.after(ms(1_250))..=self.now.after(ms(5_000));
        assert!(ends.is_none_or(|ends| range.contains(&ends)), "{:?}", self.script);
        self.ends = ends.or(self.ends);
    }

    pub(super) fn send(&mut self) -> bool {
        self.holder.renew_now(self.now);
        self.rules.due = self.rules.due.min(self.now);
        let step = self.holder.step(self.now);
        self.rules.poll(self.now);
        if step != Step::Send {
            return false;
        }
        let name = self.fresh();
        self.holder.begin(SentAt(self.now), name.clone());
        self.rules.sends(name, self.now);
        true
    }

    pub(super) fn check(&self) {
        let (holder, rules) = (&self.holder, &self.rules);
        let script = &self.script;
        assert_eq!(holder.phase(), rules.phase, "phase after {script:?}\n{rules:#?}");
        assert_eq!(holder.held_until(), rules.held_until(), "held until, after {script:?}\n{rules:#?}");
        if rules.is_live() || matches!(rules.phase, Phase::Lost(_)) {
            assert_eq!(holder.hard_deadline(), rules.hard_deadline(), "hard limit after {script:?}\n{rules:#?}");
        }
        assert_eq!(holder.misses(), rules.misses, "misses after {script:?}\n{rules:#?}");
        assert_eq!(holder.awaits_read(), rules.reading, "reading after {script:?}");
        assert_eq!(holder.may_be_applied(), rules.open().next().is_some(), "attempts after {script:?}");
        let awaited = rules.awaited();
        assert_eq!(holder.can_send_write(), awaited.len() < 2, "room after {script:?}");
        for sent in &rules.sent {
            assert_eq!(holder.awaits(&sent.name), awaited.contains(&sent.name), "{:?} after {script:?}", sent.name);
        }
        self.check_usefulness();
        self.check_step();
        self.check_next_write();
    }

    /// Until when an answer is of use. For a lease: until its validity is over. For a release: as long as a lease may
    /// be in the record, and at least until it is late.
    pub(super) fn check_usefulness(&self) {
        let useful = |kind| self.holder.useful_until(kind, SentAt(self.now));
        let validity = self.now.after(ms(self.rules.promise.limits().1));
        assert_eq!(useful(WriteKind::Renew), validity);
        assert_eq!(useful(WriteKind::Claim { fencing_token: TOKEN }), validity);
        let release = self.rules.over.max(self.now.after(ms(A))).min(validity);
        assert_eq!(useful(WriteKind::Release), release, "after {:?}\n{:#?}", self.script, self.rules);
    }

    pub(super) fn check_step(&self) {
        let (mut holder, mut rules) = (self.holder.clone(), self.rules.clone());
        let step = holder.step(self.now);
        rules.poll(self.now);
        assert_eq!(step, rules.step(self.now), "asked at {:?} after {:?}\n{rules:#?}", self.now, self.script);
    }

    /// What would be sent next if a write were requested now, and what it names.
    pub(super) fn check_next_write(&self) {
        let (mut holder, mut rules, now, script) = (self.holder.clone(), self.rules.clone(), self.now, &self.script);
        holder.renew_now(now);
        let step = holder.step(now);
        rules.poll(now);
        assert_eq!(holder.phase(), rules.phase, "phase when asked, after {script:?}");
        let wanted = match step {
            Step::Send => "send",
            Step::Read => "read",
            Step::Wait(_) | Step::Idle => "wait",
        };
        assert_eq!(wanted, rules.wanted(now), "{step:?} after {script:?}\n{rules:#?}");
        if let Step::Wait(until) = step {
            // R8, R9: a waiting holder wakes for its deadline.
            assert!(rules.held_until().is_none_or(|deadline| until <= deadline), "{until:?} after {script:?}");
            assert!(until > now, "{until:?} after {script:?}");
        }
        if step != Step::Send {
            return;
        }
        let own = version("own");
        let write = holder.begin(SentAt(now), own.clone());
        let names = rules.names(&own);
        assert_eq!(write.accepted_versions.as_slice(), names, "names after {script:?}\n{rules:#?}");
        let (before, expected) = (rules.deadline(), rules.expected().is_some());
        rules.sends(own, now);
        let kind = rules.sent.last().map(|sent| sent.kind);
        assert_eq!(Some(write.kind), kind, "after {script:?}");
        assert_eq!(
            write.or_absent,
            !expected && (rules.overtook || matches!(write.kind, WriteKind::Claim { .. })),
            "after {script:?}"
        );
        assert_eq!(write.withdrawn_fencing_token, (!expected && rules.overtook).then_some(TOKEN), "after {script:?}");
        assert_eq!(write.lease, ms(rules.promise.limits().0), "after {script:?}");
        let announced = self.ends.map(|ends| ends.since(now));
        let ending = if rules.phase == Phase::Draining { Some(Duration::ZERO) } else { announced };
        let heartbeat = (rules.renewal == Renewal::Scheduled).then_some(ms(H));
        assert_eq!(write.plan, Plan { heartbeat, ending, poll_interval: None }, "after {script:?}");
        // R1: a shorter lease counts from its send.
        assert_eq!(holder.held_until(), rules.held_until(), "once it is sent, after {script:?}");
        assert!(rules.deadline() <= before || before.is_none(), "after {script:?}");
        if rules.is_live() {
            assert_eq!(holder.hard_deadline(), rules.hard_deadline(), "once it is sent, after {script:?}");
        }
    }
}
