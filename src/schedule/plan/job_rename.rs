//! A job that takes the place of another under a new name, such as a line of a crontab whose command was edited.
//!
//! The record moves to the new name, so the job keeps its open runs, its backlog and its history. That takes two writes:
//! the copy, and then the mark on the old record. Nothing starts under the new name before the second one is stored, so a
//! leader that finds no mark may begin again with the first.
//!
//! Nobody says which job an edited line was, so that is a guess, and only between jobs with the same times. If it is
//! wrong, an unrelated job has inherited from a removed one, which the leader's log tells:
//!
//! - It makes up for, or tries again, occurrences of its own timetable from before it was added. It runs for no other
//!   time, and for no trigger or backfill of the removed job.
//! - Its overlap policy applies to the removed job's last runs.
//! - It is paused. That counts as trouble until an operator confirms or ends the pause.

use jiff::Timestamp;

use super::job_state::JobState;
use super::occurrence::Occurrence;
use super::timetable::{Timetable, just_before};

/// What a job's definition says about its identity.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobIdentity<'a> {
    pub(crate) name: &'a str,
    pub(crate) timetable: &'a str,
    /// Its former name, if its author knows that.
    pub(crate) replaces: Option<&'a str>,
    /// Its name changes with its work, so its former name is guessed.
    pub(crate) is_derived: bool,
}

/// Why one job is taken for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RenameSource {
    /// Its author says so.
    Declared,
    Guessed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobRename {
    pub(crate) old: String,
    pub(crate) new: String,
    pub(crate) source: RenameSource,
}

/// The part of a derived name before its hash.
pub(super) fn stem(name: &str) -> Option<&str> {
    let (stem, hash) = name.rsplit_once('-')?;
    (hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(stem)
}

/// Which of the `added` jobs replace which of those that are `gone` in the same change. Each of those comes with the
/// timetable of its record.
///
/// The best evidence is used first, and where it fits several jobs, none is chosen. The stem only chooses among jobs
/// with the same times, because most lines begin with a word such as `cd` or `php`.
pub(crate) fn find_renames(added: &[JobIdentity<'_>], gone: &[(String, String)]) -> Vec<JobRename> {
    type Rule = fn(&JobIdentity<'_>, &(String, String)) -> bool;
    const SAME_TIMES: Rule = |new, (old, times)| new.is_derived && stem(old).is_some() && new.timetable == times;
    let rules: [(Rule, RenameSource); 3] = [
        (|new, (old, _)| new.replaces == Some(old), RenameSource::Declared),
        (|new, old| SAME_TIMES(new, old) && stem(&old.0) == stem(new.name), RenameSource::Guessed),
        (SAME_TIMES, RenameSource::Guessed),
    ];
    let (mut added, mut gone, mut pairs) = (added.to_vec(), gone.to_vec(), Vec::new());
    for (fits, source) in rules {
        let found = added.iter().filter_map(|new| {
            let old = only(gone.iter().filter(|old| fits(new, old)))?;
            let new = only(added.iter().filter(|new| fits(new, old)))?;
            Some(JobRename { old: old.0.clone(), new: new.name.to_owned(), source })
        });
        pairs.extend(found);
        added.retain(|job| pairs.iter().all(|pair| pair.new != job.name));
        gone.retain(|(job, _)| pairs.iter().all(|pair| pair.old != *job));
    }
    pairs
}

fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}

/// The writes that move a record, in their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordMove {
    /// For the new name. `None` if its record is the more recent one.
    pub(crate) copy: Option<JobState>,
    /// For the old name. It still knows what has run, in case an earlier version of the jobs returns.
    pub(crate) tombstone: JobState,
}

/// What the leader with this fencing token writes. `None` if the record has moved already, or a later leader is there.
pub(crate) fn plan_record_move(
    old: &JobState,
    new: Option<&JobState>,
    token: u64,
    source: RenameSource,
) -> Option<RecordMove> {
    if old.has_moved || old.token > token || new.is_some_and(|new| new.token > token) {
        return None;
    }
    let copy = new.is_none_or(|new| new.has_moved || new.token <= old.token).then(|| {
        // S2: the new name may have had runs of its own, when it was in use before.
        let decided = new.map_or(old.decided, |new| new.decided.max(old.decided));
        let served = new.map_or(old.served, |new| new.served.max(old.served));
        let mut copy = JobState { token, decided, served, ..old.clone() };
        if source == RenameSource::Guessed {
            keep_to_timetable(&mut copy);
        }
        copy
    });
    let (served, resumed, gaps) = (old.served, old.resumed, old.gaps.clone());
    let blank = JobState::new(old.timetable.clone(), old.decided);
    Some(RecordMove { copy, tombstone: JobState { token, served, resumed, gaps, has_moved: true, ..blank } })
}

/// S9: the new job may be another one, so it works only for times that its own timetable has.
fn keep_to_timetable(state: &mut JobState) {
    let timetable = state.timetable.parse::<Timetable>().ok();
    let is_due = |at| timetable.as_ref().is_some_and(|timetable| timetable.next_after(just_before(at)) == Some(at));
    for run in &mut state.open {
        run.is_last_attempt |= !matches!(run.occurrence, Occurrence::Scheduled(at) if is_due(at));
    }
    state.backfills.clear();
}

/// S9: the record of a job with a derived name that returns at this time, for the leader with this fencing token. `None` if
/// it needs no change.
///
/// The job starts from then, like a new one: cron would not make up for a line that was commented out, and an edited
/// version of the line may have done the work. The leader stores this before it lists the job, so no crash skips it.
pub(crate) fn reset_restored_job(state: &JobState, token: u64, at: Timestamp) -> Option<JobState> {
    // The planner deals with a record that has moved, unless it moves back.
    if state.has_moved || state.token > token || state.decided >= at {
        return None;
    }
    let mut fresh = JobState { decided: at, ..state.clone() };
    // When the job was removed, users were told that these runs get no further attempt.
    state.open.iter().filter(|run| run.token != Some(token)).for_each(|run| fresh.give_up(run, at));
    Some(fresh)
}
