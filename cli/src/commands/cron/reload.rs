//! Reloads the crontab into the schedule, and warns if the crontab differs from the schedule's record in the table.

use std::collections::BTreeSet;
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::Context;
use dynamo_elector::schedule::Schedule;
use dynamo_elector::{Elector, Role};
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::runner::JobRunner;
use crate::crontab::{Crontab, CrontabEntry, CrontabFile, LoadMode};
use crate::metrics::set_current_jobs;
use crate::output::{InvalidInput, escape};
use crate::supervisor::User;

/// How often `--watch` reads the file. A new leader also gets this long to record the digest of its crontab.
const TICK: Duration = Duration::from_secs(1);
/// How many ticks pass between comparisons with the table, unless the crontab or the leader changes. Each comparison
/// costs a read.
const TICKS_PER_COMPARISON: u32 = 30;

/// The bytes of the file, or the reason why the file can't be read.
type FileContent = Result<Vec<u8>, String>;

/// Loads successive versions of the crontab. The file is read and parsed on blocking threads, because the runtime's
/// only thread must keep supervising the commands.
pub(super) struct CrontabSource {
    file: CrontabFile,
    /// The signals that trigger a reload: SIGHUP, and SIGUSR2 for compatibility with supercronic.
    reload_signals: [Signal; 2],
    is_watched: bool,
    /// The content that was loaded last, even if it had errors.
    last_loaded: FileContent,
}

impl CrontabSource {
    pub(super) fn new(file: CrontabFile, reload_signals: [Signal; 2], is_watched: bool) -> Self {
        Self { file, reload_signals, is_watched, last_loaded: Ok(Vec::new()) }
    }

    /// Loads the crontab at startup. If the crontab has errors, logs them and returns `None`.
    pub(super) async fn load_first(&mut self) -> anyhow::Result<Option<Arc<Crontab>>> {
        let content = self.read().await?;
        self.load(content).await
    }

    /// Loads the crontab after the next reload signal or, with `--watch`, after the file has changed.
    async fn load_next(&mut self) -> anyhow::Result<Option<Arc<Crontab>>> {
        let mut previous_read = None;
        loop {
            let [sighup, sigusr2] = &mut self.reload_signals;
            let is_signalled = tokio::select! {
                _ = sighup.recv() => true,
                _ = sigusr2.recv() => true,
                () = sleep(TICK), if self.is_watched => false,
            };

            // A change counts only when two reads agree, because a single read may see a half-written file.
            let content = self.read().await?;
            let is_stable_change = content != self.last_loaded && previous_read.as_ref() == Some(&content);
            if is_signalled || is_stable_change {
                return self.load(content).await;
            }
            previous_read = Some(content);
        }
    }

    async fn read(&self) -> anyhow::Result<FileContent> {
        let file = self.file.clone();
        Ok(spawn_blocking(move || file.read()).await?)
    }

    async fn load(&mut self, content: FileContent) -> anyhow::Result<Option<Arc<Crontab>>> {
        self.last_loaded.clone_from(&content);
        if let Err(why) = &content {
            return Err(InvalidInput(format!("can't read the crontab {}: {why}", self.file.path.display())).into());
        }

        let file = self.file.clone();
        let crontab = spawn_blocking(move || file.load(&content, LoadMode::Run)).await?;
        for error in &crontab.errors {
            tracing::error!("{}", error.in_file(&self.file.path));
        }
        for warning in &crontab.warnings {
            tracing::warn!("{}", warning.in_file(&self.file.path));
        }

        if crontab.errors.is_empty() { Ok(Some(Arc::new(crontab))) } else { Ok(None) }
    }
}

/// Tells the log and the metrics about the jobs of a crontab that has come into force.
fn announce_jobs(crontab: &Crontab, old_entries: &[CrontabEntry]) {
    set_current_jobs(crontab.entries.iter().map(|entry| entry.name.clone()).collect());
    log_new_jobs(crontab, old_entries);
    log_withheld_variables(crontab);
}

/// Logs the name and the line of each new job. The command is left out, because it may contain a secret.
fn log_new_jobs(crontab: &Crontab, old_entries: &[CrontabEntry]) {
    let old_jobs: BTreeSet<_> = old_entries.iter().map(|entry| &entry.name).collect();
    for entry in &crontab.entries {
        if !old_jobs.contains(&entry.name) {
            tracing::info!(job = %entry.name, line = entry.line, "job defined");
        }
    }
}

/// Logs the names of the variables that the jobs of other users do not inherit. The names are the same for all users and
/// all versions of the crontab, so they are logged once.
fn log_withheld_variables(crontab: &Crontab) {
    static LOGGED: Once = Once::new();

    let mut withheld = crontab.users.values().map(User::withheld_variables);
    let Some(names) = withheld.find(|names| !names.is_empty()) else { return };
    LOGGED.call_once(|| {
        let names: Vec<_> = names.iter().map(|name| name.to_string_lossy()).collect();
        let names = escape(&names.join(", "));
        tracing::info!("the jobs of other users do not inherit these variables, unless --pass-env names them: {names}");
    });
}

pub(super) struct CrontabReloader<'a> {
    pub(super) elector: &'a Elector,
    pub(super) schedule: &'a Schedule,
    pub(super) runner: &'a Arc<JobRunner>,
}

impl CrontabReloader<'_> {
    /// Applies each new version of the crontab, and compares the current version with the table. Never returns.
    pub(super) async fn run(&self, mut source: CrontabSource, first: Arc<Crontab>) {
        let name = self.elector.name();
        tracing::info!(%name, jobs = first.entries.len(), digest = %first.digest, "crontab loaded");
        announce_jobs(&first, &[]);

        let reload_failed =
            self.gauge("crontab_reload_failed", "1 if the last reload was refused, and an older file is in force.");
        let current = watch::Sender::new(first);
        let reload = async {
            loop {
                let loaded = source.load_next().await;
                let applied = loaded.and_then(|crontab| self.apply(crontab.context("it has errors")?));
                reload_failed.set(u8::from(applied.is_err()));

                match applied {
                    Ok(crontab) => {
                        let jobs = crontab.entries.len();
                        tracing::info!(%name, jobs, digest = %crontab.digest, "crontab reloaded");
                        announce_jobs(&crontab, &current.borrow().entries);
                        current.send_replace(crontab);
                    }
                    Err(error) => {
                        tracing::error!(%name, "the new crontab is refused, and the old one stays in force: {error:#}")
                    }
                }
            }
        };

        tokio::select! {
            () = reload => {}
            () = self.warn_of_differences(&current) => {}
        }
    }

    fn apply(&self, crontab: Arc<Crontab>) -> anyhow::Result<Arc<Crontab>> {
        self.schedule.replace_jobs(self.runner.jobs(&crontab)?)?;
        Ok(crontab)
    }

    fn gauge(&self, metric: &'static str, help: &'static str) -> ::metrics::Gauge {
        ::metrics::describe_gauge!(metric, help);
        ::metrics::gauge!(metric, "name" => self.elector.name().to_owned())
    }

    /// The owner name of the leader, if this process is a follower.
    fn followed_leader(&self) -> Option<String> {
        let status = self.elector.status().latest();
        if status.role != Role::Follower {
            return None;
        }
        status.leader.as_ref().map(|leader| leader.owner.clone())
    }

    /// Warns if the leader has a different crontab, or if a paused job is missing from this process's crontab. A
    /// warning is not repeated while its cause lasts.
    async fn warn_of_differences(&self, current: &watch::Sender<Arc<Crontab>>) {
        let differs = self.gauge("crontab_differs", "1 if this process follows a leader that has another crontab.");
        let mut logged = Vec::new();

        loop {
            let leader = self.followed_leader();
            let crontab = Arc::clone(&current.borrow());
            let is_unchanged = || self.followed_leader() == leader && current.borrow().digest == crontab.digest;
            sleep(TICK).await;

            // A failed read is ignored here, because the elector already logs errors of the table.
            if let Ok(summary) = self.schedule.admin().summary().await
                && is_unchanged()
            {
                let mut warnings = missing_job_warnings(&crontab, &summary.paused);
                if let Some(digest) = summary.digest
                    && leader.is_some()
                    && digest != crontab.digest
                {
                    differs.set(1);
                    let own_digest = &crontab.digest;
                    warnings
                        .push(format!("the leader has another crontab ({digest}, here {own_digest}): its jobs run"));
                } else {
                    differs.set(0);
                }

                for warning in &warnings {
                    if !logged.contains(warning) {
                        tracing::warn!(name = %self.elector.name(), "{}", escape(warning));
                    }
                }
                logged = warnings;
            }

            for _ in 1..TICKS_PER_COMPARISON {
                if !is_unchanged() {
                    break;
                }
                sleep(TICK).await;
            }
        }
    }
}

/// Returns a warning for each paused job that is not in the crontab.
fn missing_job_warnings<'a>(crontab: &Crontab, paused_jobs: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut warnings = Vec::new();
    for job in paused_jobs {
        if crontab.entries.iter().all(|entry| entry.name != *job) {
            warnings.push(format!(
                "the paused job {job} is not in the crontab: if another line replaced it, write \
                 `#: name={job}` above that line to keep the pause"
            ));
        }
    }
    warnings
}
