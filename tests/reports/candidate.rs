//! One candidate of an election, and the checks of its status, health, callbacks and gauges.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::{Elector, ElectorBuilder, EndReason, LeaderInfo, Leadership, Role, WorkResult};
use fastrand::Rng;
use tokio::sync::Notify;

use crate::checker::{Checker, Property};
use crate::process::Process;
use crate::story::Period;
use crate::support::{millis, seconds};
use crate::truth::{ELECTION, JOB, Truth, check_follower};
use crate::watcher::{TermPhase, Watcher};

/// How the candidates run the leader's work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderWork {
    Run,
    Callbacks,
    Schedule,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Callback {
    Elected,
    Demoted,
    Released,
}

/// The arguments with which the elector has called a candidate's callbacks.
#[derive(Default)]
struct CallbackLog {
    /// Each call with the fencing token of its term.
    calls: Vec<(Callback, u64)>,
    leader: Option<Arc<LeaderInfo>>,
}

pub(crate) struct Candidate {
    pub(crate) process: Process,
    pub(crate) elector: Elector,
    /// Makes the work of the current term fail.
    pub(crate) failure: Arc<Notify>,
    pub(crate) is_shut_down: bool,
    work: LeaderWork,
    watcher: Watcher,
    callbacks: Arc<Mutex<CallbackLog>>,
    /// If the candidate reported the election as paused at the last check: how often the operator had paused or resumed
    /// it by then, which identifies that pause. `None` otherwise, or if the candidate's reads could fail.
    reported_pause: Option<u32>,
}

/// The leader's work. It fails when `failure` is notified. Otherwise it waits until the term is cancelled, sleeps for
/// `drain`, and returns.
async fn work(leadership: Leadership, failure: Arc<Notify>, drain: Duration) -> WorkResult {
    tokio::select! { biased;
        () = leadership.cancelled() => {}
        () = failure.notified() => return Err("the work was told to fail".into()),
    }
    tokio::time::sleep(drain).await;
    Ok(())
}

impl Candidate {
    /// Starts a candidate with random settings. The candidate advertises the name of its process.
    pub(crate) fn start(process: Process, leader_work: LeaderWork, rng: &mut Rng) -> Self {
        let failure = Arc::new(Notify::new());
        let callbacks = Arc::new(Mutex::new(CallbackLog::default()));
        // A drain of 60 s exceeds either drain timeout below.
        let drain = rng.choice([Duration::ZERO, millis(300), seconds(4), seconds(60)]).unwrap();
        let term_work = {
            let failure = Arc::clone(&failure);
            move |leadership| work(leadership, Arc::clone(&failure), drain)
        };

        let log = Arc::clone(&callbacks);
        let builder = Elector::builder(&process.locks, ELECTION)
            .advertise(process.name.as_str())
            .candidate_name(process.name.as_str())
            .cancel_on_first_miss(rng.bool())
            .drain_timeout(seconds(rng.choice([5, 12]).unwrap()))
            .on_leader_changed(move |leader| {
                log.lock().unwrap().leader = leader;
                async {}
            });

        let elector = match leader_work {
            LeaderWork::Run => {
                let elector = builder.build().unwrap();
                elector.run_in_background(term_work).unwrap();
                elector
            }
            LeaderWork::Callbacks => {
                with_logged_callbacks(builder, &callbacks, term_work).start().unwrap().into_elector()
            }
            LeaderWork::Schedule => {
                let elector = builder.build().unwrap();
                let job = Job::every(JOB, seconds(20)).at_most_once();
                Schedule::builder(&elector).job(job, async |_| Ok(())).build().unwrap().start().unwrap();
                elector
            }
        };

        let watcher = Watcher::start(elector.status(), elector.transitions());
        Self {
            process,
            elector,
            failure,
            is_shut_down: false,
            work: leader_work,
            watcher,
            callbacks,
            reported_pause: None,
        }
    }

    pub(crate) fn shut_down(&mut self) {
        self.is_shut_down = true;
        let elector = self.elector.clone();
        tokio::spawn(async move { elector.shutdown().await });
    }

    pub(crate) fn check(&mut self, checker: &mut Checker, truth: &Truth, period: Period) {
        let name = &self.process.name;
        let status = self.watcher.latest();
        let health = self.elector.health();
        self.watcher.check(checker, name, period);

        let redirect = status.leader_elsewhere().and_then(LeaderInfo::advertised_text);
        checker.of(name, Property::NoRedirectToItself).expect("a redirect to itself", redirect == Some(name), false);

        let is_running = !self.is_shut_down;
        if is_running {
            check_follower(checker, &self.process, &status, truth, period);
        }
        checker
            .of(name, Property::FailingReadsAreReported)
            .when(self.is_reading() && self.process.network.fails_election_reads())
            .expect("readiness", health.is_ready, false);
        checker
            .of(name, Property::DeniedWritesAreReported)
            .when(is_running && self.process.knows_writes_are_denied())
            .expect("readiness", health.is_ready, false)
            .expect("the presence of an error", status.last_error.is_some(), true);
        checker
            .of(name, Property::ErrorsClearInCalm)
            .when(is_running && period == Period::Calm)
            .expect("the list of problems", health.problems, Vec::new())
            .expect("readiness", health.is_ready, true);

        self.check_callbacks(checker);
        self.check_own_gauges(checker);
        self.check_election_pause(checker, truth);
        if self.work == LeaderWork::Schedule {
            self.check_job_pause(checker, truth, period);
        }
    }

    /// Whether the candidate polls the election's record. A candidate sends no reads from the start of its term until
    /// it has finished releasing the lease.
    fn is_reading(&self) -> bool {
        !self.is_shut_down && self.watcher.replay().phase == TermPhase::Released
    }

    fn check_callbacks(&self, checker: &mut Checker) {
        let name = &self.process.name;
        let status = self.watcher.latest();
        let log = self.callbacks.lock().unwrap();

        checker.of(name, Property::CallbackKnowsLeader).expect("the leader", &log.leader, &status.leader);

        // Each term logs `Elected`, `Demoted` and `Released`, but a running candidate's last term may be incomplete.
        let elections = log.calls.iter().filter(|(callback, _)| *callback == Callback::Elected);
        let whole_term = |token| [Callback::Elected, Callback::Demoted, Callback::Released].map(|call| (call, token));
        let mut expected: Vec<_> = elections.flat_map(|(_, fencing_token)| whole_term(*fencing_token)).collect();
        let may_be_in_term = status.role.stop_reason().is_none();
        if may_be_in_term {
            expected.truncate(log.calls.len());
        }
        checker.of(name, Property::CallbacksPairUp).expect("the list of calls", &log.calls, &expected);
    }

    fn check_own_gauges(&self, checker: &mut Checker) {
        use EndReason::{HandedOff, MaxTerm, Paused, ShutDown};

        let status = self.watcher.latest();
        let replay = self.watcher.replay();
        let gauge = |name: &str| self.process.gauges.value(&format!("leader_election_{name}"));

        let leads = replay.phase == TermPhase::Elected;
        let drains = matches!(replay.phase, TermPhase::Demoted(HandedOff | Paused | MaxTerm | ShutDown));
        let is_paused = status.is_paused && status.role.stop_reason().is_none();
        checker
            .of(&self.process.name, Property::GaugesMatchStatus)
            .expect("master_status", gauge("master_status"), f64::from(leads))
            .expect("draining", gauge("draining"), f64::from(drains))
            .expect("paused", gauge("paused"), f64::from(is_paused))
            .expect("fencing_token", gauge("fencing_token"), replay.own_fencing_token as f64);
    }

    fn check_election_pause(&mut self, checker: &mut Checker, truth: &Truth) {
        let Process { name, gauges, network, .. } = &self.process;
        let ratio = gauges.value("leader_election_operator_paused_ratio");
        let has_stopped = matches!(self.watcher.latest().role, Role::Stopped(_));
        let can_read = self.is_reading() && network.serves_election_reads();

        checker
            .of(name, Property::UnconfirmedPauseIsNotReported)
            .when(has_stopped || (self.is_reading() && network.fails_election_reads()))
            .expect("operator_paused_ratio", ratio, 0.0);
        checker.of(name, Property::ReadablePauseIsReported).when(can_read).expect(
            "operator_paused_ratio",
            ratio,
            f64::from(truth.is_election_paused),
        );
        checker
            .of(name, Property::PauseDoesNotFlicker)
            .when(can_read && self.reported_pause == Some(truth.instructions))
            .expect("operator_paused_ratio", ratio, 1.0);

        // Nine seconds after a change of the network, all reads that were sent before the change have ended.
        let is_steady = can_read && truth.is_election_paused && self.process.has_had_network_for(seconds(9));
        self.reported_pause = if is_steady && ratio == 1.0 { Some(truth.instructions) } else { None };
    }

    fn check_job_pause(&self, checker: &mut Checker, truth: &Truth, period: Period) {
        let Process { name, gauges, network, .. } = &self.process;
        let is_paused = gauges.value("scheduled_job_paused") == 1.0;
        let has_no_next_run = gauges.value("scheduled_job_next_run_timestamp_seconds") == 0.0;
        let phase = self.watcher.replay().phase;

        // Only a leader reads the schedule.
        checker
            .of(name, Property::UnconfirmedPauseIsNotReported)
            .when(phase == TermPhase::Released || network.fails_side_reads() || !truth.is_job_paused)
            .expect("scheduled_job_paused", is_paused, false);
        checker
            .of(name, Property::ReportsMatchTableInCalm)
            .when(period == Period::Calm && phase == TermPhase::Elected)
            .expect("scheduled_job_paused", is_paused, truth.is_job_paused)
            .expect("the absence of a next run", has_no_next_run, truth.is_job_paused);
    }
}

fn with_logged_callbacks<Fut: Future<Output = WorkResult> + Send + 'static>(
    builder: ElectorBuilder,
    log: &Arc<Mutex<CallbackLog>>,
    work: impl Fn(Leadership) -> Fut + Send + 'static,
) -> ElectorBuilder {
    let logger = |callback| {
        let log = Arc::clone(log);
        move |fencing_token| log.lock().unwrap().calls.push((callback, fencing_token))
    };
    let log_elected = logger(Callback::Elected);
    let log_demoted = logger(Callback::Demoted);
    let log_released = logger(Callback::Released);

    builder
        .on_elected(move |leadership| {
            log_elected(leadership.fencing_token());
            work(leadership)
        })
        .on_demoted(move |demoted| {
            log_demoted(demoted.fencing_token);
            async {}
        })
        .on_released(move |ended| {
            log_released(ended.fencing_token);
            async {}
        })
}
