//! A run starts the replicas, injects the planned faults, and ends each fault when its time is over.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dynamo_elector::schedule::JobStatus;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::{Distance, Faults, Server};
use rustix::process::{Pid, Signal, kill_process};
use tokio::runtime::Runtime;

use super::faults::{InjectedFault, Kind, Plan};
use super::job_records::JobRecords;
use super::jobs;
use super::journal::{Belief, MILLISECOND, Process, SECOND, last_belief, nanos};
use super::replica::{ENDPOINT_VARIABLE, JOURNALS_VARIABLE, PROCESS_NUMBER_VARIABLE, REPLICA_VARIABLE};
use super::tables::{Effects, serve};
use crate::support::subprocess;

/// Tells a child process whether it is a replica or only keeps a processor busy.
pub(crate) const ROLE_VARIABLE: &str = "CHAOS_ROLE";
pub(crate) const BUSY_MILLIS_VARIABLE: &str = "CHAOS_BUSY_MILLIS";

/// How often the run looks for faults that must end and for processes that have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A process counts as the current leader if its journal shows a successful `is_valid()` call within this time.
const MAX_BELIEF_AGE: u64 = 250 * MILLISECOND;
/// A replica that has not exited this long after SIGTERM is killed, and the run fails.
const SHUTDOWN_TIMEOUT: u64 = 30 * SECOND;
/// How long the election may take to have a leader again after all faults have ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a fault that must hit the leader waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a process that [`Kind::StopAndReplace`] has suspended runs beside its replacement after SIGCONT.
const TIME_BESIDE_SUCCESSOR: u64 = 3 * SECOND;

struct Replica {
    /// The replica's own port of the server, so that a fault of the network hits only this replica.
    port: Server,
    process: Process,
    /// The running process, or `None` while the replica is down.
    child: Option<Child>,
    is_frozen: bool,
    /// When the process got SIGTERM. From then on its exit is expected.
    terminated_at: Option<u64>,
    /// The index of the fault that affects the replica at the moment.
    current_fault: Option<usize>,
}

impl Replica {
    fn is_running(&self) -> bool {
        self.child.is_some() && !self.is_frozen
    }

    fn is_shutting_down(&self) -> bool {
        self.child.is_some() && self.terminated_at.is_some()
    }

    fn is_healthy(&self) -> bool {
        self.is_running() && self.terminated_at.is_none() && self.current_fault.is_none()
    }

    fn signal(&self, signal: Signal) {
        let Some(child) = &self.child else { return };
        // The process may have ended already, which `Run::reap` notices.
        let _ = kill_process(Pid::from_child(child), signal);
    }

    fn terminate(&mut self) {
        self.terminated_at = Some(now());
        self.signal(Signal::TERM);
    }

    /// Starts the replica's next process, which writes its journals into `folder`.
    fn launch(&mut self, folder: &Path) {
        self.process.number += 1;
        self.terminated_at = None;
        self.is_frozen = false;

        let errors = std::fs::File::create(self.process.file(folder, "errors")).unwrap();
        let child = child_process("replica")
            .env(ENDPOINT_VARIABLE, self.port.url())
            .env(REPLICA_VARIABLE, self.process.replica.to_string())
            .env(PROCESS_NUMBER_VARIABLE, self.process.number.to_string())
            .env(JOURNALS_VARIABLE, folder)
            .stderr(errors)
            .spawn();
        self.child = Some(child.unwrap());
    }
}

/// The end of a fault, which is due later.
struct ScheduledEnd {
    at: u64,
    replica: usize,
    fault: usize,
}

pub(crate) struct Run {
    folder: PathBuf,
    runtime: Runtime,
    replicas: Vec<Replica>,
    pub(crate) effects: Effects,
    pub(crate) job_records: JobRecords,
    pub(crate) faults: Vec<InjectedFault>,
    pub(crate) failures: Vec<String>,
    /// The records of the scheduled jobs, which [`Run::finish`] reads.
    pub(crate) jobs: Vec<JobStatus>,
    /// The parameters with which each entry of `faults` was injected, at the same index.
    plans: Vec<Plan>,
    scheduled_ends: Vec<ScheduledEnd>,
    busy_processes: Vec<Child>,
    /// The processes that [`Kind::StopAndReplace`] has replaced, by the index of the fault.
    replaced_processes: BTreeMap<usize, Child>,
}

/// The command that runs [`super::subprocess_entry_point`] in a child process, as a replica or as CPU load.
fn child_process(role: &str) -> Command {
    let mut command = subprocess("chaos::subprocess_entry_point");
    command.arg("--test-threads=1").env(ROLE_VARIABLE, role).stdin(Stdio::piped()).stdout(Stdio::null());
    command
}

impl Run {
    /// Starts the server and the replicas. The calling thread must also drive the run, because the child processes are
    /// killed when the thread that spawned them exits.
    pub(crate) fn start(folder: &Path, replica_count: usize) -> Self {
        let runtime = Runtime::new().unwrap();
        let effects = Effects::default();
        let job_records = JobRecords::default();
        let server = runtime.block_on(serve(&effects, &job_records));
        let new_replica = |index| Replica {
            port: server.open_port(Distance::default()),
            process: Process { replica: index, number: 0 },
            child: None,
            is_frozen: false,
            terminated_at: None,
            current_fault: None,
        };

        let mut run = Self {
            folder: folder.to_owned(),
            runtime,
            replicas: (0..replica_count).map(new_replica).collect(),
            effects,
            job_records,
            faults: Vec::new(),
            failures: Vec::new(),
            jobs: Vec::new(),
            plans: Vec::new(),
            scheduled_ends: Vec::new(),
            busy_processes: Vec::new(),
            replaced_processes: BTreeMap::new(),
        };
        for replica in &mut run.replicas {
            replica.launch(folder);
        }
        run
    }

    /// Returns the latest journal entry of the process that currently leads, if there is one.
    fn leader(&self) -> Option<Belief> {
        let running = self.replicas.iter().filter(|replica| replica.is_running());
        let beliefs = running.filter_map(|replica| last_belief(&self.folder, replica.process));
        beliefs.filter(|belief| belief.until + MAX_BELIEF_AGE > now()).max_by_key(|belief| belief.fencing_token)
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Returns whether there was a leader before the timeout.
    pub(crate) fn wait_for_leader(&mut self, timeout: Duration) -> bool {
        self.run_until(timeout, |run| run.leader().is_some())
    }

    /// Continues the run until `condition` holds. Returns `false` if the timeout came first.
    pub(crate) fn run_until(&mut self, timeout: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let deadline = now() + nanos(timeout);
        while now() < deadline {
            if condition(self) {
                return true;
            }

            while let Some(position) = self.scheduled_ends.iter().position(|end| end.at <= now()) {
                let due = self.scheduled_ends.swap_remove(position);
                self.end_fault(&due);
            }
            for index in 0..self.replicas.len() {
                self.reap(index);
            }
            self.busy_processes.retain_mut(|child| child.try_wait().unwrap().is_none());
            std::thread::sleep(POLL_INTERVAL);
        }
        false
    }

    /// Injects a fault, unless another fault still affects its target.
    pub(crate) fn inject(&mut self, plan: Plan) {
        if plan.kind == Kind::Starve {
            self.starve(&plan);
            return;
        }

        if plan.hits_leader {
            self.wait_for_leader(LEADER_TIMEOUT);
        }
        let leader = self.leader();
        let index = match leader {
            Some(leader) if plan.hits_leader => leader.process.replica,
            _ => plan.replica,
        };
        let replica = &mut self.replicas[index];
        if !replica.is_healthy() {
            return;
        }

        let process = replica.process;
        let term = leader.filter(|belief| belief.process == process).map(|belief| belief.fencing_token);
        let fault = self.faults.len();
        self.faults.push(InjectedFault { kind: plan.kind, process: Some(process), term, at: now(), until: None });
        self.plans.push(plan);
        replica.current_fault = Some(fault);

        match plan.kind {
            Kind::Kill => {
                replica.signal(Signal::KILL);
                replica.child.take().unwrap().wait().unwrap();
            }
            Kind::Terminate => {
                replica.terminate();
                // `reap` schedules the restart when the process has exited.
                return;
            }
            Kind::Stop | Kind::StopTwoLeases => {
                replica.signal(Signal::STOP);
                replica.is_frozen = true;
            }
            Kind::StopAndReplace => {
                replica.signal(Signal::STOP);
                self.replaced_processes.insert(fault, replica.child.take().unwrap());
                replica.launch(&self.folder);
            }
            _ => replica.port.set_faults(plan.network),
        }
        self.scheduled_ends.push(ScheduledEnd { at: now() + nanos(plan.duration), replica: index, fault });
    }

    fn starve(&mut self, plan: &Plan) {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let at = now();
        for _ in 0..plan.busy_processes_per_processor * processors {
            let mut command = child_process("busy");
            command.env(BUSY_MILLIS_VARIABLE, plan.duration.as_millis().to_string()).stderr(Stdio::null());
            self.busy_processes.push(command.spawn().unwrap());
        }

        let until = Some(at + nanos(plan.duration));
        self.faults.push(InjectedFault { kind: plan.kind, process: None, term: None, at, until });
        self.plans.push(*plan);
    }

    fn end_fault(&mut self, due: &ScheduledEnd) {
        let fault = &mut self.faults[due.fault];
        // Only `StopAndReplace` gets here twice. The first call sends SIGCONT to the replaced process, and the second
        // kills it.
        if fault.until.is_some() {
            self.kill_replaced_process(due);
            return;
        }

        // The end time is recorded before the fault really ends, so that delays measured from it are never too short.
        fault.until = Some(now());
        let replica = &mut self.replicas[due.replica];
        match fault.kind {
            Kind::Kill | Kind::Terminate => replica.launch(&self.folder),
            Kind::Stop | Kind::StopTwoLeases => {
                replica.signal(Signal::CONT);
                replica.is_frozen = false;
            }
            Kind::StopAndReplace => {
                kill_process(Pid::from_child(&self.replaced_processes[&due.fault]), Signal::CONT).unwrap();
                self.scheduled_ends.push(ScheduledEnd { at: now() + TIME_BESIDE_SUCCESSOR, ..*due });
                return;
            }
            _ => replica.port.set_faults(Faults::default()),
        }
        replica.current_fault = None;
    }

    fn kill_replaced_process(&mut self, due: &ScheduledEnd) {
        let mut replaced = self.replaced_processes.remove(&due.fault).unwrap();
        if let Some(status) = replaced.try_wait().unwrap() {
            self.failures.push(format!("a replaced process ended by itself: {status}"));
        }

        // The process may have just ended.
        let _ = replaced.kill();
        replaced.wait().unwrap();
        self.replicas[due.replica].current_fault = None;
    }

    /// Handles the exit of a replica's process, and kills a process whose shutdown takes too long.
    fn reap(&mut self, index: usize) {
        let replica = &mut self.replicas[index];
        let process = replica.process;
        let Some(child) = &mut replica.child else { return };

        let Some(status) = child.try_wait().unwrap() else {
            if replica.terminated_at.is_some_and(|at| now() > at + SHUTDOWN_TIMEOUT) {
                self.failures.push(format!("{process} did not stop after SIGTERM"));
                child.kill().unwrap();
                replica.terminated_at = Some(now());
            }
            return;
        };
        replica.child = None;

        if replica.terminated_at.is_none() {
            self.failures.push(format!("{process} ended by itself: {status}"));
            replica.launch(&self.folder);
            return;
        }

        // Until the process has installed its signal handler, SIGTERM kills the process.
        let handles_signals = process.file(&self.folder, "events").exists();
        if handles_signals && !status.success() {
            self.failures.push(format!("{process} ended after SIGTERM with {status}"));
        }
        if let Some(fault) = replica.current_fault {
            let restart_at = now() + nanos(self.plans[fault].duration);
            self.scheduled_ends.push(ScheduledEnd { at: restart_at, replica: index, fault });
        }
    }

    /// Waits for the end of all faults and for a leader, and then shuts all replicas down.
    pub(crate) fn finish(&mut self) {
        let have_faults_ended = |run: &Self| run.scheduled_ends.is_empty() && !run.is_any_replica_shutting_down();
        if !self.run_until(RECOVERY_TIMEOUT * 2, have_faults_ended) {
            self.failures.push("the faults did not end".to_owned());
        }
        if !self.wait_for_leader(RECOVERY_TIMEOUT) {
            self.failures.push("there is no leader after all faults have ended".to_owned());
        }

        for replica in &mut self.replicas {
            replica.terminate();
        }
        self.run_until(RECOVERY_TIMEOUT * 2, |run| !run.is_any_replica_shutting_down());

        self.jobs = self.runtime.block_on(jobs::statuses(&self.replicas[0].port.url()));
    }

    fn is_any_replica_shutting_down(&self) -> bool {
        self.replicas.iter().any(Replica::is_shutting_down)
    }

    /// All processes that the run has started as replicas.
    pub(crate) fn processes(&self) -> Vec<Process> {
        let mut processes = Vec::new();
        for replica in &self.replicas {
            let latest = replica.process;
            processes.extend((1..=latest.number).map(|number| Process { number, ..latest }));
        }
        processes
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let replicas = self.replicas.iter_mut().filter_map(|replica| replica.child.as_mut());
        for child in replicas.chain(&mut self.busy_processes).chain(self.replaced_processes.values_mut()) {
            // SIGKILL also ends a frozen child. The child may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
