//! Limits how many runs may have background processes, so that a job that starts a daemon in every run does not
//! exhaust the machine.

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::failures::most_frequent;

/// The limits are low because each run with background processes needs a guard process and five open files.
const MAX_RUNS_PER_JOB: usize = 32;
const MAX_RUNS: usize = 128;

#[derive(Debug, Default)]
pub(super) struct BackgroundRunLimiter {
    /// The runs that have background processes, oldest first.
    runs: Mutex<Vec<BackgroundRun>>,
}

#[derive(Debug)]
struct BackgroundRun {
    job: String,
    /// Cancelling this token kills the run's processes.
    kill: CancellationToken,
}

impl BackgroundRunLimiter {
    /// Counts a run until its `kill` token is cancelled.
    ///
    /// If that exceeds a limit, this kills the oldest run of the job that has the most runs. Newer runs are spared
    /// because they are more likely to end by themselves.
    pub(super) fn add(&self, job: &str, kill: CancellationToken) {
        let mut runs = self.runs.lock();
        runs.retain(|run| !run.kill.is_cancelled());
        runs.push(BackgroundRun { job: job.to_owned(), kill });

        let runs_of_job = runs.iter().filter(|run| run.job == job).count();
        let is_over_limit = runs.len() > MAX_RUNS || runs_of_job > MAX_RUNS_PER_JOB;
        if is_over_limit
            && let Some(busiest_job) = most_frequent(runs.iter().map(|run| run.job.as_str()))
            && let Some(oldest) = runs.iter().find(|run| run.job == busiest_job)
        {
            oldest.kill.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_runs(limiter: &BackgroundRunLimiter, job: &str, count: usize) -> Vec<CancellationToken> {
        let runs: Vec<_> = (0..count).map(|_| CancellationToken::new()).collect();
        for kill in &runs {
            limiter.add(job, kill.clone());
        }
        runs
    }

    fn alive(runs: &[CancellationToken]) -> usize {
        runs.iter().filter(|kill| !kill.is_cancelled()).count()
    }

    #[test]
    fn limits_kill_the_oldest_runs_of_the_busiest_job() {
        let limiter = BackgroundRunLimiter::default();

        let quiet = add_runs(&limiter, "quiet", 1);
        let daemons = add_runs(&limiter, "daemons", 100);
        assert_eq!(alive(&quiet), 1);
        assert_eq!(alive(&daemons[..100 - MAX_RUNS_PER_JOB]), 0);
        assert_eq!(alive(&daemons), MAX_RUNS_PER_JOB);

        let mut others = Vec::new();
        for job in 0..10 {
            others.extend(add_runs(&limiter, &job.to_string(), 20));
        }
        assert_eq!(alive(&quiet), 1);
        assert_eq!(alive(&daemons) + alive(&others), MAX_RUNS - 1);
    }
}
