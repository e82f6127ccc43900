//! The work of each leader, and the resource that the work writes to.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use aws_sdk_dynamodb::operation::update_item::UpdateItemError;
use aws_sdk_dynamodb::types::TransactWriteItem;
use dynamo_elector::{Embedded, Fence, Leadership, Service, WorkResult};

use crate::support::{sleep, text};
use crate::world::{Acts, Invariants, World};

/// An item that accepts only fenced writes.
pub(super) struct Resource {
    engine: Embedded,
    invariants: Arc<Invariants>,
    /// The fencing token of each accepted write, in order.
    accepted_tokens: Mutex<Vec<u64>>,
    rejected: AtomicU64,
}

/// How many fenced writes [`Resource`] has accepted and rejected. `rejected` includes the failed transactions of
/// [`Resource::check_in_transaction`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Writes {
    pub(super) accepted: usize,
    pub(super) rejected: u64,
}

impl Resource {
    pub(super) fn new(world: &World) -> Self {
        Self {
            engine: world.engine.clone(),
            invariants: Arc::clone(&world.invariants),
            accepted_tokens: Mutex::default(),
            rejected: AtomicU64::default(),
        }
    }

    pub(super) fn writes(&self) -> Writes {
        Writes { accepted: self.accepted_tokens.lock().unwrap().len(), rejected: self.rejected.load(Ordering::Relaxed) }
    }

    /// Sends a transaction with only the condition check of `fence`, which must fail once a newer term has started.
    async fn check_in_transaction(&self, fence: &Fence) {
        let Ok(check) = fence.condition_check() else { return };
        let token = fence.number();
        let newest_token = self.invariants.highest_token("e");

        let item = TransactWriteItem::builder().condition_check(check).build();
        let result = self.engine.client().transact_write_items().transact_items(item).send().await;

        if result.is_err() {
            self.rejected.fetch_add(1, Ordering::Relaxed);
        } else if token < newest_token {
            let violation = format!("the fence record accepts the fencing token {token} in term {newest_token}");
            self.invariants.report_violation(violation);
        }
    }

    /// Writes to the item `ledger` under the condition of `fence`. Returns whether the write was accepted.
    async fn write(&self, writer: &str, fence: &Fence) -> bool {
        let update = self.engine.client().update_item().table_name("locks").key("key", text("ledger"));
        let update = update.update_expression("SET writer = :w").expression_attribute_values(":w", text(writer));

        let Err(error) = fence.condition().apply_to(update).unwrap().send().await else {
            self.check_accepted_write(fence.number());
            return true;
        };
        if error.as_service_error().is_some_and(UpdateItemError::is_conditional_check_failed_exception) {
            self.rejected.fetch_add(1, Ordering::Relaxed);
        } else {
            self.invariants.report_violation(format!("a fenced write failed for another reason: {error:?}"));
        }
        false
    }

    /// Records an accepted write, and checks that the write before it does not belong to a newer term (invariant I4).
    fn check_accepted_write(&self, token: u64) {
        let mut accepted_tokens = self.accepted_tokens.lock().unwrap();
        let previous = accepted_tokens.last().copied().unwrap_or(0);
        accepted_tokens.push(token);

        if token < previous {
            self.invariants.report_violation(format!("a write of term {token} was accepted after term {previous}"));
        }
    }
}

/// The leader's work. It sends each write after a random delay, even if the term has ended by then.
pub(super) struct Worker {
    pub(super) name: String,
    pub(super) resource: Arc<Resource>,
    pub(super) rng: fastrand::Rng,
}

impl Worker {
    /// A worker with its own random numbers, for one term of `Elector::run`.
    pub(super) fn fork(&mut self) -> Self {
        Self { name: self.name.clone(), resource: Arc::clone(&self.resource), rng: self.rng.fork() }
    }

    pub(super) async fn run(mut self, leadership: Leadership) -> WorkResult {
        self.on_elected(leadership).await
    }

    fn spawn_write(&mut self, leadership: &Leadership) {
        let fence = leadership.fence();
        let resource = Arc::clone(&self.resource);
        let name = self.name.clone();
        let is_late = self.rng.u32(0..5) == 0;
        let delay = if is_late { self.rng.u64(2_000..40_000) } else { self.rng.u64(1..400) };

        tokio::spawn(async move {
            sleep(delay).await;
            resource.check_in_transaction(&fence).await;
            let is_accepted = resource.write(&name, &fence).await;

            let line = format!("# {} writes after {delay} ms: {is_accepted}", fence.number());
            resource.invariants.journal.line(&name, &line);
        });
    }
}

impl Service for Worker {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        let _work = self.resource.invariants.begin_work("e", &self.name, &leadership, Acts::WhileValid);
        loop {
            let pause = self.rng.u64(200..1_500);
            tokio::select! { biased;
                () = leadership.cancelled() => break,
                () = sleep(pause) => self.spawn_write(&leadership),
            }
        }

        // Some work ends within the drain timeout, and some does not.
        sleep(self.rng.u64(0..4_000)).await;
        self.spawn_write(&leadership);
        Ok(())
    }
}
