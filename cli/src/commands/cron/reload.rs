//! Keeps the schedule in step with the file, and compares the file with what the table knows.

use std::collections::BTreeSet;
use std::sync::Arc;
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
use crate::output::InvalidInput;
use crate::output::escape;

/// Between two readings of `--watch`. Also the time that a new leader gets to record its digest.
const TICK: Duration = Duration::from_secs(1);
/// Between two comparisons, unless the file or the leader changes. Each costs a read.
const COMPARE_TICKS: u32 = 30;

type FileContent = Result<Vec<u8>, String>;

/// The versions of a file. Threads read it, since this one must go on supervising.
pub(super) struct CrontabSource {
    file: CrontabFile,
    /// SIGHUP, and SIGUSR2 as for supercronic.
    signals: [Signal; 2],
    is_watched: bool,
    /// What was loaded last, even if it was refused.
    loaded: FileContent,
}

impl CrontabSource {
    pub(super) fn new(file: CrontabFile, signals: [Signal; 2], is_watched: bool) -> Self {
        Self { file, signals, is_watched, loaded: Ok(Vec::new()) }
    }

    /// `None` if it has errors, which are logged.
    pub(super) async fn first(&mut self) -> anyhow::Result<Option<Arc<Crontab>>> {
        self.load(self.read().await?).await
    }

    /// Waits for a signal, or for two equal readings of a new content: a single one may be half written.
    async fn next(&mut self) -> anyhow::Result<Option<Arc<Crontab>>> {
        let mut before = None;
        loop {
            let [hangup, other] = &mut self.signals;
            let is_asked = tokio::select! {
                _ = hangup.recv() => true,
                _ = other.recv() => true,
                () = sleep(TICK), if self.is_watched => false,
            };
            let content = self.read().await?;
            if is_asked || content != self.loaded && before.as_ref() == Some(&content) {
                return self.load(content).await;
            }
            before = Some(content);
        }
    }

    async fn read(&self) -> anyhow::Result<FileContent> {
        let file = self.file.clone();
        Ok(spawn_blocking(move || file.read()).await?)
    }

    async fn load(&mut self, content: FileContent) -> anyhow::Result<Option<Arc<Crontab>>> {
        self.loaded.clone_from(&content);
        if let Err(why) = &content {
            return Err(InvalidInput(format!("can't read the crontab {}: {why}", self.file.path.display())).into());
        }
        let file = self.file.clone();
        let crontab = spawn_blocking(move || file.load_with_zone_warning(&content, LoadMode::Run)).await?;
        crontab.errors.iter().for_each(|error| tracing::error!("{}", error.in_file(&self.file.path)));
        crontab.warnings.iter().for_each(|warning| tracing::warn!("{}", warning.in_file(&self.file.path)));
        Ok(crontab.errors.is_empty().then(|| Arc::new(crontab)))
    }
}

/// The table has no commands, so only the log tells what a name stands for.
fn log_jobs(crontab: &Crontab, known: &[CrontabEntry]) {
    let known: BTreeSet<_> = known.iter().map(|entry| (&entry.name, &entry.command)).collect();
    for entry in crontab.entries.iter().filter(|entry| !known.contains(&(&entry.name, &entry.command))) {
        tracing::info!(job = %entry.name, line = entry.line, command = %escape(&entry.command), "job defined");
    }
}

pub(super) struct CrontabReloader<'a> {
    pub(super) elector: &'a Elector,
    pub(super) schedule: &'a Schedule,
    pub(super) runner: &'a Arc<JobRunner>,
}

impl CrontabReloader<'_> {
    /// Never returns.
    pub(super) async fn follow(&self, mut source: CrontabSource, first: Arc<Crontab>) {
        let name = self.elector.name();
        tracing::info!(%name, jobs = first.entries.len(), digest = %first.digest, "crontab loaded");
        log_jobs(&first, &[]);
        let failed =
            self.gauge("crontab_reload_failed", "1 if the last reload was refused, and an older file is in force.");
        let current = watch::Sender::new(first);
        let reload = async {
            loop {
                let applied = source.next().await.and_then(|crontab| self.apply(crontab.context("it has errors")?));
                failed.set(u8::from(applied.is_err()));
                match applied {
                    Ok(crontab) => {
                        tracing::info!(%name, jobs = crontab.entries.len(), digest = %crontab.digest, "crontab reloaded");
                        log_jobs(&crontab, &current.borrow().entries);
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
            () = self.compare(&current) => {}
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

    /// Logs each difference once.
    async fn compare(&self, current: &watch::Sender<Arc<Crontab>>) {
        let differs = self.gauge("crontab_differs", "1 if this process follows a leader that has another crontab.");
        let state = || {
            let status = self.elector.status().latest();
            let leader = status.leader.as_ref().filter(|_| status.role == Role::Follower);
            (leader.map(|leader| leader.owner.clone()), current.borrow().digest.clone())
        };
        let mut logged = Vec::new();
        loop {
            let (known, crontab) = (state(), Arc::clone(&current.borrow()));
            sleep(TICK).await;
            // The election reports a table that fails.
            if let Some(summary) = self.schedule.admin().summary().await.ok().filter(|_| state() == known) {
                let other = summary.digest.filter(|digest| known.0.is_some() && *digest != crontab.digest);
                differs.set(u8::from(other.is_some()));
                let other = other.map(|digest| {
                    format!("the leader has another crontab ({digest}, here {}): its jobs run", crontab.digest)
                });
                let gone = summary.paused.iter().filter(|job| crontab.entries.iter().all(|entry| entry.name != **job));
                let gone = gone.map(|job| {
                    format!(
                        "the paused job {job} is not in the crontab: if another line replaced it, write \
                         `#: name={job}` above that line to keep the pause"
                    )
                });
                let warnings: Vec<String> = gone.chain(other).collect();
                for warning in warnings.iter().filter(|warning| !logged.contains(*warning)) {
                    tracing::warn!(name = %self.elector.name(), "{}", escape(warning));
                }
                logged = warnings;
            }
            for _ in (1..COMPARE_TICKS).take_while(|_| state() == known) {
                sleep(TICK).await;
            }
        }
    }
}
