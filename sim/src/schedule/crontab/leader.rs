//! The simulated leader. It stands in for the I/O side of `src/schedule`, and calls the same pure code in `plan`.

use super::line::WorkKind;
use super::oracle::Removal;
use super::*;
use crate::plan::{EditedGroup, JobStep, OpenRun, Planner, find_renames, plan_record_move, reset_restored_job};

/// For how many seconds a request without a response blocks its job.
const REQUEST_TIMEOUT: i64 = 3;
const DRAIN_TIMEOUT: i64 = 5;
const CONTROL_POLL_INTERVAL: i64 = 10;

impl Leader {
    fn new(fencing_token: u64, file: Vec<Line>, now: i64) -> Self {
        Self {
            fencing_token,
            file,
            control: Control::default(),
            next_poll: now,
            drivers: Vec::new(),
            removed_jobs: RemovedJobs::new(),
            loaded_jobs: BTreeSet::new(),
            pending_reports: BTreeMap::new(),
            leaves_at: None,
        }
    }

    fn notify_term_ending(&mut self) {
        for driver in &mut self.drivers {
            driver.job.on_term_ending();
        }
    }
}

impl World {
    /// Elects a leader if an election is due, and lets the leader act for one second.
    pub(super) fn lead(&mut self) {
        if self.leader.is_none() && self.now >= self.next_election && !self.is_table_down() {
            let fencing_token = self.next_id();
            self.leader = Some(Leader::new(fencing_token, self.file.clone(), self.now));
        }
        let Some(mut leader) = self.leader.take() else { return };

        if self.now >= leader.next_poll && !self.is_table_down() && leader.leaves_at.is_none() {
            self.poll_control(&mut leader);
        }

        let is_lease_lost = self.is_table_down() && self.now >= self.outage.start + LEASE;
        if is_lease_lost {
            leader.notify_term_ending();
        }
        self.end_work(&mut leader, is_lease_lost);
        self.drive_all(&mut leader);
        self.retire_drivers(&mut leader);

        if is_lease_lost || leader.leaves_at == Some(self.now) {
            self.end_term(leader, is_lease_lost);
        } else {
            self.leader = Some(leader);
        }
    }

    fn drive_all(&mut self, leader: &mut Leader) {
        // A new job waits for a removed job that has a running command, or may still start one.
        let running = self.work.iter().filter(|work| work.is_command()).map(|work| &work.name);
        let starting = leader.drivers.iter().filter(|driver| !driver.job.has_stopped()).map(|driver| &driver.name);
        let busy_jobs: Vec<String> = running.chain(starting).cloned().collect();

        for driver in &mut leader.drivers {
            let awaited = driver.awaited.iter().filter(|(name, _)| busy_jobs.contains(name));
            let removed_jobs_wait = awaited.map(|(_, until)| *until).filter(|until| *until > self.clock()).max();
            let wait_until = removed_jobs_wait.or(self.awaited_thread(driver).map(|thread| thread.wait_until));
            driver.job.wait_for_earlier_work(wait_until, self.clock());
            self.drive(driver, &leader.control);

            let has_loaded = driver.former_names.is_empty() && driver.failure_tracker.last_record().is_some();
            if has_loaded && !leader.loaded_jobs.contains(&driver.name) {
                leader.loaded_jobs.insert(driver.name.clone());
            }
        }
    }

    fn awaited_thread(&self, driver: &Driver) -> Option<LeftThread> {
        driver.left_thread.filter(|thread| thread.ends_at > self.now && thread.wait_until > self.clock())
    }

    /// Drops the drivers of retired jobs, and reports their unfinished runs once the control record no longer lists
    /// them.
    fn retire_drivers(&mut self, leader: &mut Leader) {
        for driver in leader.drivers.extract_if(.., |driver| driver.has_retired) {
            let reports = driver.failure_tracker.on_retirement();
            leader.pending_reports.insert(driver.name, reports);
        }

        for (name, reports) in leader.pending_reports.extract_if(.., |name, _| !leader.control.jobs.contains(name)) {
            self.oracle.on_reports(&name, reports);
        }
    }

    /// The leader loads the file again. New lines get their drivers at the next poll, which is due at once.
    pub(super) fn reload(&mut self) {
        let clock = self.clock();
        let Some(leader) = &mut self.leader else { return };
        if leader.leaves_at.is_some() {
            return;
        }

        leader.file.clone_from(&self.file);
        leader.next_poll = self.now;

        for driver in leader.drivers.iter_mut().filter(|driver| !driver.is_removed) {
            if let Some(line) = self.file.iter().find(|line| line.name == driver.name) {
                driver.job.set_definition(line.timetable.clone(), line.policy, None);
                driver.line = line.clone();
            } else {
                driver.job.remove();
                driver.is_removed = true;
                leader.removed_jobs.add(driver.line.identity(), driver.name.clone(), clock);
                let removal = Removal { at: self.now, fencing_token: leader.fencing_token };
                self.oracle.removals.insert(driver.name.clone(), removal);
            }
        }
    }

    /// Models a deploy: the leader drains and exits, and the next leader loads the current file.
    pub(super) fn hand_off(&mut self) {
        if let Some(leader) = &mut self.leader {
            leader.leaves_at.get_or_insert(self.now + DRAIN_TIMEOUT);
            leader.notify_term_ending();
        }
    }

    /// Models the death of the leader's process: its commands stop, and it records and reports nothing more.
    pub(super) fn crash(&mut self) {
        if let Some(leader) = self.leader.take() {
            self.oracle.crashed_terms.insert(leader.fencing_token);
            self.stop_work_and_schedule_election();
        }
    }

    fn stop_work_and_schedule_election(&mut self) {
        for work in self.work.drain(..) {
            self.oracle.on_stop(&work);
        }
        self.next_election = self.now + self.rng.i64(1..4 * LEASE);
    }

    fn end_term(&mut self, leader: Leader, is_lease_lost: bool) {
        for mut driver in leader.drivers {
            driver.job.on_term_over();
            let control = leader.control.for_job(&driver.name);
            let summary = driver.failure_tracker.on_term_end(&driver.job, &control, !is_lease_lost, self.clock());
            self.oracle.on_reports(&driver.name, summary.failures);

            // After a deploy the process exits. After the loss of its lease it lives on, and can still record results.
            if !is_lease_lost {
                continue;
            }
            if summary.has_unrecorded_results && driver.former_names.is_empty() {
                self.post_term_drivers.push(driver);
            } else {
                let reports = driver.failure_tracker.give_up();
                self.oracle.on_reports(&driver.name, reports);
            }
        }

        self.stop_work_and_schedule_election();
    }

    /// Reads and writes the control record, and gives each new job a driver.
    fn poll_control(&mut self, leader: &mut Leader) {
        let reading = self.clock_reading();
        self.table_time = TableTime::after_response(Some(self.table_time), reading.monotonic, self.now, reading);
        leader.next_poll = self.now + CONTROL_POLL_INTERVAL;

        // Bring the control record up to date with the leader's file.
        self.control.replaced.retain(|job, _| !leader.loaded_jobs.contains(job));
        let groups = self.follow_file_changes(leader);
        leader.removed_jobs.set_groups(groups);
        let names = leader.file.iter().map(|line| line.name.clone()).collect();
        self.control.set_jobs(names, self.clock());
        leader.control = self.control.clone();

        // A job that another job continues is not removed after all, so nothing is reported for it or waits for it.
        for old in self.control.replaced.values().flatten() {
            leader.pending_reports.remove(old);
        }
        for line in &leader.file {
            let needs_driver = leader.drivers.iter().all(|driver| driver.name != line.name);
            let former_names = if needs_driver { self.control.former_names(&line.name) } else { &[] };
            leader.removed_jobs.forget(|name| name == line.name || former_names.iter().any(|old| old == name));
        }

        for line in leader.file.clone() {
            self.assign_driver(leader, line);
        }
    }

    /// Gives a line a driver, unless it has one. A renamed job keeps the state of the driver of its former name.
    fn assign_driver(&mut self, leader: &mut Leader, line: Line) {
        let former_names = self.control.former_names(&line.name).to_vec();

        if let Some(driver) = leader.drivers.iter_mut().find(|driver| driver.name == line.name) {
            if driver.is_removed {
                // The line has returned before its job could retire.
                driver.is_removed = false;
                driver.job.set_definition(line.timetable.clone(), line.policy, None);
                driver.awaited = leader.removed_jobs.runs_awaited_by(line.identity(), &former_names);
                self.oracle.check_awaited(&line, &driver.awaited);
                driver.line = line;
            }
            return;
        }

        let fencing_token = leader.fencing_token;
        let (id, mut job, failure_tracker, left_thread) =
            match leader.drivers.iter().position(|driver| former_names.contains(&driver.name)) {
                Some(index) => {
                    let former = leader.drivers.remove(index);
                    (former.id, former.job, former.failure_tracker, former.left_thread)
                }
                None => {
                    let planner =
                        Planner { timetable: line.timetable.clone(), policy: line.policy, token: fencing_token };
                    let job = JobTerm::new(planner).added_at(self.clock());
                    (self.next_id(), job, FailureTracker::new(fencing_token), None)
                }
            };
        job.set_definition(line.timetable.clone(), line.policy, None);

        let awaited = leader.removed_jobs.runs_awaited_by(line.identity(), &former_names);
        self.oracle.check_awaited(&line, &awaited);

        leader.drivers.push(Driver {
            id,
            name: line.name.clone(),
            fencing_token,
            line,
            is_removed: false,
            job,
            failure_tracker,
            version: 0,
            awaited,
            left_thread,
            former_names: former_names.iter().map(|old| (old.clone(), self.control.rename_source(old))).collect(),
            blocked_until: 0,
            has_retired: false,
        });
    }

    /// Compares the leader's file with the control record, and handles the renamed, restored and removed lines. Returns
    /// the groups of lines that were edited together.
    fn follow_file_changes(&mut self, leader: &Leader) -> Vec<EditedGroup> {
        let added = leader.file.iter().filter(|line| !self.control.jobs.contains(&line.name));
        let mut added: Vec<_> = added.map(Line::identity).collect();
        let mut restored = self.control.take_restored_jobs(&added, self.clock());

        let removed = self.control.jobs.iter().filter(|name| leader.file.iter().all(|line| line.name != **name));
        let mut removed: BTreeMap<_, _> =
            removed.map(|name| (name.clone(), self.find_record(name).map(|(_, state)| state))).collect();
        if removed.values().any(Option::is_none) {
            self.oracle.has_unrecorded_edit = true;
        }

        // Pair single lines, where the leader can guess which new line continues which removed line.
        let timetable = |state: Option<&JobState>| state.map(|state| state.timetable.clone()).unwrap_or_default();
        let mut removed_timetables: Vec<_> =
            removed.iter().map(|(name, state)| (name.clone(), timetable(state.as_ref()))).collect();
        for rename in find_renames(&added, &removed_timetables) {
            removed.remove(&rename.old);
            added.retain(|job| job.name != rename.new);
            self.control.rename(&rename);
            self.oracle.on_guess(&rename, &leader.file, &self.control, self.now);
        }

        // Group the remaining lines by their times.
        removed_timetables.retain(|(name, _)| removed.contains_key(name));
        added.retain(|job| restored.contains_key(job.name));
        let groups = EditedGroup::find(&added, &removed_timetables);
        for group in &groups {
            self.start_group(group, leader);
            restored.retain(|name, _| !group.new.contains(name));
        }

        // A restored line must not catch up on its absence (S9).
        for (name, at) in restored {
            if let Some(state) = self.record(&name)
                && let Some(reset) = reset_restored_job(state, leader.fencing_token, at)
            {
                self.store(name, reset);
            }
        }

        // No driver of this leader reports the unfinished runs of a removed job whose record it has never read.
        for (name, state) in removed {
            if !leader.loaded_jobs.contains(&name) {
                let reports = state.as_ref().map(FailureReport::of_removed).unwrap_or_default();
                self.oracle.on_reports(&name, reports);
            }
        }
        groups
    }

    /// Writes the first records of a group's new lines, and reports the occurrences that the group can't continue.
    fn start_group(&mut self, group: &EditedGroup, leader: &Leader) {
        // Each old record gets a new version, so that late writes can't change it any more.
        let mut old_records = BTreeMap::new();
        for job in &group.old {
            if let Some((name, state)) = self.find_record(job) {
                self.store(name, state.clone());
                old_records.insert(job.clone(), state);
            }
        }

        let start = group.start(&old_records, &self.control, self.clock());
        self.oracle.on_group(group, &leader.file, self.now);
        for name in &group.new {
            if let Some(first) = start.initial_record(self.record(name), leader.fencing_token, self.clock()) {
                self.oracle.on_write(name, None, &first, true);
                self.store(name.clone(), first);
            }
        }

        for (name, report) in start.missed {
            let record = &old_records[&name];
            self.oracle.note_missed(&name, record, record.decided, &report);
            self.oracle.on_reports(&name, vec![report]);
        }
    }

    /// The record of a job, and the name under which it is stored, which may still be a former name.
    fn find_record(&self, job: &String) -> Option<(String, JobState)> {
        let names = self.control.former_names(job).iter().chain([job]);
        let mut records = names.filter_map(|name| Some((name.clone(), self.record(name)?.clone())));
        records.find(|(_, state)| !state.has_moved)
    }

    /// Ends the work whose time is over. Stops all work if the lease is lost, or the drain is in its last second.
    fn end_work(&mut self, leader: &mut Leader, is_lease_lost: bool) {
        let must_stop = is_lease_lost || leader.leaves_at.is_some_and(|at| self.now >= at - 1);
        let ended: Vec<Work> = self.work.extract_if(.., |work| must_stop || work.until <= self.now).collect();

        for work in ended {
            let driver = leader.drivers.iter_mut().find(|driver| driver.id == work.driver);
            let Driver { job, left_thread, .. } = driver.expect("a job waits for its work");

            let has_failed = matches!(work.kind, WorkKind::Command(RunEnd::Failed(_)));
            if has_failed && self.one_in(3) {
                let ends_at = self.now + self.rng.i64(1..200);
                *left_thread = Some(LeftThread { ends_at, wait_until: self.clock() + OVERTIME });
            }

            // Background work is also stopped if it exceeds its timeout, which one in five does.
            let is_stopped = work.until > self.now || (!work.is_command() && self.one_in(5));
            if is_stopped {
                self.stop_work(job, &work, is_lease_lost);
            } else {
                self.finish_work(job, work);
            }
        }
    }

    fn stop_work(&mut self, job: &mut JobTerm, work: &Work, is_lease_lost: bool) {
        self.oracle.on_stop(work);

        // After the loss of the lease, the job may be dropped before it learns that its work has ended.
        let is_job_dropped = is_lease_lost && self.rng.bool();
        if is_job_dropped {
            return;
        }

        if work.is_command() {
            job.on_run_end(work.occurrence, RunEnd::Stopped(None));
        } else {
            job.on_background_end(work.occurrence, Some("stopped".to_owned()));
        }
    }

    fn finish_work(&mut self, job: &mut JobTerm, work: Work) {
        let WorkKind::Command(end) = &work.kind else {
            job.on_background_end(work.occurrence, None);
            self.oracle.on_success(&work);
            return;
        };

        job.on_run_end(work.occurrence, end.clone());
        match end {
            RunEnd::LeftBackgroundWork => {
                let until = self.now + self.rng.i64(1..200);
                self.work.push(Work { until, kind: WorkKind::Background, ..work });
            }
            RunEnd::Succeeded => self.oracle.on_success(&work),
            _ => {}
        }
    }

    /// Lets a driver of an earlier term record its results. S5: such a driver starts no run.
    pub(super) fn drive_after_term(&mut self, driver: &mut Driver) {
        let work_before = self.work.len();
        self.drive(driver, &Control::default());

        let started = self.work.split_off(work_before);
        self.oracle.check(started.is_empty(), || format!("S5: {started:?} has started after its term"));
    }

    /// Executes the steps of one job until the job must wait, or a request gets no response.
    fn drive(&mut self, driver: &mut Driver, control: &Control) {
        let cannot_move_records = self.is_table_down() && !driver.former_names.is_empty();
        if self.now < driver.blocked_until || cannot_move_records {
            return;
        }
        self.move_former_records(driver);

        let control = control.for_job(&driver.name);
        loop {
            let write = match driver.job.next(&control, self.clock()) {
                JobStep::Read => None,
                JobStep::Write(state) => Some(*state),
                JobStep::Start(run) => {
                    self.start_command(driver, &run);
                    continue;
                }
                JobStep::Retire => {
                    driver.has_retired = true;
                    return;
                }
                JobStep::Wait(_) | JobStep::Done | JobStep::Cancel(_) | JobStep::Abort(_) => return,
            };

            let has_response = !self.is_table_down() && !self.one_in(20);
            if let Some(state) = write {
                self.send_write(driver, state, has_response);
            }
            if !has_response {
                driver.job.forget_record();
                driver.blocked_until = self.now + REQUEST_TIMEOUT;
                return;
            }
            self.respond(driver);
        }
    }

    fn move_former_records(&mut self, driver: &mut Driver) {
        for (old_name, source) in std::mem::take(&mut driver.former_names) {
            let Some(old) = self.record(&old_name) else { continue };
            let own = self.record(&driver.name);
            let Some(record_move) = plan_record_move(&old_name, old, own, driver.fencing_token, source) else {
                continue;
            };

            let version = self.next_id();
            if let Some(copy) = record_move.copy {
                self.records.insert(driver.name.clone(), (version, copy));
            }
            self.records.insert(old_name, (version, record_move.tombstone));
        }
    }

    fn send_write(&mut self, driver: &mut Driver, state: JobState, has_response: bool) {
        self.oracle.on_send(&driver.name, driver.failure_tracker.last_record(), &state);
        driver.failure_tracker.on_write(&state);
        let write = Write { name: driver.name.clone(), replaces: driver.version, state };

        // A write without a response is applied at once, applied late, or lost.
        match self.rng.u8(..3) {
            _ if has_response => self.apply(write, true),
            0 => self.apply(write, false),
            1 => {
                let arrives_at = self.now + self.rng.i64(1..REQUEST_TIMEOUT);
                self.late_writes.push((arrives_at, write));
            }
            _ => {}
        }
    }

    /// Gives a driver the stored record, as the response to its read or its write.
    fn respond(&mut self, driver: &mut Driver) {
        let (version, state) = self.records.get(&driver.name).cloned().unzip();
        driver.version = version.unwrap_or(0);

        if let Some(state) = &state {
            let reports = driver.failure_tracker.on_record(state);
            self.oracle.on_reports(&driver.name, reports);
        }
        driver.job.on_record(state, self.clock());
    }

    fn start_command(&mut self, driver: &Driver, run: &OpenRun) {
        self.oracle.on_start(&driver.line, run, &self.work, self.now);
        let thread = self.awaited_thread(driver);
        self.oracle.check(thread.is_none(), || format!("S4: {run:?} starts beside {thread:?}"));

        let handler = match self.rng.u8(..8) {
            0 => Handler::FailsByItself,
            1 | 2 => Handler::LeavesBackgroundWork,
            _ => Handler::Completes,
        };
        let end = handler.end();
        let max_length = if self.one_in(30) { 900 } else { 15 };
        let until = self.now + self.rng.i64(1..max_length);

        self.work.push(Work {
            name: driver.line.name.clone(),
            line: driver.line.id,
            driver: driver.id,
            occurrence: run.occurrence,
            until,
            kind: WorkKind::Command(end),
        });
    }
}
