//! Starts the processes of jobs shortly before many of them are due, so that each run only has to let its command go.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use dynamo_elector::schedule::Job;
use jiff::Timestamp;
use tokio::sync::watch;

use crate::supervisor::{PrespawnPlanner, PrespawnStep, SpareProcesses, Supervisor, room_for_spares};

/// A job, and the processes that wait for its next run.
pub(super) struct SpareSlot {
    job: Job,
    /// The command, without what only a run knows.
    command: Box<dyn Fn() -> Supervisor + Send + Sync>,
    spare: Mutex<Option<SpareProcesses>>,
    /// Each run has a copy.
    runs: Arc<()>,
}

impl SpareSlot {
    pub(super) fn new(job: Job, command: impl Fn() -> Supervisor + Send + Sync + 'static) -> Self {
        Self { job, command: Box::new(command), spare: Mutex::default(), runs: Arc::default() }
    }

    /// What a run needs. It keeps the last part until its command has ended.
    pub(super) fn take(&self) -> (Supervisor, Option<SpareProcesses>, Arc<()>) {
        ((self.command)(), self.spare().take(), Arc::clone(&self.runs))
    }

    fn spare(&self) -> MutexGuard<'_, Option<SpareProcesses>> {
        self.spare.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A job that still runs will probably not start again in time.
    fn wants_spare(&self) -> bool {
        self.spare().is_none() && Arc::strong_count(&self.runs) == 1
    }

    fn discard(&self) {
        self.spare().take().into_iter().for_each(SpareProcesses::discard);
    }
}

/// The jobs of one version of the crontab.
pub(super) type SpareSlots = Vec<Arc<SpareSlot>>;

/// Keeps spares for the jobs in force until it is dropped.
pub(super) async fn keep(mut jobs: watch::Receiver<SpareSlots>) {
    loop {
        let slots = SparePool(jobs.borrow_and_update().clone());
        tokio::select! { biased;
            Ok(()) = jobs.changed() => {}
            () = slots.keep() => {}
        }
    }
}

struct SparePool(SpareSlots);

impl SparePool {
    async fn keep(&self) {
        let next_after = |job: usize, time| self.0[job].job.times_after(time).ok()?.next();
        let mut bursts = PrespawnPlanner::new(self.0.len(), next_after, now());
        loop {
            match bursts.next(now()) {
                PrespawnStep::Prepare(jobs, due) => {
                    if let Err(error) = self.prepare(&jobs, due).await {
                        tracing::debug!("jobs start their processes when they are due: {error:#}");
                        // Something has run out, and the runs need it more.
                        self.0.iter().for_each(|slot| slot.discard());
                    }
                }
                PrespawnStep::Discard(jobs) => jobs.into_iter().for_each(|job| self.0[job].discard()),
                PrespawnStep::Wait(time) => tokio::time::sleep(time).await,
            }
        }
    }

    async fn prepare(&self, jobs: &[usize], due: SystemTime) -> anyhow::Result<()> {
        let slots: Vec<&SpareSlot> = jobs.iter().map(|job| &*self.0[*job]).collect();
        slots.iter().filter_map(|slot| slot.spare().take_if(SpareProcesses::is_dead)).for_each(SpareProcesses::discard);
        let held = self.0.iter().filter(|slot| slot.spare().is_some()).count();
        let mut wanted = slots.into_iter().filter(|slot| slot.wants_spare()).take(room_for_spares(held));
        while now() < due
            && let Some(slot) = wanted.next()
        {
            let spare = (slot.command)().prepare().await?;
            *slot.spare() = Some(spare);
        }
        Ok(())
    }
}

impl Drop for SparePool {
    fn drop(&mut self) {
        self.0.iter().for_each(|slot| slot.discard());
    }
}

fn now() -> SystemTime {
    Timestamp::now().try_into().unwrap_or(SystemTime::UNIX_EPOCH)
}
