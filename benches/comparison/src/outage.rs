//! Counts the connections that a holder of 1,000 locks opens while DynamoDB responds only with errors.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::{Errors, Faults};

use crate::busy::BusyThreads;
use crate::peer::{Kind, LeaseSettings, Peer};
use crate::scenario::plan::Plan;

const OUTAGE: Duration = Duration::from_secs(30);
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(60);

const SERVER_ERRORS: Errors = Errors { opened_before: u64::MAX, status: 500, code: "InternalServerError" };
const THROTTLING: Errors = Errors { opened_before: u64::MAX, status: 400, code: "ThrottlingException" };

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The client to measure: one of the names that `run --clients` accepts.
    #[arg(long, default_value = "lock")]
    client: String,
    #[arg(long, default_value_t = 1_000)]
    locks: usize,
    /// How many spinning threads per processor load the host during the outage. Each number in the list is one run.
    #[arg(long, value_delimiter = ',', default_value = "0,8")]
    busy_threads: Vec<usize>,
}

/// What the client sent and opened during the outage.
struct Counts {
    requests: usize,
    new_connections: usize,
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let kinds = Kind::all()?;
    let kind = kinds.iter().find(|kind| kind.name == options.client);
    let kind = kind.with_context(|| format!("there is no client {}", options.client))?;

    println!("| error | busy threads per processor | requests | new connections |");
    println!("| --- | ---: | ---: | ---: |");
    for &busy_threads in &options.busy_threads {
        for errors in [SERVER_ERRORS, THROTTLING] {
            let Counts { requests, new_connections } = measure(kind, options.locks, errors, busy_threads).await?;
            println!("| `{}` | {busy_threads} | {requests} | {new_connections} |", errors.code);
        }
    }
    Ok(())
}

async fn measure(kind: &Kind, locks: usize, errors: Errors, busy_threads: usize) -> anyhow::Result<Counts> {
    let plan = Plan { round_trip: Duration::from_millis(20), quick: false, scale: 1.0 };
    let network = plan.network().await?;
    let settings = LeaseSettings::DEFAULT.rarely_checked();
    let peer = Peer::start(kind, &network, settings).await?;
    peer.hold("outage-", locks, ACQUIRE_TIMEOUT).await?;
    tokio::time::sleep(settings.heartbeat).await;

    let _busy: Vec<BusyThreads> = (0..busy_threads).map(|_| BusyThreads::start()).collect::<Result<_, _>>()?;
    let began = now();
    let connections_before = peer.endpoint.accepted_connections();
    peer.endpoint.set_faults(Faults { errors: Some(errors), ..Faults::default() });
    tokio::time::sleep(OUTAGE).await;

    Ok(Counts {
        requests: peer.endpoint.calls_since(began).len(),
        new_connections: peer.endpoint.accepted_connections() - connections_before,
    })
}
