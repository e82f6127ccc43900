//! The cases, each with new processes on a new table.

use std::path::PathBuf;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use dynamo_elector_rig::cli::{Place, Running, TREE, built_program, children, guard_of, outlive, tree_of, wait_for};
use rustix::process::{Pid, Signal, kill_process};

/// How many leases run out at a time.
const PARALLEL: usize = 20;

pub(crate) fn run() {
    println!("{:<52} {:>8} {:>8} {:>8}", "milliseconds", "p50", "p95", "max");
    measure("next worker after a crash of the worker", 1, || takeover(|leader| children(guard_of(leader))[0]));
    measure("next worker after SIGKILL of the supervisor", 1, || takeover(Running::pid));
    measure("all processes dead after SIGKILL of the supervisor", 1, || death(|_, leader| leader.signal(Signal::KILL)));
    measure("all processes dead after SIGSTOP of the supervisor", PARALLEL, || {
        death(|_, leader| leader.signal(Signal::STOP))
    });
    measure("all processes dead after the table has failed", PARALLEL, || death(|place, _| place.block_table()));
    memory();
}

fn setting(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

fn replica(place: &Place) -> Running {
    let program = std::env::var_os("PROGRAM").map_or_else(built_program, PathBuf::from);
    let (timing, script) = (setting("TIMING", "default"), format!("date +%s%N >> starts; {TREE}"));
    let mut command =
        place.with_program(program).command(&["--timing", &timing, "run", "--name", "e", "--", "sh", "-c"]);
    command.arg(script).stderr(Stdio::null());
    Running::start(command)
}

/// A leader, and a follower at a random moment between two of its reads.
fn replicas(place: &Place) -> [Running; 2] {
    let leader = replica(place);
    tree_of(&leader);
    let follower = replica(place);
    thread::sleep(Duration::from_millis(fastrand::u64(1_000..1_500)));
    [leader, follower]
}

fn takeover(victim: impl Fn(&Running) -> Pid) -> Duration {
    let place = Place::without_table();
    let [leader, _follower] = replicas(&place);
    let (victim, killed) = (victim(&leader), SystemTime::UNIX_EPOCH.elapsed().unwrap());
    kill_process(victim, Signal::KILL).unwrap();
    Duration::from_nanos(wait_for("the next worker", || place.lines("starts").get(1)?.parse().ok())) - killed
}

/// The fault comes right after the claim, when the lease is longest. It lasts while its result lives.
fn death<T>(fault: impl Fn(&Place, &Running) -> T) -> Duration {
    let place = Place::without_table();
    let leader = replica(&place);
    let (tree, start, mut _fault) = (tree_of(&leader), Instant::now(), None);
    outlive(&tree, || _fault = Some(fault(&place, &leader)));
    start.elapsed()
}

fn measure(case: &str, threads: usize, sample: impl Fn() -> Duration + Sync) {
    let samples = setting("SAMPLES", "20").parse::<usize>().unwrap().max(1);
    let mut times = Vec::new();
    while times.len() < samples {
        thread::scope(|scope| {
            let threads: Vec<_> = (0..threads.min(samples - times.len())).map(|_| scope.spawn(&sample)).collect();
            times.extend(threads.into_iter().map(|thread| thread.join().unwrap()));
        });
    }
    times.sort();
    let [p50, p95, max] = [50, 95, 100].map(|share| times[(samples * share).div_ceil(100) - 1].as_millis());
    println!("{case:<52} {p50:>8} {p95:>8} {max:>8}");
}

/// PSS divides the pages of the program among the three processes.
fn memory() {
    let place = Place::without_table();
    let [leader, follower] = replicas(&place);
    println!("\n{:<52} {:>8} {:>8}", "resident KiB", "RSS", "PSS");
    for (name, pid) in
        [("leader", leader.pid()), ("its guard process", guard_of(&leader)), ("follower", follower.pid())]
    {
        let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
        let [rss, pss] =
            ["Rss:", "Pss:"].map(|field| text.split_whitespace().skip_while(|word| *word != field).nth(1).unwrap());
        println!("{name:<52} {rss:>8} {pss:>8}");
    }
}
