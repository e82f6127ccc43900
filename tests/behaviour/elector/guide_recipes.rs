//! Uses of the guide's recipes that their doctests don't cover. Each test checks that the guide has the form that it uses.

use dynamo_elector::testing::ScriptedElection;
use dynamo_elector::{Elector, Error, ErrorKind};

use crate::fixture::candidate;
use crate::support::{kind, sleep};

const GUIDE: &str = include_str!("../../../docs/guide.md");

async fn poll(polls: &mut u64) -> anyhow::Result<()> {
    sleep(1_000).await;
    *polls += 1;
    Ok(())
}

async fn poll_while_leading(elector: &Elector, mut polls: u64) -> Result<(), Error> {
    elector
        .run_until_signal(async move |leadership| {
            loop {
                leadership.guard(poll(&mut polls)).await??;
            }
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn work_with_its_own_state_can_be_spawned() {
    assert!(GUIDE.contains("run_until_signal(async move |leadership| loop {"));
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();

    // It only has to compile. A poll would install signal handlers for the whole test suite.
    tokio::spawn(async move { poll_while_leading(&elector, 0).await }).abort();
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_work_fails_a_scripted_test() {
    assert!(GUIDE.contains("election.elector().stop_after_failure(true).build()"));
    let election = ScriptedElection::new("e").await.unwrap();
    let elector = election.elector().stop_after_failure(true).build().unwrap();

    let result = elector.run_until(election.elect(), async |_| panic!("injected")).await;
    assert_eq!(kind(result), ErrorKind::WorkFailed);
}
