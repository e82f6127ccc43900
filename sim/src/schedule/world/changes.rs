//! Clocks that are set, and what operators ask for.

use super::*;
use crate::plan::RequestKind;
use crate::schedule::scenario::{clock_error, next_release};

impl World {
    pub(super) fn step_clock(&mut self) {
        if self.is_quiet() {
            self.ahead = [0; 3];
        } else {
            let replica = self.rng.usize(..3);
            self.ahead[replica] = clock_error(&mut self.rng, self.may_be_wrong);
            self.after(1..2 * DAY, Event::ClockStep);
        }
        let is_steady = self.ahead.iter().all(|ahead| ahead.abs() <= 5 * SECOND);
        self.oracle.clock_set(is_steady, self.start + self.now);
        self.steady_since = match is_steady {
            true if self.steady_since == i64::MAX => self.now,
            true => self.steady_since,
            false => i64::MAX,
        };
        let disturbed = self.terms.values_mut().flat_map(|term| &mut term.jobs);
        disturbed.for_each(|job| job.calm_since = job.calm_since.max(self.now + CONTROL_POLL));
        // A leader looks at its clock at least as often as at the control record.
        self.tell_leaders();
    }

    fn tell_leaders(&mut self) {
        let tokens: Vec<u64> = self.terms.keys().copied().collect();
        tokens.into_iter().for_each(|token| self.after(0..CONTROL_POLL, Event::SeeControl { token }));
    }

    /// The jobs get a new version. Processes of the earlier one may lead for a while.
    pub(super) fn release(&mut self) {
        if !self.is_quiet() {
            let release = next_release(self.releases.last().map_or(&[], Vec::as_slice), &mut self.rng);
            self.releases.push(release);
            self.released_at = self.now;
            self.after(DAY..10 * DAY, Event::Release);
        }
    }

    /// An operator deletes the record of a job, so that it begins anew.
    fn delete(&mut self, job: usize) {
        // The very first write may still be on its way.
        if self.now > DAY {
            self.trace(|| format!("the record of job {job} is deleted"));
            self.records[job] = StoredJob::default();
            self.truth.forget(job);
        }
    }

    pub(super) fn resume_all(&mut self) {
        let now = self.time(self.now);
        for job in 0..self.records.len() {
            let since = self.control.paused.get(&name(job)).map(|pause| pause.since.as_millisecond());
            if let Some(since) = since.filter(|_| self.control.resume(&name(job), now)) {
                self.oracle.job(job).paused(since..self.start + self.now);
                self.truth.paused(job, since..self.start + self.now);
            }
        }
        self.tell_leaders();
    }

    pub(super) fn operate(&mut self) {
        let (index, now) = (self.rng.usize(..self.records.len()), self.time(self.now));
        let job = name(index);
        if self.is_quiet() {
            return self.resume_all();
        }
        // The leader has done so before, at its next look.
        let served = self.records.iter().enumerate();
        let served = served.filter_map(|(job, record)| Some((name(job), record.state.as_ref()?.served))).collect();
        self.control.remove_served(&served);
        match self.rng.u8(..5) {
            0 => {
                self.control.pause(&job, "", "", now);
                if self.rng.bool() {
                    // Right before an occurrence, so that the leader may learn of it too late.
                    let length = self.rng.i64(MINUTE..240 * MINUTE);
                    let end = self.time(self.now + length);
                    let next = self.releases.last().and_then(|jobs| jobs[index].timetable.next_after(end));
                    let length = next.unwrap_or(end).as_millisecond() - now.as_millisecond();
                    self.after(length - CONTROL_POLL..length, Event::Resume);
                }
            }
            1 => self.resume_all(),
            2 => _ = self.control.request(&job, RequestKind::Trigger, now),
            3 => self.delete(index),
            _ => {
                let (from, until) = (self.rng.i64(1..12 * 60 * MINUTE), self.rng.i64(1..6 * 60 * MINUTE));
                let (from, until) = (self.time(self.now - from), self.time(self.now - until));
                _ = self.control.request(&job, RequestKind::Backfill(from, until), now);
            }
        }
        self.tell_leaders();
        self.after(1..DAY, Event::Operator);
    }
}
