//! A sequence of operations and faults that makes the library emit every metric and every trace event.

use std::time::Duration;

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::shards::Shards;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, EndReason};

use crate::checks::assert_pending_for;
use crate::fixture::{TestClient, scheduler};
use crate::support::{body, raw, refusal, restore, sleep};

/// A marker in the user data that `Scenario` writes to records, so that a test can detect a leak into telemetry.
pub(super) const SECRET: &str = "secret";

pub(crate) struct Scenario {
    pub(super) locks: TestClient,
    pub(super) elector: Elector,
    /// The schedule has one job, `tick`. Each run lasts beyond the next due time, and then fails.
    schedule: Schedule,
}

impl Scenario {
    pub(crate) async fn start() -> Self {
        let ttl = r#"{"TimeToLiveDescription": {"TimeToLiveStatus": "ENABLED", "AttributeName": "expires_at"}}"#;
        let with_ttl = Faults::script(move |call| match call.operation.as_str() {
            "DescribeTimeToLive" => Fault::Respond { status: 200, body: ttl.into() },
            _ => Fault::Deliver,
        });
        let locks = scheduler().faults(&with_ttl).await;
        locks.faults.set(|_| Fault::Deliver);

        let elector = Elector::builder(&locks, "e").advertise(format!("{SECRET} address")).build().unwrap();
        let leader = Elector::builder(&locks, "scheduled").build().unwrap();
        let tick = Job::every("tick", Duration::from_secs(10)).at_most_once();
        let work = async |_| {
            sleep(15_000).await;
            Err("broken job".into())
        };
        let schedule = Schedule::builder(&leader).job(tick, work).build().unwrap();

        Shards::builder(&locks, "group").count(1).build().unwrap();
        Self { locks, elector, schedule }
    }

    pub(super) async fn resign_by_operator(&self) {
        let leadership = self.elector.campaign().await.unwrap();
        let operator = self.locks.operator("alice").reason("a test").wait(Duration::ZERO);
        operator.resign("e").await.unwrap();
        leadership.cancelled().await;
    }

    pub(super) async fn run_terms_lock_and_job(&self) {
        self.run_terms().await;
        self.lose_lock().await;
        self.run_and_pause_job().await;
    }

    /// Runs four terms: the leader loses the first, resigns from the next two, and its work fails in the last.
    pub(super) async fn run_terms(&self) {
        let leadership = self.elector.campaign().await.unwrap();
        let first_token = leadership.fencing_token();
        sleep(11_000).await;
        let backup = raw(&self.locks.engine, "e").await.unwrap();

        self.locks.faults.set(|_| refusal("InternalServerError", "injected cause"));
        leadership.cancelled().await;
        assert_eq!(leadership.end_reason(), Some(EndReason::Deadline));
        self.locks.faults.set(|_| Fault::Deliver);
        drop(leadership);

        // A follower observes the second term.
        let leadership = self.elector.campaign().await.unwrap();
        let other = self.locks.peer(2).await;
        let follower = Elector::builder(&other, "e").build().unwrap();
        assert_pending_for(3_000, "the follower's campaign", follower.campaign()).await;
        follower.shutdown().await;

        // DynamoDB throttles the release, so the leader retries until the lease expires.
        self.locks.faults.set(|call| {
            let is_release = body(call).to_string().contains(":released");
            if is_release { refusal("ThrottlingException", "injected cause") } else { Fault::Deliver }
        });
        leadership.resign().await;
        self.locks.faults.set(|_| Fault::Deliver);

        // The third term starts from a restored backup, whose fencing token is out of date.
        restore(&self.locks.engine, backup).await;
        let leadership = self.elector.campaign().await.unwrap();
        assert_eq!(leadership.fencing_token(), first_token + 2, "the fencing token must exceed both earlier ones");
        leadership.resign().await;

        // The work of the fourth term fails, and the elector shuts down before it can lead again.
        let stopper = self.elector.clone();
        let work = async move |_leadership| {
            let stopper = stopper.clone();
            tokio::spawn(async move {
                sleep(100).await;
                stopper.shutdown().await;
            });
            Err("broken work".into())
        };
        self.elector.run(work).await.unwrap();
        self.elector.shutdown().await;
    }

    async fn run_and_pause_job(&self) {
        let service = self.schedule.start().unwrap();
        sleep(30_000).await;
        self.schedule.admin().pause("tick", &format!("{SECRET} operator"), &format!("{SECRET} reason")).await.unwrap();
        sleep(30_000).await;
        service.shutdown().await.unwrap();
    }

    pub(super) async fn lose_lock(&self) {
        let lock = self.locks.acquire("election").data(format!("{SECRET} data")).await.unwrap();
        self.locks.faults.set(|_| Fault::LoseResponse);
        lock.cancelled().await;
        self.locks.faults.set(|_| Fault::Deliver);
        lock.release().await.unwrap();
        sleep(1_000).await;
    }

    pub(super) async fn wait_long_for_lock(&self) {
        let lock = self.locks.acquire("busy").await.unwrap();
        assert_pending_for(65_000, "the wait", self.locks.acquire("busy")).await;
        lock.release().await.unwrap();
    }

    /// Each new elector queues telemetry events. The loop never yields, so no task can empty the queue meanwhile.
    pub(super) async fn overflow_event_queue(&self) {
        for number in 0..2_200 {
            drop(Elector::builder(&self.locks, format!("brief-{number}")).build().unwrap());
        }
        sleep(1).await;

        // The library reports the number of dropped events when it handles the next event.
        drop(Elector::builder(&self.locks, "brief").build().unwrap());
        sleep(1).await;
    }
}
