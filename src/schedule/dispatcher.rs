//! Starts a driver for each job during a term, and passes changes of the jobs and of the control record on to the
//! drivers.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::driver::{JobAssignment, JobDriver, RetiredJob, RunDependencies};
use super::job_registry::{JobDefinition, JobRegistry};
use super::plan::{Control, EditedGroup, FailureReport, RemovedJobs, RenameSource};
use super::term_context::TermContext;

pub(super) struct JobDispatcher<'a> {
    term: &'a TermContext,
    /// For each removed job whose driver has finished, the runs that still needed another attempt. They are reported as
    /// failures once it is certain that the job was not renamed, in which case the new name would take them over.
    unfinished_runs: BTreeMap<String, Vec<FailureReport>>,
    /// The removed jobs that a new job may have to wait for, because it may be one of them under a new name. Each has
    /// its [`RunDependencies::own_runs`], a channel that closes when its runs have ended.
    removed_jobs: RemovedJobs<watch::Sender<()>>,
    /// The channel to each driver, by job name. A removed job keeps its entry until its driver has recorded all results
    /// and finished, because a second driver for the same name would start the first driver's runs again (S2).
    drivers: BTreeMap<String, watch::Sender<JobAssignment>>,
}

impl<'a> JobDispatcher<'a> {
    /// Polls the drivers of all jobs, until the term is over and all drivers have finished.
    pub(super) async fn run(term: &'a TermContext, registry: &JobRegistry, mut control: watch::Receiver<Control>) {
        let mut registered = registry.watch();
        let mut dispatcher =
            Self { term, unfinished_runs: BTreeMap::new(), removed_jobs: RemovedJobs::new(), drivers: BTreeMap::new() };
        let mut running = FuturesUnordered::new();

        loop {
            let jobs = registered.borrow_and_update().jobs.clone();
            let new_jobs = dispatcher.assign(jobs, &control.borrow_and_update());
            for (definition, assignment) in new_jobs {
                running.push(JobDriver::run(term, definition, assignment));
            }

            // Poll the drivers until the jobs or the control record change.
            loop {
                dispatcher.report_unfinished_runs(&control.borrow());
                let is_idle = running.is_empty();
                tokio::select! { biased;
                    () = term.drain.ended.cancelled(), if is_idle => return,
                    Ok(()) = registered.changed() => break,
                    Ok(()) = control.changed() => break,
                    Some(retired) = running.next() => if let Some(RetiredJob { name, unfinished_runs }) = retired {
                        dispatcher.drivers.remove(&name);
                        dispatcher.unfinished_runs.insert(name, unfinished_runs);
                    },
                }
            }
        }
    }

    /// Sends each driver its current assignment. Returns the jobs that have no driver yet, each with the channel for
    /// its new driver.
    fn assign(
        &mut self,
        mut jobs: BTreeMap<String, Arc<JobDefinition>>,
        control: &Control,
    ) -> Vec<(Arc<JobDefinition>, watch::Receiver<JobAssignment>)> {
        // S5: a new job may be paused, so it waits until a refresh of the control record has listed it.
        jobs.retain(|name, _| control.jobs.contains(name));

        self.track_removed_jobs(&jobs, control);
        let mut former_names = self.transfer_renamed_drivers(&jobs, control);

        let mut assignment_for = |name: &str, definition: Option<Arc<JobDefinition>>, last: Option<&JobAssignment>| {
            let dependencies = dependencies_for(name, definition.as_deref(), last, control, &mut self.removed_jobs);
            JobAssignment {
                name: name.to_owned(),
                former_names: former_names.remove(name).unwrap_or_else(|| unused_former_names(last, control)),
                definition,
                control: control.for_job(name),
                dependencies,
            }
        };

        for (name, driver) in &self.drivers {
            let definition = jobs.remove(name);
            let assignment = assignment_for(name, definition, Some(&driver.borrow()));
            send_if_changed(driver, assignment);
        }

        let mut new_jobs = Vec::new();
        for (name, definition) in jobs {
            let assignment = assignment_for(&name, Some(Arc::clone(&definition)), None);
            let (sender, receiver) = watch::channel(assignment);
            new_jobs.push((definition, receiver));
            // If the job was removed earlier in this term, its new driver continues the runs that still need an
            // attempt, so they must not be reported as failures.
            self.unfinished_runs.remove(&name);
            self.drivers.insert(name, sender);
        }
        new_jobs
    }

    /// Updates `removed_jobs`, the removed jobs whose runs a new job may have to wait for, given that the leader now
    /// has `jobs`.
    fn track_removed_jobs(&mut self, jobs: &BTreeMap<String, Arc<JobDefinition>>, control: &Control) {
        for (_, driver) in self.drivers.iter().filter(|(name, _)| !jobs.contains_key(*name)) {
            let assignment = driver.borrow();
            // An assignment without a definition belongs to a job whose removal was already tracked.
            if let Some(definition) = &assignment.definition {
                let runs = assignment.dependencies.own_runs.clone();
                self.removed_jobs.add(definition.job.identity(), runs, self.term.clock.now());
            }
        }
        self.removed_jobs.forget(|name| jobs.contains_key(name));

        let is_listed = |group: &mut EditedGroup| group.new.iter().any(|name| control.jobs.contains(name));
        let starting_groups = self.term.edited_groups.lock().extract_if(.., is_listed).collect();
        self.removed_jobs.set_groups(starting_groups);
    }

    /// Gives each renamed job the driver of its former name. That driver owns the runs in progress, so the job's
    /// overlap policy keeps applying to them (S4).
    ///
    /// Returns, for each renamed job, the former names whose records its driver must move to the new name.
    fn transfer_renamed_drivers(
        &mut self,
        jobs: &BTreeMap<String, Arc<JobDefinition>>,
        control: &Control,
    ) -> BTreeMap<String, Vec<(String, RenameSource)>> {
        let mut moves = BTreeMap::new();
        for (name, former_names) in control.replaced.iter().filter(|(name, _)| jobs.contains_key(*name)) {
            // If another job now has a former name, the driver and the record under that name stay with that job.
            let mut former_names: Vec<&String> =
                former_names.iter().filter(|former| !control.jobs.contains(*former)).collect();

            if !self.drivers.contains_key(name) {
                let latest_driver = former_names.iter().rev().find_map(|former| self.drivers.remove_entry(*former));
                if let Some((former, driver)) = latest_driver {
                    self.removed_jobs.forget(|removed| removed == former);
                    self.term.left_names.lock().insert(former);
                    self.drivers.insert(name.clone(), driver);
                }
            }

            // A record that another driver still writes must not be moved to the new name.
            former_names.retain(|former| !self.drivers.contains_key(*former));
            let with_sources = former_names.into_iter().map(|former| (former.clone(), control.rename_source(former)));
            moves.insert(name.clone(), with_sources.collect());
        }
        moves
    }

    /// Calls `on_failure` for the runs that still needed an attempt when their job's driver finished, as soon as the
    /// control record shows that these jobs were removed and not renamed.
    fn report_unfinished_runs(&mut self, control: &Control) {
        for (name, failures) in self.unfinished_runs.extract_if(.., |name, _| !control.jobs.contains(name)) {
            let was_renamed = control.replaced.values().any(|former_names| former_names.contains(&name));
            if was_renamed {
                continue;
            }
            for report in failures {
                self.term.on_failure.call(&name, report, None);
            }
        }
    }
}

/// Returns the former names of the `last` assignment that no job has now. The control record forgets a job's former
/// names when the job is removed, but its driver may not have moved their records yet.
fn unused_former_names(last: Option<&JobAssignment>, control: &Control) -> Vec<(String, RenameSource)> {
    let Some(last) = last else { return Vec::new() };
    last.former_names.iter().filter(|(former, _)| !control.jobs.contains(former)).cloned().collect()
}

/// Decides which runs of removed jobs a job must wait for, and through which channel other jobs can wait for its runs.
/// The job keeps these dependencies from its `last` assignment, unless it was renamed or added again.
fn dependencies_for(
    name: &str,
    definition: Option<&JobDefinition>,
    last: Option<&JobAssignment>,
    control: &Control,
    removed_jobs: &mut RemovedJobs<watch::Sender<()>>,
) -> Arc<RunDependencies> {
    if let Some(last) = last {
        let was_renamed = last.name != name;
        let was_added_again = last.definition.is_none() && definition.is_some();
        if !was_renamed && !was_added_again {
            return Arc::clone(&last.dependencies);
        }
    }

    let awaited_runs = match definition {
        Some(definition) => removed_jobs.runs_awaited_by(definition.job.identity(), control.former_names(name)),
        None => Vec::new(),
    };
    let (own_runs, initial_guard) = watch::channel(());
    Arc::new(RunDependencies { own_runs, initial_guard: Mutex::new(Some(initial_guard)), awaited_runs })
}

/// Sends `latest` only if it differs from the channel's value, so that the receivers are not woken needlessly.
pub(super) fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, latest: T) {
    if *sender.borrow() != latest {
        sender.send_replace(latest);
    }
}
