//! An election with up to three candidates, an observer and an operator.

use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector::{Embedded, FencingTokens, LockClient, Observer};
use fastrand::Rng;
use futures::StreamExt;
use tokio::time::Instant;

use crate::candidate::{Candidate, LeaderWork};
use crate::checker::Checker;
use crate::fixture::table;
use crate::gauges::GaugeRecorder;
use crate::process::Process;
use crate::story::{Period, System};
use crate::support::{hand_off, seconds};
use crate::truth::{ELECTION, JOB, Leader, Truth, check_follower};
use crate::watcher::Watcher;

pub(crate) struct Election {
    engine: Embedded,
    recorder: GaugeRecorder,
    work: LeaderWork,
    fencing_tokens: FencingTokens,
    /// Whether all candidates have the same owner name, as replicas with a copied configuration do.
    shares_owner_name: bool,
    candidates: Vec<Candidate>,
    observer_process: Process,
    observer_watcher: Watcher,
    _observer: Observer,
    operator: LockClient,
    truth: Truth,
    leader_read_at: Instant,
}

impl Election {
    pub(crate) async fn new(seed: u64, recorder: GaugeRecorder, work: LeaderWork) -> Self {
        // `story::run` seeds its generator with `seed`, so this generator uses `!seed` to get independent numbers.
        let mut rng = Rng::with_seed(!seed);
        let engine = table().await;
        let operator = Process::start(&engine, &recorder, "operator", |settings| settings).await.locks;

        let observer_process = Process::start(&engine, &recorder, "observer", |settings| settings).await;
        let observer = Observer::builder(&observer_process.locks).election(ELECTION).start().unwrap();
        let transitions = observer.transitions().map(|merged| merged.transition);
        let observer_watcher = Watcher::start(observer.status(ELECTION).unwrap(), transitions);

        let mut election = Self {
            engine,
            recorder,
            work,
            fencing_tokens: if rng.u32(0..4) == 0 { FencingTokens::FenceRecord } else { FencingTokens::default() },
            shares_owner_name: rng.u32(0..4) == 0,
            candidates: Vec::new(),
            observer_process,
            observer_watcher,
            _observer: observer,
            operator,
            truth: Truth::default(),
            leader_read_at: Instant::now(),
        };

        let candidates = rng.choice([1, 2, 2, 3]).unwrap();
        for _ in 0..candidates {
            election.add_candidate(&mut rng).await;
        }
        election
    }

    /// Starts a candidate, and returns its name.
    async fn add_candidate(&mut self, rng: &mut Rng) -> String {
        let process = Process::start(&self.engine, &self.recorder, "candidate", |settings| {
            let settings = settings.fencing_tokens(self.fencing_tokens);
            if self.shares_owner_name { settings.owner("replica") } else { settings }
        });
        let candidate = Candidate::start(process.await, self.work, rng);

        let name = candidate.process.name.clone();
        self.candidates.push(candidate);
        name
    }

    /// Chooses the leader in half of the calls, if there is a leader. Otherwise chooses any candidate that has not been
    /// shut down.
    fn choose_candidate(&mut self, rng: &mut Rng) -> &mut Candidate {
        let mut running: Vec<_> = self.candidates.iter_mut().filter(|candidate| !candidate.is_shut_down).collect();
        let leader = running.iter().position(|candidate| candidate.elector.status().latest().is_leader());
        let index = match leader {
            Some(index) if rng.bool() => index,
            _ => rng.usize(..running.len()),
        };
        running.swap_remove(index)
    }

    async fn toggle_election_pause(&mut self) -> String {
        let operator = self.operator.operator("alice");
        self.truth.instructions += 1;
        self.truth.is_election_paused = !self.truth.is_election_paused;

        if self.truth.is_election_paused {
            operator.pause(ELECTION).await.unwrap();
            "the operator pauses the election".to_owned()
        } else {
            operator.resume(ELECTION).await.unwrap();
            "the operator resumes the election".to_owned()
        }
    }

    async fn toggle_job_pause(&mut self) -> String {
        let admin = ScheduleAdmin::new(&self.operator, ELECTION).unwrap();
        self.truth.is_job_paused = !self.truth.is_job_paused;

        if self.truth.is_job_paused {
            admin.pause(JOB, "alice", "maintenance").await.unwrap();
            "the operator pauses the job".to_owned()
        } else {
            admin.resume(JOB).await.unwrap();
            "the operator resumes the job".to_owned()
        }
    }

    fn toggle_candidate_pause(&mut self, rng: &mut Rng) -> String {
        let candidate = self.choose_candidate(rng);
        let elector = candidate.elector.clone();

        if elector.status().latest().is_paused {
            elector.resume();
            return format!("{} resumes", candidate.process.name);
        }
        tokio::spawn(async move { elector.pause().await });
        format!("{} pauses", candidate.process.name)
    }

    fn hand_off(&mut self, rng: &mut Rng) -> String {
        let candidate = self.choose_candidate(rng);
        hand_off(&candidate.elector);
        format!("{} hands off, if it leads", candidate.process.name)
    }

    fn fail_work(&mut self) -> String {
        for candidate in &self.candidates {
            candidate.failure.notify_waiters();
        }
        "the leader's work fails".to_owned()
    }

    async fn replace_candidate(&mut self, rng: &mut Rng) -> String {
        let old = self.choose_candidate(rng);
        old.shut_down();
        let old_name = old.process.name.clone();

        let new_name = self.add_candidate(rng).await;
        format!("{old_name} is shut down, and {new_name} starts")
    }

    /// Reads the election's record, and returns its holder if that process still leads.
    async fn read_leader(&self) -> Option<Leader> {
        let record = self.operator.get(ELECTION).await.unwrap().filter(|record| !record.is_released())?;
        let address = String::from_utf8(record.data().unwrap().to_vec()).unwrap();

        let holder = self.candidates.iter().find(|candidate| candidate.process.name == address).unwrap();
        let leads = holder.elector.status().latest().is_leader();
        if leads { Some(Leader { address, fencing_token: record.fencing_token().unwrap() }) } else { None }
    }
}

impl System for Election {
    fn processes(&mut self) -> Vec<&mut Process> {
        let running = self.candidates.iter_mut().filter(|candidate| !candidate.is_shut_down);
        running.map(|candidate| &mut candidate.process).chain([&mut self.observer_process]).collect()
    }

    async fn act(&mut self, rng: &mut Rng) -> String {
        match rng.u32(0..10) {
            0..=3 => self.toggle_election_pause().await,
            4..=5 if self.work == LeaderWork::Schedule => self.toggle_job_pause().await,
            4..=5 => self.fail_work(),
            6..=7 => self.toggle_candidate_pause(rng),
            8 => self.hand_off(rng),
            _ => self.replace_candidate(rng).await,
        }
    }

    async fn check(&mut self, checker: &mut Checker, period: Period) {
        if period == Period::Calm && self.leader_read_at.elapsed() >= seconds(1) {
            self.truth.leader = self.read_leader().await;
            self.leader_read_at = Instant::now();
        }

        for candidate in &mut self.candidates {
            candidate.check(checker, &self.truth, period);
        }

        self.observer_watcher.check(checker, &self.observer_process.name, period);
        check_follower(checker, &self.observer_process, &self.observer_watcher.latest(), &self.truth, period);
    }

    fn shut_down(&mut self) {
        for candidate in &mut self.candidates {
            candidate.shut_down();
        }
    }
}
