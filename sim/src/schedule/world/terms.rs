//! Elections, and the ways in which terms end.

use std::time::Duration;

use jiff::SignedDuration;

use super::*;
use crate::schedule::scenario::{TermEnd, term_end};

/// How long runs may continue after an ordinary handoff has begun.
const DRAIN_TIMEOUT: i64 = 30 * SECOND;
/// How long runs may continue in [`Phase::LongDrain`].
const LONG_DRAIN_TIMEOUT: i64 = 15 * MINUTE;

impl Driver {
    pub(super) fn begin_long_drain(&mut self, clock: Timestamp) {
        self.job.allow_runs_within(Duration::from_millis(LONG_DRAIN_TIMEOUT as u64));
        self.job.set_draining(true, clock);
    }
}

impl World {
    pub(super) fn elect(&mut self) {
        self.last_fencing_token += 1;
        let fencing_token = self.last_fencing_token;

        // In the first hour of a rollout, a process of the previous release may win.
        let is_rollout = self.now - self.released_at < 60 * MINUTE && self.releases.len() > 1 && !self.is_quiet();
        let runs_previous_release = is_rollout && self.rng.bool();
        let release = self.releases.len() - if runs_previous_release { 2 } else { 1 };
        let replica = self.rng.usize(..3);
        self.rename_edited_jobs(release, fencing_token);

        let clock = self.time(self.now + self.clock_errors[replica]);
        let term = Term {
            replica,
            release,
            drivers: self.releases[release]
                .iter()
                .map(|job| Driver::new(job, fencing_token, clock, self.now))
                .collect(),
            control: self.control.clone(),
            job_names: self.job_names.clone(),
            phase: Phase::Leading,
        };
        self.trace(|| format!("term {fencing_token} of replica {replica} begins, version {release}"));
        self.oracle.on_election(release, self.unix_now());
        self.truth.on_election(fencing_token, &self.releases[release], &self.records, self.unix_now());
        self.terms.insert(fencing_token, term);
        self.drive_all(fencing_token);

        if !self.is_quiet() {
            self.schedule_term_end(fencing_token, release);
        }
    }

    fn schedule_term_end(&mut self, fencing_token: u64, release: usize) {
        let max_length = if self.rng.u8(..3) == 0 { 10 * MINUTE } else { 2 * DAY };
        let mut length = self.rng.i64(1..max_length);

        if self.is_adversarial && self.rng.bool() {
            // End the term just as the most frequent job starts a run.
            let end = self.local_time(fencing_token) + SignedDuration::from_millis(length);
            let next_run = self.releases[release][0].timetable.next_after(end).unwrap_or(end);
            length += next_run.as_millisecond() - end.as_millisecond();
        }
        self.after(length..length + 150, Event::EndTerm { fencing_token });
    }

    pub(super) fn end_term(&mut self, fencing_token: u64) {
        let kind = term_end(&mut self.rng);
        self.trace(|| format!("term {fencing_token} ends: {kind:?}"));

        let clock = self.local_time(fencing_token);
        let now = self.unix_now();
        let Some(term) = self.terms.get_mut(&fencing_token) else { return };
        let is_deploy = term.release + 1 < self.releases.len();
        self.oracle.on_term_end(now);

        // After a handoff, `drop_term` schedules the next election.
        match kind {
            TermEnd::HandOff => {
                let has_runs = !self.truth.alive_runs(fencing_token).is_empty();
                let has_long_drain = has_runs && self.rng.bool();
                if has_long_drain {
                    term.phase = Phase::LongDrain;
                    for driver in &mut term.drivers {
                        driver.begin_long_drain(clock);
                    }
                    self.truth.count_long_drain();
                    self.drive_all(fencing_token);
                    self.after(0..LONG_DRAIN_TIMEOUT, Event::NoticeEnd { fencing_token });
                } else {
                    term.phase = Phase::HandingOff;
                    self.notice_end(fencing_token);
                    self.after(DRAIN_TIMEOUT..DRAIN_TIMEOUT + 1, Event::DropTerm { fencing_token });
                }
            }
            TermEnd::Deposed => {
                term.phase = Phase::Deposed;
                self.notice_end(fencing_token);
                self.after(0..SECOND, Event::DropTerm { fencing_token });
                self.schedule_takeover(is_deploy);
            }
            TermEnd::Crash => {
                self.drop_term(fencing_token);
                self.schedule_takeover(is_deploy);
            }
            TermEnd::Freeze => {
                term.phase = Phase::Frozen;
                self.drop_runs(fencing_token);
                self.after(SECOND..60 * MINUTE, Event::Thaw { fencing_token });
                self.schedule_takeover(is_deploy);
            }
        }
    }

    /// Schedules the election after a forced end. One in ten of these models an outage of the fleet for up to two days.
    fn schedule_takeover(&mut self, is_deploy: bool) {
        let is_long_outage = self.rng.u8(..10) == 0;
        let max_outage = if self.is_quiet() {
            15 * SECOND
        } else if is_long_outage {
            2 * DAY
        } else if is_deploy {
            60 * MINUTE
        } else {
            15 * SECOND
        };
        let election_at = (self.now + self.rng.i64(SECOND..max_outage)).min(QUIET_FROM);

        let outage = election_at - self.now;
        if self.is_adversarial && outage > 20 * MINUTE && self.rng.bool() {
            // An operator pauses and resumes a job during the outage, so that no leader sees the job paused.
            self.after(0..outage / 2, Event::PauseFirstJob);
            self.after(outage - MINUTE..outage, Event::ResumeAll);
        }
        self.queue.push(election_at.max(self.now + SECOND) as u64, Event::Elect);
    }

    /// The cancellation token of the term fires.
    pub(super) fn notice_end(&mut self, fencing_token: u64) {
        let Some(term) = self.terms.get_mut(&fencing_token) else { return };
        if term.phase == Phase::LongDrain {
            term.phase = Phase::HandingOff;
        }
        for driver in &mut term.drivers {
            driver.job.on_term_ending();
            driver.job.set_draining(false, Timestamp::UNIX_EPOCH);
        }

        // Half of the runs stop when they are told to, and the others ignore the cancellation token.
        for run in self.truth.alive_runs(fencing_token) {
            if self.rng.bool() && self.hang_of(run) != Some(Hang::Forever) {
                self.after(0..SECOND, Event::RunEnds { fencing_token, run, handler: Handler::Stops });
            }
        }
        self.drive_all(fencing_token);
    }

    pub(super) fn drop_term(&mut self, fencing_token: u64) {
        self.drop_runs(fencing_token);

        let Some(term) = self.terms.remove(&fencing_token) else { return };
        if matches!(term.phase, Phase::LongDrain | Phase::HandingOff) {
            self.after(1..SECOND, Event::Elect);
        }
    }
}
