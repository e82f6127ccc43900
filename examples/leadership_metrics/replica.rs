//! One process of the drill: the service, and beside it a schedule and shards, so that every panel of the dashboard has
//! data.

use std::time::Duration;

use dynamo_elector::Elector;
use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::shards::Shards;
use futures::FutureExt;
use tokio::net::TcpListener;

use super::options::Options;
use super::service;

pub(super) async fn run(options: &Options, address: &str) -> anyhow::Result<()> {
    let metrics = service::install_metrics()?;
    let listener = TcpListener::bind(address).await?;
    let bound = listener.local_addr()?;
    let own_url = options.own_url(bound)?;
    let locks = options.locks()?.build().await?;

    // This election changes its leader regularly. Each leader runs the job.
    let max_term = 3 * locks.timing().lease();
    let reports = Elector::builder(&locks, "reports").advertise(own_url.as_str()).max_term(max_term).build()?;
    reports.shutdown_on_signal()?;
    let refresh = Job::every("refresh", Duration::from_secs(2)).at_least_once();
    Schedule::builder(&reports).job(refresh, async |_| Ok(())).build()?.start()?;

    let shards = Shards::builder(&locks, "orders").count(4).build()?;
    let member = shards.clone();
    let member = tokio::spawn(async move { member.run(|shard| shard.cancelled().map(Ok)).await });

    if let Some(seconds) = options.seconds {
        let shards = shards.clone();
        let locks = locks.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            shards.shutdown().await;
            locks.shutdown().await; // stops both elections
        });
    }

    println!("http://{bound}");
    service::serve(&locks, listener, &own_url, metrics).await?;

    reports.shutdown().await;
    shards.shutdown().await;
    Ok(member.await??)
}
