//! Limits how many runs have left processes in the background, so that a job that leaves a daemon each time does not
//! exhaust the machine.

use std::sync::{Mutex, PoisonError};

use tokio_util::sync::CancellationToken;

use super::failures::commonest;

/// Each of these runs has a guard process, with five open files.
const MAX_OF_JOB: usize = 32;
const MAX_OF_ALL: usize = 128;

/// The job of each such run and the token that kills its processes, the oldest first.
#[derive(Debug, Default)]
pub(super) struct BackgroundRunLimiter(Mutex<Vec<(String, CancellationToken)>>);

impl BackgroundRunLimiter {
    /// A run stays in the crowd until its token is cancelled. At a limit the oldest run of the job with the most is
    /// killed, since the newest one is the most likely to end by itself.
    pub(super) fn join(&self, job: &str, kill: CancellationToken) {
        let mut runs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        runs.retain(|(_, kill)| !kill.is_cancelled());
        runs.push((job.to_owned(), kill));
        let names = || runs.iter().map(|(name, _)| name.as_str());
        let is_full = runs.len() > MAX_OF_ALL || names().filter(|name| *name == job).count() > MAX_OF_JOB;
        if let Some(most) = commonest(names()).filter(|_| is_full) {
            runs.iter().filter(|(name, _)| name == most).take(1).for_each(|(_, kill)| kill.cancel());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_run_of_the_job_with_the_most_gives_way() {
        let crowd = BackgroundRunLimiter::default();
        let join = |job: &str, number| -> Vec<CancellationToken> {
            (0..number).map(|_| CancellationToken::new()).inspect(|kill| crowd.join(job, kill.clone())).collect()
        };
        let alive = |runs: &[CancellationToken]| runs.iter().filter(|kill| !kill.is_cancelled()).count();
        let (quiet, daemons) = (join("quiet", 1), join("daemons", 100));
        assert_eq!((alive(&quiet), alive(&daemons[..100 - MAX_OF_JOB]), alive(&daemons)), (1, 0, MAX_OF_JOB));
        let others: Vec<_> = (0..10).flat_map(|job| join(&job.to_string(), 20)).collect();
        assert_eq!((alive(&quiet), alive(&daemons) + alive(&others)), (1, MAX_OF_ALL - 1));
    }
}
