//! The mail job of `docs/scheduling.md`, with each event at several points of a run.

use std::sync::mpsc::{Receiver, Sender, channel};

use dynamo_elector::schedule::{Job, Run, RunState, Schedule, ScheduleAdmin};
use dynamo_elector::testing::{Fault, ScriptedElection};
use dynamo_elector::{Elector, Error, LockClient, ServiceHandle};
use futures::FutureExt;
use tokio::time::{Duration, Instant, sleep, sleep_until, timeout};

use super::assert_copied_from;
use crate::fixture::scheduler;
use crate::support::{Lines, cut, millis};

const SECOND: Duration = Duration::from_secs(1);
/// The default period at which a leader reads the requests of operators, counted from its election.
const CONTROL_POLL: Duration = Duration::from_secs(10);

async fn send_mails(run: Run, outbox: Sender<u64>) -> anyhow::Result<()> {
    for _customer in 0..10 {
        while run.leadership().remaining() <= 3 * SECOND {
            anyhow::ensure!(run.leadership().is_valid(), "the lease is lost");
            sleep(SECOND / 10).await; // a short outage may still end in time
        }
        anyhow::ensure!(run.dismissed().now_or_never().is_none(), "the run is cancelled");
        timeout(3 * SECOND, sleep(SECOND)).await?; // `sleep` and `outbox` stand for your mail client
        outbox.send(run.fencing_token())?;
    }
    Ok(())
}

fn start(locks: &LockClient, outbox: Sender<u64>) -> Result<ServiceHandle, Error> {
    let elector = Elector::builder(locks, "mailer").drain_timeout(20 * SECOND).build()?;
    let job = Job::every("mails", 60 * SECOND).at_most_once().timeout(20 * SECOND);
    Schedule::builder(&elector)
        .job(job, move |run| {
            let outbox = outbox.clone(); // one clone of your state per run
            async move { Ok(send_mails(run, outbox).await?) }
        })
        .on_failure(async |failure| println!("alerting: {failure}"))
        .build()?
        .start()
}

#[test]
fn copies_are_those_of_the_recipe() {
    for start in ["async fn send_mails", "fn start"] {
        assert_copied_from(include_str!("../../../docs/scheduling.md"), include_str!("mail_job.rs"), start);
    }
}

fn times_in_a_run() -> impl Iterator<Item = Duration> {
    (250..10_000).step_by(1_000).map(millis)
}

/// Starts a leader, and returns when its first run has lasted for `time`.
async fn running_for(time: Duration) -> (ScriptedElection, ServiceHandle, Receiver<u64>) {
    elected_and_running_for(5 * SECOND, time).await
}

/// Like [`running_for`], with a leader that is elected `time_before_run` before its first run is due.
async fn elected_and_running_for(
    time_before_run: Duration,
    time: Duration,
) -> (ScriptedElection, ServiceHandle, Receiver<u64>) {
    let first_run = Instant::now() + 60 * SECOND;
    let election = ScriptedElection::new("mailer").await.unwrap();
    sleep_until(first_run - time_before_run).await;

    let (outbox, sent) = channel();
    let service = start(election.locks(), outbox).unwrap();
    election.elect().await.unwrap();
    sleep_until(first_run + time).await;
    (election, service, sent)
}

async fn last_state(locks: &LockClient) -> RunState {
    let jobs = ScheduleAdmin::new(locks, "mailer").unwrap().jobs().await.unwrap();
    jobs[0].past[0].state
}

#[tokio::test(start_paused = true)]
async fn sends_ten_of_ten_through_a_deploy() {
    for time in times_in_a_run() {
        let (election, service, sent) = running_for(time).await;

        service.shutdown().await.unwrap();

        assert_eq!(sent.try_iter().count(), 10, "deploy after {time:?}");
        assert_eq!(last_state(election.locks()).await, RunState::Succeeded, "deploy after {time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn sends_only_the_mail_in_flight_after_it_has_seen_a_cancellation_also_in_a_deploy() {
    for is_deploy in [false, true] {
        for seen_after in times_in_a_run().step_by(4) {
            let case = format!("cancellation seen after {seen_after:?}, deploy: {is_deploy}");
            let time_before_run = CONTROL_POLL.saturating_sub(seen_after);
            let (election, service, sent) = elected_and_running_for(time_before_run, millis(100)).await;
            let admin = ScheduleAdmin::new(election.locks(), "mailer").unwrap();

            let cancellation = admin.cancel("mails").await.unwrap();
            if is_deploy {
                service.shutdown().await.unwrap();
            }
            let run = admin.wait_for_run(&cancellation.runs[0]).await.unwrap();

            let mails_begun = seen_after.as_secs() + 1;
            assert_eq!(sent.try_iter().count() as u64, mails_begun, "{case}");
            assert_eq!(run.state, RunState::Cancelled, "{case}");
            election.locks().shutdown().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sends_ten_of_ten_through_an_outage_that_the_lease_survives() {
    for time in times_in_a_run().take(5) {
        let locks = scheduler().await;
        sleep(55 * SECOND).await;
        let (outbox, sent) = channel();
        let service = start(&locks, outbox).unwrap();
        sleep(5 * SECOND + time).await;

        cut(&locks.faults);
        sleep(5 * SECOND).await;
        locks.faults.set(|_| Fault::Deliver);
        sleep(10 * SECOND).await;

        assert_eq!(sent.try_iter().count(), 10, "outage after {time:?}");
        assert_eq!(last_state(&locks).await, RunState::Succeeded, "outage after {time:?}");
        service.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn sends_none_after_its_lease_is_lost_also_in_a_deploy() {
    for is_deploy in [false, true] {
        let mut fewest_sent = 10;
        for time in times_in_a_run() {
            let (election, service, sent) = running_for(time).await;
            let rest_of_lease = service.elector().leadership().unwrap().remaining();

            election.hang();
            if is_deploy {
                tokio::spawn(service.shutdown());
            }
            sleep(rest_of_lease).await;
            fewest_sent = fewest_sent.min(sent.try_iter().count());
            sleep(10 * SECOND).await;

            assert_eq!(sent.try_iter().count(), 0, "partition after {time:?}, deploy: {is_deploy}");
            election.locks().shutdown().await;
        }
        assert!(fewest_sent < 10, "no partition has cut a run short");
    }
}

#[tokio::test(start_paused = true)]
async fn sends_only_the_mail_in_flight_after_it_has_seen_a_takeover() {
    let (election, _service, sent) = running_for(millis(250)).await;

    election.depose().await.unwrap();
    let sent_before = sent.try_iter().count();
    sleep(20 * SECOND).await;

    let sent_after = sent.try_iter().count();
    assert!(sent_before < 5 && sent_after <= 1, "{sent_before} mails before, {sent_after} after");
}

#[tokio::test(start_paused = true)]
async fn error_of_the_mail_client_is_logged() {
    let (log, _recording) = Lines::record();
    let (_election, _service, sent) = running_for(3 * SECOND).await;

    drop(sent);
    sleep(2 * SECOND).await;

    assert!(log.text().contains("sending on a closed channel"), "{}", log.text());
}
