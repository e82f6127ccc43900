//! `doctor --self-test`: runs a real election between several lock clients, on one scratch key of the user's table.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use dynamo_elector::aws_sdk_dynamodb::Client;
use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Elector, Error, ErrorKind, Fence, Fenced, Handoff, Leadership, Lock, LockClient, Timing};
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, timeout};

use super::election::report_latency;
use super::fault_injector::{FaultInjector, RepeatOutcome, WriteMode};
use super::findings::Findings;
use super::store_conformance::first_difference;
use crate::connect::{Backend, StoreOptions};
use crate::output::{Output, format_duration};

/// How many clients claim the record simultaneously.
const CLAIMS: usize = 16;
/// How many clients lead in turn: the first leader, the leader after the takeover, and the leader after the handoff.
const CANDIDATES: usize = 3;
const HEARTBEATS: usize = 5;
/// The timeout of one step. The first step may have to wait until the lease of a killed self-test expires.
const STEP_TIMEOUT: Duration = Duration::from_secs(45);
/// How long claims are held back until all clients have sent theirs. This is shorter than the timeout of a claim.
const GATHER_TIMEOUT: Duration = Duration::from_secs(4);

/// The store has behaved in a way that breaks the election protocol. Any other error leaves a step's result unknown.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ProtocolViolation(String);

/// The message that describes a passed step, and a value that the next step needs.
type StepResult<T> = anyhow::Result<(String, T)>;

struct SelfTestClient {
    locks: LockClient,
    faults: FaultInjector,
}

struct SelfTest<'a> {
    store: &'a StoreOptions,
    key: &'a str,
    /// The clients that race to claim the record. They use the longest timeouts, so that a slow machine does not look
    /// like a broken store. They send no scheduled heartbeats, which could come between a write and its duplicate.
    racers: Vec<SelfTestClient>,
    /// The clients that campaign. They use a short lease, because the takeover step waits until a lease expires.
    candidates: Vec<SelfTestClient>,
}

struct StepRunner<'a> {
    findings: &'a mut Findings,
    output: Output,
    is_store_broken: bool,
}

/// Runs the self-test, and returns whether the store has violated the protocol. The test stops at the first step that
/// fails, because each step builds on the previous step.
pub(super) async fn finds_store_broken(
    store: &StoreOptions,
    key: &str,
    output: Output,
    findings: &mut Findings,
) -> bool {
    let mut runner = StepRunner { findings, output, is_store_broken: false };
    if let Some(test) = runner.run("scratch", "connecting clients", SelfTest::start(store, key)).await {
        test.run_steps(&mut runner).await;
        test.shut_down().await;
    }
    runner.is_store_broken
}

impl StepRunner<'_> {
    /// Runs one step and records its result. Returns `None` if the self-test must stop.
    async fn run<T>(
        &mut self,
        name: &'static str,
        doing: &str,
        step: impl Future<Output = StepResult<T>>,
    ) -> Option<T> {
        self.findings.print_new(self.output).ok()?;
        self.output.note(&format!("...     {name:11} {doing}"));

        match timeout(STEP_TIMEOUT, step).await.context("it did not end in time").flatten() {
            Ok((message, value)) => {
                self.findings.ok(name, message);
                Some(value)
            }
            Err(error) if error.is::<ProtocolViolation>() => {
                self.is_store_broken = true;
                let why = "Elections rely on this. The remaining steps were not run.";
                let fix =
                    "don't run elections on this endpoint; if two self-tests ran concurrently, retry with only one";
                self.findings.problem(name, error.to_string(), why, fix.to_owned());
                None
            }
            Err(error) => {
                self.findings.unknown(name, &error);
                None
            }
        }
    }
}

impl SelfTestClient {
    async fn start(store: &StoreOptions, key: &str, number: usize) -> anyhow::Result<Self> {
        let backend = store.backend().await?;
        let faults = FaultInjector::default();
        let client = backend.client();
        let http = match backend {
            Backend::Aws(aws) => aws.trust.http_client(2)?,
            Backend::Embedded(_) => client.config().http_client().context("the engine has no HTTP client")?,
        };
        let config = client.config().to_builder().http_client(faults.wrap(http, &store.partition_key, key));

        let builder = store.configure(LockClient::builder(&Client::from_conf(config.build()), &store.table));
        let builder = builder.share_http_client(true).owner(format!("self-test-{number}"));
        let is_racer = number < CLAIMS;
        let builder =
            if is_racer { builder.timing(Timing::economy()).heartbeats(false) } else { builder.timing(Timing::fast()) };
        let locks = builder.build().await?;
        Ok(Self { locks, faults })
    }
}

impl<'a> SelfTest<'a> {
    async fn start(store: &'a StoreOptions, key: &'a str) -> StepResult<Self> {
        let starts = (0..CLAIMS + CANDIDATES).map(|number| SelfTestClient::start(store, key, number));
        let mut racers = try_join_all(starts).await?;
        let candidates = racers.split_off(CLAIMS);

        // Reset the scratch record, because an earlier self-test may have been killed while it was paused or held.
        let locks = &racers[0].locks;
        if let Err(error) = locks.operator("self-test").resume(key).await
            && error.kind() != ErrorKind::NoRecord
        {
            return Err(error.into());
        }
        let lock = locks.acquire(key).wait_up_to(STEP_TIMEOUT).await?;
        lock.release().await?;

        Ok((format!("{key} is free; no election is changed"), Self { store, key, racers, candidates }))
    }

    async fn run_steps(&self, runner: &mut StepRunner<'_>) -> Option<()> {
        runner.run("responses", "comparing what writes and reads return", self.responses()).await?;

        let (winner, lock) = runner.run("claims", "sending claims at the same time", self.claims()).await?;
        let round_trips = runner.run("heartbeat", "sending each heartbeat twice", heartbeats(winner, lock)).await?;
        report_latency("writes", "heartbeats", round_trips, &self.store.timing().ok()?, runner.findings);

        let (stale_fence, (_elector, leadership)) =
            runner.run("takeover", "waiting for the lease of a cut-off leader", self.takeover()).await?;
        runner.run("fence", "writing as the deposed leader", self.fence(stale_fence, leadership.fence())).await?;
        runner.run("handoff", "asking the leader to hand off", self.handoff(leadership)).await?;

        runner.run("pause", "pausing while a claim is in flight", self.pause()).await
    }

    /// Stops injecting faults, so that the clients can release their leases, and shuts the clients down.
    async fn shut_down(&self) {
        let mut shutdowns = Vec::new();
        for client in self.racers.iter().chain(&self.candidates) {
            client.faults.set_mode(WriteMode::Deliver);
            shutdowns.push(client.locks.shutdown());
        }
        _ = timeout(GATHER_TIMEOUT, join_all(shutdowns)).await;
    }

    async fn responses(&self) -> StepResult<()> {
        match first_difference(self.store, self.key).await? {
            Some(difference) => Err(ProtocolViolation(difference.to_owned()).into()),
            None => Ok(("writes, refusals and strongly consistent reads show the item as it is".to_owned(), ())),
        }
    }

    /// Checks that exactly one of many simultaneous claims wins. Every racer has read that the record is free before
    /// any claim is sent, so only the store's condition check can choose the winner.
    async fn claims(&self) -> StepResult<(&SelfTestClient, Lock)> {
        let claims = self.claim_after(&self.racers, async { Ok(()) }).await?;
        let mut winners = Vec::new();
        for (client, claim) in self.racers.iter().zip(claims) {
            if let Some(lock) = claim {
                winners.push((client, lock));
            }
        }

        let message = format!("{} of {CLAIMS} simultaneous claims won", winners.len());
        ensure!(!winners.is_empty(), "{message}: the table is slow or throttled, or another self-test runs");
        ensure!(winners.len() == 1, ProtocolViolation(message));
        Ok((message, winners.remove(0)))
    }

    /// Lets each client start a claim, holds all the claims back while `meanwhile` runs, and then delivers them.
    /// Returns for each client the lock that it has won, if any.
    async fn claim_after(
        &self,
        clients: &[SelfTestClient],
        meanwhile: impl Future<Output = Result<(), Error>>,
    ) -> anyhow::Result<Vec<Option<Lock>>> {
        // Each client first makes a strongly consistent read, so that a stale read can't hide the last release from it.
        try_join_all(clients.iter().map(|client| client.locks.get(self.key))).await?;
        for client in clients {
            client.faults.set_mode(WriteMode::Hold);
        }

        let claim = async { Ok(try_join_all(clients.iter().map(|client| client.locks.try_acquire(self.key))).await?) };
        let deliver = async {
            let all_held = join_all(clients.iter().map(|client| client.faults.wait_for_held_write()));
            let gathered = timeout(GATHER_TIMEOUT, all_held).await;
            gathered.context("not all clients found the record free in time: does another self-test run?")?;
            meanwhile.await?;
            for client in clients {
                client.faults.set_mode(WriteMode::Deliver);
            }
            anyhow::Ok(())
        };
        let (locks, ()) = tokio::try_join!(claim, deliver)?;
        Ok(locks)
    }

    async fn campaign(&self, candidate: usize) -> Result<(Elector, Leadership), Error> {
        let elector = Elector::builder(&self.candidates[candidate].locks, self.key).build()?;
        let leadership = elector.campaign().await?;
        Ok((elector, leadership))
    }

    /// Drops the writes of a leader until a second candidate takes over. Returns the old leader's fence, and the new
    /// leader.
    async fn takeover(&self) -> StepResult<(Fence, (Elector, Leadership))> {
        let (_elector, old) = self.campaign(0).await?;
        self.candidates[0].faults.set_mode(WriteMode::Lose);
        let cut_off_at = Instant::now();
        let (elector, new) = self.campaign(1).await?;

        let before = old.fencing_token();
        let after = new.fencing_token();
        ensure!(!old.is_valid(), ProtocolViolation("two candidates led at the same time".to_owned()));
        ensure!(after > before, ProtocolViolation(format!("the fencing token went from {before} to {after}")));

        let time = format_duration(cut_off_at.elapsed());
        let lease = format_duration(self.candidates[0].locks.timing().lease());
        let message = format!("after {time}, with a lease of {lease}; the old leader had stopped");
        Ok((message, (old.fence(), (elector, new))))
    }

    /// Checks that the store refuses a fenced write of the old leader after a fenced write of the new leader.
    async fn fence(&self, stale: Fence, current: Fence) -> StepResult<()> {
        let is_write_applied = async |fence: &Fence| {
            let update = self.store.update(self.key).await?.update_expression("SET selfTest = :token");
            let update = update.expression_attribute_values(":token", AttributeValue::N(fence.number().to_string()));
            let outcome = fence.condition().attribute("selfTestFence").send(update).await?;
            anyhow::Ok(matches!(outcome, Fenced::Applied(_)))
        };
        ensure!(is_write_applied(&current).await?, ProtocolViolation("the leader's write was refused".to_owned()));

        let late_write = format!("a write with token {} after one with {}", stale.number(), current.number());
        ensure!(!is_write_applied(&stale).await?, ProtocolViolation(format!("{late_write} was applied")));
        Ok((format!("{late_write} was refused"), ()))
    }

    async fn handoff(&self, old: Leadership) -> StepResult<()> {
        let operator = self.racers[0].locks.operator("self-test");
        let asked_at = Instant::now();
        let step_down = async {
            old.cancelled().await;
            let reason = old.end_reason();
            old.resign().await;
            Ok(reason)
        };
        let (handoff, end_reason, (_elector, new)) =
            tokio::try_join!(operator.hand_off(self.key), step_down, self.campaign(2))?;
        let time = format_duration(asked_at.elapsed());
        new.resign().await;

        let was_voluntary = end_reason.is_some_and(|reason| !reason.is_forced());
        ensure!(was_voluntary, "the leader lost its lease before it could hand off");
        let is_done = matches!(handoff, Handoff::Done(_));
        ensure!(is_done, "reads did not show the next leader in time: the table is slow or throttled");
        Ok((format!("another candidate led {time} after the request"), ()))
    }

    /// Checks that the store refuses a claim that was in flight when the election was paused.
    async fn pause(&self) -> StepResult<()> {
        let operator = self.racers[0].locks.operator("self-test");
        let pause = async { operator.pause(self.key).await.map(drop) };
        let claims = self.claim_after(&self.racers[1..2], pause).await?;
        operator.resume(self.key).await?;
        ensure!(claims.iter().all(Option::is_none), ProtocolViolation("a claim won during a pause".to_owned()));

        let lock = self.racers[1].locks.acquire(self.key).await?;
        lock.release().await?;
        Ok(("a claim was refused during a pause, and won after it".to_owned(), ()))
    }
}

/// Sends each heartbeat twice, and returns the round-trip times.
///
/// The duplicate must succeed, because a retried write may have been applied already (R3). The duplicate's response
/// must also show the version, although the duplicate has not changed it (R5).
async fn heartbeats(holder: &SelfTestClient, lock: Lock) -> StepResult<Vec<Duration>> {
    holder.faults.set_mode(WriteMode::Repeat);
    for _ in 0..HEARTBEATS {
        lock.heartbeat().await?;
    }
    let writes = holder.faults.set_mode(WriteMode::Deliver);

    let is_refused = writes.repeats.contains(&RepeatOutcome::Refused);
    ensure!(!is_refused, ProtocolViolation("a repeated heartbeat was refused".to_owned()));
    let is_unconfirmed = writes.repeats.contains(&RepeatOutcome::Unconfirmed);
    ensure!(!is_unconfirmed, ProtocolViolation("the response to a repeated heartbeat lacks its version".to_owned()));
    for outcome in &writes.repeats {
        if let RepeatOutcome::Inconclusive(why) = outcome {
            bail!("a repeated heartbeat {why}; run the self-test again");
        }
    }

    lock.release().await?;
    let message = format!("{} heartbeats were each accepted and confirmed twice", writes.round_trips.len());
    Ok((message, writes.round_trips))
}
