//! `doctor --self-test`: real clients hold an election on one scratch key of the user's table.

use std::time::Duration;

use anyhow::{Context, ensure};
use dynamo_elector::aws_sdk_dynamodb::Client;
use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Elector, Error, ErrorKind, Fence, Fenced, Handoff, Leadership, Lock, LockClient, Timing};
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, timeout};

use super::election::judge_latency;
use super::fault_injector::{FaultInjector, WriteMode};
use super::findings::Findings;
use super::store_conformance::first_difference;
use crate::connect::{Backend, StoreOptions};
use crate::output::{Output, format_duration};

const CLAIMS: usize = 16;
const HEARTBEATS: usize = 5;
/// The limit of one step. The first may have to wait for the lease of a self-test that was killed.
const STEP: Duration = Duration::from_secs(45);
/// How long a claim waits for the others: less than it takes to time out.
const GATHER: Duration = Duration::from_secs(4);

/// The store has done what the protocol rules out. After any other error, the result of a step is unknown.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ProtocolViolation(String);

/// What a step has shown, and what it leaves for the next one.
type StepResult<T> = anyhow::Result<(String, T)>;

struct SelfTestClient {
    locks: LockClient,
    wire: FaultInjector,
}

struct SelfTest<'a> {
    store: &'a StoreOptions,
    key: &'a str,
    /// With the longest timeouts, so that a slow machine does not look like a broken store.
    racers: Vec<SelfTestClient>,
    /// With a short lease, which the takeover has to wait for.
    candidates: Vec<SelfTestClient>,
}

struct StepRunner<'a> {
    findings: &'a mut Findings,
    output: Output,
    is_broken: bool,
}

/// Ends at the first step that fails, since each builds on the one before.
pub(super) async fn finds_store_broken(
    store: &StoreOptions,
    key: &str,
    output: Output,
    findings: &mut Findings,
) -> bool {
    let mut steps = StepRunner { findings, output, is_broken: false };
    if let Some(test) = steps.run("scratch", "connecting clients", SelfTest::start(store, key)).await {
        test.steps(&mut steps).await;
        let peers = test.racers.iter().chain(&test.candidates).inspect(|peer| _ = peer.wire.set(WriteMode::Deliver));
        _ = timeout(GATHER, join_all(peers.map(|peer| peer.locks.shutdown()))).await;
    }
    steps.is_broken
}

impl StepRunner<'_> {
    async fn run<T>(
        &mut self,
        name: &'static str,
        doing: &str,
        step: impl Future<Output = StepResult<T>>,
    ) -> Option<T> {
        self.findings.print_new(self.output).ok()?;
        self.output.note(&format!("...     {name:11} {doing}"));
        match timeout(STEP, step).await.context("it did not end in time").flatten() {
            Ok((shown, next)) => {
                self.findings.ok(name, shown);
                return Some(next);
            }
            Err(error) if error.is::<ProtocolViolation>() => {
                self.is_broken = true;
                let why = "Elections rely on this. The remaining steps were not run.";
                let fix =
                    "don't run elections on this endpoint; if two self-tests ran concurrently, retry with only one";
                self.findings.problem(name, error.to_string(), why, fix.to_owned());
            }
            Err(error) => self.findings.unknown(name, &error),
        }
        None
    }
}

impl SelfTestClient {
    async fn start(store: &StoreOptions, key: &str, number: usize, timing: Timing) -> anyhow::Result<Self> {
        let (backend, wire) = (store.backend().await?, FaultInjector::default());
        let client = backend.client();
        let http = match backend {
            Backend::Aws(aws) => aws.trust.http_client(2)?,
            Backend::Embedded(_) => client.config().http_client().context("the engine has no HTTP client")?,
        };
        let config = client.config().to_builder().http_client(wire.around(http, &store.partition_key, key));
        let builder = store.configure(LockClient::builder(&Client::from_conf(config.build()), &store.table));
        let builder = builder.share_http_client(true);
        Ok(Self { locks: builder.owner(format!("self-test-{number}")).timing(timing).build().await?, wire })
    }
}

impl<'a> SelfTest<'a> {
    async fn start(store: &'a StoreOptions, key: &'a str) -> StepResult<Self> {
        let timing = |number| if number < CLAIMS { Timing::economy() } else { Timing::fast() };
        let mut racers =
            try_join_all((0..CLAIMS + 3).map(|number| SelfTestClient::start(store, key, number, timing(number))))
                .await?;
        let candidates = racers.split_off(CLAIMS);
        // An earlier self-test may have been killed at any step.
        let locks = &racers[0].locks;
        match locks.operator("self-test").resume(key).await {
            Err(error) if error.kind() != ErrorKind::NoRecord => return Err(error.into()),
            _ => locks.acquire(key).wait_up_to(STEP).await?.release().await?,
        };
        Ok((format!("{key} is free; no election is changed"), Self { store, key, racers, candidates }))
    }

    async fn steps(&self, steps: &mut StepRunner<'_>) -> Option<()> {
        steps.run("responses", "comparing what writes and reads return", self.responses()).await?;
        let (winner, lock) = steps.run("claims", "sending claims at the same time", self.claims()).await?;
        let times = steps.run("heartbeat", "sending each heartbeat twice", heartbeats(winner, lock)).await?;
        judge_latency("writes", "heartbeats", times, &self.store.timing().ok()?, steps.findings);
        let (stale, leader) =
            steps.run("takeover", "waiting for the lease of a cut-off leader", self.takeover()).await?;
        steps.run("fence", "writing as the deposed leader", self.fence(stale, leader.1.fence())).await?;
        steps.run("handoff", "asking the leader to hand off", self.handoff(leader.1)).await?;
        steps.run("pause", "pausing while a claim is in flight", self.pause()).await
    }

    async fn responses(&self) -> StepResult<()> {
        match first_difference(self.store, self.key).await? {
            Some(difference) => Err(ProtocolViolation(difference.to_owned()).into()),
            None => Ok(("writes, refusals and strongly consistent reads show the item as it is".to_owned(), ())),
        }
    }

    /// All have read that the record is free before any claim is sent. So the store alone chooses the winner.
    async fn claims(&self) -> StepResult<(&SelfTestClient, Lock)> {
        let claims = self.claims_after(&self.racers, async { Ok(()) }).await?;
        let mut winners: Vec<_> =
            self.racers.iter().zip(claims).filter_map(|(peer, lock)| Some((peer, lock?))).collect();
        let shown = format!("{} of {CLAIMS} simultaneous claims won", winners.len());
        ensure!(winners.len() == 1, ProtocolViolation(shown));
        Ok((shown, winners.remove(0)))
    }

    /// Holds a claim of each peer back until `meanwhile` is done.
    async fn claims_after(
        &self,
        peers: &[SelfTestClient],
        meanwhile: impl Future<Output = Result<(), Error>>,
    ) -> anyhow::Result<Vec<Option<Lock>>> {
        // A strongly consistent read, so that a stale one hides the release from none of them.
        try_join_all(peers.iter().map(|peer| peer.locks.get(self.key))).await?;
        peers.iter().for_each(|peer| _ = peer.wire.set(WriteMode::Hold));
        let claims = async { Ok(try_join_all(peers.iter().map(|peer| peer.locks.try_acquire(self.key))).await?) };
        let send = async {
            let held = timeout(GATHER, join_all(peers.iter().map(|peer| peer.wire.holds_write()))).await;
            held.context("not all clients found the record free in time: does another self-test run?")?;
            meanwhile.await?;
            peers.iter().for_each(|peer| _ = peer.wire.set(WriteMode::Deliver));
            anyhow::Ok(())
        };
        Ok(tokio::try_join!(claims, send)?.0)
    }

    async fn campaign(&self, candidate: usize) -> Result<(Elector, Leadership), Error> {
        let elector = Elector::builder(&self.candidates[candidate].locks, self.key).build()?;
        let leadership = elector.campaign().await?;
        Ok((elector, leadership))
    }

    async fn takeover(&self) -> StepResult<(Fence, (Elector, Leadership))> {
        let (_elector, old) = self.campaign(0).await?;
        self.candidates[0].wire.set(WriteMode::Lose);
        let cut = Instant::now();
        let (elector, new) = self.campaign(1).await?;
        let (before, after) = (old.fencing_token(), new.fencing_token());
        ensure!(!old.is_valid(), ProtocolViolation("two candidates led at the same time".to_owned()));
        ensure!(after > before, ProtocolViolation(format!("the fencing token went from {before} to {after}")));
        let (time, lease) =
            (format_duration(cut.elapsed()), format_duration(self.candidates[0].locks.timing().lease()));
        Ok((
            format!("after {time}, with a lease of {lease}; the old leader had stopped"),
            (old.fence(), (elector, new)),
        ))
    }

    async fn fence(&self, stale: Fence, current: Fence) -> StepResult<()> {
        let write = async |fence: &Fence| {
            let update = self.store.update(self.key).await?.update_expression("SET selfTest = :token");
            let update = update.expression_attribute_values(":token", AttributeValue::N(fence.number().to_string()));
            anyhow::Ok(fence.condition().attribute("selfTestFence").send(update).await?)
        };
        ensure!(
            matches!(write(&current).await?, Fenced::Applied(_)),
            ProtocolViolation("the leader's write was refused".to_owned())
        );
        let late = format!("a write with token {} after one with {}", stale.number(), current.number());
        ensure!(!matches!(write(&stale).await?, Fenced::Applied(_)), ProtocolViolation(format!("{late} was applied")));
        Ok((format!("{late} was refused"), ()))
    }

    async fn handoff(&self, old: Leadership) -> StepResult<()> {
        let (operator, asked) = (self.racers[0].locks.operator("self-test"), Instant::now());
        let stop = async {
            old.cancelled().await;
            let reason = old.end_reason();
            old.resign().await;
            Ok(reason)
        };
        let (done, reason, (_elector, new)) = tokio::try_join!(operator.hand_off(self.key), stop, self.campaign(2))?;
        let time = format_duration(asked.elapsed());
        new.resign().await;
        ensure!(reason.is_some_and(|reason| !reason.is_forced()), "the leader lost its lease before it could hand off");
        ensure!(matches!(done, Handoff::Done(_)), ProtocolViolation("reads do not show the next leader".to_owned()));
        Ok((format!("another candidate led {time} after the request"), ()))
    }

    async fn pause(&self) -> StepResult<()> {
        let operator = self.racers[0].locks.operator("self-test");
        let claims = self.claims_after(&self.racers[1..2], async { operator.pause(self.key).await.map(drop) }).await?;
        operator.resume(self.key).await?;
        ensure!(claims.iter().all(Option::is_none), ProtocolViolation("a claim won during a pause".to_owned()));
        self.racers[1].locks.acquire(self.key).await?.release().await?;
        Ok(("a claim was refused during a pause, and won after it".to_owned(), ()))
    }
}

/// R3: a write that arrives twice succeeds twice. R5: the second response shows the version too, although that write has
/// not changed it. Returns the round trips.
async fn heartbeats(holder: &SelfTestClient, lock: Lock) -> StepResult<Vec<Duration>> {
    holder.wire.set(WriteMode::Repeat);
    for _ in 0..HEARTBEATS {
        lock.heartbeat().await?;
    }
    let writes = holder.wire.set(WriteMode::Deliver);
    ensure!(writes.refused_repeats == 0, ProtocolViolation("a repeated heartbeat was refused".to_owned()));
    ensure!(
        writes.unproven_repeats == 0,
        ProtocolViolation("the response to a repeated heartbeat lacks its version".to_owned())
    );
    lock.release().await?;
    Ok((format!("{} heartbeats were each accepted and confirmed twice", writes.applied.len()), writes.applied))
}
