//! Work that drops its `Leadership` resigns. If the work seems not to mean that, the user is told.

use std::cell::Cell;

use dynamo_elector::{Elector, EndReason, Leadership, LeadershipView, WorkResult};
use tokio_util::sync::CancellationToken;

use crate::fixture::candidate;
use crate::support::{Lines, millis, sleep, within};

/// Runs `work` for a number of terms. Returns the advice that was logged, and why the last term ended.
async fn run_terms(number: u32, work: impl AsyncFn(Leadership) -> WorkResult) -> (Vec<String>, EndReason) {
    let (lines, _recording) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let terms = Cell::new(0);
    let counted_work = async |leadership| {
        terms.set(terms.get() + 1);
        work(leadership).await
    };

    let mut status = elector.status();
    let last_term_is_over = async {
        let released = status.wait_for(|status| terms.get() == number && status.fencing_token().is_none()).await;
        sleep(1).await;
        released.unwrap().last_end.unwrap()
    };
    let reason = within(600_000, elector.run_until(last_term_is_over, counted_work)).await.unwrap().unwrap();

    let advice =
        lines.text().lines().filter(|line| line.contains("probably not intended")).map(str::to_owned).collect();
    (advice, reason)
}

async fn assert_is_told(what: &str, work: impl AsyncFn(Leadership) -> WorkResult) {
    for terms in [2, 6] {
        let (advice, _) = run_terms(terms, &work).await;
        assert_eq!(advice.len(), 1, "{what}, after {terms} terms: {advice:?}");
        assert!(advice[0].contains("dropped its Leadership"), "{what}: {advice:?}");
        assert!(advice[0].contains("keep the Leadership in a variable"), "{what}: {advice:?}");
    }
}

async fn assert_is_not_told(what: &str, work: impl AsyncFn(Leadership) -> WorkResult) {
    let (advice, _) = run_terms(3, work).await;
    assert!(advice.is_empty(), "{what}: {advice:?}");
}

async fn migrate(_leadership: Leadership, length: u64) {
    if length > 0 {
        sleep(length).await;
    }
}

async fn work_with_token(token: CancellationToken) -> WorkResult {
    while token.run_until_cancelled(sleep(100)).await.is_some() {}
    Ok(())
}

async fn work_with_view(view: LeadershipView) -> WorkResult {
    loop {
        view.guard(sleep(100)).await?;
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_keeps_only_a_view_is_told_by_the_second_term() {
    for length in [0, 5_000] {
        for way in ["guard", "ensure", "cancelled", "token", "is_valid"] {
            let work = async |leadership: Leadership| {
                let view = leadership.view();
                migrate(leadership, length).await;
                match way {
                    "guard" => work_with_view(view).await?,
                    "ensure" => view.ensure(millis(100))?,
                    "cancelled" => view.cancelled().await,
                    "token" => work_with_token(view.token()).await?,
                    _ => {
                        while view.is_valid() && view.end_reason().is_none() {
                            sleep(100).await;
                        }
                    }
                }
                Ok(())
            };
            assert_is_told(&format!("{way} after {length} ms"), work).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_keeps_only_the_token_is_told_by_the_second_term() {
    for length in [0, 500] {
        let returns_at_once = async |leadership: Leadership| {
            let token = leadership.token();
            migrate(leadership, length).await;
            work_with_token(token).await
        };
        assert_is_told(&format!("after {length} ms"), returns_at_once).await;
    }

    let finishes_a_step = async |leadership: Leadership| {
        let token = leadership.token();
        migrate(leadership, 5_000).await;
        sleep(10).await;
        work_with_token(token).await
    };
    assert_is_told("with a step", finishes_a_step).await;

    let awaits_cancellation = async |leadership: Leadership| {
        let cancelled = leadership.cancelled();
        migrate(leadership, 5_000).await;
        cancelled.await;
        Ok(())
    };
    assert_is_told("with a future", awaits_cancellation).await;
}

#[tokio::test(start_paused = true)]
async fn drop_still_resigns_after_the_advice() {
    let work = async |leadership: Leadership| {
        let token = leadership.token();
        drop(leadership);
        assert!(token.is_cancelled());
        sleep(100).await;
        Ok(())
    };
    assert_eq!(run_terms(4, work).await.1, EndReason::Resigned);
}

#[tokio::test(start_paused = true)]
async fn drop_as_the_work_returns_gets_no_advice() {
    assert_is_not_told("at once", async |_| Ok(())).await;

    let batch = async |leadership: Leadership| {
        let (token, view) = (leadership.token(), leadership.view());
        tokio::spawn(work_with_view(view.clone()));
        token.run_until_cancelled(view.guard(sleep(2_000))).await;
        Ok(())
    };
    assert_is_not_told("a batch", batch).await;

    let fails = async |leadership: Leadership| {
        let _token = leadership.token();
        Err("no database".into())
    };
    assert_is_not_told("a failure", fails).await;
}

#[tokio::test(start_paused = true)]
async fn resign_and_hand_off_get_no_advice() {
    for way in ["resign", "hand_off"] {
        let work = async |leadership: Leadership| {
            let (token, view) = (leadership.token(), leadership.view());
            match way {
                "resign" => drop(tokio::spawn(leadership.resign())),
                _ => drop(tokio::spawn(leadership.hand_off())),
            }
            token.cancelled().await;
            sleep(10).await;
            work_with_view(view).await
        };
        assert_is_not_told(way, work).await;
    }
}
