//! All jobs of a schedule while this process leads, and the control record that they share.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join, join_all};
use jiff::Timestamp;
use tokio::sync::watch;

use super::driver::JobDriver;
use super::job_clock::JobClock;
use super::ledger::Record;
use super::overtime::Overtime;
use super::plan::Control;
use super::reporter::Reporter;
use crate::elector::{Elector, LeadershipView};
use crate::error::{Error, ErrorKind};

/// The jobs of a schedule.
#[derive(Debug)]
pub(super) struct Jobs {
    pub(super) elector: Elector,
    pub(super) control: Record,
    pub(super) clock: JobClock,
    /// For failures of the control record.
    pub(super) reporter: Reporter,
    pub(super) names: BTreeSet<String>,
    pub(super) drivers: Vec<JobDriver>,
    pub(super) control_poll: Duration,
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
        // S5: a job may be paused, so none starts before the control record was read.
        let first = async {
            loop {
                if let Some(control) = self.refresh().await {
                    return control;
                }
                tokio::time::sleep(self.control.locks.timing().poll()).await;
            }
        };
        let Ok(control) = leadership.guard(first).await else { return };
        let (control, receiver) = watch::channel(control);
        let overtime = Overtime::new(&self.elector, &leadership);
        let jobs = self.drivers.iter().map(|job| job.lead(leadership.clone(), receiver.clone(), &overtime));
        tokio::select! { biased;
            _ = join(overtime.follow(&leadership), join_all(jobs)) => {}
            never = self.follow_control(&control) => match never {},
        }
    }

    async fn follow_control(&self, control: &watch::Sender<Control>) -> std::convert::Infallible {
        loop {
            let period = self.poll_period(&control.borrow());
            tokio::time::sleep(period).await;
            // While the store fails, the last answer counts.
            if let Some(latest) = self.refresh().await {
                control.send_if_modified(|known| std::mem::replace(known, latest.clone()) != latest);
            }
        }
    }

    /// The end of a pause must be noticed before the next occurrence is too late to run.
    fn poll_period(&self, control: &Control) -> Duration {
        let paused = self.drivers.iter().filter(|driver| control.paused.contains_key(&driver.job.name));
        paused.map(|driver| driver.job.policy.most_late() / 2).fold(self.control_poll, Duration::min)
    }

    async fn refresh(&self) -> Option<Control> {
        match self.update_control().await {
            Ok(control) => {
                if let Some(time) = self.control.locks.context().store.time() {
                    self.reporter.clock_corrected(self.clock.correct(time));
                }
                self.reporter.store_answered();
                Some(control)
            }
            Err(error) => {
                self.reporter.store_failed(&error);
                None
            }
        }
    }

    /// Reads the control record, and replaces it if the names of the jobs have changed or requests were served.
    async fn update_control(&self) -> Result<Control, Error> {
        loop {
            let (version, before) = match self.control.read::<Control>().await? {
                Some(stored) => (Some(stored.version), stored.content),
                None => (None, Control::default()),
            };
            let mut control = before.clone();
            control.set_jobs(&self.names);
            self.drivers.iter().for_each(|driver| control.remove_followed(&driver.job.name, *driver.resumed.lock()));
            control.remove_served(&self.served());
            if control == before && version.is_some() {
                return Ok(control);
            }
            if let Ok(stored) = self.control.replace(version, control).await? {
                return Ok(stored.content);
            }
        }
    }

    fn served(&self) -> BTreeMap<String, Timestamp> {
        self.drivers.iter().map(|driver| (driver.job.name.clone(), *driver.served.lock())).collect()
    }
}
