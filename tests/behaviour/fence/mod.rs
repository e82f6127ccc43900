//! Fencing tokens, and the writes that they protect.
//!
//! A *claim* is the write that acquires a lease. With `FencingTokens::FenceRecord`, a *seal* follows the claim: the
//! client writes its new fencing token to a second item, the fence record.

mod fenced_writes;
mod fencing_tokens;
mod random_losses;
mod read_then_write;
mod retried_writes;
mod user_table;

use dynamo_elector::testing::{Call, Fault, Faults};

use crate::checks::is_update;
use crate::support::{key_of, refusal};

fn is_seal(call: &Call) -> bool {
    is_update(call) && key_of(call) == "job#fence"
}

/// Calls `fault` with 1, 2, … to choose the fault of each write of the fence record. Delivers all other requests.
fn on_seals(faults: &Faults, fault: impl Fn(u32) -> Fault + Send + 'static) {
    let mut seals = 0;
    faults.set(move |call| {
        if !is_seal(call) {
            return Fault::Deliver;
        }
        seals += 1;
        fault(seals)
    });
}

fn transaction_conflict() -> Fault {
    refusal("TransactionConflictException", "Transaction is ongoing for the item")
}
