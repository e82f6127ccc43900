//! An HTTP server that tells the other programs of this machine who leads.
//!
//! | question | answered by |
//! | --- | --- |
//! | Where does the server listen, and who may connect? | [`listener`], [`connection`] |
//! | Which paths does the server have? | [`routes`] |
//! | What do the handlers share? | [`api_state`], [`request`] |
//! | Does this process lead now? | [`election`], at each request |
//! | When do the startup and readiness probes begin to pass? | [`probes`] |
//! | How does a client follow changes of leadership? | [`transition_log`], [`events`] |
//! | Which clients may make changes? | [`authorization`] |
//! | How does an operator control this process, or a whole election? | [`process_actions`], [`operator_requests`] |
//! | How does a client get a lock or a term of its own? | [`client_leases`] |
//! | What does a member of a shard group serve? | [`shards`], [`checkpoints`] |
//! | What does the web UI show? | [`pages`] |

mod api_state;
mod authorization;
mod checkpoints;
mod client_leases;
mod connection;
mod election;
mod events;
mod listener;
mod operator_requests;
mod pages;
mod probes;
mod process_actions;
mod request;
mod routes;
mod shards;
mod sse;
#[cfg(test)]
mod tests;
mod transition_log;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use dynamo_elector::LockClient;
use dynamo_elector::shards::Shards;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use api_state::ApiState;
use authorization::Authorizer;
pub(crate) use checkpoints::CheckpointApi;
pub(crate) use election::{PauseCause, ServedElection};
pub(crate) use listener::ListenAddress;
use listener::Listener;
use probes::StartupGate;

use crate::broker::{Broker, MAX_LEASES};
use crate::metrics::Metrics;
use crate::output::inform;
use crate::view::View;

/// How long [`RunningServer::close`] waits for the responses that are in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// The HTTP server of a command that has another purpose.
#[derive(Debug, Args)]
#[command(next_help_heading = "HTTP")]
pub(crate) struct HttpOptions {
    /// Serves the HTTP API, health probes, metrics and the web UI on this address.
    #[arg(long, visible_alias = "listen", value_name = "ADDRESS")]
    http: Option<ListenAddress>,
    /// A file with the API token that authorises changes, such as a handoff.
    #[arg(long, value_name = "FILE", requires = "http")]
    api_token_file: Option<PathBuf>,
}

impl HttpOptions {
    /// Binds the address that `--http` names. Returns `None` if the user has not given that option.
    pub(crate) async fn bind(&self) -> anyhow::Result<Option<BoundServer>> {
        match &self.http {
            Some(address) => BoundServer::bind(address, self.api_token_file.clone()).await.map(Some),
            None => Ok(None),
        }
    }
}

/// A server that has bound its socket, but does not accept connections yet.
#[derive(Debug)]
pub(crate) struct BoundServer {
    listener: Listener,
    authorizer: Authorizer,
    broker: Option<Arc<Broker>>,
    startup_gate: StartupGate,
}

impl BoundServer {
    pub(crate) async fn bind(address: &ListenAddress, api_token_file: Option<PathBuf>) -> anyhow::Result<Self> {
        let authorizer = Authorizer::new(api_token_file).await?;
        let listener = Listener::bind(address).await.with_context(|| format!("can't listen on {address}"))?;
        Ok(Self { listener, authorizer, broker: None, startup_gate: StartupGate::open() })
    }

    /// Binds a Unix socket that only processes of the same user may use. Returns the server and the socket's name.
    pub(crate) async fn bind_private() -> anyhow::Result<(Self, PathBuf)> {
        let (listener, socket) = Listener::bind_private().context("can't listen on a private socket")?;
        let authorizer = Authorizer::new(None).await?;
        let server = Self { listener, authorizer, broker: None, startup_gate: StartupGate::open() };
        Ok((server, socket))
    }

    /// Lets clients acquire locks and terms of their own through `broker`.
    pub(crate) fn with_broker(self, broker: Option<Arc<Broker>>) -> Self {
        Self { broker, ..self }
    }

    /// Makes `/readyz` and `/startupz` fail while `reason` holds a text, which says why the startup is incomplete.
    pub(crate) fn with_startup_gate(self, reason: watch::Receiver<Option<String>>) -> Self {
        Self { startup_gate: StartupGate(reason), ..self }
    }

    /// Serves the API and the web UI for `elections`. Call this before the elections start, so that the server sees
    /// all their transitions.
    pub(crate) fn serve(
        self,
        locks: &LockClient,
        elections: Vec<ServedElection>,
        metrics: Arc<Metrics>,
    ) -> RunningServer {
        inform(format_args!("HTTP on {}", self.listener));
        let mut tasks = JoinSet::new();
        let closing = CancellationToken::new();

        let electors = elections.iter().map(|election| election.elector.clone()).collect();
        let (view, update_view) = View::of_process(locks, electors);
        let names_with_jobs = elections.iter().filter(|election| election.has_jobs).map(ServedElection::name);
        view.schedules.set(locks, names_with_jobs.map(|name| (name.to_owned(), name.into())));

        // Each client of the broker may use a connection of its own to wait for its lease or to renew it.
        let extra_connections = if self.broker.is_some() { MAX_LEASES as usize } else { 0 };
        let api = ApiState::new(elections, self.broker, view, self.authorizer, metrics, closing.clone());

        tasks.spawn(api_state::record_transitions(Arc::clone(&api)));
        let upkeep_api = Arc::clone(&api);
        tasks.spawn(async move { upkeep_api.metrics.upkeep().await });
        tasks.spawn(update_view);

        let pages = pages::routes(&api.view, api.authorizer.clone(), Some(Arc::clone(&api)), closing.clone());
        let routes = routes::routes(api, &self.startup_gate).merge(pages);
        tasks.spawn(connection::accept(self.listener, routes, extra_connections, closing.clone()));
        RunningServer { tasks, closing }
    }

    /// Serves the API and the web UI for a member of the shard group `name`.
    pub(crate) fn serve_shards(
        self,
        locks: &LockClient,
        name: &str,
        shards: &Shards,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<(RunningServer, CheckpointApi)> {
        inform(format_args!("HTTP on {}", self.listener));
        let mut tasks = JoinSet::new();
        let closing = CancellationToken::new();

        let view = View::new(format!("process {}", locks.owner()), locks);
        view.groups.set(locks, [(name.to_owned(), name.into())]);

        let upkeep_metrics = Arc::clone(&metrics);
        tasks.spawn(async move { upkeep_metrics.upkeep().await });

        let checkpoints = CheckpointApi::new(self.listener.origin()?);
        let member = shards::ShardApiState {
            group_name: name.to_owned(),
            shards: shards.clone(),
            groups: view.groups.clone(),
            metrics,
        };
        let pages = pages::routes(&view, self.authorizer, None, closing.clone());
        let routes = shards::routes(member, &self.startup_gate).merge(checkpoints.routes()).merge(pages);
        tasks.spawn(connection::accept(self.listener, routes, 0, closing.clone()));
        Ok((RunningServer { tasks, closing }, checkpoints))
    }

    /// Serves only the web UI, without the API.
    pub(crate) fn serve_pages(self, view: &Arc<View>) -> RunningServer {
        inform(format_args!("pages on {}/ui/", self.listener));
        let mut tasks = JoinSet::new();
        let closing = CancellationToken::new();

        let pages = pages::routes(view, self.authorizer, None, closing.clone());
        tasks.spawn(connection::accept(self.listener, pages, 0, closing.clone()));
        RunningServer { tasks, closing }
    }
}

/// The tasks of a server that accepts connections. Dropping this value aborts the tasks.
#[derive(Debug)]
pub(crate) struct RunningServer {
    tasks: JoinSet<()>,
    closing: CancellationToken,
}

impl RunningServer {
    /// Shuts the server down gracefully: responses in flight may finish, and event streams get the last transitions.
    pub(crate) async fn close(mut self) {
        self.closing.cancel();

        // Wait for all tasks but one, because the task for the upkeep of metrics may never end.
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, async {
            while self.tasks.len() > 1 {
                self.tasks.join_next().await;
            }
        })
        .await;
    }
}
