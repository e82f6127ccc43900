//! `serve`: leads and locks for other programs, which ask over HTTP.
//!
//! It ends with 0 after a signal, and with 128 plus the signal's number if a second signal cuts its release short.
//!
//! After a handoff it keeps the lease for `--drain`. No `valid_for_ms` that it reports is longer than that time, so
//! programs can rely on it during a handoff too.

mod auto_started;
mod table_readiness;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use dynamo_elector::{Elector, ElectorBuilder, EndReason, Leadership, LockClient, WorkResult};
use futures::future::{OptionFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use globset::GlobMatcher;
use rustix::process::Pid;
use tokio::sync::watch;

use super::candidate::named;
use super::crash_file::CrashFileOptions;
use crate::broker::{Broker, BrokerSettings};
use crate::connect::StoreOptions;
use crate::exit;
use crate::http::{BoundServer, ListenAddress, PauseCause, ServedElection};
use crate::metrics::MetricsOptions;
use crate::supervisor::{
    CheckOptions, GuardOptions, HookOptions, LeaderFiles, StopOptions, StopSignals, Supervisor, TermRunner,
    log_waiting, raise_file_limit,
};

/// How much longer than the clients this process may take before it releases the lease.
const RELEASE_MARGIN: Duration = Duration::from_secs(2);

/// How long this process reports that it is not live, before it ends by itself.
const LAST_PROBES: Duration = Duration::from_secs(60);

/// How often the followers of a client read the record if it has asked for a release at its exit, which nothing announces.
const POLL_FOR_EXIT: Duration = Duration::from_millis(500);

const CHECK_HELP: &str = "A shell runs this again and again. This process campaigns only after it has passed, and steps \
                          down when it has failed several times in a row";

#[derive(Debug, Args)]
#[command(mut_arg("check", |check| check.help(CHECK_HELP)))]
pub(crate) struct ServeOptions {
    /// The elections in which this process campaigns on behalf of the whole host. All replicas need the same names.
    #[arg(value_name = "NAME", required_unless_present_any = ["for_clients", "names"])]
    elections: Vec<String>,
    /// The same as NAME.
    #[arg(long = "name", value_name = "NAME", num_args = 1..)]
    names: Vec<String>,
    /// Lets programs take locks and terms with these names, such as 'customer/*'. Each belongs to one client, for as long
    /// as that client renews it.
    #[arg(long, value_name = "GLOB|NAME", num_args = 1.., value_parser = pattern)]
    for_clients: Vec<GlobMatcher>,
    /// For the Python and the Node client, which start a sidecar for their own process.
    #[arg(long, hide = true, value_name = "PID", value_parser = process, requires = "for_clients")]
    #[arg(conflicts_with_all = ["elections", "names", "listen"])]
    for_process: Option<Pid>,
    /// The address to listen on. The default is reachable only from this host.
    #[arg(long, visible_alias = "http", value_name = "ADDRESS", default_value = "127.0.0.1:4040")]
    listen: ListenAddress,
    /// A file with the API token that authorises changes, such as a handoff.
    #[arg(long, value_name = "FILE")]
    api_token_file: Option<PathBuf>,
    #[command(flatten)]
    metrics: MetricsOptions,
    /// A value that the leader publishes in the record, such as its address.
    #[arg(long)]
    advertise: Option<String>,
    /// The name by which `transfer --to` finds this process. Defaults to the host name.
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    /// How often the followers read the record while this machine leads. A handoff waits until all have read it, by
    /// default for up to 2.8 s. Each read costs half a read unit.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    followers_poll: Option<Duration>,
    /// How long your programs may take to notice a handoff and to stop. This process keeps the lease for this time.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = crate::input::duration)]
    drain: Duration,
    #[command(flatten)]
    crash_file: CrashFileOptions,
    #[command(flatten)]
    hooks: HookOptions,
    #[command(flatten)]
    check: CheckOptions,
    #[command(flatten)]
    guard: GuardOptions,
}

fn pattern(text: &str) -> Result<GlobMatcher, String> {
    crate::view::scan::glob(&crate::input::word(text)?)
}

fn process(text: &str) -> Result<Pid, &'static str> {
    text.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw).ok_or("it is not a process ID")
}

impl ServeOptions {
    fn check(&self) -> anyhow::Result<()> {
        let names = self.names.len();
        ensure!(self.names.iter().collect::<BTreeSet<_>>().len() == names, "--name has the same election twice");
        ensure!(
            names > 0 || !(self.hooks.is_any_wanted() || self.check.is_wanted()),
            "--check, hooks and files are for the elections of --name: a client shows its health by renewing"
        );
        ensure!(
            names <= 1 || self.hooks.files.paths().next().is_none(),
            "--token-file and --leader-file are for one election: start a process for each --name"
        );
        ensure!(
            names == 1 || !self.crash_file.is_wanted(),
            "--crash-file is for one election: give exactly one --name"
        );
        ensure!(
            self.for_clients.is_empty()
                || self.api_token_file.is_some()
                || matches!(self.listen, ListenAddress::Unix(_)),
            "no client could use --for-clients on a port without an API token: add --api-token-file FILE, or listen on a \
             socket, as with --listen unix:/run/elector.sock"
        );
        Ok(())
    }

    /// Returns how to begin the candidate for an election.
    fn candidates(&self, locks: &LockClient) -> impl Fn(&str) -> ElectorBuilder + Send + Sync + use<> {
        let (locks, advertise, id) = (locks.clone(), self.advertise.clone(), self.id.clone());
        let poll = self.followers_poll;
        move |name| {
            let builder = poll.into_iter().fold(Elector::builder(&locks, name), ElectorBuilder::followers_poll_every);
            named(builder, advertise.as_deref(), id.as_deref())
        }
    }

    fn broker(&self, locks: &LockClient) -> Arc<Broker> {
        raise_file_limit();
        let (candidate, has_poll) = (self.candidates(locks), self.followers_poll.is_some());
        let settings = BrokerSettings {
            names: self.for_clients.clone(),
            own_elections: self.names.clone(),
            drain: self.drain,
            is_auto_started: self.for_process.is_some(),
            // The broker ends the work itself, when the client has stopped or its time is over.
            new_elector: Box::new(move |wish| {
                let builder = candidate(&wish.name).drain_timeout(Duration::MAX);
                if wish.process_binding.is_some() && !has_poll {
                    builder.followers_poll_every(POLL_FOR_EXIT)
                } else {
                    builder
                }
                .build()
            }),
        };
        Broker::new(locks, settings)
    }
}

/// The caller must not drop the runtime afterwards. If this ends early, that would release leases on which clients act.
pub(crate) async fn run(store: &StoreOptions, mut options: ServeOptions) -> anyhow::Result<u8> {
    options.guard.choose();
    options.names.append(&mut options.elections);
    match options.for_process {
        Some(process) => auto_started::run(store, process, |locks| options.broker(locks)).await,
        None => run_shared(store, options).await,
    }
}

async fn run_shared(store: &StoreOptions, options: ServeOptions) -> anyhow::Result<u8> {
    options.check()?;
    let stop = StopSignals::listen(None)?;
    let start = async {
        let sidecar = BoundServer::bind(&options.listen, options.api_token_file.clone()).await?;
        let metrics = Arc::new(options.metrics.record(true)?);
        let files = LeaderFiles::prepare(&options.hooks.files).await?;
        let locks = store.connect(None).await?;
        let sidecar = if options.names.is_empty() {
            table_readiness::await_table(sidecar, store, &locks).await?
        } else {
            sidecar
        };
        anyhow::Ok((sidecar, metrics, files, locks))
    };
    let Ok(started) = stop.unless_received(start).await else { return Ok(0) };
    let (sidecar, metrics, files, locks) = started?;
    let candidate = options.candidates(&locks);
    let elector = |name: &String| {
        let builder = candidate(name).drain_timeout(options.drain + RELEASE_MARGIN);
        // The clients of a dead process may act for as long as it has promised.
        let builder =
            options.crash_file.open()?.into_iter().fold(builder, |it, file| it.crash_file(file, options.drain));
        Ok(builder.build()?)
    };
    let electors: Vec<_> = options.names.iter().map(elector).collect::<anyhow::Result<_>>()?;
    let elections: Vec<_> =
        electors.iter().map(|elector| ServedElection::for_clients(elector, &locks, options.drain)).collect();
    // There is no command. Only hooks and checks have to be stopped.
    let supervisor = |name: &str| Supervisor::new(Vec::new(), &StopOptions::for_hooks(), name, locks.owner(), &stop);
    let check = options.check.hook(&supervisor(options.names.first().map_or("", String::as_str)))?;
    let terms = |elector: &Elector| {
        TermRunner::new(files.clone(), &options.hooks, &supervisor(elector.name()).with_files(&options.hooks.files))
    };
    let terms: Vec<_> = electors.iter().map(|elector| terms(elector).map(Arc::new)).collect::<anyhow::Result<_>>()?;
    let broker = (!options.for_clients.is_empty()).then(|| options.broker(&locks));
    if let Some(broker) = broker.clone() {
        metrics.keep_only(move |name| broker.knows_election(name));
    }
    let server = sidecar.with_broker(broker.clone()).serve(&locks, elections.clone(), metrics);

    let is_healthy = watch::Sender::new(true);
    let set_health = |health: bool| {
        is_healthy.send_replace(health);
        elections.iter().for_each(|election| election.set_paused(PauseCause::Unhealthy, !health));
    };
    check.iter().for_each(|_| set_health(false));
    for (elector, terms) in electors.iter().zip(&terms) {
        log_waiting(elector, locks.owner());
        let (terms, drain, health) = (Arc::clone(terms), options.drain, is_healthy.subscribe());
        elector.run_in_background(move |leadership| lead(leadership, drain, Arc::clone(&terms), health.clone()))?;
    }
    tokio::select! { biased;
        stopped = until_stopped(&electors, stop.received(), LAST_PROBES) => stopped?,
        Some(()) = OptionFuture::from(broker.as_deref().map(Broker::failed)) => bail!("the keeper has failed"),
        Some(never) = OptionFuture::from(check.as_ref().map(|check| options.check.watch(check, set_health))) => match never {},
    }
    // Clients can ask until the last lease is released.
    let released = async {
        tokio::join!(join_all(electors.iter().map(Elector::shutdown)), join_all(broker.as_deref().map(Broker::close)));
    };
    let code = tokio::select! {
        () = released => {
            server.close().await;
            0
        }
        () = stop.second_signal() => {
            tracing::error!("stopped by a second signal: any lease that was not released is left to expire");
            exit::of_signal(stop.received().await)
        }
    };
    join_all(terms.iter().map(|terms| terms.close(stop.second_signal()))).await;
    Ok(code)
}

/// Waits for `stop`. An election that ends before is an error, which probes can see for some time.
async fn until_stopped(electors: &[Elector], stop: impl Future<Output = i32>, probes: Duration) -> anyhow::Result<()> {
    let mut failed: FuturesUnordered<_> = electors.iter().map(Elector::stopped).collect();
    let mut stop = std::pin::pin!(stop);
    tokio::select! { biased;
        _ = &mut stop => Ok(()),
        Some(reason) = failed.next() => {
            _ = tokio::time::timeout(probes, stop).await;
            bail!("an election has stopped: {reason}")
        }
    }
}

/// The work is done by others. It lasts until they have noticed the end.
async fn lead(
    leadership: Leadership,
    drain: Duration,
    terms: Arc<TermRunner>,
    mut is_healthy: watch::Receiver<bool>,
) -> WorkResult {
    let view = leadership.view();
    let work = async {
        tokio::select! { biased;
            Ok(()) = is_healthy.wait_for(|is_healthy| !is_healthy).map(|found| found.map(drop)) => {
                bail!("this process steps down, because --check has failed")
            }
            () = view.cancelled() => Ok(()),
        }
    };
    let done = terms.run(&view, work).await;
    // The term ends for the clients when this returns. Its release waits for the view, until they have noticed that.
    tokio::spawn(async move {
        view.cancelled().await;
        if !view.end_reason().is_some_and(EndReason::is_forced) {
            tokio::time::sleep(drain).await;
        }
    });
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
