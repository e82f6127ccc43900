//! A test matrix of faults in a leader's connections, on real sockets with TLS. A [`Cell`] is one case of the matrix.
//!
//! Every case checks the same property. If a working connection is open or can be opened, the term continues. Otherwise
//! the term ends in time, and the candidate is elected again once new connections work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, Leadership, LockClient, Timing};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk;
use dynamo_elector_rig::server::{self, Distance, Errors, Faults, Request, Resets, Response, Server, certificate};
use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

/// What happens to the connections that are open when the fault begins.
#[derive(Debug, Clone, Copy)]
enum OpenConnections {
    AllWork,
    OneReadIsSlow,
    OneHeartbeatIsSlow,
    OneIsDead,
    ThreeAreDead,
    /// Of four connections, the one that carries the next request gives errors from then on.
    OneGivesErrors,
    TwoGiveErrors,
    /// All four connections give an error now and then, as DynamoDB does by chance.
    AllGiveChanceErrors,
    OnlyOneGivesChanceErrors,
    /// The only connection gives errors for a little more than a heartbeat period, and then works again.
    OnlyOneFailsBriefly,
    /// A heartbeat on the only connection is so slow that the client retries it while that connection is still busy.
    OnlyOneIsSlow,
    /// The caller gives up a slow read on the only connection.
    OnlyOneHasDroppedRead,
    AllAreDead,
    AllAreReset,
    AllAreResetOnUse,
    AllGiveErrors,
}

/// What happens to the connections that the client opens during the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NewConnections {
    Work,
    AreRefused,
    Hang,
    GiveErrors,
}

/// What the leader's client sends besides its heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Traffic {
    None,
    BurstsOfReads,
}

#[derive(Debug, Clone, Copy)]
struct Cell {
    open: OpenConnections,
    new: NewConnections,
    traffic: Traffic,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    TermGoesOn,
    TermEndsAndLeaderFollows,
    TermEndsLate,
    NoLeaderAfterRepair,
}

impl OpenConnections {
    /// The faults that are tested with each kind of traffic, and with new connections that work, are refused or hang.
    const IN_ALL_COMBINATIONS: [Self; 14] = [
        Self::AllAreDead,
        Self::AllAreReset,
        Self::AllAreResetOnUse,
        Self::AllGiveErrors,
        Self::AllWork,
        Self::OneReadIsSlow,
        Self::OneHeartbeatIsSlow,
        Self::OneIsDead,
        Self::ThreeAreDead,
        Self::OneGivesErrors,
        Self::AllGiveChanceErrors,
        Self::OnlyOneFailsBriefly,
        Self::OnlyOneIsSlow,
        Self::OnlyOneHasDroppedRead,
    ];

    fn are_all_broken(self) -> bool {
        matches!(self, Self::AllAreDead | Self::AllAreReset | Self::AllAreResetOnUse | Self::AllGiveErrors)
    }

    fn count(self) -> usize {
        match self {
            Self::AllWork | Self::OnlyOneFailsBriefly | Self::OnlyOneIsSlow | Self::OnlyOneHasDroppedRead => 1,
            Self::OnlyOneGivesChanceErrors => 1,
            // A leader can't try this many connections one by one before its lease ends.
            _ if self.are_all_broken() => 30,
            _ => 4,
        }
    }
}

impl NewConnections {
    /// How the server treats an attempt to connect. A connection that returns errors is established like any other.
    fn on_the_network(self) -> server::NewConnections {
        match self {
            Self::Work | Self::GiveErrors => server::NewConnections::Work,
            Self::AreRefused => server::NewConnections::AreRefused,
            Self::Hang => server::NewConnections::Hang,
        }
    }
}

impl Cell {
    fn expected_outcome(self) -> Outcome {
        if self.open.are_all_broken() && self.new != NewConnections::Work {
            Outcome::TermEndsAndLeaderFollows
        } else {
            Outcome::TermGoesOn
        }
    }
}

/// The server delays its next request of this operation.
#[derive(Clone, Copy)]
struct Delay {
    operation: &'static str,
    time: Duration,
}

const SLOW_READ: Delay = Delay { operation: "GetItem", time: Duration::from_millis(1_500) };
const SLOW_HEARTBEAT: Delay = Delay { operation: "UpdateItem", ..SLOW_READ };
/// A connection carries one request at a time, so it is dead if that request never gets a response.
const LOST_HEARTBEAT: Delay = Delay { operation: "UpdateItem", time: Duration::MAX };

/// The faults that hit single requests or connections. Counters choose the targets instead of random numbers, so that
/// each run has the same faults.
#[derive(Default)]
struct Script {
    pending_delays: Vec<Delay>,
    /// The connections that have carried a request. A connection is identified by the time at which it was opened.
    used_connections: BTreeSet<u64>,
    /// When the fault began, as returned by [`now`]. `pending_failures` applies to connections opened before this time,
    /// and `new_connections_fail` to the others.
    fault_began: u64,
    /// How many more of the connections opened before `fault_began` start to return errors at their next request.
    pending_failures: usize,
    /// The open connections that return errors, each identified by the time at which it was opened.
    failing_connections: BTreeSet<u64>,
    new_connections_fail: bool,
    /// Counts the requests of each operation, so that every n-th request can fail. `None` disables these sporadic
    /// errors.
    requests_by_operation: Option<BTreeMap<String, usize>>,
}

impl Script {
    fn take_delay(&mut self, request: &Request) -> Option<Delay> {
        let applies = |delay: &mut Delay| request.operation() == Some(delay.operation);
        self.pending_delays.extract_if(.., applies).next()
    }

    fn gives_error(&mut self, request: &Request) -> bool {
        self.is_chance_error(request) || self.connection_fails(request.connection_opened)
    }

    /// Every second heartbeat fails, and every fifth read.
    fn is_chance_error(&mut self, request: &Request) -> bool {
        let Some(requests_by_operation) = &mut self.requests_by_operation else { return false };
        let operation = request.operation().unwrap();
        let period = if operation == "UpdateItem" { 2 } else { 5 };

        let requests = requests_by_operation.entry(operation.to_owned()).or_default();
        *requests += 1;
        *requests % period == 1
    }

    fn connection_fails(&mut self, opened: u64) -> bool {
        if opened >= self.fault_began {
            return self.new_connections_fail;
        }

        if self.pending_failures > 0 && self.failing_connections.insert(opened) {
            self.pending_failures -= 1;
        }
        self.failing_connections.contains(&opened)
    }
}

/// How long a leader may take to open the connections that its case needs.
const OPENING_LIMIT: Duration = Duration::from_secs(120);

/// A leader with a server of its own.
struct Leader {
    server: Server,
    script: Arc<Mutex<Script>>,
    locks: LockClient,
    elector: Elector,
}

impl Leader {
    async fn start() -> (Self, Leadership) {
        let script = Arc::default();
        // Without simulated latency, a burst of reads would not keep a connection busy.
        let distance = Distance { round_trip: Duration::from_millis(60), delays_handshakes: true };
        let server = scripted_server(Arc::clone(&script)).open_port(distance);

        let sdk = sdk::client(&format!("https://{}", server.address));
        let settings = LockClient::builder(&sdk, "locks").root_certificates(certificate().as_bytes());
        let locks = settings.create_table().build().await.unwrap();
        let elector = Elector::builder(&locks, "election").build().unwrap();
        let leadership = elector.campaign().await.unwrap();

        (Self { server, script, locks, elector }, leadership)
    }

    /// Sends concurrent reads. Their results do not matter, because reads may fail for lack of a connection.
    async fn read_at_once(&self, count: usize) {
        join_all((0..count).map(|number| self.locks.get(format!("lock-{number}")))).await;
    }

    async fn open_connections(&self, count: usize) {
        // The delay makes the reads overlap, so that each needs a connection.
        self.server.set_faults(Faults { response_delay: Duration::from_millis(200), ..Faults::default() });

        // The client knows that a connection works only once that connection has carried a request.
        let used_connections = || self.script.lock().used_connections.len();
        let opening = async {
            while self.server.open_connections() < count || used_connections() < count {
                self.read_at_once(count).await;
            }
        };

        let opened = timeout(OPENING_LIMIT, opening).await;
        assert!(
            opened.is_ok(),
            "the set-up needs {count} connections, but after {OPENING_LIMIT:?}, {} are open and {} have carried a \
             request: the host may be too slow for the reads to overlap",
            self.server.open_connections(),
            used_connections(),
        );
    }

    async fn send_traffic(&self, traffic: Traffic) {
        if traffic == Traffic::None {
            return std::future::pending().await;
        }

        let pauses = futures::stream::repeat(Duration::from_millis(1_100)).then(sleep);
        pauses.for_each_concurrent(None, |()| self.read_at_once(10)).await;
    }

    /// Injects the faults of `cell`. Returns the network faults that are still in effect afterwards.
    async fn begin_faults(&self, cell: Cell) -> Faults {
        let mut faults = Faults { new_connections: cell.new.on_the_network(), ..Faults::default() };
        self.server.set_faults(faults);
        // Wait until the server has accepted any pending connection, so that it counts as opened before the fault.
        sleep(Duration::from_millis(100)).await;

        let new_connections_fail = cell.new == NewConnections::GiveErrors;
        *self.script.lock() = Script { fault_began: now(), new_connections_fail, ..Script::default() };

        let errors = Some(Errors { opened_before: now(), status: 500, code: "InternalServerError" });
        match cell.open {
            OpenConnections::AllWork => {}
            OpenConnections::OneReadIsSlow => {
                self.script.lock().pending_delays.push(SLOW_READ);
                self.read_at_once(1).await;
            }
            OpenConnections::OnlyOneHasDroppedRead => {
                self.script.lock().pending_delays.push(SLOW_READ);
                let _ = timeout(SLOW_READ.time / 3, self.read_at_once(1)).await;
            }
            OpenConnections::OneHeartbeatIsSlow | OpenConnections::OnlyOneIsSlow => {
                self.script.lock().pending_delays.push(SLOW_HEARTBEAT)
            }
            OpenConnections::OneIsDead => self.script.lock().pending_delays.push(LOST_HEARTBEAT),
            OpenConnections::ThreeAreDead => self.script.lock().pending_delays.extend([LOST_HEARTBEAT; 3]),
            OpenConnections::OneGivesErrors => self.script.lock().pending_failures = 1,
            OpenConnections::TwoGiveErrors => self.script.lock().pending_failures = 2,
            OpenConnections::AllGiveChanceErrors | OpenConnections::OnlyOneGivesChanceErrors => {
                self.script.lock().requests_by_operation = Some(BTreeMap::new());
            }
            OpenConnections::OnlyOneFailsBriefly => {
                self.server.set_faults(Faults { errors, ..faults });
                sleep(Timing::default().heartbeat().mul_f64(1.1)).await;
            }
            OpenConnections::AllAreDead => faults.dead_before = now(),
            OpenConnections::AllAreReset => faults.resets = Resets::OpenedBefore(now()),
            OpenConnections::AllAreResetOnUse => faults.resets = Resets::OnUseIfOpenedBefore(now()),
            OpenConnections::AllGiveErrors => faults.errors = errors,
        }

        self.server.set_faults(faults);
        faults
    }

    async fn go_through_faults(&self, leadership: Leadership, cell: Cell) -> Outcome {
        let timing = Timing::default();
        let faults = self.begin_faults(cell).await;

        sleep(timing.validity()).await;
        let has_outlived_validity = leadership.is_valid();
        let end = timeout(timing.heartbeat() * 2, leadership.cancelled()).await;
        if end.is_err() && leadership.is_valid() {
            assert!(self.script.lock().pending_delays.is_empty(), "{cell:?}: each delay must have met a request");
            return Outcome::TermGoesOn;
        }
        if end.is_err() || (has_outlived_validity && cell.open.are_all_broken()) {
            return Outcome::TermEndsLate;
        }

        // Only new connections are repaired. The broken ones stay broken.
        drop(leadership);
        self.server.set_faults(Faults { new_connections: server::NewConnections::Work, ..faults });
        self.script.lock().new_connections_fail = false;
        match timeout(timing.lease() * 3, self.elector.campaign()).await {
            Ok(Ok(_)) => Outcome::TermEndsAndLeaderFollows,
            Ok(Err(_)) | Err(_) => Outcome::NoLeaderAfterRepair,
        }
    }
}

fn scripted_server(script: Arc<Mutex<Script>>) -> Server {
    let engine = Embedded::in_memory().unwrap();

    Server::with_handler(move |request| {
        let mut script = script.lock();
        script.used_connections.insert(request.connection_opened);
        let delay = script.take_delay(&request);
        let gives_error = script.gives_error(&request);

        let response = request.dispatch(engine.clone());
        async move {
            if let Some(delay) = delay {
                sleep(delay.time).await;
            }
            if gives_error { Response::error(500, "InternalServerError") } else { response.await }
        }
    })
}

async fn outcome_of(cell: Cell) -> Outcome {
    let (leader, leadership) = Leader::start().await;

    // Leaders connect one at a time, because hundreds of concurrent handshakes would starve the other leaders.
    static CONNECTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let connecting = CONNECTING.lock().await;
    leader.open_connections(cell.open.count()).await;
    drop(connecting);

    tokio::select! {
        outcome = leader.go_through_faults(leadership, cell) => outcome,
        () = leader.send_traffic(cell.traffic) => unreachable!("the traffic has no end"),
    }
}

/// Runs the test cases concurrently, and prints the outcome of each.
async fn assert_expected_outcomes(cells: &[Cell]) {
    let runs = futures::stream::iter(cells).map(async |cell| (cell, outcome_of(*cell).await));
    let mut runs = runs.buffer_unordered(24);

    let mut wrong_cells = Vec::new();
    while let Some((cell, outcome)) = runs.next().await {
        let line = format!("{cell:?}: {outcome:?}");
        println!("{line}");
        if outcome != cell.expected_outcome() {
            wrong_cells.push(line);
        }
    }

    assert!(wrong_cells.is_empty(), "{wrong_cells:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn term_goes_on_over_open_connections_while_new_ones_fail() {
    let _descriptors = crate::reserve_descriptors(90).await;
    let cells = [
        Cell { open: OpenConnections::AllWork, new: NewConnections::AreRefused, traffic: Traffic::BurstsOfReads },
        Cell { open: OpenConnections::OneReadIsSlow, new: NewConnections::AreRefused, traffic: Traffic::None },
        Cell { open: OpenConnections::OnlyOneIsSlow, new: NewConnections::Hang, traffic: Traffic::None },
        Cell { open: OpenConnections::OneGivesErrors, new: NewConnections::AreRefused, traffic: Traffic::None },
    ];

    assert_expected_outcomes(&cells).await;
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the gate runs it"]
async fn term_goes_on_exactly_if_a_connection_works() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    // The test needs many file descriptors, because both ends of all connections are in this process.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();

    let mut cells = Vec::new();
    for open in OpenConnections::IN_ALL_COMBINATIONS {
        for new in [NewConnections::Work, NewConnections::AreRefused, NewConnections::Hang] {
            for traffic in [Traffic::None, Traffic::BurstsOfReads] {
                cells.push(Cell { open, new, traffic });
            }
        }
    }

    // The faults below are tested only in some combinations. In the other combinations the leader may lose its lease
    // although a connection works, which `docs/internals/pacing.md` lists as a limit.
    cells.push(Cell { open: OpenConnections::OneGivesErrors, new: NewConnections::GiveErrors, traffic: Traffic::None });
    for new in [NewConnections::Work, NewConnections::AreRefused, NewConnections::Hang] {
        cells.push(Cell { open: OpenConnections::OnlyOneGivesChanceErrors, new, traffic: Traffic::None });
    }
    for new in [NewConnections::Work, NewConnections::AreRefused] {
        for traffic in [Traffic::None, Traffic::BurstsOfReads] {
            cells.push(Cell { open: OpenConnections::TwoGiveErrors, new, traffic });
        }
    }

    assert_expected_outcomes(&cells).await;
}
