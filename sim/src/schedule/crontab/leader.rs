//! What `src/schedule` does around the pure core: for a term, and for each of its jobs.

use super::*;
use crate::plan::{EditedGroup, JobStep, OpenRun, Planner, find_renames, plan_record_move, reset_restored_job};

/// How long a request without a response blocks its job, and how long a leader drains.
const TIMEOUT: i64 = 3;
const DRAIN: i64 = 5;
const CONTROL_POLL: i64 = 10;

impl World {
    pub(super) fn lead(&mut self) {
        if self.leader.is_none() && self.now >= self.election && !self.is_down() {
            self.leader = Some(Leader {
                token: self.fresh(),
                file: self.file.clone(),
                control: Control::default(),
                next_poll: self.now,
                drivers: Vec::new(),
                removed_jobs: RemovedJobs::new(),
                followed: BTreeSet::new(),
                undone: BTreeMap::new(),
                leaves_at: None,
            });
        }
        let Some(mut leader) = self.leader.take() else { return };
        if self.now >= leader.next_poll && !self.is_down() && leader.leaves_at.is_none() {
            self.refresh(&mut leader);
        }
        let is_lost = self.is_down() && self.now >= self.outage.start + LEASE;
        if is_lost {
            leader.drivers.iter_mut().for_each(|driver| driver.job.on_term_ending());
        }
        self.end_work(&mut leader, is_lost);
        let running = self.work.iter().filter(|work| work.end.is_some()).map(|work| &work.name);
        let starting = leader.drivers.iter().filter(|driver| !driver.job.has_stopped()).map(|driver| &driver.name);
        let busy: Vec<String> = running.chain(starting).cloned().collect();
        for driver in &mut leader.drivers {
            let until = driver.awaited.iter().filter(|(name, _)| busy.contains(name)).map(|(_, until)| *until).max();
            driver.job.wait_for_removed_jobs(until, self.clock());
            self.drive_with(driver, &leader.control);
            if driver.former.is_empty()
                && driver.failure_tracker.last_record().is_some()
                && !leader.followed.contains(&driver.name)
            {
                leader.followed.insert(driver.name.clone());
            }
        }
        for driver in leader.drivers.extract_if(.., |driver| driver.has_retired) {
            leader.undone.insert(driver.name, driver.failure_tracker.on_retirement());
        }
        for (name, failures) in leader.undone.extract_if(.., |name, _| !leader.control.jobs.contains(name)) {
            self.account.told(&name, failures);
        }
        if is_lost || leader.leaves_at == Some(self.now) {
            self.end_term(leader, is_lost);
        } else {
            self.leader = Some(leader);
        }
    }

    pub(super) fn reload(&mut self) {
        let now = self.clock();
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.leaves_at.is_none()) else { return };
        leader.file.clone_from(&self.file);
        leader.next_poll = self.now;
        for driver in leader.drivers.iter_mut().filter(|driver| !driver.is_removed) {
            if let Some(line) = self.file.iter().find(|line| line.name == driver.name) {
                driver.job.set_definition(line.timetable.clone(), line.policy, None);
                driver.line = line.clone();
            } else {
                driver.job.remove();
                driver.is_removed = true;
                leader.removed_jobs.add(driver.line.identity(), driver.name.clone(), now);
                self.account.removed.insert(driver.name.clone(), (self.now, leader.token));
            }
        }
    }

    pub(super) fn hand_off(&mut self) {
        if let Some(leader) = &mut self.leader {
            leader.leaves_at.get_or_insert(self.now + DRAIN);
            leader.drivers.iter_mut().for_each(|driver| driver.job.on_term_ending());
        }
    }

    pub(super) fn crash(&mut self) {
        if let Some(leader) = self.leader.take() {
            self.account.crashed.insert(leader.token);
            self.vacate();
        }
    }

    fn vacate(&mut self) {
        self.work.drain(..).for_each(|work| self.account.stopped(&work));
        self.election = self.now + self.rng.i64(1..4 * LEASE);
    }

    fn end_term(&mut self, leader: Leader, is_lost: bool) {
        for mut driver in leader.drivers {
            driver.job.on_term_over();
            let summary = driver.failure_tracker.on_term_end(
                &driver.job,
                &leader.control.for_job(&driver.name),
                !is_lost,
                self.clock(),
            );
            self.account.told(&driver.name, summary.failures);
            // After a deploy the process ends.
            if summary.has_unrecorded_results && is_lost && driver.former.is_empty() {
                self.epilogues.push(driver);
            } else if is_lost {
                self.account.told(&driver.name, driver.failure_tracker.give_up());
            }
        }
        self.vacate();
    }

    /// Reads and writes the control record, and gives each new job a driver.
    fn refresh(&mut self, leader: &mut Leader) {
        let clocks = self.clocks();
        self.time = TableTime::after_response(Some(self.time), clocks.monotonic, self.now, clocks);
        leader.next_poll = self.now + CONTROL_POLL;
        self.control.replaced.retain(|job, _| !leader.followed.contains(job));
        let groups = self.follow_changes(leader);
        leader.removed_jobs.set_groups(groups);
        self.control.set_jobs(leader.file.iter().map(|line| line.name.clone()).collect(), self.clock());
        leader.control = self.control.clone();
        for old in self.control.replaced.values().flatten() {
            leader.undone.remove(old);
        }
        for line in &leader.file {
            let is_handed_over = leader.drivers.iter().all(|driver| driver.name != line.name);
            let former = if is_handed_over { self.control.former_names(&line.name) } else { &[] };
            leader.removed_jobs.forget(|name| name == line.name || former.iter().any(|old| old == name));
        }
        for line in &leader.file {
            let former = self.control.former_names(&line.name).to_vec();
            if let Some(driver) = leader.drivers.iter_mut().find(|driver| driver.name == line.name) {
                // The line has returned before its job could retire.
                if std::mem::take(&mut driver.is_removed) {
                    driver.job.set_definition(line.timetable.clone(), line.policy, None);
                    driver.line = line.clone();
                    driver.awaited = leader.removed_jobs.runs_awaited_by(line.identity(), &former);
                    self.account.waits(line, &driver.awaited);
                }
                continue;
            }
            let earlier = leader.drivers.extract_if(.., |driver| former.contains(&driver.name)).next();
            let id = earlier.as_ref().map_or_else(|| self.fresh(), |driver| driver.id);
            let (mut job, failure_tracker) = earlier.map_or_else(
                || {
                    let planner =
                        Planner { timetable: line.timetable.clone(), policy: line.policy, token: leader.token };
                    (JobTerm::new(planner).added_at(self.clock()), FailureTracker::new(leader.token))
                },
                |driver| (driver.job, driver.failure_tracker),
            );
            job.set_definition(line.timetable.clone(), line.policy, None);
            let awaited = leader.removed_jobs.runs_awaited_by(line.identity(), &former);
            self.account.waits(line, &awaited);
            let former: Vec<_> =
                former.into_iter().map(|old| (old.clone(), self.control.rename_source(&old))).collect();
            leader.drivers.push(Driver {
                id,
                name: line.name.clone(),
                token: leader.token,
                line: line.clone(),
                is_removed: false,
                job,
                failure_tracker,
                version: 0,
                awaited,
                former,
                blocked_until: 0,
                has_retired: false,
            });
        }
    }

    fn follow_changes(&mut self, leader: &Leader) -> Vec<EditedGroup> {
        let added = leader.file.iter().filter(|line| !self.control.jobs.contains(&line.name));
        let mut added: Vec<_> = added.map(Line::identity).collect();
        let mut returns = self.control.take_restored_jobs(&added, self.clock());

        let gone = self.control.jobs.iter().filter(|name| leader.file.iter().all(|line| line.name != **name));
        let mut gone: BTreeMap<_, _> =
            gone.map(|name| (name.clone(), self.find_record(name).map(|(_, state)| state))).collect();
        self.account.has_unrecorded_edit |= gone.values().any(Option::is_none);
        let timetable = |state: Option<&JobState>| state.map(|state| state.timetable.clone()).unwrap_or_default();
        let mut timetables: Vec<_> =
            gone.iter().map(|(name, state)| (name.clone(), timetable(state.as_ref()))).collect();
        for pair in find_renames(&added, &timetables) {
            gone.remove(&pair.old);
            added.retain(|job| job.name != pair.new);
            self.control.rename(&pair);
            self.account.guessed(&pair, &leader.file, &self.control, self.now);
        }

        timetables.retain(|(name, _)| gone.contains_key(name));
        added.retain(|job| returns.contains_key(job.name));
        let groups = EditedGroup::find(&added, &timetables);
        for group in &groups {
            self.start_group(group, leader);
            returns.retain(|name, _| !group.new.contains(name));
        }
        for (name, at) in returns {
            if let Some(fresh) =
                self.records.get(&name).and_then(|(_, state)| reset_restored_job(state, leader.token, at))
            {
                self.store(name, fresh);
            }
        }

        for (name, state) in gone.into_iter().filter(|(name, _)| !leader.followed.contains(name)) {
            self.account.told(&name, state.as_ref().map(FailureReport::of_removed).unwrap_or_default());
        }
        groups
    }

    fn start_group(&mut self, group: &EditedGroup, leader: &Leader) {
        let mut old = BTreeMap::new();
        for job in &group.old {
            if let Some((name, state)) = self.find_record(job) {
                self.store(name, state.clone());
                old.insert(job.clone(), state);
            }
        }

        let start = group.start(&old, &self.control, self.clock());
        self.account.grouped(group, &leader.file, self.now);
        for name in &group.new {
            let own = self.records.get(name).map(|(_, state)| state);
            if let Some(first) = start.initial_record(own, leader.token, self.clock()) {
                self.account.written(name, None, &first, true);
                self.store(name.clone(), first);
            }
        }
        for (name, report) in start.missed {
            self.account.note_missed(&name, &old[&name], &report);
            self.account.told(&name, vec![report]);
        }
    }

    /// The record of a job, and the name under which it is stored.
    fn find_record(&self, job: &String) -> Option<(String, JobState)> {
        let names = self.control.former_names(job).iter().chain([job]);
        let mut records = names.filter_map(|name| Some((name.clone(), self.records.get(name)?.1.clone())));
        records.find(|(_, state)| !state.has_moved)
    }

    fn store(&mut self, name: String, state: JobState) {
        let version = self.fresh();
        self.records.insert(name, (version, state));
    }

    /// Ends the work whose time is over, and all work if the term is.
    fn end_work(&mut self, leader: &mut Leader, is_lost: bool) {
        let must_stop = is_lost || leader.leaves_at.is_some_and(|at| self.now >= at - 1);
        let ended: Vec<Work> = self.work.extract_if(.., |work| must_stop || work.until <= self.now).collect();
        for work in ended {
            let is_same = |driver: &&mut Driver| driver.id == work.driver;
            let job = &mut leader.drivers.iter_mut().find(is_same).expect("a job waits for its work").job;
            // Background work may also exceed its timeout.
            let is_stopped = work.until > self.now || (work.end.is_none() && self.happens(5));
            if is_stopped {
                self.account.stopped(&work);
            }
            match work.end.clone() {
                // After the loss of the lease, the job may be dropped before its work has ended.
                _ if is_lost && is_stopped && self.rng.bool() => {}
                Some(_) if is_stopped => job.on_run_end(work.occurrence, RunEnd::Stopped(None)),
                None if is_stopped => job.on_background_end(work.occurrence, Some("stopped".to_owned())),
                None => {
                    job.on_background_end(work.occurrence, None);
                    self.account.succeeded(&work);
                }
                Some(end) => {
                    job.on_run_end(work.occurrence, end.clone());
                    match end {
                        RunEnd::LeftBackgroundWork => {
                            self.work.push(Work { until: self.now + self.rng.i64(1..200), end: None, ..work })
                        }
                        RunEnd::Succeeded => self.account.succeeded(&work),
                        _ => {}
                    }
                }
            }
        }
    }

    /// A job whose term is over. Returns whether it has more to do.
    pub(super) fn drive(&mut self, driver: &mut Driver) -> bool {
        let before = self.work.len();
        self.drive_with(driver, &Control::default());
        let started = self.work.split_off(before);
        self.account.check(started.is_empty(), || format!("S5: {started:?} has started after its term"));
        driver.blocked_until > self.now
    }

    fn drive_with(&mut self, driver: &mut Driver, control: &Control) {
        if self.now < driver.blocked_until || (self.is_down() && !driver.former.is_empty()) {
            return;
        }
        for (old, source) in std::mem::take(&mut driver.former) {
            let record = |name: &String| self.records.get(name).map(|(_, state)| state);
            if let Some(moved) =
                record(&old).and_then(|state| plan_record_move(state, record(&driver.name), driver.token, source))
            {
                let version = self.fresh();
                self.records.extend(moved.copy.map(|copy| (driver.name.clone(), (version, copy))));
                self.records.insert(old, (version, moved.tombstone));
            }
        }
        let control = control.for_job(&driver.name);
        loop {
            let write = match driver.job.next(&control, self.clock()) {
                JobStep::Read => None,
                JobStep::Write(state) => Some(*state),
                JobStep::Start(run) => {
                    self.start(driver, &run);
                    continue;
                }
                JobStep::Retire => return driver.has_retired = true,
                JobStep::Wait(_) | JobStep::Done | JobStep::Cancel(_) | JobStep::Abort(_) => return,
            };
            if !self.request(driver, write) {
                driver.job.forget_record();
                driver.blocked_until = self.now + TIMEOUT;
                return;
            }
        }
    }

    /// Returns whether it has a response.
    fn request(&mut self, driver: &mut Driver, write: Option<JobState>) -> bool {
        let is_answered = !self.is_down() && !self.happens(20);
        if let Some(state) = write {
            self.account.sent(&driver.name, driver.failure_tracker.last_record(), &state);
            driver.failure_tracker.on_write(&state);
            let write = Write { name: driver.name.clone(), replaces: driver.version, state };
            match self.rng.u8(..3) {
                _ if is_answered => self.apply(write, true),
                0 => self.apply(write, false),
                1 => self.late.push((self.now + self.rng.i64(1..TIMEOUT), write)),
                _ => {}
            }
        }
        if is_answered {
            let (version, state) = self.records.get(&driver.name).cloned().unzip();
            driver.version = version.unwrap_or(0);
            state.iter().for_each(|state| self.account.told(&driver.name, driver.failure_tracker.on_record(state)));
            driver.job.on_record(state, self.clock());
        }
        is_answered
    }

    fn start(&mut self, driver: &Driver, run: &OpenRun) {
        self.account.start(&driver.line, run, &self.work, self.now);
        let end = match self.rng.u8(..8) {
            0 => RunEnd::Failed("exit code 1".to_owned()),
            1 | 2 => RunEnd::LeftBackgroundWork,
            _ => RunEnd::Succeeded,
        };
        let longest = if self.happens(30) { 900 } else { 15 };
        let (name, until) = (driver.line.name.clone(), self.now + self.rng.i64(1..longest));
        let (line, occurrence) = (driver.line.id, run.occurrence);
        self.work.push(Work { name, line, driver: driver.id, occurrence, until, end: Some(end) });
    }
}
