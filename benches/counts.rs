//! Counts the instructions of `is_valid()`, of a heartbeat and a read, and of the same requests by the SDK alone.
//! Valgrind counts them, so the load of the host does not matter. Run it with `just counts`.
//!
//! Other versions of the SDK or the compiler generate other code, so each limit has some headroom.

#![allow(missing_docs, reason = "the macros generate functions without documentation")]
#![allow(clippy::unwrap_used, reason = "a benchmark that can not go on fails")]

#[allow(dead_code, reason = "the benchmarks share this module, and each uses a part")]
mod stub;

use std::hint::black_box;
use std::time::Duration;

use dynamo_elector::Lock;
use gungraun::{Callgrind, EventKind, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group, main};
use stub::{OneThread, held};
use tokio::runtime::Runtime;

/// Enough calls of each that work done once does not count.
const CALLS: u32 = 100;

fn at_most(each: u64) -> LibraryBenchmarkConfig {
    let mut counted = Callgrind::with_args(["--cache-sim=no"]);
    counted.hard_limits([(EventKind::Ir, each * u64::from(CALLS))]);
    LibraryBenchmarkConfig::default().tool(counted).clone()
}

/// `.ci/ours.py` limits what this crate adds to the SDK's instructions.
fn counted() -> LibraryBenchmarkConfig {
    // The work of glibc's allocator depends on the order of earlier calls, which hash maps make random. That would change
    // a count by up to 2,000 instructions. With this setting, it takes each small block from a list for its size.
    let allocator = "glibc.malloc.tcache_count=65535";
    let callgrind = Callgrind::with_args(["--cache-sim=no"]);
    LibraryBenchmarkConfig::default().env("GLIBC_TUNABLES", allocator).tool(callgrind).clone()
}

fn repeated(all: OneThread, call: impl Fn(&OneThread)) -> OneThread {
    (0..CALLS).for_each(|_| call(&all));
    all
}

/// One call of each has filled the caches.
fn warm() -> OneThread {
    let all = OneThread::new();
    for call in [OneThread::renew, OneThread::renew_by_sdk, OneThread::read, OneThread::read_by_sdk] {
        call(&all);
    }
    all
}

#[library_benchmark(config = counted())]
#[bench::warm(warm())]
fn heartbeats(all: OneThread) -> OneThread {
    repeated(all, OneThread::renew)
}

#[library_benchmark(config = counted())]
#[bench::warm(warm())]
fn heartbeats_by_the_sdk_alone(all: OneThread) -> OneThread {
    repeated(all, OneThread::renew_by_sdk)
}

#[library_benchmark(config = counted())]
#[bench::warm(warm())]
fn reads(all: OneThread) -> OneThread {
    repeated(all, OneThread::read)
}

#[library_benchmark(config = counted())]
#[bench::warm(warm())]
fn reads_by_the_sdk_alone(all: OneThread) -> OneThread {
    repeated(all, OneThread::read_by_sdk)
}

fn held_and_checked() -> (Runtime, Lock) {
    let (runtime, lock) = held();
    assert!(lock.is_valid(), "the lease has ended: {:?}", lock.end_reason());
    lock.ensure(Duration::from_secs(1)).unwrap();
    (runtime, lock)
}

// Includes the clock read, which is a system call here and a few more instructions elsewhere.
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
