//! Copy this when your service needs a callback at the start and the end of leadership: a poller, a cache warmer, a
//! consumer that must run once. This example runs two replicas in one process; yours has one per process.
//!
//! The first replica implements `Service`: a type with state that outlives a term. The second one does the same with
//! closures. Each callback runs once a term, on one task, in order.
//!
//! Work that `on_elected` has started and left running is stopped in `on_demoted`. That callback runs after the token
//! has fired, and the release waits for it. When `on_released` runs, another process may already lead: count and log
//! there.
//!
//! `cargo run --example on_elected` uses the embedded engine. If the leader runs one piece of work,
//! `Elector::run_until_signal` is shorter: see the guide.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use dynamo_elector::{
    Demoted, Elector, Embedded, EndReason, Leadership, LockClient, ReleaseOutcome, Service, TermEnded, Timing,
    WorkResult,
};
use tokio::task::JoinSet;

const ELECTION: &str = "poll-the-partner";

/// Polls a partner that must be polled by one replica only.
struct Poller {
    polled: u64,
    partner: Partner,
}

impl Service for Poller {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        println!("first: leads, term {}", leadership.fencing_token());
        let _visit = self.partner.visit("first", leadership.fencing_token());
        let mut tick = tokio::time::interval(Duration::from_millis(200));
        loop {
            tokio::select! { biased;
                () = leadership.cancelled() => return Ok(()), // finish urgent work before this
                _ = tick.tick() => self.polled += 1,
            }
        }
    }

    async fn on_demoted(&mut self, term: Demoted) {
        println!("first: {} after {:?}, {:?} left to stop", term.reason, term.held_for, term.time_left);
        self.partner.leave("first", term);
    }

    async fn on_released(&mut self, term: TermEnded) {
        println!("first: {}, polled {} times so far", term.outcome.as_str(), self.polled);
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let engine = Embedded::in_memory()?; // on AWS: LockClient::builder(&sdk_client, "locks")
    let client = |owner| LockClient::embedded(&engine, "locks").owner(owner).timing(Timing::fast()).build();
    let (locks, other_locks) = (client("first").await?, client("second").await?);
    let partner = Partner::default();

    let first = Elector::builder(&locks, ELECTION).build()?.start(Poller { polled: 0, partner: partner.clone() })?;
    partner.wait_for_visitor().await;

    // The second replica starts a job and returns. `on_demoted` stops the job.
    let (job, partner_of_second) = (Arc::new(Mutex::new(JoinSet::new())), partner.clone());
    let (running, visited) = (Arc::clone(&job), partner.clone());
    let second = Elector::builder(&other_locks, ELECTION)
        .on_elected(move |leadership| {
            println!("second: leads, term {}", leadership.fencing_token());
            let visit = visited.visit("second", leadership.fencing_token());
            running.lock().unwrap_or_else(PoisonError::into_inner).spawn(async move {
                let _visit = visit;
                leadership.guard(std::future::pending::<()>()).await
            });
            async { Ok(()) }
        })
        .on_demoted(move |term| {
            println!("second: {} after {:?}", term.reason, term.held_for);
            partner_of_second.leave("second", term);
            let mut tasks = std::mem::take(&mut *job.lock().unwrap_or_else(PoisonError::into_inner));
            async move { tasks.shutdown().await } // the job has ended before the release is written
        })
        .on_leader_changed(|leader| async move {
            println!("second: sees {} lead", leader.map_or("no replica".into(), |leader| leader.owner.clone()));
        })
        .start()?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    ensure!(first.elector().status().latest().is_leader(), "a healthy leader stays");

    println!("main: stops the first");
    first.shutdown().await?;
    partner.wait_for_visitor().await;

    println!("main: asks the second to hand off; no other replica is left, so it leads again after a lease");
    ensure!(second.elector().hand_off().await == Some(ReleaseOutcome::Released));
    partner.wait_for_visitor().await;
    second.shutdown().await?;

    partner.check()
}

/// One callback: the replica, the event, the fencing token, and why the term ended.
type Entry = (&'static str, &'static str, u64, Option<EndReason>);

/// The polled service. It notices two visitors at once, and logs all callbacks for the check at the end.
#[derive(Clone, Default)]
struct Partner {
    visitors: Arc<AtomicUsize>,
    log: Arc<Mutex<Vec<Entry>>>,
}

struct Visit(Arc<AtomicUsize>);

impl Drop for Visit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Partner {
    fn visit(&self, replica: &'static str, term: u64) -> Visit {
        let others = self.visitors.fetch_add(1, Ordering::SeqCst);
        let what = if others == 0 { "elected" } else { "elected beside another" };
        self.write((replica, what, term, None));
        Visit(Arc::clone(&self.visitors))
    }

    async fn wait_for_visitor(&self) {
        while self.visitors.load(Ordering::SeqCst) == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        tokio::time::sleep(Duration::from_millis(500)).await; // lets the leader work for a while
    }

    fn leave(&self, replica: &'static str, term: Demoted) {
        self.write((replica, "demoted", term.fencing_token, Some(term.reason)));
    }

    fn write(&self, entry: Entry) {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).push(entry);
    }

    fn check(&self) -> anyhow::Result<()> {
        let log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        // Each replica's callbacks are paired and in order. The order between two replicas is not guaranteed.
        let of = |replica| log.iter().filter(move |entry| entry.0 == replica).map(|entry| (entry.1, entry.2, entry.3));
        let (shut_down, handed_off) = (Some(EndReason::ShutDown), Some(EndReason::HandedOff));
        ensure!(of("first").eq([("elected", 1, None), ("demoted", 1, shut_down)]), "{log:?}");
        let pairs = [("elected", 2, None), ("demoted", 2, handed_off), ("elected", 3, None), ("demoted", 3, shut_down)];
        ensure!(of("second").eq(pairs), "{log:?}");
        println!("three terms, each elected once and demoted once, never two at once");
        Ok(())
    }
}
