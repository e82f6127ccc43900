//! The calls of [`ScheduleAdmin`]. Each change leaves its id in the control record, so that no retry repeats it.
//!
//! `trigger_whose_response_is_lost_runs_once` has a trigger beside a pause, with a leader that runs the job.

use std::time::UNIX_EPOCH;

use dynamo_elector::schedule::{Job, ScheduleAdmin};
use dynamo_elector::{Error, FencingTokens, LockClient};

use self::Action::*;
use super::{Row, Subject, assert_rows, call, clients, debug};
use crate::fixture::{TestClient, scheduler};
use crate::schedule::{SECOND, quick, run_job};
use crate::support::{seconds, sleep};

#[test]
fn calls_store_and_return_as_listed() {
    assert_rows::<Jobs>(rows());
}

fn rows() -> Vec<Row<Action>> {
    vec![
        call(Trigger).returns("an id").stores("1 triggered"),
        call(Trigger).meanwhile(&[Trigger]).returns("an id").stores("2 triggered"),
        call(Trigger).meanwhile(&[Cancel]).returns("an id").stores("no request"),
        call(Backfill).returns("3").stores("3 to backfill"),
        call(Backfill).meanwhile(&[CancelBackfill]).returns("3").stores("no request"),
        call(Cancel).after(&[Trigger]).returns("1 withdrawn").stores("no request"),
        call(Cancel).after(&[Trigger]).meanwhile(&[Trigger]).returns("1 withdrawn").stores("1 triggered"),
        call(CancelBackfill).after(&[Backfill]).returns("()").stores("no request"),
        call(CancelBackfill).after(&[Backfill]).meanwhile(&[Backfill]).returns("()").stores("3 to backfill"),
        call(Pause).returns("()").stores("paused by alice"),
        call(Pause).meanwhile(&[Resume]).returns("()").stores("no request"),
        call(TryPause).returns("true").stores("paused by alice"),
        call(TryPause).meanwhile(&[TryPause]).returns("true").stores("paused by alice"),
        call(TryPause).meanwhile(&[Resume]).returns("true").stores("no request"),
        call(Resume).after(&[Pause]).returns("true").stores("no request"),
        call(Resume).after(&[Pause]).meanwhile(&[Pause]).returns("true").stores("paused by bob"),
        call(EndPause).after(&[Pause]).returns("()").stores("no request"),
        call(EndPause).after(&[Pause]).meanwhile(&[Pause]).returns("()").stores("paused by bob"),
        call(TriggerOnce).returns("an id").stores("1 triggered"),
        call(TriggerOnce).meanwhile(&[Trigger]).returns("an id").stores("2 triggered"),
        call(CancelRuns).after(&[Trigger]).returns("1 withdrawn").stores("no request"),
        call(CancelRuns).after(&[Trigger]).meanwhile(&[Trigger]).returns("1 withdrawn").stores("1 triggered"),
    ]
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Trigger,
    /// A backfill of three occurrences.
    Backfill,
    Cancel,
    CancelBackfill,
    Pause,
    TryPause,
    Resume,
    EndPause,
    TriggerOnce,
    CancelRuns,
}

/// The schedule of the election `e`, with the job `j`. Its leader has stopped, so all requests stay in the control record.
struct Jobs;

impl Subject for Jobs {
    type Action = Action;

    async fn set_up(_: Action) -> (Self, [TestClient; 2]) {
        let clients = clients(scheduler, FencingTokens::default()).await;
        let leader = clients[0].peer(1).await;
        let (_schedule, service) = run_job(&leader, Job::every("j", SECOND).at_most_once(), quick);
        sleep(3_500).await;
        service.shutdown().await.unwrap();
        (Self, clients)
    }

    fn key(_: Action) -> &'static str {
        "e#schedule"
    }

    async fn perform(&self, client: &LockClient, action: Action) -> Result<String, Error> {
        let admin = ScheduleAdmin::new(client, "e")?;
        match action {
            Trigger => admin.trigger("j").await.map(|_| "an id".to_owned()),
            Backfill => admin.backfill("j", UNIX_EPOCH + seconds(1), UNIX_EPOCH + seconds(3)).await.map(debug),
            Cancel => Ok(format!("{} withdrawn", admin.cancel("j").await?.withdrawn.len())),
            CancelBackfill => admin.cancel_backfill("j").await.map(debug),
            Pause => admin.pause("j", client.owner(), "a test").await.map(debug),
            TryPause => admin.try_pause("j", client.owner(), "a test").await.map(|pause| debug(pause.is_own)),
            Resume => admin.resume("j").await.map(debug),
            EndPause => {
                let pause = admin.job("j").await?.unwrap().paused.unwrap();
                admin.end_pause_since("j", pause.since).await.map(debug)
            }
            TriggerOnce => admin.once(7).trigger("j").await.map(|_| "an id".to_owned()),
            CancelRuns => {
                let runs = Vec::from_iter(admin.job("j").await?.unwrap().last_trigger);
                Ok(format!("{} withdrawn", admin.cancel_runs("j", &runs).await?.withdrawn.len()))
            }
        }
    }

    async fn stored(&self, reader: &LockClient) -> String {
        let job = ScheduleAdmin::new(reader, "e").unwrap().jobs().await.unwrap().remove(0);

        let mut requests = Vec::new();
        if job.triggers_left > 0 {
            requests.push(format!("{} triggered", job.triggers_left));
        }
        if job.backfill_left > 0 {
            requests.push(format!("{} to backfill", job.backfill_left));
        }
        if let Some(pause) = job.paused {
            requests.push(format!("paused by {}", pause.by));
        }
        if requests.is_empty() { "no request".to_owned() } else { requests.join(", ") }
    }
}
