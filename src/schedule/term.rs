//! All jobs of a schedule while this process leads, and the control record that they share.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::definitions::{Current, Definition, Definitions};
use super::driver::{JobDriver, Orders};
use super::failure::OnFailure;
use super::job_clock::JobClock;
use super::overtime::Overtime;
use super::plan::{Control, JobState, Newcomer, successions};
use super::reporter::Reporter;
use crate::elector::{Elector, LeadershipView};
use crate::error::{Error, ErrorKind};
use crate::lock::Document;
use crate::protocol::{Consistency, Fitness};
use crate::store::Content;

/// How many records of removed jobs are read at once.
const READS: usize = 16;
/// If the records of this many jobs are refused, a check takes that to hold for all jobs.
const CHECKED_JOBS: usize = 8;

/// The jobs of a schedule.
#[derive(Debug)]
pub(super) struct Jobs {
    pub(super) elector: Elector,
    pub(super) control: Document<Control>,
    pub(super) clock: JobClock,
    /// For failures of the control record.
    pub(super) reporter: Reporter,
    pub(super) definitions: Definitions,
    pub(super) control_poll: Duration,
    pub(super) drain_limit: Duration,
    pub(super) on_failure: OnFailure,
}

impl Jobs {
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
        let driver = JobDriver {
            elector: self.elector.clone(),
            overtime: Overtime::new(&self.elector, &leadership, self.drain_limit),
            leadership,
            clock: self.clock.clone(),
            control_poll: self.control_poll,
            on_failure: self.on_failure.clone(),
            progress: Mutex::default(),
            refused: Notify::new(),
        };
        tokio::select! { biased;
            () = self.run_jobs(&driver) => {}
            never = self.step_down_if_unfit(&driver) => match never {},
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
    async fn step_down_if_unfit(&self, driver: &JobDriver) -> Infallible {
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

    async fn run_jobs(&self, driver: &JobDriver) {
        let mut current = self.definitions.watch();
        let first = async {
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
    async fn drive(&self, driver: &JobDriver, mut control: watch::Receiver<Control>) {
        let mut current = self.definitions.watch();
        // S2: a name leaves only when its job has retired, so no second driver finds the runs of the first.
        let mut led = BTreeMap::<String, watch::Sender<Orders>>::new();
        let mut jobs = FuturesUnordered::new();
        loop {
            let mut wanted = current.borrow_and_update().jobs.clone();
            {
                let control = control.borrow_and_update();
                // S5: a job may be paused, so it starts only when the control record was read since it came.
                wanted.retain(|name, _| control.jobs.contains(name));
                // S4: the driver of a job goes on with the one that replaces it, because it has its runs.
                let mut former = BTreeMap::new();
                for (name, names) in control.replaced.iter().filter(|(name, _)| wanted.contains_key(*name)) {
                    let mut names: Vec<&String> = names.iter().filter(|old| !control.jobs.contains(*old)).collect();
                    if !led.contains_key(name)
                        && let Some(orders) = names.iter().rev().find_map(|old| led.remove(*old))
                    {
                        led.insert(name.clone(), orders);
                    }
                    names.retain(|old| !led.contains_key(*old));
                    former.insert(name, names);
                }
                let orders_of = |name: &String, definition| Orders {
                    name: name.clone(),
                    replaces: former.get(name).into_iter().flatten().map(|old| String::clone(old)).collect(),
                    definition,
                    control: control.of(name),
                };
                for (name, orders) in &led {
                    publish(orders, orders_of(name, wanted.remove(name)));
                }
                for (name, definition) in wanted {
                    let (orders, receiver) = watch::channel(orders_of(&name, Some(Arc::clone(&definition))));
                    jobs.push(driver.lead(definition, receiver));
                    led.insert(name, orders);
                }
            }
            loop {
                let is_idle = jobs.is_empty();
                tokio::select! { biased;
                    () = driver.overtime.over.cancelled(), if is_idle => return,
                    Ok(()) = current.changed() => break,
                    Ok(()) = control.changed() => break,
                    Some(retired) = jobs.next() => drop(retired.and_then(|name| led.remove(&name))),
                }
            }
        }
    }

    async fn follow_control(
        &self,
        driver: &JobDriver,
        mut current: watch::Receiver<Current>,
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
    fn poll_period(&self, current: &Current, control: &Control) -> Duration {
        let paused = control.paused.keys().filter_map(|name| current.jobs.get(name));
        let retry = current.jobs.keys().ne(&control.jobs).then(|| self.control.locks.timing().poll());
        paused.map(|paused| paused.job.policy.most_late() / 2).chain(retry).fold(self.control_poll, Duration::min)
    }

    async fn refresh(&self, driver: &JobDriver, current: &mut watch::Receiver<Current>) -> Option<Control> {
        match self.update_control(driver, current).await {
            Ok(control) => {
                if let Some(time) = self.control.locks.context().store.time() {
                    self.reporter.clock_corrected(self.clock.correct(time));
                }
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
        driver: &JobDriver,
        current: &mut watch::Receiver<Current>,
    ) -> Result<Control, Error> {
        // The next refresh tries again.
        let mut tries = self.control.locks.tries(self.control.locks.timing().poll());
        loop {
            let (version, before) = match self.control.read(Consistency::Strong).await? {
                Some(stored) => (Some(stored.version), stored.content),
                None => (None, Control::default()),
            };
            let mut control = before.clone();
            let progress = driver.progress.lock().clone();
            // A job reports only after its record has moved.
            control.replaced.retain(|job, _| !progress.contains_key(job));
            progress.iter().for_each(|(job, progress)| control.remove_followed(job, progress.resumed));
            control.remove_served(&progress.iter().map(|(job, progress)| (job.clone(), progress.served)).collect());
            let (jobs, digest) = {
                let current = current.borrow_and_update();
                (current.jobs.clone(), current.digest.clone())
            };
            for (new, old) in find_successions(driver, &control, &jobs).await? {
                control.rename(&old, &new);
            }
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
            return Ok(control);
        }
    }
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

/// Which of these jobs replace one of those that the control record has. It reads records only if it must guess.
async fn find_successions(
    driver: &JobDriver,
    control: &Control,
    jobs: &BTreeMap<String, Arc<Definition>>,
) -> Result<Vec<(String, String)>, Error> {
    let mut added = Vec::new();
    for job in jobs.values().map(|definition| &definition.job).filter(|job| !control.jobs.contains(&job.name)) {
        let (timetable, replaces) = (job.timetable.as_str(), job.replaces.as_deref());
        added.push(Newcomer { name: &job.name, timetable, replaces, is_derived: job.has_derived_name });
    }
    let must_guess = added.iter().any(|job| job.is_derived);
    let gone: Vec<String> = control.jobs.iter().filter(|name| !jobs.contains_key(*name)).cloned().collect();
    let reads = futures::stream::iter(gone).map(|name: String| async move {
        let stored = if must_guess { driver.record(&name).read(Consistency::Strong).await } else { Ok(None) };
        match stored {
            Err(error) if !ErrorKind::OF_RECORDS.contains(&error.kind()) => Err(error),
            stored => Ok((name, stored.ok().flatten().map(|stored| stored.content.timetable).unwrap_or_default())),
        }
    });
    let gone: Vec<(String, String)> = reads.buffered(READS).try_collect().await?;
    Ok(successions(&added, &gone))
}

/// Wakes the receivers only if the value is another one.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, latest: T) {
    if *sender.borrow() != latest {
        sender.send_replace(latest);
    }
}
