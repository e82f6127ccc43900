//! Which failures are logged as errors, the only level that `EnvFilter` shows by default.

use std::future::pending;

use dynamo_elector::Elector;
use dynamo_elector::schedule::{Job, Run, RunState};
use dynamo_elector::shards::Shard;
use dynamo_elector::testing::{Fault, ScriptedGroup};

use crate::checks::{assert_contains, assert_in_range, case};
use crate::fixture::{candidate, lock_user, scheduler};
use crate::schedule::run_job;
use crate::support::{Idle, Lines, key_of, seconds, sleep};

#[derive(Debug, Clone, Copy)]
enum Work {
    Elector,
    Job,
    Shard,
}

#[tokio::test(start_paused = true)]
async fn work_that_keeps_failing_is_logged_as_an_error_at_a_limited_rate() {
    for work in [Work::Elector, Work::Job, Work::Shard] {
        let _case = case!(work);
        let (lines, _guard) = Lines::record();
        let locks = scheduler().await;

        match work {
            Work::Elector => {
                let elector = Elector::builder(&locks, "e").build().unwrap();
                elector.run_until(sleep(50_000), async |_| Err("no disk".into())).await.unwrap();
            }
            Work::Job => {
                let job = Job::every("tick", seconds(1)).at_most_once();
                let (_, service) = run_job(&locks, job, async |_| Err("no disk".into()));
                sleep(50_000).await;
                service.shutdown().await.unwrap();
            }
            Work::Shard => {
                let group = ScriptedGroup::new("g", async |_| Err("no disk".into())).await.unwrap();
                let member = group.join(|member| member.count(4)).await.unwrap();
                sleep(50_000).await;
                member.leave().await.unwrap();
            }
        }

        let errors = lines.errors();
        assert_in_range("the number of errors", errors.len(), 1..=10);
        for error in errors {
            assert_contains(error, "no disk");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_a_deploy_stops_is_no_error() {
    for work in [Work::Elector, Work::Job, Work::Shard] {
        let _case = case!(work);
        let (lines, _guard) = Lines::record();
        let locks = scheduler().await;

        match work {
            Work::Elector => {
                let elector = Elector::builder(&locks, "e").build().unwrap();
                let lead = elector.run_until(sleep(5_000), async |leadership| leadership.guard(pending()).await?);
                lead.await.unwrap();
            }
            Work::Job => {
                let job = Job::every("tick", seconds(1)).at_least_once();
                let (_, service) = run_job(&locks, job, async |run: Run| run.leadership().guard(pending()).await?);
                sleep(5_000).await;
                service.shutdown().await.unwrap();
            }
            Work::Shard => {
                let group = ScriptedGroup::new("g", async |shard: Shard| shard.guard(pending()).await?).await.unwrap();
                let member = group.join(|member| member.count(4)).await.unwrap();
                group.settle().await.unwrap();
                member.leave().await.unwrap();
            }
        }

        assert_eq!(lines.errors(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_run_is_no_error() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let job = Job::on_trigger("bill").at_most_once();
    let (schedule, service) = run_job(&locks, job, async |run: Run| {
        run.cancelled().await;
        Err("not finished".into())
    });
    let admin = schedule.admin();
    sleep(1_000).await;
    let run_id = admin.trigger("bill").await.unwrap();
    sleep(12_000).await;

    admin.cancel("bill").await.unwrap();
    let ended = admin.wait_for_run(&run_id).await.unwrap();
    service.shutdown().await.unwrap();

    assert_eq!(ended.state, RunState::Cancelled);
    assert_eq!(lines.errors(), [""; 0]);
}

#[derive(Debug, Clone, Copy)]
enum Record {
    Election,
    HeldLock,
    Job,
    ShardMap,
}

/// The errors that are logged while each request for `record` has `fault`, for 30 s.
async fn errors_during(record: Record, fault: Fault) -> Vec<String> {
    let (lines, _guard) = Lines::record();
    let on_key = move |key: &'static str| {
        move |call: &_| if key_of(call).starts_with(key) { fault.clone() } else { Fault::Deliver }
    };

    match record {
        Record::Election => {
            let locks = candidate().await;
            let service = Elector::builder(&locks, "e").build().unwrap().start(Idle).unwrap();
            sleep(5_000).await;
            locks.faults.set(on_key("e"));
            sleep(30_000).await;
            service.shutdown().await.unwrap();
        }
        Record::HeldLock => {
            let locks = lock_user().await;
            let _lock = locks.acquire("job").await.unwrap();
            locks.faults.set(on_key("job"));
            sleep(30_000).await;
        }
        Record::Job => {
            let locks = scheduler().await;
            let (_, service) = run_job(&locks, Job::every("tick", seconds(10)).at_least_once(), async |_| Ok(()));
            sleep(5_000).await;
            locks.faults.set(on_key("e#job#"));
            sleep(30_000).await;
            service.shutdown().await.unwrap();
        }
        Record::ShardMap => {
            let group = ScriptedGroup::new("g", async |_| pending().await).await.unwrap();
            let member = group.join(|member| member.count(1)).await.unwrap();
            group.settle().await.unwrap();
            member.faults().set(on_key("g#shards"));
            sleep(30_000).await;
            member.crash().await;
        }
    }
    lines.errors()
}

const RECORDS: [Record; 4] = [Record::Election, Record::HeldLock, Record::Job, Record::ShardMap];

#[tokio::test(start_paused = true)]
async fn store_failure_that_needs_an_operator_is_logged_once_as_an_error() {
    for record in RECORDS {
        let errors = errors_during(record, Fault::AccessDenied).await;

        let _case = case!(record, errors);
        // A leader that can run none of its jobs also reports that as a failure of its election.
        let expected = if matches!(record, Record::Job) { 2 } else { 1 };
        assert_eq!(errors.len(), expected);
        for error in &errors {
            assert_contains(error, "access_denied");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transient_store_failure_is_no_error() {
    for record in RECORDS {
        for fault in [Fault::Throttle, Fault::ServerError] {
            let _case = case!(record, fault);
            assert_eq!(errors_during(record, fault).await, [""; 0]);
        }
    }
}

/// Each call would otherwise log an error, however often the caller tries.
#[tokio::test(start_paused = true)]
async fn error_that_an_acquisition_returns_is_not_logged_as_an_error() {
    let (lines, _guard) = Lines::record();
    let locks = lock_user().await;
    locks.faults.set(|_| Fault::AccessDenied);

    locks.try_acquire("job").await.unwrap_err();
    sleep(1_000).await;

    assert_eq!(lines.errors(), [""; 0]);
}
