//! Tells people of runs that have failed or were missed: in the log, and by `--on-failure`.
//!
//! Hooks run beside the jobs and under no lease, so a slow one holds up only other hooks.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dynamo_elector::schedule::{FailureKind, JobFailure, Run};
use jiff::Timestamp;
use tokio::sync::watch;

use crate::crontab::Crontab;
use crate::output::{LogFormat, escape};
use crate::supervisor::{Hook, OutputTail};

/// How many hooks run at a time.
const HOOKS: usize = 4;
/// How many failures wait for a hook: one for each job of the longest file.
const MAX_WAITING: usize = 1_000;

/// Why the command of a run, or its background work, has not succeeded.
#[derive(Debug)]
pub(super) struct CommandError {
    pub(super) why: String,
    pub(super) code: Option<u8>,
    pub(super) has_timed_out: bool,
    pub(super) tail: OutputTail,
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for CommandError {}

/// One call of the hook.
#[derive(Debug)]
struct FailureNotice {
    job: String,
    kind: FailureKind,
    run_id: String,
    scheduled_at: Timestamp,
    attempt: u32,
    missed: u64,
    host: Option<String>,
    reason: String,
    code: Option<u8>,
    tail: OutputTail,
}

impl FailureNotice {
    fn word(&self) -> &'static str {
        match self.kind {
            FailureKind::TimedOut => "timed-out",
            FailureKind::Interrupted => "interrupted",
            FailureKind::Missed => "missed",
            _ => "failed",
        }
    }

    fn message(&self) -> String {
        let Self { job, run_id, reason, missed, .. } = self;
        let place = self.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
        match self.kind {
            FailureKind::Missed => {
                let why = if reason == "overlap" { "it was still running" } else { "no leader could start it in time" };
                let plural = if *missed == 1 { "" } else { "s" };
                format!("{job} missed {missed} occurrence{plural} until {}: {why}", self.scheduled_at)
            }
            FailureKind::TimedOut => format!("{run_id} timed out{place}: {reason}"),
            FailureKind::Interrupted => format!("{run_id} was interrupted{place}: {reason}"),
            _ => format!("{run_id} failed{place}: {reason}"),
        }
    }
}

#[derive(Debug, Default)]
struct HookQueue {
    waiting: VecDeque<FailureNotice>,
    /// The command of each job, also of those that a reload has removed while they ran.
    commands: BTreeMap<String, String>,
}

impl HookQueue {
    /// Returns the notice that is dropped for lack of room.
    fn add(&mut self, notice: FailureNotice) -> Option<FailureNotice> {
        let is_same =
            |it: &&mut FailureNotice| (&it.job, it.kind, &it.reason) == (&notice.job, notice.kind, &notice.reason);
        if let Some(earlier) = self.waiting.iter_mut().find(is_same).filter(|it| it.kind == FailureKind::Missed) {
            *earlier = FailureNotice { missed: earlier.missed.saturating_add(notice.missed), ..notice };
            return None;
        }
        self.waiting.push_back(notice);
        if self.waiting.len() <= MAX_WAITING {
            return None;
        }
        // A job that fails each second must not push out the one that fails once a night.
        let noisiest = commonest(self.waiting.iter().map(|it| it.job.as_str()))?;
        self.waiting.remove(self.waiting.iter().position(|it| it.job == noisiest)?)
    }

    /// Jobs take turns: the other notices of the chosen one move behind those of all other jobs.
    fn next(&mut self) -> Option<FailureNotice> {
        let notice = self.waiting.pop_front()?;
        self.waiting.make_contiguous().sort_by_key(|it| it.job == notice.job);
        Some(notice)
    }
}

/// The name that occurs most often.
pub(super) fn commonest<'a>(names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut numbers = BTreeMap::<&str, usize>::new();
    names.for_each(|name| *numbers.entry(name).or_default() += 1);
    numbers.into_iter().max_by_key(|(_, number)| *number).map(|(name, _)| name)
}

#[derive(Debug)]
pub(super) struct FailureReporter {
    hook: Option<Hook>,
    election: String,
    /// The name of this process, as the records of jobs have it.
    host: String,
    queue: Mutex<HookQueue>,
    /// How many tasks run hooks. It changes only while the queue is locked.
    workers: watch::Sender<usize>,
    untold: ::metrics::Counter,
}

impl FailureReporter {
    pub(super) fn new(hook: Option<Hook>, name: &str, id: Option<String>) -> Self {
        const UNTOLD: &str = "crontab_hook_failures_total";
        ::metrics::describe_counter!(
            UNTOLD,
            "Failures of jobs whose --on-failure has failed, timed out or was dropped."
        );
        let untold = ::metrics::counter!(UNTOLD, "name" => name.to_owned());
        let host = id.unwrap_or_else(|| rustix::system::uname().nodename().to_string_lossy().into_owned());
        Self { hook, election: name.to_owned(), host, queue: Mutex::default(), workers: watch::Sender::new(0), untold }
    }

    pub(super) fn has_hook(&self) -> bool {
        self.hook.is_some()
    }

    /// Notes the commands of a version of the file.
    pub(super) fn define(&self, crontab: &Crontab) {
        let commands = &mut self.queue().commands;
        if commands.len() > 2 * MAX_WAITING {
            commands.clear();
        }
        commands.extend(crontab.entries.iter().map(|entry| (entry.name.clone(), entry.command.clone())));
    }

    /// A failure that this leader has recorded.
    pub(super) fn of_schedule(self: &Arc<Self>, failure: JobFailure) {
        let JobFailure { job, kind, run_id, scheduled_at, attempts, missed, host, reason, error, .. } = failure;
        let command = error.and_then(|error| error.downcast::<CommandError>().ok());
        let has_timed_out = command.as_ref().is_some_and(|command| command.has_timed_out);
        let code = command.as_ref().and_then(|command| command.code);
        self.tell(FailureNotice {
            job,
            // The schedule takes any stop of background work, which has no exit code, for an interruption.
            kind: if has_timed_out && (kind == FailureKind::Failed || code.is_none()) {
                FailureKind::TimedOut
            } else {
                kind
            },
            run_id,
            scheduled_at: Timestamp::try_from(scheduled_at).unwrap_or_default(),
            attempt: attempts,
            missed,
            host,
            reason: command.as_ref().map_or(reason, |command| command.why.clone()),
            code,
            tail: command.map(|command| command.tail).unwrap_or_default(),
        });
    }

    /// The background work of an attempt that has failed was stopped.
    pub(super) fn of_background(self: &Arc<Self>, job: String, run: &Run, error: CommandError) {
        self.tell(FailureNotice {
            job,
            kind: if error.has_timed_out { FailureKind::TimedOut } else { FailureKind::Interrupted },
            run_id: run.id().to_owned(),
            scheduled_at: Timestamp::try_from(run.scheduled_at()).unwrap_or_default(),
            attempt: run.attempt(),
            missed: 0,
            host: Some(self.host.clone()),
            reason: error.why,
            code: error.code,
            tail: error.tail,
        });
    }

    /// Never waits.
    fn tell(self: &Arc<Self>, notice: FailureNotice) {
        // The alarm of the templates for AWS finds these lines by `name` and `job_failure`.
        let (name, job, job_failure, message) = (&self.election, &notice.job, notice.word(), escape(&notice.message()));
        if notice.reason != "overlap" {
            tracing::error!(%name, %job, job_failure, "{message}");
        } else if LogFormat::chosen() == LogFormat::Json {
            // Overlaps are the rule for some jobs. For people, the library's warning once a minute is enough.
            tracing::warn!(%name, %job, job_failure, "{message}");
        }
        let Some(hook) = &self.hook else { return };
        let mut queue = self.queue();
        if let Some(dropped) = queue.add(notice) {
            self.not_told(&dropped, &format!("{MAX_WAITING} failures are already queued"));
        }
        if *self.workers.borrow() < HOOKS {
            self.workers.send_modify(|workers| *workers += 1);
            tokio::spawn(Arc::clone(self).work(hook.clone()));
        }
    }

    async fn work(self: Arc<Self>, hook: Hook) {
        while let Some((notice, command)) = self.take() {
            let variables = vec![
                ("JOB_FAILURE", notice.word().to_owned()),
                ("JOB_MESSAGE", notice.message()),
                ("JOB_NAME", notice.job.clone()),
                ("JOB_COMMAND", command),
                ("JOB_RUN_ID", notice.run_id.clone()),
                ("JOB_SCHEDULED_AT", format!("{:.0}", notice.scheduled_at)),
                ("JOB_ATTEMPT", notice.attempt.to_string()),
                ("JOB_MISSED", notice.missed.to_string()),
                ("JOB_HOST", notice.host.clone().unwrap_or_default()),
                ("JOB_REASON", notice.reason.clone()),
                ("JOB_EXIT_CODE", notice.code.map(|code| code.to_string()).unwrap_or_default()),
            ];
            // No variable can have a NUL, and the host comes from the table.
            let variables = variables.into_iter().map(|(name, value)| (name, value.replace('\0', ""))).collect();
            if let Err(error) = hook.run_with_input(variables, notice.tail.lines()).await {
                self.not_told(&notice, &format!("{error:#}"));
            }
        }
    }

    /// The next notice with the command of its job. If there is none, the caller is no worker any more.
    fn take(&self) -> Option<(FailureNotice, String)> {
        let mut queue = self.queue();
        let Some(notice) = queue.next() else {
            self.workers.send_modify(|workers| *workers -= 1);
            return None;
        };
        let command = queue.commands.get(&notice.job).cloned().unwrap_or_default();
        Some((notice, command))
    }

    fn not_told(&self, notice: &FailureNotice, why: &str) {
        self.untold.increment(1);
        tracing::error!(run_id = %notice.run_id, "--on-failure did not report this failure: {why}");
    }

    /// Waits for the hooks that are left, but not past `limit`.
    pub(super) async fn close(&self, limit: impl Future) {
        let mut workers = self.workers.subscribe();
        tokio::select! { biased;
            _ = workers.wait_for(|workers| *workers == 0) => {}
            _ = limit => {}
        }
        let left = std::mem::take(&mut self.queue().waiting);
        left.iter().for_each(|notice| self.not_told(notice, "this program ends"));
    }

    fn queue(&self) -> MutexGuard<'_, HookQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(job: &str, kind: FailureKind) -> FailureNotice {
        FailureNotice {
            job: job.to_owned(),
            kind,
            run_id: String::new(),
            scheduled_at: Timestamp::UNIX_EPOCH,
            attempt: 1,
            missed: 2,
            host: None,
            reason: String::new(),
            code: None,
            tail: OutputTail::default(),
        }
    }

    #[test]
    fn noisy_job_neither_displaces_nor_delays_a_quiet_one() {
        let mut queue = HookQueue::default();
        let mut add = |job| queue.add(notice(job, FailureKind::Failed)).map(|dropped| dropped.job);
        assert_eq!((0..MAX_WAITING).filter_map(|_| add("noisy")).count(), 0);
        assert_eq!(add("nightly").as_deref(), Some("noisy"));
        assert!((0..10).all(|_| add("noisy").as_deref() == Some("noisy")));
        assert_eq!(queue.waiting.len(), MAX_WAITING);
        assert_eq!([(); 3].map(|()| queue.next().unwrap().job), ["noisy", "nightly", "noisy"]);
    }

    #[test]
    fn missed_occurrences_that_wait_are_told_together() {
        let mut queue = HookQueue::default();
        ["a", "b", "a"].into_iter().for_each(|job| drop(queue.add(notice(job, FailureKind::Missed))));
        assert_eq!(queue.waiting.iter().map(|it| (&*it.job, it.missed)).collect::<Vec<_>>(), [("a", 4), ("b", 2)]);
    }
}
