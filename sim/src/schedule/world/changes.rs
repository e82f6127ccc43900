//! Clocks that are set, new versions of the jobs, and what operators ask for.

use std::time::Duration;

use super::terms::OVERTIME;
use super::*;
use crate::plan::{JobIdentity, Occurrence, RequestKind, find_renames, plan_record_move};
use crate::schedule::scenario::{ONE_TIME, clock_error, next_release};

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
            self.add_release();
            self.after(DAY..10 * DAY, Event::Release);
        }
    }

    fn add_release(&mut self) {
        let now = self.time(self.now);
        let mut release = next_release(self.releases.last().map_or(&[], Vec::as_slice), now, &mut self.rng);
        release.iter_mut().for_each(|job| job.is_removed &= !self.is_quiet());
        self.releases.push(release);
        self.released_at = self.now;
    }

    /// The last reload brings all jobs back, when the quiet days begin.
    pub(super) fn reload(&mut self) {
        self.add_release();
        let (token, release) = (self.last_token, self.releases.len() - 1);
        let clock = self.local_time(token);
        let is_led = self.terms.get(&token).is_some_and(|term| term.is_valid);
        let strangers = if is_led { self.rename(release, token) } else { Vec::new() };
        if let Some(term) = self.terms.get_mut(&token).filter(|term| term.is_valid) {
            (term.release, term.control, term.names) = (release, self.control.clone(), self.names.clone());
            strangers.into_iter().for_each(|job| term.jobs[job].has_retired = true);
            for (leading, job) in term.jobs.iter_mut().zip(&self.releases[release]) {
                if job.is_removed {
                    leading.job.remove();
                } else if leading.has_retired {
                    *leading = Leading::new(job, token, clock, self.now);
                    if term.is_in_overtime {
                        leading.job.allow_runs_within(Duration::from_millis(OVERTIME as u64));
                        leading.job.set_draining(true, clock);
                    } else if term.hands_off {
                        leading.job.on_term_ending();
                    }
                } else {
                    leading.job.set_definition(job.timetable.clone(), job.policy, None);
                    (leading.policy, leading.calm_since) = (job.policy, leading.calm_since.max(self.now));
                }
            }
            self.oracle.reloaded(release, self.start + self.now);
            self.truth.reloaded(token, &self.releases[release], &self.records, self.start + self.now);
            self.trace(|| format!("term {token} reloads, version {release}"));
            self.drive_all(token);
        }
        if !self.is_quiet() {
            let most = [SECOND, 10 * MINUTE, 6 * DAY][self.rng.usize(..3)];
            let mut wait = self.rng.i64(1..most);
            if self.rng.bool() {
                // While the most frequent job starts.
                let due = clock + jiff::SignedDuration::from_millis(wait);
                let next = self.releases[release][0].timetable.next_after(due).unwrap_or(due);
                wait += next.as_millisecond() - due.as_millisecond() + self.rng.i64(-20..100);
            }
            let wait = wait.clamp(1, self.quiet_from() + 1 - self.now);
            self.after(wait..wait + 1, Event::Reload);
        }
    }

    /// The leader gives the jobs the names of this release. Returns those that begin anew, because it does not see which
    /// they replace. The move of a record is one step here; `tests/behaviour` interrupts it between its requests.
    pub(super) fn rename(&mut self, release: usize, token: u64) -> Vec<usize> {
        let jobs = &self.releases[release];
        let names: Vec<String> = jobs.iter().enumerate().map(|(index, job)| name(index, job.edits)).collect();
        let edited: Vec<usize> = (0..names.len()).filter(|job| names[*job] != self.names[*job]).collect();
        let added = edited.iter().map(|job| JobIdentity {
            name: &names[*job],
            timetable: jobs[*job].timetable.as_str(),
            replaces: Some(&self.names[*job]),
            is_derived: false,
        });
        let gone = edited.iter().map(|job| (self.names[*job].clone(), String::new()));
        let pairs = find_renames(&added.collect::<Vec<_>>(), &gone.collect::<Vec<_>>());
        let mut strangers = Vec::new();
        for job in edited {
            self.truth.edited();
            self.trace(|| format!("job {job} is called {}", names[job]));
            if let Some(pair) = pairs.iter().find(|pair| pair.new == names[job]) {
                self.control.rename(pair);
                // The mark on the old record refuses the late writes of earlier leaders, as a new version does here.
                if let Some(copy) = self.records[job]
                    .state
                    .as_ref()
                    .and_then(|old| plan_record_move(old, None, token, pair.source)?.copy)
                {
                    self.flights += 1;
                    self.records[job] = StoredJob { version: self.flights, state: Some(copy) };
                }
            } else {
                self.records[job] = StoredJob::default();
                strangers.push(job);
            }
        }
        self.names = names;
        strangers
    }

    /// An operator cancels the runs of a job, if possible of one that has some.
    pub(super) fn cancel(&mut self) {
        if self.is_quiet() {
            return;
        }
        let open = |job: usize| self.records[job].state.iter().flat_map(|state| &state.open).map(|run| run.occurrence);
        let busy: Vec<usize> = (0..self.records.len()).filter(|job| open(*job).next().is_some()).collect();
        let job = self.rng.choice(busy).unwrap_or_default();
        let runs: Vec<Occurrence> = open(job).collect();
        let now = self.time(self.now);
        if self.rng.u8(..4) == 0 {
            self.control.request(&self.names[job], RequestKind::Trigger, now);
        }
        let triggers = self.control.abort(&self.names[job], runs.clone(), now);
        self.trace(|| format!("an operator cancels {runs:?} and {triggers:?} of job {job}"));
        for run in runs.into_iter().chain(triggers.into_iter().map(Occurrence::Triggered)) {
            self.truth.cancelled(job, run, self.now);
        }
        self.tell_leaders();
        self.after(2 * MINUTE..2 * MINUTE + 1, Event::AuditCancel { job });
        self.after(1..DAY, Event::Cancel);
    }

    /// An operator deletes the record of a job, so that it begins anew.
    fn delete(&mut self, job: usize) {
        // The very first write may still be on its way, and a one-time job would run again.
        if self.now > DAY && job != ONE_TIME {
            self.trace(|| format!("the record of job {job} is deleted"));
            self.records[job] = StoredJob::default();
            self.truth.forget(job);
        }
    }

    pub(super) fn resume_all(&mut self) {
        let now = self.time(self.now);
        for job in 0..self.records.len() {
            let since = self.control.paused.get(&self.names[job]).map(|pause| pause.since.as_millisecond());
            if let Some(since) = since.filter(|_| self.control.resume(&self.names[job], now)) {
                self.oracle.job(job).paused(since..self.start + self.now);
                self.truth.paused(job, since..self.start + self.now);
            }
        }
        self.tell_leaders();
    }

    pub(super) fn operate(&mut self) {
        let (index, now) = (self.rng.usize(..self.records.len()), self.time(self.now));
        let job = self.names[index].clone();
        if self.is_quiet() {
            return self.resume_all();
        }
        // The leader has done so before, at its next look.
        let served = self.records.iter().enumerate();
        let served =
            served.filter_map(|(job, record)| Some((self.names[job].clone(), record.state.as_ref()?.served))).collect();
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
