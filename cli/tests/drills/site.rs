//! A deployment: replicas with the default timing, their table, and the Prometheus that scrapes them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::File;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Running, Server, built_program, copy_environment, descendants, outlive};
use rustix::process::{Signal, kill_process};

use crate::prometheus::{Alert, Prometheus};

/// The name of every election and every group of shards in these tests.
pub(crate) const NAME: &str = "billing";
/// The owner names of the two replicas that most drills start.
pub(crate) const REPLICAS: [&str; 2] = ["web-1", "web-2"];
pub(crate) const RUN_WORKER: &str = "dynamo-elector run billing -- sh worker";
pub(crate) const RUN_WITH_FENCE_RECORD: &str = "dynamo-elector run billing --fence-record -- sh worker";
/// The id of the operator's access key. The replicas sign their requests with other keys.
pub(crate) const OPERATOR_KEY: &str = "OPERATOR";

/// The script `worker`, which appends to the journal. It fails while the file `broken` exists, as a bad release does.
const WORKER: &str = r#"
while [ ! -e broken ]; do echo "$(date +%s%N) $ELECTION_FENCING_TOKEN $$" >> journal; sleep 0.5; done
echo "worker: no column named amount" >&2; exit 3
"#;
/// How long [`Site::assert_stays_calm`] watches for alerts. Alerts that could become pending while healthy replicas
/// start have a `for:` of at most five minutes, which these tests shorten to 30 s.
const CALM_PERIOD: Duration = Duration::from_secs(36);

pub(crate) struct Site {
    /// The replicas, keyed by owner name. This field comes first, so that the replicas are dropped before the table.
    replicas: BTreeMap<&'static str, Replica>,
    pub(crate) aws: Aws,
    prometheus: Option<Prometheus>,
}

struct Replica {
    process: Running,
    /// The address of the replica's HTTP server.
    address: String,
}

/// Repeats `attempt` until it succeeds. The timeout allows several leases to expire, or a Prometheus alert to fire.
#[track_caller]
pub(crate) fn eventually<T, E: Debug>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(answer) => return answer,
            Err(last) => assert!(start.elapsed() < Duration::from_secs(180), "{what}: not in time; last: {last:#?}"),
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Prints a message with the name of the current drill, because drills run concurrently.
pub(crate) fn report(message: &str) {
    println!("[{}] {message}", std::thread::current().name().unwrap_or_default());
}

impl Site {
    pub(crate) fn monitored() -> Self {
        let mut site = Self::unmonitored();
        site.prometheus = Some(Prometheus::start());
        site
    }

    /// A site without Prometheus, for drills that wait for no alert.
    pub(crate) fn unmonitored() -> Self {
        let aws = Aws::start();
        aws.write("worker", WORKER);
        Self { replicas: BTreeMap::new(), aws, prometheus: None }
    }

    pub(crate) fn prometheus(&self) -> &Prometheus {
        self.prometheus.as_ref().unwrap()
    }

    /// Starts both [`REPLICAS`] with this command line.
    pub(crate) fn with_replicas(mut self, line: &str) -> Self {
        for owner in REPLICAS {
            self.start(owner, line);
        }
        self
    }

    /// A shell that runs `line` with the program in its `PATH`, and with AWS settings that lead to the site's table.
    pub(crate) fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(self.aws.home()).stdin(Stdio::null());

        copy_environment(&self.aws.command(""), &mut shell);
        let path = format!("{}:{}", built_program().parent().unwrap().display(), std::env::var("PATH").unwrap());
        shell.env("PATH", path);
        shell
    }

    /// Starts or replaces a replica, and adds an HTTP server to its command line. Its output goes to `{owner}.log`.
    pub(crate) fn start(&mut self, owner: &'static str, line: &str) {
        self.replicas.remove(owner);

        let option = if line.contains(" serve ") { "--listen" } else { "--http" };
        let line = line.replacen(NAME, &format!("{NAME} {option} 127.0.0.1:0 --id {owner}"), 1);
        let log_name = format!("{owner}.log");
        let log = File::create(self.aws.home().join(&log_name)).unwrap();
        let mut command = self.shell(&format!("exec {line}"));
        command.env("DYNAMO_ELECTOR_OWNER", owner).stdout(log.try_clone().unwrap()).stderr(log);
        let process = Running::start(command);

        let announcement = self.aws.table.wait_for_line(&log_name, "HTTP on http://");
        let (_, address) = announcement.split_once("http://").unwrap();
        self.replicas.insert(owner, Replica { process, address: address.to_owned() });

        if let Some(prometheus) = &self.prometheus {
            let addresses: Vec<&str> = self.replicas.values().map(|replica| replica.address.as_str()).collect();
            prometheus.set_targets(&addresses);
        }
    }

    pub(crate) fn process(&mut self, owner: &str) -> &mut Running {
        &mut self.replicas.get_mut(owner).unwrap().process
    }

    pub(crate) fn address(&self, owner: &str) -> &str {
        &self.replicas[owner].address
    }

    pub(crate) fn server(&self, owner: &str) -> Server {
        Server::Tcp(self.address(owner).to_owned())
    }

    pub(crate) fn log(&self, owner: &str) -> Vec<String> {
        self.aws.table.lines(&format!("{owner}.log"))
    }

    /// Kills a replica together with its guard process, as when its machine dies. Nothing releases its lease.
    pub(crate) fn crash(&mut self, owner: &str) {
        let process = self.process(owner);
        process.signal(Signal::STOP);

        let tree = descendants(process.pid());
        outlive(&tree, || {
            for pid in &tree {
                // A worker's `sleep` may have ended.
                _ = kill_process(*pid, Signal::KILL);
            }
        });

        process.signal(Signal::KILL);
        process.ended();
    }

    pub(crate) fn stop(&mut self, owner: &str) {
        let process = self.process(owner);
        process.signal(Signal::TERM);
        process.ended();
    }

    /// Writes an item whose attributes are all strings, as another program could.
    pub(crate) fn put(&self, item: &[(&str, &str)]) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(self.aws.table.put_texts(item));
    }

    pub(crate) fn remove_file(&self, file: &str) {
        std::fs::remove_file(self.aws.home().join(file)).unwrap();
    }

    /// Waits until a replica says that it leads, and returns the replica's owner name.
    #[track_caller]
    pub(crate) fn wait_for_leader(&self) -> &'static str {
        let leads = |owner: &str| self.server(owner).send("GET /leader", "").is_ok_and(|reply| reply.status == 200);
        eventually("a leader", || self.replicas.keys().copied().find(|owner| leads(owner)).ok_or("no replica leads"))
    }

    /// Waits until Prometheus has scraped each replica, and no alert is firing or pending.
    #[track_caller]
    pub(crate) fn wait_until_calm(&self) {
        eventually("a site without alerts", || {
            let scraped = self.prometheus().query("up == 1").len();
            let alerts = self.prometheus().alerts();
            if scraped == self.replicas.len() && alerts.is_empty() {
                Ok(())
            } else {
                Err(format!("{scraped} replicas are scraped, with the alerts {alerts:?}"))
            }
        });
    }

    /// Checks that no alert fires for [`CALM_PERIOD`], and that no alert stays pending afterwards.
    #[track_caller]
    pub(crate) fn assert_stays_calm(&self) {
        self.wait_until_calm();
        std::thread::sleep(CALM_PERIOD);
        self.wait_until_calm();

        let query = format!(r#"last_over_time(ALERTS{{alertstate="firing"}}[{CALM_PERIOD:?}])"#);
        let fired = self.prometheus().query(&query);
        assert!(fired.is_empty(), "alerts have fired: {fired:#?}");
    }

    /// Waits until the alert `name` fires with `text` in its summary.
    #[track_caller]
    pub(crate) fn wait_for_alert(&self, name: &str, text: &str) -> Alert {
        let is_expected = |alert: &Alert| alert.name == name && alert.is_firing && alert.summary.contains(text);
        let start = Instant::now();
        let alert = eventually(name, || {
            let mut alerts = self.prometheus().alerts();
            match alerts.iter().position(is_expected) {
                Some(index) => Ok(alerts.swap_remove(index)),
                None => Err(alerts),
            }
        });

        report(&format!("after {} s: {name}: {}", start.elapsed().as_secs(), alert.summary));
        alert
    }

    #[track_caller]
    pub(crate) fn wait_until_resolved(&self, alert: &Alert) {
        eventually(&format!("the end of {}", alert.name), || {
            match self.prometheus().alerts().into_iter().find(|active| active.name == alert.name) {
                Some(active) => Err(active),
                None => Ok(()),
            }
        });
    }

    /// Calls [`wait_for_work_in`](Self::wait_for_work_in) for the file `journal`.
    #[track_caller]
    pub(crate) fn wait_for_work(&self) {
        self.wait_for_work_in("journal");
    }

    #[track_caller]
    pub(crate) fn wait_for_work_with_token_above(&self, fencing_token: u64) {
        eventually("a higher fencing token", || {
            let latest = self.aws.table.effects().pop().map(|effect| effect.token);
            if latest > Some(fencing_token) { Ok(()) } else { Err(latest) }
        });
        self.wait_for_work();
    }

    /// Waits for two new lines in a journal, and checks that no two terms overlap in that journal.
    #[track_caller]
    pub(crate) fn wait_for_work_in(&self, journal: &str) {
        let count_lines = || self.aws.table.lines(journal).len();
        let before = count_lines();
        eventually("the work", || if count_lines() >= before + 2 { Ok(()) } else { Err(before) });
        self.aws.table.assert_no_overlap_in(journal);
    }
}

impl Drop for Site {
    /// Prints the end of each replica's log if the drill has failed.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for owner in self.replicas.keys() {
            let log = self.log(owner);
            let last_lines = &log[log.len().saturating_sub(40)..];
            println!("{owner}:\n{}", last_lines.join("\n"));
        }
    }
}
