//! How fast the table responds, and what it says about an election.

use std::time::Duration;

use dynamo_elector::{LockClient, Timing};
use tokio::time::Instant;

use super::Findings;
use crate::connect::StoreOptions;
use crate::output::span;
use crate::view::record::{Record, State};

const READS: usize = 20;
/// Nothing is under this key.
const NO_NAME: &str = "dynamo-elector-doctor";

/// Compares strongly consistent reads with the time after which a request is sent again.
pub(super) async fn check_latency(locks: &LockClient, name: Option<&str>, findings: &mut Findings) {
    let mut times = Vec::with_capacity(READS);
    for _ in 0..READS {
        let start = Instant::now();
        if let Err(error) = locks.get(name.unwrap_or(NO_NAME)).await
            && error.kind() != dynamo_elector::ErrorKind::MalformedRecord
        {
            return findings.unknown("latency", &error);
        }
        times.push(start.elapsed());
    }
    times.sort();
    let (median, slowest) = (times[READS / 2], times[READS - 1]);
    judge_latency(median, slowest, &locks.timing(), findings);
}

/// Of so few reads, the slowest one is the 99th percentile.
fn judge_latency(median: Duration, slowest: Duration, timing: &Timing, findings: &mut Findings) {
    let limit = timing.attempt_timeout();
    let text = format!("{READS} reads: p50 {}, p99 {}; the limit is {}", span(median), span(slowest), span(limit));
    if slowest < limit {
        return findings.ok("latency", text);
    }
    let slower = [("default", Timing::default()), ("economy", Timing::economy())];
    let fit = slower.iter().find(|(_, other)| other.attempt_timeout() > slowest.max(limit));
    let fix = fit.map_or_else(
        || "run nearer to the table, or on a better network".to_owned(),
        |(profile, _)| format!("run all replicas with --timing {profile}"),
    );
    findings.problem("latency", text, "Slower requests are sent again, and a leader may lose its lease.", fix);
}

pub(super) async fn check_record(locks: &LockClient, store: &StoreOptions, name: &str, findings: &mut Findings) {
    let record = match locks.get(name).await {
        Ok(found) => found.map_or_else(|| Record::absent(name), |record| Record::new(&record, store)),
        Err(error) => match Record::damaged(&error) {
            Some(record) => record,
            None => return findings.unknown("record", &error),
        },
    };
    judge_record(&record, name, &locks.timing(), findings);
}

fn judge_record(record: &Record, name: &str, timing: &Timing, findings: &mut Findings) {
    let start = || format!("dynamo-elector run --name {name} -- COMMAND");
    let mut problem = |what, why, fix| findings.problem("record", what, why, fix);
    if record.state == State::Damaged {
        let what = record.error.as_ref().map(|error| error.message.clone()).unwrap_or_default();
        return problem(
            what,
            "No process can lead until it is repaired.",
            format!("dynamo-elector repair {name} --above TOKEN"),
        );
    }
    if let Some(pause) = record.pause_text() {
        let what = format!("{name} is {pause}");
        return problem(
            what,
            "Nobody becomes its leader until it is resumed.",
            format!("dynamo-elector resume {name}"),
        );
    }
    let Some(leader) = &record.leader else {
        let what = format!("no process leads {name} ({})", record.state_text());
        return problem(
            what,
            "No candidate runs, none may write the record, or the name is wrong: `dynamo-elector list` shows all.",
            start(),
        );
    };
    let lease = record.lease_ms.map(Duration::from_millis).unwrap_or_default();
    let what = format!("{} leads {name}, acquired {}", leader.owner, leader.acquired());
    let Some(token) = leader.fencing_token else {
        let why = "Another lock client has written the record last, so late writes can't be refused.";
        return problem(format!("{what}, without a fencing token"), why, "run all replicas with --fence-record".into());
    };
    if lease != timing.lease() {
        let what = format!("{what}, with a lease of {}; here it is {}", span(lease), span(timing.lease()));
        return problem(
            what,
            "Replicas with different leases take over too late.",
            "use the same --timing on all replicas, and for this command".into(),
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
            judge_latency(Duration::from_millis(10), Duration::from_millis(slowest), timing, &mut findings);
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
