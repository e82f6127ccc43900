//! Copy this when a service has several scheduled jobs with different needs. Each replica builds the same schedule, and
//! the leader runs it:
//! - a newsletter, which must not be sent twice;
//! - a cache, of which only the latest refresh counts;
//! - a report for each hour, also after an outage;
//! - an index that takes longer than its period;
//! - an export to a service that is down now and then.
//!
//! An operator triggers one job and pauses another one.
//!
//! `cargo run --example cron` uses the embedded engine and takes about 10 seconds. In the end it checks what has run.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use anyhow::ensure;
use dynamo_elector::schedule::{CatchUp, Job, JobStatus, Overlap, RunState, Schedule};
use dynamo_elector::{Elector, Embedded, LockClient};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let engine = Embedded::in_memory()?;
    let locks = LockClient::embedded(&engine, "locks").build().await?;
    let elector = Elector::builder(&locks, "jobs").build()?;
    let failures_left = AtomicU32::new(2);

    let schedule = Schedule::builder(&elector)
        // An e-mail must not be sent twice. If a run is interrupted, nobody knows whether it was sent.
        .job(Job::cron("newsletter", "0 9 * * MON-FRI").time_zone("Europe/Berlin").at_most_once(), async |run| {
            println!("{} sends the newsletter", run.id());
            Ok(())
        })
        // A cache can be refreshed twice. Only the latest refresh counts, so a late one replaces those before.
        .job(Job::every("refresh", SECOND).at_least_once(), async |run| {
            println!("{} refreshes the cache", run.id());
            Ok(())
        })
        // Each hour has its report, also after an outage of up to a day. Without the queue, an hour would be missed if
        // a triggered or late run is in progress when that hour begins.
        .job(
            Job::cron("hourly-report", "0 * * * *")
                .at_least_once()
                .catch_up(CatchUp::All { within: SECOND * 86_400, at_most: 24 })
                .overlap(Overlap::Queue)
                .timeout(SECOND * 600),
            async |run| {
                println!("{} writes the report", run.id());
                Ok(())
            },
        )
        // Indexing takes longer than its period, so the newer run replaces the older one. `cancelled` stops the run at
        // a deploy too, and the next leader repeats it. A run that should finish in the drain watches `dismissed`.
        .job(Job::every("index", SECOND * 2).at_least_once().overlap(Overlap::Cancel), async |run| {
            run.cancelled().await;
            Ok(())
        })
        // The other side is down now and then.
        .job(Job::every("export", SECOND * 3).at_least_once().retry(5, SECOND / 4), move |run| {
            let is_down = failures_left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
            async move {
                println!("{}, attempt {}: {}", run.id(), run.attempt(), if is_down { "failed" } else { "exported" });
                if is_down { Err("the other side is down".into()) } else { Ok(()) }
            }
        })
        .on_failure(async |failure| println!("alerting: {failure}"))
        .control_poll(SECOND)
        .build()?;

    let service = schedule.start()?;
    elector.wait_for_leadership().await?;
    // What an operator does, in any process.
    let admin = schedule.admin();
    tokio::time::sleep(SECOND).await;
    let id = admin.trigger("newsletter").await?;
    println!("an operator triggers {id}");
    tokio::time::sleep(SECOND * 7).await;
    admin.pause("refresh", "ops", "the cache is moved").await?;
    tokio::time::sleep(SECOND * 2).await;
    let jobs = admin.jobs().await?;
    service.shutdown().await?;

    println!();
    for job in &jobs {
        println!("{:<14} {:>2} runs, {} missed; {}", job.name, job.runs, job.missed, job.timetable);
    }
    check(&jobs)
}

fn check(jobs: &[JobStatus]) -> anyhow::Result<()> {
    let [export, hourly, index, newsletter, refresh] = jobs else { anyhow::bail!("there are five jobs: {jobs:?}") };
    ensure!(hourly.next.is_some() && hourly.failures == 0, "{hourly:?}");
    ensure!(newsletter.runs >= 1, "the operator's run: {newsletter:?}");
    ensure!(refresh.runs >= 5 && refresh.paused.is_some(), "{refresh:?}");
    ensure!(index.past.iter().all(|run| run.state == RunState::Cancelled) && index.runs >= 2, "{index:?}");
    ensure!(export.past[0].state == RunState::Succeeded && export.past[0].attempts == 3, "{export:?}");
    println!("all checks passed");
    Ok(())
}
