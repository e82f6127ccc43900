//! An operator's change that is bound to an id, a pause or runs acts at most once, and spares what came later.

use super::*;

fn on_trigger() -> Job {
    Job::on_trigger("j").at_most_once()
}

async fn open_runs(replica: &Replica) -> Vec<String> {
    status(&replica.schedule).await.open.into_iter().map(|run| run.run).collect()
}

#[tokio::test(start_paused = true)]
async fn trigger_with_an_id_runs_once_whichever_process_repeats_it() {
    let replica = Replica::start(on_trigger(), quick).await;
    let other_process = replica.locks.peer(2).await;
    sleep(1_000).await;

    let id = replica.admin.once(7).trigger("j").await.unwrap();
    sleep(30_000).await;
    let repeated = ScheduleAdmin::new(&other_process, "e").unwrap().once(7).trigger("j").await;
    let next_id = replica.admin.once(8).trigger("j").await.unwrap();
    sleep(30_000).await;

    assert_eq!(kind(repeated), ErrorKind::Refused);
    assert_eq!(replica.log.ids(), [id, next_id]);
}

#[tokio::test(start_paused = true)]
async fn call_with_an_id_makes_its_second_write() {
    let replica = Replica::start(on_trigger(), quick).await;
    sleep(1_000).await;
    shut_down(replica.service).await.unwrap();
    let id = replica.admin.trigger("j").await.unwrap();

    let cancellation = replica.admin.once(7).cancel("j").await.unwrap();

    assert_eq!(cancellation.withdrawn, [id]);
}

#[tokio::test(start_paused = true)]
async fn end_of_one_pause_spares_the_next_pause() {
    let replica = Replica::start(on_trigger(), quick).await;
    sleep(1_000).await;
    let first = replica.admin.try_pause("j", "alice", "").await.unwrap();
    replica.admin.end_pause_since("j", first.since).await.unwrap();
    sleep(1_000).await;
    replica.admin.try_pause("j", "bob", "").await.unwrap();

    let repeated = replica.admin.end_pause_since("j", first.since).await;

    assert_eq!(kind(repeated), ErrorKind::Refused);
    assert_eq!(status(&replica.schedule).await.paused.unwrap().by, "bob");
}

#[tokio::test(start_paused = true)]
async fn cancellation_of_a_run_spares_a_later_run_beside_it() {
    let job = Job::every("j", MINUTE).at_most_once().overlap(Overlap::Allow { at_most: 2 });
    let replica = Replica::start(job, |_| work_for(HOUR)).await;
    sleep(70_000).await;
    let seen = open_runs(&replica).await;
    sleep(60_000).await;
    let both = open_runs(&replica).await;

    replica.admin.cancel_runs("j", &seen).await.unwrap();
    sleep(30_000).await;

    assert_eq!(both.len(), 2);
    assert_eq!(open_runs(&replica).await, both[1..]);
    assert_eq!(kind(replica.admin.cancel_runs("j", &seen).await), ErrorKind::Refused);
}

#[tokio::test(start_paused = true)]
async fn cancellation_of_a_pending_trigger_stops_its_run_unless_another_trigger_has_followed() {
    for is_triggered_again in [false, true] {
        let _case = case!(is_triggered_again);
        let replica = Replica::start(on_trigger(), |_| work_for(HOUR)).await;
        sleep(1_000).await;
        replica.admin.trigger("j").await.unwrap();
        let seen = Vec::from_iter(status(&replica.schedule).await.last_trigger);
        sleep(30_000).await;
        if is_triggered_again {
            replica.admin.trigger("j").await.unwrap();
        }

        let cancelled = replica.admin.cancel_runs("j", &seen).await;
        sleep(30_000).await;

        if is_triggered_again {
            assert_eq!(kind(cancelled), ErrorKind::Refused);
            assert_eq!(open_runs(&replica).await, seen);
        } else {
            assert_eq!(open_runs(&replica).await, [""; 0]);
        }
    }
}
