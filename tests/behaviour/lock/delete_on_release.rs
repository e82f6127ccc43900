//! A client with `delete_on_release` leaves no record behind, even if a delayed claim creates one after the release. But a
//! caller that never had the lock deletes no record of a dead holder.

use dynamo_elector::ErrorKind;
use dynamo_elector::testing::Fault;

use crate::checks::{
    Requests, assert_busy, assert_in_range, assert_released, assert_unfinished, assert_valid, case, is_read,
};
use crate::fixture::{TestClient, lock_user};
use crate::support::{
    attribute, bytes, claims, drop_after, key_of, millis, put, raw, record, seconds, sleep, slow, within,
};

async fn deleting_client() -> TestClient {
    lock_user().with(|settings| settings.delete_on_release(true)).await
}

/// Applies `fault` to the next claim only.
fn on_first_claim(locks: &TestClient, fault: Fault) {
    let mut fault = Some(fault);
    locks.faults.set(move |call| fault.take_if(|_| claims(call)).unwrap_or(Fault::Deliver));
}

/// The first attempt of the claim is delayed. The client retries after a second, gets the lock and releases it.
#[tokio::test(start_paused = true)]
async fn record_of_an_attempt_that_arrives_after_the_release_is_removed() {
    for (delay_ms, deleted_by_ms) in [(1_500, 2_100), (3_000, 4_100), (8_000, 11_100), (45_000, 61_100)] {
        let _case = case!(delay_ms, deleted_by_ms);
        let locks = deleting_client().await;
        on_first_claim(&locks, slow(delay_ms, 0));
        let lock = locks.acquire("job").await.unwrap();
        lock.release().await.unwrap();

        sleep(delay_ms - 990).await;
        assert!(raw(&locks.engine, "job").await.is_some(), "the delayed attempt should have created a record");

        sleep(deleted_by_ms - delay_ms).await;
        assert_eq!(raw(&locks.engine, "job").await, None, "the client must delete the record of the delayed attempt");
    }
}

#[tokio::test(start_paused = true)]
async fn record_of_an_attempt_that_arrives_after_a_refusal_is_removed() {
    let one = deleting_client().await;
    let two = one.peer(2).with(|settings| settings.delete_on_release(true)).await;
    let lock = two.acquire("job").await.unwrap();

    on_first_claim(&one, slow(3_000, 0));
    assert_busy(one.try_acquire("job").await);
    lock.release().await.unwrap();
    sleep(5_000).await;

    assert_eq!(raw(&one.engine, "job").await, None, "the client must delete the record of the delayed attempt");
}

#[tokio::test(start_paused = true)]
async fn record_of_a_cancelled_claim_is_removed() {
    for fault in [slow(50, 0), slow(3_000, 0), slow(20_000, 0), Fault::LoseRequest] {
        let _case = case!(fault);
        let locks = deleting_client().await;
        on_first_claim(&locks, fault);
        assert_unfinished(drop_after(10, locks.acquire("job")).await);

        // For one lease, a released record refuses the claim in case it arrives late.
        sleep(9_000).await;
        assert_released(raw(&locks.engine, "job").await);

        sleep(2_000).await;
        assert_eq!(raw(&locks.engine, "job").await, None, "the record must be deleted after a lease");
        sleep(20_000).await;
        assert_eq!(raw(&locks.engine, "job").await, None, "the late claim must leave no record");
    }
}

/// The network repeats a claim after the release has deleted the record, which creates the record again. The client must
/// recognise that record as its own leftover, and acquire the lock without waiting for a lease.
#[tokio::test(start_paused = true)]
async fn client_does_not_wait_for_a_copy_of_its_own_claim() {
    let locks = deleting_client().await;
    on_first_claim(&locks, Fault::Duplicate { after: millis(500) });
    let lock = locks.acquire("job").await.unwrap();
    lock.release().await.unwrap();
    sleep(1_000).await;
    assert!(raw(&locks.engine, "job").await.is_some(), "the copy of the claim should have created a record");

    let lock = locks.try_acquire("job").await.unwrap().expect("the client knows that nobody holds the copy's record");
    lock.release().await.unwrap();

    assert_eq!(raw(&locks.engine, "job").await, None, "the release deletes the record");
}

/// The first attempt of the claim is lost, so the client later looks for a record that this attempt may have created.
#[tokio::test(start_paused = true)]
async fn record_of_the_next_holder_is_kept() {
    #[derive(Debug)]
    enum NextHolder {
        OtherClient,
        SameClient,
    }
    for next_holder in [NextHolder::OtherClient, NextHolder::SameClient] {
        let _case = case!(next_holder);
        let one = deleting_client().await;
        let two = one.peer(2).await;
        on_first_claim(&one, Fault::LoseRequest);
        let lock = one.acquire("job").await.unwrap();
        lock.release().await.unwrap();

        let next = match next_holder {
            NextHolder::OtherClient => two.acquire("job").await.unwrap(),
            NextHolder::SameClient => one.acquire("job").await.unwrap(),
        };
        sleep(120_000).await;

        assert_valid(&next);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn search_for_late_claims_is_bounded() {
    let locks = deleting_client().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.release().await.unwrap();
    sleep(120_000).await;
    Requests::from_start(&locks.faults)
        .assert_none_matching("a claim that is answered in time needs no search", is_read);

    locks.faults.set(|call| if claims(call) { Fault::LoseRequest } else { Fault::Deliver });
    for _ in 0..300 {
        assert_unfinished(drop_after(10, locks.acquire("job")).await);
        sleep(10).await;
    }
    let requests = Requests::from_now(&locks.faults);
    sleep(120_000).await;
    assert_in_range("reads after 300 lost claims", requests.matching(is_read).len(), ..=30);
    assert_eq!(raw(&locks.engine, "job").await, None, "the record must be deleted");

    let requests = Requests::from_now(&locks.faults);
    sleep(120_000).await;
    requests.assert_none_matching("the search must have ended", is_read);
}

/// The second claim replaces the released record that was created to refuse the first.
#[tokio::test(start_paused = true)]
async fn record_of_repeatedly_cancelled_claims_is_removed() {
    for cancelled_claims in 2..=4 {
        let _case = case!(cancelled_claims);
        let locks = deleting_client().await;
        locks.faults.set(|call| if claims(call) { Fault::LoseRequest } else { Fault::Deliver });

        for _ in 0..cancelled_claims {
            assert_unfinished(drop_after(100, locks.acquire("job")).await);
            sleep(100).await;
        }
        sleep(12_000).await;

        assert_eq!(raw(&locks.engine, "job").await, None);
    }
}

/// Leaves the record of a dead holder with a checkpoint, and lets `locks` watch that record until its lease is over.
async fn expire_holder_with_checkpoint(locks: &TestClient) {
    put(&locks.engine, &[record("v1", "1s"), vec![("data", bytes("checkpoint"))]].concat()).await;
    assert_busy(locks.try_acquire("job").await);
    sleep(2_000).await;
}

#[tokio::test(start_paused = true)]
async fn caller_that_never_had_the_lock_keeps_the_checkpoint_of_a_dead_holder() {
    #[derive(Debug)]
    enum Caller {
        FailsToClaim,
        TimesOut,
        IsCancelledDuringTheClaim,
        IsCancelledBeforeItSeesTheReply,
        SeesTheReplyAfterAShutdown,
    }
    for caller in [
        Caller::FailsToClaim,
        Caller::TimesOut,
        Caller::IsCancelledDuringTheClaim,
        Caller::IsCancelledBeforeItSeesTheReply,
        Caller::SeesTheReplyAfterAShutdown,
    ] {
        let _case = case!(caller);
        let locks = deleting_client().await;
        expire_holder_with_checkpoint(&locks).await;
        let on_claims =
            |fault: Fault| locks.faults.set(move |call| if claims(call) { fault.clone() } else { Fault::Deliver });

        match caller {
            Caller::FailsToClaim => {
                on_claims(Fault::ServerError);
                locks.try_acquire("job").await.unwrap_err();
            }
            Caller::TimesOut => {
                on_claims(Fault::LoseResponse);
                locks.acquire("job").wait_up_to(seconds(1)).await.unwrap_err();
            }
            Caller::IsCancelledDuringTheClaim => {
                on_claims(slow(0, 500));
                assert_unfinished(drop_after(100, locks.acquire("job")).await);
            }
            Caller::IsCancelledBeforeItSeesTheReply => {
                let mut acquisition = locks.acquire("job").into_future();
                assert!(futures::poll!(&mut acquisition).is_pending());
                sleep(1_000).await;
            }
            Caller::SeesTheReplyAfterAShutdown => {
                let mut run = Box::pin(locks.acquire("job").run(async |_| Ok(())));
                assert!(futures::poll!(&mut run).is_pending());
                sleep(1_000).await;
                locks.shutdown().await;
                assert_eq!(run.await.unwrap_err().kind(), ErrorKind::NotHeld);
            }
        }
        sleep(70_000).await;

        assert_released(raw(&locks.engine, "job").await);
        assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("checkpoint")));
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_any_keeps_the_checkpoint_of_the_lock_that_it_does_not_get() {
    let locks = deleting_client().await;
    expire_holder_with_checkpoint(&locks).await;
    locks.faults.set(|call| if claims(call) && key_of(call) == "job" { Fault::LoseResponse } else { Fault::Deliver });
    // The lock `other` is held for a moment, so `job` is claimed first.
    let peer = locks.peer(2).await;
    let other_lock = peer.acquire("other").await.unwrap();
    tokio::spawn(async move {
        sleep(300).await;
        drop(other_lock);
    });

    let lock = within(10_000, locks.acquire_any(["job", "other"])).await.unwrap();
    sleep(1_000).await;

    assert_eq!(lock.key().to_string(), "other");
    assert_released(raw(&locks.engine, "job").await);
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("checkpoint")));
}

#[tokio::test(start_paused = true)]
async fn caller_that_had_the_lock_deletes_the_record_of_a_dead_holder() {
    let locks = deleting_client().await;
    expire_holder_with_checkpoint(&locks).await;

    drop(locks.acquire("job").await.unwrap());
    sleep(100).await;

    assert_eq!(raw(&locks.engine, "job").await, None);
}
