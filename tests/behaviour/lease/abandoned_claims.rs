//! No record stays held by a client that has given it up.

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, ReleaseOutcome, ShutdownReport};

use crate::checks::{
    Requests, assert_acquired, assert_lacks, assert_not_released, assert_released, assert_unfinished, case, poll_for,
};
use crate::fixture::{candidate, lock_user};
use crate::support::{
    Idle, Lines, attribute, claims, cut, drop_after, is_release, number, raw, seconds, sleep, slow, within,
};

#[track_caller]
fn assert_all_released(report: &ShutdownReport) {
    assert_eq!(report.unreleased().count(), 0, "the shutdown left a record held: {report:?}");
}

/// The key has no record yet, so the claim that the client has abandoned would create one.
#[tokio::test(start_paused = true)]
async fn first_claim_that_arrives_after_its_release_does_not_block_the_lock() {
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Abandon {
        Shutdown,
        DropAcquisition,
        ShutdownOfCandidate,
        ShutdownWithDeleteOnRelease,
    }
    for delay_ms in [50, 3_000, 60_000] {
        for abandon in [
            Abandon::Shutdown,
            Abandon::DropAcquisition,
            Abandon::ShutdownOfCandidate,
            Abandon::ShutdownWithDeleteOnRelease,
        ] {
            let _case = case!(abandon, delay_ms);
            let deletes = abandon == Abandon::ShutdownWithDeleteOnRelease;
            let one = lock_user().with(|settings| settings.delete_on_release(deletes)).await;
            one.faults.set(move |call| if claims(call) { slow(delay_ms, 0) } else { Fault::Deliver });

            let _service;
            match abandon {
                Abandon::Shutdown | Abandon::ShutdownWithDeleteOnRelease => {
                    tokio::spawn(one.acquire("job").into_future());
                    sleep(10).await;
                    assert_all_released(&within(100, one.shutdown()).await);
                }
                Abandon::DropAcquisition => {
                    let acquisition = tokio::spawn(one.acquire("job").into_future());
                    sleep(10).await;
                    acquisition.abort();
                }
                Abandon::ShutdownOfCandidate => {
                    _service = Elector::builder(&one, "job").build().unwrap().start(Idle).unwrap();
                    sleep(10).await;
                    assert_all_released(&within(100, one.shutdown()).await);
                }
            }
            sleep(delay_ms + 100).await;

            let next = one.peer(2).await;
            let lock = next.try_acquire("job").await.unwrap().expect("the late claim must not hold the lock");
            if !deletes {
                lock.fencing_token().expect("the next holder must get a fencing token");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_reports_and_retries_claim_that_it_could_not_release() {
    let [one, two] = lock_user().pair().await;
    one.faults.set(|call| if claims(call) { Fault::LoseResponse } else { Fault::Deliver });
    let _acquisition = tokio::spawn(one.acquire("job").into_future());
    sleep(10).await;

    one.faults.set(|_| Fault::ConnectError);
    let report = one.shutdown().await;
    assert_eq!(report.unreleased().count(), 1, "the shutdown must report the unreleased claim: {report:?}");

    one.faults.set(|_| Fault::Deliver);
    assert_all_released(&one.shutdown().await);
    assert_acquired(two.try_acquire("job").await);
}

#[tokio::test(start_paused = true)]
async fn expired_lock_is_released_when_its_user_gives_it_up() {
    #[derive(Debug)]
    enum Expiry {
        TimePasses,
        Suspend,
    }
    #[derive(Debug)]
    enum GiveUp {
        ReleaseWithData,
        Drop,
    }
    for (expiry, give_up, expected_data) in [
        (Expiry::TimePasses, GiveUp::ReleaseWithData, Some("last".into())),
        (Expiry::TimePasses, GiveUp::Drop, None),
        (Expiry::Suspend, GiveUp::ReleaseWithData, Some("last".into())),
    ] {
        let _case = case!(expiry, give_up);
        let one = lock_user().with(|settings| settings.heartbeats(false)).await;
        let lock = one.acquire("job").await.unwrap();
        match expiry {
            Expiry::TimePasses => sleep(60_000).await,
            Expiry::Suspend => one.suspend(seconds(60)),
        }
        // The client must not release the lock by itself, because the user may not have noticed the expiry.
        assert_not_released(raw(&one.engine, "job").await);

        match give_up {
            GiveUp::ReleaseWithData => assert_eq!(lock.release().data("last").await.unwrap(), ReleaseOutcome::Released),
            GiveUp::Drop => {
                drop(lock);
                one.shutdown().await;
            }
        }

        let two = one.peer(2).await;
        let next = two.try_acquire("job").await.unwrap().expect("the record must be released");
        assert_eq!(next.fencing_token().unwrap(), 2, "the next holder gets the next fencing token");
        assert_eq!(next.data(), expected_data);
    }
}

/// A view of the leadership stands for work that may still be running.
#[tokio::test(start_paused = true)]
async fn resign_releases_expired_leadership_unless_a_view_exists() {
    for has_view in [false, true] {
        let _case = case!(has_view);
        let locks = candidate().await;
        let leadership = Elector::builder(&locks, "job").build().unwrap().campaign().await.unwrap();
        let _view = has_view.then(|| leadership.view());
        cut(&locks.faults);
        sleep(60_000).await;
        locks.faults.set(|_| Fault::Deliver);

        let outcome = within(100, leadership.resign()).await;

        if has_view {
            assert_eq!(outcome, ReleaseOutcome::Expired);
            assert_not_released(raw(&locks.engine, "job").await);
        } else {
            assert_eq!(outcome, ReleaseOutcome::Released);
            assert_released(raw(&locks.engine, "job").await);
        }
    }
}

/// The candidate's claims are never applied, but the releases that take them back are. So the record keeps its fencing
/// token, and the next leader's is lower than those of the failed claims.
#[tokio::test(start_paused = true)]
async fn failed_claims_do_not_make_the_next_term_look_like_a_regression() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "job").build().unwrap();
    leader.campaign().await.unwrap().resign().await;
    let (log, _subscriber) = Lines::record();
    two.faults.set(|call| if claims(call) { Fault::ServerError } else { Fault::Deliver });
    let follower = Elector::builder(&two, "job").build().unwrap();
    let _service = follower.start(Idle).unwrap();
    let requests = Requests::from_now(&two.faults);
    poll_for("three releases", 10, || requests.matching(is_release).len() >= 3).await;

    let leadership = leader.campaign().await.unwrap();
    sleep(20_000).await;

    assert_eq!(leadership.fencing_token(), 2);
    assert_lacks(log.text(), "fencing token decreased");
    assert_eq!(follower.status().latest().leader.as_ref().and_then(|leader| leader.fencing_token), Some(2));
}

/// The first claim is applied without a response, and taken back.
#[tokio::test(start_paused = true)]
async fn claim_does_not_repeat_the_fencing_token_of_a_claim_that_was_taken_back() {
    let locks = lock_user().await;
    locks.acquire("job").await.unwrap().release().await.unwrap();
    locks.faults.set(|call| if claims(call) { Fault::LoseResponse } else { Fault::Deliver });
    assert_unfinished(drop_after(100, locks.acquire("job")).await);
    sleep(100).await;
    assert_eq!(attribute(&locks.engine, "fencingToken").await, Some(number(2)));

    locks.faults.set(|_| Fault::Deliver);
    let lock = locks.acquire("job").await.unwrap();

    assert_eq!(lock.fencing_token().unwrap(), 3);
}
