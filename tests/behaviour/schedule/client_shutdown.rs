//! A program that stops its schedule by shutting down the whole lock client.

use std::sync::mpsc::channel;
use std::time::UNIX_EPOCH;

use dynamo_elector::Elector;
use dynamo_elector::schedule::{FailureKind, Job, Run, Schedule};

use crate::fixture::scheduler;
use crate::support::{seconds, sleep, within};

#[tokio::test(start_paused = true)]
async fn shutdown_of_the_client_waits_for_alerts_for_one_drain_timeout() {
    for (alert_ms, expected) in [(3_000, Some(FailureKind::Interrupted)), (3_600_000, None)] {
        let locks = scheduler().await;
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let (inbox, alerts) = channel();
        let builder = Schedule::builder(&elector)
            .job(Job::once("bill", UNIX_EPOCH + seconds(1)).at_most_once(), async |run: Run| {
                run.cancelled().await;
                Ok(())
            })
            .on_failure(move |failure| {
                let inbox = inbox.clone();
                async move {
                    sleep(alert_ms).await;
                    inbox.send(failure.kind).unwrap();
                }
            });
        let _service = builder.build().unwrap().start().unwrap();
        sleep(5_000).await;

        let _ = within(8_000, locks.shutdown()).await;

        assert_eq!(alerts.try_recv().ok(), expected);
    }
}
