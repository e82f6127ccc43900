//! The status in a tokio watch channel.

use std::sync::mpsc;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, EndReason, LockClient, Role, Status, StopReason, Timing};
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

use crate::fixture::candidate;
use crate::support::{cut, millis, seconds, sleep, within};

const STOPPED: Role = Role::Stopped(StopReason::ShutDown);

/// Borrows the value in another thread, until the returned function is called.
fn hold_borrow(receiver: &Receiver<Status>) -> impl FnOnce() + use<> {
    let receiver = receiver.clone();
    let (borrowed, is_borrowed) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let thread = std::thread::spawn(move || {
        let _borrow = receiver.borrow();
        borrowed.send(()).unwrap();
        _ = released.recv();
    });
    is_borrowed.recv().unwrap();

    move || {
        drop(release);
        thread.join().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_follows_the_election_without_a_delay_in_simulated_time() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut receiver = elector.status_receiver();
    assert_eq!(receiver.borrow().role, Role::Idle);
    assert!(!receiver.has_changed().unwrap(), "the first status counts as seen");

    let leadership = elector.campaign().await.unwrap();
    sleep(1).await;
    assert!(receiver.borrow_and_update().is_leader());

    sleep(30_000).await;
    assert!(!receiver.has_changed().unwrap(), "a heartbeat is no change");
    assert!(receiver.borrow().is_leader(), "an old value knows of later heartbeats");

    cut(&locks.faults);
    leadership.cancelled().await;
    sleep(1).await;
    assert_eq!(receiver.borrow().role, Role::Follower);
    assert_eq!(receiver.borrow().last_end, Some(EndReason::Deadline));
}

#[tokio::test(start_paused = true)]
async fn value_does_not_lead_after_a_pause() {
    for pause in [8_000, 10_000, 3_600_000] {
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
        let mut receiver = elector.status_receiver();
        within(1_000, receiver.wait_for(Status::is_leader)).await.unwrap();

        locks.suspend(millis(pause));
        assert_eq!(receiver.borrow().role, Role::Leader, "the keeper has not run yet");
        assert!(!receiver.borrow().is_leader(), "after {pause} ms");

        within(300, receiver.wait_for(|status| status.last_end == Some(EndReason::Deadline))).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn borrow_for_three_leases_costs_no_term() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut receiver = elector.status_receiver();
    let end_borrow = hold_borrow(&receiver);

    let leadership = elector.campaign().await.unwrap();
    tokio::time::sleep(locks.timing().lease() * 3).await;
    assert!(leadership.is_valid());

    // Simulated time can't tell when the blocked thread has run, so this wait has no limit.
    end_borrow();
    receiver.wait_for(Status::is_leader).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn channel_closes_after_the_last_status() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
    let mut receiver = elector.status_receiver();
    within(1_000, receiver.wait_for(Status::is_leader)).await.unwrap();

    elector.shutdown().await;
    let mut last_role = None;
    while within(1, receiver.changed()).await.is_ok() {
        last_role = Some(receiver.borrow_and_update().role);
    }
    assert_eq!(last_role, Some(STOPPED));

    let mut late_receiver = elector.status_receiver();
    assert_eq!(late_receiver.borrow().role, STOPPED);
    assert!(within(1, late_receiver.changed()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn channel_closes_when_the_elector_is_dropped() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut receiver = elector.status_receiver();

    drop(elector);
    assert!(within(1, receiver.changed()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn task_ends_with_the_last_receiver() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    sleep(1_000).await;
    let before = tasks();

    let receiver = elector.status_receiver();
    let clone = receiver.clone();
    drop(receiver);
    sleep(1).await;
    assert_eq!(tasks(), before + 1);

    drop(clone);
    sleep(1).await;
    assert_eq!(tasks(), before);
}

/// Waits until this process has `number` threads of status receivers. Only Linux shows them.
async fn wait_for_threads(number: usize) {
    let count = || {
        let threads = std::fs::read_dir("/proc/self/task").unwrap();
        let names = threads.filter_map(|thread| std::fs::read(thread.ok()?.path().join("comm")).ok());
        names.filter(|name| name == b"elector-status\n").count()
    };
    let counted = async {
        while cfg!(target_os = "linux") && count() != number {
            sleep(10).await;
        }
    };
    within(60_000, counted).await;
}

/// With the threads of production. One thread runs the elector's loop, so a send that blocked it would stop all terms.
#[tokio::test]
async fn borrow_for_three_leases_stalls_only_its_channel_in_real_time() {
    let lease = seconds(1);
    let timing = Timing::builder().lease(lease).validity(millis(700)).build().unwrap();
    let locks = LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").timing(timing).build().await.unwrap();
    let builder = Elector::builder(&locks, "e").handoff_notice(Duration::ZERO);
    let elector = builder.start().unwrap().into_elector();

    let mut borrowed = elector.status_receiver();
    let end_borrow = hold_borrow(&borrowed);
    let mut other =
        std::thread::scope(|outside_of_runtime| outside_of_runtime.spawn(|| elector.status_receiver()).join().unwrap());
    let unused = elector.status_receiver();
    wait_for_threads(3).await;
    drop(unused);
    wait_for_threads(2).await;

    let began = Instant::now();
    let mut last_token = None;
    while began.elapsed() < lease * 3 {
        let new_term = other.wait_for(|status| status.fencing_token() > last_token);
        last_token = within(60_000, new_term).await.unwrap().fencing_token();
        within(60_000, elector.hand_off()).await;
    }
    within(60_000, elector.shutdown()).await;
    within(60_000, other.wait_for(|status| status.role == STOPPED)).await.unwrap();

    end_borrow();
    within(60_000, borrowed.wait_for(|status| status.role == STOPPED)).await.unwrap();
    assert!(within(60_000, borrowed.changed()).await.is_err());
    wait_for_threads(0).await;
}
