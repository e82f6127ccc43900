//! Who leads, and how terms end.

use std::time::Duration;

use jiff::SignedDuration;

use super::*;
use crate::schedule::scenario::{TermEnd, term_end};

/// How long runs may go on after a voluntary end.
const DRAIN: i64 = 30 * SECOND;
/// The same with a long drain timeout.
pub(super) const OVERTIME: i64 = 15 * MINUTE;

impl World {
    pub(super) fn elect(&mut self) {
        self.last_token += 1;
        let token = self.last_token;
        let is_rollout = self.now - self.released_at < 60 * MINUTE && self.releases.len() > 1 && !self.is_quiet();
        let release = self.releases.len() - if is_rollout && self.rng.bool() { 2 } else { 1 };
        let replica = self.rng.usize(..3);
        self.rename(release, token);
        let leading = |job| Leading::new(job, token, self.time(self.now + self.ahead[replica]), self.now);
        let term = Term {
            replica,
            release,
            jobs: self.releases[release].iter().map(leading).collect(),
            control: self.control.clone(),
            names: self.names.clone(),
            is_valid: true,
            is_frozen: false,
            hands_off: false,
            is_in_overtime: false,
        };
        self.trace(|| format!("term {token} of replica {} begins, version {release}", term.replica));
        self.oracle.elected(release, self.start + self.now);
        self.truth.elected(token, &self.releases[release], &self.records, self.start + self.now);
        self.terms.insert(token, term);
        self.drive_all(token);
        if !self.is_quiet() {
            let most = if self.rng.u8(..3) == 0 { 10 * MINUTE } else { 2 * DAY };
            let mut length = self.rng.i64(1..most);
            if self.is_adverse && self.rng.bool() {
                // While the most frequent job starts.
                let due = self.local_time(token) + SignedDuration::from_millis(length);
                let next = self.releases[release][0].timetable.next_after(due).unwrap_or(due);
                length += next.as_millisecond() - due.as_millisecond();
            }
            self.after(length..length + 150, Event::EndTerm { token });
        }
    }

    pub(super) fn end_term(&mut self, token: u64) {
        let kind = term_end(&mut self.rng);
        self.trace(|| format!("term {token} ends: {kind:?}"));
        let clock = self.local_time(token);
        let Some(term) = self.terms.get_mut(&token) else { return };
        let is_deployment = term.release + 1 < self.releases.len();
        self.oracle.term_ends(self.start + self.now);
        match kind {
            TermEnd::HandOff if !self.truth.alive(token).is_empty() && self.rng.bool() => {
                (term.hands_off, term.is_in_overtime) = (true, true);
                for leading in &mut term.jobs {
                    leading.job.allow_runs_within(Duration::from_millis(OVERTIME as u64));
                    leading.job.set_draining(true, clock);
                }
                self.truth.drains();
                self.drive_all(token);
                self.after(0..OVERTIME, Event::Notice { token });
                return;
            }
            TermEnd::HandOff => {
                term.hands_off = true;
                self.notice_end(token);
                self.after(DRAIN..DRAIN + 1, Event::Drop { token });
                return;
            }
            TermEnd::Deposed => {
                term.is_valid = false;
                self.notice_end(token);
                self.after(0..SECOND, Event::Drop { token });
            }
            TermEnd::Crash => self.drop_term(token),
            TermEnd::Freeze => {
                term.is_valid = false;
                term.is_frozen = true;
                self.truth.drop_runs(token, self.start + self.now);
                self.after(SECOND..60 * MINUTE, Event::Thaw { token });
            }
        }
        // Sometimes nobody leads for long.
        let usual = if is_deployment { 60 * MINUTE } else { 15 * SECOND };
        let most = if self.rng.u8(..10) == 0 { 2 * DAY } else { usual };
        let most = if self.is_quiet() { 15 * SECOND } else { most };
        let at = (self.now + self.rng.i64(SECOND..most)).min(self.quiet_from());
        let outage = at - self.now;
        if self.is_adverse && outage > 20 * MINUTE && self.rng.bool() {
            // A pause that no leader sees.
            self.after(0..outage / 2, Event::Pause);
            self.after(outage - MINUTE..outage, Event::Resume);
        }
        self.queue.push(at.max(self.now + SECOND) as u64, Event::Elect);
    }

    /// The token of the term fires.
    pub(super) fn notice_end(&mut self, token: u64) {
        let Some(term) = self.terms.get_mut(&token) else { return };
        term.is_in_overtime = false;
        for leading in &mut term.jobs {
            leading.job.on_term_ending();
            leading.job.set_draining(false, Timestamp::UNIX_EPOCH);
        }
        for run in self.truth.alive(token) {
            // Some runs stop when they are told to, and others go on.
            if self.rng.bool() {
                self.after(0..SECOND, Event::RunEnds { token, run, end: RunEnd::Stopped(None) });
            }
        }
        self.drive_all(token);
    }

    pub(super) fn drop_term(&mut self, token: u64) {
        self.truth.drop_runs(token, self.start + self.now);
        if self.terms.remove(&token).is_some_and(|term| term.hands_off) {
            self.after(1..SECOND, Event::Elect);
        }
    }
}
