//! A contended lock: how many turns each worker gets, how long it waits, and how many requests its polling costs (rule
//! R13). A *turn* is one acquisition of the lock. Times that are plain numbers are in milliseconds.
//!
//! `CONTENTION=full` runs the tests with more workers, turns and keys, which takes minutes.

use std::future::IntoFuture;
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{FencingTokens, LockClientBuilder, Timing};
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::checks::{assert_in_range, case};
use crate::fixture::{lock_user, table};
use crate::support::{millis, put, record, sleep, slow, text, within};
use crate::workers::{clients, loops, requests, turn};

const ROUND_TRIP: u64 = 20;

fn is_full_size() -> bool {
    std::env::var("CONTENTION").is_ok_and(|size| size == "full")
}

/// Workers that take one lock in a loop, spread evenly over the clients.
#[derive(Debug)]
struct Crowd {
    clients: u64,
    workers: u32,
    /// How many turns each worker gets if the lock is shared evenly.
    even_share: u32,
}

const USUAL_CROWDS: [Crowd; 4] = [
    Crowd { clients: 1, workers: 8, even_share: 10 },
    Crowd { clients: 2, workers: 8, even_share: 20 },
    Crowd { clients: 8, workers: 8, even_share: 40 },
    Crowd { clients: 3, workers: 80, even_share: 4 },
];

const FULL_CROWDS: [Crowd; 4] = [
    Crowd { clients: 1, workers: 80, even_share: 100 },
    Crowd { clients: 8, workers: 8, even_share: 100 },
    Crowd { clients: 8, workers: 80, even_share: 100 },
    Crowd { clients: 80, workers: 80, even_share: 100 },
];

#[tokio::test(start_paused = true)]
async fn looping_workers_get_a_third_of_an_even_share() {
    const HOLD: u64 = 50;

    for crowd in if is_full_size() { FULL_CROWDS } else { USUAL_CROWDS } {
        let _case = case!(crowd);
        let clients = clients(crowd.clients, ROUND_TRIP).await;

        let (turns, took) = loops(&clients, crowd.workers as usize, HOLD, crowd.workers * crowd.even_share).await;

        let fewest = *turns.iter().min().unwrap();
        let most = *turns.iter().max().unwrap();
        let total: u32 = turns.iter().sum();
        let (reads, writes) = requests(&clients);
        println!("{crowd:?}: {fewest} to {most} of {total} turns in {took:?}, {reads} reads, {writes} writes");
        assert_in_range("the fewest turns of a worker", fewest, crowd.even_share.div_ceil(3)..);
        // Acquiring, holding and releasing the lock takes at least 90 ms: `HOLD` plus two round trips.
        assert_in_range("the time for all turns", took, ..=millis(120) * total);
    }
}

#[tokio::test(start_paused = true)]
async fn loop_without_rivals_loses_little_time() {
    const WORKERS: usize = 1;

    for (hold, turns) in [(0, 100), (50, 100), (3_000, 100), (3_500, 50), (5_000, 50), (10_000, 25), (120_000, 5)] {
        let _case = case!(hold);
        let clients = clients(1, ROUND_TRIP).await;

        let (_, took) = loops(&clients, WORKERS, hold, turns).await;

        let shortest_turn = millis(hold + 2 * ROUND_TRIP);
        let slowdown = took.div_duration_f64(shortest_turn * turns);
        let (reads, writes) = requests(&clients);
        println!("holds of {hold} ms: {slowdown:.3} times as long, {reads} reads, {writes} writes");
        assert_in_range("the slowdown", slowdown, ..=1.12);
    }
}

#[tokio::test(start_paused = true)]
async fn one_long_hold_does_not_delay_the_next_caller() {
    for hold in [10_000, 600_000] {
        let _case = case!(hold);
        let clients = clients(1, ROUND_TRIP).await;

        turn(&clients[0], hold).await;
        let next = within(ROUND_TRIP + 1, clients[0].acquire("job")).await;

        next.unwrap().release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn one_long_hold_does_not_delay_a_queued_caller() {
    let clients = clients(1, ROUND_TRIP).await;
    let lock = clients[0].acquire("job").await.unwrap();
    let queued = tokio::spawn(clients[0].acquire("job").into_future());
    sleep(30_000).await;

    drop(lock);
    let next = within(2 * ROUND_TRIP + 1, queued).await;

    next.unwrap().unwrap().release().await.unwrap();
}

/// How a [`WaitBesideLoop`] differs from one looping worker and one waiter with default settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variant {
    Defaults,
    /// The looping client passes the lock from one worker to the other.
    TwoWorkers,
    DeletedRecords,
    EconomyTiming,
    /// The waiter reads once per second, as Amazon's Java client does.
    SlowPoller,
}

impl Variant {
    fn configure(self, settings: LockClientBuilder) -> LockClientBuilder {
        match self {
            Self::DeletedRecords => settings.fencing_tokens(FencingTokens::Disabled).delete_on_release(true),
            Self::EconomyTiming => settings.timing(Timing::economy()),
            Self::Defaults | Self::TwoWorkers | Self::SlowPoller => settings,
        }
    }
}

/// One client works on batches in a loop, and takes the lock for each batch. Another client wants the lock once.
#[derive(Debug)]
struct WaitBesideLoop {
    batch: u64,
    /// The waiter arrives just after this batch has begun. The first batch has the number 1.
    arrives_in_batch: u32,
    variant: Variant,
}

impl WaitBesideLoop {
    /// Returns for how many batches the waiter has waited, including the batch in which it arrived.
    async fn batches_waited(&self) -> u32 {
        let engine = table().await;
        let looping = lock_user().on(&engine).seed(1).with(|settings| self.variant.configure(settings)).await;
        let waiter = lock_user().on(&engine).seed(2).with(|settings| self.variant.configure(settings)).await;
        for client in [&looping, &waiter] {
            client.faults.set(|_| slow(ROUND_TRIP / 2, ROUND_TRIP / 2));
        }

        let mut acquire = waiter.acquire("job");
        if self.variant == Variant::SlowPoller {
            acquire = acquire.refresh_every(millis(1_000));
        }

        let batches_begun = watch::Sender::new(0);
        let work = async |_worker| loop {
            let lock = looping.acquire("job").await.unwrap();
            batches_begun.send_modify(|count| *count += 1);
            sleep(self.batch).await;
            lock.release().await.unwrap();
        };
        let wait = async {
            batches_begun.subscribe().wait_for(|count| *count == self.arrives_in_batch).await.unwrap();
            within(20 * self.batch, acquire).await.unwrap()
        };
        let workers = if self.variant == Variant::TwoWorkers { 2 } else { 1 };
        let lock = tokio::select! { biased;
            lock = wait => lock,
            _ = join_all((0..workers).map(work)) => unreachable!("the loops have no end"),
        };

        let last_batch = *batches_begun.borrow();
        lock.release().await.unwrap();
        last_batch - self.arrives_in_batch + 1
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_beside_a_loop_waits_for_two_batches_of_any_length() {
    for batch_seconds in [10, 11, 15, 20, 30, 45, 60, 120, 300, 600] {
        for arrives_in_batch in [1, 2] {
            let wait = WaitBesideLoop { batch: batch_seconds * 1_000, arrives_in_batch, variant: Variant::Defaults };
            let _case = case!(wait);

            assert_in_range("the batches that the waiter has waited for", wait.batches_waited().await, ..=2);
        }
    }
}

/// At every sixth acquisition, a loop also pauses briefly for distant clients. Twelve batches include two such pauses.
#[tokio::test(start_paused = true)]
async fn waiter_beside_a_loop_waits_for_two_batches_whenever_it_arrives() {
    for arrives_in_batch in 1..=12 {
        // Each batch is a little longer, so that it ends at another phase of the waiter's reads.
        let batch = 10_000 + 83 * u64::from(arrives_in_batch);
        let wait = WaitBesideLoop { batch, arrives_in_batch, variant: Variant::Defaults };
        let _case = case!(wait);

        assert_in_range("the batches that the waiter has waited for", wait.batches_waited().await, ..=2);
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_beside_a_loop_waits_for_two_batches_with_other_settings() {
    use Variant::{DeletedRecords, EconomyTiming, SlowPoller, TwoWorkers};

    for variant in [TwoWorkers, DeletedRecords, EconomyTiming, SlowPoller] {
        for arrives_in_batch in 1..=8 {
            let batch = 10_000 + 67 * u64::from(arrives_in_batch);
            let wait = WaitBesideLoop { batch, arrives_in_batch, variant };
            let _case = case!(wait);

            assert_in_range("the batches that the waiter has waited for", wait.batches_waited().await, ..=2);
        }
    }
}

/// A visitor wants the lock now and then, while two workers of another client take the lock in a loop.
#[derive(Debug)]
struct Visits {
    count: u64,
    /// For how long a looping worker holds the lock in each turn.
    hold: u64,
    /// If set, the visitor polls the lock at this interval. Otherwise its client decides when to poll.
    read_period: Option<Duration>,
}

impl Visits {
    /// Returns how long the visitor has waited for the lock at each visit.
    async fn waits(&self) -> Vec<Duration> {
        const LOOPING_WORKERS: usize = 2;
        let clients = clients(2, ROUND_TRIP).await;
        let looping_client = &clients[..1];
        let visitor = &clients[1];

        let mut waits = Vec::new();
        let visits = async {
            for visit in 0..self.count {
                // The pause grows, so that each visit begins at a different point in the workers' loop.
                sleep(2 * self.hold + 700 + 137 * visit).await;

                let start = Instant::now();
                let mut acquire = visitor.acquire("job");
                if let Some(period) = self.read_period {
                    acquire = acquire.refresh_every(period);
                }
                let lock = within(60_000 + 6 * self.hold, acquire).await.unwrap();
                waits.push(start.elapsed());
                lock.release().await.unwrap();
            }
        };
        tokio::select! { biased;
            () = visits => {}
            _ = loops(looping_client, LOOPING_WORKERS, self.hold, u32::MAX) => {}
        }

        println!("{self:?}: {waits:?}");
        waits
    }
}

#[tokio::test(start_paused = true)]
async fn looping_client_leaves_another_one_a_turn() {
    for visits in [
        Visits { count: 6, hold: 50, read_period: None },
        Visits { count: 2, hold: 2_000, read_period: None },
        Visits { count: 1, hold: 45_000, read_period: None },
    ] {
        let _case = case!(visits);

        let longest_wait = visits.waits().await.into_iter().max().unwrap();

        assert_in_range("the visitor's longest wait", longest_wait, ..=millis(2_200 + 6 * visits.hold));
    }
}

/// The slow poller behaves like Amazon's Java client, which reads once per second and claims a lock that it finds free.
#[tokio::test(start_paused = true)]
async fn looping_client_does_not_starve_a_slow_poller() {
    let count = if is_full_size() { 40 } else { 8 };
    let visits = Visits { count, hold: 200, read_period: Some(millis(1_000)) };

    let total_wait: Duration = visits.waits().await.iter().sum();

    assert_in_range("the sum of the visitor's waits", total_wait, ..=millis(15_000 * count));
}

/// For comparison, a client that reads once per second notices a release after 500 ms on average.
#[tokio::test(start_paused = true)]
async fn release_is_noticed_soon_after_short_and_long_holds() {
    const HANDOFFS: u32 = 64;
    struct Case {
        longest_hold: u64,
        max_mean_handoff: u64,
    }

    for Case { longest_hold, max_mean_handoff } in [
        Case { longest_hold: 2_000, max_mean_handoff: 170 },
        Case { longest_hold: 30_000, max_mean_handoff: 450 },
        Case { longest_hold: 65_000, max_mean_handoff: 500 },
        Case { longest_hold: 100_000, max_mean_handoff: 450 },
    ] {
        let _case = case!(longest_hold);
        let clients = clients(2, ROUND_TRIP).await;

        let mut total = Duration::ZERO;
        for step in 0..u64::from(HANDOFFS) {
            let lock = clients[0].acquire("job").await.unwrap();
            let waiter = tokio::spawn(clients[1].acquire("job").into_future());
            // Each hold is a little shorter, so that it ends at another phase of the waiter's reads.
            sleep(longest_hold - longest_hold / 149 * step).await;

            let released_at = Instant::now();
            drop(lock);
            let lock = waiter.await.unwrap().unwrap();
            total += released_at.elapsed();
            lock.release().await.unwrap();
        }

        let mean = total / HANDOFFS;
        println!("holds of nearly {longest_hold} ms: a handoff takes {mean:?}");
        assert_in_range("the mean time of a handoff", mean, ..=millis(max_mean_handoff));
    }
}

/// While it waits for a lock, Amazon's Java client sends a strongly consistent read once per second. Over 100 heartbeat
/// intervals, that costs as much as 480 of this library's eventually consistent reads.
#[tokio::test(start_paused = true)]
async fn waiter_of_a_long_hold_pays_less_than_the_java_client() {
    let clients = clients(2, ROUND_TRIP).await;
    let waiters_reads = || {
        let (reads, _) = requests(&clients[1..]);
        reads
    };

    let wait = async {
        sleep(100).await;
        let _waiter = tokio::spawn(clients[1].acquire("job").into_future());
        sleep(60_000).await;
        let early_reads = waiters_reads();
        sleep(250_000).await;
        (early_reads, waiters_reads() - early_reads)
    };
    let (_, (early_reads, later_reads)) = tokio::join!(turn(&clients[0], 311_000), wait);

    println!("{early_reads} reads in the first minute, then {later_reads} in 100 heartbeats");
    assert_in_range("the reads in the first minute", early_reads, ..=150);
    assert_in_range("the reads in the next 100 heartbeats", later_reads, 250..=420);
}

/// A waiter polls more often at the start of its wait. All waiters of a client share one budget for these extra reads.
#[tokio::test(start_paused = true)]
async fn many_waiting_keys_share_the_early_reads() {
    let clients = clients(1, ROUND_TRIP).await;
    let count = if is_full_size() { 10_000 } else { 300 };
    let keys = || (0..count).map(|number| format!("job-{number}"));
    for key in keys() {
        let mut held_by_third_party = record("v1", "60s");
        held_by_third_party[0] = ("key", text(&key));
        put(&clients[0].engine, &held_by_third_party).await;
    }

    join_all(keys().map(|key| clients[0].acquire(key).wait_up_to(millis(3_000)).into_future())).await;

    let (reads, writes) = requests(&clients);
    println!("{count} keys: {reads} reads in 3 s");
    assert_in_range("the reads in three seconds", reads, 2 * count..=3 * (count + 500));
    assert_eq!(writes, 0);
}

/// A waiter learns from the fencing token that the lock has changed hands. `delete_on_release` deletes the fencing
/// token with the record, but no worker may starve even then.
#[tokio::test(start_paused = true)]
async fn clients_take_turns_despite_deleted_records_and_faults() {
    const WORKERS: usize = 6;
    const HOLD: u64 = 50;
    const TURNS: u32 = 180;

    for deletes in [true, false] {
        let _case = case!(deletes);
        let engine = table().await;
        let mut clients = Vec::new();
        for seed in 1..=3 {
            let client = lock_user().on(&engine).seed(seed).with(|settings| settings.delete_on_release(deletes)).await;
            let mut rng = fastrand::Rng::with_seed(seed);
            client.faults.set(move |_| match rng.u8(0..100) {
                0 => Fault::LoseRequest,
                1 => Fault::LoseResponse,
                2..10 => Fault::StaleRead,
                _ => slow(rng.u64(1..20), rng.u64(1..20)),
            });
            clients.push(client);
        }

        let (turns, took) = loops(&clients, WORKERS, HOLD, TURNS).await;

        println!("deletes: {deletes}: {turns:?} in {took:?}");
        assert_in_range("the fewest turns of a worker", *turns.iter().min().unwrap(), 10..);
    }
}
