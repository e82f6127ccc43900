//! The embedded engine behind a loopback port, with a network that fails as the test chooses.
//!
//! A [`Server`] has a runtime of its own, so it responds whatever the test does to its threads and its clock. Each port
//! serves HTTP and HTTPS. For clients that need different networks, open a port for each.

mod http;
mod http2;
mod log;
mod network;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dynamo_elector::Embedded;
use futures::FutureExt;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

pub use http::{Request, Response, certificate};
pub use log::{Call, Log};
use network::{BACKLOG, Handler, Network, Protocol, bind};
pub use network::{Distance, Errors, Faults, NewConnections, Resets};

/// One port of a mock DynamoDB. Dropping a `Server` closes its port, and the mock shuts down with its last port.
pub struct Server {
    pub address: SocketAddr,
    /// The number that identifies the requests to this port in the log.
    pub client: usize,
    store: Arc<Store>,
    network: Arc<Network>,
    accepting: JoinHandle<()>,
}

/// The state that all ports share.
struct Store {
    /// `None` only while the store is being dropped.
    runtime: Option<Runtime>,
    handler: Handler,
    log: Log,
    ports_opened: AtomicUsize,
}

impl Server {
    /// Serves a new in-memory DynamoDB emulator without tables.
    pub fn start() -> Self {
        Self::of(&Embedded::in_memory().unwrap())
    }

    /// Serves an existing DynamoDB emulator.
    pub fn of(engine: &Embedded) -> Self {
        let engine = engine.clone();
        Self::with_handler(move |request| request.dispatch(engine.clone()))
    }

    /// Passes each request that gets through the network to `handler`. The handler may deny or change the request,
    /// imitate another service, or call [`Request::dispatch`]. The handler finishes even if the client disconnects.
    pub fn with_handler<F>(handler: impl Fn(Request) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Response> + Send + 'static,
    {
        let store = Store {
            runtime: Some(Runtime::new().unwrap()),
            handler: Arc::new(move |request| handler(request).boxed()),
            log: Log::default(),
            ports_opened: AtomicUsize::new(0),
        };
        Self::listen(Arc::new(store), Distance::default(), Protocol::Http1)
    }

    /// Opens another port with the same request handler and log. The port has its own simulated network, without
    /// faults.
    pub fn open_port(&self, distance: Distance) -> Self {
        Self::listen(Arc::clone(&self.store), distance, Protocol::Http1)
    }

    /// Opens a port that speaks HTTP/2 over TLS, as some proxies do. This port does not support [`Response::raw`], and
    /// [`Faults::trickles`] does not slow its responses.
    pub fn open_http2_port(&self, distance: Distance) -> Self {
        Self::listen(Arc::clone(&self.store), distance, Protocol::Http2)
    }

    fn listen(store: Arc<Store>, distance: Distance, protocol: Protocol) -> Self {
        let client = store.ports_opened.fetch_add(1, Ordering::Relaxed);
        let network = Arc::new(Network::new(client, distance, protocol, Arc::clone(&store.handler), store.log.clone()));

        let runtime = store.runtime.as_ref().unwrap().handle().clone();
        let _context = runtime.enter();
        let socket = bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let listener = socket.listen(BACKLOG).unwrap();
        let address = listener.local_addr().unwrap();

        let accepting = runtime.spawn(Arc::clone(&network).listen(listener));
        Self { address, client, store, network, accepting }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Replaces the faults of this port, for open connections too.
    pub fn set_faults(&self, faults: Faults) {
        self.network.set_faults(faults);
    }

    /// From now on no request gets a response.
    pub fn hang(&self) {
        self.set_faults(Faults { cut: true, ..Faults::default() });
    }

    /// How many connections this port has accepted so far.
    pub fn accepted_connections(&self) -> usize {
        self.network.accepted_connections.load(Ordering::Relaxed)
    }

    /// How many connections to this port are open now.
    pub fn open_connections(&self) -> usize {
        self.network.open_connections.load(Ordering::Relaxed)
    }

    /// The requests to this port and to all ports that share its request handler.
    pub fn log(&self) -> &Log {
        &self.store.log
    }

    /// The requests to this port that arrived at or after `from`, which is a timestamp from [`crate::clock::now`].
    pub fn calls_since(&self, from: u64) -> Vec<Call> {
        self.log().of(self.client, from)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which is not allowed in a task.
        self.runtime.take().unwrap().shutdown_background();
    }
}

#[cfg(test)]
mod tests;
