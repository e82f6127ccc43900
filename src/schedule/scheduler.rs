//! All jobs of a schedule while this process leads, and the control record that they share.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::drain_scheduling::DrainScheduling;
use super::driver::{JobAssignment, RunDependencies, TermContext};
use super::failure::FailureCallback;
use super::job_clock::JobClock;
use super::job_registry::{JobDefinition, JobRegistry, RegisteredJobs};
use super::job_set_changes;
use super::job_telemetry::JobTelemetry;
use super::plan::{Control, EditedGroup, JobState, RemovedJobs, RenameSource};
use super::post_term_writes::PostTermWrites;
use crate::elector::{Elector, LeadershipView};
use crate::error::{Error, ErrorKind};
use crate::lock::Document;
use crate::protocol::{Consistency, Fitness};
use crate::store::Content;

/// If the records of this many jobs are refused, a check takes that to hold for all jobs.
const CHECKED_JOBS: usize = 8;
/// How long the tasks of runs that have ended get to deliver their results.
const LAST_RESULTS: Duration = Duration::from_millis(20);

/// The jobs of a schedule.
#[derive(Debug)]
pub(super) struct Scheduler {
    pub(super) elector: Elector,
    pub(super) control: Document<Control>,
    pub(super) clock: JobClock,
    /// For failures of the control record.
    pub(super) reporter: JobTelemetry,
    pub(super) definitions: JobRegistry,
    pub(super) control_poll: Duration,
    pub(super) drain_limit: Duration,
    pub(super) on_failure: FailureCallback,
    pub(super) epilogues: Arc<PostTermWrites>,
}

impl Scheduler {
    /// Runs all jobs until the term ends, and waits for the end of their runs.
    pub(super) async fn lead(&self, leadership: LeadershipView) {
        if !leadership.begin_schedule() {
            // Its runs could not be told from those of the first one, and would start twice.
            self.reporter.store_failed(&Error::new(
                ErrorKind::Busy,
                "this term has a schedule already: run one schedule for an election, and call lead() once in a term",
            ));
            return leadership.cancelled().await;
        }
        let driver = TermContext {
            elector: self.elector.clone(),
            overtime: DrainScheduling::new(&self.elector, &leadership, self.drain_limit),
            leadership,
            clock: self.clock.clone(),
            control_poll: self.control_poll,
            on_failure: self.on_failure.clone(),
            epilogues: Arc::clone(&self.epilogues),
            progress: Mutex::default(),
            edited_groups: Mutex::default(),
            followed: Mutex::default(),
            refused: Notify::new(),
        };
        tokio::select! { biased;
            () = self.run_jobs(&driver) => {}
            // Results that the table has not taken by then are recorded after the term.
            () = self.out_of_time_without_runs(&driver) => {}
            never = self.step_down_if_unfit(&driver) => match never {},
        }
    }

    /// Returns when all runs have ended, and the term has no time left to wait for the table. If the schedule waited on, the
    /// elector would report that work has not stopped.
    async fn out_of_time_without_runs(&self, driver: &TermContext) {
        let TermContext { leadership, overtime, .. } = driver;
        leadership.cancelled().await;
        loop {
            overtime.all_runs.closed().await;
            tokio::time::sleep(LAST_RESULTS).await;

            let drain_is_over = self.elector.drain_left(leadership).is_some_and(|left| left <= LAST_RESULTS * 2);
            if overtime.all_runs.is_closed() && (drain_is_over || !leadership.is_valid()) {
                return;
            }
        }
    }

    /// Checks that this process can use the control record, and the record of at least one job. One job whose record is
    /// refused is no reason to stop the others.
    pub(super) async fn check_access(&self) -> Result<(), Error> {
        let names: Vec<String> = self.definitions.watch().borrow().jobs.keys().take(CHECKED_JOBS).cloned().collect();
        let any_job = async {
            let mut checked = Ok(());
            for name in &names {
                checked =
                    check_record(&Document::<JobState>::new(&self.control.locks, self.elector.key().job(name))).await;
                if Fitness::after(checked.as_ref().err()) != Fitness::Unfit {
                    break;
                }
            }
            checked
        };
        let (control, job) = join(check_record(&self.control), any_job).await;
        control.and(job)
    }

    /// Leaves the election to other replicas if this one has lost its permissions, or meets records of a newer version.
    async fn step_down_if_unfit(&self, driver: &TermContext) -> Infallible {
        loop {
            driver.refused.notified().await;
            // Stepping down interrupts runs, so a refusal must last as long as one that would end the lease.
            tokio::time::sleep(self.control.locks.timing().lease()).await;
            if let Err(error) = self.check_access().await
                && Fitness::after(Some(&error)) == Fitness::Unfit
            {
                self.elector.stand_aside(&driver.leadership, &error);
                return std::future::pending().await;
            }
        }
    }

    async fn run_jobs(&self, driver: &TermContext) {
        let mut current = self.definitions.watch();
        let first = async {
            self.epilogues.finish().await;
            loop {
                if let Some(control) = self.refresh(driver, &mut current).await {
                    return control;
                }
                tokio::time::sleep(self.control.locks.timing().poll()).await;
            }
        };
        let Ok(control) = driver.leadership.guard(first).await else { return };
        let (control, receiver) = watch::channel(control);
        tokio::select! { biased;
            _ = join(driver.overtime.follow(&driver.leadership), self.drive(driver, receiver)) => {}
            never = self.follow_control(driver, current, &control) => match never {},
        }
        // A removed job may have left work in the background.
        driver.overtime.all_runs.closed().await;
    }

    /// Leads each job from when it is added, and tells it what changes.
    async fn drive(&self, driver: &TermContext, mut control: watch::Receiver<Control>) {
        let mut current = self.definitions.watch();
        // S2: a name leaves only when its job has retired, so no second driver finds the runs of the first.
        let mut led = BTreeMap::<String, watch::Sender<JobAssignment>>::new();
        let mut removed_jobs = RemovedJobs::new();
        let mut undone = BTreeMap::new();
        let mut jobs = FuturesUnordered::new();
        loop {
            let mut wanted = current.borrow_and_update().jobs.clone();
            {
                let control = control.borrow_and_update();
                // S5: a job may be paused, so it starts only when the control record was read since it came.
                wanted.retain(|name, _| control.jobs.contains(name));
                for (_, orders) in led.iter().filter(|(name, _)| !wanted.contains_key(*name)) {
                    let orders = orders.borrow();
                    if let Some(definition) = &orders.definition {
                        removed_jobs.add(definition.job.identity(), orders.stay.runs.clone(), self.clock.now());
                    }
                }
                removed_jobs.forget(|name| wanted.contains_key(name));
                let is_listed = |group: &mut EditedGroup| group.new.iter().any(|name| control.jobs.contains(name));
                removed_jobs.set_groups(driver.edited_groups.lock().extract_if(.., is_listed).collect());
                let mut former = hand_over(&control, &wanted, &mut led, &mut removed_jobs);
                let mut orders_of =
                    |name: &String, definition: Option<Arc<JobDefinition>>, last: Option<&JobAssignment>| {
                        let is_new = |last: &&JobAssignment| {
                            last.name != *name || (last.definition.is_none() && definition.is_some())
                        };
                        let stay = last.filter(|last| !is_new(last)).map(|last| Arc::clone(&last.stay));
                        let stay = stay.unwrap_or_else(|| {
                            let awaited = match &definition {
                                Some(definition) => {
                                    removed_jobs.runs_awaited_by(definition.job.identity(), control.former_names(name))
                                }
                                None => Vec::new(),
                            };
                            Arc::new(RunDependencies { runs: watch::Sender::new(()), awaited })
                        });
                        let replaces = former.remove(name).unwrap_or_default();
                        JobAssignment { name: name.clone(), replaces, definition, control: control.for_job(name), stay }
                    };
                for (name, orders) in &led {
                    let latest = orders_of(name, wanted.remove(name), Some(&orders.borrow()));
                    publish(orders, latest);
                }
                for (name, definition) in wanted {
                    let (orders, receiver) = watch::channel(orders_of(&name, Some(Arc::clone(&definition)), None));
                    jobs.push(driver.lead(definition, receiver));
                    undone.remove(&name);
                    led.insert(name, orders);
                }
            }
            loop {
                job_set_changes::tell_undone(driver, &control.borrow(), &mut undone);
                let is_idle = jobs.is_empty();
                tokio::select! { biased;
                    () = driver.overtime.over.cancelled(), if is_idle => return,
                    Ok(()) = current.changed() => break,
                    Ok(()) = control.changed() => break,
                    Some(retired) = jobs.next() => if let Some((name, failures)) = retired {
                        led.remove(&name);
                        undone.insert(name, failures);
                    },
                }
            }
        }
    }

    async fn follow_control(
        &self,
        driver: &TermContext,
        mut current: watch::Receiver<RegisteredJobs>,
        control: &watch::Sender<Control>,
    ) -> Infallible {
        loop {
            let period = self.poll_period(&current.borrow(), &control.borrow());
            let _ = tokio::time::timeout(period, current.changed()).await;
            // While the store fails, the last answer counts.
            if let Some(latest) = self.refresh(driver, &mut current).await {
                publish(control, latest);
            }
        }
    }

    /// The end of a pause must be noticed before the next occurrence is too late to run, and new jobs wait for a read.
    fn poll_period(&self, current: &RegisteredJobs, control: &Control) -> Duration {
        let paused = control.paused.keys().filter_map(|name| current.jobs.get(name));
        let retry = current.jobs.keys().ne(&control.jobs).then(|| self.control.locks.timing().poll());
        paused.map(|paused| paused.job.policy.max_lateness() / 2).chain(retry).fold(self.control_poll, Duration::min)
    }

    async fn refresh(&self, driver: &TermContext, current: &mut watch::Receiver<RegisteredJobs>) -> Option<Control> {
        match self.update_control(driver, current).await {
            Ok(control) => {
                self.reporter.store_answered();
                Some(control)
            }
            Err(error) => {
                driver.failed(&self.reporter, &error);
                None
            }
        }
    }

    /// Reads the control record, and replaces it if the jobs have changed or requests were served.
    async fn update_control(
        &self,
        driver: &TermContext,
        current: &mut watch::Receiver<RegisteredJobs>,
    ) -> Result<Control, Error> {
        // The next refresh tries again.
        let mut tries = self.control.locks.tries(self.control.locks.timing().poll());
        loop {
            let (version, before) = match self.control.read(Consistency::Strong).await? {
                Some(stored) => (Some(stored.version), stored.content),
                None => (None, Control::default()),
            };
            // Before any time is written into the record, since later leaders go by it.
            self.reporter.clock_corrected(self.clock.correct(self.control.locks.context().store.host().time()));
            let mut control = before.clone();
            let progress = driver.progress.lock().clone();
            // A job reports only after its record has moved.
            control.replaced.retain(|job, _| !progress.contains_key(job));
            progress.iter().for_each(|(job, progress)| control.remove_applied_pauses(job, progress.resumed));
            control.remove_served(&progress.iter().map(|(job, progress)| (job.clone(), progress.served)).collect());
            let (jobs, digest) = {
                let current = current.borrow_and_update();
                (current.jobs.clone(), current.digest.clone())
            };
            job_set_changes::follow(driver, &self.reporter, &mut control, &jobs).await?;
            control.set_jobs(jobs.into_keys().collect(), self.clock.now());
            control.digest = digest;
            if control != before || version.is_none() {
                let Ok(stored) = self.control.replace(version, control).await? else {
                    tries.back_off(self.control.lost_race()).await?;
                    continue;
                };
                control = stored.content;
            }
            driver.progress.lock().retain(|job, latest| progress.get(job) != Some(latest));
            driver.followed.lock().retain(|job| control.jobs.contains(job));
            return Ok(control);
        }
    }
}

/// S4: the driver of a job goes on with the one that replaces it, because it has its runs. Returns for each job the former
/// names whose records it must move.
fn hand_over(
    control: &Control,
    wanted: &BTreeMap<String, Arc<JobDefinition>>,
    led: &mut BTreeMap<String, watch::Sender<JobAssignment>>,
    removed_jobs: &mut RemovedJobs<watch::Sender<()>>,
) -> BTreeMap<String, Vec<(String, RenameSource)>> {
    let mut former = BTreeMap::new();
    for (name, names) in control.replaced.iter().filter(|(name, _)| wanted.contains_key(*name)) {
        let mut names: Vec<&String> = names.iter().filter(|old| !control.jobs.contains(*old)).collect();
        if !led.contains_key(name)
            && let Some((old, orders)) = names.iter().rev().find_map(|old| led.remove_entry(*old))
        {
            removed_jobs.forget(|gone| gone == old);
            led.insert(name.clone(), orders);
        }
        names.retain(|old| !led.contains_key(*old));
        former.insert(name.clone(), names.into_iter().map(|old| (old.clone(), control.rename_source(old))).collect());
    }
    former
}

/// A refusal names the key, and the policy that grants it.
async fn check_record<T: Content + Send + Sync>(record: &Document<T>) -> Result<(), Error> {
    record.check_access().await.map_err(|error| match error.kind() {
        ErrorKind::AccessDenied => {
            let key = &record.key;
            let why = format!("no job can run here without access to {key}: grant the policy `scheduler`. {error}");
            Error::new(ErrorKind::AccessDenied, why)
        }
        _ => error,
    })
}

/// Wakes the receivers only if the value is another one.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, latest: T) {
    if *sender.borrow() != latest {
        sender.send_replace(latest);
    }
}
