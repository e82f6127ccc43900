//! Updates the records when the leader's jobs differ from the list in the control record: detects renamed jobs,
//! prepares the records of added jobs, and reports the unfinished runs of removed jobs.
//!
//! `docs/internals/unnamed-jobs.md` explains how edited crontab lines are matched.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;

use super::job_registry::JobDefinition;
use super::job_telemetry::JobTelemetry;
use super::plan::{
    Control, EditedGroup, FailureReport, GroupStart, JobIdentity, JobRename, JobState, RenameSource, find_renames,
    reset_restored_job,
};
use super::term_context::TermContext;
use crate::error::{Error, ErrorKind};
use crate::store::Versioned;

/// The records of at most this many added or removed jobs are read or written concurrently.
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// Prepares `control` and the job records for a leader that has `jobs`. The caller then stores `control`.
///
/// The renames that the leader has guessed, and the unfinished runs of removed jobs, are reported before `control` is
/// stored. If they were reported afterwards, a lost response to that write would lose the reports.
pub(super) async fn apply(
    term: &TermContext,
    telemetry: &JobTelemetry,
    control: &mut Control,
    jobs: &BTreeMap<String, Arc<JobDefinition>>,
) -> Result<(), Error> {
    let identities: Vec<JobIdentity<'_>> = jobs.values().map(|definition| definition.job.identity()).collect();

    // A crontab edit can give a name that is derived from a command to another line. The pause of such a job therefore
    // stores the job's timetable, so that operators can notice when the name stands for another timetable.
    for name in control.pauses_needing_timetable(&identities) {
        let state = find_state(term, &name, control).await?;
        if let Some(pause) = control.paused.get_mut(&name) {
            pause.timetable = state.map(|state| state.timetable);
        }
    }

    let mut added: Vec<_> = identities.into_iter().filter(|job| !control.jobs.contains(job.name)).collect();
    let mut restored = control.take_restored_jobs(&added, term.clock.now());
    let mut removed = read_removed_jobs(term, control, jobs).await?;
    let mut removed_timetables = Vec::new();
    for (name, state) in &removed {
        let timetable = state.as_ref().map(|state| state.timetable.clone()).unwrap_or_default();
        removed_timetables.push((name.clone(), timetable));
    }

    // An added job that replaces a removed job is a rename. The job's driver later moves the record to the new name.
    for rename in find_renames(&added, &removed_timetables) {
        let state = removed.remove(&rename.old).flatten();
        if rename.source == RenameSource::Guessed
            && let Some(state) = state
        {
            telemetry.rename_guessed(&rename.old, &rename.new, describe_inheritance(&rename, &state, control));
        }
        control.rename(&rename);
        added.retain(|job| job.name != rename.new);
    }

    // The remaining added and removed jobs that share a timetable count as crontab lines that were edited together.
    // They can't be paired, so the new jobs only inherit the occurrences that no old job has started.
    removed_timetables.retain(|(name, _)| removed.contains_key(name));
    added.retain(|job| restored.contains_key(job.name));
    let groups = EditedGroup::find(&added, &removed_timetables);
    for group in &groups {
        start_group(term, telemetry, control, group).await?;
        restored.retain(|name, _| !group.new.contains(name));
    }
    let edited: Vec<String> = groups.iter().flat_map(|group| group.old.clone()).collect();
    // The dispatcher needs the groups to decide which removed jobs' runs the new jobs wait for. A call that removes no
    // job must not erase the groups of an earlier call, which the dispatcher may not have read yet.
    if !removed.is_empty() {
        *term.edited_groups.lock() = groups;
    }

    let resets = stream::iter(restored).map(|(name, restored_at)| reset_record(term, name, restored_at));
    resets.buffered(MAX_CONCURRENT_REQUESTS).try_collect::<()>().await?;

    warn_of_lacking_jobs(term, telemetry, removed.keys().filter(|name| !edited.contains(name)));

    // Report the unfinished runs of removed jobs. A job that is already in `tracked_jobs` was reported earlier, or has
    // a driver, and is then reported when that driver finishes.
    for (name, state) in removed {
        let was_untracked = term.tracked_jobs.lock().insert(name.clone());
        if was_untracked && let Some(state) = &state {
            for report in FailureReport::of_removed(state) {
                term.on_failure.call(&name, report, None);
            }
        }
    }
    Ok(())
}

/// Warns of the removed jobs that this term has never had, because the leader may lack them by mistake.
fn warn_of_lacking_jobs<'a>(term: &TermContext, telemetry: &JobTelemetry, removed: impl Iterator<Item = &'a String>) {
    let lacking: Vec<String> = removed.filter(|name| !term.tracked_jobs.lock().contains(*name)).cloned().collect();
    if !lacking.is_empty() {
        telemetry.jobs_lacking(&lacking);
    }
}

/// Reads the records of the jobs that `control` lists and that `jobs` lacks.
async fn read_removed_jobs(
    term: &TermContext,
    control: &Control,
    jobs: &BTreeMap<String, Arc<JobDefinition>>,
) -> Result<BTreeMap<String, Option<JobState>>, Error> {
    let names: Vec<String> = control.jobs.iter().filter(|name| !jobs.contains_key(*name)).cloned().collect();
    let reads = stream::iter(names).map(|name: String| async move {
        let state = find_state(term, &name, control).await?;
        Ok::<_, Error>((name, state))
    });
    reads.buffered(MAX_CONCURRENT_REQUESTS).try_collect().await
}

/// Replaces crontab lines that share a timetable and were edited together: writes the records of the new jobs, and
/// reports the old jobs' occurrences that no new job will run.
async fn start_group(
    term: &TermContext,
    telemetry: &JobTelemetry,
    control: &Control,
    group: &EditedGroup,
) -> Result<(), Error> {
    let reads = stream::iter(group.old.clone()).map(|name| read_final_state(term, name, control));
    let old_states: Vec<_> = reads.buffered(MAX_CONCURRENT_REQUESTS).try_collect().await?;
    let old_states = old_states.into_iter().flatten().collect();
    let start = group.start(&old_states, control, term.clock.now());

    let writes = stream::iter(group.new.clone()).map(|name| write_initial_record(term, name, &start));
    writes.buffered(MAX_CONCURRENT_REQUESTS).try_collect::<()>().await?;

    telemetry.group_edited(group, start.after);
    for (name, report) in start.missed {
        term.on_failure.call(&name, report, None);
    }
    Ok(())
}

/// Reads the record of a removed job, and rewrites it under a new version so that any write still in flight fails. Such
/// a write could otherwise start an occurrence that the jobs replacing this job run too (S2).
async fn read_final_state(
    term: &TermContext,
    job: String,
    control: &Control,
) -> Result<Option<(String, JobState)>, Error> {
    while let Some((stored_name, stored)) = find_record(term, &job, control).await? {
        let document = term.job_document(&stored_name);
        if let Ok(rewritten) = document.replace(Some(stored.version), stored.content).await? {
            return Ok(Some((job, rewritten.content)));
        }
    }
    Ok(None)
}

/// Writes the record of one of several new crontab lines that together replace old lines with the same timetable. An
/// unusable record is left as it is, and the job's driver reports it.
async fn write_initial_record(term: &TermContext, name: String, start: &GroupStart) -> Result<(), Error> {
    // Most new jobs have no record, so the first write assumes that. If there is a record, the conflict returns it.
    let mut existing: Option<Versioned<JobState>> = None;
    loop {
        let (version, state) = existing.map(|stored| (stored.version, stored.content)).unzip();
        let initial = start.initial_record(state.as_ref(), term.leadership.fencing_token(), term.clock.now());
        let Some(initial) = initial else { return Ok(()) };

        match term.job_document(&name).replace(version, initial).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(current)) => existing = current,
            Err(error) if ErrorKind::OF_RECORDS.contains(&error.kind()) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// If an added job has a record from before an earlier removal, resets that record so that the job does not catch up.
/// See [`reset_restored_job`].
async fn reset_record(term: &TermContext, name: String, restored_at: Timestamp) -> Result<(), Error> {
    while let Some(stored) = term.read_if_usable(&name).await?
        && let Some(reset) = reset_restored_job(&stored.content, term.leadership.fencing_token(), restored_at)
    {
        let written = term.job_document(&name).replace(Some(stored.version), reset).await?;
        if written.is_ok() {
            break;
        }
    }
    Ok(())
}

/// Like [`find_record`], but returns only the record's content.
async fn find_state(term: &TermContext, name: &str, control: &Control) -> Result<Option<JobState>, Error> {
    let found = find_record(term, name, control).await?;
    Ok(found.map(|(_, stored)| stored.content))
}

/// Reads a job's record, which may still be stored under a former name. Also returns the name under which it was found.
async fn find_record(
    term: &TermContext,
    name: &str,
    control: &Control,
) -> Result<Option<(String, Versioned<JobState>)>, Error> {
    for candidate in control.former_names(name).iter().map(String::as_str).chain([name]) {
        if let Some(stored) = term.read_if_usable(candidate).await?
            && !stored.content.has_moved
        {
            return Ok(Some((candidate.to_owned(), stored)));
        }
    }
    Ok(None)
}

/// Describes, for the log, what the new job inherits from the old job when the leader guesses that they are the same
/// job under two names.
fn describe_inheritance(rename: &JobRename, state: &JobState, control: &Control) -> String {
    let running = state.open.iter().filter(|run| run.is_in_progress()).count();
    let waiting = state.open.len() - running;
    let unserved = control.for_job(&rename.old).requests.iter().filter(|request| request.id > state.served).count();
    let withdrawn = unserved + state.backfills.len();

    let mut effects = vec![format!("it gets the history, and the occurrences after {:.0}", state.decided)];
    if control.paused.contains_key(&rename.old) {
        effects.push("it is paused".to_owned());
    }
    if running > 0 {
        effects.push(format!("runs without a result: {running}"));
    }
    if waiting > 0 {
        effects.push(format!("runs that wait for another attempt: {waiting}"));
    }
    if withdrawn > 0 {
        effects.push(format!("triggers and backfills that are withdrawn: {withdrawn}"));
    }
    effects.join("; ")
}
