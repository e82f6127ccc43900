//! A request handler that uses the state of a shard's work, as `Shards::get` describes, while that work restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dynamo_elector::WorkResult;
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::testing::ScriptedGroup;
use tokio::sync::Mutex;

use crate::checks::assert_in_range;
use crate::support::sleep;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AtStart {
    ClearState,
    KeepState,
}

struct State {
    fencing_token: u64,
    next_number: usize,
}

/// Issues consecutive invoice numbers from memory.
#[derive(Default)]
struct Invoices {
    state: Mutex<Option<State>>,
    /// The numbers in the user's database.
    issued: Mutex<Vec<usize>>,
    has_failed: AtomicBool,
}

impl Invoices {
    /// Loads the state with a slow query. The first call fails some time after that.
    async fn work(self: Arc<Self>, shard: Shard, at_start: AtStart) -> WorkResult {
        if at_start == AtStart::ClearState {
            *self.state.lock().await = None;
        }

        let next_number = self.issued.lock().await.len();
        sleep(1_000).await;
        *self.state.lock().await = Some(State { fencing_token: shard.fencing_token(), next_number });

        if !self.has_failed.swap(true, Ordering::SeqCst) {
            sleep(2_000).await;
            return Err("the broker is down".into());
        }
        shard.cancelled().await;
        Ok(())
    }

    /// Issues one number, or refuses the request.
    async fn handle_request(&self, shards: &Shards) {
        let Some(shard) = shards.get("0") else { return };

        let issue = async {
            let mut state = self.state.lock().await;
            let Some(state) = state.as_mut().filter(|state| state.fencing_token == shard.fencing_token()) else {
                return;
            };
            sleep(20).await;
            self.issued.lock().await.push(state.next_number);
            state.next_number += 1;
        };
        _ = shard.guard(issue).await;
    }
}

/// Sends requests for about a minute, and counts the numbers that were issued a second time.
async fn count_duplicates(at_start: AtStart) -> usize {
    let invoices = Arc::new(Invoices::default());
    let of_work = Arc::clone(&invoices);
    let group = ScriptedGroup::new("g", move |shard| Arc::clone(&of_work).work(shard, at_start)).await.unwrap();
    let member = group.join(|member| member.count(1)).await.unwrap();

    for _ in 0..1_000 {
        invoices.handle_request(member.shards()).await;
        sleep(50).await;
    }

    let mut numbers = invoices.issued.lock().await.clone();
    let issued = numbers.len();
    assert_in_range("the issued numbers", issued, 500..);
    numbers.sort_unstable();
    numbers.dedup();
    issued - numbers.len()
}

#[tokio::test(start_paused = true)]
async fn state_that_is_cleared_at_the_start_issues_no_number_twice() {
    assert_eq!(count_duplicates(AtStart::ClearState).await, 0);
}

#[tokio::test(start_paused = true)]
async fn fencing_token_alone_does_not_show_that_the_work_has_restarted() {
    assert_in_range("the duplicates", count_duplicates(AtStart::KeepState).await, 1..);
}
