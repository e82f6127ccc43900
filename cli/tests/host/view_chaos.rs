//! Checks that the *views* of an election, such as `status`, `top` and the web pages, report nothing false. Workers are
//! killed and partitioned from the table, and the processes that show the views are suspended and partitioned.
//! Everything that a view reports is compared with the workers' journal.

mod statements;
mod truth;

use std::io::Read;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Running, Server as Pages, children, start_on_controlling_terminal, wait_until};
use dynamo_elector_rig::server::{Distance, Faults, Server};
use fastrand::Rng;
use rustix::process::Signal;

use crate::chaos::{chaos_duration, chaos_seed};
use statements::Screen;
use truth::{Claim, Statement, now};

const WORKER: &str = r#"while true; do echo "$(date +%s%N) $ELECTION_FENCING_TOKEN main" >> journal; sleep 0.1; done"#;
const QUERIES: [&str; 4] = ["status e", "history e", "list", "doctor e"];
/// The commands and web pages that show the election's state, in alphabetical order.
const VIEWS: [&str; 8] = ["doctor", "history", "list", "pages of run", "status", "top", "ui", "watch"];
/// The milliseconds that a suspended `watch` process may need after it resumes to print the current state.
const CATCH_UP: u64 = 2_000;

/// What happens to the leader.
#[derive(Clone, Copy)]
enum Fault {
    Stop,
    Kill,
    /// Partitions the leader from the table and then kills it, so that its surviving guard process can't release the
    /// lease.
    CutOffAndKill,
    CutOff,
}

/// The state that the test's threads share. One thread injects faults into the replicas, and the other threads record
/// what commands such as `status` and `top` report.
struct Experiment {
    aws: Aws,
    table: Server,
    is_over: AtomicBool,
    statements: Mutex<Vec<Statement>>,
}

fn random_time(rng: &mut Rng, millis: Range<u64>) -> Duration {
    Duration::from_millis(rng.u64(millis))
}

impl Experiment {
    fn command(&self, network: &Server, line: &str) -> Command {
        self.aws.command(&format!("--endpoint-url {} --timing aggressive {line}", network.url()))
    }

    /// Serves the table on another port, so that the test can partition one process without affecting the others.
    fn new_network(&self) -> Server {
        self.table.open_port(Distance { round_trip: Duration::from_millis(20), ..Distance::default() })
    }

    fn goes_on(&self) -> bool {
        !self.is_over.load(Ordering::SeqCst)
    }

    /// Records what the command or page `view` has reported about the election. Each claim must have been true at some
    /// time between `from` and now.
    fn record(&self, view: &'static str, from: u64, claims: Vec<Claim>) {
        let until = now();
        self.statements.lock().unwrap().extend(claims.into_iter().map(|claim| Statement { view, from, until, claim }));
    }

    fn start_replica(&self, network: &Server, index: usize) -> Running {
        let options =
            format!("--owner web-{index} -q run --name e --restart-limit 1000/1s --http unix:web-{index}.sock");
        let mut command = self.command(network, &options);
        command.args(["--", "sh", "-c", WORKER]).stderr(Stdio::null());
        Running::start(command)
    }

    /// Runs two replicas and repeatedly injects faults into their leader. Ends the experiment after `duration`.
    fn disturb_workers(&self, mut rng: Rng, duration: Duration) {
        let networks = [self.new_network(), self.new_network()];
        let end = Instant::now() + duration;
        // Setting a replica to `None` kills its process.
        let mut replicas = [0, 1].map(|index| Some(self.start_replica(&networks[index], index)));

        while Instant::now() < end {
            sleep(random_time(&mut rng, 4_000..14_000));
            let has_guard = |replica: &Running| !children(replica.pid()).is_empty();
            let leader =
                replicas.iter().position(|replica| replica.as_ref().is_some_and(has_guard)).unwrap_or_default();
            let fault = [Fault::Stop, Fault::Kill, Fault::CutOffAndKill, Fault::CutOff][usize::from(rng.u8(..4))];

            // Half of the time, no follower is left to take over.
            if rng.bool() {
                replicas[1 - leader] = None;
            }
            match fault {
                Fault::Stop => {
                    let mut replica = replicas[leader].take().unwrap();
                    replica.signal(Signal::TERM);
                    replica.ended();
                }
                Fault::Kill => replicas[leader] = None,
                Fault::CutOffAndKill => {
                    networks[leader].hang();
                    replicas[leader] = None;
                }
                Fault::CutOff => networks[leader].hang(),
            }

            sleep(random_time(&mut rng, 1_000..12_000));
            for (index, replica) in replicas.iter_mut().enumerate() {
                networks[index].set_faults(Faults::default());
                if replica.is_none() {
                    *replica = Some(self.start_replica(&networks[index], index));
                }
            }
        }
        self.is_over.store(true, Ordering::SeqCst);
    }

    /// Alternately lets the process `viewer` run, and partitions it from the table or suspends it. While the process is
    /// not suspended, calls `read_view` four times a second, with the time at which the process was last resumed.
    fn disturb_viewer(&self, mut rng: Rng, network: &Server, viewer: &Running, mut read_view: impl FnMut(u64)) {
        let mut keep_reading = |duration: Duration, resumed_at: u64| {
            let end = Instant::now() + duration;
            while self.goes_on() && Instant::now() < end {
                read_view(resumed_at);
                sleep(Duration::from_millis(250));
            }
        };

        let mut resumed_at = 0;
        while self.goes_on() {
            keep_reading(random_time(&mut rng, 2_000..9_000), resumed_at);
            if rng.bool() {
                network.hang();
                keep_reading(random_time(&mut rng, 1_000..12_000), resumed_at);
                network.set_faults(Faults::default());
            } else {
                viewer.signal(Signal::STOP);
                sleep(random_time(&mut rng, 1_000..12_000));
                resumed_at = now();
                viewer.signal(Signal::CONT);
            }
        }
    }

    /// Reads the overview and the page of the election, unless the server is down.
    fn read_pages(&self, view: &'static str, socket: &str) {
        for path in ["", "election?name=e"] {
            let from = now();
            if let Ok(page) = Pages::Unix(self.aws.home().join(socket)).send(&format!("GET /ui/{path}"), "") {
                self.record(view, from, statements::of_page(&page.body));
            }
        }
    }

    fn follow_ui(&self, rng: Rng) {
        let network = self.new_network();
        let ui = Running::start(self.command(&network, "ui --listen unix:ui.sock"));
        self.disturb_viewer(rng, &network, &ui, |_| self.read_pages("ui", "ui.sock"));
    }

    fn follow_top(&self, rng: Rng) {
        let network = self.new_network();
        let (top, mut terminal) = start_on_controlling_terminal(self.command(&network, "top"));
        let mut screen = Screen::default();
        let mut read_at = now();

        self.disturb_viewer(rng, &network, &top, |_| {
            let previous_read_at = std::mem::replace(&mut read_at, now());
            let mut output = Vec::new();
            // A terminal without further output returns an error.
            _ = terminal.read_to_end(&mut output);
            if screen.draw(&output) {
                self.record("top", previous_read_at, screen.claims());
            }
        });
    }

    /// `watch` prints only changes, so its latest line must stay true until it prints the next line.
    fn follow_watch(&self, rng: Rng) {
        let network = self.new_network();
        let watch = self.aws.table.logged(self.command(&network, "watch e --json"));
        let mut lines_read = 0;
        let mut lasting_claim = None;
        let mut read_at = now();

        self.disturb_viewer(rng, &network, &watch, |resumed_at| {
            let previous_read_at = std::mem::replace(&mut read_at, now());
            for line in self.aws.table.lines("output").iter().skip(lines_read) {
                lines_read += 1;
                if let Some(event) = statements::of_event(line) {
                    self.record("watch", previous_read_at, event.claims);
                    lasting_claim = Some(event.lasting_claim);
                }
            }

            if now() > resumed_at + CATCH_UP {
                self.record("watch", now(), Vec::from_iter(lasting_claim));
            }
        });
    }

    /// Runs the queries in turn. Of twelve queries, one is cut off and one is suspended on average.
    fn repeat_queries(&self, mut rng: Rng) {
        let network = self.new_network();
        for query in QUERIES.iter().cycle().take_while(|_| self.goes_on()) {
            let mut command = self.command(&network, &format!("{query} --json"));
            command.stdout(Stdio::piped()).stderr(Stdio::null());
            let started_at = now();
            let mut process = Running::start(command);

            sleep(random_time(&mut rng, 0..600));
            match rng.u8(..12) {
                0 => {
                    network.hang();
                    sleep(random_time(&mut rng, 1_000..8_000));
                    network.set_faults(Faults::default());
                }
                1 => {
                    process.signal(Signal::STOP);
                    sleep(random_time(&mut rng, 1_000..8_000));
                    process.signal(Signal::CONT);
                }
                _ => {}
            }

            let mut answer = String::new();
            process.0.stdout.take().unwrap().read_to_string(&mut answer).unwrap();
            let view = query.split(' ').next().unwrap();
            self.record(view, started_at, statements::of_answer(view, &answer));
        }
    }
}

#[test]
fn no_view_contradicts_the_journal() {
    let seed = chaos_seed();
    let mut rng = Rng::with_seed(seed);
    let aws = Aws::start();
    let table = Server::of(&Embedded::open(aws.table.file()).unwrap());
    let experiment = &Experiment { aws, table, is_over: AtomicBool::new(false), statements: Mutex::default() };
    let place = &experiment.aws.table;

    std::thread::scope(|scope| {
        let rng_of_workers = rng.fork();
        scope.spawn(move || experiment.disturb_workers(rng_of_workers, chaos_duration(45)));
        wait_until("the first term", || !place.effects().is_empty());

        for viewer in [
            Experiment::follow_ui,
            Experiment::follow_top,
            Experiment::follow_watch,
            Experiment::repeat_queries,
            Experiment::repeat_queries,
        ] {
            let rng = rng.fork();
            scope.spawn(move || viewer(experiment, rng));
        }
        while experiment.goes_on() {
            experiment.read_pages("pages of run", "web-0.sock");
            sleep(Duration::from_millis(500));
        }
    });

    println!("seed {seed}");
    let history = place.run("history e --json").json();
    let statements = experiment.statements.lock().unwrap();
    truth::assert_all_true(&statements, &place.effects(), &history);
    // `assert_all_true` always accepts `Claim::Unknown`, so check that each command and page has also reported
    // something definite.
    assert_eq!(truth::views_that_name_a_leader_or_none(&statements), VIEWS);
}
