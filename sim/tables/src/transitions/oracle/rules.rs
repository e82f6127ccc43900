//! R1 and R3 to R8, over a history of what was sent and what became of it.

use super::input::*;
use crate::transitions::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// It may have been applied, or may still be.
    Open,
    /// It was found to be applied, and no later write was.
    Current,
    /// A later write was found to be applied, so this one can't be any more.
    Over,
}

#[derive(Debug, Clone)]
pub(super) struct Sent {
    pub(super) name: Version,
    pub(super) at: Moment,
    pub(super) promise: Promise,
    pub(super) kind: WriteKind,
    /// It may create the record.
    pub(super) creates: bool,
    pub(super) fate: Fate,
    pub(super) awaited: bool,
    pub(super) late: bool,
    /// Neither a read nor a later settled write has resolved it yet.
    pub(super) unresolved: bool,
}

/// The rules, applied to a history.
#[derive(Debug, Clone)]
pub(super) struct Rules {
    pub(super) phase: Phase,
    pub(super) promise: Promise,
    /// The version that the claim expects.
    pub(super) old: Option<Version>,
    pub(super) sent: Vec<Sent>,
    /// Overwritten versions that an answer in flight may still show.
    pub(super) past: Vec<Version>,
    pub(super) reading: bool,
    pub(super) misses: u32,
    /// The hard deadline at the moment of the loss.
    pub(super) hard: Option<Moment>,
    pub(super) over: Moment,
    pub(super) tried: bool,
    /// A release came before the claim that creates the record.
    pub(super) overtook: bool,
    pub(super) renewal: Renewal,
    /// When the next request is due, if there is room for it; and the next heartbeat of the absolute schedule.
    pub(super) due: Moment,
    pub(super) heartbeat: Moment,
}

impl Rules {
    pub(super) fn expected(&self) -> Option<&Version> {
        let current = self.sent.iter().find(|sent| sent.fate == Fate::Current);
        current.map(|sent| &sent.name).or(self.old.as_ref())
    }

    pub(super) fn open(&self) -> impl DoubleEndedIterator<Item = &Sent> {
        self.sent.iter().filter(|sent| sent.fate == Fate::Open)
    }

    pub(super) fn awaited(&self) -> Vec<Version> {
        self.sent.iter().filter(|sent| sent.awaited).map(|sent| sent.name.clone()).collect()
    }

    /// R1: the earliest end of the settled write and of all later ones that may still be applied.
    pub(super) fn least(&self, limit: fn(Promise) -> u64) -> Option<Moment> {
        let current = self.sent.iter().find(|sent| sent.fate == Fate::Current)?;
        let may_stand = self.open().chain([current]).filter(|sent| sent.kind != WriteKind::Release);
        may_stand.map(|sent| sent.at.after(ms(limit(sent.promise)))).min()
    }

    pub(super) fn deadline(&self) -> Option<Moment> {
        self.least(|promise| promise.limits().1)
    }

    pub(super) fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Holding | Phase::Draining)
    }

    pub(super) fn held_until(&self) -> Option<Moment> {
        self.deadline().filter(|_| self.is_live())
    }

    pub(super) fn hard_deadline(&self) -> Option<Moment> {
        if self.is_live() { self.least(|promise| promise.limits().2) } else { self.hard }
    }

    pub(super) fn lost(&mut self, loss: Loss) {
        self.hard = self.hard_deadline();
        self.phase = Phase::Lost(loss);
    }

    /// R8: a lease is over at its deadline.
    pub(super) fn expire(&mut self, now: Moment) {
        if self.held_until().is_some_and(|until| now >= until) {
            self.lost(Loss::Deadline);
        }
    }

    /// R4: a write of this acquisition that was found is current. Earlier ones are over.
    pub(super) fn settle(&mut self, name: &Version, now: Moment) {
        let Some(place) = self.sent.iter().position(|sent| sent.name == *name && sent.fate == Fate::Open) else {
            return;
        };
        if self.sent[place + 1..].iter().any(|later| later.awaited) {
            self.past.extend(self.expected().cloned());
            let passed = self.sent[..place].iter().filter(|sent| sent.fate == Fate::Open);
            self.past.extend(passed.map(|sent| sent.name.clone()));
        }
        for sent in &mut self.sent[..=place] {
            (sent.fate, sent.awaited) = (Fate::Over, false);
        }
        self.sent[place].fate = Fate::Current;
        self.sent.iter_mut().for_each(|sent| sent.unresolved = false);
        self.reading = false;
        if self.phase == Phase::Claiming || self.is_live() {
            // R7: what the record may show from now on decides how long a release is retried.
            let may_stand = self.open().chain(&self.sent[place..=place]);
            self.over = may_stand.map(|sent| sent.at.after(ms(sent.promise.limits().0))).max().unwrap_or(self.over);
        }
        if self.phase == Phase::Claiming {
            // The schedule begins with the claim that was sent last.
            self.heartbeat = self.sent.last().map_or(now, |sent| sent.at.after(ms(H)));
            // R1: a lease that is over already is not handed out.
            let over = self.deadline().is_some_and(|until| now >= until);
            self.phase = if over { Phase::Releasing } else { Phase::Holding };
            self.due = now;
        }
        if self.is_live() {
            self.due = if self.renewal == Renewal::OnDemand { Moment::NEVER } else { self.heartbeat };
        }
        self.expire(now);
    }

    pub(super) fn taken(&mut self, loss: Loss) {
        match self.phase {
            Phase::Claiming => self.phase = Phase::Refused,
            Phase::Holding | Phase::Draining => self.lost(loss),
            Phase::Releasing => self.phase = Phase::Ended(ReleaseOutcome::AlreadyGone),
            Phase::Lost(_) | Phase::Refused | Phase::Ended(_) => {}
        }
    }

    pub(super) fn miss(&mut self, now: Moment) {
        self.misses += 1;
        self.tries_again(now);
    }

    /// R5: retries come after 50 ms at first, then twice as late each time, up to an eighth of a heartbeat; those of a
    /// release up to half of one.
    pub(super) fn tries_again(&mut self, now: Moment) {
        let most = if self.phase == Phase::Releasing { H * 1_000 / 2 } else { H * 1_000 / 8 };
        let pause = Duration::from_micros((25_000 << self.misses.min(10)).min(most));
        self.due = now.after(pause);
    }

    pub(super) fn shown(&mut self, seen: &ReadResult, by_read: bool, now: Moment) {
        let claiming = self.phase == Phase::Claiming;
        let creates = claiming && self.expected().is_none();
        let found = match seen {
            ReadResult::Absent if creates && by_read => return self.expected_is_current(now),
            ReadResult::Absent if creates => return self.miss(now),
            ReadResult::Absent | ReadResult::Malformed => return self.taken(Loss::RecordGone),
            ReadResult::Record(found) => found,
        };
        let is_open = self.open().any(|sent| sent.name == found.version);
        let is_base = self.expected() == Some(&found.version);
        match (is_open, is_base) {
            (true, _) if found.released && self.phase == Phase::Releasing => {
                self.phase = Phase::Ended(ReleaseOutcome::Released);
            }
            (true, _) if found.released => self.taken(Loss::ReleasedByAnother),
            (true, _) => {
                self.settle(&found.version, now);
                self.tried = false;
                // A renewal in flight does what this one was to do. A release is always needed.
                if self.awaited().is_empty() || self.phase == Phase::Releasing {
                    self.due = now;
                }
            }
            (_, true) if claiming && by_read => self.expected_is_current(now),
            (_, true) if claiming => self.miss(now),
            (_, true) if found.released => self.taken(Loss::ReleasedByAnother),
            (_, true) => self.expected_is_current(now),
            _ if self.past.contains(&found.version) => {}
            // R6: a lower token, written by this crate, was restored.
            _ if found.writer == Writer::Ours && found.fencing_token.is_some_and(|token| token < TOKEN) => {
                self.taken(Loss::TokenRegressed);
            }
            _ => self.taken(Loss::TakenOver),
        }
    }

    pub(super) fn wrote(&self, seen: &ReadResult) -> bool {
        let ReadResult::Record(found) = seen else { return false };
        self.open().any(|sent| sent.name == found.version) || self.expected() == Some(&found.version)
    }

    pub(super) fn expected_is_current(&mut self, now: Moment) {
        self.sent.iter_mut().for_each(|sent| sent.unresolved = false);
        self.due = now;
    }

    pub(super) fn answered(&mut self, name: &Version, response: &Response, now: Moment) {
        let Some(place) = self.sent.iter().position(|sent| sent.name == *name && sent.awaited) else { return };
        self.sent[place].awaited = false;
        self.expire(now);
        match response {
            Response::Applied => {
                self.settle(name, now);
                self.misses = 0;
                if self.sent[place].kind == WriteKind::Release && self.phase == Phase::Releasing {
                    self.phase = Phase::Ended(ReleaseOutcome::Released);
                }
            }
            // The record that refused a creating claim may be older than the other claim, and deleted since.
            Response::Refused(seen) if self.sent[place].creates && self.is_live() && !self.wrote(seen) => {}
            Response::Refused(ReadResult::Absent)
                if self.phase == Phase::Releasing && self.expected().is_none() && !self.sent[place].creates =>
            {
                (self.overtook, self.tried, self.due) = (true, false, now);
            }
            Response::Refused(seen) => self.shown(seen, false, now),
            Response::Unknown if self.sent[place].late => self.tries_again(now),
            Response::Unknown => self.miss(now),
        }
        if self.awaited().is_empty() {
            self.past.clear();
        }
    }

    /// R5, R7: a late write is one miss. A release is given up when every lease is over.
    pub(super) fn poll(&mut self, now: Moment) {
        self.expire(now);
        for index in 0..self.sent.len() {
            let sent = &mut self.sent[index];
            if sent.awaited && !sent.late && now >= sent.at.after(ms(A)) {
                sent.late = true;
                self.misses += 1;
            }
        }
        if self.phase == Phase::Releasing && self.tried && self.awaited().is_empty() && now >= self.over {
            self.phase = Phase::Ended(ReleaseOutcome::Unknown);
        }
    }

    pub(super) fn sends(&mut self, name: Version, now: Moment) {
        let kind = match self.phase {
            Phase::Claiming => WriteKind::Claim { fencing_token: TOKEN },
            Phase::Holding | Phase::Draining => WriteKind::Renew,
            _ => WriteKind::Release,
        };
        if kind == WriteKind::Release {
            self.tried = true;
        } else {
            self.over = self.over.max(now.after(ms(self.promise.limits().0)));
        }
        self.sent.push(Sent {
            name,
            at: now,
            promise: self.promise,
            kind,
            creates: self.expected().is_none() && (self.overtook || matches!(kind, WriteKind::Claim { .. })),
            fate: Fate::Open,
            awaited: true,
            late: false,
            unresolved: true,
        });
        self.due = now.after(ms(H));
        if self.is_live() {
            // Heartbeats count from send to send. An additional one does not move the next.
            while self.heartbeat <= now && self.renewal == Renewal::Scheduled {
                self.heartbeat = self.heartbeat.after(ms(H));
            }
            self.due = if self.renewal == Renewal::OnDemand { Moment::NEVER } else { self.heartbeat };
        }
    }

    pub(super) fn work_ended(&mut self, now: Moment) {
        match self.phase {
            Phase::Claiming if self.open().next().is_none() => self.phase = Phase::Refused,
            Phase::Claiming | Phase::Holding | Phase::Draining | Phase::Lost(Loss::Deadline | Loss::ClockWentBack) => {
                self.phase = Phase::Releasing;
                self.sent.iter_mut().for_each(|sent| sent.awaited = false);
                (self.reading, self.misses, self.due) = (false, 0, now);
            }
            Phase::Lost(_) => self.phase = Phase::Ended(ReleaseOutcome::AlreadyGone),
            Phase::Releasing | Phase::Refused | Phase::Ended(_) => {}
        }
    }

    pub(super) fn clock_went_back(&mut self, now: Moment) {
        match self.phase {
            Phase::Holding | Phase::Draining => self.phase = Phase::Lost(Loss::ClockWentBack),
            Phase::Claiming if self.open().next().is_some() => self.phase = Phase::Releasing,
            _ => {}
        }
        // No earlier instant means anything, so work has no time left.
        self.hard = Some(now);
        self.over = now.after(ms(self.promise.limits().0));
        self.due = now;
    }

    /// R3: the settled version, the latest that may be applied, and its own: four at most.
    pub(super) fn names(&self, own: &Version) -> Vec<Version> {
        let expected: Vec<Version> = self.expected().cloned().into_iter().collect();
        let mut latest: Vec<Version> =
            self.open().rev().take(3 - expected.len()).map(|sent| sent.name.clone()).collect();
        latest.reverse();
        [expected, latest, vec![own.clone()]].concat()
    }

    /// What the holder must do now, or when to poll it again: when a write is due, when one becomes late, at the
    /// deadline.
    pub(super) fn step(&self, now: Moment) -> Step {
        let wanted = self.wanted(now);
        match wanted {
            "send" if now >= self.due => return Step::Send,
            "read" if now >= self.due => return Step::Read,
            _ if matches!(self.phase, Phase::Lost(_) | Phase::Refused | Phase::Ended(_)) => return Step::Idle,
            _ => {}
        }
        let late = self.sent.iter().filter(|sent| sent.awaited && !sent.late).map(|sent| sent.at.after(ms(A)));
        let due = Some(self.due).filter(|due| wanted != "wait" && *due < Moment::NEVER);
        late.chain(due).chain(self.held_until()).min().map_or(Step::Idle, Step::Wait)
    }

    /// What the holder must do if a write is requested now.
    pub(super) fn wanted(&self, now: Moment) -> &'static str {
        let room = self.awaited().len() < 2;
        let unresolved = self.sent.iter().filter(|sent| sent.unresolved && sent.fate == Fate::Open).count();
        match self.phase {
            Phase::Claiming | Phase::Holding | Phase::Draining if self.reading || !room => "wait",
            Phase::Claiming | Phase::Holding | Phase::Draining if unresolved >= 3 => "read",
            Phase::Releasing if !room || (self.tried && now >= self.over) => "wait",
            Phase::Claiming | Phase::Holding | Phase::Draining | Phase::Releasing => "send",
            Phase::Lost(_) | Phase::Refused | Phase::Ended(_) => "wait",
        }
    }
}
