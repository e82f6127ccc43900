//! A deployment: replicas with the default timing, their table, and the Prometheus that scrapes them.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Command;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Running, Server, built_program, descendants, outlive};
use rustix::process::{Signal, kill_process};

use crate::prometheus::{Alert, Prometheus};

/// The name of each election and group.
pub(crate) const NAME: &str = "billing";
pub(crate) const RUN: &str = "dynamo-elector run billing -- sh worker";
/// The id of the operator's key. The replicas have another one.
pub(crate) const OPERATOR: &str = "OPERATOR";
/// Appends to the journal. It fails while the file `broken` exists, as a bad release does.
const WORKER: &str = r#"
while [ ! -e broken ]; do echo "$(date +%s%N) $ELECTION_FENCING_TOKEN $$" >> journal; sleep 0.5; done
echo "worker: no column named amount" >&2; exit 3
"#;
/// The longest `for:` that a healthy start could reach, five minutes, in the time of this Prometheus.
const QUIET: Duration = Duration::from_secs(36);

pub(crate) struct Site {
    /// By their owners. They end before the table does.
    replicas: BTreeMap<&'static str, (Running, String)>,
    pub(crate) aws: Aws,
    prometheus: Option<Prometheus>,
}

/// Waits for what takes several leases, or an alert's `for:`.
#[track_caller]
pub(crate) fn eventually<T, E: std::fmt::Debug>(what: &str, mut ask: impl FnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match ask() {
            Ok(answer) => return answer,
            Err(last) => assert!(start.elapsed() < Duration::from_secs(180), "{what}: not in time; last: {last:#?}"),
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

impl Site {
    pub(crate) fn new() -> Self {
        let mut site = Self::unmonitored();
        site.prometheus = Some(Prometheus::start());
        site
    }

    /// For drills that wait for no alert.
    pub(crate) fn unmonitored() -> Self {
        let aws = Aws::start();
        aws.write("worker", WORKER);
        Self { replicas: BTreeMap::new(), aws, prometheus: None }
    }

    pub(crate) fn prometheus(&self) -> &Prometheus {
        self.prometheus.as_ref().unwrap()
    }

    /// Two replicas with these arguments.
    pub(crate) fn with(mut self, arguments: &str) -> Self {
        for owner in ["web-1", "web-2"] {
            self.start(owner, &format!("dynamo-elector {arguments}"));
        }
        self
    }

    /// A line of a shell on a machine whose settings lead to the table.
    pub(crate) fn shell(&self, line: &str) -> Command {
        let (mut shell, program) = (Command::new("sh"), self.aws.command(""));
        for (name, value) in program.get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        let path = format!("{}:{}", built_program().parent().unwrap().display(), std::env::var("PATH").unwrap());
        shell.args(["-c", line]).current_dir(self.aws.home()).env("PATH", path).stdin(std::process::Stdio::null());
        shell
    }

    /// Starts a replica with a server, or replaces it. Its output goes to `{owner}.log`.
    pub(crate) fn start(&mut self, owner: &'static str, line: &str) {
        self.replicas.remove(owner);
        let option = if line.contains(" serve ") { "--listen" } else { "--http" };
        let line = line.replacen(NAME, &format!("{NAME} {option} 127.0.0.1:0 --id {owner}"), 1);
        let (mut command, log) = (self.shell(&format!("exec {line}")), format!("{owner}.log"));
        let file = File::create(self.aws.home().join(&log)).unwrap();
        command.env("DYNAMO_ELECTOR_OWNER", owner).stdout(file.try_clone().unwrap()).stderr(file);
        let process = Running::start(command);
        let address = self.aws.table.wait_for_line(&log, "HTTP on http://").split_once("http://").unwrap().1.to_owned();
        self.replicas.insert(owner, (process, address));
        if let Some(prometheus) = &self.prometheus {
            prometheus.scrape(&self.replicas.values().map(|(_, address)| address.clone()).collect::<Vec<_>>());
        }
    }

    pub(crate) fn process(&mut self, owner: &str) -> &mut Running {
        &mut self.replicas.get_mut(owner).unwrap().0
    }

    /// Kills a replica together with its guard process, as when its machine dies. Nothing releases its lease.
    pub(crate) fn crash(&mut self, owner: &str) {
        let process = self.process(owner);
        process.signal(Signal::STOP);
        let tree = descendants(process.pid());
        // A worker's `sleep` may have ended.
        outlive(&tree, || tree.iter().for_each(|pid| _ = kill_process(*pid, Signal::KILL)));
        process.signal(Signal::KILL);
        process.ended();
    }

    pub(crate) fn stop(&mut self, owner: &str) {
        self.process(owner).signal(Signal::TERM);
        self.process(owner).ended();
    }

    /// Writes an item of texts, as another program could.
    pub(crate) fn put(&self, item: &[(&str, &str)]) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(self.aws.table.put_texts(item));
    }

    pub(crate) fn address(&self, owner: &str) -> &str {
        &self.replicas[owner].1
    }

    /// Waits until a replica says that it leads.
    pub(crate) fn leader(&self) -> &'static str {
        let leads =
            |address: &str| Server::Tcp(address.into()).send("GET /leader", "").is_ok_and(|it| it.status == 200);
        eventually("a leader", || self.replicas.keys().copied().find(|owner| leads(self.address(owner))).ok_or(()))
    }

    /// Waits until Prometheus has seen each replica, and no alert fires or is about to.
    pub(crate) fn is_calm(&self) {
        eventually("calm", || {
            let (scraped, alerts) = (self.prometheus().query("up == 1").len(), self.prometheus().alerts());
            if scraped == self.replicas.len() && alerts.is_empty() { Ok(()) } else { Err((scraped, alerts)) }
        });
    }

    /// No alert fires for a while, and none is about to fire afterwards.
    pub(crate) fn stays_calm(&self) {
        self.is_calm();
        std::thread::sleep(QUIET);
        self.is_calm();
        let fired = self.prometheus().query(&format!(r#"last_over_time(ALERTS{{alertstate="firing"}}[{QUIET:?}])"#));
        assert!(fired.is_empty(), "{fired:#?}");
    }

    /// Waits until this alert fires with this text in its summary.
    pub(crate) fn alert(&self, name: &str, text: &str) -> Alert {
        let start = Instant::now();
        let alert = eventually(name, || {
            let mut alerts = self.prometheus().alerts();
            let found = alerts.iter().position(|it| it.name == name && it.is_firing && it.summary.contains(text));
            found.map(|index| alerts.swap_remove(index)).ok_or(alerts)
        });
        let drill = std::thread::current().name().unwrap_or_default().to_owned();
        println!("[{drill}] after {} s: {name}: {}", start.elapsed().as_secs(), alert.summary);
        alert
    }

    pub(crate) fn alert_ends(&self, alert: &Alert) {
        eventually(&format!("the end of {}", alert.name), || {
            self.prometheus().alerts().into_iter().find(|it| it.name == alert.name).map_or(Ok(()), Err)
        });
    }

    /// Waits for new lines in a journal, in which no two terms may overlap.
    pub(crate) fn works(&self, journal: &str) {
        let lines = || self.aws.table.lines(journal).len();
        let before = lines();
        eventually("the work", || if lines() > before + 1 { Ok(()) } else { Err(before) });
        self.aws.table.assert_no_overlap_in(journal);
    }

    pub(crate) fn remove(&self, file: &str) {
        std::fs::remove_file(self.aws.home().join(file)).unwrap();
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for owner in self.replicas.keys().filter(|_| std::thread::panicking()) {
            let log = self.aws.table.lines(&format!("{owner}.log"));
            println!("{owner}:\n{}", log[log.len().saturating_sub(40)..].join("\n"));
        }
    }
}
