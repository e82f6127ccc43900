//! Measures `is_valid()` against a bare clock read, and what this crate adds to the SDK's time for a heartbeat and a
//! read. The store responds immediately. Run the benchmark with `just bench-core` on a quiet machine. The benchmark
//! fails if one of the three calls is too slow, or if `is_valid()` does not scale with threads.

#![allow(clippy::unwrap_used, reason = "a benchmark that cannot continue fails")]

#[allow(dead_code, reason = "the benchmarks share this module, and each uses a part")]
mod stub;

use std::process::ExitCode;
use std::sync::Barrier;
use std::time::Instant;

use divan::{Bencher, black_box};
use rustix::time::{ClockId, clock_gettime};
use stub::{OneThread, held_lock};

#[divan::bench]
fn clock_read() -> rustix::time::Timespec {
    clock_gettime(ClockId::Boottime)
}

#[divan::bench(threads = [1, 2])]
fn is_valid(bencher: Bencher) {
    let (_runtime, lock) = held_lock();
    bencher.bench(|| lock.is_valid());
}

/// A heartbeat that travels from the lock's handle to the client's background thread, through the SDK, and back.
#[divan::bench]
fn heartbeat_of_another_thread(bencher: Bencher) {
    let (runtime, lock) = held_lock();
    bencher.bench_local(|| runtime.block_on(async { lock.heartbeat().await.unwrap() }));
}

/// A heartbeat whose caller shares one thread with the task that renews the lease.
#[divan::bench]
fn heartbeat(bencher: Bencher) {
    let clients = OneThread::new();
    bencher.bench_local(|| clients.renew());
}

#[divan::bench]
fn heartbeat_by_the_sdk_alone(bencher: Bencher) {
    let clients = OneThread::new();
    bencher.bench_local(|| clients.renew_by_sdk());
}

/// Reads and decodes a record.
#[divan::bench]
fn read(bencher: Bencher) {
    let clients = OneThread::new();
    bencher.bench_local(|| clients.read());
}

#[divan::bench]
fn read_by_the_sdk_alone(bencher: Bencher) {
    let clients = OneThread::new();
    bencher.bench_local(|| clients.read_by_sdk());
}

/// The mean time of one call of `work`, in seconds.
#[allow(clippy::disallowed_methods, reason = "a stopwatch")]
fn seconds_per_call(calls: u32, work: impl Fn()) -> f64 {
    let start = Instant::now();
    for _ in 0..calls {
        work();
    }
    start.elapsed().as_secs_f64() / f64::from(calls)
}

/// Repeats the measurements in turn, and returns the shortest time of each, because a disturbance only adds time.
fn shortest_times<const N: usize>(measurements: [&dyn Fn() -> f64; N]) -> [f64; N] {
    const ROUNDS: usize = 50;

    let mut shortest = [f64::INFINITY; N];
    for _ in 0..ROUNDS {
        for (shortest, measure) in shortest.iter_mut().zip(measurements) {
            *shortest = shortest.min(measure());
        }
    }
    shortest
}

/// Starts a measurement on two threads at the same moment, and returns the time of the slower thread. Threads that ran
/// one after the other would hide contention.
fn on_two_threads(measure: impl Fn() -> f64 + Sync) -> f64 {
    let barrier = Barrier::new(2);
    let measure_together = || {
        barrier.wait();
        measure()
    };

    std::thread::scope(|scope| {
        let other_thread = scope.spawn(measure_together);
        let own_time = measure_together();
        own_time.max(other_thread.join().unwrap())
    })
}

/// Prints the cost of `is_valid()`, and returns whether the cost is within its limits.
fn validity_is_cheap() -> bool {
    const CALLS: u32 = 200_000;
    /// The longest allowed time of `is_valid()`, as a multiple of the time of a clock read.
    const MAX_RATIO: f64 = 1.5;
    /// The lowest allowed throughput of two threads, as a multiple of the throughput of one thread.
    const MIN_SCALING: f64 = 1.8;

    let (_runtime, lock) = held_lock();
    let time_clock = || seconds_per_call(CALLS, || _ = black_box(clock_gettime(ClockId::Boottime)));
    let time_is_valid = || seconds_per_call(CALLS, || _ = black_box(lock.is_valid()));
    let time_two_threads = || on_two_threads(time_is_valid);

    let [clock, one_thread, two_threads] = shortest_times([&time_clock, &time_is_valid, &time_two_threads]);

    let ratio = one_thread / clock;
    let scaling = 2.0 * one_thread / two_threads;
    println!(
        "is_valid {:.1} ns, a clock read {:.1} ns: {ratio:.2} ({MAX_RATIO} at most); \
         two threads make {scaling:.2} times as many calls as one ({MIN_SCALING} at least)",
        one_thread * 1e9,
        clock * 1e9
    );
    ratio <= MAX_RATIO && scaling >= MIN_SCALING
}

/// Prints the time that this crate adds to the SDK's, and returns whether the addition is within its limit. The crate
/// sends a command to its background task, runs the lease protocol, builds the request, interprets the response and
/// extends the lease's deadline. For a read, the crate also decodes the record.
fn overhead_is_small() -> bool {
    const CALLS: u32 = 2_000;

    let clients = OneThread::new();
    let [renew, renew_by_sdk, read, read_by_sdk] = shortest_times([
        &|| seconds_per_call(CALLS, || clients.renew()),
        &|| seconds_per_call(CALLS, || clients.renew_by_sdk()),
        &|| seconds_per_call(CALLS, || clients.read()),
        &|| seconds_per_call(CALLS, || clients.read_by_sdk()),
    ]);

    let heartbeat_is_cheap = report_overhead("a heartbeat", renew, renew_by_sdk);
    let read_is_cheap = report_overhead("a read", read, read_by_sdk);
    heartbeat_is_cheap && read_is_cheap
}

/// Prints the time of an operation with this crate and with the SDK alone. Returns whether the ratio is acceptable.
fn report_overhead(operation: &str, crate_seconds: f64, sdk_seconds: f64) -> bool {
    /// The limit is a ratio, because absolute times differ between hosts. For an unknown reason, the crate's overhead
    /// is much larger in time than in the instructions that `counts.rs` counts.
    const MAX_RATIO: f64 = 1.6;

    let ratio = crate_seconds / sdk_seconds;
    println!(
        "{operation} {:.1} µs, the same by the SDK alone {:.1} µs: {ratio:.2} times as long ({MAX_RATIO} at most)",
        crate_seconds * 1e6,
        sdk_seconds * 1e6
    );
    ratio <= MAX_RATIO
}

fn main() -> ExitCode {
    divan::main();

    // The second check runs and prints its figures even if the first check fails.
    let validity_passes = validity_is_cheap();
    let overhead_passes = overhead_is_small();
    if validity_passes && overhead_passes { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
