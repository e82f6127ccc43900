//! Callers request one lock at a steady rate, and each caller gives up after a timeout. Measures how many callers get
//! the lock, compared with the most that could.

use std::time::Duration;

use dynamo_elector_rig::clock::now;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::plan::{Amount, Plan};
use super::steps::ensure_exclusive;
use crate::network::{Cost, Network};
use crate::peer::{Event, Kind, LeaseSettings, Mark, Peer, Turn};

/// The simulated latency is higher than in other scenarios. That lowers the lock's maximum throughput, so that callers
/// who arrive at ten times that rate do not saturate the host.
const ROUND_TRIP: Duration = Duration::from_millis(50);
const HOLD: Duration = Duration::from_millis(5);
/// After this time a caller gives up.
const WAIT: Duration = Duration::from_secs(1);
/// Acquisitions in this initial period are left out of the throughput, because the first callers find an empty queue.
const WARM_UP: Duration = Duration::from_secs(2);
const COUNTED_SECONDS: Amount = Amount { quick: 2, full: 7 };
/// Every caller has released the lock or has given up within this time, even if its client overruns `WAIT`.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The arrival rates of callers, as multiples of the lock's maximum throughput. Each rate is measured with one client
/// and with three clients: concurrently under a light load, and sequentially under the heavy load.
const LIGHT_LOADS: [f64; 2] = [0.5, 2.0];
const HEAVY_LOAD: f64 = 10.0;

/// The results for one arrival rate and one number of clients.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    /// The number of clients, each of which has a process of its own.
    pub(crate) clients: usize,
    /// The arrival rate of callers, as a multiple of the lock's maximum throughput.
    pub(crate) times_capacity: f64,
    /// How many callers got the lock during the measurement, which excludes the warm-up.
    pub(crate) served: usize,
    /// The value of `served` for an ideal client, which never leaves the lock idle while a caller waits.
    pub(crate) possible: usize,
    /// The price of all requests, divided by the number of acquisitions. Both include the warm-up, and the price
    /// includes the requests of callers that gave up.
    pub(crate) microdollars_per_turn: Option<f64>,
}

/// When callers request the lock, and when throughput is measured. All times are relative to the first arrival.
#[derive(Debug, Clone, Copy)]
struct Arrivals {
    times_capacity: f64,
    /// How long throughput is measured after the warm-up.
    counted: Duration,
}

impl Arrivals {
    /// How long one caller occupies the lock: a round trip to acquire it, `HOLD`, and a round trip to release it. This
    /// time is the same for every client.
    const TURN: Duration = ROUND_TRIP.saturating_mul(2).saturating_add(HOLD);

    /// Evenly spaced times from the start of the warm-up to the end of the measurement.
    fn every(self, period: Duration) -> impl Iterator<Item = Duration> {
        (0..).map(move |number| period * number).take_while(move |at| *at < WARM_UP + self.counted)
    }

    /// The time at which each caller arrives.
    fn times(self) -> impl Iterator<Item = Duration> {
        self.every(Self::TURN.div_f64(self.times_capacity))
    }

    fn is_counted(self, turn_begins: Duration) -> bool {
        (WARM_UP..WARM_UP + self.counted).contains(&turn_begins)
    }

    /// How many callers would get the lock from an ideal client during the measurement. Such a client sends its write
    /// as soon as the lock is free and a caller waits, and the caller has the lock one round trip later.
    fn possible_turns(self) -> usize {
        let claims = self.every(Self::TURN.div_f64(self.times_capacity.min(1.0)));
        claims.filter(|sent| self.is_counted(*sent + ROUND_TRIP)).count()
    }
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Vec<Load>> {
    let network = Plan { round_trip: ROUND_TRIP, ..*plan }.network().await?;
    let peers = try_join_all((0..4).map(|number| start_warm_peer(kind, &network, number))).await?;
    let (one_client, three_clients) = peers.split_at(1);
    let counted = plan.duration(COUNTED_SECONDS);

    let mut loads = Vec::new();
    for times_capacity in LIGHT_LOADS {
        let arrivals = Arrivals { times_capacity, counted };
        loads.extend(try_join_all([offer(one_client, arrivals), offer(three_clients, arrivals)]).await?);
    }

    let arrivals = Arrivals { times_capacity: HEAVY_LOAD, counted };
    loads.push(offer(one_client, arrivals).await?);
    loads.push(offer(three_clients, arrivals).await?);
    Ok(loads)
}

/// Starts a client and warms it up. The clients start concurrently, so each client warms up with a key of its own.
async fn start_warm_peer(kind: &Kind, network: &Network, number: usize) -> anyhow::Result<Peer> {
    let peer = Peer::start(kind, network, LeaseSettings::DEFAULT.rarely_checked()).await?;

    let key = format!("warm-{number}");
    peer.acquire(&key, TIMEOUT).await?;
    peer.release(&key, TIMEOUT).await?;
    Ok(peer)
}

/// Distributes the arriving callers round-robin over the clients, and measures how many callers get the lock.
async fn offer(peers: &[Peer], arrivals: Arrivals) -> anyhow::Result<Load> {
    let clients = peers.len();
    let times_capacity = arrivals.times_capacity;
    let command = format!("call load-{clients}-{times_capacity} {} {}", WAIT.as_millis(), HOLD.as_millis());
    let marks: Vec<_> = peers.iter().map(Peer::mark).collect();

    let mut callers_per_client = vec![0; clients];
    let start_instant = Instant::now();
    let start = now();
    for (caller, arrives_after) in arrivals.times().enumerate() {
        tokio::time::sleep_until(start_instant + arrives_after).await;
        let client = caller % clients;
        peers[client].send(&command)?;
        callers_per_client[client] += 1;
    }

    let mut turns = Vec::new();
    for (client, peer) in peers.iter().enumerate() {
        turns.extend(turns_of_callers(peer, marks[client], callers_per_client[client]).await?);
    }
    // Every caller is reported as worker 0, but the check of mutual exclusion must treat each as a separate holder.
    for (caller, turn) in turns.iter_mut().enumerate() {
        turn.worker = caller;
    }
    ensure_exclusive(&turns)?;

    let price: f64 = peers.iter().map(|peer| Cost::of(&peer.endpoint.calls_since(start)).microdollars()).sum();
    Ok(Load {
        clients,
        times_capacity,
        served: turns.iter().filter(|turn| arrivals.is_counted(Duration::from_nanos(turn.from - start))).count(),
        possible: arrivals.possible_turns(),
        microdollars_per_turn: (!turns.is_empty()).then(|| price / turns.len() as f64),
    })
}

/// Waits until each of a client's callers has released the lock or has given up. Returns when the lock was held.
async fn turns_of_callers(peer: &Peer, mark: Mark, callers: usize) -> anyhow::Result<Vec<Turn>> {
    let as_answer = |event: &Event| matches!(event, Event::Turn(_) | Event::Refused {}).then(|| event.clone());
    let answers = peer.collect(mark, callers, TIMEOUT, as_answer).await?;
    anyhow::ensure!(answers.len() == callers, "{} of {callers} callers had an answer", answers.len());

    Ok(answers.iter().filter_map(Event::as_turn).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_turns_are_limited_by_callers_and_by_capacity() {
        let time_of_100_turns = Duration::from_millis(10_500);
        let load = |times_capacity| Arrivals { times_capacity, counted: time_of_100_turns };

        assert_eq!(load(0.5).possible_turns(), 50);
        assert_eq!(load(1.0).possible_turns(), 100);
        assert_eq!(load(2.0).possible_turns(), 100);
        assert_eq!(load(10.0).possible_turns(), 100);

        let heavy = load(10.0);
        let counted_callers = heavy.times().filter(|time| heavy.is_counted(*time)).count();
        assert_eq!(counted_callers, 1_000);
    }
}
