//! How fast the table responds, and what it says about an election.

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
use crate::view::record::{Leader, RecordState, RecordView, read_is_retired, title_of, unlock_command};
use crate::view::{failed_terms, groups};

const READS: usize = 20;
/// The record does not say whether the candidates are `run`, `cron`, `serve` or a program with the library.
const ASK_CANDIDATES: &str = "read the log of a candidate, which says why it does not lead; if none runs, start one";

/// Compares strongly consistent reads with the time after which a request is sent again.
pub(super) async fn check_latency(locks: &LockClient, key: &str, findings: &mut Findings) -> Result<(), Error> {
    let mut times = Vec::with_capacity(READS);
    for _ in 0..READS {
        let start = Instant::now();
        if let Err(error) = locks.get(key).await
            && error.kind() != dynamo_elector::ErrorKind::MalformedRecord
        {
            return Err(error);
        }
        times.push(start.elapsed());
    }
    judge_latency("latency", "reads", times, &locks.timing(), findings);
    Ok(())
}

pub(super) fn judge_latency(
    check: &'static str,
    what: &str,
    mut times: Vec<Duration>,
    timing: &Timing,
    findings: &mut Findings,
) {
    times.sort();
    let Some(&slowest) = times.last() else { return };
    let (number, median, limit) = (times.len(), times[times.len() / 2], timing.attempt_timeout());
    let text = format!(
        "{number} {what}: median {}, slowest {}; the limit is {}",
        format_duration(median),
        format_duration(slowest),
        format_duration(limit)
    );
    if slowest < limit {
        return findings.ok(check, text);
    }
    let slower = [("default", Timing::default()), ("economy", Timing::economy())];
    let fit = slower.iter().find(|(_, other)| other.attempt_timeout() > slowest.max(limit));
    let fix = fit.map_or_else(
        || "run nearer to the table, or on a better network".to_owned(),
        |(profile, _)| format!("run all replicas with --timing {profile}"),
    );
    findings.problem(check, text, "Slower requests are sent again, and a leader may lose its lease.", fix);
}

/// `may_be_free`: people run the self-test before they start their candidates.
pub(super) async fn check_record(
    locks: &LockClient,
    store: &StoreOptions,
    name: &str,
    may_be_free: bool,
    findings: &mut Findings,
) {
    let found =
        RecordRead::watch(locks, &name.into(), WatchPolicy { needs_heartbeat: true, ..WatchPolicy::IN_DOUBT }).await;
    let record = match found.as_ref().map(|look| (look, look.liveness(), look.record.as_deref())) {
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
        Ok((look, _, Some(record))) => {
            if let Some(what) = failed_terms::read_problem(locks, record).await {
                let fix = findings.command(&format!("history {}", shell_quote(name)));
                return findings.problem("record", what, "The work does not get done.", fix);
            }
            RecordView::from_read(look, name)
        }
        Err(error) => match RecordView::damaged(error, store) {
            Some(record) => record,
            None => return findings.unknown("record", error),
        },
    };
    if may_be_free && record.leader.is_none() && record.state != RecordState::Damaged && record.pause_text().is_none() {
        return findings.ok("record", format!("no process leads {name} now"));
    }
    judge_record(&record, name, &locks.timing(), findings);
}

/// The jobs that `jobs list` and the pages show as in trouble, if the election has a schedule.
pub(super) async fn check_jobs(locks: &LockClient, name: &str, findings: &mut Findings) {
    let began = Instant::now();
    let jobs = match async { ScheduleAdmin::new(locks, name)?.jobs().await }.await {
        Ok(jobs) => jobs,
        // The policy of a plain candidate does not grant these keys, and its name may leave no room for them.
        Err(error) if matches!(error.kind(), ErrorKind::AccessDenied | ErrorKind::InvalidInput) => return,
        Err(error) => return findings.unknown("jobs", &error),
    };
    let is_retired = !jobs.is_empty() && read_is_retired(locks, name).await;
    let shown = jobs.iter().map(|status| JobView {
        status,
        age: began.elapsed(),
        has_no_leader: false,
        is_retired,
        term: None,
    });
    let troubles: Vec<_> = shown.filter(|job| job.health().is_trouble()).collect();
    if troubles.is_empty() && !jobs.is_empty() {
        findings.ok("jobs", format!("no job of {name} is failing, behind or overdue"));
    }
    for job in troubles {
        let what = format!("{} is {}; {}", job.status.name, job.health().word(), job.report());
        let fix = findings.command(&format!("jobs {} list", shell_quote(name)));
        findings.problem(
            "jobs",
            what.trim_end_matches("; ").to_owned(),
            "The work of this job does not get done.",
            fix,
        );
    }
}

/// In place of the checks of an election. `may_be_empty`: people run the self-test before they start their members.
pub(super) async fn check_group(
    locks: &LockClient,
    name: &str,
    exists: bool,
    may_be_empty: bool,
    findings: &mut Findings,
) {
    let group = match exists.then(|| groups::read_verified(locks, name, WatchPolicy::FOR_HEARTBEAT)) {
        Some(group) => match group.await {
            Ok(group) => Some(group),
            Err(error) => return findings.unknown("shards", &error),
        },
        None => None,
    };
    let Some(group) = group.filter(|group| !may_be_empty || !group.members.is_empty()) else {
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

/// A leader leaves its candidate's name in the record, and the holder of a lock leaves none. But neither do leaders of the
/// first release and third-party clients, so the record must also have something that only later releases write.
fn is_lock(record: &LockRecord) -> bool {
    let is_of_later_release = record.written_at().is_some() || record.ended_at().is_some();
    record.candidate_name().is_none() && record.acquired_at().is_some() && is_of_later_release
}

/// `lock --slots` takes any of its keys, and writes none under the name itself.
async fn has_slots(locks: &LockClient, name: &str) -> bool {
    let reads = slot_keys(name, Some(MAX_SLOTS)).into_iter().map(|key| async move { locks.get(key).await });
    let mut reads = futures::stream::iter(reads).buffered(8);
    // After an error the other keys would fail too.
    while let Some(Ok(record)) = reads.next().await {
        if record.as_ref().is_some_and(is_lock) {
            return true;
        }
    }
    false
}

fn judge_record(record: &RecordView, name: &str, timing: &Timing, findings: &mut Findings) {
    let word = shell_quote(name);
    let (what, why, fix) = match (&record.leader, record.pause_text()) {
        _ if record.state == RecordState::Damaged => (
            record.error.as_ref().map(|error| error.message.clone()).unwrap_or_default(),
            "No process can lead until it is repaired.",
            findings.command(&format!("repair {word} --above TOKEN")),
        ),
        (_, Some(pause)) => (
            format!("{name} is {pause}"),
            "Nobody becomes its leader until it is resumed.",
            findings.command(&format!("resume {word}")),
        ),
        (Some(leader), None) => return judge_leader(record, leader, name, timing, findings),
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

fn judge_leader(record: &RecordView, leader: &Leader, name: &str, timing: &Timing, findings: &mut Findings) {
    let lease = record.lease_ms.map(Duration::from_millis).unwrap_or_default();
    let verb = if record.is_lock { "holds" } else { "leads" };
    let what = format!("{} {verb} {name}, acquired {}", leader.title(), leader.acquired());
    let Some(token) = leader.fencing_token else {
        let why = "Another lock client has written the record last, so late writes can't be refused.";
        let fix = "run all replicas with --fence-record".to_owned();
        return findings.problem("record", format!("{what}, without a fencing token"), why, fix);
    };
    // With a longer lease, the other checks were only stricter than they had to be.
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
        return findings.problem(
            "record",
            what,
            "The latency and clock checks assumed a longer lease than the leader uses.",
            fix,
        );
    }
    findings.ok("record", format!("{what}, fencing token {token}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_reads_need_another_timing() {
        let judge = |slowest, timing: &Timing| {
            let mut findings = Findings::default();
            judge_latency(
                "latency",
                "reads",
                [slowest, 10, 10].map(Duration::from_millis).into(),
                timing,
                &mut findings,
            );
            (findings.code(), serde_json::to_string(&findings).unwrap())
        };
        assert_eq!(judge(300, &Timing::aggressive()).0, 0);
        for (slowest, timing, fix) in [
            (700, Timing::aggressive(), "--timing default"),
            (1_200, Timing::default(), "--timing economy"),
            (9_000, Timing::economy(), "nearer to the table"),
        ] {
            let (code, findings) = judge(slowest, &timing);
            assert!(code == 1 && findings.contains(fix), "{findings}");
        }
    }
}
