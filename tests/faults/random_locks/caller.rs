//! A task that acquires random locks in random ways, keeps a checkpoint in their data, and gives them up.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::{Acquire, Lock};
use fastrand::Rng;
use tokio::time::Instant;

use super::workload::{Counts, KEYS, Workload};
use crate::support::{millis, sleep, text};
use crate::world::{LockInvariants, Replica};

pub(super) struct Caller {
    pub(super) replica: Replica,
    pub(super) workload: Workload,
    pub(super) invariants: Arc<LockInvariants>,
    pub(super) counts: Arc<Mutex<Counts>>,
    pub(super) rng: Rng,
}

impl Caller {
    pub(super) async fn run(mut self) {
        loop {
            sleep(self.rng.u64(1..1_000)).await;

            // Some holders keep the record, so that there are checkpoints for the others to lose.
            let deletes = self.workload == Workload::DeleteOnRelease && self.rng.bool();
            let Some(lock) = self.acquire(deletes).await else {
                self.counts.lock().unwrap().failed_acquisitions += 1;
                continue;
            };

            let lock = Arc::new(lock);
            self.counts.lock().unwrap().locks += 1;
            self.replica.note(&format!("gets {lock:?}, and deletes it on release: {deletes}"));
            self.invariants.check_new_lock(&self.replica.name, &lock);
            self.hold(&lock).await;

            if deletes {
                self.invariants.allow_deletion(&lock.key().to_string());
            }
            self.release(Arc::into_inner(lock).unwrap()).await;
        }
    }

    /// A text that no other write has.
    fn unique_text(&mut self) -> String {
        format!("{:016x}", self.rng.u64(..))
    }

    /// A random time below this number of heartbeat periods.
    fn up_to_periods(&mut self, periods: f64) -> Duration {
        self.replica.locks.timing().heartbeat().mul_f64(periods * self.rng.f64())
    }

    /// Asks for one of one or two random keys, with a random change of the data.
    fn random_request(&mut self) -> Acquire {
        let key_count = if self.rng.u8(..6) == 0 { 2 } else { 1 };
        let keys = self.rng.choose_multiple(KEYS, key_count);
        let request = self.replica.locks.acquire_any(keys.clone());
        let request = request.attribute(LockInvariants::ATTRIBUTE, text(&self.unique_text()));

        let data = self.unique_text();
        match self.rng.u8(..4) {
            0 => {
                for key in keys {
                    self.invariants.allow_overwrite(key, &data);
                }
                request.data(data)
            }
            1 => request.data_if_absent(data),
            _ => request,
        }
    }

    /// Returns `None` if the acquisition fails, or if this caller gives up, which it often does during its claim.
    async fn acquire(&mut self, deletes: bool) -> Option<Lock> {
        let request = self.random_request().delete_on_release(deletes);
        // Frequent reads of waiters would take most of the test's time.
        let request = request.refresh_every(self.replica.locks.timing().heartbeat());
        let short_wait = self.up_to_periods(2.0);

        // Callers that would delete the record give up more often, because they can then do the most harm.
        let impatient_percentage = if deletes { 70 } else { 25 };
        if self.rng.u8(..100) >= impatient_percentage {
            return request.wait_up_to(self.replica.locks.timing().lease()).take_over_if_dead().await.ok();
        }

        match self.rng.u8(..4) {
            0 => request.try_now().await.ok().flatten(),
            1 => request.wait_up_to(short_wait).await.ok(),
            _ => {
                // The stall begins after the first poll. The future is then dropped even if the keeper has replied.
                if deletes && self.rng.u8(..6) == 0 {
                    self.replica.stall(&mut self.rng);
                }
                tokio::select! { biased;
                    () = tokio::time::sleep(short_wait) => None,
                    result = request.into_future() => result.ok(),
                }
            }
        }
    }

    /// Requests at least one heartbeat, and returns early if one fails.
    async fn hold(&mut self, lock: &Lock) {
        let is_long = self.rng.u8(..100) < self.workload.long_hold_percentage();
        let length = if is_long { millis(self.rng.u64(4_000..16_000)) } else { Duration::ZERO };
        let until = Instant::now() + length;

        tokio::time::sleep(self.up_to_periods(1.0)).await;
        while self.heartbeat(lock).await {
            self.counts.lock().unwrap().heartbeats += 1;
            self.invariants.check_content(&self.replica.name, lock);
            if Instant::now() >= until {
                return;
            }

            tokio::time::sleep(self.up_to_periods(3.0)).await;
            self.invariants.check_content(&self.replica.name, lock);
        }
    }

    /// Requests a heartbeat, often with data, and sometimes a second one beside it. Returns whether they have succeeded.
    async fn heartbeat(&mut self, lock: &Lock) -> bool {
        let data = if self.rng.u8(..4) > 0 { Some(self.unique_text()) } else { None };
        let has_second = self.rng.u8(..6) == 0;
        let second_after = self.up_to_periods(1.0);

        let first = self.invariants.check_heartbeat(&self.replica.name, &self.replica.locks, lock, data);
        if !has_second {
            return first.await;
        }
        let second = async {
            tokio::time::sleep(second_after).await;
            self.invariants.check_heartbeat(&self.replica.name, &self.replica.locks, lock, None).await
        };
        futures::future::join(first, second).await == (true, true)
    }

    async fn release(&mut self, lock: Lock) {
        self.replica.note(&format!("gives up {lock:?}"));
        match self.rng.u8(..3) {
            0 => drop(lock),
            1 => _ = lock.release().await.unwrap(),
            _ => {
                let data = self.unique_text();
                self.invariants.allow_overwrite(&lock.key().to_string(), &data);
                lock.release().data(data).await.unwrap();
            }
        }
    }
}
