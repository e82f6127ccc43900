//! `run_until` releases the lease before it returns, whatever ends the call.

use std::future::pending;
use std::panic::AssertUnwindSafe;

use dynamo_elector::{Elector, ErrorKind, Leadership, LockClient, Role, StopReason, WorkResult};
use futures::FutureExt;

use crate::checks::{case, wait_at_most};
use crate::fixture::candidate;
use crate::support::{kind, sleep, slow, work_until_cancelled};

async fn lease_is_free(locks: &LockClient) -> bool {
    locks.get("e").await.unwrap().is_none_or(|record| record.is_released())
}

/// The caller's future ends at various moments: before the first read, during the claim, and during the term.
#[tokio::test(start_paused = true)]
async fn end_of_the_callers_future_drains_and_releases() {
    for stop_after in (0..100).step_by(7).chain([60_000]) {
        let _case = case!(stop_after);
        let [locks, other] = candidate().pair().await;
        locks.faults.set(|_| slow(10, 10));
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let mut starts = 0;
        let mut valid_drains = 0;
        let work = async |leadership: Leadership| {
            starts += 1;
            leadership.cancelled().await;
            sleep(500).await;
            if leadership.is_valid() {
                valid_drains += 1;
            }
            Ok(())
        };

        let stop = sleep(stop_after).map(|()| "output");
        let result = wait_at_most(stop_after + 4_000, "`run_until` to return", elector.run_until(stop, work)).await;

        assert_eq!(result.unwrap(), Some("output"), "`run_until` must return the output of the caller's future");
        assert!(lease_is_free(&other).await, "`run_until` returned without releasing the lease");
        assert_eq!(valid_drains, starts, "work that has started must drain with a valid leadership");
        // The first read and the claim are over within 60 ms.
        if stop_after >= 60 {
            assert_eq!(valid_drains, 1, "the work must have started and drained once");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_the_callers_future_resumes_after_the_release() {
    let [locks, other] = candidate().pair().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let stop = async {
        sleep(10_000).await;
        assert!(!lease_is_free(&other).await, "the elector does not hold the lease before the panic");
        std::panic::panic_any(7_u8)
    };

    let result: Result<Result<Option<()>, _>, _> =
        AssertUnwindSafe(elector.run_until(stop, work_until_cancelled)).catch_unwind().await;

    let panic = result.expect_err("`run_until` must pass the panic on, but returned");
    assert_eq!(panic.downcast_ref(), Some(&7_u8), "the payload of the panic");
    assert!(lease_is_free(&other).await, "`run_until` passed the panic on without releasing the lease");
}

#[derive(Debug, Clone, Copy)]
enum Failure {
    Error,
    Panic,
}

async fn fail_after_one_second(_leadership: Leadership, failure: Failure) -> WorkResult {
    sleep(1_000).await;
    match failure {
        Failure::Error => Err("injected failure".into()),
        Failure::Panic => panic!("injected panic"),
    }
}

#[tokio::test(start_paused = true)]
async fn failed_work_releases_while_the_call_continues() {
    for failure in [Failure::Error, Failure::Panic] {
        let _case = case!(failure);
        let [locks, other] = candidate().pair().await;
        let elector = Elector::builder(&locks, "e").stop_after_failure(false).build().unwrap();
        let is_free_after_failure = async {
            sleep(1_100).await;
            lease_is_free(&other).await
        };

        let work = |leadership| fail_after_one_second(leadership, failure);
        let result = elector.run_until(is_free_after_failure, work).await;

        assert_eq!(result.unwrap(), Some(true), "the lease must be free 100 ms after the failure");
        assert!(lease_is_free(&other).await, "`run_until` returned without releasing the lease");
        assert_eq!(elector.status().latest().role, Role::Stopped(StopReason::ShutDown));
    }
}

#[tokio::test(start_paused = true)]
async fn failed_work_releases_and_ends_the_call_with_stop_after_failure() {
    for failure in [Failure::Error, Failure::Panic] {
        let _case = case!(failure);
        let [locks, other] = candidate().pair().await;
        let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();

        let work = |leadership| fail_after_one_second(leadership, failure);
        let result = elector.run_until(sleep(1_100), work).await;

        assert_eq!(kind(result), ErrorKind::WorkFailed);
        assert!(lease_is_free(&other).await, "`run_until` returned without releasing the lease");
        assert_eq!(elector.status().latest().role, Role::Stopped(StopReason::WorkFailed));
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_by_another_task_ends_the_call() {
    let [locks, other] = candidate().pair().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let shut_down = async {
        sleep(10_000).await;
        elector.shutdown().await;
    };

    let run = wait_at_most(60_000, "`run_until` to return", elector.run_until(pending::<()>(), work_until_cancelled));
    let (result, ()) = tokio::join!(run, shut_down);

    assert_eq!(result.unwrap(), None, "the caller's future has no output");
    assert!(lease_is_free(&other).await, "`run_until` returned without releasing the lease");
}

#[tokio::test(start_paused = true)]
async fn call_on_a_busy_elector_is_rejected_and_ends_no_term() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
    elector.wait_for_leadership().await.unwrap();
    let view = elector.leadership().unwrap();

    let result = elector.run_until(async {}, work_until_cancelled).await;

    assert_eq!(kind(result), ErrorKind::Busy);
    sleep(30_000).await;
    assert!(view.is_valid(), "the rejected call ended the running term: {:?}", view.end_reason());
}
