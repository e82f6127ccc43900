//! A trigger or a backfill whose response is lost is stored once, although many other changes precede its retry. For
//! that, the control record keeps the ids of the latest changes.

use dynamo_elector::schedule::{Job, Overlap, Schedule, ScheduleAdmin};
use dynamo_elector::testing::Fault;
use futures::future::try_join_all;
use serde_json::Value;

use super::{Replica, SECOND, at_second, new_elector, quick, shut_down, start_schedule};
use crate::checks::{Requests, assert_in_range, case};
use crate::fixture::{TestClient, scheduler};
use crate::lost_responses::lose_response;
use crate::support::{key_of, on_updates, raw, simulated, sleep};

const CONTROL: &str = "e#schedule";
const KEPT_IDS: usize = 128;

#[derive(Debug, Clone, Copy)]
enum Request {
    Trigger,
    Backfill,
}

/// The length of a list in the control record.
async fn stored_count(locks: &TestClient, list: &str) -> usize {
    let item = raw(&locks.engine, CONTROL).await.unwrap();
    let control: Value = serde_json::from_str(item["scheduleState"].as_s().unwrap()).unwrap();
    control[list].as_array().unwrap().len()
}

/// Makes changes that add no request.
async fn make_changes(admin: &ScheduleAdmin, job: &str, count: usize) {
    for _ in 0..count {
        admin.resume(job).await.unwrap();
    }
}

/// Returns how often `request` is stored if its response is lost, and `other_changes` precede its retry.
async fn stored_copies(request: Request, other_changes: usize) -> usize {
    let leader = Replica::start(Job::every("j", SECOND).at_most_once(), quick).await;
    let operator = leader.locks.peer(2).await;
    let admin = ScheduleAdmin::new(&operator, "e").unwrap();
    sleep(2_500).await;
    shut_down(leader.service).await.unwrap();

    let call = async {
        match request {
            Request::Trigger => admin.trigger("j").await.map(drop),
            Request::Backfill => admin.backfill("j", at_second(1), at_second(2)).await.map(drop),
        }
    };
    lose_response(&operator, CONTROL, call, make_changes(&leader.admin, "j", other_changes)).await.unwrap();

    stored_count(&operator, "requests").await
}

fn assert_stored_once(numbers_of_changes: impl IntoIterator<Item = usize>) {
    for other_changes in numbers_of_changes {
        for request in [Request::Trigger, Request::Backfill] {
            let _case = case!(request, other_changes);
            assert_eq!(simulated(1, |_| stored_copies(request, other_changes)), 1);
        }
    }
}

#[test]
fn request_is_stored_once_after_127_other_changes() {
    assert_stored_once([KEPT_IDS - 1]);
}

#[test]
#[ignore = "a sweep: 256 requests"]
fn request_is_stored_once_after_any_number_of_other_changes_up_to_127() {
    assert_stored_once(0..KEPT_IDS);
}

#[tokio::test(start_paused = true)]
async fn twenty_concurrent_triggers_run_once_each_despite_a_lost_response() {
    let leader = Replica::start(Job::on_trigger("j").at_most_once().overlap(Overlap::Queue), quick).await;
    let operator = leader.locks.peer(2).await;
    let admin = ScheduleAdmin::new(&operator, "e").unwrap();
    sleep(5_000).await;
    on_updates(&operator.faults, |number| if number == 1 { Fault::LoseResponse } else { Fault::Deliver });

    let mut triggered = try_join_all((0..20).map(|_| admin.trigger("j"))).await.unwrap();
    sleep(30_000).await;

    let mut runs = leader.log.ids();
    assert_eq!(runs.len(), 20);
    runs.sort();
    triggered.sort();
    assert_eq!(runs, triggered);
}

/// The cost of an idle schedule in `docs/capacity.md` is that of one read unit, which covers 4 KB, every ten seconds.
#[tokio::test(start_paused = true)]
async fn poll_of_a_hundred_jobs_costs_one_read_unit_with_all_ids() {
    let locks = scheduler().await;
    let names: Vec<String> = (0..100).map(|number| format!("{number:j>20}")).collect();
    let mut builder = Schedule::builder(&new_elector(&locks));
    for name in &names {
        builder = builder.job(Job::on_trigger(name).at_most_once(), quick);
    }
    let (schedule, _service) = start_schedule(builder);
    sleep(5_000).await;

    make_changes(&schedule.admin(), &names[0], KEPT_IDS + 1).await;
    let requests = Requests::from_now(&locks.faults);
    sleep(60_000).await;

    assert_eq!(stored_count(&locks, "changes").await, KEPT_IDS);
    assert_eq!(requests.matching(|call| key_of(call).starts_with("e#")).len(), 6);
    let item = raw(&locks.engine, CONTROL).await.unwrap();
    let bytes: usize = item.iter().map(|(name, value)| name.len() + value.as_s().unwrap().len()).sum();
    println!("the control record has {bytes} bytes");
    assert_in_range("the bytes of the control record", bytes, ..=4_096);
}
