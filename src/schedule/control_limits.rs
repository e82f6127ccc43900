//! Keeps the control record within one DynamoDB item. Triggers and backfills are refused early, so that they leave room
//! for the leader's list of jobs and for the requests that stop work.

use std::collections::BTreeMap;

use super::plan::{Control, JobState};
use crate::error::{Error, ErrorKind};
use crate::lock::Document;
use crate::store::{Content, shortened};
use crate::telemetry::{Event, JobEvent};

/// How many triggers and backfills may be pending for one job, and in the whole control record.
const MAX_REQUESTS_OF_JOB: usize = 500;
const MAX_REQUESTS: usize = 1_000;
/// The size of a DynamoDB item, less the names and the short values of the record's other attributes.
const MAX_BYTES: usize = 400 * 1_024 - 768;
/// Triggers and backfills leave this many bytes free.
const RESERVED_BYTES: usize = 16 * 1_024;
/// A full record keeps this many ids of changes, and this many characters of the author and the reason of a pause.
const KEPT_CHANGES: usize = 16;
const KEPT_CHARACTERS: usize = 40;

/// Refuses a further trigger or backfill of `job` at a limit. `state` is the job's record, which holds the backfills
/// that the leader has accepted.
pub(super) fn check_room_for_request(
    document: &Document<Control>,
    control: &Control,
    job: &str,
    state: Option<&JobState>,
) -> Result<(), Error> {
    let requested = control.for_job(job);
    let mut pending = requested.requests.len();
    if let Some(state) = state {
        pending = requested.requests.iter().filter(|request| request.id > state.served).count();
        if requested.cancelled <= state.served {
            pending += state.backfills.len();
        }
    }

    let problem = if pending >= MAX_REQUESTS_OF_JOB {
        format!("the job {job:?} has reached its limit of {MAX_REQUESTS_OF_JOB} pending triggers and backfills")
    } else if control.requests.len() >= MAX_REQUESTS {
        format!("the schedule has reached its limit of {MAX_REQUESTS} pending triggers and backfills")
    } else if size(document, control)? + RESERVED_BYTES > MAX_BYTES {
        format!("the record {} has no room for more triggers and backfills", document.key)
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::InvalidInput, format!("{problem}: wait until they have run, or cancel them")))
}

/// Shrinks a record that would not fit into an item, beginning with what matters least. The last resort is to drop
/// requests, which is logged as an error.
pub(super) fn make_room(document: &Document<Control>, control: &mut Control) -> Result<(), Error> {
    for shrink in [forget_old_changes, shorten_notes, merge_finished_pauses] {
        if size(document, control)? <= MAX_BYTES {
            return Ok(());
        }
        shrink(control);
    }

    let excess = size(document, control)?.saturating_sub(MAX_BYTES);
    let dropped = drop_latest_requests(control, excess);
    if size(document, control)? > MAX_BYTES {
        let why = format!("the record {} is full: shorten the jobs' names, or use more elections", document.key);
        return Err(Error::new(ErrorKind::InvalidInput, why));
    }

    let key = document.key.partition();
    let election = key.strip_suffix("#schedule").unwrap_or(key);
    for (job, number) in dropped {
        let what = JobEvent::RequestsDropped { number };
        document.locks.context().telemetry.send(Event::Job { name: election.into(), job: job.as_str().into(), what });
    }
    Ok(())
}

/// The bytes of the record's text, its key and its writer's name.
fn size(document: &Document<Control>, control: &Control) -> Result<usize, Error> {
    let key = &document.key;
    let key_size = key.partition().len() + key.sort_value().map_or(0, str::len);
    Ok(control.text(key)?.len() + key_size + document.locks.owner().len())
}

fn forget_old_changes(control: &mut Control) {
    let excess = control.changes.len().saturating_sub(KEPT_CHANGES);
    control.changes.drain(..excess);
}

fn shorten_notes(control: &mut Control) {
    for pause in control.paused.values_mut() {
        pause.by = shortened(&pause.by, KEPT_CHARACTERS);
        pause.reason = shortened(&pause.reason, KEPT_CHARACTERS);
    }
}

/// Makes one pause of the finished pauses of each job. The job then also skips the occurrences between them.
fn merge_finished_pauses(control: &mut Control) {
    for pauses in control.pauses.values_mut() {
        if let [(since, _), .., (_, resumed)] = pauses[..] {
            *pauses = vec![(since, resumed)];
        }
    }
}

/// Frees `excess` bytes by dropping the latest requests of the jobs with the most requests. Returns how many requests
/// each job has lost.
fn drop_latest_requests(control: &mut Control, mut excess: usize) -> BTreeMap<String, usize> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for request in &control.requests {
        *counts.entry(request.job.clone()).or_default() += 1;
    }

    let mut dropped = BTreeMap::new();
    while excess > 0
        && let Some((job, count)) = counts.iter_mut().max_by_key(|(_, count)| **count)
        && let Some(latest) = control.requests.iter().rposition(|request| request.job == *job)
    {
        let request = control.requests.remove(latest);
        let freed = serde_json::to_string(&request).map_or(0, |text| text.len());
        excess = excess.saturating_sub(freed);
        *count -= 1;
        *dropped.entry(request.job).or_default() += 1;
    }
    dropped
}
