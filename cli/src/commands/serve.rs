//! `serve`: takes part in elections for other programs, which ask over HTTP who leads.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use dynamo_elector::{Elector, EndReason, Leadership};
use futures::FutureExt;
use futures::future::{join_all, select_all};

use crate::connect::StoreOptions;
use crate::exit;
use crate::http::{Address, Election, Sidecar};
use crate::metrics::MetricsOptions;
use crate::supervisor::{Files, HookOptions, StopOptions, StopSignals, Supervisor, Terms, log_waiting};

/// How much longer than the clients this process may take before it releases the lease.
const RELEASE_MARGIN: Duration = Duration::from_secs(2);

/// How long this process reports that it is not live, before it ends by itself.
const LAST_PROBES: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct ServeOptions {
    /// The names of the elections. All replicas need the same.
    #[arg(long = "name", value_name = "NAME", required = true, num_args = 1..)]
    names: Vec<String>,
    /// The address of the server. By default, only programs on this machine can reach it.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:4040")]
    listen: Address,
    /// A file with the bearer token for requests that change something, such as a handoff.
    #[arg(long, value_name = "FILE")]
    api_token_file: Option<PathBuf>,
    #[command(flatten)]
    metrics: MetricsOptions,
    /// What others read about the leader, such as its address.
    #[arg(long)]
    advertise: Option<String>,
    /// The name under which `transfer --to` finds this process. By default, it is that of the host.
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    /// How long your programs may take to notice a handoff and to stop. This process keeps the lease for this time.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = crate::input::duration)]
    drain: Duration,
    #[command(flatten)]
    hooks: HookOptions,
}

pub(crate) async fn run(store: &StoreOptions, options: ServeOptions) -> anyhow::Result<u8> {
    ensure!(
        options.names.iter().collect::<BTreeSet<_>>().len() == options.names.len(),
        "--name has the same election twice"
    );
    ensure!(
        options.names.len() == 1 || options.hooks.files.paths().next().is_none(),
        "--token-file and --leader-file are for one election: start a process for each --name"
    );
    let stop = StopSignals::listen(None)?;
    let start = async {
        let sidecar = Sidecar::bind(&options.listen, options.api_token_file).await?;
        let metrics = Arc::new(options.metrics.record(true)?);
        let files = Files::prepare(&options.hooks.files).await?;
        anyhow::Ok((sidecar, metrics, files, store.connect(None).await?))
    };
    let Ok(started) = stop.unless_received(start).await else { return Ok(0) };
    let (sidecar, metrics, files, locks) = started?;
    let mut electors = Vec::new();
    for name in &options.names {
        let mut builder = Elector::builder(&locks, name).drain_timeout(options.drain + RELEASE_MARGIN);
        if let Some(text) = &options.advertise {
            builder = builder.advertise(text.as_str());
        }
        if let Some(id) = &options.id {
            builder = builder.candidate_name(id.as_str());
        }
        electors.push(builder.build()?);
    }
    let elections = electors.iter().map(|elector| Election::of_clients(elector, &locks, options.drain));
    let server = sidecar.serve(&locks, elections.collect(), metrics);
    // There is no command. Only the hooks have to be stopped.
    let stopping = StopOptions::default();
    let terms: Vec<_> = electors
        .iter()
        .map(|elector| {
            let supervisor = Supervisor::new(Vec::new(), &stopping, elector.name(), locks.owner(), &stop)
                .with_files(&options.hooks.files);
            Terms::new(files.clone(), &options.hooks, &supervisor).map(Arc::new)
        })
        .collect::<anyhow::Result<_>>()?;
    for (elector, terms) in electors.iter().zip(&terms) {
        log_waiting(elector, locks.owner());
        let terms = Arc::clone(terms);
        elector.run_in_background(move |leadership| lead(leadership, options.drain, Arc::clone(&terms)))?;
    }
    until_stopped(&electors, stop.received(), LAST_PROBES).await?;
    // Clients can ask until the last lease is released.
    let code = tokio::select! {
        _ = join_all(electors.iter().map(Elector::shutdown)) => {
            server.close().await;
            0
        }
        () = stop.insisted() => {
            tracing::error!("stopped by a second signal: a lease that is not released runs out");
            exit::of_signal(stop.received().await)
        }
    };
    join_all(terms.iter().map(|terms| terms.close(stop.insisted()))).await;
    Ok(code)
}

/// Waits for `stop`. An election that ends before is an error, which probes can see for some time.
async fn until_stopped(electors: &[Elector], stop: impl Future<Output = i32>, probes: Duration) -> anyhow::Result<()> {
    let failed = select_all(electors.iter().map(|elector| elector.stopped().boxed()));
    let mut stop = std::pin::pin!(stop);
    tokio::select! { biased;
        _ = &mut stop => Ok(()),
        (reason, ..) = failed => {
            _ = tokio::time::timeout(probes, stop).await;
            bail!("an election has stopped: {reason}")
        }
    }
}

/// The work is done by others. It lasts until they have noticed the end.
async fn lead(leadership: Leadership, drain: Duration, terms: Arc<Terms>) -> dynamo_elector::WorkResult {
    let view = leadership.view();
    let done = terms.run(&view, view.cancelled().map(Ok)).await;
    // If a hook has failed, this ends the term for the clients.
    drop(leadership);
    if !view.end_reason().is_some_and(EndReason::is_forced) {
        tokio::time::sleep(drain).await;
    }
    Ok(done?)
}

#[cfg(test)]
mod tests {
    use dynamo_elector::{Embedded, LockClient};

    use super::*;

    #[tokio::test]
    async fn failed_keeper_ends_the_process() {
        let locks = LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").build().await.unwrap();
        let elector = Elector::builder(&locks, "jobs").start().unwrap().into_elector();
        locks.fail_keeper();
        let ended = until_stopped(&[elector], std::future::pending(), Duration::ZERO).await;
        assert_eq!(ended.unwrap_err().to_string(), "an election has stopped: keeper_failed");
    }

    #[tokio::test]
    async fn signal_ends_the_wait_for_probes() {
        let locks = LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").build().await.unwrap();
        let electors = [Elector::builder(&locks, "jobs").start().unwrap().into_elector()];
        locks.fail_keeper();
        electors[0].stopped().await;
        let ended = until_stopped(&electors, tokio::task::yield_now().map(|()| 15), LAST_PROBES);
        assert!(tokio::time::timeout(LAST_PROBES / 2, ended).await.unwrap().is_err());
    }
}
