//! Handles unnamed crontab lines that share a timetable and were edited together, for example by a deploy that changes
//! a path in all of them.
//!
//! The leader can't tell which new line was which old line, so no new line takes over the record of an old line. The
//! leader can still tell what is due: an occurrence that none of the old lines has started is due for each new line. An
//! occurrence that only some old lines have started is reported as missed for the remaining lines, because running it
//! could repeat a run (S2).

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::control_record::Control;
use super::failure_tracker::FailureReport;
use super::job_rename::{JobIdentity, reset_restored_job, stem};
use super::job_state::{JobState, MissReason};
use super::planner::MAX_MISSED;
use super::timetable::Timetable;

/// The crontab lines with one timetable that an edit has removed and added, and for which the leader can't tell which
/// added line is the new version of which removed line.
#[derive(Debug, Clone)]
pub(crate) struct EditedGroup {
    pub(crate) timetable: String,
    pub(crate) old: Vec<String>,
    pub(crate) new: Vec<String>,
}

impl EditedGroup {
    /// Groups the added and removed jobs by timetable. Only jobs whose names are derived from their commands count,
    /// because an edit of such a job looks like a removal and an addition. `removed` holds the name of each removed job
    /// and the timetable in its record.
    pub(crate) fn find(added: &[JobIdentity<'_>], removed: &[(String, String)]) -> Vec<Self> {
        let mut groups = BTreeMap::new();
        for (name, timetable) in removed.iter().filter(|(name, _)| stem(name).is_some()) {
            let empty = || Self { timetable: timetable.clone(), old: Vec::new(), new: Vec::new() };
            groups.entry(timetable.as_str()).or_insert_with(empty).old.push(name.clone());
        }

        for job in added.iter().filter(|job| job.is_derived) {
            if let Some(group) = groups.get_mut(job.timetable) {
                group.new.push(job.name.to_owned());
            }
        }
        groups.into_values().filter(|group| !group.new.is_empty()).collect()
    }

    /// Whether the group has gained lines, so that at least one new line is not an edit of one of its old lines.
    pub(super) fn has_grown(&self) -> bool {
        self.new.len() > self.old.len()
    }

    /// Whether the group has lost lines, so that at least one old line was deleted or got another timetable.
    pub(super) fn has_shrunk(&self) -> bool {
        self.new.len() < self.old.len()
    }

    /// Decides from which time the new lines run, given the records of the `old` lines. The caller must ensure that no
    /// write to these records is still in flight.
    pub(crate) fn start(&self, old: &BTreeMap<String, JobState>, control: &Control, now: Timestamp) -> GroupStart {
        let has_pause = old.iter().any(|(name, state)| {
            let job_control = control.for_job(name);
            job_control.is_paused || job_control.resumed > state.resumed
        });
        let has_gaps = old.values().any(|state| !state.gaps.is_empty());

        let mut after = old.values().map(|state| state.decided).max().unwrap_or(now);
        // A line must not run occurrences from before it existed, from a pause, or from a period that its record has
        // already dropped (`gaps`) (S5, S9). The leader can't tell which new line that applies to, so no line of the
        // group catches up on past occurrences.
        if self.has_grown() || has_pause || has_gaps {
            after = after.max(now);
        }

        let mut missed = Vec::new();
        for (name, state) in old {
            let active_until = control.paused.get(name).map_or(now, |pause| pause.since.min(now));
            if let Some(report) = report_missed_until(state, after.min(active_until)) {
                missed.push((name.clone(), report));
            }
        }

        let drain = old.values().filter_map(|state| state.drain).max();
        GroupStart { timetable: self.timetable.clone(), after, drain, missed }
    }
}

/// Builds a report of the occurrences up to `until` that the job has neither started nor skipped, if there are any.
fn report_missed_until(state: &JobState, until: Timestamp) -> Option<FailureReport> {
    let timetable = state.timetable.parse::<Timetable>().ok()?.without_gaps(&state.gaps);
    let last = timetable.latest(state.decided, until, 1).pop()?;
    let count = timetable.between(state.decided, until).take(MAX_MISSED).count();

    let mut counted = state.clone();
    counted.count_missed(MissReason::Late, count as u64, last);
    FailureReport::between(state, &counted).pop()
}

/// Where the new crontab lines of an [`EditedGroup`] (lines with one timetable that were edited together) take up the
/// work of the old lines that they replace.
#[derive(Debug)]
pub(crate) struct GroupStart {
    timetable: String,
    /// The new lines run the occurrences after this time.
    pub(crate) after: Timestamp,
    /// When the previous leader was draining. That period does not count towards the lateness of an occurrence (S6).
    drain: Option<(Timestamp, Timestamp)>,
    /// For each old line, the occurrences that neither it nor a new line runs. The caller must report them (S10).
    pub(crate) missed: Vec<(String, FailureReport)>,
}

impl GroupStart {
    /// Returns the record with which a new line starts, or `None` if a leader with a fencing token above `token` has
    /// taken over. `existing` is the record that is left from an earlier use of the line's name.
    ///
    /// The leader stores this record before it lists the line in the control record, so that after a crash the next
    /// leader finds the same removed and added lines, and can repeat this step.
    pub(crate) fn initial_record(&self, existing: Option<&JobState>, token: u64, now: Timestamp) -> Option<JobState> {
        let mut state = match existing {
            Some(existing) if existing.token > token => return None,
            Some(existing) => {
                let existing = JobState { has_moved: false, ..existing.clone() };
                let decided = existing.decided.max(self.after);
                JobState { decided, ..reset_restored_job(&existing, token, now).unwrap_or(existing) }
            }
            None => JobState::new(self.timetable.clone(), self.after),
        };
        state.drain = self.drain;

        // Any of the new lines may be the line that has missed a run, so each records a miss. Its status then shows it
        // as behind until one of its runs succeeds.
        if let Some(last) = self.missed.iter().map(|(_, report)| report.occurrence.time()).max()
            && state.last_missed(MissReason::Late) < Some(last)
        {
            state.count_missed(MissReason::Late, 1, last);
        }
        Some(state)
    }
}
