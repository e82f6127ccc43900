//! The work of each leader, and the resource that it writes to.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use aws_sdk_dynamodb::types::TransactWriteItem;
use dynamo_elector::{Embedded, Fence, Leadership, Service, WorkResult};

use crate::support::{sleep, text};
use crate::world::{Acts, Invariants, World};

/// An item that accepts only fenced writes.
pub(super) struct Resource {
    engine: Embedded,
    invariants: Arc<Invariants>,
    /// The tokens whose writes it accepted, in order.
    accepted: Mutex<Vec<u64>>,
    rejected: AtomicU64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Writes {
    pub(super) accepted: usize,
    pub(super) rejected: u64,
}

impl Resource {
    pub(super) fn new(world: &World) -> Self {
        let (engine, invariants) = (world.engine.clone(), Arc::clone(&world.invariants));
        Self { engine, invariants, accepted: Mutex::default(), rejected: AtomicU64::default() }
    }

    pub(super) fn writes(&self) -> Writes {
        Writes { accepted: self.accepted.lock().unwrap().len(), rejected: self.rejected.load(Ordering::Relaxed) }
    }

    /// I4: the resource accepts no write of an older term after one of a newer term.
    fn accepted(&self, number: u64) {
        let mut accepted = self.accepted.lock().unwrap();
        let highest = accepted.last().copied().unwrap_or(0);
        accepted.push(number);
        if number < highest {
            self.invariants.report_violation(format!("a write of {number} was accepted after one of {highest}"));
        }
    }

    /// Checks the fence in a transaction. It succeeds only until a newer term starts.
    async fn check(&self, fence: &Fence) {
        let Ok(check) = fence.condition_check() else { return };
        let newest = self.invariants.highest_token("e");
        let check = TransactWriteItem::builder().condition_check(check).build();
        let accepted = self.engine.client().transact_write_items().transact_items(check).send().await.is_ok();
        if accepted && fence.number() < newest {
            self.invariants.report_violation(format!(
                "the fence record accepts {}, although {newest} has been elected",
                fence.number()
            ));
        }
        if !accepted {
            self.rejected.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Writes to the resource, at once or much later, whatever has happened to the leadership by then.
pub(super) struct Worker {
    pub(super) name: String,
    pub(super) resource: Arc<Resource>,
    pub(super) rng: fastrand::Rng,
}

impl Worker {
    fn write(&mut self, leadership: &Leadership) {
        let (fence, resource, name) = (leadership.fence(), Arc::clone(&self.resource), self.name.clone());
        let pause = if self.rng.u32(0..5) == 0 { self.rng.u64(2_000..40_000) } else { self.rng.u64(1..400) };
        let ledger = resource.engine.client().update_item().table_name("locks").key("key", text("ledger"));
        let write = ledger.update_expression("SET writer = :w").expression_attribute_values(":w", text(&name));
        tokio::spawn(async move {
            sleep(pause).await;
            resource.check(&fence).await;
            let done = fence.condition().apply_to(write).unwrap().send().await;
            resource
                .invariants
                .journal
                .line(&name, &format!("# {} writes after {pause} ms: {}", fence.number(), done.is_ok()));
            match done {
                Ok(_) => resource.accepted(fence.number()),
                Err(error)
                    if error.as_service_error().is_some_and(|error| error.is_conditional_check_failed_exception()) =>
                {
                    resource.rejected.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => {
                    resource.invariants.report_violation(format!("a fenced write failed for another reason: {error:?}"))
                }
            }
        });
    }
}

impl Service for Worker {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        let _working = self.resource.invariants.work("e", &self.name, &leadership, Acts::WhileValid);
        loop {
            let pause = self.rng.u64(200..1_500);
            tokio::select! { biased;
                () = leadership.cancelled() => break,
                () = sleep(pause) => self.write(&leadership),
            }
        }
        // Some work ends within the drain timeout, and some does not.
        sleep(self.rng.u64(0..4_000)).await;
        self.write(&leadership);
        Ok(())
    }
}
