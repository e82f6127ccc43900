//! Checks the table's latency, and the health of the named election, lock, scheduled jobs or shard group.

use std::time::Duration;

use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector::{Error, ErrorKind, LockClient, LockRecord, Timing};
use futures::StreamExt;
use tokio::time::Instant;

use super::Findings;
use crate::connect::StoreOptions;
use crate::input::{MAX_SLOTS, slot_keys};
use crate::output::{format_duration, shell_quote};
use crate::view::job::JobView;
use crate::view::liveness::{Liveness, RecordRead, WATCH_TIME_LIMIT, WatchPolicy};
use crate::view::problem::unlock_command;
use crate::view::record::{Leader, RecordState, RecordView, is_retired, read_is_retired, title_of};
use crate::view::same_name::{SameNameGroup, both_work_text, leader_beside_group};
use crate::view::{failed_terms, groups};

const LATENCY_READS: usize = 20;
/// The advice if no candidate leads. It names no command, because the record does not say whether the candidates use
/// `run`, `cron`, `serve` or the library.
const ASK_CANDIDATES: &str = "read the log of a candidate, which says why it does not lead; if none runs, start one";

/// Measures the latency of strongly consistent reads, and compares it with the timeout of one attempt.
pub(super) async fn check_latency(locks: &LockClient, key: &str, findings: &mut Findings) -> Result<(), Error> {
    let mut times = Vec::with_capacity(LATENCY_READS);
    for _ in 0..LATENCY_READS {
        let start = Instant::now();
        if let Err(error) = locks.get(key).await
            && error.kind() != ErrorKind::MalformedRecord
        {
            return Err(error);
        }
        times.push(start.elapsed());
    }

    report_latency("latency", "reads", times, &locks.timing(), findings);
    Ok(())
}

/// Reports a problem if the slowest of `times` reaches the timeout of one attempt.
pub(super) fn report_latency(
    check: &'static str,
    request_kind: &str,
    mut times: Vec<Duration>,
    timing: &Timing,
    findings: &mut Findings,
) {
    times.sort();
    let Some(&slowest) = times.last() else { return };
    let median = times[times.len() / 2];
    let limit = timing.attempt_timeout();

    let text = format!(
        "{} {request_kind}: median {}, slowest {}; the limit is {}",
        times.len(),
        format_duration(median),
        format_duration(slowest),
        format_duration(limit)
    );
    if slowest < limit {
        return findings.ok(check, text);
    }

    let slower_profiles = [("default", Timing::default()), ("economy", Timing::economy())];
    let sufficient = slower_profiles.iter().find(|(_, other)| other.attempt_timeout() > slowest.max(limit));
    let fix = match sufficient {
        Some((profile, _)) => format!("run all replicas with --timing {profile}"),
        None => "run nearer to the table, or on a better network".to_owned(),
    };
    findings.problem(check, text, "Slower requests are sent again, and a leader may lose its lease.", fix);
}

/// Checks the record of an election or lock.
///
/// With `may_be_free`, a record without a leader is no problem. That is the case for locks, and for the self-test,
/// which users run before they start their candidates.
pub(super) async fn check_record(
    locks: &LockClient,
    store: &StoreOptions,
    name: &str,
    may_be_free: bool,
    findings: &mut Findings,
) {
    let found =
        RecordRead::watch(locks, &name.into(), WatchPolicy { needs_heartbeat: true, ..WatchPolicy::IN_DOUBT }).await;

    let record = match found.as_ref().map(|read| (read, read.liveness(), read.record.as_deref())) {
        Ok((.., None)) if has_slots(locks, name).await => {
            return findings.ok("record", format!("{name} is a lock with slots"));
        }
        Ok((.., None)) => RecordView::absent(name),
        Ok((_, Liveness::Unknown, _)) => {
            let advice = "`status --verify` waits for its whole lease";
            let error =
                anyhow::anyhow!("{name} has had no heartbeat for {}: {advice}", format_duration(WATCH_TIME_LIMIT));
            return findings.unknown("record", &error);
        }
        Ok((_, Liveness::Free, Some(record))) if is_lock(record) && record.pause().is_none() => {
            return findings.ok("record", format!("the lock {name} is free"));
        }
        Ok((_, Liveness::Free, Some(record))) if is_retired(record) && record.pause().is_none() => {
            return findings.ok("record", format!("{name} is retired, so no leader is expected"));
        }
        Ok((_, Liveness::Silent, Some(record))) if record.pause().is_none() => {
            let holder = title_of(record);
            if record.candidate_name().is_none() {
                return findings.ok("record", format!("the lock {name} is free: the lease of {holder} has expired"));
            }
            let unlock = findings.command(&unlock_command(name, record.owner(), record.fencing_token()));
            return findings.problem(
                "record",
                format!("{holder} sends no heartbeats, and no process has taken {name} over"),
                "No other candidate runs, or none may write the record.",
                format!("{ASK_CANDIDATES}. If the election is no longer used, run `{unlock}`"),
            );
        }
        Ok((read, _, Some(record))) => {
            if let Some(what) = failed_terms::read_problem(locks, record).await {
                let fix = findings.command(&format!("history {}", shell_quote(name)));
                return findings.problem("record", what, "The work does not get done.", fix);
            }
            RecordView::from_read(read, name)
        }
        Err(error) => match RecordView::damaged(error, store) {
            Some(record) => record,
            None => return findings.unknown("record", error),
        },
    };

    let is_free = record.leader.is_none() && record.state != RecordState::Damaged && record.pause_text().is_none();
    if may_be_free && is_free {
        return findings.ok("record", format!("no process leads {name} now"));
    }
    report_record(&record, name, &locks.timing(), findings);
}

/// Reports each scheduled job of the election that is unhealthy, by the same criteria as `jobs list` and the web UI.
pub(super) async fn check_jobs(locks: &LockClient, name: &str, findings: &mut Findings) {
    let read_started = Instant::now();
    let read_jobs = async { ScheduleAdmin::new(locks, name)?.jobs().await };
    let jobs = match read_jobs.await {
        Ok(jobs) => jobs,
        // An election without a schedule may have no permission for job keys, or a name that is too long for such keys.
        Err(error) if matches!(error.kind(), ErrorKind::AccessDenied | ErrorKind::InvalidInput) => return,
        Err(error) => return findings.unknown("jobs", &error),
    };
    let is_retired = !jobs.is_empty() && read_is_retired(locks, name).await;

    let mut unhealthy = Vec::new();
    for status in &jobs {
        let job = JobView { is_retired, ..JobView::new(status, read_started.elapsed()) };
        if job.health().is_trouble() {
            unhealthy.push(job);
        }
    }

    if unhealthy.is_empty() && !jobs.is_empty() {
        findings.ok("jobs", format!("no job of {name} is failing, behind or overdue"));
    }
    for job in unhealthy {
        let what = format!("{} is {}; {}", job.status.name, job.health().word(), job.report());
        let what = what.trim_end_matches("; ").to_owned();
        let fix = findings.command(&format!("jobs {} list", shell_quote(name)));
        findings.problem("jobs", what, "The work of this job does not get done.", fix);
    }
}

/// Checks a shard group. With `may_be_empty`, a group without members is no problem, because users run the self-test
/// before they start their members.
pub(super) async fn check_group(
    locks: &LockClient,
    name: &str,
    exists: bool,
    may_be_empty: bool,
    findings: &mut Findings,
) {
    let mut group = None;
    if exists {
        match groups::read_verified(locks, name, WatchPolicy::FOR_HEARTBEAT).await {
            Ok(found) if may_be_empty && found.members.is_empty() => {}
            Ok(found) => group = Some(found),
            Err(error) => return findings.unknown("shards", &error),
        }
    }

    let Some(group) = group else {
        let what = format!("no member of {name} can be found");
        if may_be_empty {
            return findings.ok("shards", what);
        }
        let fix = format!("start a member, or look for the name in `{}`", findings.command("list"));
        return findings.problem("shards", what, "No member has started yet, or the name is wrong.", fix);
    };

    if group.problems.is_empty() {
        findings.ok("shards", group.summary());
    }
    for what in group.problems {
        let fix = findings.command(&format!("shards {} status", shell_quote(name)));
        findings.problem("shards", what.to_string(), "The work of these shards does not get done.", fix);
    }
}

/// Reports a problem if the group `name` works while a process leads an election with the same name.
pub(super) async fn check_same_name(locks: &LockClient, name: &str, findings: &mut Findings) {
    let leader = match leader_beside_group(locks, name).await {
        Ok(Some(leader)) => leader,
        Ok(None) => return,
        Err(error) => return findings.unknown("record", &error),
    };

    match SameNameGroup::read(locks, &name.into()).await {
        Ok(SameNameGroup::Working) => {
            let what = format!("{}: {leader} leads the election", both_work_text(name));
            let why = "They don't exclude each other, so the same work may be done twice.";
            let fix = findings.command(&format!("pause {}", shell_quote(name)));
            findings.problem("record", what, why, fix);
        }
        Ok(_) => findings.ok("record", format!("{leader} leads the election {name}, and its shards are idle")),
        Err(error) => findings.unknown("shards", &error),
    }
}

/// Whether the record belongs to a lock and not to an election.
///
/// A leader writes its candidate name into the record, and a lock holder does not. A record without any timestamp
/// may lack that name although a leader wrote it, as for a third-party client. So a lock must also have a timestamp.
fn is_lock(record: &LockRecord) -> bool {
    let has_timestamp = record.written_at().is_some() || record.ended_at().is_some();
    record.candidate_name().is_none() && record.acquired_at().is_some() && has_timestamp
}

/// Whether any slot of `name` has a lock record. `lock --slots` writes only the slots' keys, and never `name` itself.
async fn has_slots(locks: &LockClient, name: &str) -> bool {
    let reads = slot_keys(name, Some(MAX_SLOTS)).into_iter().map(|key| async move { locks.get(key).await });
    let mut reads = futures::stream::iter(reads).buffered(8);
    // Stop at the first error, because the reads of the other slots would fail too.
    while let Some(Ok(record)) = reads.next().await {
        if record.as_ref().is_some_and(is_lock) {
            return true;
        }
    }
    false
}

fn report_record(record: &RecordView, name: &str, timing: &Timing, findings: &mut Findings) {
    let quoted_name = shell_quote(name);
    let (what, why, fix) = match (&record.leader, record.pause_text()) {
        _ if record.state == RecordState::Damaged => (
            record.error.as_ref().map(|error| error.message.clone()).unwrap_or_default(),
            "No process can lead until it is repaired.",
            findings.command(&format!("repair {quoted_name} --above TOKEN")),
        ),
        (_, Some(pause)) => (
            format!("{name} is {pause}"),
            "Nobody becomes its leader until it is resumed.",
            findings.command(&format!("resume {quoted_name}")),
        ),
        (Some(leader), None) => return report_leader(record, leader, name, timing, findings),
        (None, None) if record.state == RecordState::Absent => (
            format!("no process leads {name} ({})", record.state_text()),
            "The name or the table is wrong, or no process has ever led or locked it.",
            findings.command("list"),
        ),
        (None, None) => (
            format!("no process leads {name} ({})", record.state_text()),
            if record.is_lock {
                "A lock client or another version wrote the record. If it is a lock, this is expected: add --role \
                 lock-user."
            } else {
                "No candidate runs, its --check fails, or none may write the record."
            },
            ASK_CANDIDATES.to_owned(),
        ),
    };
    findings.problem("record", what, why, fix);
}

fn report_leader(record: &RecordView, leader: &Leader, name: &str, timing: &Timing, findings: &mut Findings) {
    let lease = record.lease_ms.map(Duration::from_millis).unwrap_or_default();
    let verb = if record.is_lock { "holds" } else { "leads" };
    let what = format!("{} {verb} {name}, acquired {}", leader.title(), leader.acquired());

    let Some(token) = leader.fencing_token else {
        let why = "Another lock client has written the record last, so late writes can't be refused.";
        let fix = "run all replicas with --fence-record".to_owned();
        return findings.problem("record", format!("{what}, without a fencing token"), why, fix);
    };

    // The latency and clock checks used the timing that `doctor` was given. They were too lenient if the leader's lease
    // is shorter. If its lease is longer, they were only stricter than necessary.
    if lease < timing.lease() {
        let what = format!(
            "{what}, with a lease of {}; here it is {}",
            format_duration(lease),
            format_duration(timing.lease())
        );
        let profiles = [("aggressive", Timing::aggressive()), ("fast", Timing::fast()), ("default", Timing::default())];
        let option = match profiles.iter().find(|(_, profile)| profile.lease() == lease) {
            Some((profile, _)) => format!("--timing {profile}"),
            None => format!("--lease {}ms", lease.as_millis()),
        };
        let fix = findings.command(&format!("doctor {} {option}", shell_quote(name)));
        let why = "The latency and clock checks assumed a longer lease than the leader uses.";
        return findings.problem("record", what, why, fix);
    }

    findings.ok("record", format!("{what}, fencing token {token}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_reads_suggest_a_slower_timing_profile() {
        let check = |slowest, timing: &Timing| {
            let mut findings = Findings::default();
            let times = [slowest, 10, 10].map(Duration::from_millis).into();
            report_latency("latency", "reads", times, timing, &mut findings);
            (findings.exit_code(), serde_json::to_string(&findings).unwrap())
        };
        assert_eq!(check(300, &Timing::aggressive()).0, 0);

        for (slowest, timing, fix) in [
            (700, Timing::aggressive(), "--timing default"),
            (1_200, Timing::default(), "--timing economy"),
            (9_000, Timing::economy(), "nearer to the table"),
        ] {
            let (code, findings) = check(slowest, &timing);
            assert_eq!(code, 1, "{findings}");
            assert!(findings.contains(fix), "{findings}");
        }
    }
}
