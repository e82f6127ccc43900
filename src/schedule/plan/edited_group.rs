//! Unnamed lines that share a timetable and were edited together, as by a deploy that changes a path in all of them.
//!
//! Nobody can tell which new line is which old one, so no record moves. But that is not needed to see what is due: an
//! occurrence that none of the old lines has started is due for each new line. An occurrence that only some have started
//! is reported as missed for the others, because running it could repeat it (S2).

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::control_record::Control;
use super::failure_tracker::FailureReport;
use super::job_rename::{JobIdentity, reset_restored_job, stem};
use super::job_state::{JobState, MissReason};
use super::planner::MAX_MISSED;
use super::timetable::Timetable;

/// The lines of one timetable that one change has removed and added, and that no guess has paired.
#[derive(Debug, Clone)]
pub(crate) struct EditedGroup {
    pub(crate) timetable: String,
    pub(crate) old: Vec<String>,
    pub(crate) new: Vec<String>,
}

impl EditedGroup {
    /// The groups among unpaired jobs. Each job that is `gone` comes with the timetable of its record.
    pub(crate) fn find(added: &[JobIdentity<'_>], gone: &[(String, String)]) -> Vec<Self> {
        let mut groups = BTreeMap::new();
        for (name, timetable) in gone.iter().filter(|(name, _)| stem(name).is_some()) {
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

    /// Whether at least one new line is no edit of an old line of the group.
    pub(super) fn has_grown(&self) -> bool {
        self.new.len() > self.old.len()
    }

    /// Whether at least one old line was removed, or has got another timetable.
    pub(super) fn has_shrunk(&self) -> bool {
        self.new.len() < self.old.len()
    }

    /// Where the new lines begin, given the records of the `old` ones. No write of those may still be on its way.
    pub(crate) fn start(&self, old: &BTreeMap<String, JobState>, control: &Control, now: Timestamp) -> GroupStart {
        let has_pause = old.iter().any(|(name, state)| {
            let asked = control.for_job(name);
            asked.is_paused || asked.resumed > state.resumed
        });
        let has_gaps = old.values().any(|state| !state.gaps.is_empty());

        let mut after = old.values().map(|state| state.decided).max().unwrap_or(now);
        // S5, S9: one of the new lines must not run for the time before now, and nobody knows which.
        if self.has_grown() || has_pause || has_gaps {
            after = after.max(now);
        }

        let mut missed = Vec::new();
        for (name, state) in old {
            let active_until = control.paused.get(name).map_or(now, |pause| pause.since.min(now));
            if let Some(report) = missed_until(state, after.min(active_until)) {
                missed.push((name.clone(), report));
            }
        }
        let drain = old.values().filter_map(|state| state.drain).max();
        GroupStart { timetable: self.timetable.clone(), after, drain, missed }
    }
}

/// The occurrences until this time about which the job has not decided.
fn missed_until(state: &JobState, until: Timestamp) -> Option<FailureReport> {
    let timetable = state.timetable.parse::<Timetable>().ok()?.without_gaps(&state.gaps);
    let last = timetable.latest(state.decided, until, 1).pop()?;
    let number = timetable.between(state.decided, until).take(MAX_MISSED).count();

    let mut counted = state.clone();
    counted.miss(MissReason::Late, number as u64, last);
    FailureReport::between(state, &counted).pop()
}

/// What the new lines of a group get from the old ones.
#[derive(Debug)]
pub(crate) struct GroupStart {
    timetable: String,
    /// The new lines get the occurrences after this time.
    pub(crate) after: Timestamp,
    /// S6: the wait for the last leader's drain makes no occurrence late.
    drain: Option<(Timestamp, Timestamp)>,
    /// What old lines have not started, and new lines do not get. Users must hear of it (S10).
    pub(crate) missed: Vec<(String, FailureReport)>,
}

impl GroupStart {
    /// The record of a new line, for the leader with this fencing token. `own` is the record from an earlier use of its
    /// name. `None` if a later leader is there.
    ///
    /// The leader stores it before it lists the line, so after a crash the next leader finds the same group.
    pub(crate) fn initial_record(&self, own: Option<&JobState>, token: u64, now: Timestamp) -> Option<JobState> {
        let mut state = match own {
            Some(own) if own.token > token => return None,
            Some(own) => {
                let own = JobState { has_moved: false, ..own.clone() };
                let decided = own.decided.max(self.after);
                JobState { decided, ..reset_restored_job(&own, token, now).unwrap_or(own) }
            }
            None => JobState::new(self.timetable.clone(), self.after),
        };
        state.drain = self.drain;

        // Any new line may be the one that has missed a run, so each counts as behind until it succeeds.
        if let Some(last) = self.missed.iter().map(|(_, report)| report.occurrence.time()).max()
            && state.last_missed(MissReason::Late) < Some(last)
        {
            state.miss(MissReason::Late, 1, last);
        }
        Some(state)
    }
}
