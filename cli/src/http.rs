//! An HTTP server that tells the other programs of this machine who leads.
//!
//! | question | answered by |
//! | --- | --- |
//! | Where does it listen, and who may connect? | [`listener`], [`connection`] |
//! | Which paths are there? | [`routes`] |
//! | Does this process lead now? | [`election`], at each request |
//! | Has it shown that it can work? | [`probes`] |
//! | What has changed since? | [`transition_log`], [`events`] |
//! | Who may change something? | [`authorization`] |
//! | What can they do with this process, and with a whole election? | [`process_actions`], [`operator_requests`] |
//! | How does a client get a lock or a term of its own? | [`client_leases`] |
//! | What does a member of a group serve? | [`shards`], [`checkpoints`] |
//! | What do people see? | [`pages`] |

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

/// How long responses may take after the elections have ended.
const LAST_RESPONSES: Duration = Duration::from_millis(500);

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
    /// `None`: no server is wanted.
    pub(crate) async fn bind(&self) -> anyhow::Result<Option<BoundServer>> {
        match &self.http {
            Some(address) => BoundServer::bind(address, self.api_token_file.clone()).await.map(Some),
            None => Ok(None),
        }
    }
}

/// A server that listens and does not respond yet.
#[derive(Debug)]
pub(crate) struct BoundServer {
    listener: Listener,
    access: Authorizer,
    broker: Option<Arc<Broker>>,
    starting: StartupGate,
}

impl BoundServer {
    pub(crate) async fn bind(address: &ListenAddress, api_token_file: Option<PathBuf>) -> anyhow::Result<Self> {
        let access = Authorizer::new(api_token_file).await?;
        let listener = Listener::bind(address).await.with_context(|| format!("can't listen on {address}"))?;
        Ok(Self { listener, access, broker: None, starting: StartupGate::over() })
    }

    /// For the processes of this user alone. Returns the name of the socket too.
    pub(crate) async fn bind_private() -> anyhow::Result<(Self, PathBuf)> {
        let (listener, socket) = Listener::bind_private().context("can't listen on a private socket")?;
        Ok((
            Self { listener, access: Authorizer::new(None).await?, broker: None, starting: StartupGate::over() },
            socket,
        ))
    }

    /// Also serves locks and terms for single clients.
    pub(crate) fn with_broker(self, broker: Option<Arc<Broker>>) -> Self {
        Self { broker, ..self }
    }

    /// `/readyz` and `/startupz` fail while there is a reason.
    pub(crate) fn with_startup_gate(self, reason: watch::Receiver<Option<String>>) -> Self {
        Self { starting: StartupGate(reason), ..self }
    }

    /// Call this before the elections start, so that no change is missing.
    pub(crate) fn serve(
        self,
        locks: &LockClient,
        elections: Vec<ServedElection>,
        metrics: Arc<Metrics>,
    ) -> RunningServer {
        inform(format_args!("HTTP on {}", self.listener));
        let (tasks, closing) = (JoinSet::new(), CancellationToken::new());
        let mut server = RunningServer { tasks, closing: closing.clone() };
        let electors = elections.iter().map(|election| election.elector.clone());
        let (view, follower) = View::of_process(locks, electors.collect());
        let scheduled = elections.iter().filter(|election| election.has_jobs).map(ServedElection::name);
        view.schedules.set(locks, scheduled.map(|name| (name.to_owned(), name.into())));
        // Each client may wait or renew on a connection of its own.
        let clients = self.broker.as_ref().map_or(0, |_| MAX_LEASES as usize);
        let app = ApiState::new(elections, self.broker, view, self.access, metrics, closing.clone());
        server.tasks.spawn(api_state::record(Arc::clone(&app)));
        let upkeep = Arc::clone(&app);
        server.tasks.spawn(async move { upkeep.metrics.upkeep().await });
        server.tasks.spawn(follower);
        let pages = pages::routes(&app.view, app.access.clone(), Some(Arc::clone(&app)), closing.clone());
        let routes = routes::routes(app, &self.starting).merge(pages);
        server.tasks.spawn(connection::accept(self.listener, routes, clients, closing));
        server
    }

    /// Serves a member of the group with this name.
    pub(crate) fn serve_shards(
        self,
        locks: &LockClient,
        name: &str,
        shards: &Shards,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<(RunningServer, CheckpointApi)> {
        inform(format_args!("HTTP on {}", self.listener));
        let (mut tasks, closing) = (JoinSet::new(), CancellationToken::new());
        let view = View::new(format!("process {}", locks.owner()), locks);
        view.groups.set(locks, [(name.to_owned(), name.into())]);
        let upkeep = Arc::clone(&metrics);
        tasks.spawn(async move { upkeep.upkeep().await });
        let checkpoints = CheckpointApi::new(self.listener.origin()?);
        let member = shards::ShardApiState {
            name: name.to_owned(),
            shards: shards.clone(),
            groups: view.groups.clone(),
            metrics,
        };
        let pages = pages::routes(&view, self.access, None, closing.clone());
        let routes = shards::routes(member, &self.starting).merge(checkpoints.routes()).merge(pages);
        tasks.spawn(connection::accept(self.listener, routes, 0, closing.clone()));
        Ok((RunningServer { tasks, closing }, checkpoints))
    }

    /// Serves nothing but pages.
    pub(crate) fn serve_pages(self, view: &Arc<View>) -> RunningServer {
        inform(format_args!("pages on {}/ui/", self.listener));
        let (mut tasks, closing) = (JoinSet::new(), CancellationToken::new());
        let pages = pages::routes(view, self.access, None, closing.clone());
        tasks.spawn(connection::accept(self.listener, pages, 0, closing.clone()));
        RunningServer { tasks, closing }
    }
}

/// A running server. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct RunningServer {
    tasks: JoinSet<()>,
    closing: CancellationToken,
}

impl RunningServer {
    /// Ends the server after the responses in progress. Streams get the last changes.
    pub(crate) async fn close(mut self) {
        self.closing.cancel();
        // The upkeep of metrics may never end: only the connections are worth waiting for.
        let _ = tokio::time::timeout(LAST_RESPONSES, async {
            while self.tasks.len() > 1 && self.tasks.join_next().await.is_some() {}
        })
        .await;
    }
}
