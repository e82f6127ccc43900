//! Every transition of the state machines, as tables: a state that a script reaches, one input, and what must follow.

mod before_campaigns;
mod campaign;
mod candidate;
mod candidate_sequences;
mod choice;
mod edges;
mod follower;
mod heartbeats;
mod holder;
mod instructions;
mod observations;
mod oracle;
mod poll_schedule;
mod responses;
mod restart;
mod retry;
mod script;
mod seal;
mod term;

use std::time::Duration;

use crate::client::claimable;
use crate::protocol::*;

const L: u64 = 10_000;
const V: u64 = 8_000;
const H: u64 = 2_500;
const A: u64 = 2_000;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn at(millis: u64) -> Moment {
    Moment::from_nanos(millis * 1_000_000)
}

fn timing() -> HolderTiming {
    HolderTiming {
        lease: ms(L),
        validity: ms(V),
        heartbeat: ms(H),
        renewal: Renewal::Scheduled,
        hard_limit: ms(9_500),
        late: ms(A),
    }
}

fn version(name: &str) -> Version {
    Version::new(name)
}

fn observed(name: &str) -> ObservedRecord {
    ObservedRecord {
        version: version(name),
        lease: ms(L),
        released: false,
        writer: Writer::Ours,
        fencing_token: Some(4),
        plan: Plan::default(),
        instructions: None,
    }
}

fn record(name: &str) -> ReadResult {
    ReadResult::Record(observed(name))
}

fn released(name: &str) -> ReadResult {
    ReadResult::Record(ObservedRecord { released: true, ..observed(name) })
}
