//! Describes a scheduled job and its runs in words. `jobs list`, the pages and `top` share these descriptions.

use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{JobStatus, RunState, RunStatus};

use super::latest_term::{LatestTerm, TermState};
use super::mark::Mark;
use crate::output::{ago, format_duration, shell_quote, time_until};

/// A job is overdue when it has been due for longer than this.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// The overall state of a job. The variants are ordered by urgency, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JobHealth {
    /// The job's record can't be read now.
    Unknown,
    Damaged,
    /// A leader whose clock was ahead has marked future occurrences as done, so they will not run.
    Stalled,
    /// The job is paused, but its unnamed crontab line was edited since. So the pause may apply to the wrong command.
    Silenced,
    Overdue,
    Failing,
    /// The job has missed an occurrence, and no run has succeeded since.
    Behind,
    Paused,
    Healthy,
    Removed,
}

impl JobHealth {
    pub(crate) fn is_trouble(self) -> bool {
        self < Self::Paused
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Damaged => "damaged",
            Self::Stalled => "stalled",
            Self::Silenced => "silenced",
            Self::Overdue => "overdue",
            Self::Failing => "failing",
            Self::Behind => "behind",
            Self::Paused => "paused",
            Self::Healthy => "well",
            Self::Removed => "removed",
        }
    }
}

#[derive(Debug, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent facts")]
pub(crate) struct JobView<'a> {
    pub(crate) status: &'a JobStatus,
    /// Whether `status` is out of date, because the record can't be read now. Only the job's past is known then.
    pub(crate) is_unknown: bool,
    /// How long ago the job's record was read. The job may have run since then.
    pub(crate) age: Duration,
    /// Whether it is certain that no process leads the job's election.
    pub(crate) has_no_leader: bool,
    /// Whether there is no evidence that a process leads, or that none does.
    pub(crate) is_leader_unknown: bool,
    /// Whether an operator has retired the job's election, so that no run is expected.
    pub(crate) is_retired: bool,
    /// How long ago an operator's pause of the whole election was last in force. Zero while it is. `None` for `jobs list`
    /// and `doctor`, which report a paused election to scripts.
    pub(crate) election_paused_ago: Option<Duration>,
    pub(crate) latest_term: LatestTerm,
}

impl<'a> JobView<'a> {
    /// A job of which nothing is known but its record, which was read `age` ago.
    pub(crate) fn new(status: &'a JobStatus, age: Duration) -> Self {
        Self {
            status,
            is_unknown: false,
            age,
            has_no_leader: false,
            is_leader_unknown: false,
            is_retired: false,
            election_paused_ago: None,
            latest_term: LatestTerm::default(),
        }
    }

    pub(crate) fn next_due(self) -> Option<SystemTime> {
        if self.is_retired || self.is_unknown { None } else { self.status.next }
    }

    pub(crate) fn overdue(self) -> Option<Duration> {
        let late = since(self.next_due()?);
        // No job can start during a pause, so only the time since the pause counts.
        let unexplained = late.min(self.election_paused_ago.unwrap_or(late));
        if unexplained > OVERDUE_AFTER + self.age && !self.waits_for_drain() { Some(late) } else { None }
    }

    fn is_election_paused(self) -> bool {
        self.election_paused_ago == Some(Duration::ZERO)
    }

    /// What the job waits for, if it is due and can't start.
    pub(crate) fn obstacle(self) -> Option<&'static str> {
        if self.is_due() && self.is_election_paused() {
            Some("after the resume")
        } else if !self.waits_for_drain() {
            None
        } else if self.has_no_leader {
            // The leader records the end of its drain in advance, and has stopped before that time.
            Some("needs a leader")
        } else if self.waits_for_late_run() {
            Some("after the run")
        } else {
            Some("after the drain")
        }
    }

    /// Whether an open run began, or will be retried, after the job became due. The job then waits for that run.
    fn waits_for_late_run(self) -> bool {
        self.status.open.iter().any(|run| Some(run.started) > self.status.next)
    }

    pub(super) fn waits_for_retry(self) -> bool {
        self.status.open.iter().any(|run| run.state == RunState::Retrying)
    }

    fn is_due(self) -> bool {
        self.status.next.is_some_and(|next| until(next).is_zero())
    }

    fn waits_for_drain(self) -> bool {
        self.is_due() && self.status.waits_for_drain.is_some_and(|end| since(end) <= self.age)
    }

    /// Explains why an operator must confirm or lift the job's pause. `None` if the pause needs no review.
    fn pause_warning(self) -> Option<String> {
        let pause = self.status.paused.as_ref()?;
        match (self.status.is_removed, pause.is_outdated) {
            (true, true) => Some(
                "it is paused, but its crontab line may now run under another name: pause that \
                 job, and resume this one"
                    .to_owned(),
            ),
            (true, false) => None,
            (false, true) => Some(
                "its schedule has changed since it was paused: pause it again to confirm, or \
                 resume it"
                    .to_owned(),
            ),
            (false, false) => {
                let other = pause.inherited_from.as_ref()?;
                Some(format!("it inherited the pause of {other}: pause this job to confirm, or resume it"))
            }
        }
    }

    pub(crate) fn health(self) -> JobHealth {
        match self.status {
            _ if self.is_unknown => JobHealth::Unknown,
            _ if self.is_retired => JobHealth::Removed,
            job if job.error.is_some() => JobHealth::Damaged,
            _ if self.pause_warning().is_some() => JobHealth::Silenced,
            job if job.paused.is_some() => JobHealth::Paused,
            job if job.is_removed => JobHealth::Removed,
            job if job.ahead_until.is_some() => JobHealth::Stalled,
            _ if self.overdue().is_some() => JobHealth::Overdue,
            job if job.failures > 0 => JobHealth::Failing,
            job if job.is_behind => JobHealth::Behind,
            _ => JobHealth::Healthy,
        }
    }

    /// A job without a problem of its own is healthy only under a leader, because otherwise it does not start.
    pub(crate) fn mark(self) -> Mark {
        match self.health() {
            JobHealth::Unknown => Mark::Unknown,
            health if health.is_trouble() => Mark::Problem,
            JobHealth::Paused => Mark::Paused,
            JobHealth::Removed => Mark::Idle,
            _ if self.is_election_paused() => Mark::Paused,
            _ if self.has_no_leader => Mark::Idle,
            _ if self.is_leader_unknown => Mark::Unknown,
            _ if self.waits_for_retry() => Mark::Warning,
            _ => Mark::Healthy,
        }
    }

    pub(crate) fn next(self) -> String {
        if self.is_unknown {
            return "unknown".to_owned();
        }
        let Some(next) = self.next_due() else { return "-".to_owned() };
        if let Some(obstacle) = self.obstacle() {
            return obstacle.to_owned();
        }
        match self.overdue() {
            Some(late) => format!("overdue by {}", format_duration(late)),
            None if since(next).is_zero() => format!("in {}", format_duration(until(next))),
            None => "now".to_owned(),
        }
    }

    /// The job's open and ended runs, newest first. While the job is unknown, so are its open runs.
    pub(crate) fn runs(self) -> impl Iterator<Item = RunView<'a>> {
        let is_term_over = move |run: &RunStatus| self.latest_term.state_of(run.fencing_token) != TermState::Live;
        let open = if self.is_unknown { &[][..] } else { &self.status.open[..] };
        self.status.past.iter().chain(open).rev().map(move |status| {
            let state = match status.state {
                RunState::Running if is_term_over(status) => RunState::Interrupted,
                state => state,
            };
            let reason = match state {
                RunState::Retrying => self.status.last_failure.as_deref(),
                RunState::Interrupted => {
                    status.reason.as_deref().or(Some("an outage or the end of its term stopped it"))
                }
                RunState::Cancelled => status.reason.as_deref().or(Some("a newer run was due")),
                _ => status.reason.as_deref(),
            };
            RunView { status, state, reason }
        })
    }

    pub(crate) fn last_run(self) -> String {
        if self.is_unknown {
            return "unknown".to_owned();
        }
        self.runs().next().map_or_else(|| "-".to_owned(), |run| format!("{}, {}", run.state, run.when()))
    }

    pub(crate) fn last_success(self) -> String {
        self.status.last_success.map_or_else(|| "-".to_owned(), |at| ago(since(at)))
    }

    /// Describes the last failed run, such as `3h ago on web-2: exit code 7`.
    pub(crate) fn last_failure(self) -> Option<String> {
        let run = self.status.last_failed_run.as_ref()?;
        let host = run.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
        let reason = run.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        Some(format!("{}{host}{reason}", ago(since(run.ended))))
    }

    /// Counts the missed runs by reason, such as `5 missed: too late (last 2 h ago)`.
    pub(crate) fn missed(self) -> Option<String> {
        let reasons = self.status.missed_by_reason.iter().map(|missed| {
            let latest = missed.latest.map(|at| format!(" (last {})", ago(since(at)))).unwrap_or_default();
            let reason = match missed.reason {
                "overlap" => "still running",
                "late" => "too late",
                other => other,
            };
            format!("{} missed: {reason}{latest}", missed.number)
        });

        let text = reasons.collect::<Vec<_>>().join(", ");
        if text.is_empty() { None } else { Some(text) }
    }

    /// Why the last run that has ended was cancelled, if an operator has cancelled it.
    fn cancellation(self) -> Option<&'a str> {
        let last_ended = self.runs().find(|run| run.status.ended.is_some() && run.status.attempts > 0)?;
        if last_ended.state == RunState::Cancelled { last_ended.reason } else { None }
    }

    /// One short line for a list of problems, such as `bill is failing (last success 3 h ago)`.
    pub(super) fn problem(self) -> String {
        let name = &self.status.name;

        match self.health() {
            JobHealth::Overdue => format!("{name} is {}", self.next()),
            JobHealth::Failing if self.status.last_success.is_some() => {
                format!("{name} is failing (last success {})", self.last_success())
            }
            JobHealth::Behind => format!("{name} missed a run"),
            health => format!("{name} is {}", health.word()),
        }
    }

    /// Describes the job's last failure and its missed runs, however long ago they were.
    pub(crate) fn history(self) -> impl Iterator<Item = String> + use<> {
        let failure = self.last_failure().map(|text| format!("last failure {text}"));
        failure.into_iter().chain(self.missed())
    }

    /// Joins the [details](Self::details) and the [history](Self::history). The reason for the last failure is in both,
    /// and is given only once.
    pub(crate) fn report(self) -> String {
        if self.is_unknown {
            return String::new();
        }
        let reason = self.status.last_failed_run.as_ref().and_then(|run| run.reason.as_ref());
        self.details()
            .into_iter()
            .filter(|text| Some(text) != reason)
            .chain(self.history())
            .collect::<Vec<_>>()
            .join("; ")
    }

    /// One phrase for each unusual aspect of the job's current state.
    pub(crate) fn details(self) -> Vec<String> {
        let job = self.status;
        let mut details = Vec::new();
        if self.is_unknown {
            return details;
        }

        details.extend(job.error.clone());
        if self.is_election_paused() {
            details.push("the election is paused".to_owned());
        } else if self.has_no_leader {
            details.push(if self.is_retired { "retired" } else { "no leader" }.to_owned());
        } else if self.is_leader_unknown {
            details.push("the leader is unknown".to_owned());
        }
        if job.is_removed {
            details.push("removed".to_owned());
        }

        if let Some(pause) = &job.paused {
            let colon = if pause.reason.is_empty() { "" } else { ": " };
            details.push(format!("paused by {} {}{colon}{}", pause.by, ago(since(pause.since)), pause.reason));
            if !pause.is_confirmed && !self.has_no_leader {
                details.push("waiting for the leader".to_owned());
            }
        }
        details.extend(self.pause_warning());

        if let Some(end) = job.ahead_until {
            let time = format_duration(until(end));
            details.push(format!("a clock that was ahead has marked the next {time} as done: trigger it meanwhile"));
        }
        if job.is_behind && !job.is_removed {
            details.push("missed a run".to_owned());
        }
        if job.backfill_left > 0 {
            let total = job.backfill_left + job.backfill_started;
            details.push(format!("{} left to backfill, of {total}", job.backfill_left));
        }
        if job.triggers_left > 0 {
            details.push(format!("{} triggered", job.triggers_left));
        }

        if self.waits_for_retry() {
            details.push("waits for a retry".to_owned());
        }
        details.extend(self.cancellation().map(|why| format!("the last run was stopped: {why}")));
        if job.failures > 1 {
            details.push(format!("{} failures in a row", job.failures));
        }
        details.extend(job.last_failure.clone());
        details
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct RunView<'a> {
    pub(crate) status: &'a RunStatus,
    pub(crate) state: RunState,
    pub(crate) reason: Option<&'a str>,
}

impl RunView<'_> {
    /// The time since the run ended. For a run in progress, the time since it started.
    pub(crate) fn age(self) -> Duration {
        since(self.status.ended.unwrap_or(self.status.started))
    }

    /// The run's [age](Self::age), such as `3 s ago`, or the time until its retry, such as `in 9 s`.
    pub(crate) fn when(self) -> String {
        let wait = until(self.status.started);
        if self.state == RunState::Retrying && !wait.is_zero() {
            return format!("in {}", format_duration(wait));
        }
        ago(self.age())
    }

    /// The duration of the run's last attempt. `None` for an interrupted run, whose real end time is unknown.
    pub(crate) fn took(self) -> Option<Duration> {
        if self.state == RunState::Interrupted {
            return None;
        }
        self.status.ended?.duration_since(self.status.started).ok()
    }

    pub(crate) fn has_failed(self) -> bool {
        matches!(self.state, RunState::Failed | RunState::Interrupted)
    }
}

/// Says how to end the backfill of a job. `None` if it has none.
pub(crate) fn backfill_advice(election: &str, job: &JobStatus) -> Option<String> {
    if job.backfill_left == 0 {
        return None;
    }
    let command = format!("jobs {} cancel-backfill {}", shell_quote(election), shell_quote(&job.name));
    Some(format!("Stopping a run does not end the backfill. To end it, run `{command}`"))
}

/// The time that has passed since `time`. Zero if `time` is in the future.
pub(crate) fn since(time: SystemTime) -> Duration {
    (-time_until(time)).try_into().unwrap_or_default()
}

/// The time that remains until `time`. Zero if `time` is in the past.
pub(crate) fn until(time: SystemTime) -> Duration {
    time_until(time).try_into().unwrap_or_default()
}
