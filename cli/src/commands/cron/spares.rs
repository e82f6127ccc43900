//! Prespawns processes shortly before many jobs are due at once, so that the runs start on time.
//!
//! A *spare* is a guard process and a child that waits to execute the job's command.

use std::sync::Arc;
use std::time::SystemTime;

use dynamo_elector::schedule::Job;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::supervisor::{PrespawnPlanner, PrespawnStep, SpareProcesses, Supervisor, room_for_spares};

/// Holds the spare for the next run of one job.
pub(super) struct SpareSlot {
    job: Job,
    /// Builds the job's command, without the variables and output label of a particular run.
    new_command: Box<dyn Fn() -> Supervisor + Send + Sync>,
    spare: Mutex<Option<SpareProcesses>>,
    /// Each run in progress holds a clone, so the reference count shows whether the job is running.
    run_counter: Arc<()>,
}

impl SpareSlot {
    pub(super) fn new(job: Job, new_command: impl Fn() -> Supervisor + Send + Sync + 'static) -> Self {
        Self { job, new_command: Box::new(new_command), spare: Mutex::default(), run_counter: Arc::default() }
    }

    /// Returns the command for a run, the spare if there is one, and a guard that marks the job as running. The caller
    /// must keep that guard until the command has ended.
    pub(super) fn take(&self) -> (Supervisor, Option<SpareProcesses>, Arc<()>) {
        ((self.new_command)(), self.spare().take(), Arc::clone(&self.run_counter))
    }

    fn spare(&self) -> MutexGuard<'_, Option<SpareProcesses>> {
        self.spare.lock()
    }

    /// A job that is still running gets no spare, because its next run will probably not start on time.
    fn wants_spare(&self) -> bool {
        self.spare().is_none() && Arc::strong_count(&self.run_counter) == 1
    }

    fn discard_spare(&self) {
        if let Some(spare) = self.spare().take() {
            spare.discard();
        }
    }
}

/// A slot for each job in one version of the crontab.
pub(super) type SpareSlots = Vec<Arc<SpareSlot>>;

/// Prespawns spares for the jobs of the current crontab. A reload, or dropping this future, discards all spares.
pub(super) async fn maintain(mut slots: watch::Receiver<SpareSlots>) {
    loop {
        let pool = SparePool { slots: slots.borrow_and_update().clone() };
        tokio::select! { biased;
            Ok(()) = slots.changed() => {}
            () = pool.maintain() => {}
        }
    }
}

/// Fills the slots of one version of the crontab, and discards their spares when it is dropped.
struct SparePool {
    slots: SpareSlots,
}

impl SparePool {
    async fn maintain(&self) {
        let next_due_after = |job: usize, time| self.slots[job].job.times_after(time).ok()?.next();
        let mut planner = PrespawnPlanner::new(self.slots.len(), next_due_after, now());

        loop {
            match planner.next(now()) {
                PrespawnStep::Prepare(jobs, due) => {
                    if let Err(error) = self.prespawn(&jobs, due).await {
                        tracing::debug!("jobs start their processes when they are due: {error:#}");
                        // A resource such as processes or open files is exhausted, so free it for the actual runs.
                        self.discard_all();
                    }
                }
                PrespawnStep::Discard(jobs) => {
                    for job in jobs {
                        self.slots[job].discard_spare();
                    }
                }
                PrespawnStep::Wait(duration) => tokio::time::sleep(duration).await,
            }
        }
    }

    /// Starts spares for the slots with the indices `jobs`, until the jobs are due or the resource limits are reached.
    async fn prespawn(&self, jobs: &[usize], due: SystemTime) -> anyhow::Result<()> {
        let slots: Vec<&SpareSlot> = jobs.iter().map(|job| &*self.slots[*job]).collect();
        for slot in &slots {
            let dead_spare = slot.spare().take_if(SpareProcesses::is_dead);
            if let Some(spare) = dead_spare {
                spare.discard();
            }
        }

        let existing_spares = self.slots.iter().filter(|slot| slot.spare().is_some()).count();
        let mut to_fill = slots.into_iter().filter(|slot| slot.wants_spare()).take(room_for_spares(existing_spares));
        while now() < due
            && let Some(slot) = to_fill.next()
        {
            let spare = (slot.new_command)().prepare().await?;
            *slot.spare() = Some(spare);
        }
        Ok(())
    }

    fn discard_all(&self) {
        for slot in &self.slots {
            slot.discard_spare();
        }
    }
}

impl Drop for SparePool {
    fn drop(&mut self) {
        self.discard_all();
    }
}

fn now() -> SystemTime {
    Timestamp::now().try_into().unwrap_or(SystemTime::UNIX_EPOCH)
}
