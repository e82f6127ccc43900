//! What a leader does with its jobs, and what happens to its requests.

use super::*;
use crate::plan::{JobStep, OpenRun};
use crate::schedule::audit::AFTERMATH;
use crate::schedule::scenario::ONE_TIME;
use crate::schedule::store::JobWrite;

impl World {
    pub(super) fn drive_all(&mut self, token: u64) {
        (0..self.records.len()).for_each(|job| self.drive(token, job));
        let is_done = self.terms.get(&token).is_some_and(|term| {
            term.jobs.iter().all(|job| job.is_done || job.has_retired) && term.jobs.iter().any(|job| job.is_done)
        });
        if is_done {
            self.drop_term(token);
        }
    }

    /// What the driver of the crate does with one job.
    pub(super) fn drive(&mut self, token: u64, job: usize) {
        let now = self.local_time(token);
        loop {
            let Some(term) = self.terms.get_mut(&token) else { return };
            let leading = &mut term.jobs[job];
            if leading.flight.is_some() || leading.has_retired {
                return;
            }
            match leading.job.next(&term.control.for_job(&term.names[job]), now) {
                JobStep::Read => return self.send(token, job, Request::Read),
                JobStep::Write(state) => {
                    let is_start = state.open.iter().any(|run| run.token == Some(token) && run.at == now);
                    let is_removed = self.releases[term.release][job].is_removed && leading.calm_since < self.now;
                    self.truth.check(!(is_start && is_removed), || format!("S5: the removed job {job} starts a run"));
                    let version = self.flights + 1;
                    let replaces = leading.version;
                    let Some(decision) = self.decision(token, job) else { return };
                    let write = JobWrite { replaces, version, state: *state, decision };
                    return self.send(token, job, Request::Write(Box::new(write)));
                }
                JobStep::Start(run) if term.is_valid => self.start(token, job, &run),
                JobStep::Start(run) => {
                    leading.job.on_term_ending();
                    leading.job.on_run_end(run.occurrence, RunEnd::Stopped(None));
                }
                JobStep::Abort(occurrence) => {
                    let runs = self.truth.alive(token);
                    if let Some(run) = runs.into_iter().find(|run| run.job == job && run.occurrence == occurrence) {
                        self.truth.aborted(run);
                        self.after(1..5 * SECOND, Event::RunEnds { token, run, end: RunEnd::Stopped(None) });
                    }
                }
                JobStep::Cancel(occurrence) => {
                    let runs = self.truth.alive(token);
                    let run = runs.into_iter().find(|run| run.job == job && run.occurrence == occurrence);
                    if let Some(run) = run.filter(|_| self.rng.u8(..4) > 0) {
                        let end = if self.rng.u8(..4) == 0 { RunEnd::Succeeded } else { RunEnd::Stopped(None) };
                        self.after(1..SECOND, Event::RunEnds { token, run, end });
                    }
                }
                JobStep::Wait(until) => {
                    let Some(until) = until else { return };
                    let wait = (until.as_millisecond() - now.as_millisecond()).max(1);
                    let at = self.now + wait;
                    if leading.wake_at != at {
                        leading.wake_at = at;
                        self.queue.push(at as u64, Event::Wake { token, job });
                    }
                    return;
                }
                JobStep::Retire => leading.has_retired = true,
                JobStep::Done => {
                    leading.is_done = true;
                    return;
                }
            }
        }
    }

    /// Who decides now about a job.
    fn decision(&self, token: u64, job: usize) -> Option<Decision> {
        let term = self.terms.get(&token)?;
        let is_leading = term.is_valid && !term.is_frozen && !term.hands_off;
        let is_leading = is_leading && !self.releases[term.release][job].is_removed;
        let true_time = |time: i64| time.saturating_add(self.start);
        Some(Decision {
            policy: term.jobs[job].policy,
            now: true_time(self.now),
            ahead: self.ahead[term.replica],
            calm_since: if is_leading { true_time(term.jobs[job].calm_since) } else { i64::MAX },
            steady_since: true_time(self.steady_since),
        })
    }

    fn timetable(&self, token: u64, job: usize) -> String {
        self.terms.get(&token).map_or_else(String::new, |term| self.releases[term.release][job].timetable.to_string())
    }

    /// At least once an hour: is there something that nothing explains?
    pub(super) fn audit(&mut self) {
        let leader =
            self.terms.last_key_value().map(|(token, term)| (*token, term.control.clone(), term.names.clone()));
        for job in 0..self.records.len() {
            if let Some((token, control, names)) = &leader
                && let (Some(decision), Some(state)) = (self.decision(*token, job), &self.records[job].state)
                // After the record was deleted, a frozen process of an earlier version may have written it.
                && state.timetable == self.timetable(*token, job)
            {
                self.truth.audit(job, state, &control.for_job(&names[job]), &decision);
            }
        }
        self.after(1..60 * MINUTE, Event::Audit);
    }

    /// Whether this term still holds the lease, draining or not, and nothing has disturbed the job for a minute.
    fn is_calm(&self, token: u64, job: usize) -> bool {
        let term = self.terms.get(&token).filter(|term| term.is_valid);
        term.is_some_and(|term| term.jobs[job].calm_since < self.now - MINUTE) && self.records[job].state.is_some()
    }

    /// S7
    pub(super) fn audit_failure(&mut self, run: AliveRun) {
        let mut open = self.records[run.job].state.iter().flat_map(|state| &state.open);
        let is_shown =
            open.any(|it| (it.occurrence, it.attempt, it.token) == (run.occurrence, run.attempt, Some(run.token)));
        // A backfill may have started the same occurrence again.
        let is_open = is_shown && !self.truth.alive(run.token).contains(&run) && !run.occurrence.is_backfilled();
        let is_lost = is_open && self.is_calm(run.token, run.job);
        self.truth.check(!is_lost, || format!("S7: {run:?} has failed by itself, and the record does not show it"));
    }

    /// S8
    pub(super) fn audit_cancel(&mut self, job: usize) {
        // A run whose record was deleted can't be cancelled.
        let has_open = self.records[job].state.as_ref().is_some_and(|state| !state.open.is_empty());
        if self.is_calm(self.last_token, job) && has_open {
            self.truth.check_cancelled(self.last_token, job, self.now - MINUTE);
        }
    }

    fn start(&mut self, token: u64, job: usize, run: &OpenRun) {
        self.trace(|| format!("job {job} {} starts in term {token}, attempt {}", run.occurrence, run.attempt));
        let alive = AliveRun::new(token, job, run.occurrence, run.attempt);
        let is_cancelled = self.truth.was_cancelled(alive, self.now - CONTROL_POLL);
        self.truth.check(!is_cancelled, || format!("S8: {alive:?} starts although it was cancelled"));
        let paused = self.control.paused.get(&self.names[job]).map(|pause| pause.since.as_millisecond());
        let paused_for = paused.map(|since| self.start + self.now - since);
        let is_long_paused = paused_for.is_some_and(|time| time > CONTROL_POLL + 30 * SECOND);
        let Some(term) = self.terms.get(&token) else { return };
        let is_steady = self.steady_since < self.now - AFTERMATH;
        let (is_ending, job) = (term.hands_off && !term.is_in_overtime, &self.releases[term.release][job]);
        let (policy, length) = (term.jobs[alive.job].policy, job.length(&mut self.rng));
        let now = self.start + self.now;
        self.oracle.job(alive.job).started(run.occurrence, run.attempt, now..now + length);
        self.truth.start(alive, policy, is_long_paused, is_ending);
        // A one-time job may get its time after the pause.
        if is_steady && run.attempt == 1 && alive.job != ONE_TIME {
            self.truth.check_pauses(alive);
        }
        let end = match self.rng.u8(..18) {
            0 => RunEnd::AmbiguousError(String::new()),
            1 | 2 => RunEnd::Failed(String::new()),
            _ => RunEnd::Succeeded,
        };
        self.after(length..length + 1, Event::RunEnds { token, run: alive, end });
    }

    fn send(&mut self, token: u64, job: usize, request: Request) {
        self.flights += 1;
        let flight = self.flights;
        if let Some(term) = self.terms.get_mut(&token) {
            term.jobs[job].flight = Some(flight);
        }
        let has_fault = !self.is_quiet() && self.rng.u8(..25) == 0;
        if !has_fault {
            return self
                .after(1..50, Event::Arrive { token, job, flight, request: Box::new(request), is_answered: true });
        }
        if let Some(term) = self.terms.get_mut(&token) {
            term.jobs[job].calm_since = self.now + 10 * SECOND;
        }
        self.oracle.job(job).disturbed(self.start + self.now);
        // Lost, answered too late or not at all, or sent twice.
        self.after(5 * SECOND..5 * SECOND + 1, Event::Answer { token, job, flight, record: None });
        for _ in 0..self.rng.u8(..3) {
            let (request, is_answered) = (Box::new(request.clone()), self.rng.bool());
            let most = [100, 10 * SECOND, 60 * MINUTE][self.rng.usize(..3)];
            self.after(1..most, Event::Arrive { token, job, flight, request, is_answered });
        }
    }

    pub(super) fn arrive(&mut self, token: u64, job: usize, flight: u64, request: Request, is_answered: bool) {
        let is_leading =
            self.terms.get(&token).is_some_and(|term| term.is_valid && (!term.hands_off || term.is_in_overtime));
        if !is_leading || self.records[job].state.is_none() {
            self.oracle.job(job).disturbed(self.start + self.now);
        }
        if let Request::Write(write) = request
            && self.records[job].accepts(&write)
            && self.records[job].version != write.version
        {
            let JobWrite { version, state, decision, .. } = *write;
            self.trace(|| format!("job {job} is written by term {token}: {state:?}"));
            self.truth.written(job, self.records[job].state.as_ref(), &state, &decision);
            self.records[job] = StoredJob { version, state: Some(state) };
        }
        if is_answered {
            let record = Some(Box::new(self.records[job].clone()));
            self.after(1..50, Event::Answer { token, job, flight, record });
        }
    }
}
