//! Copy `service.rs` for an axum service that reports who leads, and has routes that only the leader may serve. The
//! other files are a drill that checks it.
//!
//! - `/jobs` is served by the leader. Other replicas redirect to the address that the leader advertises. While there is
//!   no leader, they respond with 503 and `Retry-After`. The wrapper `leader_only`, of the feature `axum`, does this
//!   for any route.
//! - `/livez` and `/readyz` are probes. A replica is ready when it can take part; it need not lead. Otherwise a rollout
//!   that waits for all replicas would never end.
//! - `/leader` returns the leader as JSON. `/metrics` is for Prometheus, with buckets for all durations.
//! - On SIGTERM the service finishes its requests, releases the lease, and exits.
//!
//! `cargo run --example leadership_metrics` starts two replicas as processes on one database file. It calls their
//! routes, stops the leader, and checks the responses. `-- --serve 127.0.0.1:8080` runs one replica until SIGTERM.
//! In a container, pass `--serve 0.0.0.0:8080 --advertise http://HOST:8080`, with a host that clients can reach.

mod drill;
mod options;
mod replica;
mod service;

use clap::Parser;
use options::Options;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    match &options.serve {
        Some(address) => replica::run(&options, address).await,
        None => drill::run().await,
    }
}
