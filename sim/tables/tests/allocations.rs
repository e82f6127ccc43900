//! The protocol allocates nothing for a heartbeat or a read. Unlike a time, a count of allocations does not depend on
//! the load of the machine.

#[path = "../benches/common/mod.rs"]
mod common;
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../../src/protocol/mod.rs"]
mod protocol;

use allocation_counter::measure;
use common::{Follower, Leader};

const STEPS: u64 = 100;

#[test]
fn heartbeat_does_not_allocate() {
    let mut leader = Leader::new();
    let counted = measure(|| (0..STEPS).for_each(|_| leader.heartbeat()));
    println!("{counted:?}");
    assert_eq!(counted.count_total, 0);
}

#[test]
fn follower_read_does_not_allocate() {
    let mut follower = Follower::new();
    let before = follower.heartbeats();
    let counted = measure(|| (0..STEPS).for_each(|_| follower.read()));
    let heartbeats = follower.heartbeats() - before;
    println!("{heartbeats} heartbeats followed: {counted:?}");
    assert!((80..=100).contains(&heartbeats), "{heartbeats} heartbeats in {STEPS} reads");
    assert_eq!(counted.count_total, 0);
}
