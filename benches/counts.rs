//! Counts the instructions of `is_valid()`, of a heartbeat and a read, and of the same requests by the SDK alone.
//! Valgrind counts them, so the load of the host does not matter. Run the benchmark with `just counts`.
//!
//! Other versions of the SDK or the compiler generate other code, so each limit has some headroom.

#![allow(missing_docs, reason = "the macros generate functions without documentation")]
#![allow(clippy::unwrap_used, reason = "a benchmark that cannot continue fails")]

#[allow(dead_code, reason = "the benchmarks share this module, and each uses a part")]
mod stub;

use std::hint::black_box;
use std::time::Duration;

use dynamo_elector::Lock;
use gungraun::{Callgrind, EventKind, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group, main};
use stub::{OneThread, held_lock};
use tokio::runtime::Runtime;

/// How often each benchmark makes its call: so often that work done only once is negligible. `.ci/counts` reads the
/// next line.
const CALLS: u32 = 100;

/// Counts the instructions, and fails the benchmark if one call takes more than `instructions_per_call`.
fn at_most(instructions_per_call: u64) -> LibraryBenchmarkConfig {
    let mut callgrind = Callgrind::with_args(["--cache-sim=no"]);
    callgrind.hard_limits([(EventKind::Ir, instructions_per_call * u64::from(CALLS))]);
    LibraryBenchmarkConfig::default().tool(callgrind).clone()
}

/// Counts the instructions without a limit. `.ci/ours.py` limits what this crate adds to the SDK's instructions.
fn counted() -> LibraryBenchmarkConfig {
    // The work of glibc's allocator depends on the order of earlier calls, which hash maps make random. A count would
    // vary by up to 2,000 instructions. With this setting, the allocator takes each small block from a list for its
    // size.
    let allocator = "glibc.malloc.tcache_count=65535";
    let callgrind = Callgrind::with_args(["--cache-sim=no"]);
    LibraryBenchmarkConfig::default().env("GLIBC_TUNABLES", allocator).tool(callgrind).clone()
}

/// Makes the call `CALLS` times. Returns the clients, so that the instructions of their drop are not counted.
fn repeat(clients: OneThread, call: impl Fn(&OneThread)) -> OneThread {
    for _ in 0..CALLS {
        call(&clients);
    }
    clients
}

/// Clients that have made each call once, which fills their caches.
fn warm() -> OneThread {
    let clients = OneThread::new();
    clients.renew();
    clients.renew_by_sdk();
    clients.read();
    clients.read_by_sdk();
    clients
}

#[library_benchmark(config = counted())]
#[bench::warm(warm())]
fn heartbeats(clients: OneThread) -> OneThread {
    repeat(clients, OneThread::renew)
}

#[library_benchmark(config = counted())]
#[bench::warm(warm())]
fn heartbeats_by_the_sdk_alone(clients: OneThread) -> OneThread {
    repeat(clients, OneThread::renew_by_sdk)
}

#[library_benchmark(config = counted())]
#[bench::warm(warm())]
fn reads(clients: OneThread) -> OneThread {
    repeat(clients, OneThread::read)
}

#[library_benchmark(config = counted())]
#[bench::warm(warm())]
fn reads_by_the_sdk_alone(clients: OneThread) -> OneThread {
    repeat(clients, OneThread::read_by_sdk)
}

/// A held lock on which `is_valid()` and `ensure()` have each succeeded once.
fn held_and_checked() -> (Runtime, Lock) {
    let (runtime, lock) = held_lock();
    assert!(lock.is_valid(), "the lease has ended: {:?}", lock.end_reason());
    lock.ensure(Duration::from_secs(1)).unwrap();
    (runtime, lock)
}

// The count includes the clock read. That read is a system call under Valgrind, and takes a few more instructions
// outside Valgrind.
#[library_benchmark(config = at_most(90))]
#[bench::held(held_and_checked())]
fn is_valid((runtime, lock): (Runtime, Lock)) -> (Runtime, Lock) {
    for _ in 0..CALLS {
        assert!(black_box(&lock).is_valid());
    }
    (runtime, lock)
}

#[library_benchmark(config = at_most(145))]
#[bench::held(held_and_checked())]
fn ensure((runtime, lock): (Runtime, Lock)) -> (Runtime, Lock) {
    for _ in 0..CALLS {
        assert!(black_box(&lock).ensure(Duration::from_secs(1)).is_ok());
    }
    (runtime, lock)
}

library_benchmark_group!(name = validity; benchmarks = is_valid, ensure);
library_benchmark_group!(
    name = through_the_sdk;
    benchmarks = heartbeats, heartbeats_by_the_sdk_alone, reads, reads_by_the_sdk_alone
);
main!(library_benchmark_groups = validity, through_the_sdk);
