//! Describes a leader that was asked to stop, and whose work goes on. It keeps its lease until the work returns.

use std::time::Duration;

use dynamo_elector::LockRecord;

use super::problem::{Problem, unlock_command};
use super::process_title::title_of;
use crate::output::{ago, ms_since, shell_quote};

/// Says that the leader of this held record is stopping. `None` if nothing shows that it was asked to.
pub(super) fn stopping_text(record: &LockRecord) -> Option<String> {
    // The holder of a plain lock reads no requests.
    record.candidate_name()?;
    if record.step_down_request().is_none() && record.ending().is_none() {
        return None;
    }

    let time = request_age(record).map(|age| format!(" {}", ago(age))).unwrap_or_default();
    Some(format!("{} was asked to stop{time}, and its work has not stopped yet", title_of(record)))
}

/// A stop needs attention once it takes longer than the replacement of a dead leader.
pub(crate) fn is_overdue(record: &LockRecord) -> bool {
    request_age(record).is_some_and(|age| age > record.lease())
}

pub(super) fn problem(record: &LockRecord) -> Option<Problem> {
    if !is_overdue(record) {
        return None;
    }
    Some(Problem::with_advice(stopping_text(record)?, ways_out(record)))
}

/// What an operator can do about work that does not stop.
pub(crate) fn ways_out(record: &LockRecord) -> String {
    let name = record.key().partition();
    let unlock = unlock_command(name, record.owner(), record.fencing_token());
    let cancel = if record.is_of_schedule() {
        format!(" stop its runs with `jobs {} cancel JOB`,", shell_quote(name))
    } else {
        String::new()
    };
    format!(
        "Wait for the work,{cancel} or end its process. If you can't, `{unlock}` frees the lease, but the work may go \
         on beside the next leader."
    )
}

fn request_age(record: &LockRecord) -> Option<Duration> {
    ms_since(&record.step_down_request()?.at).map(Duration::from_millis)
}
