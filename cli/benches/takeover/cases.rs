//! Measures how soon after a fault the leader's processes are dead, or the follower's worker starts. Each sample uses
//! new processes and a new table.

use std::path::PathBuf;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use dynamo_elector_rig::cli::{Place, Running, TREE, built_program, children, guard_of, outlive, tree_of, wait_for};
use rustix::process::{Pid, Signal, kill_process};

/// Measurements of a few milliseconds take one sample at a time, so that the samples do not compete for processors.
const ONE_AT_A_TIME: usize = 1;
/// A case that waits for the end of a lease takes this many samples concurrently.
const MANY_AT_A_TIME: usize = 20;

pub(crate) fn run() {
    println!("{:<52} {:>8} {:>8} {:>8}", "milliseconds", "p50", "p95", "max");
    measure("next worker after a crash of the worker", ONE_AT_A_TIME, || time_until_takeover(worker_of));
    measure("next worker after SIGKILL of the supervisor", ONE_AT_A_TIME, || time_until_takeover(Running::pid));
    measure("all processes dead after SIGKILL of the supervisor", ONE_AT_A_TIME, || {
        time_until_all_are_dead(|_, leader| leader.signal(Signal::KILL))
    });
    measure("all processes dead after SIGSTOP of the supervisor", MANY_AT_A_TIME, || {
        time_until_all_are_dead(|_, leader| leader.signal(Signal::STOP))
    });
    measure("all processes dead after the table has failed", MANY_AT_A_TIME, || {
        time_until_all_are_dead(|place, _| place.block_table())
    });

    print_memory();
}

fn setting(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

fn worker_of(leader: &Running) -> Pid {
    children(guard_of(leader))[0]
}

/// The replica's worker appends the time of its start to the file `starts`, in nanoseconds.
fn start_replica(place: &Place) -> Running {
    let program = std::env::var_os("PROGRAM").map_or_else(built_program, PathBuf::from);
    let timing = setting("TIMING", "default");
    let script = format!("date +%s%N >> starts; {TREE}");

    let arguments = ["--timing", &timing, "run", "--name", "e", "--", "sh", "-c", &script];
    let mut command = place.with_program(program).command(&arguments);
    command.stderr(Stdio::null());
    Running::start(command)
}

/// Returns after a random delay, so that the caller acts at a random point in the follower's poll interval.
fn start_leader_and_follower(place: &Place) -> [Running; 2] {
    let leader = start_replica(place);
    tree_of(&leader); // waits until the worker has started its processes

    let follower = start_replica(place);
    thread::sleep(Duration::from_millis(fastrand::u64(1_000..1_500)));
    [leader, follower]
}

/// Kills one process of the leader, and waits for the follower's worker.
fn time_until_takeover(choose_victim: impl Fn(&Running) -> Pid) -> Duration {
    let place = Place::without_table();
    let [leader, _follower] = start_leader_and_follower(&place);
    let victim = choose_victim(&leader);

    let killed_at = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    kill_process(victim, Signal::KILL).unwrap();

    let second_start = wait_for("the next worker", || place.lines("starts").get(1)?.parse().ok());
    Duration::from_nanos(second_start) - killed_at
}

/// Calls `begin_fault` right after the leader is elected, when most of its lease is left. `begin_fault` may return a
/// value whose drop ends the fault.
fn time_until_all_are_dead<T>(begin_fault: impl Fn(&Place, &Running) -> T) -> Duration {
    let place = Place::without_table();
    let leader = start_replica(&place);
    let processes = tree_of(&leader);

    let start = Instant::now();
    let mut _fault = None;
    outlive(&processes, || _fault = Some(begin_fault(&place, &leader)));
    start.elapsed()
}

fn measure(case: &str, concurrent_samples: usize, sample: impl Fn() -> Duration + Sync) {
    let samples = setting("SAMPLES", "20").parse::<usize>().unwrap().max(1);

    let mut times = Vec::new();
    while times.len() < samples {
        let batch = concurrent_samples.min(samples - times.len());
        thread::scope(|scope| {
            let threads: Vec<_> = (0..batch).map(|_| scope.spawn(&sample)).collect();
            times.extend(threads.into_iter().map(|thread| thread.join().unwrap()));
        });
    }

    times.sort();
    let [p50, p95, max] = [50, 95, 100].map(|percent| times[(samples * percent).div_ceil(100) - 1].as_millis());
    println!("{case:<52} {p50:>8} {p95:>8} {max:>8}");
}

/// The three processes share the pages of the program. RSS counts those pages for each process, and PSS divides them.
fn print_memory() {
    let place = Place::without_table();
    let [leader, follower] = start_leader_and_follower(&place);
    let processes = [("leader", leader.pid()), ("its guard process", guard_of(&leader)), ("follower", follower.pid())];

    println!("\n{:<52} {:>8} {:>8}", "resident KiB", "RSS", "PSS");
    for (name, pid) in processes {
        let sizes = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
        let size_of = |field| sizes.split_whitespace().skip_while(|word| *word != field).nth(1).unwrap();
        println!("{name:<52} {:>8} {:>8}", size_of("Rss:"), size_of("Pss:"));
    }
}
