//! When the processes of scheduled jobs are started ahead of their time.
//!
//! Starting a guard takes as long as a short command. That is no matter for one job, but the last of a hundred that are
//! due together would wait for all other guards.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

/// Fewer jobs start within milliseconds anyway.
const CROWD: usize = 8;
/// How long before their time the preparation of jobs begins: this, and [`EACH`] for each of them. It is generous, because a
/// job that is not prepared in time starts its guard during the burst, and so delays all jobs after it.
const MARGIN: Duration = Duration::from_millis(200);
const EACH: Duration = Duration::from_millis(10);
/// No process waits longer for its time, or is kept longer after it.
const LONGEST: Duration = Duration::from_secs(10);

/// The times at which many jobs are due. A job is its number.
pub(crate) struct PrespawnPlanner<F> {
    /// The first time of a job after a given one.
    next_after: F,
    due: BTreeMap<SystemTime, Vec<usize>>,
    /// Until when the processes of a job are kept.
    kept: BTreeMap<usize, SystemTime>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PrespawnStep {
    /// Start the processes of these jobs, but none after their time.
    Prepare(Vec<usize>, SystemTime),
    /// End the processes of these jobs, if no run has used them. A job may be paused.
    Discard(Vec<usize>),
    Wait(Duration),
}

impl<F: Fn(usize, SystemTime) -> Option<SystemTime>> PrespawnPlanner<F> {
    pub(crate) fn new(jobs: usize, next_after: F, now: SystemTime) -> Self {
        let mut bursts = Self { next_after, due: BTreeMap::new(), kept: BTreeMap::new() };
        bursts.plan(0..jobs, now);
        bursts
    }

    pub(crate) fn next(&mut self, now: SystemTime) -> PrespawnStep {
        // If the end is further away, the clock was set back.
        let is_kept = |end: SystemTime| now < end && end <= now + 2 * LONGEST;
        let expired: Vec<usize> = self.kept.extract_if(.., |_, end| !is_kept(*end)).map(|(job, _)| job).collect();
        if !expired.is_empty() {
            return PrespawnStep::Discard(expired);
        }
        let until = |time: SystemTime| time.duration_since(now).unwrap_or_default();
        // The wall clock may be set meanwhile.
        let longest_wait = self.kept.values().copied().map(until).fold(LONGEST, Duration::min);
        while let Some(first) = self.due.first_entry() {
            let (time, is_crowd) = (*first.key(), first.get().len() >= CROWD);
            // Few jobs are passed over early, so that they don't hide a crowd behind them.
            let lead = if is_crowd { lead(first.get().len()) } else { LONGEST };
            if until(time) > lead {
                return PrespawnStep::Wait((until(time) - lead).min(longest_wait));
            }
            let jobs = first.remove();
            self.plan(jobs.iter().copied(), time.max(now));
            if is_crowd && now < time {
                self.kept.extend(jobs.iter().map(|job| (*job, time + LONGEST)));
                return PrespawnStep::Prepare(jobs, time);
            }
        }
        PrespawnStep::Wait(longest_wait)
    }

    fn plan(&mut self, jobs: impl Iterator<Item = usize>, after: SystemTime) {
        for (job, time) in jobs.filter_map(|job| Some((job, (self.next_after)(job, after)?))) {
            self.due.entry(time).or_default().push(job);
        }
    }
}

fn lead(jobs: usize) -> Duration {
    (MARGIN + EACH.saturating_mul(jobs.try_into().unwrap_or(u32::MAX))).min(LONGEST)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    /// What happens to jobs with these periods, from second `from` on: the millisecond, the step, and for how many jobs.
    fn steps(periods: &[u64], from: u64, seconds: u64) -> Vec<(u128, &'static str, usize)> {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let since = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap();
        let next = |job: usize, after| Some(at((since(after).as_secs() / periods[job] + 1) * periods[job]));
        let (mut bursts, mut now, mut steps) = (PrespawnPlanner::new(periods.len(), next, at(0)), at(from), Vec::new());
        while now < at(from + seconds) {
            let millis = (since(now) - since(at(from))).as_millis();
            match bursts.next(now) {
                PrespawnStep::Prepare(jobs, _) => steps.push((millis, "prepare", jobs.len())),
                PrespawnStep::Discard(jobs) => steps.push((millis, "discard", jobs.len())),
                PrespawnStep::Wait(time) => now += time,
            }
        }
        steps
    }

    #[test]
    fn only_a_crowd_is_prepared_and_a_larger_one_earlier() {
        assert_eq!(steps(&[60; 7], 0, 100), []);
        assert_eq!(steps(&[60; 100], 0, 100), [(58_800, "prepare", 100), (70_000, "discard", 100)]);
        assert_eq!(steps(&[60; 5_000], 0, 60), [(50_000, "prepare", 5_000)]);
    }

    #[test]
    fn frequent_job_does_not_hide_a_crowd() {
        assert_eq!(steps(&[[60; 999].as_slice(), &[1]].concat(), 0, 60), [(50_000, "prepare", 1_000)]);
    }

    #[test]
    fn processes_for_a_later_time_are_not_discarded() {
        assert!(steps(&[1; 8], 0, 30).iter().all(|step| step.1 == "prepare"));
    }

    #[test]
    fn processes_are_discarded_if_the_clock_is_set_back() {
        let due = UNIX_EPOCH + Duration::from_secs(3_600);
        let mut bursts = PrespawnPlanner::new(CROWD, |_, after| (after < due).then_some(due), UNIX_EPOCH);
        assert_eq!(bursts.next(due - MARGIN), PrespawnStep::Prepare((0..CROWD).collect(), due));
        assert_eq!(bursts.next(UNIX_EPOCH), PrespawnStep::Discard((0..CROWD).collect()));
    }

    #[test]
    fn times_that_the_clock_has_skipped_are_not_prepared() {
        assert_eq!(steps(&[60; 100], 60_000_000_000, 60), [(58_800, "prepare", 100)]);
    }
}
