//! Changes from outside: steps of clocks, new releases of the jobs, and the requests of operators.

use super::*;
use crate::plan::{JobIdentity, Occurrence, RequestKind, find_renames, plan_record_move};
use crate::schedule::scenario::{ONE_TIME_JOB, clock_error, next_release};

impl World {
    /// Models a step of one replica's wall clock, as by NTP or an operator. In the quiet days all clocks are corrected.
    pub(super) fn step_clock(&mut self) {
        if self.is_quiet() {
            self.clock_errors = [0; 3];
        } else {
            let replica = self.rng.usize(..3);
            self.clock_errors[replica] = clock_error(&mut self.rng, self.allows_large_clock_errors);
            self.after(1..2 * DAY, Event::ClockStep);
        }

        let are_all_steady = self.clock_errors.iter().all(|error| error.abs() <= 5 * SECOND);
        self.oracle.on_clock_step(are_all_steady, self.unix_now());
        if !are_all_steady {
            self.steady_since = i64::MAX;
        } else if self.steady_since == i64::MAX {
            self.steady_since = self.now;
        }

        // A leader reads its clock at least as often as the control record, so it notices the step by its next poll.
        for driver in self.terms.values_mut().flat_map(|term| &mut term.drivers) {
            driver.calm_since = driver.calm_since.max(self.now + CONTROL_POLL_INTERVAL);
        }
        self.schedule_control_polls();
    }

    /// Lets each term read the control record. Polls that would find no change are not simulated.
    fn schedule_control_polls(&mut self) {
        let fencing_tokens: Vec<u64> = self.terms.keys().copied().collect();
        for fencing_token in fencing_tokens {
            self.after(0..CONTROL_POLL_INTERVAL, Event::PollControl { fencing_token });
        }
    }

    /// Models a rolling deploy: there is a new release, and processes of the previous release may lead for a while.
    pub(super) fn begin_rollout(&mut self) {
        if !self.is_quiet() {
            self.add_release();
            self.after(DAY..10 * DAY, Event::Release);
        }
    }

    fn add_release(&mut self) {
        let now = self.time(self.now);
        let previous = self.releases.last().expect("the world begins with a release");
        let mut release = next_release(previous, now, &mut self.rng);

        // The last reload comes when the quiet days begin. It restores all jobs, so that the final checks cover them.
        if self.is_quiet() {
            for job in &mut release {
                job.is_removed = false;
            }
        }

        self.releases.push(release);
        self.released_at = self.now;
    }

    /// Models a reload of the configuration: the leader gets a new release within its term.
    pub(super) fn reload(&mut self) {
        self.add_release();
        let release = self.releases.len() - 1;
        let fencing_token = self.last_fencing_token;
        let clock = self.local_time(fencing_token);

        if self.phase(fencing_token).is_some_and(Phase::holds_lease) {
            self.reload_term(fencing_token, release, clock);
        }
        if !self.is_quiet() {
            self.schedule_reload(release, clock);
        }
    }

    fn reload_term(&mut self, fencing_token: u64, release: usize, clock: Timestamp) {
        let unpaired_jobs = self.rename_edited_jobs(release, fencing_token);
        let Some(term) = self.terms.get_mut(&fencing_token) else { return };
        term.release = release;
        term.control = self.control.clone();
        term.job_names = self.job_names.clone();
        for job in unpaired_jobs {
            term.drivers[job].has_retired = true;
        }

        for (driver, job) in term.drivers.iter_mut().zip(&self.releases[release]) {
            if job.is_removed {
                driver.job.remove();
            } else if driver.has_retired {
                *driver = Driver::new(job, fencing_token, clock, self.now);
                match term.phase {
                    Phase::LongDrain => driver.begin_long_drain(clock),
                    Phase::HandingOff => driver.job.on_term_ending(),
                    Phase::Leading | Phase::Frozen | Phase::Deposed => {}
                }
            } else {
                driver.job.set_definition(job.timetable.clone(), job.policy, None);
                driver.policy = job.policy;
                driver.calm_since = driver.calm_since.max(self.now);
            }
        }

        self.oracle.on_reload(release, self.unix_now());
        self.truth.on_reload(fencing_token, &self.releases[release], &self.records, self.unix_now());
        self.trace(|| format!("term {fencing_token} reloads, version {release}"));
        self.drive_all(fencing_token);
    }

    fn schedule_reload(&mut self, release: usize, clock: Timestamp) {
        let max_wait = [SECOND, 10 * MINUTE, 6 * DAY][self.rng.usize(..3)];
        let mut wait = self.rng.i64(1..max_wait);

        if self.rng.bool() {
            // Reload just as the most frequent job starts a run.
            let reload_at = clock + jiff::SignedDuration::from_millis(wait);
            let next_run = self.releases[release][0].timetable.next_after(reload_at).unwrap_or(reload_at);
            wait += next_run.as_millisecond() - reload_at.as_millisecond() + self.rng.i64(-20..100);
        }

        let wait = wait.clamp(1, QUIET_FROM + 1 - self.now);
        self.after(wait..wait + 1, Event::Reload);
    }

    /// Gives the jobs their names in `release`, and moves their records. Returns the edited jobs that begin without a
    /// record, because the leader could not pair them with their former names.
    ///
    /// The move of a record is one step here; `tests/behaviour` interrupts it between its requests.
    pub(super) fn rename_edited_jobs(&mut self, release: usize, fencing_token: u64) -> Vec<usize> {
        let jobs = &self.releases[release];
        let new_names: Vec<String> = jobs.iter().enumerate().map(|(index, job)| job_name(index, job.edits)).collect();
        let edited: Vec<usize> = (0..jobs.len()).filter(|job| new_names[*job] != self.job_names[*job]).collect();

        let identity = |&job: &usize| JobIdentity {
            name: &new_names[job],
            timetable: jobs[job].timetable.as_str(),
            replaces: Some(&self.job_names[job]),
            is_derived: false,
        };
        let added: Vec<_> = edited.iter().map(identity).collect();
        let removed: Vec<_> = edited.iter().map(|job| (self.job_names[*job].clone(), String::new())).collect();
        let renames = find_renames(&added, &removed);

        let mut unpaired_jobs = Vec::new();
        for job in edited {
            self.truth.count_edit();
            self.trace(|| format!("job {job} is called {}", new_names[job]));
            let Some(rename) = renames.iter().find(|rename| rename.new == new_names[job]) else {
                self.records[job] = StoredJob::default();
                unpaired_jobs.push(job);
                continue;
            };

            self.control.rename(rename);
            if let Some(old) = &self.records[job].state
                && let Some(record_move) = plan_record_move(&rename.old, old, None, fencing_token, rename.source)
                && let Some(copy) = record_move.copy
            {
                // In the crate, a tombstone in the old record refuses late writes of earlier leaders. Here the new
                // version refuses them.
                self.last_id += 1;
                self.records[job] = StoredJob { version: self.last_id, state: Some(copy) };
            }
        }

        self.job_names = new_names;
        unpaired_jobs
    }

    /// An operator cancels the runs of a job, if possible of a job that has open runs.
    pub(super) fn cancel_runs(&mut self) {
        if self.is_quiet() {
            return;
        }

        let open_runs = |job: usize| self.records[job].state.iter().flat_map(|state| &state.open);
        let busy_jobs: Vec<usize> = (0..self.records.len()).filter(|job| open_runs(*job).next().is_some()).collect();
        let job = self.rng.choice(busy_jobs).unwrap_or_default();
        let runs: Vec<Occurrence> = open_runs(job).map(|run| run.occurrence).collect();

        // Sometimes there is also a pending trigger, which the cancellation must withdraw.
        let now = self.time(self.now);
        if self.rng.u8(..4) == 0 {
            self.control.request(&self.job_names[job], RequestKind::Trigger, now);
        }

        let triggers = self.control.abort(&self.job_names[job], runs.clone(), now);
        self.trace(|| format!("an operator cancels {runs:?} and {triggers:?} of job {job}"));
        for run in runs.into_iter().chain(triggers.into_iter().map(Occurrence::Triggered)) {
            self.truth.on_cancel(job, run, self.now);
        }

        self.schedule_control_polls();
        self.after(2 * MINUTE..2 * MINUTE + 1, Event::AuditCancel { job });
        self.after(1..DAY, Event::Cancel);
    }

    /// An operator deletes the record of a job, so that the job begins anew.
    fn delete_record(&mut self, job: usize) {
        // On the first day, the write that created the record may still be in flight, and would create it again. The
        // one-time job would run a second time.
        if self.now <= DAY || job == ONE_TIME_JOB {
            return;
        }

        // The oracle learns of the wait for a repetition only when that begins, which it now never does.
        let now = self.unix_now();
        for run in self.records[job].state.iter().flat_map(|state| &state.open) {
            self.oracle.job(job).on_retry_wait(run.occurrence, now);
        }

        self.trace(|| format!("the record of job {job} is deleted"));
        self.records[job] = StoredJob::default();
        self.truth.forget_attempts(job);
    }

    pub(super) fn resume_all(&mut self) {
        let now = self.time(self.now);
        for (job, name) in self.job_names.iter().enumerate() {
            let Some(pause) = self.control.paused.get(name) else { continue };
            let pause = pause.since.as_millisecond()..self.unix_now();

            let has_resumed = self.control.resume(name, now);
            if has_resumed {
                self.oracle.job(job).on_pause_end(pause.clone());
                self.truth.on_pause_end(job, pause);
            }
        }
        self.schedule_control_polls();
    }

    fn pause(&mut self, job: usize) {
        let now = self.time(self.now);
        self.control.pause(&self.job_names[job], "", "", now);

        if self.rng.bool() {
            // Resume just before an occurrence, so that the leader may learn of the resumption only after it was due.
            let min_length = self.rng.i64(MINUTE..240 * MINUTE);
            let earliest_end = self.time(self.now + min_length);
            let next_run = self.releases.last().and_then(|jobs| jobs[job].timetable.next_after(earliest_end));
            let length = next_run.unwrap_or(earliest_end).as_millisecond() - now.as_millisecond();
            self.after(length - CONTROL_POLL_INTERVAL..length, Event::ResumeAll);
        }
    }

    /// An operator does something random to a random job. In the quiet days, the operator only resumes all jobs.
    pub(super) fn act_as_operator(&mut self) {
        let job = self.rng.usize(..self.records.len());
        let now = self.time(self.now);
        if self.is_quiet() {
            self.resume_all();
            return;
        }

        // A real leader would have removed the served requests from the control record at its next poll.
        let records = self.job_names.iter().zip(&self.records);
        let served = records.filter_map(|(name, record)| Some((name.clone(), record.state.as_ref()?.served))).collect();
        self.control.remove_served(&served);

        match self.rng.u8(..5) {
            0 => self.pause(job),
            1 => self.resume_all(),
            2 => {
                self.control.request(&self.job_names[job], RequestKind::Trigger, now);
            }
            3 => self.delete_record(job),
            _ => {
                let from = self.now - self.rng.i64(1..12 * 60 * MINUTE);
                let until = self.now - self.rng.i64(1..6 * 60 * MINUTE);
                let backfill = RequestKind::Backfill(self.time(from), self.time(until));
                self.control.request(&self.job_names[job], backfill, now);
            }
        }

        self.schedule_control_polls();
        self.after(1..DAY, Event::Operator);
    }
}
