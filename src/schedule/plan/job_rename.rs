//! Detects renamed jobs, and moves their records. For example, an unnamed crontab line gets a new name whenever its
//! command is edited, because its name is derived from the command.
//!
//! The record moves to the new name, so that the job keeps its unfinished runs, its overdue occurrences and its
//! history. A move takes two writes: a copy under the new name, and then a tombstone under the old name. No run starts
//! under the new name before the tombstone is stored, so a leader that finds no tombstone can safely repeat the copy.
//!
//! An edited line does not declare its former name, so the leader guesses it among the removed jobs with the same
//! timetable, and logs the guess. After a wrong guess, an unrelated job inherits the following from the removed job:
//!
//! - It catches up on, or retries, occurrences of its own timetable from before it was added. It never runs for other
//!   times, or for a trigger or a backfill of the removed job.
//! - Its overlap policy applies to the removed job's last runs.
//! - It is paused if the removed job was. Its status shows a problem until an operator confirms or ends the pause.

use jiff::Timestamp;

use super::job_state::JobState;
use super::occurrence::Occurrence;
use super::timetable::{Timetable, just_before};

/// The parts of a job's definition that are used to match it with a removed job.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobIdentity<'a> {
    pub(crate) name: &'a str,
    pub(crate) timetable: &'a str,
    /// The job's former name, if its author has declared one.
    pub(crate) replaces: Option<&'a str>,
    /// Whether the name is derived from the job's command. An edit then changes the name, and the leader has to guess
    /// the former name.
    pub(crate) is_derived: bool,
}

/// How the leader knows that a job was renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RenameSource {
    /// The job's definition states its former name.
    Declared,
    /// The job was added in the same change that removed a job with the same timetable.
    Guessed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobRename {
    pub(crate) old: String,
    pub(crate) new: String,
    pub(crate) source: RenameSource,
}

/// Returns the stem of a name that is derived from a command: `backup` for `backup-1a2b3c4d`. Returns `None` if the
/// name does not end with a hash.
pub(super) fn stem(name: &str) -> Option<&str> {
    let (stem, hash) = name.rsplit_once('-')?;
    let is_hash = hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hash { Some(stem) } else { None }
}

/// Pairs the jobs that one change has added with the jobs that it has removed. `removed` holds the name of each removed
/// job and the timetable in its record.
///
/// The most reliable rule is tried first, and a rule only pairs two jobs if neither has another match. The stem, which
/// is the part of a name before its hash, only chooses among jobs with the same timetable, because many unrelated
/// commands begin with a word such as `cd` or `php`.
pub(crate) fn find_renames(added: &[JobIdentity<'_>], removed: &[(String, String)]) -> Vec<JobRename> {
    type MatchRule = fn(&JobIdentity<'_>, &(String, String)) -> bool;
    let rules: [(MatchRule, RenameSource); 3] = [
        (declares_former_name, RenameSource::Declared),
        (has_same_timetable_and_stem, RenameSource::Guessed),
        (has_same_timetable, RenameSource::Guessed),
    ];

    let mut added = added.to_vec();
    let mut removed = removed.to_vec();
    let mut renames = Vec::new();
    for (is_match, source) in rules {
        for new in &added {
            if let Some(old) = exactly_one(removed.iter().filter(|old| is_match(new, old)))
                && let Some(new) = exactly_one(added.iter().filter(|new| is_match(new, old)))
            {
                let (old_name, _) = old;
                renames.push(JobRename { old: old_name.clone(), new: new.name.to_owned(), source });
            }
        }

        added.retain(|job| renames.iter().all(|rename| rename.new != job.name));
        removed.retain(|(name, _)| renames.iter().all(|rename| rename.old != *name));
    }
    renames
}

fn declares_former_name(new: &JobIdentity<'_>, (old_name, _): &(String, String)) -> bool {
    new.replaces == Some(old_name)
}

fn has_same_timetable_and_stem(new: &JobIdentity<'_>, old @ (old_name, _): &(String, String)) -> bool {
    has_same_timetable(new, old) && stem(old_name) == stem(new.name)
}

/// Whether both jobs have the same timetable, and names that are derived from their commands (ending with a hash).
fn has_same_timetable(new: &JobIdentity<'_>, (old_name, old_timetable): &(String, String)) -> bool {
    new.is_derived && stem(old_name).is_some() && new.timetable == old_timetable
}

fn exactly_one<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let first = items.next()?;
    if items.next().is_none() { Some(first) } else { None }
}

/// The two writes that move a job's record to its new name. The copy must be written first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordMove {
    /// The state to store under the new name. `None` if the new name already has a more recent record.
    pub(crate) copy: Option<JobState>,
    /// The state to leave under the old name. It keeps track of the occurrences that have run, in case a rollback
    /// brings the old name back.
    pub(crate) tombstone: JobState,
}

/// Returns the writes with which the leader with the fencing token `token` moves the record `old` from `old_name` to a
/// new name, whose current record is `new`. Returns `None` if the record has already moved, or if a later leader has
/// taken over.
pub(crate) fn plan_record_move(
    old_name: &str,
    old: &JobState,
    new: Option<&JobState>,
    token: u64,
    source: RenameSource,
) -> Option<RecordMove> {
    let is_superseded = old.token > token || new.is_some_and(|new| new.token > token);
    if old.has_moved || is_superseded {
        return None;
    }

    let needs_copy = new.is_none_or(|new| new.has_moved || new.token <= old.token);
    let copy = if needs_copy { Some(copy_record(old_name, old, new, token, source)) } else { None };
    let tombstone = JobState {
        token,
        served: old.served,
        resumed: old.resumed,
        gaps: old.gaps.clone(),
        has_moved: true,
        ..JobState::new(old.timetable.clone(), old.decided)
    };
    Some(RecordMove { copy, tombstone })
}

fn copy_record(old_name: &str, old: &JobState, new: Option<&JobState>, token: u64, source: RenameSource) -> JobState {
    let mut copy = JobState { token, ..old.clone() };
    if let Some(new) = new {
        // The new name has been in use before, and the runs from that time must not be repeated (S2).
        copy.decided = copy.decided.max(new.decided);
        copy.served = copy.served.max(new.served);
    }
    for run in &mut copy.open {
        run.former_name = match source {
            RenameSource::Declared => run.former_name.take().or_else(|| Some(old_name.to_owned())),
            // The new job may be other work, which the old job's idempotency key would suppress.
            RenameSource::Guessed => None,
        };
    }
    if source == RenameSource::Guessed {
        restrict_to_timetable(&mut copy);
    }
    copy
}

/// Drops the backfills, and forbids retries of runs that are not occurrences of the timetable. This is for a rename
/// that the leader has only guessed: the new job may be unrelated to the old job, so it may only run for its own
/// scheduled times (S9).
fn restrict_to_timetable(state: &mut JobState) {
    let timetable = state.timetable.parse::<Timetable>().ok();
    let is_in_timetable =
        |at| timetable.as_ref().is_some_and(|timetable| timetable.next_after(just_before(at)) == Some(at));

    for run in &mut state.open {
        let is_regular_run = matches!(run.occurrence, Occurrence::Scheduled(at) if is_in_timetable(at));
        if !is_regular_run {
            run.is_last_attempt = true;
        }
    }
    state.backfills.clear();
}

/// Returns the new record for a job that was removed and is added again at the time `at`, and whose name is derived
/// from its command, like that of an unnamed crontab line. Returns `None` if the leader with the fencing token `token`
/// should leave the record as it is.
///
/// The job does not catch up on its absence (S9): cron would not catch up on a line that was commented out, and an
/// edited version of the line may have done the work. The leader stores this record before it lists the job in the
/// control record, so that a crash can't skip the reset.
pub(crate) fn reset_restored_job(state: &JobState, token: u64, at: Timestamp) -> Option<JobState> {
    // The tombstone that a rename has left (`has_moved`) needs no reset here: either the rename is undone and the job's
    // record replaces the tombstone, or the planner resets the tombstone.
    if state.has_moved || state.token > token || state.decided >= at {
        return None;
    }

    let mut reset = JobState { decided: at, ..state.clone() };
    // End the runs that were left open. At the job's removal, users were told that these runs would not be retried.
    for run in state.open.iter().filter(|run| run.token != Some(token)) {
        reset.abandon(run, at);
    }
    Some(reset)
}
