//! The two services that the test offers to deployed replicas: a table that enforces the replicas' IAM policies, and a
//! *journal*, which is a TCP server to which the replicas report their work.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::spawn;
use std::time::Duration;

use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::exclusion::{Hold, assert_exclusive, terms};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::wait_until;

/// The name of the election in the deployment templates of `packaging/`.
pub(crate) const NAME: &str = "nightly-billing";

/// The address at which the test serves the table and receives the replicas' reports, in each network namespace.
const SITE_ADDRESS: &str = "10.99.0.1";

/// Identifies the replica that has opened a connection. Replicas in different networks can have the same address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    network: usize,
    address: IpAddr,
}

/// A line that a replica has sent to the test with the shell helpers in `app/journal`. The replica was allowed to work
/// at some moment between `before` and `after`, which are values of [`uptime`].
#[derive(Debug, Clone)]
pub(crate) struct Report {
    /// The unit of work: `leader`, or the name of a shard or a job.
    pub(crate) work: String,
    pub(crate) fencing_token: u64,
    pub(crate) before: Duration,
    pub(crate) after: Duration,
    pub(crate) host: String,
    /// The release of the application.
    pub(crate) release: u32,
    pub(crate) origin: Origin,
}

/// The state that the test shares with the threads that serve connections.
#[derive(Default)]
struct Shared {
    reports: Vec<Report>,
    has_test_ended: bool,
    partition: Partition,
}

/// Which replicas can't reach the table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Partition {
    #[default]
    None,
    Replica(Origin),
    AllReplicas,
}

pub(crate) struct Site {
    pub(crate) aws: Aws,
    /// The number of network namespaces for which [`Site::listen_in`] was called.
    networks: AtomicUsize,
    shared: Arc<Mutex<Shared>>,
}

/// The time since the start of the kernel, which all machines and containers share.
pub(crate) fn uptime() -> Duration {
    let text = std::fs::read_to_string("/proc/uptime").unwrap();
    parse_uptime(text.split(' ').next().unwrap()).unwrap()
}

/// Parses seconds with two decimals.
fn parse_uptime(text: &str) -> Option<Duration> {
    let hundredths: u64 = text.replace('.', "").parse().ok()?;
    Some(Duration::from_millis(10 * hundredths))
}

impl Site {
    pub(crate) fn new() -> Self {
        let aws = Aws::start();
        aws.enforce(aws.policies("candidate scheduler shard-member", NAME));
        Self { aws, networks: AtomicUsize::new(0), shared: Arc::default() }
    }

    /// Serves the table and receives the replicas' reports in a network namespace. Returns the environment variables
    /// with which a replica in that namespace finds both services.
    pub(crate) fn listen_in(&self, namespace: &Path) -> Vec<(&'static str, String)> {
        let namespace = std::fs::File::open(namespace).unwrap();
        // A socket stays in the network namespace of the thread that has created it.
        let binding = spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            let bind = || TcpListener::bind((SITE_ADDRESS, 0)).unwrap();
            (bind(), bind())
        });
        let (table, journal) = binding.join().unwrap();
        let table_port = table.local_addr().unwrap().port();
        let journal_port = journal.local_addr().unwrap().port();

        let network = self.networks.fetch_add(1, Ordering::Relaxed);
        let store_port = self.aws.port;
        self.accept(table, network, move |shared, client, origin| proxy_to_store(shared, &client, origin, store_port));
        self.accept(journal, network, |shared, client, origin| {
            for line in BufReader::new(client).lines().map_while(Result::ok) {
                shared.lock().unwrap().reports.extend(Report::parse(&line, origin));
            }
        });

        vec![
            ("AWS_ENDPOINT_URL", format!("http://{SITE_ADDRESS}:{table_port}")),
            ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
            ("AWS_ACCESS_KEY_ID", "test".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "test".to_owned()),
            ("AWS_REGION", "eu-west-1".to_owned()),
            ("JOURNAL", journal_port.to_string()),
        ]
    }

    /// Serves each connection in a thread of its own, until the test ends.
    fn accept(
        &self,
        listener: TcpListener,
        network: usize,
        serve: impl Fn(&Mutex<Shared>, TcpStream, Origin) + Copy + Send + 'static,
    ) {
        let shared = Arc::clone(&self.shared);
        spawn(move || {
            // Stop accepting when the test ends, because its pods may outlive it and would otherwise reach the table of
            // another test that has reused the port.
            while let Ok((client, address)) = listener.accept()
                && !shared.lock().unwrap().has_test_ended
            {
                let shared = Arc::clone(&shared);
                let origin = Origin { network, address: address.ip() };
                spawn(move || serve(&shared, client, origin));
            }
        });
    }

    pub(crate) fn set_partition(&self, partition: Partition) {
        self.shared.lock().unwrap().partition = partition;
    }

    /// The reports since `time`, grouped by election, shard or job, and sorted by time.
    pub(crate) fn reports_since(&self, time: Duration) -> BTreeMap<String, Vec<Report>> {
        let mut by_work = BTreeMap::<_, Vec<_>>::new();
        for report in self.shared.lock().unwrap().reports.iter().filter(|report| report.before >= time) {
            by_work.entry(report.work.clone()).or_default().push(report.clone());
        }
        for reports in by_work.values_mut() {
            reports.sort_by_key(|report| report.before);
        }
        by_work
    }

    /// Waits until `work_units` units of work each have a new report, and the latest report of each satisfies
    /// `is_wanted`. Returns those latest reports.
    #[track_caller]
    pub(crate) fn wait_for_reports(
        &self,
        what: &str,
        work_units: usize,
        is_wanted: impl Fn(&Report) -> bool,
    ) -> Vec<Report> {
        let began_at = uptime();
        let mut latest = BTreeMap::new();
        let mut seen = 0;

        wait_until(what, || {
            let reports = &self.shared.lock().unwrap().reports;
            for report in reports[seen..].iter().filter(|report| report.before > began_at) {
                latest.insert(report.work.clone(), report.clone());
            }
            seen = reports.len();
            latest.values().filter(|report| is_wanted(report)).count() >= work_units
        });

        latest.into_values().filter(is_wanted).collect()
    }

    /// Waits for a new report that satisfies `is_wanted`, and returns it.
    #[track_caller]
    pub(crate) fn wait_for_report(&self, what: &str, is_wanted: impl Fn(&Report) -> bool) -> Report {
        self.wait_for_reports(what, 1, is_wanted).remove(0)
    }

    /// Waits for any new report, and returns it.
    #[track_caller]
    pub(crate) fn wait_for_work(&self, what: &str) -> Report {
        self.wait_for_report(what, |_| true)
    }

    /// The longest gap between two consecutive terms of one election, shard or job. Ignores gaps that ended before
    /// `time`.
    pub(crate) fn longest_gap_since(&self, time: Duration) -> Duration {
        let mut longest = Duration::ZERO;
        for reports in self.reports_since(Duration::ZERO).values() {
            for (last, next) in reports.iter().zip(&reports[1..]) {
                if last.fencing_token != next.fencing_token && next.before >= time {
                    longest = longest.max(next.after.saturating_sub(last.before));
                }
            }
        }
        longest
    }

    /// Checks that no two terms of one election, shard or job have overlapped, and that the IAM policies have allowed
    /// each request.
    #[track_caller]
    pub(crate) fn assert_no_overlap_or_denial(&self) {
        let by_work = self.reports_since(Duration::ZERO);
        assert!(!by_work.is_empty(), "no replica has reported any work");
        for reports in by_work.values() {
            assert_exclusive(&terms(reports.iter().map(Report::hold)));
        }

        let denied = self.aws.denied();
        assert!(denied.is_empty(), "the role of the templates does not allow {denied:?}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if let Ok(mut shared) = self.shared.lock() {
            shared.has_test_ended = true;
        }
    }
}

impl Report {
    /// Returns `None` for an incomplete line, whose writer was killed.
    fn parse(line: &str, origin: Origin) -> Option<Self> {
        let words: Vec<&str> = line.split(' ').collect();
        let [work, fencing_token, before, after, host, release] = words[..] else { return None };
        Some(Self {
            work: work.to_owned(),
            fencing_token: fencing_token.parse().ok()?,
            before: parse_uptime(before)?,
            after: parse_uptime(after)?,
            host: host.to_owned(),
            release: release.parse().ok()?,
            origin,
        })
    }

    /// What the report proves: the term had begun by `after`, and had not ended at `before`.
    fn hold(&self) -> Hold<&str> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap();
        Hold {
            holder: &self.host,
            token: Some(self.fencing_token),
            from: millis(self.after),
            until: millis(self.before),
        }
    }
}

/// Connects a replica to the store, which listens on the host's loopback address.
fn proxy_to_store(shared: &Mutex<Shared>, client: &TcpStream, origin: Origin, store_port: u16) {
    let Ok(store) = TcpStream::connect(("127.0.0.1", store_port)) else { return };
    _ = client.set_nodelay(true);
    _ = store.set_nodelay(true);

    std::thread::scope(|scope| {
        scope.spawn(|| forward(shared, origin, client, &store));
        forward(shared, origin, &store, client);
    });
}

/// Copies one direction of a connection. Once a partition has hit that direction, all further bytes are lost, as behind
/// a firewall that drops packets.
fn forward(shared: &Mutex<Shared>, origin: Origin, mut from: &TcpStream, mut to: &TcpStream) {
    let mut bytes = [0; 4_096];
    let mut is_lost = false;
    while let Ok(length @ 1..) = from.read(&mut bytes) {
        let partition = shared.lock().unwrap().partition;
        is_lost |= partition == Partition::AllReplicas || partition == Partition::Replica(origin);
        if !is_lost && to.write_all(&bytes[..length]).is_err() {
            break;
        }
    }
    _ = to.shutdown(Shutdown::Both);
}
