//! Starts two replicas as processes, calls them over HTTP, and stops the leader.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use axum::http::{HeaderMap, StatusCode, header};
use clap::Parser;
use http_body_util::{BodyExt, Empty};
use hyper::body::Bytes;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::options::Options;

/// Longer than any step takes, even on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

struct Replica {
    process: Child,
    /// Where the drill calls it.
    url: String,
    /// Where followers send its clients. As in a container, that is not the address on which it listens.
    advertised: String,
}

struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    body: String,
}

impl Answer {
    fn header(&self, name: header::HeaderName) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }
}

pub(super) async fn run() -> anyhow::Result<()> {
    let without_url = Options::parse_from(["replica"]);
    for address in ["0.0.0.0:8080", "[::]:8080"] {
        ensure!(without_url.own_url(address.parse()?).is_err(), "no client can reach {address}");
    }

    let scratch = tempfile::tempdir()?;
    let file = scratch.path().join("service.db");
    let mut replicas = vec![Replica::start(&file, "web-1").await?, Replica::start(&file, "web-2").await?];

    for replica in &replicas {
        replica.wait_until("/readyz", |answer| answer.status == StatusCode::OK).await?;
        println!("{} is ready: {}", replica.url, replica.get("/readyz").await?.body);
        ensure!(replica.get("/livez").await?.status == StatusCode::OK);
    }
    let leader = replicas.swap_remove(who_serves(&replicas).await?);
    let other = replicas.swap_remove(0);

    let served = leader.get("/jobs?page=2").await?;
    println!("{} leads, /jobs: {}", leader.url, served.body);
    ensure!(served.status == StatusCode::OK && served.body.contains("\"fencing_token\":1"), "{}", served.body);
    let redirected = other.wait_until("/jobs?page=2", |answer| answer.status == StatusCode::TEMPORARY_REDIRECT).await?;
    println!("{} follows, /jobs: to {}", other.url, redirected.header(header::LOCATION));
    ensure!(redirected.header(header::LOCATION) == format!("{}/jobs?page=2", leader.advertised));
    for replica in [&leader, &other] {
        let body = replica.get("/leader").await?.body;
        println!("{} on /leader: {body}", replica.url);
        ensure!(body.contains(&format!("\"advertised\":\"{}\"", leader.advertised)));
        ensure!(replica.get("/readyz").await?.status == StatusCode::OK, "readiness is not leadership");
    }
    leader.shows("leader_election_master_status{name=\"jobs\",table=\"locks\"} 1").await?;
    leader.shows("leader_election_renew_duration_seconds_bucket{name=\"jobs\",table=\"locks\",le=\"0.25\"}").await?;
    other.shows("leader_election_master_status{name=\"jobs\",table=\"locks\"} 0").await?;

    println!("SIGTERM to the leader");
    let signalled_at = Instant::now();
    leader.stop().await?;
    let served = other.wait_until("/jobs", |answer| answer.status == StatusCode::OK).await?;
    println!("{} leads after {:?}, /jobs: {}", other.url, signalled_at.elapsed(), served.body);
    ensure!(served.body.contains("\"fencing_token\":2"), "{}", served.body);
    other.shows("leader_election_master_status{name=\"jobs\",table=\"locks\"} 1").await?;
    other.stop().await?;
    println!("both replicas exited with success");
    Ok(())
}

/// Waits until exactly one replica serves and the other one redirects to it. Returns the index of the first.
async fn who_serves(replicas: &[Replica]) -> anyhow::Result<usize> {
    let settled = async {
        loop {
            let answers = [replicas[0].get("/jobs").await?.status, replicas[1].get("/jobs").await?.status];
            match answers {
                [StatusCode::OK, StatusCode::TEMPORARY_REDIRECT] => return Ok(0),
                [StatusCode::TEMPORARY_REDIRECT, StatusCode::OK] => return Ok(1),
                _ => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    timeout(STEP_TIMEOUT, settled).await.context("there was never exactly one serving replica")?
}

impl Replica {
    async fn start(file: &Path, host: &str) -> anyhow::Result<Self> {
        let advertised = format!("http://{host}.example");
        // If this process is killed, `--seconds` ends its children.
        let options = ["--serve", "127.0.0.1:0", "--advertise", &advertised, "--seconds", "60", "--path"];
        let mut command = Command::new(std::env::current_exe()?);
        let mut process = command.args(options).arg(file).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let output = process.stdout.take().context("a replica without output")?;
        let url =
            timeout(STEP_TIMEOUT, BufReader::new(output).lines().next_line()).await??.context("it did not start")?;
        Ok(Self { process, url, advertised })
    }

    async fn get(&self, path: &str) -> anyhow::Result<Answer> {
        let client: Client<HttpConnector, Empty<Bytes>> =
            Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build_http();
        let url = format!("{}{path}", self.url).parse()?;
        let (parts, body) = timeout(STEP_TIMEOUT, client.get(url)).await??.into_parts();
        let body = String::from_utf8(body.collect().await?.to_bytes().to_vec())?;
        Ok(Answer { status: parts.status, headers: parts.headers, body })
    }

    async fn wait_until(&self, path: &str, seen: impl Fn(&Answer) -> bool + Send + Sync) -> anyhow::Result<Answer> {
        let matching = async {
            loop {
                let answer = self.get(path).await?;
                if seen(&answer) {
                    return Ok(answer);
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(STEP_TIMEOUT, matching)
            .await
            .with_context(|| format!("{}{path} did not give the expected answer", self.url))?
    }

    async fn shows(&self, line: &str) -> anyhow::Result<()> {
        self.wait_until("/metrics", |answer| answer.body.lines().any(|shown| shown.starts_with(line))).await?;
        println!("{} on /metrics: {line}", self.url);
        Ok(())
    }

    /// Sends SIGTERM, as an orchestrator does, and expects a successful exit.
    async fn stop(mut self) -> anyhow::Result<()> {
        let id = self.process.id().context("it has ended by itself")?;
        kill_process(Pid::from_raw(i32::try_from(id)?).context("no process")?, Signal::TERM)?;
        let ended = timeout(STEP_TIMEOUT, self.process.wait()).await.context("it does not stop")??;
        ensure!(ended.success(), "{} ended with {ended}", self.url);
        Ok(())
    }
}
