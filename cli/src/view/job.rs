//! What people are told of a scheduled job. `jobs list`, the pages and `top` use the same words.

use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{JobStatus, RunState, RunStatus};

use crate::output::{ago, format_duration, time_until};

/// A job that has been due for longer is overdue.
const PUNCTUAL: Duration = Duration::from_secs(5);

/// What people need to know first, the most urgent one first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JobHealth {
    Damaged,
    /// Its record is from the future.
    Stalled,
    /// After an edit of its unnamed line, its pause may no longer apply to the command that was meant.
    Silenced,
    Overdue,
    Failing,
    /// It has missed an occurrence, and no run has succeeded since.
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
pub(crate) struct JobView<'a> {
    pub(crate) status: &'a JobStatus,
    /// How long ago its record was asked for. It may have run since.
    pub(crate) age: Duration,
    /// It is known that no process leads.
    pub(crate) has_no_leader: bool,
    /// An operator has retired its election, so no run is expected.
    pub(crate) is_retired: bool,
    /// The fencing token of the latest term, if it is known.
    pub(crate) term: Option<u64>,
}

impl<'a> JobView<'a> {
    pub(crate) fn next_due(self) -> Option<SystemTime> {
        if self.is_retired { None } else { self.status.next }
    }

    pub(crate) fn overdue(self) -> Option<Duration> {
        self.next_due().map(since).filter(|late| *late > PUNCTUAL + self.age && !self.waits_for_drain())
    }

    fn waits_for_drain(self) -> bool {
        let is_due = self.status.next.is_some_and(|next| until(next).is_zero());
        is_due && self.status.waits_for_drain.is_some_and(|end| since(end) <= self.age)
    }

    /// Why an operator must look at its pause again.
    fn doubt_about_pause(self) -> Option<String> {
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
            _ if self.is_retired => JobHealth::Removed,
            job if job.error.is_some() => JobHealth::Damaged,
            _ if self.doubt_about_pause().is_some() => JobHealth::Silenced,
            job if job.paused.is_some() => JobHealth::Paused,
            job if job.is_removed => JobHealth::Removed,
            job if job.ahead_until.is_some() => JobHealth::Stalled,
            _ if self.overdue().is_some() => JobHealth::Overdue,
            job if job.failures > 0 => JobHealth::Failing,
            job if job.is_behind => JobHealth::Behind,
            _ => JobHealth::Healthy,
        }
    }

    pub(crate) fn next(self) -> String {
        match self.next_due() {
            Some(next) if since(next).is_zero() => format!("in {}", format_duration(until(next))),
            Some(_) if self.waits_for_drain() => "after the drain".to_owned(),
            Some(_) => {
                self.overdue().map_or_else(|| "now".to_owned(), |late| format!("overdue by {}", format_duration(late)))
            }
            None => "-".to_owned(),
        }
    }

    /// The newest one first.
    pub(crate) fn runs(self) -> impl Iterator<Item = RunView<'a>> {
        // A leader does not look at the record of a job that it does not have.
        let is_left = move |run: &RunStatus| run.fencing_token.zip(self.term).is_some_and(|(own, term)| own < term);
        self.status.past.iter().chain(&self.status.open).rev().map(move |status| {
            let state = match status.state {
                RunState::Running if self.has_no_leader || is_left(status) => RunState::Interrupted,
                state => state,
            };
            let reason = match state {
                RunState::Retrying => self.status.last_failure.as_deref(),
                RunState::Interrupted => status.reason.as_deref().or(Some("its leader stopped first")),
                RunState::Cancelled => status.reason.as_deref().or(Some("a newer run was due")),
                _ => status.reason.as_deref(),
            };
            RunView { status, state, reason }
        })
    }

    pub(crate) fn last_run(self) -> String {
        self.runs().next().map_or_else(|| "-".to_owned(), |run| format!("{}, {}", run.state, ago(run.age())))
    }

    pub(crate) fn last_success(self) -> String {
        self.status.last_success.map_or_else(|| "-".to_owned(), |at| ago(since(at)))
    }

    /// Such as `3h ago on web-2: exit code 7`.
    pub(crate) fn last_failure(self) -> Option<String> {
        let run = self.status.last_failed_run.as_ref()?;
        let host = run.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
        let reason = run.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        Some(format!("{}{host}{reason}", ago(since(run.ended))))
    }

    /// Such as `5 skipped: too late (last 2 h ago), 2 skipped: paused (last 9 d ago)`.
    pub(crate) fn missed(self) -> Option<String> {
        let reasons = self.status.missed_by_reason.iter().map(|missed| {
            let latest = missed.latest.map(|at| format!(" (last {})", ago(since(at)))).unwrap_or_default();
            let reason = match missed.reason {
                "overlap" => "still running",
                "late" => "too late",
                other => other,
            };
            format!("{} skipped: {reason}{latest}", missed.number)
        });
        Some(reasons.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty())
    }

    /// One short line for a list of problems, such as `bill is failing (last success 3 h ago)`.
    pub(super) fn problem(self) -> String {
        let name = &self.status.name;
        match self.health() {
            JobHealth::Overdue => format!("{name} is {}", self.next()),
            JobHealth::Failing if self.status.last_success.is_some() => {
                format!("{name} is failing (last success {})", self.last_success())
            }
            JobHealth::Behind => format!("{name} skipped a run"),
            condition => format!("{name} is {}", condition.word()),
        }
    }

    /// What has gone wrong at any time.
    pub(crate) fn history(self) -> impl Iterator<Item = String> + use<> {
        let failure = self.last_failure().map(|text| format!("last failure {text}"));
        failure.into_iter().chain(self.missed())
    }

    /// The [details](Self::details) and the [history](Self::history), without giving a reason twice.
    pub(crate) fn report(self) -> String {
        let reason = self.status.last_failed_run.as_ref().and_then(|run| run.reason.as_ref());
        self.details()
            .into_iter()
            .filter(|text| Some(text) != reason)
            .chain(self.history())
            .collect::<Vec<_>>()
            .join("; ")
    }

    /// Everything unusual at present.
    pub(crate) fn details(self) -> Vec<String> {
        let job = self.status;
        let (pause, all) = (job.paused.as_ref(), job.backfill_left + job.backfill_started);
        let details = [
            job.error.clone(),
            self.has_no_leader.then(|| if self.is_retired { "retired" } else { "no leader" }.to_owned()),
            job.is_removed.then(|| "removed".to_owned()),
            pause.map(|pause| {
                let colon = if pause.reason.is_empty() { "" } else { ": " };
                format!("paused by {} {}{colon}{}", pause.by, ago(since(pause.since)), pause.reason)
            }),
            pause
                .filter(|pause| !pause.is_confirmed && !self.has_no_leader)
                .map(|_| "waiting for the leader".to_owned()),
            self.doubt_about_pause(),
            job.ahead_until.map(|end| {
                format!(
                    "a clock that was ahead has marked the next {} as done: trigger it meanwhile",
                    format_duration(until(end))
                )
            }),
            (job.is_behind && !job.is_removed).then(|| "skipped a run".to_owned()),
            (job.backfill_left > 0).then(|| format!("{} left to backfill, of {all}", job.backfill_left)),
            (job.triggers_left > 0).then(|| format!("{} triggered", job.triggers_left)),
            (job.failures > 1).then(|| format!("{} failures in a row", job.failures)),
            job.last_failure.clone(),
        ];
        details.into_iter().flatten().collect()
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct RunView<'a> {
    pub(crate) status: &'a RunStatus,
    pub(crate) state: RunState,
    pub(crate) reason: Option<&'a str>,
}

impl RunView<'_> {
    /// The time since its end, or since its start until then.
    pub(crate) fn age(self) -> Duration {
        since(self.status.ended.unwrap_or(self.status.started))
    }

    /// Of its last attempt. Nobody knows when an interrupted one has ended.
    pub(crate) fn took(self) -> Option<Duration> {
        self.status.ended.filter(|_| self.state != RunState::Interrupted)?.duration_since(self.status.started).ok()
    }

    pub(crate) fn has_failed(self) -> bool {
        matches!(self.state, RunState::Failed | RunState::Interrupted)
    }
}

/// Zero for a time in the future.
pub(crate) fn since(time: SystemTime) -> Duration {
    (-time_until(time)).try_into().unwrap_or_default()
}

/// Zero for a time in the past.
pub(crate) fn until(time: SystemTime) -> Duration {
    time_until(time).try_into().unwrap_or_default()
}
