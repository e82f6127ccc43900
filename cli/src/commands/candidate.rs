//! The options and the startup steps that `run` and `cron` share, because both campaign and supervise commands.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use dynamo_elector::{Elector, ElectorBuilder, LockClient};

use super::crash_file::CrashFileOptions;
use crate::connect::StoreOptions;
use crate::http::{BoundServer, HttpOptions};
use crate::metrics::{Metrics, MetricsOptions};
use crate::supervisor::{HookOptions, LeaderFiles, ReleaseOnCrash, StopOptions};

#[derive(Debug, Args)]
pub(super) struct CandidateOptions {
    /// A value that the leader publishes in the record, such as its address.
    #[arg(long)]
    pub(super) advertise: Option<String>,
    /// The name by which `transfer --to` finds this process. Defaults to the host name.
    #[arg(long, value_name = "NAME")]
    pub(super) id: Option<String>,
    /// How often followers poll the record while this process leads. A shorter period gives a faster takeover after a
    /// failure. Each poll costs half a read unit.
    #[arg(long, value_name = "DURATION", default_value = "250ms", value_parser = crate::input::duration)]
    pub(super) followers_poll: Duration,
    /// Hands off leadership after leading for this long.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    pub(super) max_term: Option<Duration>,
    #[command(flatten)]
    pub(super) crash_file: CrashFileOptions,
    #[command(flatten)]
    pub(super) hooks: HookOptions,
    #[command(flatten)]
    pub(super) http: HttpOptions,
    #[command(flatten)]
    pub(super) metrics: MetricsOptions,
    #[command(flatten)]
    pub(super) stop: StopOptions,
}

/// The resources that a candidate sets up before it campaigns.
pub(super) struct CandidateResources {
    pub(super) sidecar: Option<BoundServer>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) files: LeaderFiles,
    pub(super) locks: LockClient,
}

impl CandidateOptions {
    pub(super) async fn start(&self, store: &StoreOptions) -> anyhow::Result<CandidateResources> {
        let sidecar = self.http.bind().await?;
        let metrics = Arc::new(self.metrics.record(sidecar.is_some())?);
        let files = LeaderFiles::prepare(&self.hooks.files).await?;
        let locks = store.connect(self.stop.grace).await?;
        Ok(CandidateResources { sidecar, metrics, files, locks })
    }

    pub(super) fn elector(
        &self,
        locks: &LockClient,
        name: &str,
        release_on_crash: Option<&ReleaseOnCrash>,
    ) -> anyhow::Result<ElectorBuilder> {
        // There is no drain timeout, because the supervisor kills the command in time. If a process survives SIGKILL,
        // the lease must stay held.
        let mut builder =
            Elector::builder(locks, name).drain_timeout(Duration::MAX).followers_poll_every(self.followers_poll);

        if let Some(release_on_crash) = release_on_crash {
            builder = builder.release_file(release_on_crash.release_file()?);
        }
        if let Some(file) = self.crash_file.open()? {
            builder = builder.crash_file(file, self.stop.settle);
        }
        if let Some(max_term) = self.max_term {
            builder = builder.max_term(max_term);
        }
        Ok(with_identity(builder, self.advertise.as_deref(), self.id.as_deref()))
    }
}

/// Applies `--advertise` and `--id` to an elector's builder.
pub(super) fn with_identity(mut builder: ElectorBuilder, advertise: Option<&str>, id: Option<&str>) -> ElectorBuilder {
    if let Some(value) = advertise {
        builder = builder.advertise(value);
    }
    if let Some(id) = id {
        builder = builder.candidate_name(id);
    }
    builder
}
