//! What is said about the length of a term or a gap holds against the workers' own log.

#![allow(clippy::future_not_send, reason = "a test and its clients stay on one thread")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Embedded, LockClient};
use dynamo_elector_rig::cli::{Place, Running, wait_for, wait_until};
use dynamo_elector_rig::server::Faults;
use dynamo_elector_rig::simulated::fixture::{TestClient, candidate};
use dynamo_elector_rig::simulated::support::{Item, claims, raw, restore, simulated, sleep, slow};
use tokio::time::Instant;

use crate::aws::Aws;
use crate::viewer::Viewer;

/// The heartbeat period of the default timing, in seconds.
const HEARTBEAT: f64 = 2.5;
/// Records have whole milliseconds, and `history` reads its clock once for each time. In seconds.
const PRECISION: f64 = 0.01;

/// One term as its worker has logged it, in seconds since the start.
#[derive(Debug, Clone, Copy)]
struct Work {
    worker: usize,
    began: f64,
    ended: Option<f64>,
}

type WorkLog = Arc<Mutex<BTreeMap<u64, Work>>>;

async fn work_in_each_term(locks: LockClient, worker: usize, start: Instant, log: WorkLog) {
    let elector = Elector::builder(&locks, "job").build().unwrap();
    while let Ok(leadership) = elector.campaign().await {
        let token = leadership.fencing_token();
        log.lock().unwrap().insert(token, Work { worker, began: start.elapsed().as_secs_f64(), ended: None });
        leadership.cancelled().await;
        log.lock().unwrap().get_mut(&token).unwrap().ended = Some(start.elapsed().as_secs_f64());
    }
}

/// Loses or delays the leader's heartbeats, hides them from the followers, and may kill the leader meanwhile.
async fn incident(random: &mut fastrand::Rng, workers: &[TestClient], leader: &TestClient) {
    if random.bool() {
        workers.iter().for_each(|worker| worker.faults.set(|_| Fault::LoseRequest));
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
    workers.iter().for_each(|worker| worker.faults.set(|_| Fault::Deliver));
}

/// Returns the workers' log, and the election's items in the table.
async fn run_election(seed: u64, has_network_faults: bool) -> (BTreeMap<u64, Work>, Vec<Item>) {
    let mut random = fastrand::Rng::with_seed(seed);
    let start = Instant::now();
    let log = WorkLog::default();
    let mut workers = vec![candidate().await];
    for number in 2..=4 {
        workers.push(workers[0].peer(number).await);
    }
    for (number, worker) in workers.iter().enumerate() {
        tokio::spawn(work_in_each_term(LockClient::clone(worker), number, start, Arc::clone(&log)));
    }

    for _ in 0..3 {
        sleep(random.u64(20_000..30_000)).await;
        let leader = &workers[log.lock().unwrap().last_key_value().unwrap().1.worker];
        if has_network_faults {
            incident(&mut random, &workers, leader).await;
        } else {
            leader.fail_keeper();
        }
    }
    sleep(30_000).await;

    let mut items = Vec::new();
    for key in ["job", "job#terms"] {
        items.extend(raw(&workers[0].engine, key).await);
    }
    (log.lock().unwrap().clone(), items)
}

/// The seconds after `bound` in a row of `history`.
fn seconds_after(row: &str, bound: &str) -> Option<f64> {
    let mut words = row.split_once(bound)?.1.split_whitespace();
    let number: f64 = words.next()?.parse().unwrap();
    Some(match words.next()? {
        "ms" => number / 1_000.0,
        "s" => number,
        "min" => number * 60.0,
        _ => panic!("{row}"),
    })
}

/// For each bound that `history` prints, by how many seconds it is looser than the truth. A false bound is negative.
fn slack_of_bounds(seed: u64, has_network_faults: bool) -> Vec<f64> {
    let (log, items) = simulated(seed, |seed| run_election(seed, has_network_faults));
    let table = Place::with_table();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let engine = Embedded::open(table.file()).unwrap();
        for item in items {
            restore(&engine, item).await;
        }
    });
    let text = table.run("history job").ok().stdout;
    let document = table.run("history job --json").ok().json();

    let mut slack = Vec::new();
    for (row, term) in text.lines().skip(1).zip(document["terms"].as_array().unwrap()) {
        let token = term["fencing_token"].as_u64().unwrap();
        let (Some(work), Some((_, next))) = (log.get(&token), log.range(token + 1..).next()) else { continue };
        let led = work.ended.unwrap() - work.began;
        let gap = next.began - work.ended.unwrap();

        let (length_text, gap_text) = row.split_once("died or could not write").unwrap_or((row, ""));
        let json_seconds = |name: &str| term[name].as_f64().map(|millis| millis / 1_000.0);
        let differences = [
            seconds_after(length_text, "at least").map(|bound| led - bound),
            seconds_after(length_text, "at most").map(|bound| bound - led),
            seconds_after(gap_text, "at most").map(|bound| bound - gap),
            json_seconds("led_ms").map(|bound| led - bound),
            json_seconds("no_leader_ms").map(|bound| bound - gap),
        ];
        for difference in differences.into_iter().flatten() {
            if difference < -PRECISION {
                println!("seed {seed}: led {led:.3} s, gap {gap:.3} s, but: {row}");
            }
            slack.push(difference);
        }
    }
    slack
}

#[test]
#[ignore = "long: the gate runs it"]
fn no_bound_contradicts_the_workers_after_lost_late_and_unseen_heartbeats() {
    let seeds = std::env::var("SEEDS").map_or(8, |seeds| seeds.parse().unwrap());
    let slack: Vec<f64> = (0..seeds).flat_map(|seed| slack_of_bounds(seed, true)).collect();
    let false_bounds = slack.iter().filter(|slack| **slack < -PRECISION).count();
    println!("{false_bounds} of {} bounds are false", slack.len());
    assert_eq!(false_bounds, 0);
    assert!(slack.len() >= 40, "only {} bounds were given", slack.len());
}

#[test]
#[ignore = "long: the gate runs it"]
fn bounds_after_a_plain_crash_are_within_one_heartbeat() {
    let slack: Vec<f64> = (0..3).flat_map(|seed| slack_of_bounds(seed, false)).collect();
    println!("{slack:.2?}");
    assert_eq!(slack.len(), 3 * 3 * 4, "each crash has a length and a gap, as text and as JSON");
    // The text is rounded to a tenth of a second.
    assert!(slack.iter().all(|slack| (-PRECISION..=HEARTBEAT + 0.1 + PRECISION).contains(slack)), "{slack:?}");
}

#[tokio::test]
async fn bounds_are_not_rounded_past_the_truth() {
    let table = Place::with_table();
    for _ in 0..3 {
        table.run("run --name e --on-success exit -- true").ok();
    }
    let past = "1\n1 2026-01-01T00:00:00.000Z 2026-01-01T00:02:50.000Z expired web-1\
                \n2 2026-01-01T00:05:00.000Z 2026-01-01T00:05:01.000Z shut_down web-2";
    table.put_texts(&[("key", "e#terms"), ("recordVersionNumber", "v"), ("pastTerms", past)]).await;
    let shown = table.run("history e").ok().stdout;
    assert!(shown.contains("at least 2 min") && shown.contains("at most 3 min"), "170 s and 130 s: {shown}");
}

/// The lease lasts until the operator ends it, but the work has ended with the crash.
#[test]
fn unlock_hides_no_outage() {
    let table = Place::with_table();
    let serve = |owner| table.serve(owner, &["--name", "e", "--lease", "1m"]);
    let leader = serve("web-1");
    leader.wait_for_status("/leader", 200);
    let follower = serve("web-2");
    follower.wait_for_status("/follower", 200);
    drop(leader);
    std::thread::sleep(Duration::from_secs(2));
    table.run("unlock e --yes").ok();

    follower.wait_for_status("/leader", 200);
    let gap = wait_for("the gap", || table.run("history e --json").json()["terms"][1]["no_leader_ms"].as_u64());
    let shown = table.run("history e").ok().stdout;
    assert!(gap >= 2_000 && shown.contains("at most"), "{gap}: {shown}");
}

#[test]
fn page_shows_a_lost_lease_among_the_heartbeats() {
    let aws = Aws::start();
    let (leader, viewer) = (Viewer::new(&aws), Viewer::new(&aws));
    let _leader = Running::start(leader.command("--timing aggressive run e -- sleep 600"));
    wait_until("the leader", || aws.table.run("status e").code == 0);
    let _ui = viewer.ui();
    viewer.page_with("election?name=e", "Lowest lease left", &[]);

    leader.network.hang();
    viewer.page_with("election?name=e", "No leader", &[]);
    leader.network.set_faults(Faults::default());
    let page = viewer.page_with("election?name=e", ">current<", &[]);
    assert!(page.contains("Lowest lease left: 0 %") && page.contains("lost"), "{page}");
}
