//! What a change of the jobs does to those that it removes or restores: who replaces them, and what they leave undone.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;

use super::driver::TermContext;
use super::job_registry::JobDefinition;
use super::job_telemetry::JobTelemetry;
use super::plan::{
    Control, EditedGroup, FailureReport, GroupStart, JobIdentity, JobRename, JobState, RenameSource, find_renames,
    reset_restored_job,
};
use crate::error::{Error, ErrorKind};
use crate::store::Versioned;

/// How many records of added or removed jobs are read at once.
const READS: usize = 16;

/// Renames in `control` those of its jobs that one of `jobs` replaces.
///
/// It tells of guesses and losses before `control` is stored, because the response to that write may be lost.
pub(super) async fn follow(
    driver: &TermContext,
    reporter: &JobTelemetry,
    control: &mut Control,
    jobs: &BTreeMap<String, Arc<JobDefinition>>,
) -> Result<(), Error> {
    let all: Vec<JobIdentity<'_>> = jobs.values().map(|definition| definition.job.identity()).collect();
    for name in control.pauses_needing_timetable(&all) {
        let timetable = record_of(driver, &name, control).await?.map(|state| state.timetable);
        control.paused.entry(name).and_modify(|pause| pause.timetable = timetable);
    }
    let mut added: Vec<JobIdentity<'_>> = all.into_iter().filter(|job| !control.jobs.contains(job.name)).collect();
    let mut returns = control.take_restored_jobs(&added, driver.clock.now());

    let (before, gone) = (&*control, control.jobs.iter().filter(|name| !jobs.contains_key(*name)));
    let reads = stream::iter(Vec::from_iter(gone.cloned())).map(|name: String| async move {
        let state = record_of(driver, &name, before).await?;
        Ok::<_, Error>((name, state))
    });
    let mut gone: BTreeMap<String, Option<JobState>> = reads.buffered(READS).try_collect().await?;
    let timetable = |state: &Option<JobState>| state.as_ref().map(|state| state.timetable.clone()).unwrap_or_default();
    let mut timetables: Vec<_> = gone.iter().map(|(name, state)| (name.clone(), timetable(state))).collect();
    for rename in find_renames(&added, &timetables) {
        let state = gone.remove(&rename.old).flatten();
        if let Some(state) = state.filter(|_| rename.source == RenameSource::Guessed) {
            reporter.guessed(&rename.old, &rename.new, effects(&rename, &state, control));
        }
        control.rename(&rename);
        added.retain(|job| job.name != rename.new);
    }

    timetables.retain(|(name, _)| gone.contains_key(name));
    added.retain(|job| returns.contains_key(job.name));
    let groups = EditedGroup::find(&added, &timetables);
    for group in &groups {
        start_group(driver, reporter, control, group).await?;
        returns.retain(|name, _| !group.new.contains(name));
    }
    if !gone.is_empty() {
        *driver.edited_groups.lock() = groups;
    }
    stream::iter(returns).map(|(name, at)| restore(driver, name, at)).buffered(READS).try_collect::<()>().await?;

    for (name, state) in gone {
        // A job that this term has led tells for itself, when it retires.
        if driver.followed.lock().insert(name.clone()) {
            let failures = state.iter().flat_map(FailureReport::of_removed);
            failures.for_each(|report| driver.on_failure.tell(&name, report, None));
        }
    }
    Ok(())
}

/// Writes the records of the group's new lines, and reports the occurrences that they do not get.
async fn start_group(
    driver: &TermContext,
    reporter: &JobTelemetry,
    control: &Control,
    group: &EditedGroup,
) -> Result<(), Error> {
    let reads = stream::iter(group.old.clone()).map(|name| final_record_of(driver, name, control));
    let old: Vec<_> = reads.buffered(READS).try_collect().await?;
    let start = group.start(&old.into_iter().flatten().collect(), control, driver.clock.now());

    let writes = stream::iter(group.new.clone()).map(|name| start_line(driver, name, &start));
    writes.buffered(READS).try_collect::<()>().await?;

    reporter.grouped(group, start.after);
    for (name, report) in start.missed {
        driver.on_failure.tell(&name, report, None);
    }
    Ok(())
}

/// S2: reads the record of a removed job, and gives it a new version. A write that is still on its way could otherwise start
/// an occurrence that the new lines get too.
async fn final_record_of(
    driver: &TermContext,
    job: String,
    control: &Control,
) -> Result<Option<(String, JobState)>, Error> {
    while let Some((name, stored)) = find_record(driver, &job, control).await? {
        if let Ok(rewritten) = driver.record(&name).replace(Some(stored.version), stored.content).await? {
            return Ok(Some((job, rewritten.content)));
        }
    }
    Ok(None)
}

/// Writes the record of one new line of a group. A damaged record stays, and its own job reports it.
async fn start_line(driver: &TermContext, name: String, start: &GroupStart) -> Result<(), Error> {
    // Most lines have no record yet. If one has, the refused write returns it.
    let mut own: Option<Versioned<JobState>> = None;
    loop {
        let (version, state) = own.map(|own| (own.version, own.content)).unzip();
        let Some(first) = start.initial_record(state.as_ref(), driver.leadership.fencing_token(), driver.clock.now())
        else {
            return Ok(());
        };
        match driver.record(&name).replace(version, first).await {
            Ok(Err(found)) => own = found,
            Err(error) if !ErrorKind::OF_RECORDS.contains(&error.kind()) => return Err(error),
            Ok(Ok(_)) | Err(_) => return Ok(()),
        }
    }
}

/// Tells what retired jobs have left undone, as soon as `control` shows that no job replaces them.
pub(super) fn tell_undone(driver: &TermContext, control: &Control, undone: &mut BTreeMap<String, Vec<FailureReport>>) {
    for (name, failures) in undone.extract_if(.., |name, _| !control.jobs.contains(name)) {
        if !control.replaced.values().any(|former| former.contains(&name)) {
            failures.into_iter().for_each(|report| driver.on_failure.tell(&name, report, None));
        }
    }
}

/// Lets the record of an added job [start afresh](reset_restored_job), if it has one from an earlier time.
async fn restore(driver: &TermContext, name: String, at: Timestamp) -> Result<(), Error> {
    while let Some(stored) = driver.read_intact(&name).await?
        && let Some(fresh) = reset_restored_job(&stored.content, driver.leadership.fencing_token(), at)
    {
        if driver.record(&name).replace(Some(stored.version), fresh).await?.is_ok() {
            break;
        }
    }
    Ok(())
}

/// The record of a job, which may still be under one of its former names.
async fn record_of(driver: &TermContext, name: &str, control: &Control) -> Result<Option<JobState>, Error> {
    Ok(find_record(driver, name, control).await?.map(|(_, stored)| stored.content))
}

/// The same, with its version and the name under which it is stored.
async fn find_record(
    driver: &TermContext,
    name: &str,
    control: &Control,
) -> Result<Option<(String, Versioned<JobState>)>, Error> {
    for name in control.former_names(name).iter().map(String::as_str).chain([name]) {
        if let Some(stored) = driver.read_intact(name).await?.filter(|stored| !stored.content.has_moved) {
            return Ok(Some((name.to_owned(), stored)));
        }
    }
    Ok(None)
}

/// What a guess does, for people.
fn effects(JobRename { old, .. }: &JobRename, state: &JobState, control: &Control) -> String {
    let running = state.open.iter().filter(|run| run.is_in_progress()).count();
    let waiting = state.open.len() - running;
    let requests = control.for_job(old).requests.iter().filter(|request| request.id > state.served).count();
    let requests = requests + state.backfills.len();
    let effects = [
        Some(format!("it gets the history, and the occurrences after {:.0}", state.decided)),
        control.paused.contains_key(old).then(|| "it is paused".to_owned()),
        (running > 0).then(|| format!("runs without a result: {running}")),
        (waiting > 0).then(|| format!("runs that wait for another attempt: {waiting}")),
        (requests > 0).then(|| format!("triggers and backfills that are withdrawn: {requests}")),
    ];
    effects.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
