//! Compares the bounds that `history` and `ui` give for the length of a term, or of a gap between terms, with the true
//! lengths.

#![allow(clippy::future_not_send, reason = "a test and its clients stay on one thread")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Embedded, LockClient};
use dynamo_elector_rig::checks::{assert_contains, assert_in_range};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, Running, wait_for};
use dynamo_elector_rig::server::Faults;
use dynamo_elector_rig::simulated::fixture::{TestClient, candidate};
use dynamo_elector_rig::simulated::support::{Item, claims, raw, restore, simulated, sleep, slow};
use tokio::time::Instant;

use crate::support::{put_past_terms, run_terms, wait_until_held};
use crate::viewer::Viewer;

/// The heartbeat period of the default timing, in seconds.
const HEARTBEAT: f64 = 2.5;
/// The tolerance of a comparison, in seconds. It is needed because records store whole milliseconds, and because
/// `history` reads the clock again for each timestamp that it prints.
const PRECISION: f64 = 0.01;
/// The text output of `history` rounds durations to a multiple of this many seconds.
const ROUNDING: f64 = 0.1;
/// The number of incidents in a simulated election.
const INCIDENTS: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Incident {
    /// The leader dies in a healthy network.
    Crash,
    /// The leader's heartbeats are lost, late, or hidden from the followers. The leader may die meanwhile.
    NetworkFaults,
}

/// A term as its worker has logged it. The times are seconds since the start of the simulation.
#[derive(Debug, Clone, Copy)]
struct Work {
    worker: usize,
    began: f64,
    ended: Option<f64>,
}

/// The work of each term, keyed by the term's fencing token.
type WorkLog = BTreeMap<u64, Work>;

async fn work_in_each_term(locks: LockClient, worker: usize, start: Instant, log: Arc<Mutex<WorkLog>>) {
    let elector = Elector::builder(&locks, "job").build().unwrap();
    while let Ok(leadership) = elector.campaign().await {
        let fencing_token = leadership.fencing_token();
        log.lock().unwrap().insert(fencing_token, Work { worker, began: start.elapsed().as_secs_f64(), ended: None });

        leadership.cancelled().await;
        log.lock().unwrap().get_mut(&fencing_token).unwrap().ended = Some(start.elapsed().as_secs_f64());
    }
}

/// Causes an [`Incident::NetworkFaults`], and then restores the network.
async fn cause_network_faults(random: &mut fastrand::Rng, workers: &[TestClient], leader: &TestClient) {
    let are_followers_partitioned = random.bool();
    if are_followers_partitioned {
        for worker in workers {
            worker.faults.set(|_| Fault::LoseRequest);
        }
    }
    let fault = match random.u8(0..3) {
        0 => Fault::LoseRequest,
        1 => Fault::LoseResponse,
        _ => slow(random.u64(500..9_000), 0),
    };
    leader.faults.set(move |call| if claims(call) { Fault::Deliver } else { fault.clone() });

    sleep(random.u64(0..5_000)).await;
    if random.bool() {
        leader.fail_keeper();
    }

    sleep(random.u64(0..40_000)).await;
    for worker in workers {
        worker.faults.set(|_| Fault::Deliver);
    }
}

/// What a simulated election leaves behind.
struct Simulation {
    log: WorkLog,
    /// The election's record and its history.
    items: Vec<Item>,
}

async fn simulate_election(seed: u64, incident: Incident) -> Simulation {
    let mut random = fastrand::Rng::with_seed(seed);
    let start = Instant::now();
    let log = Arc::new(Mutex::new(WorkLog::new()));
    let mut workers = vec![candidate().await];
    for number in 2..=4 {
        workers.push(workers[0].peer(number).await);
    }
    for (number, worker) in workers.iter().enumerate() {
        tokio::spawn(work_in_each_term(LockClient::clone(worker), number, start, Arc::clone(&log)));
    }

    for _ in 0..INCIDENTS {
        sleep(random.u64(20_000..30_000)).await;
        let latest_term = *log.lock().unwrap().values().last().unwrap();
        let leader = &workers[latest_term.worker];
        match incident {
            Incident::Crash => leader.fail_keeper(),
            Incident::NetworkFaults => cause_network_faults(&mut random, &workers, leader).await,
        }
    }
    sleep(30_000).await;

    let mut items = Vec::new();
    for key in ["job", "job#terms"] {
        items.extend(raw(&workers[0].engine, key).await);
    }
    let log = log.lock().unwrap().clone();
    Simulation { log, items }
}

fn table_with(items: Vec<Item>) -> Place {
    let table = Place::with_table();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let engine = Embedded::open(table.file()).unwrap();
        for item in items {
            restore(&engine, item).await;
        }
    });
    table
}

/// The duration that follows `words` in a row of `history`, in seconds.
fn seconds_after(row: &str, words: &str) -> Option<f64> {
    let (_, rest) = row.split_once(words)?;
    let mut rest = rest.split_whitespace();
    let number: f64 = rest.next()?.parse().unwrap();
    Some(match rest.next()? {
        "ms" => number / 1_000.0,
        "s" => number,
        "min" => number * 60.0,
        unit => panic!("unknown unit {unit} in: {row}"),
    })
}

/// Simulates an election. Returns the slack of each bound that `history` then prints: the seconds by which the bound is
/// looser than the truth. A false bound has a negative slack.
fn slack_of_bounds(seed: u64, incident: Incident) -> Vec<f64> {
    let Simulation { log, items } = simulated(seed, |seed| simulate_election(seed, incident));
    let table = table_with(items);
    let text = table.run("history job").ok().stdout;
    let document = table.run("history job --json").ok().json();

    let mut slacks = Vec::new();
    for (row, term) in text.lines().skip(1).zip(document["terms"].as_array().unwrap()) {
        // The true length and gap are known only if a worker has logged this term, and a later term was logged too.
        let fencing_token = term["fencing_token"].as_u64().unwrap();
        let Some(work) = log.get(&fencing_token) else { continue };
        let Some((_, next_work)) = log.range(fencing_token + 1..).next() else { continue };
        let led = work.ended.unwrap() - work.began;
        let gap = next_work.began - work.ended.unwrap();

        // In a row, the end reason stands between the length of the term and the gap.
        let (length_text, gap_text) = row.split_once("died or could not write").unwrap_or((row, ""));
        let json_seconds = |field: &str| term[field].as_f64().map(|millis| millis / 1_000.0);
        let slacks_of_term = [
            seconds_after(length_text, "at least").map(|bound| led - bound),
            seconds_after(length_text, "at most").map(|bound| bound - led),
            seconds_after(gap_text, "at most").map(|bound| bound - gap),
            json_seconds("led_ms").map(|bound| led - bound),
            json_seconds("no_leader_ms").map(|bound| bound - gap),
        ];
        for slack in slacks_of_term.into_iter().flatten() {
            if slack < -PRECISION {
                println!("seed {seed}: led {led:.3} s, gap {gap:.3} s, but: {row}");
            }
            slacks.push(slack);
        }
    }
    slacks
}

#[test]
#[ignore = "long: the gate runs it"]
fn no_bound_contradicts_the_workers_after_lost_late_and_unseen_heartbeats() {
    let seeds = std::env::var("SEEDS").map_or(8, |seeds| seeds.parse().unwrap());

    let slacks: Vec<f64> = (0..seeds).flat_map(|seed| slack_of_bounds(seed, Incident::NetworkFaults)).collect();

    let false_bounds = slacks.iter().filter(|slack| **slack < -PRECISION).count();
    println!("{false_bounds} of {} bounds are false", slacks.len());
    assert_eq!(false_bounds, 0);
    assert_in_range("the number of bounds", slacks.len(), 40..);
}

#[test]
#[ignore = "long: the gate runs it"]
fn bounds_after_a_plain_crash_are_within_one_heartbeat() {
    let seeds = [0, 1, 2];
    // `history` gives four bounds per crash: for the term's length and for the following gap, each as text and as JSON.
    let bounds_per_crash = 4;

    let slacks: Vec<f64> = seeds.into_iter().flat_map(|seed| slack_of_bounds(seed, Incident::Crash)).collect();

    println!("{slacks:.2?}");
    assert_eq!(slacks.len(), seeds.len() * INCIDENTS * bounds_per_crash);
    for slack in slacks {
        assert_in_range("the slack of a bound", slack, -PRECISION..=HEARTBEAT + ROUNDING + PRECISION);
    }
}

#[tokio::test]
async fn bounds_are_not_rounded_past_the_truth() {
    let table = Place::with_table();
    run_terms(&table, 3);
    // The first term lasts for at least 170 s, and the gap after it for at most 130 s.
    let terms = [
        "1 2026-01-01T00:00:00.000Z 2026-01-01T00:02:50.000Z expired web-1",
        "2 2026-01-01T00:05:00.000Z 2026-01-01T00:05:01.000Z shut_down web-2",
    ];
    put_past_terms(&table, &terms).await;

    let history = table.run("history e").ok().stdout;

    assert_contains(&history, "at least 2 min");
    assert_contains(&history, "at most 3 min");
}

/// A crashed leader's lease lasts until the operator runs `unlock`. The reported gap must still include the time before
/// the unlock, because the work stopped at the crash.
#[test]
fn unlock_hides_no_outage() {
    let table = Place::with_table();
    let serve = |owner| table.serve(owner, &["--name", "e", "--lease", "1m"]);
    let leader = serve("web-1");
    leader.wait_for_status("/leader", 200);
    let follower = serve("web-2");
    follower.wait_for_status("/follower", 200);
    let outage = Duration::from_secs(2);

    drop(leader);
    std::thread::sleep(outage);
    table.run("unlock e --yes --fencing-token 1").ok();
    follower.wait_for_status("/leader", 200);

    let gap_ms = wait_for("the gap", || table.run("history e --json").json()["terms"][1]["no_leader_ms"].as_u64());
    assert_in_range("the gap", Duration::from_millis(gap_ms), outage..);
    assert_contains(table.run("history e").ok().stdout, "at most");
}

#[test]
fn page_shows_a_lost_lease_among_the_heartbeats() {
    const ELECTION_PAGE: &str = "/ui/election?name=e";
    let aws = Aws::start();
    let leader_host = Viewer::new(&aws);
    let viewer = Viewer::new(&aws);
    let _leader = Running::start(leader_host.command("--timing aggressive run e -- sleep 600"));
    wait_until_held(&aws.table, "e");
    let ui = viewer.start_ui();
    ui.wait_for(ELECTION_PAGE, "Lowest lease left");

    leader_host.network.hang();
    ui.wait_for(ELECTION_PAGE, "No leader");
    leader_host.network.set_faults(Faults::default());

    let page = ui.wait_for(ELECTION_PAGE, ">current<");
    assert_contains(&page, "Lowest lease left: 0 %");
    assert_contains(&page, "lost");
}
