//! `run`: a command that runs whenever this process leads.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use clap::Args;
use dynamo_elector::{Elector, Leadership, LockClient};
use tokio_util::sync::CancellationToken;

use crate::connect::StoreOptions;
use crate::exit;
use crate::http::{Election, HttpOptions};
use crate::metrics::MetricsOptions;
use crate::supervisor::{
    Campaign, CheckOptions, Files, GuardedLease, HookOptions, Next, OnSuccess, Outcome, Restart, RestartLimit,
    StopOptions, StopSignals, Supervisor, Terms, Until, log_waiting,
};
use crate::view::failure;

#[derive(Debug, Args)]
pub(crate) struct RunOptions {
    /// The name of the election. All replicas need the same.
    #[arg(long)]
    name: String,
    /// The command and its arguments. No shell reads them.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// What others read about the leader, such as its address.
    #[arg(long)]
    advertise: Option<String>,
    /// The name under which `transfer --to` finds this process. By default, it is that of the host.
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    /// What to do after the command has failed.
    #[arg(long, value_enum, default_value_t)]
    restart: Restart,
    /// How many failures in which time are too many. Then this program ends with code 122.
    #[arg(long, value_name = "NUMBER/DURATION", default_value = "5/60s")]
    restart_limit: RestartLimit,
    /// What to do after the command has succeeded.
    #[arg(long, value_enum, default_value_t)]
    on_success: OnSuccess,
    /// How often the followers read the record while this machine leads, so that one of them soon takes over from a command
    /// or a machine that has failed. Each read costs half a read unit.
    #[arg(long, value_name = "DURATION", default_value = "250ms", value_parser = crate::input::duration)]
    followers_poll: Duration,
    /// Hands leadership off after this time.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    max_term: Option<Duration>,
    #[command(flatten)]
    check: CheckOptions,
    #[command(flatten)]
    hooks: HookOptions,
    #[command(flatten)]
    http: HttpOptions,
    #[command(flatten)]
    metrics: MetricsOptions,
    #[command(flatten)]
    stop: StopOptions,
}

fn elector(locks: &LockClient, options: &RunOptions, lease: Option<&GuardedLease>) -> anyhow::Result<Elector> {
    let mut builder = Elector::builder(locks, &options.name)
        // The supervisor kills in time. The lease stays held as long as a process can't be killed.
        .drain_timeout(Duration::MAX)
        // The campaign ends in these cases. Without them, a claim could overtake the shutdown.
        .stop_after_success(options.on_success == OnSuccess::Exit)
        .stop_after_failure(options.restart == Restart::Never)
        .restart_in_place(options.restart == Restart::InPlace)
        .followers_poll_every(options.followers_poll);
    if let Some(lease) = lease {
        builder = builder.release_file(lease.release_file()?);
    }
    if let Some(text) = &options.advertise {
        builder = builder.advertise(text.as_str());
    }
    if let Some(id) = &options.id {
        builder = builder.candidate_name(id.as_str());
    }
    if let Some(time) = options.max_term {
        builder = builder.max_term(time);
    }
    Ok(builder.build()?)
}

pub(crate) async fn run(store: &StoreOptions, options: RunOptions) -> anyhow::Result<u8> {
    let stop = StopSignals::listen(options.stop.stop_signal)?;
    let start = async {
        let sidecar = options.http.bind().await?;
        let metrics = Arc::new(options.metrics.record(sidecar.is_some())?);
        let files = Files::prepare(&options.hooks.files).await?;
        anyhow::Ok((sidecar, metrics, files, store.connect(options.stop.grace).await?))
    };
    let (sidecar, metrics, files, locks) = match stop.unless_received(start).await {
        Ok(started) => started?,
        Err(signal) => return Ok(exit::of_signal(signal)),
    };
    let lease = GuardedLease::new(store, options.stop.settle);
    let elector = elector(&locks, &options, lease.as_ref())?;
    let supervisor = Supervisor::new(options.command, &options.stop, &options.name, locks.owner(), &stop)
        .with_files(&options.hooks.files)
        .with_lease(lease);
    options.hooks.check_command(&supervisor)?;
    let terms = Terms::new(files, &options.hooks, &supervisor)?;
    let check = options.check.hook(&supervisor)?;
    let election = Election::of_command(&elector, &locks, supervisor.running.subscribe());
    let server = sidecar.map(|sidecar| sidecar.serve(&locks, vec![election], Arc::clone(&metrics)));
    log_waiting(&elector, locks.owner());

    let mut campaign = Campaign::new(options.restart, options.on_success, options.restart_limit);
    let (epoch, over) = (Instant::now(), CancellationToken::new());
    let (failures, recorder) = failure::recorder(store, &options.name);
    let lead = async {
        let (_over, failures) = (over.drop_guard_ref(), failures);
        let work = async |leadership: Leadership| {
            // A claim may have been in flight.
            if over.is_cancelled() {
                return Ok(());
            }
            let view = leadership.view();
            let mut report = Report(Some(|outcome| {
                let end = supervisor.term_end(&view, outcome);
                let result = campaign.handle(end, epoch.elapsed());
                if *campaign.next() != Next::Campaign {
                    over.cancel();
                }
                result
            }));
            let lease = Until::new(&view, stopped_at_once(stop.clone(), options.on_success));
            let done = terms.run(&view, options.check.run(check.as_ref(), &supervisor, &lease)).await;
            let failure = done.as_ref().ok().map(|outcome| (view.fencing_token(), outcome.code()));
            let result = report.send(done.map_err(|error| format!("{error:#}")));
            Ok(result.inspect_err(|_| _ = failure.map(|failure| failures.send(failure)))?)
        };
        elector.run(work).await
    };
    let shut_down = async {
        _ = stop.unless_received(over.cancelled()).await;
        elector.shutdown().await;
    };
    let (result, (), ()) = tokio::join!(biased; lead, shut_down, recorder);
    terms.close(stop.insisted()).await;
    if let Some(server) = server {
        server.close().await;
    }
    match (campaign.next(), stop.signal()) {
        (Next::Exit(exit), _) => {
            exit.why.iter().for_each(|why| tracing::error!("{why}"));
            Ok(exit.code)
        }
        // It was waiting for its turn.
        (Next::Campaign, Some(signal)) => Ok(exit::of_signal(signal)),
        (Next::Campaign | Next::Fail, _) => {
            Err(result.map_or_else(Into::into, |()| anyhow!("the election has stopped")))
        }
    }
}

/// A service works on while its handoff is announced. A job stops at the signal, so that its exit code is true.
async fn stopped_at_once(stop: StopSignals, on_success: OnSuccess) {
    match on_success {
        OnSuccess::Exit => _ = stop.received().await,
        OnSuccess::Campaign => std::future::pending().await,
    }
}

/// Reports the end of a term once, also if the elector drops the work of a lost lease.
struct Report<F: FnOnce(Result<Outcome, String>) -> Result<(), String>>(Option<F>);

impl<F: FnOnce(Result<Outcome, String>) -> Result<(), String>> Report<F> {
    fn send(&mut self, outcome: Result<Outcome, String>) -> Result<(), String> {
        self.0.take().map_or(Ok(()), |report| report(outcome))
    }
}

impl<F: FnOnce(Result<Outcome, String>) -> Result<(), String>> Drop for Report<F> {
    fn drop(&mut self) {
        _ = self.send(Err("the command was killed".to_owned()));
    }
}
