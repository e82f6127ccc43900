//! Decides when the spare processes of scheduled jobs are started, before the jobs are due.
//!
//! Starting a guard takes as long as a short command. That does not matter for a single job. But if a hundred jobs are
//! due together, the last job would wait for the guards of all the other jobs.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

/// A *burst* is at least this many jobs that are due at the same time. Fewer jobs start within milliseconds anyway.
const MIN_BURST_SIZE: usize = 8;
/// The fixed part of a burst's [`lead_time`]. The lead time is generous, because a job without a spare starts its guard
/// during the burst, and so delays all later jobs.
const BASE_LEAD_TIME: Duration = Duration::from_millis(200);
const LEAD_TIME_PER_JOB: Duration = Duration::from_millis(10);
/// A spare is started at most this long before its job is due, and is kept at most this long afterwards.
const MAX_IDLE_TIME: Duration = Duration::from_secs(10);

/// Finds the bursts in a schedule. Jobs are identified by their index.
pub(crate) struct PrespawnPlanner<F> {
    /// Returns when a job is next due after the given time.
    next_after: F,
    jobs_by_due_time: BTreeMap<SystemTime, Vec<usize>>,
    /// For each prepared job, the time at which its spare is discarded.
    discard_at: BTreeMap<usize, SystemTime>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PrespawnStep {
    /// Start spares for these jobs, and stop doing so at the given time, when the jobs are due.
    Prepare(Vec<usize>, SystemTime),
    /// End the spares of these jobs if no run has used them, for example because the job is paused.
    Discard(Vec<usize>),
    Wait(Duration),
}

impl<F: Fn(usize, SystemTime) -> Option<SystemTime>> PrespawnPlanner<F> {
    pub(crate) fn new(jobs: usize, next_after: F, now: SystemTime) -> Self {
        let mut planner = Self { next_after, jobs_by_due_time: BTreeMap::new(), discard_at: BTreeMap::new() };
        planner.schedule(0..jobs, now);
        planner
    }

    pub(crate) fn next(&mut self, now: SystemTime) -> PrespawnStep {
        // A discard time further ahead than a spare's longest life shows that the clock was set back.
        let is_kept = |discard_at: SystemTime| now < discard_at && discard_at <= now + 2 * MAX_IDLE_TIME;
        let expired: Vec<usize> = self.discard_at.extract_if(.., |_, at| !is_kept(*at)).map(|(job, _)| job).collect();
        if !expired.is_empty() {
            return PrespawnStep::Discard(expired);
        }

        let time_until = |time: SystemTime| time.duration_since(now).unwrap_or_default();
        // Each wait is limited, because the wall clock may be changed during the wait.
        let max_wait = self.discard_at.values().copied().map(time_until).fold(MAX_IDLE_TIME, Duration::min);

        while let Some(earliest) = self.jobs_by_due_time.first_entry() {
            let due_at = *earliest.key();
            let is_burst = earliest.get().len() >= MIN_BURST_SIZE;
            // A small group of jobs is skipped early, so that it does not hide a burst that is due soon after it.
            let lead = if is_burst { lead_time(earliest.get().len()) } else { MAX_IDLE_TIME };
            if time_until(due_at) > lead {
                return PrespawnStep::Wait((time_until(due_at) - lead).min(max_wait));
            }

            let jobs = earliest.remove();
            self.schedule(jobs.iter().copied(), due_at.max(now));
            if is_burst && now < due_at {
                self.discard_at.extend(jobs.iter().map(|job| (*job, due_at + MAX_IDLE_TIME)));
                return PrespawnStep::Prepare(jobs, due_at);
            }
        }
        PrespawnStep::Wait(max_wait)
    }

    fn schedule(&mut self, jobs: impl Iterator<Item = usize>, after: SystemTime) {
        for job in jobs {
            if let Some(due_at) = (self.next_after)(job, after) {
                self.jobs_by_due_time.entry(due_at).or_default().push(job);
            }
        }
    }
}

/// How long before a burst of this many jobs the first spare is started.
fn lead_time(jobs: usize) -> Duration {
    let jobs = u32::try_from(jobs).unwrap_or(u32::MAX);
    (BASE_LEAD_TIME + LEAD_TIME_PER_JOB.saturating_mul(jobs)).min(MAX_IDLE_TIME)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    /// Plans jobs with these periods for `seconds`, starting at second `from`. Returns each step other than a wait as
    /// its time in milliseconds, its kind and its number of jobs.
    fn steps(periods: &[u64], from: u64, seconds: u64) -> Vec<(u128, &'static str, usize)> {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let since_epoch = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap();
        let next_after = |job: usize, after| Some(at((since_epoch(after).as_secs() / periods[job] + 1) * periods[job]));

        let mut planner = PrespawnPlanner::new(periods.len(), next_after, at(0));
        let mut now = at(from);
        let mut steps = Vec::new();
        while now < at(from + seconds) {
            let millis = (since_epoch(now) - since_epoch(at(from))).as_millis();
            match planner.next(now) {
                PrespawnStep::Prepare(jobs, _) => steps.push((millis, "prepare", jobs.len())),
                PrespawnStep::Discard(jobs) => steps.push((millis, "discard", jobs.len())),
                PrespawnStep::Wait(time) => now += time,
            }
        }
        steps
    }

    #[test]
    fn only_bursts_are_prespawned_and_larger_ones_earlier() {
        assert_eq!(steps(&[60; 7], 0, 100), []);
        assert_eq!(steps(&[60; 100], 0, 100), [(58_800, "prepare", 100), (70_000, "discard", 100)]);
        assert_eq!(steps(&[60; 5_000], 0, 60), [(50_000, "prepare", 5_000)]);
    }

    #[test]
    fn frequent_job_does_not_hide_a_burst() {
        assert_eq!(steps(&[[60; 999].as_slice(), &[1]].concat(), 0, 60), [(50_000, "prepare", 1_000)]);
    }

    #[test]
    fn spares_for_the_next_burst_are_not_discarded() {
        assert!(steps(&[1; 8], 0, 30).iter().all(|step| step.1 == "prepare"));
    }

    #[test]
    fn spares_are_discarded_if_the_clock_is_set_back() {
        let due = UNIX_EPOCH + Duration::from_secs(3_600);
        let mut planner = PrespawnPlanner::new(MIN_BURST_SIZE, |_, after| (after < due).then_some(due), UNIX_EPOCH);
        assert_eq!(planner.next(due - BASE_LEAD_TIME), PrespawnStep::Prepare((0..MIN_BURST_SIZE).collect(), due));
        assert_eq!(planner.next(UNIX_EPOCH), PrespawnStep::Discard((0..MIN_BURST_SIZE).collect()));
    }

    #[test]
    fn bursts_skipped_by_a_clock_jump_are_not_prespawned() {
        assert_eq!(steps(&[60; 100], 60_000_000_000, 60), [(58_800, "prepare", 100)]);
    }
}
