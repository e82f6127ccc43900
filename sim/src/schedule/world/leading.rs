//! How a leader executes the steps of its jobs, and what the network does to its requests.

use super::*;
use crate::plan::{JobState, JobStep, Occurrence, OpenRun, Retries};
use crate::schedule::audit::CLOCK_ERROR_AFTERMATH;
use crate::schedule::scenario::ONE_TIME_JOB;
use crate::schedule::store::JobWrite;

impl World {
    /// Drives all jobs of a term, and drops the term if they have finished draining.
    pub(super) fn drive_all(&mut self, fencing_token: u64) {
        for job in 0..self.records.len() {
            self.drive(fencing_token, job);
        }

        let Some(term) = self.terms.get(&fencing_token) else { return };
        let is_ending = term.drivers.iter().any(|driver| driver.is_done);
        let are_all_finished = term.drivers.iter().all(|driver| driver.is_done || driver.has_retired);
        if is_ending && are_all_finished {
            self.drop_term(fencing_token);
        }
    }

    /// Executes the steps of one job until the job must wait, as the crate's `JobDriver` does.
    pub(super) fn drive(&mut self, fencing_token: u64, job: usize) {
        let clock = self.local_time(fencing_token);
        loop {
            let Some(term) = self.terms.get_mut(&fencing_token) else { return };
            let driver = &mut term.drivers[job];
            if driver.request_in_flight.is_some() || driver.has_retired {
                return;
            }

            let control = term.control.for_job(&term.job_names[job]);
            match driver.job.next(&control, clock) {
                JobStep::Read => {
                    self.send(fencing_token, job, Request::Read);
                    return;
                }
                JobStep::Write(state) => {
                    self.write(fencing_token, job, *state, clock);
                    return;
                }
                JobStep::Start(run) if term.phase.holds_lease() => self.start_run(fencing_token, job, &run),
                // The lease is checked just before each start, so a deposed leader starts nothing.
                JobStep::Start(run) => {
                    driver.job.on_term_ending();
                    driver.job.on_run_end(run.occurrence, RunEnd::Stopped(None));
                }
                JobStep::Abort(occurrence) => {
                    if let Some(run) = self.find_alive_run(fencing_token, job, occurrence) {
                        self.truth.on_abort(run);
                        self.after(1..5 * SECOND, Event::RunEnds { fencing_token, run, handler: Handler::Stops });
                    }
                }
                JobStep::Cancel(occurrence) => self.cancel_for_overlap(fencing_token, job, occurrence),
                JobStep::Wait(None) => return,
                JobStep::Wait(Some(until)) => {
                    let wait = (until.as_millisecond() - clock.as_millisecond()).max(1);
                    let wake_at = self.now + wait;
                    if driver.wake_at != Some(wake_at) {
                        driver.wake_at = Some(wake_at);
                        self.queue.push(wake_at as u64, Event::Wake { fencing_token, job });
                    }
                    return;
                }
                JobStep::Retire => driver.has_retired = true,
                JobStep::Done => {
                    driver.is_done = true;
                    return;
                }
            }
        }
    }

    fn write(&mut self, fencing_token: u64, job: usize, state: JobState, clock: Timestamp) {
        let term = &self.terms[&fencing_token];
        let driver = &term.drivers[job];

        // S5: a removed job starts no run.
        let starts_run = state.open.iter().any(|run| run.token == Some(fencing_token) && run.at == clock);
        let is_removed = self.releases[term.release][job].is_removed && driver.calm_since < self.now;
        self.truth.check(!(starts_run && is_removed), || format!("S5: the removed job {job} starts a run"));

        // The new version is the id that `send` gives to this request.
        let decision = self.decision(term, job);
        let write = JobWrite { replaces: driver.version, version: self.last_id + 1, state, decision };
        self.send(fencing_token, job, Request::Write(Box::new(write)));
    }

    fn find_alive_run(&self, fencing_token: u64, job: usize, occurrence: Occurrence) -> Option<AliveRun> {
        let runs = self.truth.alive_runs(fencing_token);
        runs.into_iter().find(|run| run.job == job && run.occurrence == occurrence)
    }

    pub(super) fn hang_of(&self, run: AliveRun) -> Option<Hang> {
        self.hung_runs.iter().find(|(hung, _)| *hung == run).map(|(_, hang)| *hang)
    }

    /// If `run` has hung, tells the oracle that it is over.
    fn end_hang(&mut self, run: AliveRun) {
        let Some(index) = self.hung_runs.iter().position(|(hung, _)| *hung == run) else { return };
        self.hung_runs.swap_remove(index);

        let now = self.unix_now();
        self.oracle.job(run.job).on_hang_end(run.occurrence, now);
    }

    /// Ends all runs of a term without a result.
    pub(super) fn drop_runs(&mut self, fencing_token: u64) {
        for run in self.truth.alive_runs(fencing_token) {
            self.end_hang(run);
        }
        self.truth.drop_runs(fencing_token, self.unix_now());
    }

    /// Tells a run to stop for a newer occurrence. The run may ignore that, or succeed before it can stop.
    fn cancel_for_overlap(&mut self, fencing_token: u64, job: usize, occurrence: Occurrence) {
        let Some(run) = self.find_alive_run(fencing_token, job, occurrence) else { return };
        self.truth.on_replace(run);

        let ignores_cancellation = match self.hang_of(run) {
            Some(hang) => hang == Hang::Forever,
            None => self.rng.u8(..4) == 0,
        };
        if ignores_cancellation {
            return;
        }

        let handler = match self.rng.u8(..4) {
            0 => Handler::Completes,
            1 => Handler::StopsWithOk,
            _ => Handler::Stops,
        };
        self.after(1..SECOND, Event::RunEnds { fencing_token, run, handler });
    }

    /// The circumstances in which the leader of `term` now decides about `job`.
    fn decision(&self, term: &Term, job: usize) -> Decision {
        let driver = &term.drivers[job];
        let leads_job = term.phase == Phase::Leading && !self.releases[term.release][job].is_removed;
        let unix_time = |time: i64| time.saturating_add(self.start);
        Decision {
            policy: driver.policy,
            now: unix_time(self.now),
            clock_error: self.clock_errors[term.replica],
            calm_since: if leads_job { unix_time(driver.calm_since) } else { i64::MAX },
            steady_since: unix_time(self.steady_since),
        }
    }

    /// Checks the liveness of each job under the latest leader, and repeats that within an hour.
    pub(super) fn audit_liveness(&mut self) {
        if let Some(term) = self.terms.values().next_back() {
            for (job, record) in self.records.iter().enumerate() {
                let Some(state) = &record.state else { continue };
                // After the record was deleted, a frozen process of an earlier release may have created it again.
                if state.timetable != self.releases[term.release][job].timetable.to_string() {
                    continue;
                }

                let decision = self.decision(term, job);
                let control = term.control.for_job(&term.job_names[job]);
                self.truth.check_progress(job, state, &control, &decision);
            }
        }

        self.after(1..60 * MINUTE, Event::Audit);
    }

    /// Whether the term still holds the lease, the job has a record, and no fault has disturbed the job for a minute.
    fn is_calm(&self, fencing_token: u64, job: usize) -> bool {
        let Some(term) = self.terms.get(&fencing_token) else { return false };
        term.phase.holds_lease()
            && term.drivers[job].calm_since < self.now - MINUTE
            && self.records[job].state.is_some()
    }

    /// S7: a minute after a run has failed by itself, the record no longer shows that attempt as in progress.
    pub(super) fn audit_failure(&mut self, run: AliveRun) {
        let is_lost = self.is_end_unrecorded(run);
        self.truth.check(!is_lost, || format!("S7: {run:?} has failed by itself, and the record does not show it"));
    }

    /// S12: a minute after a replaced run has stopped, the record no longer leaves it for the next leader to repeat.
    pub(super) fn audit_replacement(&mut self, run: AliveRun) {
        let is_lost = self.is_end_unrecorded(run);
        self.truth.check(!is_lost, || format!("S12: {run:?} has stopped for a newer occurrence, and is still open"));
    }

    /// Whether the record shows an ended attempt as in progress, although its leader was able to write.
    fn is_end_unrecorded(&self, run: AliveRun) -> bool {
        let is_same_attempt = |open: &OpenRun| {
            open.occurrence == run.occurrence && open.attempt == run.attempt && open.token == Some(run.fencing_token)
        };
        let is_shown = self.records[run.job].state.as_ref().is_some_and(|state| state.open.iter().any(is_same_attempt));

        // A backfill may have started the same occurrence again.
        let may_run_again = self.truth.alive_runs(run.fencing_token).contains(&run) || run.occurrence.is_backfilled();
        is_shown && !may_run_again && self.is_calm(run.fencing_token, run.job)
    }

    /// S8: an undisturbed leader tells a run to stop within a minute of the operator's cancellation.
    pub(super) fn audit_cancel(&mut self, job: usize) {
        // A run whose record was deleted can't be cancelled.
        let has_open_runs = self.records[job].state.as_ref().is_some_and(|state| !state.open.is_empty());
        if self.is_calm(self.last_fencing_token, job) && has_open_runs {
            self.truth.check_cancelled_runs_stop(self.last_fencing_token, job, self.now - MINUTE);
        }
    }

    fn start_run(&mut self, fencing_token: u64, job: usize, run: &OpenRun) {
        let OpenRun { occurrence, attempt, .. } = *run;
        let run = AliveRun { fencing_token, job, occurrence, attempt };
        self.trace(|| format!("job {job} {occurrence} starts in term {fencing_token}, attempt {attempt}"));

        // S8: a cancelled run gets no further attempt once the leader must have seen the cancellation.
        let is_cancelled = self.truth.was_cancelled_before(run, self.now - CONTROL_POLL_INTERVAL);
        self.truth.check(!is_cancelled, || format!("S8: {run:?} starts although it was cancelled"));

        let now = self.unix_now();
        let term = &self.terms[&fencing_token];
        let definition = &self.releases[term.release][job];
        let length = match definition.draw_hang(&mut self.rng) {
            Some(hang) => {
                self.hung_runs.push((run, hang));
                self.truth.count_hung_run();
                DAYS as i64 * DAY
            }
            None => definition.draw_run_length(&mut self.rng),
        };
        self.oracle.job(job).on_start(occurrence, attempt, now..now + length);

        // A pause counts only when the leader has had time to read it.
        let pause = self.control.paused.get(&self.job_names[job]);
        let is_long_paused =
            pause.is_some_and(|pause| now - pause.since.as_millisecond() > CONTROL_POLL_INTERVAL + 30 * SECOND);
        let is_term_ending = term.phase == Phase::HandingOff;
        self.truth.on_start(run, term.drivers[job].policy, is_long_paused, is_term_ending);

        // The one-time job is exempt, because a release after the pause may give it a time within the pause.
        let are_clocks_steady = self.steady_since < self.now - CLOCK_ERROR_AFTERMATH;
        if are_clocks_steady && attempt == 1 && job != ONE_TIME_JOB {
            self.truth.check_not_due_in_pause(run);
        }

        let handler = match self.rng.u8(..18) {
            0 => Handler::Fails,
            1 | 2 => Handler::FailsByItself,
            3 => Handler::StopsForOutage,
            4 => Handler::StopsForOutageWithOk,
            5 => Handler::CompletesAfterOutage,
            _ => Handler::Completes,
        };
        self.after(length..length + 1, Event::RunEnds { fencing_token, run, handler });
    }

    pub(super) fn end_run(&mut self, fencing_token: u64, run: AliveRun, handler: Handler) {
        let end = handler.end();
        let has_succeeded = end == RunEnd::Succeeded;
        let has_failed_by_itself = handler == Handler::FailsByItself;
        let was_replaced = self.truth.is_replaced(run);
        let was_alive = self.truth.end_run(run, handler);
        if !was_alive {
            return;
        }
        self.end_hang(run);

        let now = self.unix_now();
        let Some(term) = self.terms.get_mut(&fencing_token) else { return };
        let driver = &mut term.drivers[run.job];
        if !has_succeeded && let Some(pause) = driver.policy.retries.pause_after(run.attempt) {
            let retry_at = now + pause.as_secs() as i64 * SECOND;
            self.oracle.job(run.job).on_retry_wait(run.occurrence, retry_at);
        }
        if matches!(end, RunEnd::RanShort(_) | RunEnd::MayHaveFinished { .. }) && run.attempt > 1 {
            // The backoff before a repetition is that of a retry after the attempt before.
            let endless = Retries { at_most: u32::MAX, ..driver.policy.retries };
            let pause = endless.pause_after(run.attempt - 1).unwrap_or_default();
            self.oracle.job(run.job).on_retry_wait(run.occurrence, now + pause.as_secs() as i64 * SECOND);
        }
        driver.job.on_run_end(run.occurrence, end);

        if has_failed_by_itself {
            self.after(MINUTE..MINUTE + 1, Event::AuditFailure { run });
        } else if was_replaced {
            self.queue.push((self.now + MINUTE) as u64, Event::AuditReplacement { run });
        }
        self.trace(|| format!("{run:?} ends: {has_succeeded}"));
        self.drive(fencing_token, run.job);
    }

    fn send(&mut self, fencing_token: u64, job: usize, request: Request) {
        self.last_id += 1;
        let request_id = self.last_id;
        if let Some(term) = self.terms.get_mut(&fencing_token) {
            term.drivers[job].request_in_flight = Some(request_id);
        }

        let has_fault = !self.is_quiet() && self.rng.u8(..25) == 0;
        if !has_fault {
            let request = Box::new(request);
            self.after(1..50, Event::Arrive { fencing_token, job, request_id, request, has_response: true });
            return;
        }

        let now = self.unix_now();
        self.oracle.job(job).on_fault(now);
        if let Some(term) = self.terms.get_mut(&fencing_token) {
            term.drivers[job].calm_since = self.now + 10 * SECOND;
        }

        // The fault models a bad network. The leader gives up after 5 s. The request arrives never, once or twice, up
        // to an hour late, and each response may be lost.
        self.after(5 * SECOND..5 * SECOND + 1, Event::Response { fencing_token, job, request_id, record: None });
        let copies = self.rng.u8(..3);
        for _ in 0..copies {
            let request = Box::new(request.clone());
            let has_response = self.rng.bool();
            let max_delay = [100, 10 * SECOND, 60 * MINUTE][self.rng.usize(..3)];
            self.after(1..max_delay, Event::Arrive { fencing_token, job, request_id, request, has_response });
        }
    }

    /// The table executes a request.
    pub(super) fn on_arrival(
        &mut self,
        fencing_token: u64,
        job: usize,
        request_id: u64,
        request: Request,
        has_response: bool,
    ) {
        // For the oracle, a request of an ending or earlier term is a fault, and so is a missing record.
        let is_from_leader = matches!(self.phase(fencing_token), Some(Phase::Leading | Phase::LongDrain));
        if !is_from_leader || self.records[job].state.is_none() {
            let now = self.unix_now();
            self.oracle.job(job).on_fault(now);
        }

        // The duplicate of an applied write is accepted, but changes nothing.
        if let Request::Write(write) = request
            && self.records[job].accepts(&write)
            && self.records[job].version != write.version
        {
            let JobWrite { version, state, decision, .. } = *write;
            self.trace(|| format!("job {job} is written by term {fencing_token}: {state:?}"));
            self.truth.on_write(job, self.records[job].state.as_ref(), &state, &decision);
            self.records[job] = StoredJob { version, state: Some(state) };
        }

        if has_response {
            let record = Some(Box::new(self.records[job].clone()));
            self.after(1..50, Event::Response { fencing_token, job, request_id, record });
        }
    }
}
